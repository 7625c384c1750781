//! Measures replicas: size and time of a complete copy, and what idle followers and a restart cost a server.
//!
//! ```text
//! cargo bench --bench cluster -- replica
//! ```

use std::{
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use lictor_catalog::Catalog;
use lictor_rpc::{self as rpc, ReplicaRequest, ReplicaStream, unpack_rows};
use tokio::{runtime::Runtime, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::support::{Client, Outcome, REGISTER, Served, put_all, registration, wait_until};

const SERVER: Ipv4Addr = Ipv4Addr::new(127, 78, 1, 1);
const INSTANCES: usize = 20_000;
const SERVICES: usize = 200;
const FOLLOWERS: usize = 1_000;
const WRITERS: usize = 32;

pub fn run() -> Outcome<()> {
    let limits = "-hcl=limits { rpc_max_conns_per_client = 10000 http_max_conns_per_client = 1000 }";
    let mut server = Served::agent_at(SERVER, &["-server", "-bootstrap", limits])?;
    put_all(server.http, WRITERS, INSTANCES, &|number| (REGISTER.into(), instance(number)))?;
    let row = |what: &str, value: f64, unit: &str, bound: f64| {
        println!(
            "{what:<64}{value:>10.2} {unit:<6} <= {bound}  {}",
            if value <= bound { "met" } else { "MISSED" }
        );
    };

    let runtime = Runtime::new()?;
    let stop = CancellationToken::new();
    let (start, mut bytes, mut copy) = (Instant::now(), 0, Catalog::default());
    runtime.block_on(async {
        let mut stream = connect(&stop).await?;
        let mut rows = Vec::new();
        loop {
            let part = stream.next().await?;
            bytes += part.rows.len();
            rows.extend(unpack_rows(&part.rows)?.0);
            if let Some(end) = part.end {
                copy.merge(end.datacenter_id, &end.indexes, std::mem::take(&mut rows))?;
                return Outcome::Ok(());
            }
        }
    })?;
    row(&format!("complete copy of {INSTANCES} instances"), bytes as f64 / 1e6, "MB", 1.0);
    row("    time until it can be used", start.elapsed().as_secs_f64(), "s", 1.0);

    let idle = || -> Outcome<f64> {
        let (start, cpu) = (Instant::now(), server.cpu_micros()?);
        thread::sleep(Duration::from_secs(20));
        Ok((server.cpu_micros()? - cpu) / start.elapsed().as_secs_f64())
    };
    let alone = idle()?;
    let batches = Arc::new(AtomicU64::new(0));
    let mut followers = JoinSet::new();
    for _ in 0..FOLLOWERS {
        let (stop, batches) = (stop.clone(), batches.clone());
        let known = copy.datacenter_id().map(|id| (id, copy.index()));
        followers.spawn_on(
            follow(stop, ReplicaRequest { known, ..ReplicaRequest::default() }, batches),
            runtime.handle(),
        );
    }
    wait_until(|| batches.load(Ordering::Relaxed) >= FOLLOWERS as u64)?;
    thread::sleep(Duration::from_secs(2));
    let idle = idle()?;
    row(&format!("CPU use of a server for {FOLLOWERS} idle followers"), (idle - alone) / 1e4, "%", 0.5);

    server.restart()?;
    let (start, before) = (Instant::now(), batches.load(Ordering::Relaxed));
    wait_until(|| {
        let body = registration("service-0", 0, 0);
        let response = Client::connect(server.http).and_then(|mut client| client.ask("PUT", REGISTER, &body));
        response.is_ok_and(|response| response == b"true")
    })?;
    row("time until a restarted server accepts writes", start.elapsed().as_secs_f64(), "s", 1.0);
    wait_until(|| batches.load(Ordering::Relaxed) >= before + FOLLOWERS as u64)?;
    row(&format!("    until {FOLLOWERS} followers have changes"), start.elapsed().as_secs_f64(), "s", 2.0);
    stop.cancel();
    Ok(())
}

/// Returns the registration of an instance. Each node has five, of different services.
fn instance(number: usize) -> String {
    let (node, service) = (number / 5, number % SERVICES);
    let address = Ipv4Addr::from(0x0a00_0001 + node as u32);
    format!(
        r#"{{"Node":"node-{node:05}","Address":"{address}","NodeMeta":{{"rack":"r{}"}},"Service":{{
"Service":"service-{service}","ID":"service-{service}-{number}","Port":{},"Tags":["v1","http"],"Meta":{{"team":"oak"}}}},
"Check":{{"CheckID":"service:{number}","Name":"HTTP","ServiceID":"service-{service}-{number}","Status":"passing"}}}}"#,
        node / 40,
        8000 + number % 1000
    )
}

async fn connect(stop: &CancellationToken) -> Outcome<ReplicaStream> {
    let client = client(stop);
    Ok(client.replica(ReplicaRequest::default(), &[]).await?)
}

fn client(stop: &CancellationToken) -> rpc::Client {
    let client = rpc::Client::new(rpc::Settings::default(), stop.clone());
    client.update(&[rpc::Address { name: "server".into(), address: (SERVER, 8300).into() }], FOLLOWERS);
    client
}

/// Receives changes over a connection of its own, and counts the batches. Connects again after the server restarts.
async fn follow(stop: CancellationToken, mut request: ReplicaRequest, batches: Arc<AtomicU64>) {
    let (client, mut pause) = (client(&stop), Duration::ZERO);
    loop {
        if let Ok(mut stream) = client.replica(request.clone(), &[]).await {
            pause = Duration::ZERO;
            while let Ok(part) = stream.next().await {
                let Some(end) = part.end else { continue };
                request.known = Some((end.datacenter_id, end.indexes.index));
                batches.fetch_add(1, Ordering::Relaxed);
            }
        }
        // Client agents wait as long.
        pause = (pause * 2).clamp(Duration::from_millis(100), Duration::from_secs(1));
        tokio::time::sleep(pause.mul_f64(0.5 + fastrand::f64() / 2.0)).await;
    }
}

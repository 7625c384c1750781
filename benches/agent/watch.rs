//! Measures blocking queries: the memory of an agent while 10,000 of them wait for a service, and the CPU time until
//! all have their response after one change. The agent runs in a separate process. The last column compares this CPU
//! time with a bare loop that writes the same bytes to as many sockets.
//!
//! ```text
//! cargo bench --bench agent -- watch
//! ```

use std::{net::SocketAddr, sync::Arc, time::Duration};

use nix::sys::resource::{UsageWho, getrusage};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::Semaphore,
    task::JoinSet,
};

use crate::support::{Client, Outcome, Served, raise_open_files_limit, registration};

/// Name of each service, its instances, and the number of blocking queries.
const CASES: [(&str, usize, usize); 2] = [("small", 3, 10_000), ("middle", 200, 1_000)];
const ROUNDS: u16 = 5;
const BARE_CONNECTIONS_MAX: usize = 4_000;
/// Maximum number of connections that are being opened. The backlog of the listener is limited.
const CONNECTING_MAX: usize = 256;

pub fn run() -> Outcome<()> {
    raise_open_files_limit()?;
    println!(
        "{:<10}{:>10}{:>10}{:>10}{:>12}{:>10}{:>10}{:>16}{:>12}",
        "watchers",
        "instances",
        "bytes",
        "idle MB",
        "MB after",
        "ms CPU",
        "us each",
        "us, others",
        "bare loop"
    );
    for (service, instances, watchers) in CASES {
        // Each case has a new agent, because a process rarely returns memory to the system.
        let agent = Served::agent("limits { http_max_conns_per_client = 0 }")?;
        agent.register(service, instances, 0)?;
        agent.register("other", 1, 0)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(watch(&agent, service, instances, watchers))?;
    }
    Ok(())
}

async fn watch(agent: &Served, service: &str, instances: usize, watchers: usize) -> Outcome<()> {
    let before = agent.rss_mb()?;
    let mut streams = connect(agent.http, watchers).await?;
    let (mut cpu, mut idle, mut idle_again) = (f64::MAX, 0.0, 0.0);
    let (mut bytes, mut other) = (0, f64::MAX);
    for round in 1..=ROUNDS {
        let index = index(agent, service)?;
        for stream in &mut streams {
            let request = format!(
                "GET /v1/health/service/{service}?index={index}&wait=10m HTTP/1.1\r\nHost: bench\r\nUser-Agent: Go-http-client/1.1\r\n\r\n"
            );
            stream.write_all(request.as_bytes()).await?;
        }
        wait_until_idle(agent).await?;
        idle_again = agent.rss_mb()?;
        if round == 1 {
            idle = idle_again;
        }
        let mut client = Client::connect(agent.http)?;
        let start = agent.cpu_micros()?;
        client.ask("PUT", "/v1/catalog/register", &registration("other", 0, round))?;
        wait_until_idle(agent).await?;
        other = other.min(agent.cpu_micros()? - start);
        let start = agent.cpu_micros()?;
        client.ask("PUT", "/v1/catalog/register", &registration(service, 0, round))?;
        let mut readers = JoinSet::new();
        for mut stream in streams.drain(..) {
            readers
                .spawn(async move { (read(&mut stream).await.map_err(|error| error.to_string()), stream) });
        }
        while let Some(read) = readers.join_next().await {
            let (length, stream) = read?;
            bytes = length?;
            streams.push(stream);
        }
        wait_until_idle(agent).await?;
        cpu = cpu.min(agent.cpu_micros()? - start);
    }
    drop(streams);
    let mut floor = f64::MAX;
    for _ in 0..ROUNDS {
        // This process has both ends of each connection, so fewer of them fit into its limit of open files.
        let count = watchers.min(BARE_CONNECTIONS_MAX);
        floor = floor.min(bare_write_micros(count, bytes).await? * watchers as f64 / count as f64);
    }
    println!(
        "{watchers:<10}{instances:>10}{bytes:>10}{idle:>10.1}{idle_again:>12.1}{:>10.1}{:>10.1}{other:>16.0}{:>11.2}x   ({before:.1} MB without them)",
        cpu / 1e3,
        cpu / watchers as f64,
        cpu / floor
    );
    Ok(())
}

/// Writes `bytes` to each of `count` connections from one thread, and returns its CPU time.
async fn bare_write_micros(count: usize, bytes: usize) -> Outcome<f64> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let accept = async {
        let mut accepted = Vec::with_capacity(count);
        while accepted.len() < count {
            accepted.push(listener.accept().await?.0.into_std()?);
        }
        Outcome::Ok(accepted)
    };
    let (accepted, clients) = tokio::join!(accept, connect(address, count));
    let (mut accepted, mut readers) = (accepted?, JoinSet::new());
    for mut client in clients? {
        readers.spawn(async move { client.read_exact(&mut vec![0; bytes]).await.map(drop) });
    }
    let writer = tokio::task::spawn_blocking(move || {
        let cpu_micros = || {
            let usage = getrusage(UsageWho::RUSAGE_THREAD)?;
            let time = usage.user_time() + usage.system_time();
            std::io::Result::Ok(time.tv_sec() as f64 * 1e6 + time.tv_usec() as f64)
        };
        let (response, start) = (vec![b'x'; bytes], cpu_micros()?);
        for stream in &mut accepted {
            stream.set_nonblocking(false)?;
            std::io::Write::write_all(stream, &response)?;
        }
        std::io::Result::Ok(cpu_micros()? - start)
    });
    while let Some(read) = readers.join_next().await {
        read??;
    }
    Ok(writer.await??)
}

async fn connect(to: SocketAddr, count: usize) -> Outcome<Vec<TcpStream>> {
    let permits = Arc::new(Semaphore::new(CONNECTING_MAX));
    let mut connecting = JoinSet::new();
    for _ in 0..count {
        let permits = permits.clone();
        connecting.spawn(async move {
            let _permit = permits.acquire().await.expect("the semaphore is never closed");
            TcpStream::connect(to).await
        });
    }
    let mut streams = Vec::with_capacity(count);
    while let Some(connected) = connecting.join_next().await {
        streams.push(connected??);
    }
    Ok(streams)
}

/// Waits until the agent is idle.
async fn wait_until_idle(agent: &Served) -> Outcome<()> {
    loop {
        let before = agent.cpu_micros()?;
        tokio::time::sleep(Duration::from_millis(200)).await;
        if agent.cpu_micros()? - before < 1_000.0 {
            return Ok(());
        }
    }
}

fn index(agent: &Served, service: &str) -> Outcome<u64> {
    // Only this bench changes the service, so its highest ModifyIndex is the index for the next blocking query.
    let body = Client::connect(agent.http)?.get(&format!("/v1/health/service/{service}"))?;
    let text = String::from_utf8(body)?;
    let indexes = text.split("\"ModifyIndex\":").skip(1);
    let digits = indexes.map(|rest| rest.chars().take_while(char::is_ascii_digit).collect::<String>());
    Ok(digits.filter_map(|digits| digits.parse().ok()).max().ok_or("no index")?)
}

/// Reads a response and returns its length with the head.
async fn read(stream: &mut TcpStream) -> Outcome<usize> {
    let mut bytes = Vec::with_capacity(4096);
    let (head, length) = loop {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err("the connection ended".into());
        }
        if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&bytes[..at]).to_ascii_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            break (at + 4, length.ok_or("no length")?.trim().parse::<usize>()?);
        }
    };
    let mut had = bytes.len();
    let mut rest = vec![0; 64 * 1024];
    while had < head + length {
        had += stream.read(&mut rest).await?;
    }
    Ok(head + length)
}

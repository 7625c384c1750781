//! The data and the servers with which `benches/dns.sh` compares lictor with other DNS servers.

use std::{
    fmt::Write as _,
    fs,
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroUsize,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use lictor_dns::{
    CatalogState, Published, Responder, Server, Settings, StaticZones, TransportSettings, View,
};
use tokio_util::sync::CancellationToken;

use crate::{
    cases::{CASES, CLIENT, NODES, Target, catalog, encoded, instance, zone},
    support::{Outcome, framed},
};

const CHURN_PER_SEC: u32 = 1_000;

/// Writes `CASE.queries` in the binary format of dnsperf, `consul.zone`, and `cases`, which says which cases
/// zones can answer.
pub fn data(arguments: &[&str]) -> Outcome<()> {
    let [dir] = arguments else { return Err("data DIR".into()) };
    let dir = Path::new(dir);
    let mut cases = String::new();
    for case in CASES.iter().filter(|case| !case.stale) {
        let questions: Vec<u8> = case.questions().iter().flat_map(|question| framed(question)).collect();
        fs::write(dir.join(format!("{}.queries", case.name)), questions)?;
        let _ = writeln!(cases, "{} {}", case.name, if case.in_zones { "zones" } else { "-" });
    }
    fs::write(dir.join("cases"), cases)?;
    Ok(fs::write(dir.join("consul.zone"), zone())?)
}

/// Answers all cases on one thread until the process is killed.
pub fn serve(arguments: &[&str]) -> Outcome<()> {
    let &[port, churn] = arguments else { return Err("serve PORT none|elsewhere|inside".into()) };
    let port: u16 = port.parse()?;
    let mut catalog = catalog();
    let published =
        Published { catalog: Arc::new(ArcSwapOption::from_pointee(catalog.clone())), ..Published::default() };
    let transports =
        TransportSettings { udp_threads: NonZeroUsize::MIN, ..TransportSettings::new(&Settings::default()) };
    let server =
        Server::bind(&[SocketAddr::from((Ipv4Addr::LOCALHOST, port))], Default::default(), &transports)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let service = match churn {
        "none" => None,
        "elsewhere" => Some("elsewhere".to_string()),
        "inside" => Some(Target::Big.service(0)),
        _ => return Err("churn is none, elsewhere or inside".into()),
    };
    let current = published.catalog.clone();
    thread::scope(|scope| {
        if let Some(service) = service {
            scope.spawn(move || {
                let start = Instant::now();
                for turn in 1..=usize::MAX {
                    let _ = catalog.apply(instance(&service, turn * 7 % NODES, 1024 + turn % 50_000));
                    current.store(Some(Arc::new(catalog.clone())));
                    let next = start + Duration::from_secs(1) / CHURN_PER_SEC * turn as u32;
                    thread::sleep(next.saturating_duration_since(Instant::now()));
                }
            });
        }
        runtime.block_on(server.run(published, CancellationToken::new()))
    })?;
    Ok(())
}

/// Sends prepared responses, one port per case. Only the ID and the name are copied from the query.
#[cfg(target_os = "linux")]
pub fn floor(arguments: &[&str]) -> Outcome<()> {
    let [port] = arguments else { return Err("floor PORT".into()) };
    let port: u16 = port.parse()?;
    let catalog = catalog();
    thread::scope(|scope| {
        for (at, case) in CASES.iter().filter(|case| !case.stale).enumerate() {
            let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, port + at as u16))?.into();
            let question = &case.questions()[0];
            let named = 12..12 + encoded(&case.target.name(0)).len();
            let mut ready = Vec::new();
            let (settings, zones) = (Settings::default(), StaticZones::default());
            let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
            Responder::new(7).respond(&view, &CLIENT, question, &mut ready);
            thread::Builder::new().name(format!("dns-{at}")).spawn_scoped(scope, move || {
                let running = std::sync::atomic::AtomicBool::new(false);
                lictor_dns::udp_batch::exchange(
                    &socket,
                    None,
                    &running,
                    &mut (),
                    || (),
                    |(), (), _, packet, reply| {
                        reply.extend_from_slice(&ready);
                        reply[..2].copy_from_slice(&packet[..2]);
                        reply[named.clone()].copy_from_slice(&packet[named.clone()]);
                    },
                    |(), ()| (),
                );
            })?;
        }
        Ok(())
    })
}

#[cfg(not(target_os = "linux"))]
pub fn floor(_: &[&str]) -> Outcome<()> {
    Err("batches of packets exist only on Linux".into())
}

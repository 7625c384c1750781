//! Clients that write and query without a pause, while servers are killed or restarted.

use std::{
    net::SocketAddr,
    path::Path,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use hickory_proto::{op::ResponseCode, rr::RecordType};

use super::{
    SetOnDrop,
    host::{Host, NAMES, ONE_OF_THREE, addresses, create_datacenter},
    lictor_path,
    system::thread,
    try_ask, wait_for,
};

/// Parts of the errors of writes whose result is unknown. Any other error says that nothing was written.
const UNKNOWN_RESULT: [&str; 3] =
    ["leadership lost while committing log", "stream closed", "the server does not respond"];

/// Writes keys through `host` until `end` is set. Returns the keys whose write was confirmed. The result of all other
/// writes must be unknown, because requests wait for a new leader.
pub fn write_keys(host: &Host, prefix: &str, confirmed: &AtomicUsize, end: &AtomicBool) -> Vec<String> {
    let mut keys = Vec::new();
    for number in 0.. {
        if end.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("{prefix}-{number}");
        let (status, body) = host.request("PUT", &format!("/v1/kv/{key}"), "");
        if status == 200 {
            keys.push(key);
            confirmed.fetch_add(1, Ordering::Relaxed);
        } else {
            println!("{key}: {body}");
            assert!(UNKNOWN_RESULT.iter().any(|text| body.contains(text)), "{status} {body}");
        }
    }
    keys
}

/// Waits until 20 more writes are confirmed.
pub fn wait_for_writes(confirmed: &AtomicUsize, host: &Host) {
    let enough = confirmed.load(Ordering::Relaxed) + 20;
    let are_confirmed = || (confirmed.load(Ordering::Relaxed) >= enough).then_some(());
    wait_for("20 writes", are_confirmed, || host.log());
}

/// Sends DNS queries for an existing name to these agents until `end` is set. Agents may be restarted meanwhile.
/// Returns the number of responses with an address.
pub fn query_web(agents: &[SocketAddr], end: &AtomicBool) -> usize {
    let mut answers = 0;
    while !end.load(Ordering::Relaxed) {
        for agent in agents {
            if let Ok(response) = try_ask(*agent, "web.service.consul.", RecordType::A) {
                assert_ne!(response.response_code, ResponseCode::NXDomain, "{agent}: {response}");
                answers += response.answers.len();
            }
        }
    }
    answers
}

/// Restarts three servers one after the other, while clients write and send DNS queries. At first, all agents run the
/// given program, and afterwards the current one.
pub fn check_rolling_restart(program: &Path) {
    let mut hosts = NAMES.map(|name| Host::with_program(name, program));
    create_datacenter(&mut hosts);
    let join = addresses(&hosts);
    let mut fir = Host::with_program("fir", program);
    fir.start(&join, &[]);
    fir.register_web();
    hosts.iter().chain([&fir]).for_each(Host::wait_for_web);
    let agents: Vec<SocketAddr> = hosts.iter().chain([&fir]).map(|host| host.dns()).collect();
    let (confirmed, end) = (AtomicUsize::new(0), AtomicBool::new(false));
    let keys = thread::scope(|scope| {
        let writers = ["x", "y"].map(|prefix| scope.spawn(|| write_keys(&fir, prefix, &confirmed, &end)));
        let queries = scope.spawn(|| query_web(&agents, &end));
        let load = SetOnDrop(&end);
        for host in &mut hosts {
            let mut agent = host.agent.take().unwrap();
            agent.signal("TERM");
            agent.exit_code();
            host.program = lictor_path().into();
            host.start(&join, ONE_OF_THREE);
            host.wait_for_voters(&NAMES);
            wait_for_writes(&confirmed, &fir);
        }
        drop(load);
        assert!(queries.join().unwrap() > 0, "DNS queries were answered");
        writers.map(|writer| writer.join().unwrap()).concat()
    });
    println!("{} writes were confirmed", keys.len());
    hosts.iter().for_each(|host| host.wait_for_keys(&keys));
}

//! Tests a busy client agent, whose identical reads share calls, and whose requests go to the leader directly.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    thread,
};

use crate::support::{
    DEADLINE, exchange_bytes,
    host::{Host, addresses, leader, three_servers},
    security::ROOT,
    try_request, wait_for,
};

const READERS: usize = 6;

/// Ends the clients, also if the test fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

fn client_of(servers: &[Host]) -> Host {
    let mut client = Host::new("fir");
    client.start(&addresses(servers), &[]);
    client.wait_for_write("a");
    client
}

#[test]
fn shared_reads_see_confirmed_writes_with_their_own_rights_although_the_leader_is_killed() {
    let mut servers = three_servers();
    let (client, first_leader) = (client_of(&servers), leader(&servers, &servers[0]));
    let (reader, writer) = (client.http(), servers[(first_leader + 1) % 3].http());
    assert_eq!(client.request("PUT", "/v1/kv/number", "0").0, 200);
    let (confirmed, seen, is_over) = (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false));
    let write = || {
        for number in (1..).take_while(|_| !is_over.load(SeqCst)) {
            if matches!(try_request(writer, "PUT", "/v1/kv/number", &number.to_string()), Ok((200, _))) {
                confirmed.store(number, SeqCst);
            }
        }
    };
    let read = |token: &str| {
        let header = format!("X-Consul-Token: {token}\r\n");
        while !is_over.load(SeqCst) {
            let before = confirmed.load(SeqCst);
            match exchange_bytes(reader, "GET", "/v1/kv/number?raw", &header, b"", DEADLINE).unwrap() {
                (200, body) if token == ROOT => {
                    let number: u64 = String::from_utf8(body).unwrap().parse().unwrap();
                    assert!(number >= before, "read {number} after {before} was confirmed");
                    seen.fetch_max(number, SeqCst);
                }
                (403, _) if token != ROOT => {}
                (500, _) => {}
                other => panic!("{token}: {other:?}"),
            }
        }
    };
    let wait_for_progress = || {
        let shared = || client.metric("lictor_client_shared_reads_total");
        let (number, count) = (confirmed.load(SeqCst) + 20, shared() + 50.0);
        let has_progressed = || (seen.load(SeqCst) > number && shared() > count).then_some(());
        wait_for("writes and shared reads", has_progressed, || client.log());
    };
    thread::scope(|scope| {
        let _end = End(&is_over);
        scope.spawn(write);
        for token in [ROOT; READERS].into_iter().chain(["anonymous"; 2]) {
            scope.spawn(move || read(token));
        }
        wait_for_progress();
        servers[first_leader].kill();
        wait_for_progress();
    });
}

#[test]
fn long_blocking_queries_of_a_busy_client_agent_stay_with_its_server() {
    let servers = three_servers();
    let client = client_of(&servers);
    let received = || servers.iter().map(|server| server.metric("consul_rpc_request")).sum::<f64>();
    // The catalog is newer than index 1, so these queries do not wait. Each attempt changes the leader, because the
    // agent's own server must be a follower.
    let is_forwarded = || {
        servers[0].transfer_leadership();
        let before = received();
        let statuses: Vec<u16> = (0..50).map(|_| client.request("GET", "/v1/kv/a?index=1", "").0).collect();
        (statuses == [200; 50] && received() - before >= 100.0).then_some(())
    };
    wait_for("queries that a server forwards", is_forwarded, || client.log());
}

#[test]
fn busy_client_agent_sends_to_each_new_leader_directly() {
    let servers = three_servers();
    let client = client_of(&servers);
    // The agent's own server cannot be both of two leaders.
    for _ in 0..2 {
        let received = || servers.iter().map(|server| server.metric("consul_rpc_request")).sum::<f64>();
        let is_direct = || {
            let before = received();
            let succeeded =
                (0..50).filter(|_| client.put("a") && client.request("GET", "/v1/kv/a", "").0 == 200);
            // A forwarded request is received twice.
            (succeeded.count() == 50 && received() - before < 130.0).then_some(())
        };
        wait_for("requests that no server forwards", is_direct, || client.log());
        servers[0].transfer_leadership();
    }
}

//! The move from a dead Consul: new servers restore its snapshot, and the agents join later.

use std::{fs, time::Duration};

use hickory_proto::rr::RecordType;

use crate::support::{
    host::{Host, addresses, leader, three_servers},
    run_cli,
    system::thread,
    wait_for,
};

scenarios![hosts_of_a_snapshot_of_consul_stay_with_their_locks_until_their_agents_join];

/// It has the agent `fir` with the service `shop` and the lock on the key `lock`, and the node `db-1` without an agent.
const SNAPSHOT: &[u8] = include_bytes!("../../corpus/consul/1.7.3.snap");
const SHOP: &str = r#"service { name = "shop", address = "10.0.0.9", port = 80 }"#;

fn hosts_of_a_snapshot_of_consul_stay_with_their_locks_until_their_agents_join() {
    let mut servers = three_servers();
    let file = servers[0].folder.join("consul.snap").display().to_string();
    fs::write(&file, SNAPSHOT).unwrap();
    servers[0].wait_for_write("ready");
    servers[0].run(&["snapshot", "restore", &file]);
    servers[0].put_ok("/v1/catalog/deregister", r#"{"Node":"db-1"}"#);
    let (join, first) = (addresses(&servers), leader(&servers, &servers[0]));
    servers[first].kill();
    servers[first].start(&join, &["-server"]);
    // A node whose agent gossip does not know would be gone after three minutes.
    thread::park_timeout(Duration::from_secs(300));
    let server = &servers[first];
    let is_locked = || server.get("/v1/kv/lock")[0].get("Session").is_some();
    assert_eq!(server.answers("shop.service.consul.", RecordType::A), ["A 10.0.0.9"]);
    assert_eq!(server.answers("consul.service.consul.", RecordType::A).len(), 3);
    let (status, _, code) = run_cli(server, &["status"]);
    assert!(code == 1 && status.contains("agent_awaited  fir") && is_locked(), "{status}");

    let mut fir = Host::new("fir");
    fir.start(&join, &["-hcl", SHOP]);
    let status = || run_cli(server, &["status"]);
    wait_for("a green status", || (status().2 == 0).then_some(()), || status().0 + &fir.log());
    let has_check =
        || server.request("GET", "/v1/health/node/fir", "").1.contains("\"serfHealth\"").then_some(());
    wait_for("the check of the agent", has_check, || server.log());
    assert_eq!(fir.answers("shop.service.consul.", RecordType::A), ["A 10.0.0.9"]);
    assert!(is_locked());

    fir.kill();
    server.wait_for_answers("shop.service.consul.", RecordType::A, &[]);
    assert!(!is_locked());
}

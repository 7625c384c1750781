//! Client agents keep their connections while the servers are slow or have no leader.

use serde_json::json;

use crate::{
    exceptions::Exception,
    simulator::{links::links, tcp},
    site::{Site, servers, sleep},
    support::wait_for,
};

scenarios![
    handshake_with_a_host_that_is_gone_ends_quickly,
    paused_servers_get_few_handshakes: 0..2,
    servers_without_a_quorum_get_few_handshakes: 0..2,
    delayed_batches_do_not_confirm_a_replica,
];

/// Returns a client agent that has finished its start.
fn client(oak: &Site) -> Site {
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(10);
    ash
}

fn signal(servers: &[Site], name: &str) {
    servers.iter().for_each(|server| server.agent.as_ref().unwrap().signal(name));
}

/// Checks that the client agent receives changes again, and returns the number of all its connections.
fn recover(oak: &Site, ash: &Site) -> u64 {
    sleep(5);
    oak.administer("/v1/catalog/register", &json!({"Node": "db", "Address": "192.0.2.1"}));
    sleep(1);
    assert_eq!(ash.resolve("db.node.consul."), ["192.0.2.1"]);
    tcp::dials(ash.address)
}

fn paused_servers_get_few_handshakes() {
    let servers = servers();
    let ash = client(&servers[0]);
    let before = tcp::dials(ash.address);
    signal(&servers, "STOP");
    sleep(12);
    signal(&servers, "CONT");
    let count = recover(&servers[0], &ash) - before;
    assert!(count <= 3 || Exception::SecondDialInPause.excuses(count == 4), "{count} connections");
    servers.iter().for_each(|server| assert!(!server.log().contains("malformed"), "{}", server.log()));
}

fn handshake_with_a_host_that_is_gone_ends_quickly() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-uses=2"]);
    let [mut ash, _fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&invitation]));
    sleep(5);
    oak.agent.as_ref().unwrap().signal("STOP");
    ash.restart();
    sleep(1);
    let sockets = tcp::open_dials(ash.address);
    links().cut_off(oak.address, &[ash.address]);
    sleep(5);
    assert!(sockets > 0 && tcp::open_dials(ash.address) == 0, "{sockets} connections");
}

fn servers_without_a_quorum_get_few_handshakes() {
    let servers = servers();
    let ash = client(&servers[0]);
    let before = tcp::dials(ash.address);
    let addresses = servers.each_ref().map(|server| server.address);
    links().cut(&addresses, &addresses);
    sleep(46);
    links().heal();
    let count = recover(&servers[0], &ash) - before;
    assert!(count <= 3, "{count} connections");
}

/// The server is frozen when the link returns, so the agent gets only what the network has held back.
fn delayed_batches_do_not_confirm_a_replica() {
    let servers = [Site::joined("oak", &[])];
    let oak = &servers[0];
    let ash = client(oak);
    let age_secs = || -> f64 {
        let metrics = ash.request(&oak.token("admin"), "GET", "/v1/agent/metrics?format=prometheus", "").1;
        let line = metrics.lines().find(|line| line.starts_with("lictor_replica_age")).expect(&metrics);
        line.rsplit(' ').next().unwrap().parse().unwrap()
    };
    assert!(age_secs() < 4.0);
    links().blocked_ports.insert((ash.address.into(), 8300));
    sleep(3);
    oak.administer("/v1/catalog/register", &json!({"Node": "late", "Address": "192.0.2.2"}));
    sleep(5);
    signal(&servers, "STOP");
    links().heal();
    wait_for(
        "the delayed batch",
        || (ash.resolve("late.node.consul.") == ["192.0.2.2"]).then_some(()),
        || ash.log(),
    );
    assert!(age_secs() >= 8.0, "{} s", age_secs());

    signal(&servers, "CONT");
    recover(oak, &ash);
    assert!(age_secs() < 4.0);
}

//! What keeps gossip cheap in a large datacenter: outages change few records, and a start does not wait for the members.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use crate::{
    simulator::{links::links, now},
    site::{Site, addresses, servers, sleep},
    support::system::thread,
};

scenarios![
    outage_changes_no_record_of_a_client_agent,
    election_changes_no_record_of_a_server,
    starting_agent_uses_its_stored_servers_for_a_short_time,
    stored_server_with_another_datacenter_id_is_not_used,
];

const DB: &str = "db.service.consul";
const NO_LEADER: &str = "lictor_no_leader";

/// Returns the tags of `member`, as `observer` has them.
fn tags(observer: &Site, token: &str, member: &Site) -> Value {
    let (_, body) = observer.request(token, "GET", "/v1/agent/members", "");
    let members: Vec<Value> = serde_json::from_str(&body).expect(&body);
    members.iter().find(|found| found["Name"] == member.name).unwrap()["Tags"].clone()
}

fn outage_changes_no_record_of_a_client_agent() {
    let [oak, elm, yew] = servers();
    let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let token = oak.token("admin");
    sleep(20);
    links().blocked_ports.insert((fir.address.into(), 8300));
    sleep(55);
    let records = || [&ash, &fir].map(|client| tags(&ash, &token, client));
    let before = records();
    assert_eq!([&before[0]["lictor_host"], &before[1]["lictor_host"]], ["running", "cut-off"]);
    let announcing = || [&oak, &elm, &yew].map(|server| tags(&ash, &token, server)[NO_LEADER].is_string());
    let watch = |secs| {
        for _ in 0..secs {
            sleep(1);
            assert_eq!(records(), before);
        }
    };

    let ports = [&elm, &yew].map(|server| (server.address.into(), 8300));
    links().blocked_ports.extend(ports);
    watch(4);
    assert_eq!(announcing(), [true; 3]);
    watch(60);
    links().blocked_ports.retain(|port| !ports.contains(port));
    watch(10);
    assert_eq!(announcing(), [false; 3]);
}

fn election_changes_no_record_of_a_server() {
    let [mut oak, elm, yew] = servers();
    let token = oak.token("admin");
    sleep(10);
    assert!(oak.request(&token, "GET", "/v1/status/leader", "").1.contains(&format!("{}:", oak.address)));
    oak.agent = None;
    for _ in 0..100 {
        assert!([&elm, &yew].iter().all(|server| tags(server, &token, server)[NO_LEADER].is_null()));
        thread::park_timeout(Duration::from_millis(20));
    }
}

/// Returns a server with a new service, and a stopped client agent that remembers a large datacenter and cannot gossip.
fn stopped_without_gossip(datacenter_id: Option<&str>) -> [Site; 2] {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(10);
    ash.stop();
    let file = ash.folder.join("data/datacenter.json");
    let mut stored: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    stored["fleet"] = json!({"servers": {"oak": format!("{}:8300", oak.address)}, "members": 5000});
    if let Some(id) = datacenter_id {
        stored["id"] = id.into();
    }
    fs::write(file, stored.to_string()).unwrap();
    oak.define(&json!({"name": "db"}));
    oak.wait_for_name(DB, &[&oak]);
    links().blocked_ports.insert((ash.address.into(), 8301));
    [oak, ash]
}

fn starting_agent_uses_its_stored_servers_for_a_short_time() {
    let [oak, mut ash] = stopped_without_gossip(None);
    let start = now();
    ash.restart();
    assert_eq!(ash.resolve(DB), addresses(&[&oak]));
    assert!(now() - start <= 500, "{:?}", now() - start);

    // It may be a clone, so it registers nothing until the pool has accepted it.
    ash.define(&json!({"name": "queue"}));
    sleep(5);
    assert!(!oak.run(&["catalog", "services"]).success().contains("queue"));
    sleep(20);
    oak.define(&json!({"name": "cache"}));
    sleep(5);
    assert_eq!(ash.resolve("cache.service.consul"), addresses(&[]));

    links().heal();
    ash.wait_for_name("cache.service.consul", &[&oak]);
    oak.wait_for_name("queue.service.consul", &[&ash]);
}

fn stored_server_with_another_datacenter_id_is_not_used() {
    let [_oak, mut ash] = stopped_without_gossip(Some("00000000-0000-0000-0000-000000000001"));
    ash.restart();
    sleep(5);
    assert_eq!(ash.resolve(DB), addresses(&[]));
}

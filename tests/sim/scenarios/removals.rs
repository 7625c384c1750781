//! `lictor remove` while the leader changes or is missing, and how fast hosts learn of a removal.

use std::{fs, time::Duration};

use serde_json::Value;

use crate::{
    simulator::{links::links, seed},
    site::{Site, servers, sleep},
    support::{DEADLINE, Process, system::thread, wait_for},
};

scenarios![
    leader_is_removed_although_its_handover_fails: 0..3,
    removal_is_repeated_if_the_leader_dies: 0..4,
    one_request_removes_a_server_and_can_be_repeated,
    server_stays_in_raft_if_its_token_cannot_be_revoked,
    only_the_blocked_paths_of_the_own_agent_count,
    datacenter_without_a_leader_still_revokes_a_host,
    client_agent_saves_a_removed_server_within_seconds: 0..3,
];

#[track_caller]
fn assert_is_gone(removed: &Site, server: &Site, admin: &str) {
    assert_eq!(server.request(&removed.token("host"), "GET", "/v1/catalog/nodes", "").0, 403);
    for path in ["/v1/catalog/nodes", "/v1/operator/raft/configuration"] {
        let read = || server.request(admin, "GET", path, "").1;
        let lacks_it = |text: &String| text.contains(server.name) && !text.contains(removed.name);
        wait_for(path, || Some(read()).filter(lacks_it), read);
    }
}

/// The other server hears nothing from the moment at which the leader resigns. Either of them may win the next election.
fn leader_is_removed_although_its_handover_fails() {
    let oak = Site::joined("oak", &[]);
    let elm = Site::joined("elm", &[&oak.invite(&["-server"])]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    wait_for("two voters", || (elm.voters() == 2).then_some(()), || oak.log());
    sleep(1);
    let admin = oak.token("admin");
    let mut removal = Process::start(&mut ash.command(&["remove", "-token", &admin, "oak"]));
    let has_resigned = (0..1000).any(|_| {
        thread::park_timeout(Duration::from_millis(10));
        oak.log().contains("leads no longer")
    });
    assert!(has_resigned, "{}", removal.log());
    links().cut_off(oak.address, &[elm.address]);
    sleep(4 + seed() % 3);
    links().heal();
    let printed = removal.finish(2 * DEADLINE).success();
    assert!(printed.contains("of oak have ended") && printed.contains("Removed oak"), "{printed}");
    assert_is_gone(&oak, &elm, &admin);
}

/// The leader dies before the revocation, or between that and its response.
fn removal_is_repeated_if_the_leader_dies() {
    let [mut oak, elm, _yew] = servers();
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let admin = oak.token("admin");
    ash.agent = None;
    let mut removal = Process::start(&mut elm.command(&["remove", "-token", &admin, "ash"]));
    thread::park_timeout(Duration::from_millis(60 * (seed() % 4 + 1)));
    oak.agent = None;
    let printed = removal.finish(2 * DEADLINE).success();
    assert!(printed.contains("of ash have ended") && printed.contains("Removed ash"), "{printed}");
    assert_is_gone(&ash, &elm, &admin);
}

fn one_request_removes_a_server_and_can_be_repeated() {
    let [oak, elm, mut yew] = servers();
    let admin = oak.token("admin");
    let remove = |token: &str, rest: &str| elm.request(token, "PUT", &format!("/v1/acl/removal/{rest}"), "");
    assert_eq!(remove(&oak.token_with(r#"acl = "write" operator = "write""#), "dc1/yew").0, 403);
    for rest in ["dc1", "dc1/*", "dc1/yew%3Fforce", "dc1/box?repeated"] {
        assert_eq!(remove(&admin, rest).0, 400, "{rest}");
    }
    assert_eq!(oak.voters(), 3);

    yew.agent = None;
    for rest in ["dc1/yew", "DC1/Yew?repeated"] {
        let (status, body) = remove(&admin, rest);
        assert_eq!(status, 200, "{body}");
        let removed: Value = serde_json::from_str(&body).unwrap();
        assert!(removed["WasInvited"] == true && removed["WasServer"] == true, "{body}");
        assert_is_gone(&yew, &oak, &admin);
    }
}

/// The leader blocks the removal, so the command takes the steps itself.
fn server_stays_in_raft_if_its_token_cannot_be_revoked() {
    let [oak, elm, _yew] = servers();
    oak.folder.write("blocked.hcl", r#"http_config { block_endpoints = ["/v1/acl/removal"] }"#);
    oak.run(&["reload"]).success();
    let operator = oak.token_with(r#"acl = "write" operator = "write" node_prefix "" { policy = "write" }"#);
    let refused = elm.run(&["remove", "-token", &operator, "yew"]);
    assert!(refused.stderr.contains("management"), "{refused:?}");
    assert_eq!(oak.voters(), 3);

    // The check needs no route that 0.4.0 has let operators block.
    elm.folder.write("blocked.hcl", r#"http_config { block_endpoints = ["/v1/internal/"] }"#);
    elm.run(&["reload"]).success();
    elm.run(&["remove", "-token", &oak.token("admin"), "yew"]).success();
    assert_eq!(oak.voters(), 2);
}

fn only_the_blocked_paths_of_the_own_agent_count() {
    let oak = Site::joined("oak", &[]);
    let [ash, mut fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let admin = oak.token("admin");
    let block = |site: &Site, path: &str| {
        site.folder.write("blocked.hcl", &format!(r#"http_config {{ block_endpoints = ["{path}"] }}"#));
        site.run(&["reload"]).success();
    };
    block(&fir, "/v1/acl/host");
    assert!(fir.run(&["remove", "-token", &admin, "ash"]).stderr.contains("Endpoint is blocked"));
    assert_eq!(oak.request(&ash.token("host"), "GET", "/v1/catalog/nodes", "").0, 200);

    block(&oak, "/v1/catalog/deregister");
    fir.agent = None;
    ash.run(&["remove", "-token", &admin, "fir"]).success();
    assert_is_gone(&fir, &oak, &admin);
}

fn datacenter_without_a_leader_still_revokes_a_host() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let fen = Site::joined("fen", &[&oak.invite(&["-server", "-datacenter=dc2"])]);
    let bay = Site::joined("bay", &[&oak.invite(&["-client", "-datacenter=dc2"])]);
    wait_for("two voters", || (far.voters() == 2).then_some(()), || far.log());
    drop(fen);
    sleep(5);
    let mut removal = Process::start(&mut far.command(&["remove", "-token", &oak.token("admin"), "bay"]));
    let finished = removal.finish(2 * DEADLINE);
    assert!(finished.stdout.contains("of bay have ended"), "{}", finished.text());
    assert!(
        !finished.is_success() && finished.stderr.contains("Error removing the node"),
        "{}",
        finished.text()
    );
    assert_eq!(oak.request(&bay.token("host"), "GET", "/v1/catalog/nodes", "").0, 403);

    let reset = far.run(&["reset", "-yes", &format!("-dir={}", far.folder.display())]);
    assert!(reset.stderr.contains("this server reaches no leader"), "{}", reset.text());
}

/// The removed server still accepts connections, and never responds. Some hosts are waiting for its secrets.
fn client_agent_saves_a_removed_server_within_seconds() {
    let [oak, _elm, yew] = servers();
    let clients = ["ash", "fir", "bay"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    sleep(20);
    let token: Value =
        serde_json::from_str(&oak.request(&yew.token("host"), "GET", "/v1/acl/token/self", "").1).unwrap();
    yew.agent.as_ref().unwrap().signal("STOP");
    let key = oak.run(&["keygen"]).success();
    let _change =
        Process::start(&mut oak.command(&["keyring", "-token", &oak.token("admin"), "-install", key.trim()]));
    sleep(1);
    assert_eq!(oak.request(&oak.token("admin"), "DELETE", "/v1/acl/host/dc1/yew?force", "").0, 200);
    sleep(2);
    for client in &clients {
        let saved = fs::read_to_string(client.folder.join("data/removed-servers.json")).unwrap();
        assert_eq!(saved, format!("[{}]", token["AccessorID"]));
    }
}

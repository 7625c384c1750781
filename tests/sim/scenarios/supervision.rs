//! Tests that `lictor status` is not green while a datacenter cannot be reached, a server is missing, or an agent lacks
//! descriptors or disk space. Each problem ends with its cause.

use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::{Value, json};

use crate::{
    simulator::links::links,
    site::{Site, servers, sleep},
    support::{DEADLINE, Finished, exchange_tcp, machine, query, run, wait_for},
};

scenarios![
    datacenter_that_is_blocked_before_the_first_query_is_a_problem,
    unreachable_datacenter_is_a_problem_without_replicas_too,
    datacenter_whose_only_server_dies_is_a_problem_until_it_is_removed,
    client_agent_that_never_receives_a_replica_has_a_problem,
    lost_server_is_named_across_leaders_and_restarts_until_it_is_removed,
    lost_read_replica_is_named_until_it_returns_or_is_replaced,
    server_that_returns_replaces_no_other_lost_server,
    checks_keep_their_status_for_five_minutes_without_descriptors,
    agent_without_descriptors_is_named_after_all_servers_have_restarted,
    server_without_descriptors_has_a_problem_that_outlasts_the_fault,
    client_agent_with_a_full_disk_has_a_problem_until_there_is_space,
];

const REMOTE_WEB: &str = "web.service.dc2.consul.";
const LOST: &str = "has failed and is no longer a Raft peer";

/// Sets a host up whose agent has this further configuration.
fn configured(name: &'static str, arguments: &[&str], config: &str) -> Site {
    let mut site = Site::new(name);
    run(&mut site.init(arguments)).success();
    site.folder.write("own.hcl", config);
    site.complete(arguments);
    site
}

/// Returns the problems that `lictor status` has, each as `KIND NODE TEXT`.
fn problems(site: &Site) -> Vec<String> {
    let output = site.run(&["status", "-format=json"]);
    let status: Value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{}", output.text()));
    let line = |problem: &Value| ["Kind", "Node", "Text"].map(|key| problem[key].as_str().unwrap()).join(" ");
    status["Problems"].as_array().unwrap().iter().map(line).collect()
}

fn find_problem(site: &Site, words: &[&str]) -> Option<String> {
    problems(site).into_iter().find(|line| words.iter().all(|word| line.contains(word)))
}

#[track_caller]
fn assert_problem(site: &Site, words: &[&str]) {
    let status = site.run(&["status"]);
    assert!(status.code == Some(1) && find_problem(site, words).is_some(), "{words:?}: {}", status.text());
}

fn wait_for_problem(site: &Site, words: &[&str]) -> String {
    wait_for(
        &format!("{words:?}"),
        || find_problem(site, words),
        || site.run(&["status"]).text() + &site.log(),
    )
}

fn response_code(site: &Site, name: &str) -> ResponseCode {
    let packet = query(name, RecordType::A).to_vec().unwrap();
    exchange_tcp((site.address, 8600).into(), &packet, DEADLINE).unwrap().response_code
}

fn switch_off(site: &mut Site) {
    links().absent.insert(site.address.into());
    site.agent = None;
}

fn switch_on(site: &mut Site) {
    links().absent.remove(&site.address.into());
    site.start();
}

/// Returns the server and a client agent of one datacenter, and the server of another one that no query has named yet.
fn two_datacenters(config: &str) -> [Site; 3] {
    let oak = configured("oak", &[], config);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(30);
    ash.wait_for_status(Finished::is_success);
    [oak, ash, far]
}

fn datacenter_that_is_blocked_before_the_first_query_is_a_problem() {
    let [oak, ash, far] = two_datacenters("");
    links().blocked_ports.insert((far.address.into(), 8300));
    assert_eq!(response_code(&ash, REMOTE_WEB), ResponseCode::ServFail);
    sleep(30);
    for site in [&oak, &ash] {
        assert_problem(site, &["datacenter_unreachable oak", "datacenter dc2", "8300"]);
    }
    sleep(120);
    assert_problem(&ash, &["datacenter_unreachable oak"]);
    links().blocked_ports.clear();
    ash.wait_for_status(Finished::is_success);
    ash.wait_for_name(REMOTE_WEB, &[&far]);
}

fn unreachable_datacenter_is_a_problem_without_replicas_too() {
    let [_oak, ash, far] = two_datacenters("lictor { replica { others_bytes_max = 0 } }");
    links().blocked_ports.insert((far.address.into(), 8300));
    for _ in 0..22 {
        assert_eq!(response_code(&ash, REMOTE_WEB), ResponseCode::ServFail);
        sleep(1);
    }
    sleep(5);
    assert_problem(&ash, &["datacenter_unreachable oak", "datacenter dc2"]);
    links().blocked_ports.clear();
    ash.wait_for_name(REMOTE_WEB, &[&far]);
    sleep(5);
    ash.run(&["status"]).success();
}

fn datacenter_whose_only_server_dies_is_a_problem_until_it_is_removed() {
    let [oak, ash, mut far] = two_datacenters("");
    switch_off(&mut far);
    // Gossip between datacenters is slow.
    sleep(240);
    assert_problem(&ash, &["datacenter_unreachable oak", "gossip reaches none", "force-leave -wan"]);
    oak.run(&["force-leave", "-token", &oak.token("admin"), "-wan", "far.dc2"]).success();
    sleep(60);
    assert_problem(&ash, &["datacenter_unreachable", "datacenter dc2", "lictor remove"]);
    oak.run(&["remove", "-datacenter=dc2", "-all", "-yes"]).success();
    ash.wait_for_status(Finished::is_success);
}

fn client_agent_that_never_receives_a_replica_has_a_problem() {
    let oak = Site::joined("oak", &[]);
    let mut ash = configured("ash", &[&oak.invite(&[])], "lictor { replica { bytes_max = 0 } }");
    ash.folder.write("own.hcl", "");
    links().blocked_ports.insert((ash.address.into(), 8300));
    ash.start();
    ash.wait_for_status(|status| status.stdout.contains("cannot receive a replica"));
    links().blocked_ports.clear();
    ash.wait_for_status(Finished::is_success);
}

fn five_servers() -> [Site; 5] {
    let [oak, elm, yew] = servers();
    let invitation = oak.invite(&["-server", "-uses=2"]);
    let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&invitation]));
    wait_for("five voters", || (oak.voters() == 5).then_some(()), || oak.log());
    oak.wait_for_status(Finished::is_success);
    [oak, elm, yew, ash, fir]
}

fn lost_server_is_named_across_leaders_and_restarts_until_it_is_removed() {
    let [mut oak, mut elm, mut yew, mut ash, mut fir] = five_servers();
    let admin = oak.token("admin");
    switch_off(&mut fir);
    wait_for_problem(&elm, &["server_unhealthy fir"]);
    for _ in 0..30 {
        sleep(2);
        assert_problem(&elm, &["server_unhealthy fir", "remove-peer"]);
    }
    assert_eq!(oak.voters(), 4);
    oak.run(&["operator", "raft", "transfer-leader", "-token", &admin]).success();
    assert_problem(&elm, &["server_unhealthy fir", LOST]);

    let mut others = [&mut oak, &mut elm, &mut yew, &mut ash];
    others.iter_mut().for_each(|site| site.agent = None);
    others.iter_mut().for_each(|site| site.start());
    // The leader removes the nodes of other agents that gossip does not know after this time.
    sleep(300);
    assert_problem(&elm, &["server_unhealthy fir", LOST]);
    let problem = wait_for_problem(&elm, &[LOST]);
    let command = problem.split('`').nth(1).unwrap().split(' ').skip(1);
    oak.run(&Vec::from_iter(command.chain(["-token", &admin]))).success();
    elm.wait_for_status(Finished::is_success);
}

fn lost_read_replica_is_named_until_it_returns_or_is_replaced() {
    let [oak, elm, _yew] = servers();
    let admin = oak.token("admin");
    let read_replica = |name| configured(name, &[&oak.invite(&["-server"])], "read_replica = true");
    let lose = |site: &mut Site| {
        sleep(5);
        switch_off(site);
        sleep(60);
        assert_problem(&elm, &[&format!("server_unhealthy {}", site.name), "read replica", LOST]);
    };
    let mut ash = read_replica("ash");
    lose(&mut ash);
    switch_on(&mut ash);
    elm.wait_for_status(Finished::is_success);
    let instances = oak.request(&admin, "GET", "/v1/catalog/service/consul", "").1;
    assert!(instances.contains("ash") && !instances.contains("before_failure"), "{instances}");

    lose(&mut ash);
    let _voter = Site::joined("box", &[&oak.invite(&["-server"])]);
    sleep(30);
    assert_problem(&elm, &["server_unhealthy ash", LOST]);
    let mut fir = read_replica("fir");
    elm.wait_for_status(Finished::is_success);
    let members = || elm.run(&["members", "-wan", "-status=left", "-token", &admin]).text();
    wait_for("its removal from the WAN pool", || members().contains("ash.dc1").then_some(()), members);

    // This replacement joins before the leader has removed the failed server.
    sleep(5);
    switch_off(&mut fir);
    let mut bay = read_replica("bay");
    sleep(60);
    elm.run(&["status"]).success();

    lose(&mut bay);
    oak.run(&["force-leave", "-token", &admin, "bay"]).success();
    elm.wait_for_status(Finished::is_success);

    let ivy = read_replica("ivy");
    ivy.run(&["leave", "-token", &admin]).success();
    sleep(60);
    elm.run(&["status"]).success();
}

fn server_that_returns_replaces_no_other_lost_server() {
    let [oak, _elm, _yew, mut ash, mut fir] = five_servers();
    for site in [&mut ash, &mut fir] {
        switch_off(site);
        wait_for_problem(&oak, &[&format!("server_unhealthy {}", site.name), LOST]);
    }
    switch_on(&mut ash);
    sleep(60);
    assert_eq!(problems(&oak).len(), 1, "{:?}", problems(&oak));
    assert_problem(&oak, &["server_unhealthy fir", LOST]);
    let _replacement = Site::joined("bay", &[&oak.invite(&["-server"])]);
    oak.wait_for_status(Finished::is_success);
}

fn checks_keep_their_status_for_five_minutes_without_descriptors() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let (admin, target) = (oak.token("admin"), oak.address);
    let checks = [
        ("tcp", json!({"TCP": format!("{target}:8500"), "Interval": "7s", "FailuresBeforeCritical": 9})),
        ("http", json!({"HTTP": format!("http://{target}:8500/v1/status/leader"), "Interval": "1s"})),
        ("udp", json!({"UDP": format!("{target}:8600"), "Interval": "5s", "Timeout": "1s"})),
        ("ttl", json!({"TTL": "15s", "Status": "passing"})),
    ];
    for (name, check) in &checks {
        let service = json!({"Name": name, "Check": check}).to_string();
        assert_eq!(ash.request(&admin, "PUT", "/v1/agent/service/register", &service).0, 200);
    }
    let names = checks.map(|(name, _)| format!("{name}.service.consul."));
    let codes = || names.each_ref().map(|name| response_code(&oak, name));
    let report = || assert_eq!(ash.request(&admin, "PUT", "/v1/agent/check/pass/service:ttl", "").0, 200);
    let set_free = |is_free| machine(&ash.address.to_string()).set_descriptors_free(is_free);
    names.iter().for_each(|name| oak.wait_for_name(name, &[&ash]));

    // A short fault does not shorten the time of the next one.
    for secs in [60, 290] {
        report();
        set_free(false);
        sleep(secs);
        assert_eq!(codes(), [ResponseCode::NoError; 4]);
        assert_problem(&oak, &["out_of_resources ash", "too many open files"]);
        set_free(true);
        sleep(10);
        assert_eq!(codes(), [ResponseCode::NoError; 4]);
        assert_problem(&ash, &["out_of_resources ash"]);
    }

    report();
    set_free(false);
    sleep(317);
    assert_eq!(codes(), [ResponseCode::NXDomain; 4]);
    set_free(true);
    report();
    names.iter().for_each(|name| oak.wait_for_name(name, &[&ash]));
    assert_eq!(ash.request(&admin, "PUT", "/v1/agent/service/deregister/ttl", "").0, 200);
    sleep(55);
    oak.run(&["status"]).success();
}

/// It cannot connect again, so its report does not arrive.
fn agent_without_descriptors_is_named_after_all_servers_have_restarted() {
    let mut servers = servers();
    let ash = Site::joined("ash", &[&servers[0].invite(&[])]);
    servers[0].wait_for_status(Finished::is_success);
    machine(&ash.address.to_string()).set_descriptors_free(false);
    for server in &mut servers {
        sleep(20);
        server.agent = None;
        server.start();
    }
    sleep(60);
    let oak = &servers[0];
    assert_problem(oak, &["out_of_resources ash", "cannot connect to a server", "LimitNOFILE"]);
    machine(&ash.address.to_string()).set_descriptors_free(true);
    sleep(60);
    oak.run(&["status"]).success();
}

fn server_without_descriptors_has_a_problem_that_outlasts_the_fault() {
    let [oak, elm, _yew] = servers();
    oak.wait_for_status(Finished::is_success);
    machine(&elm.address.to_string()).set_descriptors_free(false);
    sleep(10);
    assert_problem(&oak, &["out_of_resources elm"]);
    machine(&elm.address.to_string()).set_descriptors_free(true);
    sleep(30);
    assert_problem(&elm, &["out_of_resources elm", "LimitNOFILE"]);
    sleep(25);
    elm.run(&["status"]).success();
}

fn client_agent_with_a_full_disk_has_a_problem_until_there_is_space() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let set_free_bytes = |bytes| machine(&ash.address.to_string()).disk.set_free_bytes(bytes);
    ash.wait_for_status(Finished::is_success);
    set_free_bytes(Some(0));
    assert_problem(&ash, &["disk_full ash"]);
    let refused = ash.request(&oak.token("admin"), "PUT", "/v1/agent/service/register", r#"{"Name":"db"}"#);
    assert_eq!(refused.0, 500);
    for secs in [3, 120] {
        sleep(secs);
        for site in [&ash, &oak] {
            assert_problem(site, &["not_saved ash", "refuses registrations", "No space left"]);
        }
    }
    set_free_bytes(None);
    oak.wait_for_status(Finished::is_success);
    ash.run(&["status"]).success();
    assert_eq!(response_code(&ash, "db.service.consul."), ResponseCode::NXDomain);
}

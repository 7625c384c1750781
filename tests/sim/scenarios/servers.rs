//! Several servers that form a datacenter, lose members and data, and recover.

use std::{
    fs,
    path::Path,
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::{Value, json};

use crate::support::{
    Agent, copy_folder, fresh_address,
    host::{Host, NAMES, ONE_OF_THREE, addresses, leader, three_servers, time_until, vote_after_one_second},
    lictor_path,
    load::check_rolling_restart,
    run_cli, run_with_input,
    system::{Instant, thread},
    try_ask, try_request, wait_for,
};

scenarios![
    every_agent_of_a_new_datacenter_answers_and_accepts_writes,
    one_of_three_servers_answers_but_accepts_no_writes,
    fourth_server_joins_the_datacenter_of_the_first_three,
    single_server_with_data_can_get_two_more,
    server_that_lost_its_data_gets_it_from_the_others,
    operator_can_move_the_leadership_and_remove_servers,
    servers_that_all_have_new_addresses_find_each_other,
    rolling_restart_loses_no_write_and_no_name,
    only_a_renewed_session_survives_leader_changes,
    leader_killed_during_a_restore_leaves_one_complete_catalog,
    servers_that_rebuild_the_catalog_give_no_old_answers,
    datacenter_can_be_recovered_from_one_server,
];

fn every_agent_of_a_new_datacenter_answers_and_accepts_writes() {
    let hosts = three_servers();
    let mut fir = Host::new("fir");
    fir.start(&addresses(&hosts), &[r#"-hcl=service { name = "web" port = 80 }"#]);
    let found = format!("A {}", fir.address);
    let agents: Vec<&Host> = hosts.iter().chain([&fir]).collect();
    for agent in &agents {
        agent.wait_for_answers("web.service.consul.", RecordType::A, &[&found]);
        for consistency in ["", "?stale", "?consistent"] {
            let instances = agent.get(&format!("/v1/catalog/service/web{consistency}"));
            assert_eq!(instances[0]["Node"], "fir", "{} {consistency}", agent.name);
        }
        assert!(agent.put(agent.name), "{}", agent.log());
    }
    assert_eq!(fir.get("/v1/kv/?keys&consistent"), json!(["ash", "elm", "fir", "oak"]));
}

fn one_of_three_servers_answers_but_accepts_no_writes() {
    let mut hosts = three_servers();
    let join = addresses(&hosts);
    hosts[0].register_web();
    hosts[0].wait_for_web();
    hosts[1..].iter_mut().for_each(Host::kill);

    // The result of a write is unknown if the leader loses its followers during the write.
    let mut error = String::new();
    let mut rejected_after = Duration::ZERO;
    while !error.contains("No cluster leader") {
        rejected_after = time_until("a response", || {
            let (status, body) = hosts[0].request("PUT", "/v1/kv/a", "");
            assert_eq!(status, 500, "{body}");
            error = body;
            true
        });
    }
    println!("a write without a leader failed after {rejected_after:.1?}");
    let hold_timeout = Duration::from_secs(7);
    assert!((hold_timeout..hold_timeout * 3).contains(&rejected_after), "{rejected_after:?}");
    assert_eq!(hosts[0].answers("web.service.consul.", RecordType::A), ["A 10.0.0.7"]);
    assert_eq!(hosts[0].get("/v1/catalog/service/web?stale")[0]["Node"], "web-1");
    wait_for_event(&hosts[0], "there is no leader");

    hosts[1].start(&join, ONE_OF_THREE);
    hosts[0].wait_for_write("b");
    wait_for_event(&hosts[0], "there is a leader again");
    hosts[1].wait_for_keys(&["b".into()]);
}

fn wait_for_event(host: &Host, text: &str) {
    wait_for(text, || host.run(&["events"]).contains(text).then_some(()), || host.log());
}

fn fourth_server_joins_the_datacenter_of_the_first_three() {
    let names = ["ash", "elm", "fir", "oak"];
    let mut hosts = names.map(Host::new);
    let join = addresses(&hosts);
    hosts.iter_mut().for_each(|host| host.start(&join, ONE_OF_THREE));
    hosts[0].wait_for_write("a");
    vote_after_one_second(&hosts[0]);
    hosts[0].wait_for_voters(&names);
    hosts.iter().for_each(|host| host.wait_for_keys(&["a".into()]));
}

fn single_server_with_data_can_get_two_more() {
    let mut hosts = NAMES.map(Host::new);
    hosts[0].start(&[], &["-server", "-bootstrap-expect=1"]);
    hosts[0].wait_for_write("a");
    vote_after_one_second(&hosts[0]);
    let join = [hosts[0].address];
    hosts[1..].iter_mut().for_each(|host| host.start(&join, &["-server"]));
    hosts[0].wait_for_voters(&NAMES);
    assert!(hosts[2].put("b"), "{}", hosts[2].log());
    hosts.iter().for_each(|host| host.wait_for_keys(&["a".into(), "b".into()]));
}

fn server_that_lost_its_data_gets_it_from_the_others() {
    let mut hosts = three_servers();
    let join = addresses(&hosts);
    // The leader then does not remove a killed server, and remembers which entries it has confirmed.
    hosts[0].run(&["operator", "autopilot", "set-config", "-cleanup-dead-servers=false"]);
    let lost = (leader(&hosts, &hosts[0]) + 1) % 3;
    let other = (lost + 1) % 3;
    hosts[other].wait_for_write("a");
    hosts[lost].wait_for_keys(&["a".into()]);
    hosts[lost].kill();
    let old_copy = hosts[lost].data.with_extension("old");
    copy_folder(&hosts[lost].data, &old_copy);
    let mut second = Host::new("yew");
    copy_folder(&old_copy, &second.data);
    hosts[lost].start(&join, ONE_OF_THREE);
    hosts[other].wait_for_voters(&NAMES);

    // Two processes with the same data would vote twice.
    second.start(&join, ONE_OF_THREE);
    let code = second.agent.as_mut().unwrap().exit_code();
    second.wait_for_log("runs with the same data: this data directory is a copy");
    assert_eq!(code, Some(1), "{}", second.log());
    hosts[other].wait_for_write("b");
    hosts[lost].wait_for_keys(&["b".into()]);
    hosts[other].wait_for_voters(&NAMES);

    hosts[lost].kill();
    fs::remove_dir_all(&hosts[lost].data).unwrap();
    fs::rename(&old_copy, &hosts[lost].data).unwrap();
    hosts[lost].start(&join, ONE_OF_THREE);
    let code = hosts[lost].agent.as_mut().unwrap().exit_code();
    hosts[lost].wait_for_log("its disk was replaced by an older copy");
    hosts[lost].wait_for_log("moved the incomplete log aside: start this server again");
    assert_eq!(code, Some(1), "{}", hosts[lost].log());
    hosts[lost].start(&join, ONE_OF_THREE);
    hosts[lost].wait_for_keys(&["a".into(), "b".into()]);
    hosts[other].wait_for_voters(&NAMES);

    // Without its data, the server also has a new node ID. The leader removes the old one as a dead server.
    hosts[lost].kill();
    fs::remove_dir_all(&hosts[lost].data).unwrap();
    hosts[other].run(&["operator", "autopilot", "set-config", "-cleanup-dead-servers=true"]);
    hosts[lost].start(&join, ONE_OF_THREE);
    hosts[lost].wait_for_keys(&["a".into(), "b".into()]);
    hosts[other].wait_for_voters(&NAMES);
}

fn operator_can_move_the_leadership_and_remove_servers() {
    let mut hosts = three_servers();
    let transfer = || {
        let old = leader(&hosts, &hosts[0]);
        let (output, errors, code) = run_cli(&hosts[old], &["operator", "raft", "transfer-leader"]);
        // On a busy machine, the other server may not be elected in time.
        assert!(code == 0 || errors.contains("was not elected in time"), "{output}{errors}");
        (code == 0).then_some(old)
    };
    let old = wait_for("a new leader", transfer, || hosts[0].log());
    let new = leader(&hosts, &hosts[old]);
    assert_ne!(new, old, "another server leads");
    let row = |host: &Host, state: &str| {
        let id = host.get("/v1/agent/self")["Config"]["NodeID"].as_str().unwrap().to_string();
        format!("{} {id} {}:8300 {state} true 3", host.name, host.address)
    };
    let peers = |host: &Host| {
        let table = host.run(&["operator", "raft", "list-peers"]);
        let rows =
            table.lines().skip(1).map(|row| row.split_whitespace().take(6).collect::<Vec<_>>().join(" "));
        let mut rows: Vec<String> = rows.collect();
        rows.sort();
        rows
    };
    let state = |at: usize| if at == new { "leader" } else { "follower" };
    let expected: Vec<String> = (0..3).map(|at| row(&hosts[at], state(at))).collect();
    hosts.iter().for_each(|host| assert_eq!(peers(host), expected, "{}", host.name));

    // The leader adds a removed server again if it is still alive.
    hosts[old].run(&["operator", "raft", "remove-peer", &format!("-address={}:8300", hosts[old].address)]);
    hosts[new].wait_for_log("an operator removed a server from the Raft configuration");
    hosts[new].wait_for_voters(&NAMES);

    // The leader can leave, too.
    let mut left = hosts[new].agent.take().unwrap();
    let (output, errors, code) = run_cli(&left, &["leave"]);
    assert_eq!((&*output, code), ("Graceful leave complete\n", 0), "{errors}");
    assert_eq!(left.exit_code(), Some(0), "{}", left.log());
    let remaining: Vec<&str> =
        hosts.iter().filter(|host| host.agent.is_some()).map(|host| host.name).collect();
    assert_eq!(peers(&hosts[old]).len(), 2, "the command waits until the server is removed");
    hosts[old].wait_for_voters(&remaining);
    assert!(hosts[old].put("a"), "{}", hosts[old].log());
}

fn servers_that_all_have_new_addresses_find_each_other() {
    let mut hosts = three_servers();
    hosts[0].wait_for_write("a");
    hosts.iter_mut().for_each(Host::kill);
    hosts.iter_mut().for_each(|host| host.address = fresh_address());
    let join = addresses(&hosts);
    hosts.iter_mut().for_each(|host| host.start(&join, ONE_OF_THREE));
    let time = time_until("a write", || hosts[1].put("b"));
    println!("the first write was confirmed {time:.1?} after the start with new addresses");
    hosts[0].wait_for_voters(&NAMES);
    hosts.iter().for_each(|host| host.wait_for_keys(&["a".into(), "b".into()]));
}

fn rolling_restart_loses_no_write_and_no_name() {
    let program = Path::new(lictor_path());
    check_rolling_restart(program);
}

fn only_a_renewed_session_survives_leader_changes() {
    let hosts = three_servers();
    let create = || {
        let body = r#"{"TTL":"10s","NodeChecks":[]}"#;
        let (status, body) = hosts[0].request("PUT", "/v1/session/create", body);
        let session: Value = serde_json::from_str(&body).ok().filter(|_| status == 200)?;
        session["ID"].as_str().map(String::from)
    };
    let [renewed, expired] = [(); 2].map(|()| wait_for("a session", create, || hosts[0].log()));
    let exists = |id: &str| hosts[1].get(&format!("/v1/session/info/{id}")) != json!([]);
    let mut last_renewal = Instant::now();
    let mut renew_after = |pause: Duration| {
        if last_renewal.elapsed() >= pause {
            last_renewal = Instant::now();
            let (status, body) = hosts[1].request("PUT", &format!("/v1/session/renew/{renewed}"), "");
            assert_eq!(status, 200, "{body}");
        }
    };
    for _ in 0..10 {
        hosts[2].transfer_leadership();
        renew_after(Duration::from_secs(3));
    }
    let ended = || {
        renew_after(Duration::from_secs(3));
        (!exists(&expired)).then_some(())
    };
    wait_for("the end of the session that is not renewed", ended, || hosts[0].log());
    assert!(exists(&renewed), "the renewed session exists");
}

fn leader_killed_during_a_restore_leaves_one_complete_catalog() {
    const LARGE_KEYS: usize = 12;
    let mut hosts = three_servers();
    let join = addresses(&hosts);
    // On a busy machine, a write may fail because the leader changes.
    let change = |host: &Host, method: &str, key: &str, value: &str| {
        let is_done = || (host.request(method, &format!("/v1/kv/{key}"), value).0 == 200).then_some(());
        wait_for(&format!("{method} {key}"), is_done, || host.log());
    };
    // The restore consists of many log entries, because these values are large.
    (0..LARGE_KEYS).for_each(|at| change(&hosts[0], "PUT", &format!("large-{at}"), &"x".repeat(256 << 10)));
    ["a-new", "z-new"].iter().for_each(|key| change(&hosts[0], "PUT", key, ""));
    let (status, archive) = hosts[0].request_bytes("GET", "/v1/snapshot", b"");
    assert_eq!(status, 200);
    // The last one of these entries completes the restore.
    for entries in [LARGE_KEYS / 2, LARGE_KEYS + 3] {
        let killed = leader(&hosts, &hosts[0]);
        let other = (killed + 1) % 3;
        ["a-new", "z-new"].iter().for_each(|key| change(&hosts[other], "DELETE", key, ""));
        ["a-old", "z-old"].iter().for_each(|key| change(&hosts[other], "PUT", key, ""));
        let last_entry = |host: &Agent| -> usize {
            let stats = host.get("/v1/agent/self");
            stats["Stats"]["raft"]["last_log_index"].as_str().unwrap().parse().unwrap()
        };
        let mut leader = hosts[killed].agent.take().unwrap();
        let start = last_entry(&leader);
        let status = thread::scope(|scope| {
            let restore = scope.spawn(|| hosts[other].request_bytes("PUT", "/v1/snapshot", &archive).0);
            let is_written = || (last_entry(&leader) >= start + entries).then_some(());
            wait_for("a part of the snapshot in the log", is_written, || leader.log());
            leader.signal("KILL");
            restore.join().unwrap()
        });
        leader.exit_code();
        hosts[killed].start(&join, ONE_OF_THREE);
        let is_new = |host: &Host| {
            let keys = host.stale_keys()?;
            let small: Vec<&str> =
                keys.iter().map(String::as_str).filter(|key| !key.starts_with("large")).collect();
            assert_eq!(keys.len(), LARGE_KEYS + 2, "{keys:?}");
            match small[..] {
                ["a-old", "z-old"] => Some(false),
                ["a-new", "z-new"] => Some(true),
                _ => panic!("mixed catalog at {}: {small:?}", host.name),
            }
        };
        let all_agree = || {
            let [first, second, third] = [0, 1, 2].map(|at| is_new(&hosts[at]));
            first.filter(|_| first == second && second == third)
        };
        hosts[killed].wait_for_voters(&NAMES);
        let is_new = wait_for("the same catalog at all servers", all_agree, || hosts[other].log());
        println!("killed after {entries} entries: status {status}, restored: {is_new}");
        assert!(is_new || status != 200, "a confirmed restore is durable");
    }
}

fn servers_that_rebuild_the_catalog_give_no_old_answers() {
    const TRANSACTIONS: usize = 250;
    let mut hosts = three_servers();
    let join = addresses(&hosts);
    let change = |path: &str, body: &str| {
        let (status, body) = hosts[0].request("PUT", path, body);
        assert_eq!(status, 200, "{body}");
    };
    change("/v1/kv/value", "old");
    for number in 0..TRANSACTIONS {
        let set = |key| format!(r#"{{"KV":{{"Verb":"set","Key":"{number}/{key}","Value":"YQ=="}}}}"#);
        change("/v1/txn", &format!("[{}]", (0..60).map(set).collect::<Vec<_>>().join(",")));
    }
    // These are the last entries in the log.
    change("/v1/kv/value", "new");
    hosts[0].register_web();
    hosts.iter().for_each(Host::wait_for_web);

    hosts.iter_mut().for_each(Host::kill);
    hosts.iter_mut().for_each(|host| host.start(&join, ONE_OF_THREE));
    let failures = AtomicUsize::new(0);
    let reads_new_value = |host: &Host| {
        let response = try_request(host.http(), "GET", "/v1/kv/value?raw", "").ok()?;
        match (response.0, &*response.1) {
            (200, "new") => return Some(()),
            (500, _) => failures.fetch_add(1, Ordering::Relaxed),
            _ => panic!("default read at {}: {response:?}", host.name),
        };
        None
    };
    let finds_web = |host: &Host| {
        let response = try_ask(host.dns(), "web.service.consul.", RecordType::A).ok()?;
        match response.response_code {
            ResponseCode::NoError if response.answers.len() == 1 => return Some(()),
            ResponseCode::ServFail => failures.fetch_add(1, Ordering::Relaxed),
            _ => panic!("DNS response of {}: {response}", host.name),
        };
        None
    };
    thread::scope(|scope| {
        for host in &hosts {
            scope.spawn(|| wait_for("the new value", || reads_new_value(host), || host.log()));
            scope.spawn(|| wait_for("a DNS answer", || finds_web(host), || host.log()));
        }
    });
    println!("{} requests failed before the catalog was complete", failures.into_inner());
}

/// Runs `lictor operator raft recover` and types the name of a datacenter. Returns the output and the exit code.
pub(super) fn recover(data: &Path, datacenter: &str) -> (String, i32) {
    let mut command = Command::new(lictor_path());
    command.args(["operator", "raft", "recover"]).arg(format!("-data-dir={}", data.display()));
    let output = run_with_input(&mut command, &format!("{datacenter}\n"));
    (output.text(), output.code.unwrap())
}

fn datacenter_can_be_recovered_from_one_server() {
    let mut hosts = three_servers();
    hosts[2].wait_for_write("a");
    hosts[0].wait_for_keys(&["a".into()]);
    let [ash, lost @ ..] = &mut hosts;
    lost.iter_mut().for_each(Host::kill);

    let refused = |data: &Path, datacenter: &str, reason: &str| {
        let (output, code) = recover(data, datacenter);
        assert!(code == 1 && output.contains(reason), "{code}: {output}");
    };
    refused(&ash.data, "dc1", "is in use by another agent");
    ash.kill();
    refused(&ash.data, "dc2", r#"found "dc2", expected "dc1": nothing was changed"#);
    let missing = ash.data.join("missing");
    refused(&missing, "dc1", "is not the data directory of a server");
    assert!(!missing.exists(), "the command creates no directory");
    let (output, code) = recover(&ash.data, "dc1");
    assert_eq!(code, 0, "{output}");
    assert!(output.contains("keys: 1 "), "{output}");

    ash.start(&[], ONE_OF_THREE);
    assert_eq!(ash.wait_for_voters(&["ash"]), "ash");
    ash.wait_for_keys(&["a".into()]);
    ash.wait_for_write("b");
    let mut new = ["fir", "yew"].map(Host::new);
    new.iter_mut().for_each(|host| host.start(&[ash.address], ONE_OF_THREE));
    ash.wait_for_voters(&["ash", "fir", "yew"]);
    new.iter().for_each(|host| host.wait_for_keys(&["a".into(), "b".into()]));
}

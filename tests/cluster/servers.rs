//! Tests of several real servers in one datacenter: its creation, failures, replaced servers and commands of operators.

use std::{
    process::Command,
    sync::atomic::{AtomicBool, AtomicUsize},
    thread,
};

use hickory_proto::rr::RecordType;

use crate::support::{
    self, ExampleCluster, SetOnDrop,
    clock::Clock,
    host::{
        Host, NAMES, ONE_OF_THREE, addresses, check_failover, create_datacenter, lead_where_requests_arrive,
        leader, three_servers,
    },
    lictor_path,
    load::{wait_for_writes, write_keys},
    run_cli, wait_for,
};

#[test]
fn killed_servers_lose_no_confirmed_write() {
    let mut hosts = three_servers();
    let join = addresses(&hosts);
    let killed = leader(&hosts, &hosts[0]);
    let other = (killed + 1) % 3;
    let (confirmed, end) = (AtomicUsize::new(0), AtomicBool::new(false));
    let mut leader = hosts[killed].agent.take();
    let keys = thread::scope(|scope| {
        let writer = scope.spawn(|| write_keys(&hosts[other], "key", &confirmed, &end));
        let load = SetOnDrop(&end);
        wait_for_writes(&confirmed, &hosts[other]);
        leader = None;
        wait_for_writes(&confirmed, &hosts[other]);
        drop(load);
        writer.join().unwrap()
    });
    assert!(leader.is_none(), "the leader was killed");
    hosts[killed].start(&join, ONE_OF_THREE);
    hosts.iter().for_each(|host| host.wait_for_keys(&keys));
    hosts[other].wait_for_voters(&NAMES);

    hosts.iter_mut().for_each(Host::kill);
    hosts.iter_mut().for_each(|host| host.start(&join, ONE_OF_THREE));
    hosts[0].wait_for_voters(&NAMES);
    hosts.iter().for_each(|host| host.wait_for_keys(&keys));
}

#[test]
fn client_agent_continues_soon_after_its_server_is_frozen() {
    let hosts = three_servers();
    let mut fir = Host::new("fir");
    fir.start(&addresses(&hosts), &[]);
    fir.register_web();
    fir.wait_for_web();
    lead_where_requests_arrive(&fir, &hosts);
    let frozen = leader(&hosts, &hosts[0]);
    check_failover(&hosts[(frozen + 1) % 3], &fir, || hosts[frozen].signal("STOP"));
    hosts[frozen].signal("CONT");
    hosts[frozen].wait_for_keys(&["b".into(), "c".into()]);
}

#[test]
fn wrong_clock_of_the_leader_is_reported_and_has_no_lasting_effect() {
    let mut hosts = NAMES.map(Host::new);
    let Some(clocks) = hosts.iter_mut().map(Clock::of).collect::<Option<Vec<_>>>() else { return };
    create_datacenter(&mut hosts);
    let leader = leader(&hosts, &hosts[0]);
    let term = || hosts[leader].get("/v1/agent/self")["Stats"]["raft"]["term"].clone();
    let before = term();
    let clock = |host: &Host| host.get("/v1/agent/host")["CollectionTime"].as_i64().unwrap() / 1_000_000_000;
    for (offset, seconds) in [("+1h", 3600), ("-1h", -3600)] {
        clocks[leader].set_offset_secs(seconds);
        let difference = || clock(&hosts[leader]) - clock(&hosts[(leader + 1) % 3]);
        let has_jumped = || ((difference() - seconds).abs() < 100).then_some(());
        wait_for("another time on the leader", has_jumped, || difference().to_string());
        hosts.iter().for_each(|host| assert!(host.put(offset), "{}", host.log()));
    }
    assert_eq!(term(), before, "there was no election");

    let follower = &hosts[(leader + 1) % 3];
    let output = |words: &[&str]| run_cli(follower, words);
    let wait_for_status = |code: i32, texts: &[&str]| {
        let shows = |(output, _, found): &(String, String, i32)| {
            *found == code && texts.iter().all(|text| output.contains(text))
        };
        let state = || format!("{:?}\n{}", output(&["status"]), follower.log());
        wait_for(&format!("{texts:?}"), || Some(output(&["status"])).filter(shows), state);
    };
    clocks[leader].set_offset_secs(3 * 3600);
    let leaf = || follower.get("/v1/agent/connect/ca/leaf/web")["SerialNumber"].clone();
    let first = leaf();
    wait_for_status(1, &["the clock of this server is 3 h ahead", r#"service "web" becomes valid only in"#]);
    let problems = follower.get("/v1/operator/problems");
    let of_clocks = problems.as_array().unwrap().iter().filter(|it| it["Kind"] == "clock_differs");
    assert_eq!(Vec::from_iter(of_clocks.map(|it| &it["Node"])), [hosts[leader].name]);
    let explained = follower.get("/v1/agent/explain?name=db&from=web").to_string();
    let condition = r#""Status":"problem","Subject":"certificate""#;
    assert!(explained.contains(condition) && explained.contains("becomes valid only in"), "{explained}");
    clocks[leader].set_offset_secs(0);
    wait_for_status(0, &[]);
    assert_ne!(leaf(), first);
}

/// Runs all commands of the README of the example, in order.
#[test]
fn commands_of_the_three_servers_example_work() {
    let cluster = ExampleCluster::new("three-servers");
    let client = format!("{}.4:8500", cluster.net);
    let (mut servers, mut steps) = (3..=3, 0);
    for line in cluster.readme().lines() {
        let line = line.replace("127.0.2", &cluster.net);
        let words: Vec<&str> = line.split(' ').collect();
        let (output, succeeded) = match words[0] {
            "./cluster" => cluster.run(&words[1..]),
            "lictor" => {
                let mut command = Command::new(lictor_path());
                let output = command.args(&words[1..]).env("CONSUL_HTTP_ADDR", &client).output().unwrap();
                let text = [output.stdout, output.stderr].concat();
                (String::from_utf8_lossy(&text).into_owned(), output.status.success())
            }
            "dig" => {
                let server = (cluster.net.clone() + ".4:8600").parse().unwrap();
                let response = support::ask(server, "web.service.consul.", RecordType::A);
                (line.clone(), response.answers.len() == 1)
            }
            _ => continue,
        };
        assert!(succeeded, "{line}: {output}\n{}", cluster.logs());
        match words[1..] {
            ["leave", _] => servers = 2..=2,
            ["return"] => servers = 3..=3,
            ["operator", "raft", "list-peers"] => {
                assert_eq!(output.matches(" leader ").count(), 1, "{line}: {output}");
                let voters = output.matches(" true ").count();
                assert!(servers.contains(&voters), "{line}: {output}");
            }
            ["members"] => assert_eq!(output.matches("alive").count(), 4, "{output}"),
            ["kill", _] => {
                assert!(output.contains("the longest pause between two was"), "{output}");
                // The leader removes the killed server after some seconds.
                servers = 2..=3;
            }
            ["stop"] => assert!(!cluster.data.exists(), "the data directory is deleted"),
            _ => {}
        }
        steps += 1;
    }
    assert_eq!(steps, 12, "all commands were run");
}

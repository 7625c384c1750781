//! Tests of delegation and zone transfers with BIND, Unbound, Knot DNS and NSD, and of `examples/company-dns`.

mod programs;

use std::{
    collections::BTreeSet,
    env, fs,
    net::{SocketAddr, UdpSocket},
    path::Path,
    process::Command,
};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{
        RData,
        RecordType::{A, AAAA, NS, SRV},
    },
};
use serde_json::{Value, json};

use crate::support::{
    Agent, ExampleCluster, Folder,
    clock::Clock,
    examples, fresh_address,
    host::{Host, NAMES, ONE_OF_THREE, addresses, leader, time_until},
    lictor_path, piped, require, run, run_with_input, wait_for,
};
use programs::{Program, SECRET, free_local_address, primary_config, secondary_addresses, serial, transfer};

/// Requirement for listening at port 53.
const ROOT_USER: &str = r#"test "$(id -u)" = 0"#;
const DNS_TOKEN: &str = "0f6f9c52-3d0a-4b5e-8a43-6c1d2e7b9a10";

#[test]
fn resolvers_follow_the_delegation_of_a_datacenter_to_a_client_agent() {
    require!("named", "unbound", "nsd", ROOT_USER);
    let server = Agent::start(&["-dev", "-domain=sd.corp.example", "-node=oak"]);
    let address = fresh_address();
    let config = format!(
        r#"dns_config {{ node_ttl = "30s" }}
        lictor {{ dns {{
          listen = ["{address}:53"]
          authority {{ zone = "datacenter", name_servers = ["ns1.corp.example"], mailbox = "dns.corp.example" }}
        }} }}"#
    );
    let (data, join) = (Folder::new(), format!("-retry-join={}", server.address));
    let client = Agent::start_at(
        address,
        &["-domain=sd.corp.example", &data.data_flag(), &join],
        &[("a.hcl", &config)],
    );
    write(&server, ["before", "after"].map(|name| instance(1, name, "", "passing")).concat());
    client.wait_for_answers("after.service.dc1.sd.corp.example.", A, &["A 10.1.0.1"]);
    let root =
        Program::root(&format!("dc1.sd.corp.example. NS ns1.corp.example.\nns1.corp.example. A {address}"));
    root.wait_for_records("root.", A, 1);
    for resolver in Program::resolvers(&root) {
        for service in ["before", "after"] {
            let outcome = |name: &str, kind| {
                let response = resolver.ask(&format!("{name}dc1.sd.corp.example."), kind);
                (
                    response.response_code,
                    response.answers.iter().map(|it| it.data.to_string()).collect::<Vec<_>>(),
                )
            };
            let (name, found) =
                (format!("{service}.service."), |text: &str| (ResponseCode::NoError, vec![text.into()]));
            assert_eq!(outcome(&name, A), found("10.1.0.1"), "{}", resolver.log());
            assert_eq!(outcome(&name, AAAA), (ResponseCode::NoError, vec![]), "{}", resolver.log());
            assert_eq!(
                outcome(&format!("no-{name}"), A),
                (ResponseCode::NXDomain, vec![]),
                "{}",
                resolver.log()
            );
            assert_eq!(outcome("", NS), found("ns1.corp.example."), "{}", resolver.log());
        }
    }
}

#[test]
fn secondaries_load_a_large_zone_and_follow_each_change_by_ixfr() {
    require!("named", "knotd", "nsd", "dig");
    const ZONE: &str = "dc1.consul.";
    let (folder, listeners) = (Folder::new(), secondary_addresses());
    let observer = UdpSocket::bind((fresh_address(), 5353)).unwrap();
    let notified = [&listeners[..], &[observer.local_addr().unwrap()]].concat();
    let agent = Agent::start_with(&["-dev"], &[("a.hcl", &primary_config(&folder, "datacenter", &notified))]);
    let service = |node, name: &str| instance(node, name, "", "passing").swap_remove(1);
    let nodes = (0..=100).map(|node| instance(node, "", "", "").swap_remove(0));
    write(&agent, nodes.chain((0..10_000).map(|at| service(at % 100, &format!("s{}", at / 100)))).collect());
    write(&agent, instance(1, "web", "", "passing"));
    let secondaries = Program::secondaries(ZONE, &[agent.address], listeners);
    let wait_for_all = |name: &str, kind, count| {
        secondaries.iter().for_each(|it| it.wait_for_records(&format!("{name}.service.{ZONE}"), kind, count));
    };
    wait_for_all("web", A, 1);
    let whole_transfers = || agent.log().matches("sent the whole DNS zone").count();
    let loads =
        wait_for("three transfers", || Some(whole_transfers()).filter(|count| *count >= 3), || agent.log());

    let loaded = serial(agent.dns(), ZONE).unwrap();
    (0..10).for_each(|key| drop(agent.put_ok(&format!("/v1/kv/{key}"), "a")));
    assert_eq!(serial(agent.dns(), ZONE), Some(loaded), "keys have changed the serial");
    write(&agent, instance(1, "web", "", "critical"));
    let time = time_until("the failed check", || {
        wait_for_all("web", A, 0);
        true
    });
    println!("all secondaries showed a failed check after {time:.1?}");
    assert!(notified_serials(&observer).range(loaded + 1..).count() <= 1, "keys have caused a NOTIFY");

    let long = "x".repeat(64);
    let mut writes = vec![service(100, "s0")];
    writes.extend(instance(1, "by-name", "db.corp.example", "passing"));
    for name in ["a b", &long, "*", "under_score"] {
        writes.push(json!({"Node": {"Verb": "set", "Node": {"Node": name, "Address": "10.9.0.1"}}}));
        for service in [name, "odd"] {
            let service = json!({"ID": service, "Service": service, "Tags": [name]});
            writes.push(json!({"Service": {"Verb": "set", "Node": name, "Service": service}}));
        }
    }
    writes.extend(instance(2, "last", "", "passing"));
    write(&agent, writes);
    wait_for_all("last", A, 1);
    wait_for_all("by-name", SRV, 1);
    wait_for_all("no-wildcard", A, 0);
    assert_eq!(whole_transfers(), loads, "a secondary did not use IXFR: {}", agent.log());
    let zone = wait_until_equal(ZONE, &[agent.dns()], &secondaries);
    assert_eq!(zone.iter().filter(|it| it.starts_with("s0.service.dc1.consul. 0 IN A ")).count(), 100);
    assert!(zone.len() > 30_000);

    let wrong_key = format!("hmac-sha256:xfr:{}", SECRET.replace('b', "c"));
    for options in [&[][..], &["-y", &wrong_key], &["-y", &key(), "-b", &fresh_address().to_string()]] {
        assert_eq!(transfer(agent.dns(), ZONE, options), BTreeSet::new(), "{options:?}");
    }
    let at = format!("@{}", agent.address);
    let signed =
        run(piped("dig").args([&at, "-p", "8600", "-y", &key(), "s1.service.consul", "SRV"])).success();
    assert!(
        signed.contains("TSIG PSEUDOSECTION") && signed.contains("\tSRV\t1 ") && !signed.contains("verify"),
        "{signed}"
    );
    assert!(!(agent.log() + &agent.request("GET", "/v1/agent/self", "").1).contains(SECRET));
}

#[test]
fn secondaries_equal_all_servers_after_faults_and_follow_a_rebuilt_cluster() {
    require!("named", "knotd", "nsd", "dig");
    const ZONE: &str = "consul.";
    let (folder, listeners) = (Folder::new(), secondary_addresses());
    let config = primary_config(&folder, "domain", &listeners)
        + &format!("\nacl {{ tokens {{ dns = {DNS_TOKEN:?} }} }}\n");
    folder.write("a.hcl", &config);
    let file = format!("-config-file={}", folder.join("a.hcl").display());
    let (mut hosts, arguments) = (NAMES.map(Host::new), [ONE_OF_THREE, &[&file]].concat());
    let join = addresses(&hosts);
    hosts.iter_mut().for_each(|host| host.start(&join, &arguments));
    let first_leader = leader(&hosts, &hosts[0]);
    create_token(&hosts[0]);
    write(&hosts[0], ["web", "secret"].map(|name| instance(1, name, "", "passing")).concat());
    let secondaries = Program::secondaries(ZONE, &join, listeners);
    // Waits until the secondaries have all earlier writes, and compares them with the running servers.
    let mut round = 0;
    let mut compare = |hosts: &[Host]| {
        round += 1;
        let running: Vec<&Host> = hosts.iter().filter(|host| host.agent.is_some()).collect();
        write(running[0], instance(200, &format!("round-{round}"), "", "passing"));
        secondaries.iter().for_each(|it| it.wait_for_records(&format!("round-{round}.service.{ZONE}"), A, 1));
        let zone =
            wait_until_equal(ZONE, &running.iter().map(|host| host.dns()).collect::<Vec<_>>(), &secondaries);
        assert!(!zone.iter().any(|record| record.contains("secret")), "{zone:#?}");
        zone
    };
    compare(&hosts);
    let (_, archive) = hosts[0].request_bytes("GET", "/v1/snapshot", b"");

    let mut random = fastrand::Rng::with_seed(31);
    let mut change = |host: &Host| {
        for _ in 0..20 {
            let changes = (0..25).flat_map(|_| {
                let name = ["web", "db", "cache", "secret"][random.usize(..4)];
                let address = ["", "", "10.2.0.1", "fd00::2", "db.corp.example"][random.usize(..5)];
                instance(
                    random.usize(..30),
                    name,
                    address,
                    ["passing", "warning", "critical"][random.usize(..3)],
                )
            });
            write(host, changes.collect());
        }
    };
    change(&hosts[0]);
    hosts[first_leader].kill();
    let (other, third) = ((first_leader + 1) % 3, (first_leader + 2) % 3);
    change(&hosts[other]);
    compare(&hosts);
    hosts[first_leader].start(&join, &arguments);

    folder.write("a.hcl", &(config + r#"dns_config { service_ttl { "*" = "7s" } }"#));
    hosts[first_leader].wait_for_log("agent running!");
    hosts.iter().for_each(|host| drop(host.put_ok("/v1/agent/reload", "")));
    let has_new_ttl = || {
        secondaries[0].ask("round-1.service.consul.", A).answers.first().filter(|it| it.ttl == 7).map(drop)
    };
    wait_for("the new TTL", has_new_ttl, || secondaries[0].log());
    compare(&hosts);

    assert_eq!(hosts[third].request_bytes("PUT", "/v1/snapshot", &archive).0, 200);
    secondaries[0].wait_for_records("db.service.consul.", SRV, 0);
    let follower = (leader(&hosts, &hosts[third]) + 1) % 3;
    let restored = compare(&hosts);
    assert!(restored.contains("web.service.consul. 7 IN A 10.1.0.1"), "{restored:#?}");

    // The keys fill the log until a snapshot replaces it, so that a restarted server lacks the marked catalog.
    let (before, value) = (serial(hosts[follower].dns(), ZONE).unwrap(), "x".repeat(500_000));
    let has_snapshot = || {
        let files = fs::read_dir(hosts[follower].data.join("raft/snapshots")).into_iter().flatten().flatten();
        files.into_iter().any(|file| file.path().extension().is_some_and(|it| it == "snapshot"))
    };
    let fill = || {
        // This fails if a busy machine causes an election.
        let _status = hosts[follower].request("PUT", "/v1/kv/large", &value);
        has_snapshot().then_some(())
    };
    wait_for("a snapshot", fill, || hosts[follower].log());
    hosts[follower].kill();
    hosts[follower].start(&join, &arguments);
    let has_version = || (!transfer(hosts[follower].dns(), ZONE, &["-y", &key()]).is_empty()).then_some(());
    wait_for("a transfer from the restarted server", has_version, || hosts[follower].log());
    assert!(serial(hosts[follower].dns(), ZONE).unwrap() > before);

    hosts.iter_mut().for_each(Host::kill);
    hosts[1].data = Folder::new();
    hosts[1].start(&[], &["-server", "-bootstrap-expect=1", &file]);
    hosts[1].wait_for_write("ready");
    create_token(&hosts[1]);
    hosts[1].wait_for_log("so the secondaries keep their zone");
    assert_eq!(transfer(hosts[1].dns(), ZONE, &["-y", &key()]), BTreeSet::new());
    secondaries.iter().for_each(|it| it.wait_for_records("round-4.service.consul.", A, 1));
    assert_eq!(hosts[1].request_bytes("PUT", "/v1/snapshot", &archive).0, 200);
    let has_name = |zone: &BTreeSet<String>, name| zone.iter().any(|record| record.starts_with(name));
    let zone = compare(&hosts);
    assert!(has_name(&zone, "web.") && !has_name(&zone, "round-4."), "{zone:#?}");
}

#[test]
fn secondaries_follow_a_server_that_has_lost_their_serial() {
    require!("named", "knotd", "nsd", "dig");
    const ZONE: &str = "consul.";
    let (folder, listeners, mut host) = (Folder::new(), secondary_addresses(), Host::unsecured("oak"));
    let Some(clock) = Clock::of(&mut host) else { return };
    let file = |notified: &[SocketAddr]| {
        folder.write("a.hcl", &primary_config(&folder, "domain", notified));
        format!("-config-file={}", folder.join("a.hcl").display())
    };
    let start = |host: &mut Host, notified: &[SocketAddr]| {
        host.start(&[], &["-server", "-bootstrap-expect=1", &file(notified)]);
        host.wait_for_write("ready");
    };
    // The clock stays within the tolerance of TSIG.
    clock.set_offset_secs(280);
    start(&mut host, &listeners);
    let secondaries = Program::secondaries(ZONE, &[host.address], listeners);
    let compare = |host: &Host, name: &str| {
        write(host, instance(1, name, "", "passing"));
        secondaries.iter().for_each(|it| it.wait_for_records(&format!("{name}.service.{ZONE}"), A, 1));
    };
    compare(&host, "first");
    let ((_, archive), copy) = (host.request_bytes("GET", "/v1/snapshot", b""), Folder::new());
    host.kill();
    run(piped("cp").arg("-aT").arg(&*host.data).arg(&*copy)).success();
    start(&mut host, &listeners);
    compare(&host, "lost");
    let lost = serial(host.dns(), ZONE).unwrap();
    host.kill();

    // The server cannot ask the secondaries here.
    let rises = |host: &Host| {
        let is_higher = || serial(host.dns(), ZONE).filter(|serial| *serial > lost);
        wait_for("a higher serial", is_higher, || host.log());
    };
    (host.data, host.environment) = (copy, Vec::new());
    let mut recover = Command::new(lictor_path());
    recover.args(["operator", "raft", "recover", &host.data.data_flag()]);
    run_with_input(&mut recover, "dc1\n").success();
    start(&mut host, &[]);
    rises(&host);
    for notified in [None, Some(0), Some(1), Some(2)] {
        host.kill();
        host.data = Folder::new();
        let Some(at) = notified else {
            start(&mut host, &[]);
            assert_eq!(host.request_bytes("PUT", "/v1/snapshot", &archive).0, 200);
            rises(&host);
            continue;
        };
        // Each of the programs reports to the server that it has the zone.
        start(&mut host, &listeners[at..=at]);
        host.wait_for_log("so the secondaries keep their zone");
    }

    // This snapshot has no serial.
    let (_, empty) = host.request_bytes("GET", "/v1/snapshot", b"");
    file(&listeners);
    host.put_ok("/v1/agent/reload", "");
    assert_eq!(host.request_bytes("PUT", "/v1/snapshot", &empty).0, 200);
    compare(&host, "last");
}

/// Runs each command of the README, and compares what it prints. Queries are repeated until they have that result.
#[test]
fn example_behaves_as_its_readme_says() {
    require!("named", "knotd", "keymgr", "tsig-keygen", "dig");
    let (example, port) = (ExampleCluster::new("company-dns"), free_local_address().port().to_string());
    let readme = example.readme().replace("127.0.1.", &format!("{}.", example.net)).replace("8653", &port);
    let path =
        format!("{}:{}", Path::new(lictor_path()).parent().unwrap().display(), env::var("PATH").unwrap());
    let blocks = readme.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    let steps: Vec<&str> = blocks.flat_map(|block| block.split("\n$ ").skip(1)).collect();
    assert!(steps.len() > 8);
    for step in steps {
        let (command, expected) = step.split_once('\n').unwrap_or((step, ""));
        let output = || {
            let mut shell = piped("sh");
            shell.args(["-c", command]).current_dir(examples().join("company-dns")).env("PATH", &path);
            shell.env("LICTOR", lictor_path()).env("LICTOR_NET", &example.net).env("LICTOR_PORT", &port);
            run(shell.env("LICTOR_DATA", &*example.data)).text()
        };
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let logs = || {
            ["parent", "secondary", "resolver"]
                .map(|it| fs::read_to_string(example.data.join(format!("{it}.log"))))
        };
        let state = || format!("{}\n{}", example.logs(), logs().map(Result::unwrap_or_default).join("\n"));
        if command.starts_with("dig ") {
            let has_result = || (words(&output()) == words(expected)).then_some(());
            wait_for(command, has_result, || format!("{}\n{}", output(), state()));
        } else {
            assert_eq!(words(&output()), words(expected), "{command}\n{}", state());
        }
    }
}

/// Returns the key as `dig -y` takes it.
fn key() -> String {
    format!("hmac-sha256:xfr:{SECRET}")
}

/// Returns the operations that write a node, an instance on it, and its check.
fn instance(node: usize, service: &str, address: &str, status: &str) -> Vec<Value> {
    let (name, meta) = (format!("N{node}"), json!({"rack": "r7"}));
    let own = json!({"ID": service, "Service": service, "Address": address, "Port": 80});
    let check =
        json!({"Node": name, "CheckID": service, "Name": service, "ServiceID": service, "Status": status});
    vec![
        json!({"Node": {"Verb": "set", "Node": {"Node": name, "Address": format!("10.1.0.{node}"), "Meta": meta}}}),
        json!({"Service": {"Verb": "set", "Node": name, "Service": own}}),
        json!({"Check": {"Verb": "set", "Check": check}}),
    ]
}

/// Applies operations in transactions. Each is repeated while there is no leader.
fn write(agent: &Agent, operations: Vec<Value>) {
    for batch in operations.chunks(128) {
        let request = || agent.request("PUT", "/v1/txn", &json!(batch).to_string());
        wait_for("a transaction", || (request().0 == 200).then_some(()), || request().1);
    }
}

/// Creates the token for DNS, which may read everything except the service `secret`.
fn create_token(host: &Host) {
    let rules = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } service "secret" { policy = "deny" }"#;
    host.wait_for_write("ready");
    host.put_ok("/v1/acl/policy", &json!({"Name": "dns", "Rules": rules}).to_string());
    host.put_ok("/v1/acl/token", &json!({"SecretID": DNS_TOKEN, "Policies": [{"Name": "dns"}]}).to_string());
}

/// Waits until all servers and secondaries have one serial, and asserts that they have the same records. Returns them.
fn wait_until_equal(zone: &str, servers: &[SocketAddr], secondaries: &[Program]) -> BTreeSet<String> {
    let (key, all) =
        (key(), [servers, &secondaries.iter().map(|it| it.address).collect::<Vec<_>>()].concat());
    let serials = || all.iter().map(|address| serial(*address, zone)).collect::<Vec<_>>();
    let transfers = || {
        serials().windows(2).all(|pair| pair[0] == pair[1]).then_some(())?;
        let options = |address| if servers.contains(address) { vec!["-y", &key] } else { vec![] };
        let zones: Vec<_> = all.iter().map(|address| transfer(*address, zone, &options(address))).collect();
        let soas: Vec<_> =
            zones.iter().map(|zone| zone.iter().find(|record| record.contains(" SOA "))).collect();
        soas.iter().all(|soa| soa.is_some() && *soa == soas[0]).then(|| zones.clone())
    };
    let state = || format!("{:?}\n{}", serials(), secondaries.iter().map(Program::log).collect::<String>());
    let mut zones = wait_for("equal serials", transfers, state);
    for (address, records) in all.iter().zip(&zones) {
        let difference = records ^ &zones[0];
        assert!(difference.is_empty(), "{address} differs: {difference:#?}");
    }
    zones.swap_remove(0)
}

/// Returns the serials in the NOTIFY messages that a socket has received.
fn notified_serials(socket: &UdpSocket) -> BTreeSet<u32> {
    socket.set_nonblocking(true).unwrap();
    let (mut serials, mut buffer) = (BTreeSet::new(), [0; 512]);
    while let Ok(length) = socket.recv(&mut buffer) {
        let message = Message::from_vec(&buffer[..length]).unwrap();
        if let Some(RData::SOA(soa)) = message.answers.first().map(|record| &record.data) {
            serials.insert(soa.serial);
        }
    }
    serials
}

//! Tests of two datacenters that have the same name and different data.

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::support::{host::Host, program_without_named_ports, run_cli, wait_for};

/// Starts a server that creates a datacenter and has a key with its name, and a client agent.
fn datacenter(names: [&'static str; 2]) -> [Host; 2] {
    let [mut server, mut client] = names.map(Host::new);
    server.start(&[], &["-server", "-bootstrap-expect=1"]);
    client.start(&[server.address], &[]);
    [server, client]
}

fn wait_for_members(host: &Host, count: usize) {
    let alive = || {
        let members = host.get("/v1/agent/members");
        members.as_array().unwrap().iter().filter(|member| member["Status"] == 1).count()
    };
    wait_for("the members", || (alive() == count).then_some(()), || host.log());
}

/// Starts two datacenters with the same name, and checks that no agent of one can join the other.
fn separate_datacenters() -> [Host; 4] {
    let [ash, fir] = datacenter(["ash", "fir"]);
    let [elm, yew] = datacenter(["elm", "yew"]);
    for (client, server) in [(&fir, &ash), (&yew, &elm)] {
        client.wait_for_write(server.name);
        let has_id = || client.data.join("datacenter.json").exists().then_some(());
        wait_for("the ID of the datacenter", has_id, || client.log());
    }
    for (from, to) in [(&ash, &elm), (&fir, &elm), (&elm, &fir), (&yew, &fir)] {
        let (_, errors, code) = run_cli(from, &["join", &to.address.to_string()]);
        assert!(code == 1 && errors.contains("have different catalogs for the datacenter 'dc1'"), "{errors}");
    }
    [&ash, &fir, &elm, &yew].iter().for_each(|host| wait_for_members(host, 2));
    [ash, fir, elm, yew]
}

#[test]
fn join_is_refused() {
    separate_datacenters();
}

/// A build before 0.1.0 does not know the IDs of datacenters, so it connects the pools.
#[test]
#[ignore = "needs .ci/build-release --older"]
fn client_agents_stay_with_their_servers_when_an_older_agent_connects_the_pools() {
    let Some(released) = program_without_named_ports() else { return };
    let [ash, mut fir, elm, mut yew] = separate_datacenters();
    let mut oak = Host::with_program("oak", &released);
    oak.start(&[ash.address], &[]);
    oak.wait_for_keys(&["ash".into()]);
    oak.run(&["join", &elm.address.to_string()]);
    for (server, other) in [(&ash, &elm), (&elm, &ash)] {
        server.wait_for_log(&format!(
            "{} at {}:8300 is not added, because it has the data of",
            other.name, other.address
        ));
        assert_eq!(server.wait_for_voters(&[server.name]), server.name);
    }
    for round in 0..4 {
        for (client, own, other) in [(&mut fir, &ash, &elm), (&mut yew, &elm, &ash)] {
            if round > 0 {
                client.kill();
                client.start(&[other.address], &[]);
                client.wait_for_log("agent running!");
            }
            wait_for_members(client, 5);
            client.wait_for_write(own.name);
            assert_eq!(client.get("/v1/kv/?keys"), json!([own.name]), "{}", client.log());
            client.wait_for_answers(
                "consul.service.consul.",
                RecordType::A,
                &[&format!("A {}", own.address)],
            );
            let problems = client.get("/v1/agent/problems");
            let is_foreign = |it: &Value| it["Kind"] == "foreign_server" && it["Node"] == other.name;
            assert!(problems.as_array().unwrap().iter().any(is_foreign), "{problems}");
        }
    }
}

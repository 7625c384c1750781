//! Tests of two datacenters that have the same name and different data.

use crate::support::{host::Host, run_cli, wait_for};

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

#[test]
fn join_is_refused() {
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
}

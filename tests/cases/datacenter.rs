//! Tests a few real agents as `lictor init` sets them up. It needs neither root nor other programs; the second tier has
//! the other tests of whole datacenters.

use std::{fs, net::Ipv4Addr, process::Command};

use hickory_proto::rr::RecordType;
use serde_json::Value;

use crate::support::{Finished, Folder, LICTOR, Process, ask_tcp, fresh_address, piped, run, wait_for};

/// A host with its own loopback address, and one directory for all files of lictor.
struct Site {
    name: &'static str,
    address: Ipv4Addr,
    agent: Option<Process>,
    folder: Folder,
}

impl Site {
    /// Runs `lictor init` with these arguments, and starts the agent with the service `web`.
    fn start(name: &'static str, arguments: &[&str]) -> Site {
        let mut site = Site { name, address: fresh_address(), agent: None, folder: Folder::new() };
        let mut init = site.command(&["init", &format!("-node={name}")]);
        init.args([format!("-bind={}", site.address), format!("-client={}", site.address)]);
        init.arg(format!("-dir={}", site.folder.display())).args(arguments);
        run(&mut init).success();

        site.folder.write("web.hcl", r#"service { name = "web" port = 80 }"#);
        let config_dir = format!("-config-dir={}", site.folder.display());
        let agent = Process::start(&mut site.command(&["agent", &config_dir]));
        agent.wait_for_log("agent running!");
        site.agent = Some(agent);

        // A repeated `init` waits until the agent is healthy.
        let printed = run(&mut init).success();
        assert!(printed.contains("is a healthy member"), "{printed}\n{}", site.log());
        site
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = piped(LICTOR);
        command.args(words).env("LICTOR_DIR", &self.folder);
        command.env_remove("CONSUL_HTTP_ADDR").env_remove("CONSUL_HTTP_TOKEN");
        command
    }

    fn log(&self) -> String {
        self.agent.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Returns the flag with the token of the administrator, which only the first server has.
    fn admin_flag(&self) -> String {
        format!("-token={}", fs::read_to_string(self.folder.join("keys/admin.token")).unwrap().trim())
    }

    fn invite(&self, flags: &[&str]) -> String {
        let printed = run(self.command(&["invite", "-format=json"]).args(flags)).success();
        let created: Value = serde_json::from_str(&printed).unwrap();
        created["Invitation"].as_str().unwrap().into()
    }

    /// Repeats a command until its result is as expected, and returns its output.
    fn run_until(&self, words: &[&str], is_expected: impl Fn(&Finished) -> bool) -> String {
        let finished = || run(&mut self.command(words));
        let state = || finished().text() + &self.log();
        wait_for(&format!("{words:?} at {}", self.name), || Some(finished()).filter(&is_expected), state)
            .stdout
    }

    /// Waits until a name has exactly the addresses of these hosts.
    fn wait_for_name(&self, name: &str, hosts: &[&Site]) {
        let mut expected: Vec<String> = hosts.iter().map(|host| host.address.to_string()).collect();
        expected.sort();
        let found = || {
            // A response over UDP has at most three addresses.
            let response = ask_tcp((self.address, 8600).into(), name, RecordType::A);
            let mut found: Vec<String> =
                response.answers.iter().map(|record| record.data.to_string()).collect();
            found.sort();
            found
        };
        let state = || format!("{:?}\n{}", found(), self.log());
        wait_for(
            &format!("{name} at {}", self.name),
            || Some(found()).filter(|found| *found == expected),
            state,
        );
    }
}

#[test]
fn client_agent_keeps_working_after_the_leader_of_three_servers_is_killed() {
    // Three servers and a client agent.
    let oak = Site::start("oak", &[]);
    let admin = oak.admin_flag();
    let autopilot = ["operator", "autopilot", "set-config", &admin, "-server-stabilization-time=1s"];
    oak.run_until(&autopilot, Finished::is_success);
    let invitation = oak.invite(&["-server", "-uses=2"]);
    let client = Site::start("ash", &[&oak.invite(&[])]);
    let mut servers = vec![oak, Site::start("elm", &[&invitation]), Site::start("yew", &[&invitation])];
    let list_peers = ["operator", "raft", "list-peers", &admin];
    client.run_until(&list_peers, |peers| peers.stdout.matches("true").count() == 3);
    client.wait_for_name("web.service.consul.", &[&servers[0], &servers[1], &servers[2], &client]);
    client.run_until(&["status"], Finished::is_success);
    client.run_until(&["kv", "put", &admin, "before", "1"], Finished::is_success);

    // The leader is killed, and stays down.
    let peers = client.run_until(&list_peers, |peers| peers.stdout.contains("leader"));
    let is_leader =
        |server: &Site| peers.lines().any(|line| line.starts_with(server.name) && line.contains("leader"));
    let killed = servers.remove(servers.iter().position(is_leader).unwrap());
    drop(killed);

    // The others keep the old write, accept a new one, and notice the loss.
    client.run_until(&["kv", "put", &admin, "after", "2"], Finished::is_success);
    assert_eq!(client.run_until(&["kv", "get", &admin, "before"], Finished::is_success), "1\n");
    client.wait_for_name("web.service.consul.", &[&servers[0], &servers[1], &client]);
    client.run_until(&["status"], |status| status.code == Some(1));
}

#[test]
fn names_resolve_in_both_directions_between_two_datacenters() {
    let oak = Site::start("oak", &[]);
    let client = Site::start("ash", &[&oak.invite(&[])]);
    let far = Site::start("far", &[&oak.invite(&["-datacenter=dc2"])]);
    client.wait_for_name("web.service.dc2.consul.", &[&far]);
    far.wait_for_name("web.service.dc1.consul.", &[&oak, &client]);
    far.wait_for_name("web.service.consul.", &[&far]);
    for site in [&oak, &client, &far] {
        site.run_until(&["status"], Finished::is_success);
    }
}

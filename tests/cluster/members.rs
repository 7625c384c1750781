//! Tests of membership with several real agents: joining, failures and leaving, and their effects on the catalog and on
//! DNS.

use std::net::{Ipv4Addr, SocketAddr};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::support::{self, Agent, ExampleCluster, fresh_address, has_ipv6, run_cli, spawn, wait_for};

/// A server that runs alone has a catalog of its own, so it cannot join.
const CLIENT: [&str; 2] = ["-server=false", "-bootstrap=false"];

/// Starts an agent in dev mode, whose short intervals make the tests fast.
fn start(name: &str, arguments: &[&str]) -> Agent {
    start_at(fresh_address(), name, arguments)
}

fn start_at(address: Ipv4Addr, name: &str, arguments: &[&str]) -> Agent {
    spawn(address, name, arguments).running()
}

fn join(agent: &Agent, to: &Agent) -> (u16, String) {
    agent.request("PUT", &format!("/v1/agent/join/{}", to.address), "")
}

/// Returns the members and their status, for example `elm alive, oak failed`.
fn members(agent: &Agent) -> String {
    let members = agent.get("/v1/agent/members");
    let word = |status: &Value| match status.as_u64() {
        Some(1) => "alive",
        Some(2) => "leaving",
        Some(3) => "left",
        Some(4) => "failed",
        _ => "?",
    };
    let members = members.as_array().unwrap().iter();
    let entries = members.map(|one| format!("{} {}", one["Name"].as_str().unwrap(), word(&one["Status"])));
    entries.collect::<Vec<_>>().join(", ")
}

fn wait_for_members(agent: &Agent, expected: &str) {
    wait_for(
        &format!("members to be {expected:?}"),
        || (members(agent) == expected).then_some(()),
        || format!("{:?}\n{}", members(agent), agent.log()),
    );
}

/// Returns the status and output of the `serfHealth` check of a node, or `Null`.
fn health(agent: &Agent, node: &str) -> Value {
    let checks = agent.get(&format!("/v1/health/node/{node}"));
    let checks = checks.as_array().unwrap();
    let check = checks.iter().find(|check| check["CheckID"] == "serfHealth");
    check.map_or(Value::Null, |check| json!([check["Status"], check["Output"]]))
}

fn wait_for_health(agent: &Agent, node: &str, expected: &Value) {
    wait_for(
        &format!("{node} to be {expected}"),
        || (health(agent, node) == *expected).then_some(()),
        || format!("{}\n{}", health(agent, node), agent.log()),
    );
}

fn alive_health() -> Value {
    json!(["passing", "Agent alive and reachable"])
}

/// Both agents use the same address with different ports.
#[test]
fn members_can_use_ipv6() {
    if !has_ipv6() {
        return;
    }
    let port = 20_000 + (std::process::id() % 10_000) as u16 * 4;
    let at = |port: u16| SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, port));
    let run = |name: &str, port: u16, more: &str| {
        let (serf, server) = (format!("-serf-lan-port={port}"), format!("-server-port={}", port + 2));
        start(name, &["-bind=::1", &serf, &server, "-serf-wan-port=-1", more])
    };
    let oak = run("oak", port, "-log-level=DEBUG");
    let elm = run("elm", port + 1, &format!("-retry-join={}", at(port)));
    for agent in [&oak, &elm] {
        wait_for_members(agent, "elm alive, oak alive");
    }
    wait_for_health(&oak, "elm", &alive_health());
    assert_eq!(oak.get("/v1/catalog/node/elm")["Node"]["Address"], "::1");
    let (listed, _, _) = run_cli(&oak, &["members"]);
    assert!(listed.contains(&at(port + 1).to_string()), "{listed}");
}

#[test]
fn agents_outside_the_allowed_networks_cannot_join() {
    let oak = start("oak", &["-serf-lan-allowed-cidrs=10.0.0.0/8"]);
    let elm = start("elm", &CLIENT);
    let (status, text) = join(&elm, &oak);
    assert_eq!(status, 500, "{text}");
    assert_eq!(members(&oak), "oak alive");
}

/// Runs all commands of the README of the example, in order.
#[test]
fn commands_of_the_cluster_example_work() {
    let cluster = ExampleCluster::new("one-server-two-clients");
    let readme = cluster.readme();
    let net = &cluster.net;
    let (mut now, mut is_stale, mut steps) = (vec!["2", "3"], false, 0);
    for line in readme.lines() {
        if let Some(words) = line.strip_prefix("./cluster ") {
            let words: Vec<&str> = words.split(' ').collect();
            let (output, succeeded) = cluster.run(&words);
            assert!(succeeded, "{line}: {output}\n{}", cluster.logs());
            match *words {
                ["kill" | "leave", "elm"] => now = vec!["2"],
                ["return", "elm"] => now = vec!["2", "3"],
                ["kill", "oak"] => is_stale = true,
                ["return", "oak"] => is_stale = false,
                ["members"] => assert_eq!(output.lines().count(), 4, "{output}"),
                ["stop"] => assert!(!cluster.data.exists(), "the data directory is deleted"),
                _ => {}
            }
            steps += 1;
        } else if let Some(words) = line.strip_prefix("dig @127.0.1.") {
            let (host, rest) = words.split_once(' ').unwrap();
            let name = rest.strip_prefix("-p 8600 ").expect("arguments of dig");
            let name = name.trim_start_matches("+short ");
            let at: SocketAddr = format!("{net}.{host}:8600").parse().unwrap();
            let now = if name == "elm.node.consul" { &["3"][..] } else { &now };
            let expected: Vec<String> = now.iter().map(|host| format!("{net}.{host}")).collect();
            let asked = || {
                let message = support::ask_with_edns(at, name, RecordType::A);
                assert_eq!(support::is_stale(&message), is_stale, "{line}: {message}");
                let mut found: Vec<String> = message.answers.iter().map(|one| one.data.to_string()).collect();
                found.sort();
                found
            };
            let shown = || format!("{:?}\n{}", asked(), cluster.logs());
            wait_for(line, || (asked() == expected).then_some(()), shown);
            steps += 1;
        } else if line.starts_with("lictor info") {
            let agent: SocketAddr = format!("{net}.2:8500").parse().unwrap();
            let replica = || {
                let own = support::request(agent, "GET", "/v1/agent/self", "").1;
                serde_json::from_str::<Value>(&own).unwrap()["Stats"]["replica"].clone()
            };
            let is_connected = || (replica()["server"] == format!("{net}.1:8300")).then_some(());
            wait_for(line, is_connected, || replica().to_string());
            steps += 1;
        }
    }
    assert_eq!(steps, 19, "all commands were run");
}

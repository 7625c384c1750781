//! Tests of agents in separate network namespaces, which are connected by a bridge. A packet filter drops packets in
//! one or both directions. The tests are skipped if the system does not allow namespaces or has no `nft`.

use std::{
    fs,
    net::Ipv4Addr,
    process::{Command, Stdio},
    sync::atomic::{AtomicU16, Ordering},
    thread,
    time::{Duration, Instant},
};

use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use crate::support::{
    Agent, DEADLINE,
    host::{
        Host, NAMES, addresses, check_failover, create_datacenter, lead_where_requests_arrive, leader,
        time_until,
    },
    security::GOSSIP_KEY,
    wait_for, wait_for_exit,
};

const HOSTS: usize = 5;

/// Clients in a small network of the host may use recursion. Nothing answers as the recursor, so that their queries are
/// SERVFAIL and not REFUSED. One of the addresses is added while the agent runs.
#[test]
fn recursion_follows_the_networks_of_interfaces() {
    let is_possible = |program: &str, words: &[&str]| {
        Command::new(program).args(words).output().is_ok_and(|output| output.status.success())
    };
    if !is_possible("unshare", &["-n", "ip", "link", "set", "lo", "up"]) || !is_possible("dig", &["-v"]) {
        println!("skipped: unshare -n is not allowed here, or dig is not installed");
        return;
    }
    let script = r#"
ip link set lo up
ip addr add 198.51.100.1/24 dev lo
ip addr add 203.0.113.1/20 dev lo
"$LICTOR" agent -dev -client=0.0.0.0 -bind=127.0.0.1 -recursor=127.0.0.1:5399 >/dev/null 2>&1 & agent=$!
trap 'kill $agent; wait' EXIT
status() { dig +tries=1 +time=5 -b "$1" "@$1" -p 8600 example.com | grep -o 'status: [A-Z]*'; }
expect() {
    tries=0
    until [ "$(status "$1")" = "status: $2" ]; do
        tries=$((tries + 1)); [ $tries -lt 300 ] || { echo "$1 is not $2"; exit 1; }
        sleep 0.1
    done
}
expect 198.51.100.1 SERVFAIL
expect 203.0.113.1 REFUSED
ip addr add 192.0.2.1/24 dev lo
expect 192.0.2.1 SERVFAIL
ip addr del 198.51.100.1/24 dev lo
ip addr add 198.51.100.1/20 dev lo
expect 198.51.100.1 REFUSED
echo followed
"#;
    let mut command = Command::new("unshare");
    command.args(["-n", "sh", "-c", script]).env("LICTOR", env!("CARGO_BIN_EXE_lictor"));
    let output = command.stderr(Stdio::piped()).output().unwrap();
    let (out, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(out.contains("followed"), "{out}{errors}");
}

/// Network namespaces that are connected by a bridge in another namespace. The network of the host is not changed.
struct Network {
    name: String,
}

impl Network {
    /// Returns `None` if the system does not allow namespaces.
    fn new() -> Option<Network> {
        static NEXT: AtomicU16 = AtomicU16::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let network = Network { name: format!("lictor-{}-{number}", std::process::id()) };
        let built = network.build();
        match built {
            Ok(()) => Some(network),
            Err(why) => {
                println!("skipped: network namespaces or nft are not available: {why}");
                None
            }
        }
    }

    fn build(&self) -> Result<(), String> {
        let hub = self.host(0);
        run("ip", &["netns", "add", &hub])?;
        run("ip", &["-n", &hub, "link", "add", "bridge", "type", "bridge"])?;
        run("ip", &["-n", &hub, "link", "set", "bridge", "up"])?;
        run("ip", &["-n", &hub, "addr", "add", &format!("{}/24", address(HOSTS + 1)), "dev", "bridge"])?;
        for at in 1..=HOSTS {
            let (host, port) = (self.host(at), format!("port{at}"));
            run("ip", &["netns", "add", &host])?;
            let pair = ["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &host];
            run("ip", &[&["-n", &hub][..], &pair].concat())?;
            run("ip", &["-n", &hub, "link", "set", &port, "master", "bridge", "up"])?;
            run("ip", &["-n", &host, "addr", "add", &format!("{}/24", address(at)), "dev", "eth0"])?;
            run("ip", &["-n", &host, "link", "set", "eth0", "up"])?;
            run("ip", &["-n", &host, "link", "set", "lo", "up"])?;
            self.exec(at, "nft", &["add", "table", "inet", "lost"])?;
            let chain = ["add", "chain", "inet", "lost", "in", "{ type filter hook input priority 0; }"];
            self.exec(at, "nft", &chain)?;
        }
        Ok(())
    }

    fn host(&self, at: usize) -> String {
        format!("{}-{at}", self.name)
    }

    fn exec(&self, at: usize, program: &str, words: &[&str]) -> Result<String, String> {
        run("ip", &[&["netns", "exec", &self.host(at), program], words].concat())
    }

    /// Drops the incoming packets of a host that match this rule.
    fn lose(&self, at: usize, rule: &str) {
        let words: Vec<&str> =
            ["add", "rule", "inet", "lost", "in"].into_iter().chain(rule.split(' ')).collect();
        self.exec(at, "nft", &[&words[..], &["counter", "drop"]].concat()).unwrap();
    }

    fn lose_from(&self, at: usize, other: usize) {
        self.lose(at, &format!("ip saddr {}", address(other)));
    }

    /// Disconnects a host from all others. The namespace of the bridge can still reach it.
    fn disconnect(&self, at: usize) {
        for other in (1..=HOSTS).filter(|other| *other != at) {
            self.lose_from(at, other);
            self.lose_from(other, at);
        }
    }

    /// Moves the current thread to the namespace of the bridge, where it can connect to all hosts.
    fn enter(&self) {
        let namespace = fs::File::open(format!("/run/netns/{}", self.host(0))).unwrap();
        setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
    }

    fn heal(&self) {
        for at in 1..=HOSTS {
            self.exec(at, "nft", &["flush", "chain", "inet", "lost", "in"]).unwrap();
        }
    }

    /// Returns how many packets a host has lost since the last call of `heal`.
    fn lost(&self, at: usize) -> u64 {
        let table = self.exec(at, "nft", &["list", "table", "inet", "lost"]).unwrap();
        let counts = table.split("counter packets ").skip(1);
        counts.map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    fn start(&self, at: usize) -> Agent {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.host(at), env!("CARGO_BIN_EXE_lictor")]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        // Dev mode, with longer gossip timeouts, so that a busy machine causes no failures.
        let times = r#"-hcl=gossip_lan { probe_interval = "1s", probe_timeout = "500ms", gossip_interval = "200ms", suspicion_mult = 4 }"#;
        let (name, seed) = (format!("-node=host-{at}"), format!("-retry-join={}", address(1)));
        let id = format!("-node-id=00000000-0000-0000-0000-00000000000{at}");
        let mut words = vec!["-dev", times, &name, &id, "-hcl=retry_interval = \"1s\""];
        if at != 1 {
            words.push(&seed);
        }
        let key = format!("-encrypt={GOSSIP_KEY}");
        words.push(&key);
        let agent = Agent::launch(command, address(at), &words, &[]);
        agent.wait_for_log("agent running!");
        agent
    }

    /// Returns the members that an agent lists, by host number: `1 alive, 2 failed`.
    fn members(&self, at: usize) -> String {
        let asked = format!("-http-addr={}:8500", address(at));
        let words = ["members", &asked, "-format=json"];
        let Ok(output) = self.exec(at, env!("CARGO_BIN_EXE_lictor"), &words) else { return "?".into() };
        let Ok(Value::Array(members)) = serde_json::from_str(&output) else { return output };
        let mut words: Vec<String> = members.iter().map(word).collect();
        words.sort();
        words.join(", ")
    }

    fn wait_for_members(&self, at: usize, expected: &str, agents: &[Agent]) {
        let state = || {
            let logs: Vec<String> = agents.iter().map(Agent::log).collect();
            format!("{}\n{}", self.members(at), logs.join("\n"))
        };
        let met = || (self.members(at) == expected).then_some(());
        wait_for(&format!("host {at} to list {expected}"), met, state);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for at in 0..=HOSTS {
            let _never_was = run("ip", &["netns", "del", &self.host(at)]);
        }
    }
}

fn word(member: &Value) -> String {
    let status = match member["Status"].as_u64() {
        Some(1) => "alive",
        Some(2) => "leaving",
        Some(3) => "left",
        _ => "failed",
    };
    format!("{} {status}", member["Name"].as_str().unwrap_or("?").trim_start_matches("host-"))
}

fn address(at: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, at as u8)
}

fn run(program: &str, words: &[&str]) -> Result<String, String> {
    let child = Command::new(program).args(words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let output = wait_for_exit(child.map_err(|error| format!("{program}: {error}"))?, DEADLINE);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(format!("{program} {}: {}", words.join(" "), text(&output.stderr).trim())),
    }
}

const ALL: &str = "1 alive, 2 alive, 3 alive, 4 alive, 5 alive";

#[test]
fn only_disconnected_hosts_fail_and_not_those_with_packet_loss() {
    let Some(network) = Network::new() else { return };
    let mut agents: Vec<Agent> = (1..=HOSTS).map(|at| network.start(at)).collect();
    for at in 1..=HOSTS {
        network.wait_for_members(at, ALL, &agents);
    }

    // Host 3 receives nothing from host 2. The other hosts confirm that both are alive.
    network.lose_from(3, 2);
    let wait_for_loss = |at: usize, count: u64| {
        let met = || (network.lost(at) >= count).then_some(());
        wait_for(&format!("host {at} to lose {count} packets"), met, || network.lost(at).to_string());
    };
    wait_for_loss(3, 10);
    for at in 1..=HOSTS {
        assert_eq!(network.members(at), ALL, "host {at}, while host 3 receives nothing from host 2");
    }
    network.heal();

    // All hosts lose a fifth of their packets.
    for at in 1..=HOSTS {
        network.lose(at, "meta l4proto udp numgen random mod 100 < 20");
    }
    (1..=HOSTS).for_each(|at| wait_for_loss(at, 15));
    for at in 1..=HOSTS {
        assert_eq!(network.members(at), ALL, "host {at}, with 20 % packet loss");
    }
    network.heal();
    for agent in &agents {
        assert!(!agent.log().contains("member failed"), "{}", agent.log());
    }

    // The last host is disconnected from all others, and then connected again.
    network.disconnect(HOSTS);
    for at in 1..HOSTS {
        network.wait_for_members(at, "1 alive, 2 alive, 3 alive, 4 alive, 5 failed", &agents);
    }
    network.heal();
    for at in 1..=HOSTS {
        network.wait_for_members(at, ALL, &agents);
    }

    // An agent is killed and started again.
    agents.pop().unwrap().signal("KILL");
    for at in 1..HOSTS {
        network.wait_for_members(at, "1 alive, 2 alive, 3 alive, 4 alive, 5 failed", &agents);
    }
    agents.push(network.start(HOSTS));
    for at in 1..=HOSTS {
        network.wait_for_members(at, ALL, &agents);
    }
}

#[test]
fn disconnected_leader_is_replaced_and_reports_the_age_of_its_catalog() {
    let Some(network) = Network::new() else { return };
    let test = || {
        network.enter();
        check_disconnected_leader(&network);
    };
    thread::scope(|scope| scope.spawn(test).join().unwrap());
}

#[expect(clippy::disallowed_methods, reason = "the age of the catalog is compared with the times of writes")]
fn check_disconnected_leader(network: &Network) {
    let host = |name, at| Host::in_namespace(name, address(at), network.host(at));
    let mut hosts = [host(NAMES[0], 1), host(NAMES[1], 2), host(NAMES[2], 3)];
    create_datacenter(&mut hosts);
    let mut fir = host("fir", 4);
    fir.start(&addresses(&hosts), &[]);
    fir.register_web();
    fir.wait_for_web();
    lead_where_requests_arrive(&fir, &hosts);
    let lost = leader(&hosts, &hosts[0]);
    let (at, lost, other) = (lost + 1, &hosts[lost], &hosts[(lost + 1) % 3]);
    check_failover(other, &fir, || network.disconnect(at));

    // Writes the numbers 1, 2, 3 and so on to one key, and remembers when each of them was confirmed.
    let mut confirmed: Vec<Instant> = Vec::new();
    let write = |confirmed: &mut Vec<Instant>| {
        let number = (confirmed.len() + 1).to_string();
        let (status, error) = other.request("PUT", "/v1/kv/number", &number);
        assert_eq!(status, 200, "{error}");
        confirmed.push(Instant::now());
    };
    let stale_read = |confirmed: &[Instant]| {
        let start = Instant::now();
        let (value, age) = lost.stale_value("number")?;
        let number = value.parse().unwrap_or(0);
        // Heartbeats may be late on a busy machine.
        let tolerance = Duration::from_secs(1);
        let expected = confirmed.iter().filter(|time| **time + age + tolerance < start).count();
        assert!(number >= expected, "a catalog of the age {age:?} contains {number}, expected {expected}");
        Some((number, age))
    };
    let is_old = || {
        write(&mut confirmed);
        stale_read(&confirmed).filter(|(_, age)| *age > Duration::from_secs(10)).map(drop)
    };
    wait_for("an old catalog at the disconnected server", is_old, || lost.log());
    network.heal();
    let time = time_until("the end of the disconnected server's delay", || {
        let read = stale_read(&confirmed);
        read.is_some_and(|(number, age)| number == confirmed.len() && age < Duration::from_secs(1))
    });
    println!("the disconnected server was up to date {time:.1?} after its return");
    lost.wait_for_voters(&NAMES);
}

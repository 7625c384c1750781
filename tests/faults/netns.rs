//! Tests of agents in separate network namespaces, which are connected by a bridge. A packet filter drops packets in
//! one or both directions.

use std::{
    net::Ipv4Addr,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use crate::network::Network;
use crate::support::{
    host::{
        Host, NAMES, addresses, check_failover, create_datacenter, lead_where_requests_arrive, leader,
        time_until,
    },
    lictor_path, require, run, wait_for,
};

const HOSTS: usize = 4;

/// Clients in a small network of the host may use recursion. Nothing answers as the recursor, so that their queries are
/// SERVFAIL and not REFUSED. One of the addresses is added while the agent runs.
#[test]
fn recursion_follows_the_networks_of_interfaces() {
    require!("ip", "dig", "unshare --net true");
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
    command.args(["-n", "sh", "-c", script]).env("LICTOR", lictor_path());
    let output = command.stderr(Stdio::piped()).output().unwrap();
    let (out, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(out.contains("followed"), "{out}{errors}");
}

/// Hosts with the numbers 1 to `HOSTS`, each with its own packet filter.
struct Hosts(Network);

impl Hosts {
    /// Runs a test in a network of its own.
    fn run(test: impl FnOnce(&Hosts) + Send) {
        Network::isolate(|network| {
            let hosts = Hosts(network);
            for at in 1..=HOSTS {
                assert_eq!(hosts.0.add(at), address(at));
                hosts.nft(
                    at,
                    "add table inet lost; add chain inet lost in { type filter hook input priority 0; }",
                );
            }
            test(&hosts);
        });
    }

    fn nft(&self, at: usize, command: &str) -> String {
        run(self.0.command(at, Path::new("nft")).arg(command)).success()
    }

    /// Drops the incoming packets of a host that match this rule.
    fn lose(&self, at: usize, rule: &str) {
        self.nft(at, &format!("add rule inet lost in {rule} counter drop"));
    }

    fn lose_from(&self, at: usize, other: usize) {
        self.lose(at, &format!("ip saddr {}", address(other)));
    }

    /// Disconnects a host from all others. The test can still reach it.
    fn disconnect(&self, at: usize) {
        for other in (1..=HOSTS).filter(|other| *other != at) {
            self.lose_from(at, other);
            self.lose_from(other, at);
        }
    }

    fn heal(&self) {
        for at in 1..=HOSTS {
            self.nft(at, "flush chain inet lost in");
        }
    }

    /// Returns how many packets a host has lost since the last call of `heal`.
    fn lost(&self, at: usize) -> u64 {
        let table = self.nft(at, "list table inet lost");
        let counts = table.split("counter packets ").skip(1);
        counts.map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }
}

fn address(at: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 98, 0, at as u8 + 1)
}

#[test]
fn datacenter_works_although_packets_are_lost() {
    Hosts::run(|network| {
        (1..=HOSTS).for_each(|at| network.lose(at, "ip saddr != 10.98.0.254 numgen random mod 100 < 5"));
        let (hosts, fir) = start_datacenter();
        let has_lost_many = || {
            fir.wait_for_write("a");
            (1..=HOSTS).all(|at| network.lost(at) >= 5).then_some(())
        };
        wait_for("lost packets at all hosts", has_lost_many, || hosts[0].log());
        fir.wait_for_write("b");
        hosts.iter().for_each(|host| host.wait_for_keys(&["a".into(), "b".into()]));
    });
}

/// Starts three servers, and a client agent with the service `web`.
fn start_datacenter() -> ([Host; 3], Host) {
    let host = |name, at| Host::in_namespace(name, address(at), format!("host{at}"));
    let mut hosts = [host(NAMES[0], 1), host(NAMES[1], 2), host(NAMES[2], 3)];
    create_datacenter(&mut hosts);
    let mut fir = host("fir", 4);
    fir.start(&addresses(&hosts), &[]);
    fir.register_web();
    fir.wait_for_web();
    (hosts, fir)
}

#[test]
fn disconnected_leader_is_replaced_and_reports_the_age_of_its_catalog() {
    Hosts::run(check_disconnected_leader);
}

#[expect(clippy::disallowed_methods, reason = "the age of the catalog is compared with the times of writes")]
fn check_disconnected_leader(network: &Hosts) {
    let (hosts, fir) = start_datacenter();
    lead_where_requests_arrive(&fir, &hosts);
    let lost = leader(&hosts, &hosts[0]);
    let (at, lost, other) = (lost + 1, &hosts[lost], &hosts[(lost + 1) % 3]);
    check_failover(other, &fir, || network.disconnect(at));

    // Writes the numbers 1, 2, 3 and so on to one key, and remembers when each of them was confirmed.
    let mut confirmed: Vec<Instant> = Vec::new();
    let write = |confirmed: &mut Vec<Instant>| {
        let number = (confirmed.len() + 1).to_string();
        let (status, error) = other.request("PUT", "/v1/kv/number", &number);
        // The leader needs both remaining servers, so a short pause of one of them causes an election.
        let is_election = error.contains("leadership lost") || error.contains("No cluster leader");
        assert!(status == 200 || is_election, "{status} {error}");
        (status == 200).then(|| confirmed.push(Instant::now()))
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
        write(&mut confirmed)?;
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

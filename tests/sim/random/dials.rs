//! Judges how many connections the client agents open to the servers. Each one costs a server a TLS handshake.

use std::{collections::BTreeMap, net::Ipv4Addr};

use super::{
    fault::Fault,
    tokens::{TokenFault, User},
};
use crate::{
    exceptions::Exception,
    simulator::{now, tcp},
    world::World,
};

/// The connections of each host before the faults.
pub struct Dials {
    since: u64,
    counts: BTreeMap<Ipv4Addr, u64>,
}

/// Connections for restarts, changes of the server and a rotation.
const FIXED_MAX: u64 = 30;
/// Further connections for each minute.
const PER_MINUTE_MAX: u64 = 20;
/// Replaces that rate for each server that refuses the two replicas of an agent. In a small datacenter, both ask every second.
const PER_REFUSING_SERVER_MAX: u64 = 160;
/// Connections per minute to each server that rejects the token of an agent. Both replicas ask every 10 s.
const PER_REJECTING_SERVER_MAX: u64 = 12;

impl Dials {
    pub fn read(world: &World) -> Dials {
        Dials {
            since: now(),
            counts: world.hosts.iter().map(|host| (host.address, tcp::dials(host.address))).collect(),
        }
    }

    /// The servers of the `losing` datacenters have lost data, and may have refused their agents.
    pub fn check(&self, world: &World, losing: &[String], faults: &[Fault], rotates: bool) {
        let secs = (now() - self.since) / 1000;
        for (at, host) in world.hosts.iter().enumerate().filter(|(_, host)| !host.is_server) {
            let count = tcp::dials(host.address) - self.counts.get(&host.address).unwrap_or(&0);
            let is_within = |rate: u64| count <= FIXED_MAX + rate * secs / 60;
            if is_within(PER_MINUTE_MAX) {
                continue;
            }
            let servers = world.servers(&host.datacenter);
            let text = format!("{} has opened {count} connections to servers in {secs} s", host.name);
            assert!(is_within(PER_REFUSING_SERVER_MAX * servers.len() as u64), "{text}");
            let is_hampered = faults.iter().any(|fault| match fault {
                Fault::LoseLargePackets(host) => *host == at,
                Fault::Storm(_) => host.log().contains("a server rejects the certificate of this agent"),
                _ => false,
            });
            let is_rejected = faults.iter().any(|fault| {
                matches!(fault, Fault::Token(TokenFault { user: User::Agent(host), is_deleted: true }) if *host == at)
            });
            let is_refused = got_no_replica(&host.log(), &servers, faults);
            let is_excused = || {
                Exception::RedialsForOlderReplica.excuses(restart_in_outage(world, &servers, faults))
                    || Exception::RedialsWithOldCertificate.excuses(rotates && is_hampered)
                    || Exception::RedialsWithoutReplica.excuses(is_refused)
                    || Exception::RedialsWithDeletedToken
                        .excuses(is_rejected && is_within(PER_REJECTING_SERVER_MAX * servers.len() as u64))
            };
            assert!(!losing.is_empty() || is_excused(), "{text}");
        }
    }
}

/// Returns whether an agent has warned that it gets no replica, and a refusal of its `servers` can be the reason.
fn got_no_replica(log: &str, servers: &[usize], faults: &[Fault]) -> bool {
    let mut warnings = log.lines().filter(|line| line.contains("cannot receive catalog changes"));
    match faults {
        // The warning has only the error of the last server that was asked.
        [Fault::Boot(at, _), ..] if servers.contains(at) => warnings.next().is_some(),
        _ => warnings
            .any(|line| line.contains("No cluster leader") || line.contains("has closed the connection")),
    }
}

/// Returns whether all these servers restart, while a second fault keeps them from all servers of the other datacenter.
fn restart_in_outage(world: &World, servers: &[usize], faults: &[Fault]) -> bool {
    let [Fault::Restart(restarted) | Fault::ChangeAddress(restarted), second] = faults else { return false };
    let mut remote = world.others(servers);
    remote.retain(|at| world.hosts[*at].is_server);
    let has_all = |hosts: &[usize], wanted: &[usize]| wanted.iter().all(|at| hosts.contains(at));
    let is_unreachable = match second {
        Fault::Cut { from, to, .. } => {
            has_all(from, servers) && has_all(to, &remote) || has_all(from, &remote) && has_all(to, servers)
        }
        Fault::Kill(hosts) | Fault::SwitchOff(hosts) | Fault::LosePower(hosts) | Fault::Syncs(hosts, _) => {
            has_all(hosts, &remote)
        }
        Fault::Freeze(at)
        | Fault::BlockPort(at, _)
        | Fault::NoDescriptors(at)
        | Fault::LoseLargePackets(at) => remote == [*at],
        _ => false,
    };
    has_all(restarted, servers) && is_unreachable
}

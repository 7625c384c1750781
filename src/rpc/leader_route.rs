//! Decides when a client agent sends requests to the leader directly, instead of through its own server.
//!
//! It does so only while the leader has just responded to it. So a quiet agent needs no connection to the leader, no
//! request waits for that connection, and no request goes to a leader that the other servers have already replaced.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

#[derive(Debug, Default)]
pub struct LeaderRoute {
    /// The leader, and the time of its last response to this agent.
    heard: Option<(SocketAddr, Instant)>,
    /// Time of the last response that came through another server.
    last_indirect_response: Option<Instant>,
    last_probe: Option<Instant>,
}

/// Time after a response of the leader in which it gets requests directly. An election starts only after twice this time.
const VALIDITY: Duration = Duration::from_millis(250);
/// Shortest time between two probes of the leader, and the time limit of one.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl LeaderRoute {
    /// Returns the leader if it gets requests directly.
    pub fn leader(&self, now: Instant) -> Option<SocketAddr> {
        self.heard.filter(|(_, at)| now < *at + VALIDITY).map(|(leader, _)| leader)
    }

    /// Records that `server` has answered a request for the leader, and has named `leader`. Returns the leader if the
    /// caller must probe it, and call [`LeaderRoute::reached`] if it responds.
    pub fn answered(
        &mut self,
        server: SocketAddr,
        leader: Option<SocketAddr>,
        now: Instant,
    ) -> Option<SocketAddr> {
        if leader == Some(server) {
            self.reached(server, now);
            return None;
        }
        self.failed(server);
        let is_busy = self.last_indirect_response.replace(now).is_some_and(|at| now < at + VALIDITY);
        let may_probe = self.last_probe.is_none_or(|at| now >= at + PROBE_INTERVAL);
        let leader = leader.filter(|leader| is_busy && may_probe && self.leader(now) != Some(*leader))?;
        self.last_probe = Some(now);
        Some(leader)
    }

    /// Records a response of the leader.
    pub fn reached(&mut self, leader: SocketAddr, now: Instant) {
        self.heard = Some((leader, now));
    }

    /// Stops sending requests to this server directly.
    pub fn failed(&mut self, server: SocketAddr) {
        self.heard = self.heard.filter(|(leader, _)| *leader != server);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has a time in milliseconds, an event, and the expected probe and route. Servers are digits, and `-` is
    /// none. `2>1` is a response of server 2 that names the leader 1.
    const CASES: &[(&str, &str)] = &[
        ("quiet agent stays with its server", "0 2>1 - -; 300 2>1 - -; 600 2>1 - -"),
        ("busy agent probes first", "0 2>1 - -; 10 2>1 1 -; 11 2>1 - -; 12 reached1 - 1; 13 2>1 - 1"),
        ("responses renew the route", "0 1>1 - 1; 200 1>1 - 1; 449 idle - 1; 450 idle - -"),
        ("silent leader is probed once a second", "0 2>1 - -; 1 2>1 1 -; 900 2>1 - -; 1001 2>1 1 -"),
        ("failure ends the route", "0 1>1 - 1; 1 failed2 - 1; 2 failed1 - -"),
        ("former leader names the new one", "0 1>1 - 1; 1 1>3 - -; 2 2>3 3 -; 3 reached3 - 3"),
        ("released servers name no leader", "0 2>- - -; 1 2>- - -; 2 reached1 - 1; 3 1>- - -"),
    ];

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test only needs a start time")]
    fn leader_gets_requests_only_while_it_responds_to_a_busy_agent() {
        let server = |digit: &str| Some(SocketAddr::from(([10, 0, 0, digit.parse().ok()?], 8300)));
        for (name, steps) in CASES {
            let (mut route, start) = (LeaderRoute::default(), Instant::now());
            for step in steps.split("; ") {
                let [millis, event, probe, leader] = step.split(' ').collect::<Vec<_>>()[..] else {
                    panic!("{step}")
                };
                let now = start + Duration::from_millis(millis.parse().unwrap());
                let mut probed = None;
                if let Some((from, named)) = event.split_once('>') {
                    probed = route.answered(server(from).unwrap(), server(named), now);
                } else if let Some(digit) = event.strip_prefix("reached") {
                    route.reached(server(digit).unwrap(), now);
                } else if let Some(digit) = event.strip_prefix("failed") {
                    route.failed(server(digit).unwrap());
                }
                assert_eq!((probed, route.leader(now)), (server(probe), server(leader)), "{name}: {step}");
            }
        }
    }
}

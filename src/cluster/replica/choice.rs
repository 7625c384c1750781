//! Decides which server a replica follows: not one that has failed or lagged recently. It does no I/O.

use std::{net::SocketAddr, time::Duration};

use tokio::time::Instant;

use lictor_rpc::REPLICA_LAG_MAX;

/// The servers that a replica follows only if no other one accepts it.
#[derive(Default)]
pub struct ServerChoice {
    /// Each server with the time at which the replica has left it, the earliest first.
    avoided: Vec<(SocketAddr, Instant)>,
}

/// Time for which a server is avoided.
const AVOID_TIME: Duration = Duration::from_secs(60);
/// Time with each server if all of them pass on an outdated replica. Another datacenter may be unreachable for days.
const INDIRECT_PAUSE: Duration = Duration::from_secs(30);

/// The server that a replica follows, after one of its batches.
#[derive(Clone, Copy)]
pub struct Followed {
    pub server: SocketAddr,
    /// Time of the connection.
    pub since: Instant,
    /// Whether the server lacks recent writes, or cannot know that.
    pub is_lagging: bool,
    /// Whether the server belongs to the datacenter of the replica. Otherwise it passes on its own replica.
    pub is_direct: bool,
}

impl ServerChoice {
    /// Returns the avoided servers in the order in which they are tried.
    pub fn avoided(&mut self, now: Instant) -> Vec<SocketAddr> {
        self.avoided.retain(|(_, since)| now - *since < AVOID_TIME);
        self.avoided.iter().map(|(server, _)| *server).collect()
    }

    pub fn avoid(&mut self, server: SocketAddr, now: Instant) {
        self.avoided.retain(|(other, _)| *other != server);
        self.avoided.push((server, now));
    }

    /// Avoids the servers that were tried before this one, because they have not accepted the request. See
    /// [`ServerChoice::must_leave`] for `first_except`.
    pub fn connected(
        &mut self,
        server: SocketAddr,
        first_except: impl Fn(&[SocketAddr]) -> Option<SocketAddr>,
        now: Instant,
    ) {
        while let Some(failed) = first_except(&self.avoided(now)).filter(|first| *first != server) {
            self.avoid(failed, now);
        }
    }

    /// Returns whether the replica must connect to another server. `first_except` returns the server that requests of
    /// this agent would use without some servers. It changes regularly, to distribute the load.
    pub fn must_leave(
        &mut self,
        Followed { server, since, is_lagging, is_direct }: Followed,
        first_except: impl Fn(&[SocketAddr]) -> Option<SocketAddr>,
        now: Instant,
    ) -> bool {
        if !is_lagging {
            self.avoided.retain(|(other, _)| *other != server);
            return first_except(&self.avoided(now)) != Some(server);
        }
        self.avoid(server, now);
        // If all servers lag, there is probably no leader. The pause limits the connections of thousands of agents.
        let is_pause_over = now - since >= if is_direct { REPLICA_LAG_MAX } else { INDIRECT_PAUSE };
        first_except(&self.avoided(now)).is_some() || is_pause_over && first_except(&[server]).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_rpc::REPLICA_REPORT_INTERVAL;

    /// Simulates a replica for a minute. `lags` says whether a server lags at a time in seconds. Returns the times of
    /// the connections, and the numbers of their servers.
    fn connections(count: u16, lags: impl Fn(u16, u64) -> bool) -> Vec<(u64, u16)> {
        let servers: Vec<SocketAddr> = (0..count).map(|port| ([10, 0, 0, 1], port).into()).collect();
        let first_except = |except: &[SocketAddr]| servers.iter().find(|it| !except.contains(it)).copied();
        let (mut choice, start, mut found) = (ServerChoice::default(), Instant::now(), Vec::new());
        let mut now = start;
        while now - start < AVOID_TIME {
            let avoided = choice.avoided(now);
            let (server, since) = (first_except(&avoided).unwrap_or_else(|| avoided[0]), now);
            found.push(((now - start).as_secs(), server.port()));
            while now - start < AVOID_TIME {
                let is_lagging = lags(server.port(), (now - start).as_secs());
                if choice.must_leave(
                    Followed { server, since, is_lagging, is_direct: true },
                    first_except,
                    now,
                ) {
                    break;
                }
                now += REPLICA_REPORT_INTERVAL;
            }
        }
        found
    }

    #[test]
    fn lagging_servers_are_left_at_once_and_not_chosen_again() {
        assert_eq!(connections(5, |server, secs| server < 2 && secs >= 6), [(0, 0), (6, 1), (6, 2)]);
    }

    #[test]
    fn server_that_refuses_the_request_is_no_reason_to_leave_another_one() {
        let servers: [SocketAddr; 2] = [1, 2].map(|port| ([10, 0, 0, 1], port).into());
        let first_except = |except: &[SocketAddr]| servers.iter().find(|it| !except.contains(it)).copied();
        for is_lagging in [false, true] {
            let (mut choice, now) = (ServerChoice::default(), Instant::now());
            choice.connected(servers[1], first_except, now);
            assert!(!choice.must_leave(
                Followed { server: servers[1], since: now, is_lagging, is_direct: true },
                first_except,
                now
            ));
        }
    }

    #[test]
    fn only_server_is_kept_while_it_lags() {
        assert_eq!(connections(1, |_, _| true), [(0, 0)]);
    }

    #[test]
    fn servers_without_a_leader_are_tried_in_turn_until_one_is_current() {
        let found = connections(3, |server, secs| secs < 13 || server == 1);
        assert_eq!(found, [(0, 0), (0, 1), (0, 2), (6, 0), (12, 1), (18, 2)]);
    }
}

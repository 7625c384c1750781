//! Decides when a replica moves to another server. Which servers respond is in the table of its [`Client`].

use std::{net::SocketAddr, time::Duration};

use tokio::time::Instant;

use lictor_io::health_timers::REPLICA_LAG_MAX;
use lictor_rpc::Client;

/// The search for a server with a current catalog. It ends when one is found.
#[derive(Default)]
pub struct Search {
    /// The servers that the replica has left, the earliest first.
    pub tried: Vec<SocketAddr>,
}

/// Time with each server if all of them pass on an outdated replica. Another datacenter may be unreachable for days.
const INDIRECT_PAUSE: Duration = Duration::from_secs(30);

/// The server that a replica follows, after one of its batches.
#[derive(Clone, Copy)]
pub struct Followed {
    pub server: SocketAddr,
    /// Time of the connection.
    pub since: Instant,
    /// The server that the table preferred at that time.
    pub preferred: Option<SocketAddr>,
    /// Whether the server lacks recent writes, or cannot know that.
    pub is_lagging: bool,
    /// Whether the server belongs to the datacenter of the replica. Otherwise it passes on its own replica.
    pub is_direct: bool,
}

impl Search {
    pub fn leave(&mut self, server: SocketAddr, servers: &Client) {
        self.tried.retain(|other| *other != server && servers.has_server(*other));
        self.tried.push(server);
    }

    /// Records the servers that were asked before this one, and have not accepted the request.
    pub fn connected(&mut self, server: SocketAddr, servers: &Client) {
        while self.tried.contains(&server)
            && let Some(refusing) = servers.server_except(&self.tried)
        {
            self.leave(refusing, servers);
        }
    }

    /// Returns whether the replica must connect to another server.
    pub fn must_leave(&mut self, followed: Followed, servers: &Client, now: Instant) -> bool {
        let Followed { server, since, preferred, is_lagging, is_direct } = followed;
        if !is_lagging {
            self.tried.clear();
            // The table prefers another server from time to time, to distribute the load.
            let has_changed = |other| other != server && Some(other) != preferred;
            return !servers.has_server(server) || servers.preferred_server().is_some_and(has_changed);
        }
        self.leave(server, servers);
        // If all servers lag, there is probably no leader. The pause limits the connections of thousands of agents.
        let is_pause_over = now - since >= if is_direct { REPLICA_LAG_MAX } else { INDIRECT_PAUSE };
        servers.server_except(&self.tried).is_some()
            || is_pause_over && servers.server_except(&[server]).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_io::health_timers::REPLICA_REPORT_INTERVAL;
    use lictor_rpc::Address;

    /// Returns a table with servers in the order of their ports.
    fn table(count: u16) -> Client {
        let server = |port| Address { name: "server".into(), address: ([10, 0, 0, 1], port).into() };
        let servers = Vec::from_iter((0..count).map(server));
        let client = Client::new(Default::default(), Default::default());
        client.update(&servers, 0);
        servers[1..].iter().for_each(|server| client.server_failed(server.address));
        client
    }

    /// Simulates a replica for a minute. `lags` says whether a server lags at a time in seconds. Returns the times of
    /// the connections, and the numbers of their servers.
    fn connections(count: u16, lags: impl Fn(u16, u64) -> bool) -> Vec<(u64, u16)> {
        let servers = table(count);
        let (mut search, start, mut found) = (Search::default(), Instant::now(), Vec::new());
        let mut now = start;
        while (now - start).as_secs() < 60 {
            let (server, since) =
                (servers.server_except(&search.tried).unwrap_or_else(|| search.tried[0]), now);
            let preferred = servers.preferred_server();
            found.push(((now - start).as_secs(), server.port()));
            while (now - start).as_secs() < 60 {
                let is_lagging = lags(server.port(), (now - start).as_secs());
                if search.must_leave(
                    Followed { server, since, preferred, is_lagging, is_direct: true },
                    &servers,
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
        let servers = table(2);
        let server = ([10, 0, 0, 1], 1).into();
        for is_lagging in [false, true] {
            let mut search = Search { tried: vec![server] };
            search.connected(server, &servers);
            let since = Instant::now();
            let followed = Followed {
                server,
                since,
                preferred: servers.preferred_server(),
                is_lagging,
                is_direct: true,
            };
            assert!(!search.must_leave(followed, &servers, since));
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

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
    /// Number of connections in this search.
    moves: u32,
    /// Least time with this server if all others were tried. It grows with the datacenter.
    pause: Duration,
    /// Time until which this server may recover before the replica leaves it.
    patient_until: Option<Instant>,
    /// Time at which a move was planned, and its random delay. The delay keeps many replicas from moving at once.
    planned: Option<(Instant, Duration)>,
}

/// Time with each server if another one is unlikely to help: all announce that they have no leader, or pass on an outdated
/// replica. Another datacenter may be unreachable for days.
const LONG_PAUSE: Duration = Duration::from_secs(30);
/// Factor for the delay of a move that only distributes the load. A server that has just returned has more urgent work.
const BALANCE_FACTOR: u32 = 6;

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
        self.pause = servers.retry_pause(self.moves);
        self.moves = self.moves.saturating_add(1);
        self.patient_until = None;
        self.planned = None;
        while self.tried.contains(&server)
            && let Some(refusing) = servers.server_except(&self.tried)
        {
            self.leave(refusing, servers);
        }
    }

    /// Records that a silent server sends again. It gets time to find its leader, and to refute its failure in gossip.
    pub fn resumed(&mut self, now: Instant) {
        self.patient_until.get_or_insert(now + REPLICA_LAG_MAX);
    }

    /// Returns whether the replica must connect to another server.
    pub fn must_leave(&mut self, followed: Followed, servers: &Client, now: Instant) -> bool {
        let has_reason = self.has_reason_to_leave(followed, servers, now);
        self.planned = has_reason.then(|| self.planned.unwrap_or_else(|| (now, servers.spread())));
        let is_urgent = followed.is_lagging || !servers.has_server(followed.server);
        let factor = if is_urgent { 1 } else { BALANCE_FACTOR };
        self.planned.is_some_and(|(since, delay)| now >= since + delay * factor)
    }

    fn has_reason_to_leave(&mut self, followed: Followed, servers: &Client, now: Instant) -> bool {
        let Followed { server, since, preferred, is_lagging, is_direct } = followed;
        if !is_lagging {
            self.tried.clear();
            self.moves = 0;
            if !servers.has_server(server) {
                return Some(now) >= self.patient_until;
            }
            self.patient_until = None;
            // The table prefers another server from time to time, to distribute the load.
            let has_changed = |other| other != server && Some(other) != preferred;
            return servers.preferred_server().is_some_and(has_changed);
        }
        let mut lagging = if is_direct { servers.leaderless() } else { Vec::new() };
        lagging.push(server);
        lagging.iter().for_each(|other| self.leave(*other, servers));
        let patient_until = *self.patient_until.get_or_insert(now);
        if now < patient_until {
            return false;
        }
        let may_help = is_direct && servers.server_except(&lagging).is_some();
        let next_move = match may_help {
            true => since + self.pause.max(REPLICA_LAG_MAX),
            false => patient_until + self.pause.max(LONG_PAUSE),
        };
        servers.server_except(&self.tried).is_some()
            || now >= next_move && servers.server_except(&[server]).is_some()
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
        connections_with(table(count), lags)
    }

    fn connections_with(servers: Client, lags: impl Fn(u16, u64) -> bool) -> Vec<(u64, u16)> {
        let (mut search, start, mut found) = (Search::default(), Instant::now(), Vec::new());
        let mut now = start;
        while (now - start).as_secs() < 60 {
            let (server, since) =
                (servers.server_except(&search.tried).unwrap_or_else(|| search.tried[0]), now);
            let preferred = servers.preferred_server();
            search.connected(server, &servers);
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
            let mut search = Search { tried: vec![server], ..Search::default() };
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
    fn servers_that_announce_no_leader_are_tried_rarely() {
        for (ports, expected) in [(0..2, [(0, 0), (6, 2)]), (0..3, [(0, 0), (36, 1)])] {
            let servers = table(3);
            servers.set_leaderless(ports.clone().map(|port| ([10, 0, 0, 1], port).into()).collect());
            assert_eq!(
                connections_with(servers, |server, secs| secs >= 6 && ports.contains(&server)),
                expected
            );
        }
    }

    #[test]
    fn replicas_of_a_large_datacenter_move_rarely_and_not_together() {
        fastrand::seed(1);
        let mut first_moves = std::collections::BTreeSet::new();
        for _ in 0..50 {
            let servers = table(3);
            let named = |address| Address { name: "server".into(), address };
            servers.update(&Vec::from_iter(servers.addresses().into_iter().map(named)), 5000);
            let found = connections_with(servers, |_, _| true);
            assert!(found.len() <= 5, "{found:?}");
            first_moves.insert(found[1].0);
        }
        assert_eq!(Vec::from_iter(first_moves), [3, 6, 9, 12]);
    }

    #[test]
    fn returning_server_does_not_get_all_replicas_at_once() {
        fastrand::seed(1);
        let all = [0, 1].map(|port| Address { name: "server".into(), address: ([10, 0, 0, 1], port).into() });
        let server = all[0].address;
        let since = Instant::now();
        for (is_lagging, times) in [(false, [40, 70, 100]), (true, [40, 45, 50])] {
            let followed = Followed { server, since, preferred: Some(server), is_lagging, is_direct: true };
            let servers = table(1);
            let mut searches = Vec::from_iter((0..100).map(|_| Search::default()));
            let mut leaving_after = |secs| {
                let now = since + Duration::from_secs(secs);
                let decisions = searches.iter_mut().map(|search| search.must_leave(followed, &servers, now));
                decisions.filter(|leaves| *leaves).count()
            };
            assert_eq!(leaving_after(0), 0);
            servers.update(&all, 5000);
            servers.server_failed(server);
            let counts = times.map(leaving_after);
            assert!(matches!(counts, [0, 35..=65, 100]), "{counts:?}");
        }
    }

    #[test]
    fn server_that_gossip_misses_gets_time_only_once() {
        let servers = table(2);
        let server = ([10, 0, 0, 1], 9).into();
        let since = Instant::now();
        let followed = Followed { server, since, preferred: None, is_lagging: false, is_direct: true };
        let mut search = Search::default();
        assert!(search.must_leave(followed, &servers, since));
        for (now, expected) in [(since, false), (since + REPLICA_LAG_MAX, true)] {
            search.resumed(now);
            assert_eq!(search.must_leave(followed, &servers, now), expected);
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

//! The table of a datacenter's servers: which of them respond, how fast, and which one leads. Calls, replicas and requests
//! to other datacenters share it.
//!
//! A call uses the first server, and one that fails moves to the end. The list is shuffled from time to time, so that the
//! load is spread again after a server returns.

use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use super::leader_route::LeaderRoute;
use lictor_catalog::Text;

/// A server and its address for RPCs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub name: Text,
    pub address: SocketAddr,
}

#[derive(Debug)]
pub struct Servers {
    list: Vec<Address>,
    /// When each server has last failed or lagged.
    failures: BTreeMap<SocketAddr, Instant>,
    /// Durations of the last reads that did not wait for a change, the latest first.
    read_times: VecDeque<Duration>,
    /// When such a read has failed at all servers, if none has succeeded since.
    pub failed_read: Option<Instant>,
    /// Number of agents in the datacenter.
    members: usize,
    shuffle_at: Option<Instant>,
    random: fastrand::Rng,
    pub leader_route: LeaderRoute,
    /// The servers that announce by gossip that they have no leader.
    pub leaderless: Vec<SocketAddr>,
}

/// Shortest time between two shuffles. Up to half of it is added at random.
const SHUFFLE_INTERVAL: Duration = Duration::from_secs(120);
/// Maximum rate of new connections per server that shuffles may cause. Agents of large datacenters shuffle less often.
const RECONNECTS_PER_SEC: usize = 64;
/// Maximum number of members of a datacenter whose client agents connect to the leader directly. In a larger one, they
/// could use up the connections that the leader accepts.
const DIRECT_MEMBERS_MAX: usize = 10_000;
/// Time after a failure in which a server gets no work back from the others.
const AVOID_TIME: Duration = Duration::from_secs(60);
/// Number of reads from which the usual duration is computed.
const READ_TIMES: usize = 32;

impl Servers {
    pub fn new(seed: u64) -> Self {
        let (random, leader_route) = (fastrand::Rng::with_seed(seed), LeaderRoute::default());
        Servers {
            list: Vec::new(),
            failures: BTreeMap::new(),
            read_times: VecDeque::new(),
            failed_read: None,
            members: 0,
            shuffle_at: None,
            random,
            leader_route,
            leaderless: Vec::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Replaces the list of servers. Known servers keep their order, and new ones are inserted at random positions.
    /// Returns whether a server was added.
    pub fn update(&mut self, current: &[Address], members: usize) -> bool {
        self.members = members;
        self.list.retain(|known| current.contains(known));
        self.failures.retain(|address, _| current.iter().any(|server| server.address == *address));
        let mut is_added = false;
        for server in current {
            if !self.list.contains(server) {
                self.list.insert(self.random.usize(..=self.list.len()), server.clone());
                is_added = true;
            }
        }
        is_added
    }

    /// Returns the server to call next. Servers in `except` are skipped.
    pub fn pick(&mut self, except: &[SocketAddr], now: Instant) -> Option<&Address> {
        if self.shuffle_at.is_none_or(|at| at <= now) {
            if self.shuffle_at.is_some() {
                self.random.shuffle(&mut self.list);
                self.failures.retain(|_, at| now < *at + AVOID_TIME);
                self.list.sort_by_key(|server| self.failures.get(&server.address));
            }
            self.shuffle_at = Some(now + self.shuffle_interval());
        }
        self.list.iter().find(|server| !except.contains(&server.address))
    }

    /// Returns the server to call next, unless even that one has failed recently.
    pub fn preferred(&mut self, now: Instant) -> Option<SocketAddr> {
        let first = self.pick(&[], now)?.address;
        self.failures.get(&first).is_none_or(|at| *at + AVOID_TIME <= now).then_some(first)
    }

    /// Moves a failed server to the end of the list.
    pub fn failed(&mut self, address: SocketAddr, now: Instant) {
        self.leader_route.failed(address);
        if let Some(position) = self.list.iter().position(|server| server.address == address) {
            self.list[position..].rotate_left(1);
            self.failures.insert(address, now);
        }
    }

    /// Records the duration of a read that did not wait for a change, or `None` if it has failed.
    pub fn read_ended(&mut self, duration: Option<Duration>, now: Instant) {
        self.failed_read = duration.is_none().then_some(now);
        if let Some(duration) = duration {
            self.read_times.truncate(READ_TIMES - 1);
            self.read_times.push_front(duration);
        }
    }

    /// Returns the duration that 95 % of the last reads did not exceed.
    pub fn usual_read_time(&self) -> Duration {
        let mut times = Vec::from(self.read_times.clone());
        times.sort();
        times.get(times.len() * 95 / 100).copied().unwrap_or_default()
    }

    pub fn contains(&self, address: SocketAddr) -> bool {
        self.list.iter().any(|server| server.address == address)
    }

    /// Returns whether this agent may connect to a server only to save a hop.
    pub fn may_add_connection(&self, address: SocketAddr) -> bool {
        self.members <= DIRECT_MEMBERS_MAX && self.contains(address)
    }

    pub fn has_host(&self, address: IpAddr) -> bool {
        self.list.iter().any(|server| server.address.ip().to_canonical() == address)
    }

    fn shuffle_interval(&mut self) -> Duration {
        let interval = SHUFFLE_INTERVAL + (SHUFFLE_INTERVAL / 2).mul_f64(self.random.f64());
        let by_members = self.members / (RECONNECTS_PER_SEC * self.list.len().max(1));
        interval.max(Duration::from_secs(by_members as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str) -> Address {
        let last = name.as_bytes()[0];
        Address { name: name.into(), address: ([10, 0, 0, last], 8300).into() }
    }

    fn names(servers: &Servers) -> String {
        servers.list.iter().map(|server| &*server.name).collect()
    }

    #[expect(clippy::disallowed_methods, reason = "the tests only need a start time")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn remaining_servers_keep_their_order() {
        let (mut servers, now) = (Servers::new(1), start());
        assert_eq!(servers.pick(&[], now), None);
        assert!(servers.update(&[server("a"), server("b"), server("c")], 3));
        let order = names(&servers);
        assert!(!servers.update(&[server("c"), server("b"), server("a")], 3), "no server was added");
        assert_eq!(names(&servers), order);
        assert!(servers.update(&[server("c"), server("d"), server("a")], 3));
        let stay: String = order.chars().filter(|name| *name != 'b').collect();
        assert_eq!(names(&servers).replace('d', ""), stay);
        assert!(!servers.update(&[], 0));
        assert_eq!(servers.pick(&[], now), None);
    }

    #[test]
    fn server_with_a_new_address_replaces_the_old_one() {
        let mut servers = Servers::new(1);
        servers.update(&[server("a")], 1);
        let moved = Address { address: ([10, 9, 9, 9], 8300).into(), ..server("a") };
        assert!(servers.update(std::slice::from_ref(&moved), 1));
        assert_eq!(servers.list, [moved]);
    }

    #[test]
    fn failed_server_moves_to_the_end_only_once() {
        let (mut servers, now) = (Servers::new(1), start());
        servers.update(&["a", "b", "c"].map(server), 3);
        let order = names(&servers);
        let first = servers.pick(&[], now).unwrap().address;
        let second = servers.list[1].address;
        servers.failed(first, now);
        servers.failed(first, now);
        servers.failed(([1, 1, 1, 1], 1).into(), now);
        assert_eq!(
            names(&servers),
            format!("{}{}", &order[1..], &order[..1]),
            "the second report changes nothing"
        );
        assert_eq!(servers.pick(&[], now).unwrap().address, second);
        assert_ne!(servers.pick(&[second], now).unwrap().address, second);
        assert_eq!(servers.pick(&["a", "b", "c"].map(|name| server(name).address), now), None);
    }

    #[test]
    fn shuffle_gives_no_work_back_to_a_server_that_has_just_failed() {
        let mut servers = Servers::new(1);
        let mut now = start();
        let [sick, well] = ["a", "b"].map(|name| server(name).address);
        servers.update(&["a", "b"].map(server), 2);
        for _ in 0..20 {
            now += SHUFFLE_INTERVAL * 2;
            servers.failed(sick, now);
            assert_eq!(servers.preferred(now), Some(well));
        }
        servers.failed(well, now);
        assert_eq!(servers.preferred(now), None);
        assert_eq!(servers.preferred(now + AVOID_TIME), Some(sick));
    }

    #[test]
    fn list_is_shuffled_from_time_to_time() {
        let (mut servers, mut now) = (Servers::new(7), start());
        servers.update(&["a", "b", "c", "d", "e"].map(server), 5);
        servers.pick(&[], now);
        let order = names(&servers);
        now += SHUFFLE_INTERVAL - Duration::from_secs(1);
        servers.pick(&[], now);
        assert_eq!(names(&servers), order, "the interval has not passed");
        let mut shuffled = 0;
        for _ in 0..10 {
            now += SHUFFLE_INTERVAL * 3 / 2;
            let before = names(&servers);
            servers.pick(&[], now);
            shuffled += usize::from(names(&servers) != before);
        }
        assert!(shuffled > 5, "{shuffled} of 10 times");
        for _ in 0..100 {
            let shuffle_interval = servers.shuffle_interval();
            assert!(
                (SHUFFLE_INTERVAL..=SHUFFLE_INTERVAL * 3 / 2).contains(&shuffle_interval),
                "{shuffle_interval:?}"
            );
        }
        servers.update(&[server("a")], 64 * 1_000);
        assert_eq!(
            servers.shuffle_interval(),
            Duration::from_secs(1_000),
            "large datacenters shuffle less often"
        );
    }

    #[test]
    fn only_known_servers_of_small_datacenters_get_a_further_connection() {
        for (members, name, expected) in [(10_000, "a", true), (10_000, "b", false), (10_001, "a", false)] {
            let mut servers = Servers::new(1);
            servers.update(&[server("a")], members);
            assert_eq!(servers.may_add_connection(server(name).address), expected, "{members} {name}");
        }
    }
}

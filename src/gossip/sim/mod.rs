//! Simulated pools: state machines with a simulated network and clock, all random choices from one seed.
//! Scenarios change nodes and the network, and measure simulated time.
//!
//! `LICTOR_GOSSIP_NODES` sets the number of members in scenarios that support it.

#[cfg(test)]
mod datacenter_id;
#[cfg(test)]
mod dissemination;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod idle;
#[cfg(test)]
mod large_tables;
#[cfg(test)]
mod leave;
#[cfg(test)]
mod loss;
#[cfg(test)]
mod names;
mod network;
#[cfg(test)]
mod partition;
#[cfg(test)]
mod reconnect;
#[cfg(test)]
mod rename;
#[cfg(test)]
mod restart;
mod signed;
#[cfg(test)]
mod silence;
#[cfg(test)]
mod silent_hosts;
#[cfg(test)]
mod stale_updates;
#[cfg(test)]
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use uuid::Uuid;

pub use self::signed::CountingProver;
use super::{
    Effect, Kind, Machine, Members, PoolEvent, RequestError, RequestId, SavedState, Settings, Status, Timing,
    UserEvent, member_table::MemberTable,
};

/// Bytes that IP, UDP and encryption add to a packet.
const PACKET_OVERHEAD: u64 = 57;
/// Bytes of the segments that open and close a connection.
const STREAM_OVERHEAD: u64 = 9 * 52;

pub struct Sim {
    pub now: Instant,
    pub nodes: Vec<Node>,
    pub net: Network,
    random: SmallRng,
    events: BTreeMap<(Instant, u64), Event>,
    number: u64,
    by_address: BTreeMap<SocketAddr, usize>,
    /// Healthy members that were declared failed: the node that did so, and the member's name.
    pub false_failures: Vec<(usize, String)>,
    /// The condition that [`Sim::watch`] waits for.
    watched: Option<Condition>,
    pub met_at: Vec<Option<Instant>>,
    /// Whether the processes that start from now on have the tags of invited hosts, sign them, and require proofs.
    pub is_signed: bool,
    timing: Timing,
}

type Condition = Box<dyn Fn(&Members) -> bool>;

pub struct Network {
    pub latency: Duration,
    /// Random variation of the latency, as a fraction of it.
    pub jitter: f64,
    pub loss: f64,
    /// Whether a connection that cannot be made fails at once, as after an ICMP message. Otherwise it times out.
    pub reports_unreachable: bool,
    /// Whether all traffic from one node to another is blocked.
    pub blocked: Box<dyn Fn(usize, usize) -> bool>,
    /// Whether packets from one node to another are blocked, but not streams.
    pub packets_blocked: Box<dyn Fn(usize, usize) -> bool>,
}

pub struct Node {
    pub name: String,
    pub address: SocketAddr,
    /// The running process, or `None`.
    pub machine: Option<Machine>,
    pub host_up: bool,
    /// End of a pause of the process. Until then, neither timers nor packets are processed.
    paused_until: Option<Instant>,
    /// End of a delay of the packets. Until then, packets wait, but timers run.
    delayed_until: Option<Instant>,
    inbox: Vec<Event>,
    outbox: Vec<Effect>,
    wakes: Option<Instant>,
    requests: BTreeSet<RequestId>,
    members: Members,
    pub events: Vec<(Instant, UserEvent)>,
    pub pool_events: Vec<(Instant, PoolEvent)>,
    pub saved_state: SavedState,
    pub packets: u64,
    pub packet_bytes: u64,
    /// Size of the largest packet that the node has sent, before encryption.
    pub packet_bytes_max: usize,
    pub stream_bytes: u64,
    /// Number of times that a timer woke the process.
    pub wakeups: u64,
    /// Bytes of the requests and replies that this node has received over streams.
    pub received_stream_bytes: u64,
    /// Number of packets and requests that were sent to this node, whether they have arrived or not.
    pub messages_to: u64,
    pub prover: Arc<CountingProver>,
    starts: u64,
}

#[derive(Debug)]
enum Event {
    Packet { to: usize, from: SocketAddr, bytes: Vec<u8> },
    Request { to: usize, from: usize, id: RequestId, bytes: Vec<u8> },
    Reply { to: usize, id: RequestId, outcome: Result<Vec<u8>, RequestError> },
    Wake(usize),
    Resume(usize),
}

impl Sim {
    pub fn new(seed: u64, timing: Timing) -> Sim {
        #[expect(
            clippy::disallowed_methods,
            reason = "simulated time needs a start value, which does not matter"
        )]
        let now = Instant::now() + Duration::from_secs(1 << 20);
        let wan = timing.probe_interval > Duration::from_secs(2);
        let (latency, jitter) =
            if wan { (Duration::from_millis(40), 0.2) } else { (Duration::from_micros(500), 0.5) };
        Sim {
            now,
            nodes: Vec::new(),
            net: Network {
                latency,
                jitter,
                loss: 0.0,
                reports_unreachable: false,
                blocked: Box::new(|_, _| false),
                packets_blocked: Box::new(|_, _| false),
            },
            random: SmallRng::seed_from_u64(seed),
            events: BTreeMap::new(),
            number: 0,
            by_address: BTreeMap::new(),
            false_failures: Vec::new(),
            watched: None,
            met_at: Vec::new(),
            is_signed: false,
            timing,
        }
    }

    /// Creates a pool of `count` members that know each other.
    pub fn pool(count: usize, seed: u64, timing: Timing) -> Sim {
        let mut sim = Sim::new(seed, timing);
        for _ in 0..count {
            sim.add();
        }
        sim.introduce_all();
        sim.run(Duration::from_secs(3));
        assert!((0..count).all(|at| sim.members(at).len() == count));
        sim
    }

    /// Makes all running members known to each other within a second. They are introduced one after the
    /// other, so that their timers do not run at the same times.
    pub fn introduce_all(&mut self) {
        let living = self.alive();
        let own = |at: &usize| self.nodes[*at].machine.as_ref().map(Machine::own_entry);
        let everyone: MemberTable = living.iter().filter_map(own).collect();
        for at in living {
            self.with(at, |machine, now| machine.set_members(everyone.clone(), now));
            self.run(Duration::from_secs(1) / everyone.len() as u32);
        }
    }

    pub fn add(&mut self) -> usize {
        let at = self.nodes.len();
        let [_, _, high, low] = (at as u32).to_be_bytes();
        self.add_at(format!("node-{at}"), SocketAddr::from(([10, 0, high, low], 8301)))
    }

    pub fn add_at(&mut self, name: String, address: SocketAddr) -> usize {
        let at = self.nodes.len();
        self.by_address.insert(address, at);
        self.nodes.push(Node {
            name,
            address,
            machine: None,
            host_up: true,
            paused_until: None,
            delayed_until: None,
            inbox: Vec::new(),
            outbox: Vec::new(),
            wakes: None,
            requests: BTreeSet::new(),
            members: Members::new(),
            events: Vec::new(),
            pool_events: Vec::new(),
            saved_state: SavedState::default(),
            packets: 0,
            packet_bytes: 0,
            packet_bytes_max: 0,
            stream_bytes: 0,
            wakeups: 0,
            received_stream_bytes: 0,
            messages_to: 0,
            prover: Arc::default(),
            starts: 0,
        });
        self.met_at.push(None);
        self.start(at);
        at
    }

    pub fn settings(&self, at: usize) -> Settings {
        let node = &self.nodes[at];
        Settings {
            kind: Kind::Lan,
            name: node.name.as_str().into(),
            id: Uuid::from_u128(at as u128 + 1),
            datacenter: "dc1".into(),
            advertise: node.address,
            tags: [("role".into(), "node".into())].into(),
            timing: self.timing.clone(),
            generation: (1_700_000_000_000 + node.starts * 60_000).max(node.saved_state.generation + 1),
            saved_state: node.saved_state.clone(),
            members_max: 20_000,
            coordinates: true,
            event_bytes_max: 512,
        }
    }

    /// Starts a process with the state saved by the previous one.
    pub fn start(&mut self, at: usize) {
        self.start_with(at, self.settings(at));
    }

    pub fn start_with(&mut self, at: usize, mut settings: Settings) {
        if self.is_signed {
            settings.tags.extend(signed::host_tags());
        }
        let seed = self.random.random();
        let mut machine = Machine::new(settings, seed, self.now).expect("the name and tags are small enough");
        let node = &mut self.nodes[at];
        if self.is_signed {
            machine.set_control(Some(node.prover.control()), self.now);
        }
        node.starts += 1;
        node.members = Members::new();
        node.machine = Some(machine);
        self.after(at);
    }

    /// Stops a process. Its host then refuses connections.
    pub fn kill(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.machine = None;
        node.requests.clear();
        node.inbox.clear();
        node.outbox.clear();
        self.met_at[at] = None;
    }

    /// Stops a process and its host. Connections then time out.
    pub fn lose_host(&mut self, at: usize) {
        self.kill(at);
        self.nodes[at].host_up = false;
    }

    /// Gives a stopped node another address. Connections to the old one time out.
    pub fn move_to(&mut self, at: usize, address: SocketAddr) {
        self.by_address.remove(&self.nodes[at].address);
        self.by_address.insert(address, at);
        self.nodes[at].address = address;
    }

    /// Returns whether every running node lists exactly the running nodes as alive, with their addresses.
    pub fn is_connected(&self) -> bool {
        let running = self.alive();
        let expected: BTreeSet<_> =
            running.iter().map(|at| (&*self.nodes[*at].name, self.nodes[*at].address)).collect();
        running.iter().all(|at| {
            let alive = self.members(*at).values().filter(|it| it.status == Status::Alive);
            alive.map(|it| (&*it.name, it.address)).collect::<BTreeSet<_>>() == expected
        })
    }

    /// Runs until the condition holds, and returns how long that took. Panics after `limit_secs`.
    pub fn time_until(&mut self, what: &str, limit_secs: u64, condition: impl Fn(&Sim) -> bool) -> Duration {
        let begun = self.now;
        while !condition(self) {
            assert!(self.now < begun + Duration::from_secs(limit_secs), "{what}: not within {limit_secs} s");
            self.run(Duration::from_millis(100));
        }
        self.now - begun
    }

    /// Returns whether the running process of a node is admitted.
    pub fn is_admitted(&self, at: usize) -> bool {
        self.nodes[at].machine.as_ref().is_some_and(Machine::is_admitted)
    }

    pub fn join(&mut self, at: usize, seed: usize) {
        let address = self.nodes[seed].address;
        self.with(at, |machine, now| machine.join(at as u64, address, now));
    }

    /// Joins, runs for `time`, and returns the first outcome of a join among the events of the node.
    pub fn join_for(&mut self, at: usize, seed: usize, time: Duration) -> Result<usize, String> {
        self.join(at, seed);
        self.run(time);
        let outcome = self.nodes[at].pool_events.iter().find_map(|(_, event)| match event {
            PoolEvent::JoinFinished { outcome, .. } => Some(outcome.clone()),
            _ => None,
        });
        outcome.expect("the join has an outcome")
    }

    /// Calls a node's state machine, and processes the effects.
    pub fn with<T>(&mut self, at: usize, act: impl FnOnce(&mut Machine, Instant) -> T) -> T {
        let now = self.now;
        let result = act(self.nodes[at].machine.as_mut().expect("the process runs"), now);
        self.after(at);
        result
    }

    /// Pauses a process: neither timers nor packets are processed.
    pub fn pause(&mut self, at: usize, time: Duration) {
        self.nodes[at].paused_until = Some(self.now + time);
        self.push(self.now + time, Event::Resume(at));
    }

    /// Delays the packets of a node, while its timers run.
    pub fn delay_packets(&mut self, at: usize, time: Duration) {
        self.nodes[at].delayed_until = Some(self.now + time);
        self.push(self.now + time, Event::Resume(at));
    }

    pub fn members(&self, at: usize) -> &Members {
        self.nodes[at].machine.as_ref().expect("the process runs").members()
    }

    pub fn alive(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].machine.is_some()).collect()
    }

    /// Starts to record in [`Sim::met_at`] when each node's members first meet the condition.
    pub fn watch(&mut self, condition: impl Fn(&Members) -> bool + 'static) {
        self.met_at = self
            .nodes
            .iter()
            .map(|node| node.machine.as_ref().filter(|it| condition(it.members())).map(|_| self.now))
            .collect();
        self.watched = Some(Box::new(condition));
    }

    /// Runs until all nodes meet the watched condition, or for `longest`. Returns how many meet it.
    pub fn run_until_met(&mut self, longest: Duration) -> usize {
        let end = self.now + longest;
        let living = self.alive();
        let mut wait = living.len();
        while wait > 0 && self.now < end {
            self.run(Duration::from_millis(20));
            wait = living.iter().filter(|at| self.met_at[**at].is_none()).count();
        }
        living.len() - wait
    }

    /// Returns statistics of the times from `from` until nodes met the condition.
    pub fn latencies(&self, from: Instant) -> Latencies {
        Latencies::new(self.met_at.iter().flatten().map(|at| at.saturating_duration_since(from)).collect())
    }

    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(entry) = self.events.first_entry() {
            if entry.key().0 > end {
                break;
            }
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            self.handle_event(event);
        }
        self.now = end;
    }
}

#[derive(Debug)]
pub struct Latencies {
    pub median: f64,
    pub p99: f64,
    pub max: f64,
}

impl Latencies {
    pub fn new(mut times: Vec<Duration>) -> Latencies {
        times.sort();
        let at = |part: f64| {
            let place = ((times.len() as f64 * part) as usize).min(times.len().saturating_sub(1));
            times.get(place).map_or(f64::INFINITY, Duration::as_secs_f64)
        };
        Latencies { median: at(0.5), p99: at(0.99), max: at(1.0) }
    }
}

/// Returns the number of members for a scenario, which the environment can override.
#[cfg(test)]
pub(crate) fn nodes(usual: usize) -> usize {
    std::env::var("LICTOR_GOSSIP_NODES").ok().and_then(|text| text.parse().ok()).unwrap_or(usual)
}

/// Returns a condition: the member with this name has this status.
#[cfg(test)]
fn has(name: &'static str, status: Status) -> impl Fn(&Members) -> bool {
    move |members| members.get(name).is_some_and(|it| it.status == status)
}

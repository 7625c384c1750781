//! Simulation of several servers that create a datacenter, with partitions, lost messages and restarts.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::*;

struct Sim {
    now: Instant,
    random: Rng,
    bootstrap_expect: usize,
    servers: Vec<Server>,
    /// Percentage of messages that are lost.
    loss: u8,
    /// Whether all messages from one server to another are lost.
    is_cut: Vec<Vec<bool>>,
    messages: BTreeMap<(Instant, u64), Message>,
    sent: u64,
    /// Datacenters that were created. Each has the number of the server that did so.
    created: BTreeSet<usize>,
    /// Whether something just happened after which a failure is most dangerous.
    is_critical: bool,
}

#[derive(Default)]
struct Server {
    /// The running process. `None` if the server is down.
    process: Option<Process>,
    /// The datacenter that this server belongs to, and its group. They survive a restart.
    data: Option<(usize, Vec<usize>)>,
}

struct Process {
    machine: Bootstrap,
    /// When each known server was last alive, according to gossip.
    last_seen: BTreeMap<usize, Instant>,
    started: Instant,
}

struct Message {
    from: usize,
    to: usize,
    body: Body,
}

enum Body {
    Describe {
        sent: Instant,
    },
    AskToFollow {
        sent: Instant,
        group: Vec<Uuid>,
    },
    Answer(Event),
    /// The first server of a group has stored its data.
    Stored {
        group: Vec<usize>,
        started: Instant,
    },
    /// A vote request or entries from a datacenter.
    Entries {
        datacenter: usize,
        group: Vec<usize>,
    },
}

const STEP: Duration = Duration::from_millis(20);
const FAILURE_AFTER: Duration = Duration::from_secs(3);
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

fn number(node_id: Uuid) -> usize {
    node_id.as_u128() as usize
}

impl Sim {
    fn new(seed: u64, count: usize, bootstrap_expect: usize) -> Sim {
        Sim {
            now: now(),
            random: Rng::with_seed(seed),
            bootstrap_expect,
            loss: 5,
            servers: (0..count).map(|_| Server::default()).collect(),
            is_cut: vec![vec![false; count]; count],
            messages: BTreeMap::new(),
            sent: 0,
            created: BTreeSet::new(),
            is_critical: false,
        }
    }

    fn send(&mut self, from: usize, to: usize, body: Body) {
        let delay = Duration::from_millis(self.random.u64(1..60) * self.random.u64(1..10));
        self.send_after(delay, from, to, body);
    }

    fn send_after(&mut self, delay: Duration, from: usize, to: usize, body: Body) {
        self.sent += 1;
        self.messages.insert((self.now + delay, self.sent), Message { from, to, body });
    }

    fn start(&mut self, at: usize) {
        let machine = Bootstrap::new(id(at as u128), at as u64, self.now);
        let last_seen = [(at, self.now)].into();
        self.servers[at].process = Some(Process { machine, last_seen, started: self.now });
    }

    /// Lets time pass. All processes gossip, run their timers and receive messages.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            while let Some(first) = self.messages.first_entry().filter(|first| first.key().0 <= self.now) {
                let message = first.remove();
                self.receive(message);
            }
            for at in 0..self.servers.len() {
                if self.random.u8(..20) == 0 {
                    self.gossip(at);
                    self.replicate(at);
                }
                let now = self.now;
                self.step(at, |machine| (machine.next_timer() <= now).then_some(Event::Timer));
            }
            if std::mem::take(&mut self.is_critical) && self.loss > 0 && self.random.bool() {
                self.disturb();
            }
        }
    }

    /// Exchanges everything that two servers know, if they can reach each other.
    fn gossip(&mut self, at: usize) {
        let other = self.random.usize(..self.servers.len());
        if other == at || self.is_cut[at][other] || self.is_cut[other][at] {
            return;
        }
        let Ok([Server { process: Some(one), .. }, Server { process: Some(two), .. }]) =
            self.servers.get_disjoint_mut([at, other])
        else {
            return;
        };
        one.last_seen.extend([(at, self.now), (other, self.now)]);
        for (server, seen) in &two.last_seen {
            let own = one.last_seen.entry(*server).or_insert(*seen);
            *own = (*own).max(*seen);
        }
        two.last_seen.clone_from(&one.last_seen);
        for at in [at, other] {
            let members = self.members(at);
            self.step(at, |_| members);
        }
    }

    fn members(&self, at: usize) -> Option<Event> {
        let last_seen = &self.servers[at].process.as_ref()?.last_seen;
        let member = |(server, seen): (&usize, &Instant)| {
            let is_alive = *server == at || *seen + FAILURE_AFTER > self.now;
            let member = ServerMember {
                name: format!("srv-{server}").into(),
                address: "10.0.0.1:8300".parse().unwrap(),
                status: if is_alive { Status::Alive } else { Status::Failed },
                bootstrap_expect: self.bootstrap_expect,
                is_read_replica: false,
            };
            (id(*server as u128), member)
        };
        Some(Event::Members {
            servers: last_seen.iter().map(member).collect(),
            is_joining: last_seen.len() < 2,
        })
    }

    /// Passes an event to the machine of a server that is up and has no data, and runs its actions.
    fn step(&mut self, at: usize, event: impl FnOnce(&Bootstrap) -> Option<Event>) {
        let Server { process: Some(process), data: None } = &mut self.servers[at] else { return };
        let Some(event) = event(&process.machine) else { return };
        let (sent, started) = (self.now, process.started);
        for action in process.machine.next(event, sent) {
            match action {
                Action::Describe(server) => self.send(at, number(server), Body::Describe { sent }),
                Action::AskToFollow { server, group } => {
                    self.send(at, number(server), Body::AskToFollow { sent, group });
                    let failure = Event::Promised { server, sent, raft_id: None };
                    self.send_after(RPC_TIMEOUT, at, at, Body::Answer(failure));
                }
                Action::Initialize(servers) => {
                    assert_eq!(servers.len(), self.bootstrap_expect);
                    let group = servers.values().map(|(server, _)| number(*server)).collect();
                    self.send(at, at, Body::Stored { group, started });
                }
                Action::Notice(_) => {}
            }
        }
    }

    fn receive(&mut self, Message { from, to, body }: Message) {
        let now = self.now;
        if self.is_cut[from][to] || (from != to && self.random.u8(..100) < self.loss) {
            return;
        }
        let Server { process: Some(process), data } = &mut self.servers[to] else { return };
        match body {
            Body::Describe { sent } => {
                let has_data = data.is_some() || process.machine.is_creating();
                let answer = Event::Described { server: id(to as u128), sent, has_data };
                self.send(to, from, Body::Answer(answer));
            }
            Body::AskToFollow { sent, group } => {
                let promises = data.is_none() && process.machine.promise(&group, now);
                self.is_critical |= promises;
                let raft_id = promises.then_some(to as u64);
                self.send(to, from, Body::Answer(Event::Promised { server: id(to as u128), sent, raft_id }));
            }
            Body::Answer(answer) => self.step(to, |_| Some(answer)),
            Body::Stored { group, started } if started == process.started => self.store(to, to, group),
            Body::Stored { .. } => {}
            Body::Entries { datacenter, group } => {
                if data.is_none() && process.machine.accepts(id(from as u128)) {
                    self.store(to, datacenter, group);
                }
            }
        }
    }

    fn store(&mut self, at: usize, datacenter: usize, group: Vec<usize>) {
        self.is_critical = true;
        self.created.insert(datacenter);
        self.servers[at].data = Some((datacenter, group));
    }

    /// Sends the data of a server to its group, or to all servers if there is a leader that adds them.
    fn replicate(&mut self, at: usize) {
        let Server { process: Some(_), data: Some((datacenter, group)) } = &self.servers[at] else { return };
        let (datacenter, group) = (*datacenter, group.clone());
        let has_data = |server: &&usize| self.servers[**server].data.is_some();
        let has_leader = group.iter().filter(has_data).count() > group.len() / 2;
        for to in 0..self.servers.len() {
            if to != at && (has_leader || group.contains(&to)) {
                self.send(at, to, Body::Entries { datacenter, group: group.clone() });
            }
        }
    }

    /// Returns whether a restart would make this server forget its promise.
    fn has_only_promised(&self, at: usize) -> bool {
        let Server { process: Some(process), data: None } = &self.servers[at] else { return false };
        matches!(process.machine.state, State::Following { .. })
    }

    /// Cuts or restores connections, or stops or starts a server.
    fn disturb(&mut self) {
        let count = self.servers.len();
        let (one, two) = (self.random.usize(..count), self.random.usize(..count));
        match self.random.u8(..8) {
            0 => self.is_cut = vec![vec![false; count]; count],
            1..=3 => {
                let is_alone = self.random.bool();
                let side = |at| if is_alone { at == one } else { self.random.bool() };
                let side: Vec<bool> = (0..count).map(side).collect();
                self.is_cut = side.iter().map(|one| side.iter().map(|two| one != two).collect()).collect();
            }
            4 if one != two => self.is_cut[one][two] ^= true,
            5 if !self.has_only_promised(one) => self.servers[one].process = None,
            _ if self.servers[one].process.is_none() => self.start(one),
            _ => {}
        }
    }
}

#[test]
fn disturbed_servers_create_one_datacenter() {
    for seed in 0..300 {
        let mut random = Rng::with_seed(seed);
        let (count, expect) = [(3, 2), (3, 3), (4, 3), (5, 3), (5, 4), (5, 5)][random.usize(..6)];
        let mut sim = Sim::new(seed, count, expect);
        let context = format!("seed {seed}: {count} servers, bootstrap_expect = {expect}");
        for _ in 0..random.usize(..60) {
            sim.disturb();
            let longest = [100, 1000, 10_000, 60_000][random.usize(..4)];
            sim.run(Duration::from_millis(random.u64(..longest)));
            assert!(sim.created.len() <= 1, "{context}: two datacenters were created");
        }
        (sim.loss, sim.is_cut) = (0, vec![vec![false; count]; count]);
        for at in 0..count {
            if sim.servers[at].process.is_none() {
                sim.start(at);
            }
        }
        sim.run(Duration::from_secs(20));
        assert_eq!(sim.created.len(), 1, "{context}: no datacenter was created in time");
        assert!(sim.servers.iter().all(|server| server.data.is_some()), "{context}: a server has no data");
    }
}

//! Asks every agent for `web` and `solo` in every datacenter once a second, over UDP, and has the model judge the answers.
//! It also fails the seed if an agent exits by itself.

use std::{
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering::Relaxed},
    time::Duration,
};

use hickory_proto::{op::Message, rr::RecordType};

use super::{
    facts::{Facts, Place},
    failover::Failover,
    model::{Model, Name, Suspension},
    services, solo, verdict,
};
use crate::{
    api::{Answer, Api},
    exceptions::Exception,
    simulator::{now, program::Program},
    support::{
        query_with_edns,
        system::{UdpSocket, thread},
    },
    world::World,
};

/// A handle of the thread that asks. The thread runs until the scenario ends.
#[derive(Clone)]
pub struct Watch(Arc<Mutex<State>>);

struct State {
    model: Model,
    agents: Vec<Agent>,
    /// Each subject with the packet that asks for it.
    packets: Vec<(Subject, Vec<u8>)>,
    queries: Vec<Query>,
    /// The times at which a server could lose lines of its audit log.
    troubles: Vec<u64>,
}

struct Agent {
    place: Place,
    program: Arc<Program>,
    /// Whether it has logged the end of its start.
    is_ready: bool,
    /// The last known value of [`Program::thaws`].
    thaws: usize,
    /// The number of its host's boots at its start.
    boots: u32,
    is_invited: bool,
    /// When its status may be read again.
    status_due: u64,
    /// The host of `solo` in its datacenter.
    solo_host: Option<usize>,
    failover: Failover,
}

/// What a query asks for.
#[derive(Clone)]
enum Subject {
    Instances(Name),
    Failover,
}

/// A query that has no response yet.
struct Query {
    at: usize,
    subject: Subject,
    socket: UdpSocket,
    deadline: u64,
}

/// The milliseconds between two readings of the world.
const TICK: u64 = 200;
const QUERY_INTERVAL: u64 = 1000;
/// The time for which a stub resolver waits.
const QUERY_TIMEOUT: u64 = 5000;
const STATUS_INTERVAL: u64 = 10_000;

impl Watch {
    pub fn start(world: &World, solo_hosts: &[usize]) -> Watch {
        let places = Place::all(world);
        let agent = |place: &Place| Agent {
            place: place.clone(),
            program: program(place),
            is_ready: true,
            thaws: 0,
            boots: place.machine.disk.boots(),
            is_invited: world.hosts[0].is_invited,
            status_due: 0,
            solo_host: solo_hosts.iter().copied().find(|host| places[*host].datacenter == place.datacenter),
            failover: Failover::default(),
        };
        let mut names = Vec::from_iter(world.datacenters().iter().map(|datacenter| Name::web(datacenter)));
        for host in solo_hosts {
            names.push(Name { datacenter: places[*host].datacenter.clone(), only_host: Some(*host) });
        }
        let packet = |name: &str| query_with_edns(name, RecordType::A).to_vec().unwrap();
        let mut packets =
            Vec::from_iter(names.iter().map(|name| (Subject::Instances(name.clone()), packet(&name.text()))));
        if !solo_hosts.is_empty() {
            packets.push((Subject::Failover, packet(solo::NAME)));
        }
        let watch = Watch(Arc::new(Mutex::new(State {
            model: Model::new(now(), Facts::read(&places), &names),
            agents: places.iter().map(agent).collect(),
            packets,
            queries: Vec::new(),
            troubles: Vec::new(),
        })));
        let shared = watch.clone();
        thread::spawn(move || {
            for tick in 0..=u64::MAX {
                shared.tick(&places, tick % (QUERY_INTERVAL / TICK) == 0);
                thread::park_timeout(Duration::from_millis(TICK));
            }
        });
        watch
    }

    pub fn set_suspensions(&self, suspensions: Vec<Suspension>) {
        self.state().model.suspensions = suspensions;
    }

    /// Judges the datacenters again whose catalogs have gone back.
    pub fn end_losses(&self) {
        self.state()
            .model
            .suspensions
            .retain(|suspension| !matches!(suspension, Suspension::CatalogGoesBack(_)));
    }

    /// Returns whether a restart may have left an agent with a stored replica of a datacenter.
    pub fn may_answer_from_disk(&self, api: Api, datacenter: &str) -> bool {
        let state = self.state();
        let at = state.agents.iter().position(|agent| agent.place.api.0 == api.0).expect("the agent exists");
        let agent = &state.agents[at];
        let has_just_started = !Arc::ptr_eq(&program(&agent.place), &agent.program);
        has_just_started || state.model.may_answer_from_disk(at, datacenter)
    }

    /// Returns whether all servers ran and had working disks during this time.
    pub fn was_calm(&self, from: u64, until: u64) -> bool {
        !self.state().troubles.iter().any(|time| (from..=until).contains(time))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn tick(&self, places: &[Place], asks: bool) {
        let mut state = self.state();
        services::accept();
        state.model.observe(now(), Facts::read(places));
        state.follow_agents();
        state.receive();
        if asks {
            state.ask();
        }
        for at in state.due_statuses() {
            let (watch, place) = (self.clone(), places[at].clone());
            thread::spawn(move || watch.check_status(at, &place));
        }
    }

    fn check_status(&self, at: usize, place: &Place) {
        let is_green = verdict::complaints(place, |name| name.starts_with("dc")).is_empty();
        // A fault may have ended just before. A report of health then applies until the replica is confirmed, every 3 s.
        thread::park_timeout(Duration::from_millis(5 * QUERY_INTERVAL));
        if let Some(wrong) = self.state().model.long_wrong_answer(at) {
            assert!(!is_green, "the status of {} is green, but for 30 s {wrong}", place.name);
        }
    }
}

impl State {
    /// Notices exits, starts and the ends of freezes.
    fn follow_agents(&mut self) {
        for (at, agent) in self.agents.iter_mut().enumerate() {
            let Agent { place, program: known, .. } = &*agent;
            if known.exit_code.get().is_some_and(Option::is_some)
                && !known.is_asked_to_stop.swap(true, Relaxed)
            {
                let log = known.output.lock().unwrap()[2].clone();
                let reason = log.lines().rfind(|line| line.contains("[ERROR]")).unwrap_or_default();
                let has_older_data = self.model.suspensions.contains(&Suspension::HasOlderData(at));
                assert!(may_exit(reason, has_older_data), "{} has exited by itself: {reason}", place.name);
            }
            let current = program(place);
            let is_new = !Arc::ptr_eq(&current, known);
            if is_new {
                (agent.program, agent.is_ready) = (current, false);
                // Only a host from `lictor init` distinguishes a restart from a boot.
                let boots = agent.place.machine.disk.boots();
                self.model
                    .restart(at, std::mem::replace(&mut agent.boots, boots) != boots || !agent.is_invited);
            }
            let thaws = agent.program.thaws.load(Relaxed);
            if std::mem::replace(&mut agent.thaws, thaws) != thaws {
                self.model.thaw(at);
            }
            agent.is_ready =
                agent.is_ready || agent.program.output.lock().unwrap()[2].contains("agent running!");
            let facts = self.model.facts();
            let host = &facts.hosts[at];
            if is_new || !host.responds {
                self.queries.retain(|query| query.at != at);
                agent.failover = Failover::default();
            }
            let is_troubled = is_new || !host.responds || host.has_sick_disk || host.is_disk_exhausted;
            if is_troubled && facts.servers(&host.datacenter).any(|server| server == at) {
                self.troubles.push(now());
            }
        }
    }

    fn ask(&mut self) {
        for (at, agent) in self.agents.iter().enumerate() {
            if !agent.is_ready || !self.model.facts().hosts[at].responds {
                continue;
            }
            for (subject, packet) in &self.packets {
                let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
                socket.send_to(packet, (agent.place.api.0, 8600).into()).unwrap();
                self.queries.push(Query {
                    at,
                    subject: subject.clone(),
                    socket,
                    deadline: now() + QUERY_TIMEOUT,
                });
            }
        }
    }

    /// Judges the responses that have arrived, and the queries whose time is over.
    fn receive(&mut self) {
        let mut packet = [0; 1500];
        for query in std::mem::take(&mut self.queries) {
            let Query { at, subject, socket, deadline } = &query;
            let answer = socket
                .try_recv(&mut packet)
                .map(|length| Answer::of(&Message::from_vec(&packet[..length]).unwrap()));
            if answer.is_none() && now() < *deadline {
                self.queries.push(query);
                continue;
            }
            self.judge(*at, subject, answer);
        }
    }

    fn judge(&mut self, at: usize, subject: &Subject, answer: Option<Answer>) {
        let Agent { place, solo_host, failover, .. } = &mut self.agents[at];
        match subject {
            Subject::Instances(name) => {
                if let Err(violation) = self.model.judge(at, name, answer.as_ref()) {
                    panic!(
                        "the answer of {} for {} breaks a rule, {violation:?}: {answer:?}",
                        place.name,
                        name.text()
                    );
                }
                if name.only_host.is_some() {
                    failover.follow(name.datacenter == place.datacenter, answer);
                }
            }
            Subject::Failover => {
                let host = solo_host.expect("each datacenter has an instance");
                if let Err(error) = failover.judge(now(), &self.model, at, host, answer.as_ref()) {
                    panic!("{} breaks the failover rule: {error}", place.name);
                }
            }
        }
    }

    /// Returns the agents whose status must not be green now.
    fn due_statuses(&mut self) -> Vec<usize> {
        let mut due = Vec::new();
        for (at, agent) in self.agents.iter_mut().enumerate() {
            if agent.status_due <= now() && self.model.long_wrong_answer(at).is_some() {
                agent.status_due = now() + STATUS_INTERVAL;
                due.push(at);
            }
        }
        due
    }
}

fn program(place: &Place) -> Arc<Program> {
    place.machine.agent.lock().unwrap().clone().expect("the host has had an agent")
}

/// Returns whether an error allows an agent to exit.
fn may_exit(error: &str, has_older_data: bool) -> bool {
    let cannot_start = error.contains("Error starting agent") && error.contains("Too many open files");
    Exception::ExitAfterFailedSync.excuses(error.contains("Input/output error"))
        || Exception::NoDescriptors.excuses(cannot_start)
        || Exception::HasOlderData.excuses(has_older_data && error.contains("the log lacks entries"))
}

//! Decides which server creates the datacenter, and with which others, so that there is only one.
//!
//! Runs on each server that has no data. The server with the smallest node ID asks the others of its group to
//! follow it. It creates the datacenter when all have promised. Read replicas are left out, unless they are set to
//! create a datacenter, too.
//!
//! ```text
//!            group is complete, and              all promised
//!            this server is its first
//!  Waiting ───────────────────────────> Asking ───────────────> Created
//!   │   ^ <──────────────────────────────┘
//!   │   │     refusal or timeout
//!   │   └──────────────────────────────── the first server says that it gave up, or it left the pool
//!   └───────────────────────────────────> Following ──────────> has data
//!            promised to the first server           entries from the group
//! ```
//!
//! Partitions, delays and restarts never lead to a second datacenter, with two exceptions:
//! - At least `2 * bootstrap_expect` servers exist, and two groups of them were never in contact.
//! - A server restarts between its promise and the first data from its group, and so forgets the promise. Then it
//!   finds neither the first server of the group nor a member that knows it.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use uuid::Uuid;

use crate::servers::member::{ServerMember, ServerMembers};
use lictor_gossip::Status;

/// The creation of a datacenter, as seen by a server without data.
pub struct Bootstrap {
    node_id: Uuid,
    raft_id: u64,
    servers: ServerMembers,
    /// Whether this server still tries to contact the agents in `retry_join` for the first time.
    is_joining: bool,
    /// The last answer of each other server.
    answers: HashMap<Uuid, Answer>,
    state: State,
    next_attempt: Instant,
    next_poll: Instant,
    next_notice: Instant,
}

pub enum Event {
    /// The servers in the gossip pool, this one included, or `is_joining` may have changed.
    Members { servers: ServerMembers, is_joining: bool },
    /// Answer to [`Action::Describe`]. `sent` is the time at which that action was returned.
    Described { server: Uuid, sent: Instant, has_data: bool },
    /// Answer to [`Action::AskToFollow`]: the Raft ID of the server if it promised, otherwise `None`. `sent` is the
    /// time at which that action was returned.
    Promised { server: Uuid, sent: Instant, raft_id: Option<u64> },
    /// The time of [`Bootstrap::next_timer`] has come.
    Timer,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Ask this server whether it has data.
    Describe(Uuid),
    /// Ask this server to call [`Bootstrap::promise`] with this group.
    AskToFollow { server: Uuid, group: Vec<Uuid> },
    /// Initialize Raft with these servers, by Raft ID. This is the last action.
    Initialize(BTreeMap<u64, (Uuid, ServerMember)>),
    /// Log why there is no datacenter yet.
    Notice(String),
}

#[derive(Clone, Copy)]
struct Answer {
    /// When the request was sent.
    sent: Instant,
    has_data: bool,
}

/// Groups are lists of node IDs, with the server that creates the datacenter first.
#[derive(Debug, PartialEq)]
enum State {
    Waiting,
    Asking { group: Vec<Uuid>, since: Instant, raft_ids: BTreeMap<u64, Uuid> },
    Following { group: Vec<Uuid>, since: Instant },
    Created,
}

/// Interval between two requests to the same server, and between two attempts to create the datacenter.
const INTERVAL: Duration = Duration::from_secs(1);
/// Age at which the answer of a server that is alive does not count any more.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(5);
/// Time limit for all promises of an attempt. After that, the attempt has failed.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_NOTICE: Duration = Duration::from_secs(5);
const NOTICE_INTERVAL: Duration = Duration::from_secs(60);

impl Bootstrap {
    pub fn new(node_id: Uuid, raft_id: u64, now: Instant) -> Self {
        Bootstrap {
            node_id,
            raft_id,
            servers: ServerMembers::new(),
            is_joining: true,
            answers: HashMap::new(),
            state: State::Waiting,
            next_attempt: now,
            next_poll: now,
            next_notice: now + FIRST_NOTICE,
        }
    }

    pub fn next(&mut self, event: Event, now: Instant) -> Vec<Action> {
        match event {
            Event::Members { servers, is_joining } => self.update_members(servers, is_joining, now),
            Event::Described { server, sent, has_data } => {
                self.answers.insert(server, Answer { sent, has_data });
            }
            Event::Promised { server, sent, raft_id } => self.count_promise(server, sent, raft_id, now),
            Event::Timer => {}
        }
        self.end_state(now);
        let mut actions = self.poll(now);
        actions.extend(self.start_attempt(now));
        actions.extend(self.initialize(now));
        actions.extend(self.notice(now));
        actions
    }

    /// Returns when [`Event::Timer`] is due.
    pub fn next_timer(&self) -> Instant {
        self.next_poll
    }

    /// Returns whether this server promises to create a datacenter only with `group`, whose first server asks for it.
    /// Call it only while this server has no data.
    pub fn promise(&mut self, group: &[Uuid], now: Instant) -> bool {
        let Some(first) = group.first() else { return false };
        let is_free = match &self.state {
            State::Waiting => true,
            State::Following { group, .. } => group.first() == Some(first),
            State::Asking { .. } | State::Created => false,
        };
        let agrees = is_free && self.group(*first, now).is_ok_and(|own| own == group);
        if agrees {
            self.state = State::Following { group: group.to_vec(), since: now };
        }
        agrees
    }

    /// Returns whether this server is creating a datacenter. Then it must answer to other servers that it has data.
    pub fn is_creating(&self) -> bool {
        matches!(self.state, State::Asking { .. } | State::Created)
    }

    /// Returns whether this server may accept votes and entries of `sender` while it has no data. After a promise, it
    /// accepts only those of its group.
    pub fn accepts(&self, sender: Uuid) -> bool {
        match &self.state {
            State::Waiting | State::Created => true,
            State::Asking { .. } => false,
            State::Following { group, .. } => group.contains(&sender),
        }
    }

    fn update_members(&mut self, servers: ServerMembers, is_joining: bool, now: Instant) {
        if self.servers != servers {
            (self.next_poll, self.next_attempt) = (now, now);
            self.answers.retain(|server, _| servers.contains_key(server));
        }
        (self.servers, self.is_joining) = (servers, is_joining);
    }

    fn count_promise(&mut self, server: Uuid, sent: Instant, raft_id: Option<u64>, now: Instant) {
        let State::Asking { since, raft_ids, .. } = &mut self.state else { return };
        match raft_id {
            _ if *since != sent => {}
            Some(raft_id) => drop(raft_ids.insert(raft_id, server)),
            None => self.give_up(now),
        }
    }

    fn give_up(&mut self, now: Instant) {
        (self.state, self.next_attempt) = (State::Waiting, now + INTERVAL);
    }

    /// Ends an attempt that takes too long, or a promise to a server that has given up or left.
    fn end_state(&mut self, now: Instant) {
        match &self.state {
            State::Asking { since, .. } if now >= *since + ATTEMPT_TIMEOUT => self.give_up(now),
            State::Following { group, since } => {
                let has_left = |server: &ServerMember| server.status == Status::Left;
                let gave_up = |answer: &Answer| answer.sent > *since && !answer.has_data;
                if self.servers.get(&group[0]).is_none_or(has_left)
                    || self.answers.get(&group[0]).is_some_and(gave_up)
                {
                    self.state = State::Waiting;
                }
            }
            _ => {}
        }
    }

    /// Asks the other servers whether they have data.
    fn poll(&mut self, now: Instant) -> Vec<Action> {
        if now < self.next_poll || self.state == State::Created {
            return Vec::new();
        }
        self.next_poll = now + INTERVAL;
        let others =
            self.servers.iter().filter(|(id, server)| **id != self.node_id && server.status.is_present());
        others.map(|(id, _)| Action::Describe(*id)).collect()
    }

    fn start_attempt(&mut self, now: Instant) -> Vec<Action> {
        if self.state != State::Waiting || self.is_joining || now < self.next_attempt {
            return Vec::new();
        }
        let Ok(group) = self.group(self.node_id, now) else { return Vec::new() };
        if group[0] != self.node_id {
            return Vec::new();
        }
        let raft_ids = [(self.raft_id, self.node_id)].into();
        self.state = State::Asking { group: group.clone(), since: now, raft_ids };
        group[1..]
            .iter()
            .map(|server| Action::AskToFollow { server: *server, group: group.clone() })
            .collect()
    }

    /// Returns [`Action::Initialize`] if all servers of the group have promised, and it is still the right group.
    fn initialize(&mut self, now: Instant) -> Option<Action> {
        let State::Asking { group, raft_ids, .. } = &self.state else { return None };
        if raft_ids.len() < group.len() || self.group(self.node_id, now).as_ref() != Ok(group) {
            return None;
        }
        let server = |(raft_id, id): (&u64, &Uuid)| (*raft_id, (*id, self.servers[id].clone()));
        let servers = raft_ids.iter().map(server).collect();
        self.state = State::Created;
        Some(Action::Initialize(servers))
    }

    /// Returns the servers that create the datacenter together, or the reason why they cannot yet. `asker` is the
    /// server that wants to create it, so it has no data.
    fn group(&self, asker: Uuid, now: Instant) -> Result<Vec<Uuid>, String> {
        let known = self.servers.iter().filter(|(_, server)| server.status != Status::Left);
        let others = known.clone().filter(|(id, _)| **id != self.node_id && **id != asker);
        let has_data = |id| self.answers.get(id).is_some_and(|answer| answer.has_data);
        if let Some((_, server)) = others.clone().find(|(id, _)| has_data(id)) {
            return Err(match server.status {
                Status::Failed => failed(server),
                _ if server.is_read_replica => format!(
                    "the read replica {} has data: waiting until its leader adds this server; if all voters are lost, stop it and empty its data directory",
                    server.name
                ),
                _ => format!("{} has data: waiting until its leader adds this server", server.name),
            });
        }
        let founders = self.founders();
        let alive = founders.iter().copied();
        let mut candidates = alive.clone().filter(|(_, server)| server.bootstrap_expect > 0);
        let Some((first_id, first)) = candidates.next() else {
            return Err("no server has data or may create the datacenter: run `lictor join` with a running server, or for a new datacenter set bootstrap_expect".into());
        };
        let expected = first.bootstrap_expect;
        if let Some((_, other)) = candidates.find(|(_, server)| server.bootstrap_expect != expected) {
            return Err(format!(
                "{} has bootstrap_expect = {expected}, but {} has {}: set the same value on all servers",
                first.name, other.name, other.bootstrap_expect
            ));
        }
        for (id, server) in others {
            let answer = self.answers.get(id);
            if server.status == Status::Failed {
                // It cannot have created a datacenter since its answer, because any two groups have a common server.
                if answer.is_none() || known.clone().count() >= 2 * expected {
                    return Err(failed(server));
                }
            } else if answer.is_none_or(|answer| now > answer.sent + ANSWER_AGE_MAX) {
                let ServerMember { name, address, .. } = server;
                return Err(format!("{name} does not answer at {address}, but may have data"));
            }
        }
        let missing = expected.saturating_sub(alive.clone().count());
        if missing > 0 {
            let names: Vec<&str> = alive.map(|(_, server)| &*server.name).collect();
            let names = names.join(", ");
            return Err(format!(
                "{missing} of {expected} servers (bootstrap_expect) are missing; found: {names}"
            ));
        }
        let followers = alive.map(|(id, _)| *id).filter(|id| id != first_id).take(expected - 1);
        Ok([*first_id].into_iter().chain(followers).collect())
    }

    /// Returns the living servers that count towards `bootstrap_expect`, in the order in which they get a vote.
    ///
    /// Earlier versions ignored `read_replica`, and their configurations must still create a datacenter. So a read replica
    /// counts after the other servers if it has `bootstrap_expect` itself, or if only read replicas have it.
    fn founders(&self) -> Vec<(&Uuid, &ServerMember)> {
        let mut alive = Vec::from_iter(self.servers.iter().filter(|(_, it)| it.status == Status::Alive));
        alive.sort_by_key(|(_, server)| server.is_read_replica);
        let first = alive.iter().find(|(_, server)| server.bootstrap_expect > 0);
        let all_count = first.is_some_and(|(_, first)| first.is_read_replica);
        alive.retain(|(_, server)| all_count || !server.is_read_replica || server.bootstrap_expect > 0);
        alive
    }

    /// Returns the numbers of expected and of living servers, if too few are present and none of them has data.
    pub fn missing_servers(&self) -> Option<(usize, usize)> {
        let expected = self.servers.get(&self.node_id)?.bootstrap_expect;
        let found = self.founders().len();
        (found < expected && self.answers.values().all(|answer| !answer.has_data))
            .then_some((expected, found))
    }

    /// Returns once a minute why there is no datacenter.
    fn notice(&mut self, now: Instant) -> Option<Action> {
        if now < self.next_notice || self.state == State::Created {
            return None;
        }
        self.next_notice = now + NOTICE_INTERVAL;
        let name = |id| self.servers.get(id).map_or("another server", |server| &*server.name);
        let reason = match &self.state {
            State::Following { group, .. } => match self.servers.get(&group[0]) {
                Some(server) if server.status == Status::Failed => failed(server),
                _ => format!("waiting until {} has created it", name(&group[0])),
            },
            _ if self.is_joining => "no agent in retry_join has answered yet".into(),
            _ => match self.group(self.node_id, now) {
                Ok(group) if group[0] != self.node_id => {
                    format!("waiting until {} creates it", name(&group[0]))
                }
                Ok(group) => {
                    let names: Vec<&str> = group[1..].iter().map(name).collect();
                    format!("not all of these servers have agreed yet: {}", names.join(", "))
                }
                Err(reason) => reason,
            },
        };
        Some(Action::Notice(format!("this server has no datacenter yet: {reason}")))
    }
}

fn failed(server: &ServerMember) -> String {
    let name = &server.name;
    format!(
        "{name} has failed, but may have data: start it again, or run `lictor force-leave {name}` if it is lost"
    )
}

#[cfg(test)]
mod tests;

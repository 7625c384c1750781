//! Decides which servers belong to the Raft configuration and which of them vote. Runs on the leader.
//!
//! ```text
//! alive in gossip ──> learner ──> voter ──> removed
//!                       healthy for          left, replaced, or dead for
//!                       the stabilization time
//! ```
//!
//! A read replica stays a learner. A dead invited server stays a voter if fewer than three would remain.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use uuid::Uuid;

use crate::{
    server::{
        poll::{ANSWER_AGE_MAX, POLL_INTERVAL},
        quorum::{Exit, Voter, may_go},
    },
    servers::member::{ServerMember, ServerMembers},
};
use lictor_catalog::{Autopilot, COMMAND_VERSION, PREVIOUS_COMMAND_VERSION, Text};
use lictor_gossip::Status;

/// The health of all servers, and what follows from it.
pub struct Voters {
    raft_id: u64,
    node_id: Uuid,
    /// The last answer of each other server, by node ID.
    answers: HashMap<Uuid, Answer>,
    health: BTreeMap<u64, Health>,
    /// Time of the last poll that each server has answered, by Raft ID.
    answered: HashMap<u64, Instant>,
    /// Servers that were alive at the last poll.
    seen: HashSet<Uuid>,
    /// Time of the last poll, and the last index in the leader's log at that time.
    polled: (Instant, u64),
    next_poll: Instant,
    next_notice: Instant,
}

/// What a decision depends on, apart from the answers of the servers.
pub struct Input<'a> {
    pub members: &'a ServerMembers,
    /// The Raft configuration.
    pub servers: &'a [Server],
    /// The Raft IDs of the other servers that answer heartbeats. Polls notice a failure later, and skip servers that have left.
    pub answering: Vec<u64>,
    /// The Raft IDs of the invited servers, which are expected to return after a failure.
    pub invited: Vec<u64>,
    pub autopilot: &'a Autopilot,
    pub datacenter_id: Uuid,
    /// Term and index of the last entry in the leader's log.
    pub last_log: (u64, u64),
    /// Whether the disk of the leader is almost full.
    pub is_disk_full: bool,
    /// The command version that a server needs for the data in the catalog.
    pub required_version: u32,
    /// Interval at which the leader sends heartbeats.
    pub heartbeat: Duration,
}

/// A server in the Raft configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Server {
    pub id: u64,
    pub node_id: Uuid,
    pub name: Text,
    pub address: SocketAddr,
    pub votes: bool,
    /// The newest command version that it understands. `None` if no leader has stored it yet.
    pub command_version: Option<u32>,
}

/// A server's answer to [`Action::Describe`].
#[derive(Clone, Debug, PartialEq)]
pub struct Description {
    pub raft_id: u64,
    pub datacenter_id: Option<Uuid>,
    /// Term and index of the last entry in its log. Both are 0 if the log is empty.
    pub last_log: (u64, u64),
    /// Time since it last heard from the leader. `None` if it never did.
    pub last_contact: Option<Duration>,
    /// The newest command version that it understands.
    pub command_version: u32,
    /// Whether its disk is almost full, so that it rejects log entries.
    pub is_disk_full: bool,
    pub has_expired_certificate: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Ask this server to describe itself, and pass the answer to [`Voters::described`].
    Describe { node_id: Uuid, address: SocketAddr },
    /// Add this server without a vote.
    AddLearner(Server),
    /// Give this server a vote.
    Promote(u64),
    /// Remove this server from the Raft configuration. `failed` is its name if it is a failed member of the gossip
    /// pool. It must then be removed from the pool, too.
    Remove { id: u64, failed: Option<Text> },
    /// Store the new name, node ID, address and command version of a server.
    Update(Server),
    /// Log this warning.
    Notice(String),
}

/// The health of a server in the Raft configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Health {
    /// Why the server is not healthy. `None` if it is.
    pub fault: Option<Fault>,
    /// When [`Health::is_healthy`] last changed, or when this leadership began.
    pub stable_since: Instant,
    /// Time since it last heard from the leader. `None` if it does not answer.
    pub last_contact: Option<Duration>,
    /// Term and index of the last entry in its log. Both are 0 if it does not answer.
    pub last_log: (u64, u64),
    /// Whether it has reported this. The leader does not report it to itself.
    pub has_expired_certificate: bool,
    /// Time at which its answer becomes too old. `None` for the leader, and if it does not answer.
    valid_until: Option<Instant>,
}

/// Why a server is not healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It does not answer the leader.
    Silent,
    DiskFull,
    /// It is not alive in the gossip pool.
    NotInGossip,
    /// The heartbeats of the leader reach it late, or not at all.
    NoContact,
    /// Its log lacks too many entries.
    Lags,
    /// It has no vote, and has not received anything yet.
    Joining,
}

impl Health {
    /// Returns whether the server is alive, hears from the leader, has an up-to-date log, and can store more.
    pub fn is_healthy(&self) -> bool {
        self.fault.is_none()
    }

    /// Returns the health at a later time. No server is asked while a change of the Raft configuration is in progress.
    pub fn at(&self, now: Instant) -> Health {
        let Some(until) = self.valid_until.filter(|until| now > *until) else { return self.clone() };
        let stable_since = if self.is_healthy() { until } else { self.stable_since };
        Health { fault: Some(Fault::Silent), stable_since, last_contact: None, ..self.clone() }
    }
}

struct Answer {
    sent: Instant,
    description: Description,
    /// Number of entries that were missing in its log when it was asked.
    missing_entries: u64,
}

const NOTICE_INTERVAL: Duration = Duration::from_secs(60);

impl Voters {
    /// Creates the state for a new leadership of the server with these IDs.
    pub fn new(raft_id: u64, node_id: Uuid, now: Instant) -> Self {
        Voters {
            raft_id,
            node_id,
            answers: HashMap::new(),
            health: BTreeMap::new(),
            answered: HashMap::new(),
            seen: HashSet::new(),
            polled: (now, 0),
            next_poll: now,
            next_notice: now,
        }
    }

    /// Stores the answer of a server. `sent` is the time at which [`Action::Describe`] was returned. Late answers are
    /// ignored.
    pub fn described(&mut self, node_id: Uuid, sent: Instant, description: Description) {
        let (polled, last_index) = self.polled;
        if sent == polled {
            self.answered.insert(description.raft_id, sent);
            let missing_entries = last_index.saturating_sub(description.last_log.1);
            self.answers.insert(node_id, Answer { sent, description, missing_entries });
        }
    }

    /// Discards the earlier answer of a server, because the request that was sent at `sent` has failed.
    pub fn not_described(&mut self, node_id: Uuid, sent: Instant) {
        self.answers.retain(|id, answer| *id != node_id || answer.sent > sent);
    }

    /// Returns what to do now, with at most one change to the Raft configuration. Call it after each answer, when the
    /// input has changed, and at [`Voters::next_timer`], but not while a change is in progress.
    pub fn next(&mut self, input: &Input, now: Instant) -> Vec<Action> {
        self.answers.retain(|_, answer| now <= answer.sent + ANSWER_AGE_MAX);
        self.answered.retain(|id, _| input.servers.iter().any(|server| server.id == *id));
        self.update_health(input, now);
        let mut actions = self.poll(input, now);
        actions.extend(self.notices(input, now));
        actions.extend(self.change(input, now));
        actions
    }

    pub fn next_timer(&self) -> Instant {
        self.next_poll
    }

    /// Returns the health of all servers in the Raft configuration, by Raft ID.
    pub fn health(&self) -> &BTreeMap<u64, Health> {
        &self.health
    }

    fn update_health(&mut self, input: &Input, now: Instant) {
        let health = input.servers.iter().map(|server| {
            let mut health = Health {
                fault: Some(Fault::Silent),
                stable_since: now,
                last_contact: None,
                last_log: (0, 0),
                has_expired_certificate: false,
                valid_until: None,
            };
            if server.id == self.raft_id {
                health.fault = input.is_disk_full.then_some(Fault::DiskFull);
                (health.last_contact, health.last_log) = (Some(Duration::ZERO), input.last_log);
            } else if let Some((node_id, answer)) = self.answer(server) {
                health.fault = fault(input, server, node_id, answer);
                (health.last_contact, health.last_log) =
                    (answer.description.last_contact, answer.description.last_log);
                health.has_expired_certificate = answer.description.has_expired_certificate;
                health.valid_until = Some(answer.sent + ANSWER_AGE_MAX);
            }
            let former =
                self.health.get(&server.id).filter(|former| former.is_healthy() == health.is_healthy());
            health.stable_since = former.map_or(now, |former| former.stable_since);
            (server.id, health)
        });
        self.health = health.collect();
    }

    /// Returns the answer of the process that has the Raft ID of this server, and its node ID.
    fn answer(&self, server: &Server) -> Option<(Uuid, &Answer)> {
        let is_it = |(_, answer): &(&Uuid, &Answer)| answer.description.raft_id == server.id;
        let own = self.answers.get_key_value(&server.node_id).filter(is_it);
        let (node_id, answer) = own.or_else(|| self.answers.iter().find(is_it))?;
        Some((*node_id, answer))
    }

    /// Asks all servers that may be running, also if gossip cannot reach them: at an interval, and when a server joins.
    fn poll(&mut self, input: &Input, now: Instant) -> Vec<Action> {
        let alive = input.members.iter().filter(|(_, member)| member.status == Status::Alive);
        let alive: HashSet<Uuid> = alive.map(|(node_id, _)| *node_id).collect();
        if now < self.next_poll && alive.is_subset(&self.seen) {
            return Vec::new();
        }
        self.seen = alive;
        (self.polled, self.next_poll) = ((now, input.last_log.1), now + POLL_INTERVAL);
        let members = input.members.iter().filter(|(_, member)| member.status != Status::Left);
        let members = members.map(|(node_id, member)| (*node_id, member.address));
        let unknown = input.servers.iter().filter(|server| !input.members.contains_key(&server.node_id));
        let all = members.chain(unknown.map(|server| (server.node_id, server.address)));
        all.filter(|(node_id, _)| *node_id != self.node_id)
            .map(|(node_id, address)| Action::Describe { node_id, address })
            .collect()
    }

    /// Returns warnings about servers that cannot be added, once a minute.
    fn notices(&mut self, input: &Input, now: Instant) -> Vec<Action> {
        if now < self.next_notice {
            return Vec::new();
        }
        let notice = |(node_id, description)| {
            let (ServerMember { name, address, .. }, obstacle) =
                (input.members.get(&node_id)?, obstacle(input, description)?);
            Some(Action::Notice(format!("{name} at {address} is not added, because {obstacle}")))
        };
        let notices: Vec<Action> = self.joining(input).filter_map(notice).collect();
        if !notices.is_empty() {
            self.next_notice = now + NOTICE_INTERVAL;
        }
        notices
    }

    /// Returns the next change to the Raft configuration.
    fn change(&self, input: &Input, now: Instant) -> Option<Action> {
        let has_left = |server: &&Server| status(input, server) == Some(Status::Left);
        let voters = input.servers.iter().filter(|server| server.votes);
        let responds = |id| id == self.raft_id || input.answering.contains(&id);
        for server in self.others(input).filter(has_left) {
            let voter =
                |voter: &Server| Voter { is_going: voter.id == server.id, responds: responds(voter.id) };
            if may_go(&Vec::from_iter(voters.clone().map(voter)), Exit::Leaves).is_ok() {
                return Some(Action::Remove { id: server.id, failed: None });
            }
        }
        let responding = voters.clone().filter(|server| self.responds(server)).count();
        if 2 * responding <= voters.count() {
            // No majority could confirm a change.
            return None;
        }
        self.remove_replaced(input)
            .or_else(|| self.remove_dead(input, now))
            .or_else(|| self.update(input))
            .or_else(|| self.add(input))
            .or_else(|| self.promote(input, now))
    }

    fn others<'a>(&self, input: &Input<'a>) -> impl Iterator<Item = &'a Server> {
        let own = self.raft_id;
        input.servers.iter().filter(move |server| server.id != own)
    }

    fn responds(&self, server: &Server) -> bool {
        server.id == self.raft_id || self.answer(server).is_some()
    }

    /// Returns whether a server has been healthy for the stabilization time.
    fn is_stable(&self, input: &Input, server: &Server, now: Instant) -> bool {
        let time = duration(input.autopilot.server_stabilization_nanos);
        let health = self.health.get(&server.id).filter(|health| health.is_healthy());
        health.is_some_and(|health| now >= health.stable_since + time)
    }

    /// Returns whether a server has answered no poll for the stabilization time.
    fn is_silent(&self, input: &Input, server: &Server, now: Instant) -> bool {
        let Some(health) = self.health.get(&server.id).filter(|_| !self.responds(server)) else {
            return false;
        };
        let since = self.answered.get(&server.id).map_or(health.stable_since, |last| *last + POLL_INTERVAL);
        now >= since + duration(input.autopilot.server_stabilization_nanos)
    }

    /// Removes a server whose node has a new Raft ID, because it has lost its data.
    fn remove_replaced(&self, input: &Input) -> Option<Action> {
        let is_replaced =
            |server: &&Server| !self.responds(server) && self.answers.contains_key(&server.node_id);
        let server = self.others(input).find(is_replaced)?;
        Some(Action::Remove { id: server.id, failed: None })
    }

    /// Removes one dead server. Servers that gossip does not know come first, and in each group those without a vote.
    fn remove_dead(&self, input: &Input, now: Instant) -> Option<Action> {
        let is_dead = |server: &&Server| {
            matches!(status(input, server), None | Some(Status::Failed)) && self.is_silent(input, server, now)
        };
        let is_removable = |server: &&Server| {
            let voter =
                |voter: &Server| Voter { is_going: voter.id == server.id, responds: self.responds(voter) };
            let voters = Vec::from_iter(input.servers.iter().filter(|server| server.votes).map(voter));
            let exit = if input.invited.contains(&server.id) { Exit::Fails } else { Exit::Leaves };
            let keeps_min_quorum = !server.votes || voters.len() as u64 > input.autopilot.min_quorum;
            keeps_min_quorum && may_go(&voters, exit).is_ok()
        };
        let dead = self.others(input).filter(is_dead).filter(is_removable);
        let server = dead.min_by_key(|server| (status(input, server).is_some(), server.votes))?;
        let failed = status(input, server).map(|_| server.name.clone());
        input.autopilot.cleanup_dead_servers.then_some(Action::Remove { id: server.id, failed })
    }

    fn promote(&self, input: &Input, now: Instant) -> Option<Action> {
        let is_ready = |server: &&Server| {
            !server.votes
                && status(input, server) == Some(Status::Alive)
                && may_vote(input, server)
                // A server that refuses this leader looks healthy while it follows another one in the same term.
                && input.answering.contains(&server.id)
                && self.is_stable(input, server, now)
        };
        // A leader that was elected during its own removal has lost its vote.
        let own = input.servers.iter().find(|server| server.id == self.raft_id && !server.votes);
        own.or_else(|| self.others(input).find(is_ready)).map(|server| Action::Promote(server.id))
    }

    /// Returns a server whose name, node ID, address or command version has changed.
    fn update(&self, input: &Input) -> Option<Action> {
        input.servers.iter().find_map(|server| {
            let (node_id, version) = match server.id == self.raft_id {
                true => (self.node_id, COMMAND_VERSION),
                false => self.answer(server).map(|(id, answer)| (id, answer.description.command_version))?,
            };
            let current = current(input, server.id, node_id, server.votes, version)?;
            (current != *server).then_some(Action::Update(current))
        })
    }

    fn add(&self, input: &Input) -> Option<Action> {
        let mut joining =
            self.joining(input).filter(|(_, description)| obstacle(input, description).is_none());
        let (node_id, description) = joining.next()?;
        current(input, description.raft_id, node_id, false, description.command_version)
            .map(Action::AddLearner)
    }

    /// Returns the servers that are alive and not in the Raft configuration, by node ID.
    fn joining(&self, input: &Input) -> impl Iterator<Item = (Uuid, &Description)> {
        let alive = input.members.iter().filter(|(_, member)| member.status == Status::Alive);
        let answers =
            alive.filter_map(|(node_id, _)| Some((*node_id, &self.answers.get(node_id)?.description)));
        answers.filter(|(node_id, description)| {
            let is_it = |server: &Server| server.id == description.raft_id || server.node_id == *node_id;
            !input.servers.iter().any(is_it)
        })
    }
}

fn status(input: &Input, server: &Server) -> Option<Status> {
    input.members.get(&server.node_id).map(|member| member.status)
}

/// Returns whether a server may get a vote. A read replica may only while the voters are fewer than its own
/// `bootstrap_expect`. Otherwise a voter that has this setting would lose its vote with a long restart.
fn may_vote(input: &Input, server: &Server) -> bool {
    let replica = input.members.get(&server.node_id).filter(|member| member.is_read_replica);
    replica.is_none_or(|member| input.servers.iter().filter(|it| it.votes).count() < member.bootstrap_expect)
}

/// Returns a server with the name and address that gossip reports.
fn current(input: &Input, id: u64, node_id: Uuid, votes: bool, version: u32) -> Option<Server> {
    let member = input.members.get(&node_id)?;
    Some(Server {
        id,
        node_id,
        name: member.name.clone(),
        address: member.address,
        votes,
        command_version: Some(version),
    })
}

/// Returns why a server that has answered is not healthy.
fn fault(input: &Input, server: &Server, node_id: Uuid, answer: &Answer) -> Option<Fault> {
    let Description { last_contact, last_log, is_disk_full, .. } = answer.description;
    // The threshold counts from the time at which the next heartbeat is due.
    let threshold = input.heartbeat + duration(input.autopilot.last_contact_threshold_nanos);
    let lags = last_log.0 != input.last_log.0 || answer.missing_entries > input.autopilot.max_trailing_logs;
    let faults = [
        (is_disk_full, Fault::DiskFull),
        (input.members.get(&node_id).is_none_or(|member| !member.status.is_present()), Fault::NotInGossip),
        (!server.votes && last_log == (0, 0), Fault::Joining),
        (last_contact.is_none_or(|last_contact| last_contact > threshold), Fault::NoContact),
        (lags, Fault::Lags),
    ];
    faults.into_iter().find_map(|(is_found, fault)| is_found.then_some(fault))
}

fn duration(nanos: i64) -> Duration {
    Duration::from_nanos(nanos.max(0) as u64)
}

/// Returns why a server cannot be added, and what the operator can do about it.
fn obstacle(input: &Input, description: &Description) -> Option<String> {
    if is_foreign(input, description) {
        let (other, own) = (description.datacenter_id, input.datacenter_id);
        let other = other.map_or("unknown".into(), |id| id.to_string());
        return Some(format!(
            "it has the data of another datacenter (its ID is {other}, here {own}); to add it, stop it and delete its data directory"
        ));
    }
    let is_too_old = description.command_version < input.required_version.max(PREVIOUS_COMMAND_VERSION);
    is_too_old.then(|| "its version of lictor is too old for this datacenter; to add it, upgrade it".into())
}

/// Returns whether a server has the data of another datacenter. A log with only its first entry, at index 0, contains
/// no data.
fn is_foreign(input: &Input, description: &Description) -> bool {
    match description.datacenter_id {
        Some(id) => id != input.datacenter_id,
        None => description.last_log.1 > 0,
    }
}

#[cfg(test)]
mod tests;

//! Decides which commands make the catalog match the gossip members. It stores the latest members and the
//! names whose rows must be compared, not a queue of events. This file does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use imbl::ordmap::DiffItem;

use super::{
    lost_servers::is_lost,
    mass_failure::{Census, MassFailure, MassFailureDetector, StatusChanges},
    member::Member,
    reconcile::{
        FailureConfidence, awaits_boot, is_expected, is_healthy, is_server, reap, reconcile, reconcile_own,
        serf_health, unknown,
    },
};
use lictor_catalog::{Catalog, Command, HealthReport, Key, NodeEntry, fold};
use lictor_gossip::{self as gossip, Members, PingOutcome};
use lictor_io::health_timers::{
    DOUBT_DELAY, REMOVE_AGAIN_AFTER, REPORT_DELAY, UNKNOWN_CRITICAL_AFTER, UNKNOWN_REMOVED_AFTER,
};

/// Suspicion settings of the gossip pool. They define which failures happen at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspicion {
    pub multiplier: u32,
    pub probe_interval: Duration,
}

#[derive(Debug)]
pub struct MemberReconciler {
    own: Member,
    own_key: Key,
    members: Members,
    /// Members whose rows must be compared with the catalog, and how many commands were returned for each
    /// since then.
    pending: BTreeMap<Key, u8>,
    /// The members that are not simply alive.
    states: BTreeMap<Key, State>,
    /// The time at which a new leader compares the living members once more.
    second_comparison: Option<Instant>,
    detector: MassFailureDetector,
    suspicion: Suspicion,
    seed: u64,
}

/// What the leader remembers of a member, besides its status in gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Failed,
    Left,
    /// It had already failed or left when this server became the leader, although the catalog has it as healthy.
    Doubted {
        until: Instant,
        has_left: bool,
    },
    /// It has left, but its node is registered again.
    Registered {
        until: Instant,
    },
    /// It is alive again, and reports health by gossip. It stays failed in the catalog until that is written.
    Reporting {
        until: Instant,
    },
    /// The catalog has the node of an agent that gossip does not know.
    Unknown {
        since: Instant,
    },
    /// Gossip has not known it for so long that it counts as failed.
    Missing {
        since: Instant,
    },
}

/// Event that must be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Failures that are unconfirmed, because there is evidence of a fault in the network. `first` is one of them.
    Unconfirmed { members: usize, first: Key },
    /// Failures that were unconfirmed and are confirmed now.
    Confirmed { members: usize, first: Key },
}

/// Maximum number of commands per member between two full comparisons: one frees the name, one removes old
/// data, one writes the new state.
const ATTEMPTS_MAX: u8 = 3;

impl Suspicion {
    /// Returns the longest time between two detected failures if all members fail at once. This is the time
    /// for a slow probe and a suspicion that no other member confirms. It is at least 10 seconds, because a
    /// busy host may be slow.
    pub fn longest(&self, members: usize) -> Duration {
        const LONGEST: u32 = 6;
        const SLOWEST: u32 = 8;
        const LEAST: Duration = Duration::from_secs(10);
        let scale = (members.max(1) as f64).log10().max(1.0);
        let suspicion = self.probe_interval.saturating_mul(self.multiplier.saturating_mul(LONGEST));
        suspicion.mul_f64(scale).saturating_add(self.probe_interval.saturating_mul(SLOWEST)).max(LEAST)
    }
}

impl State {
    /// Returns when this state ends by itself, and the next one.
    fn end(self) -> Option<(Instant, Option<State>)> {
        match self {
            State::Doubted { until, has_left: false } => Some((until, Some(State::Failed))),
            State::Doubted { until, has_left: true } | State::Registered { until } => {
                Some((until, Some(State::Left)))
            }
            State::Reporting { until } => Some((until, None)),
            State::Unknown { since } => {
                Some((since + UNKNOWN_CRITICAL_AFTER, Some(State::Missing { since })))
            }
            State::Failed | State::Left | State::Missing { .. } => None,
        }
    }

    fn has_failed(self) -> bool {
        matches!(self, State::Failed | State::Missing { .. } | State::Doubted { has_left: false, .. })
    }
}

impl MemberReconciler {
    /// Creates the state for this server, which always counts as alive. `seed` selects the members to ping.
    pub fn new(own: Member, detector: MassFailure, suspicion: Suspicion, seed: u64) -> MemberReconciler {
        let own_key: Key = fold(&own.name).into();
        MemberReconciler {
            own,
            pending: BTreeMap::from([(own_key.clone(), 0)]),
            own_key,
            members: Members::new(),
            states: BTreeMap::new(),
            second_comparison: None,
            detector: MassFailureDetector::new(detector, seed),
            suspicion,
            seed,
        }
    }

    /// Forgets everything about the members, because this leadership has ended.
    pub fn reset(&mut self) {
        *self = MemberReconciler::new(self.own.clone(), self.detector.settings(), self.suspicion, self.seed);
    }

    /// Sets the members that gossip knows when this server becomes the leader.
    pub fn take_over(&mut self, members: &Members, catalog: &Catalog, now: Instant) {
        self.follow(members, catalog, now);
        for (key, state) in &mut self.states {
            let is_gone = matches!(state, State::Failed | State::Left | State::Registered { .. });
            if is_gone && catalog.node(key).is_some_and(|entry| is_healthy(entry)) {
                *state = State::Doubted { until: now + DOUBT_DELAY, has_left: !state.has_failed() };
            }
        }
        // If this server leads again in the same term, a failure that it has proposed earlier may still be applied.
        self.second_comparison = Some(now + DOUBT_DELAY);
    }

    /// Updates the members from gossip.
    pub fn follow(&mut self, members: &Members, catalog: &Catalog, now: Instant) {
        let before = std::mem::replace(&mut self.members, members.clone());
        for item in before.diff(members) {
            match item {
                DiffItem::Add(key, member) | DiffItem::Update { new: (key, member), .. } => {
                    self.member_changed(key, member, catalog, now)
                }
                DiffItem::Remove(key, _) => self.set_state(key, None, catalog, now),
            }
        }
        for (key, state) in &mut self.states {
            let has_node = || catalog.node(key).is_some_and(|entry| !awaits_boot(catalog, entry));
            *state = match *state {
                State::Left if has_node() => State::Registered { until: now + REMOVE_AGAIN_AFTER },
                State::Registered { .. } if !has_node() => State::Left,
                unchanged => unchanged,
            };
        }
    }

    fn member_changed(&mut self, key: &Key, member: &gossip::Member, catalog: &Catalog, now: Instant) {
        let former = self.states.get(key).copied();
        let is_written_as_failed = catalog.node(key).is_some_and(|entry| !is_healthy(entry));
        let state = match (member.status, former) {
            _ if *key == self.own_key => None,
            // After a partition, the newer tags of a member can arrive before the news that it lives.
            (gossip::Status::Failed, Some(State::Doubted { has_left: false, .. })) => former,
            (gossip::Status::Failed, _) => Some(State::Failed),
            (gossip::Status::Left, _) => Some(State::Left),
            // The member may still fail or leave, which decides what to write.
            (gossip::Status::Leaving, _) => former.is_some_and(State::has_failed).then_some(State::Failed),
            _ if !is_written_as_failed || member.tag(HealthReport::TAG).is_none() => None,
            (_, Some(State::Reporting { .. })) => former,
            _ => Some(State::Reporting { until: now + REPORT_DELAY }),
        };
        self.set_state(key, state, catalog, now);
    }

    /// Changes the state of a member, and schedules its comparison with the catalog.
    fn set_state(&mut self, key: &Key, state: Option<State>, catalog: &Catalog, now: Instant) {
        self.pending.insert(key.clone(), 0);
        let former = match state {
            Some(state) => self.states.insert(key.clone(), state),
            None => self.states.remove(key),
        };
        if !state.is_some_and(State::has_failed) {
            self.detector.member_recovered(key);
        } else if !former.is_some_and(State::has_failed)
            && let Some(entry) = catalog.node(key).filter(|entry| is_healthy(entry))
        {
            self.detector.member_failed(key, !is_server(entry) || !has_clients(catalog), now);
        }
    }

    /// Schedules a comparison of all members, and of all nodes that belong to an agent.
    pub fn recheck_all(&mut self, catalog: &Catalog, now: Instant) {
        self.pending.insert(self.own_key.clone(), 0);
        let members = self.members.keys().cloned().collect::<Vec<_>>();
        self.pending.extend(members.into_iter().map(|key| (key, 0)));
        let unknown_agent = |entry: &NodeEntry, own: &Key, members: &Members| {
            let key = fold(&entry.node().name);
            let known = *key == **own || members.contains_key(&*key);
            (!known && serf_health(entry).is_some()).then(|| Key::from(key))
        };
        let unknown = catalog.nodes().filter_map(|entry| unknown_agent(entry, &self.own_key, &self.members));
        let unknown: BTreeSet<Key> = unknown.collect();
        let is_gone = |key: &Key, _: &mut State| !unknown.contains(key) && !self.members.contains_key(key);
        for (key, _) in self.states.extract_if(.., is_gone) {
            self.detector.member_recovered(&key);
        }
        for key in unknown {
            self.states.entry(key.clone()).or_insert(State::Unknown { since: now });
            self.pending.insert(key, 0);
        }
    }

    /// Ends the delays that have passed. Returns the members to ping over TCP, if a round of pings is due. Its outcome
    /// must be passed to [`MemberReconciler::pinged`].
    pub fn judge(&mut self, catalog: &Catalog, now: Instant) -> Option<Vec<Key>> {
        if self.second_comparison.take_if(|at| *at <= now).is_some() {
            let alive = self.members.iter().filter(|(_, member)| member.status == gossip::Status::Alive);
            self.pending.extend(alive.map(|(key, _)| (key.clone(), 0)));
        }
        let ends = self.states.iter().filter_map(|(key, state)| Some((key, state.end()?)));
        let ended = ends.filter(|(_, (at, _))| *at <= now).map(|(key, (_, next))| (key.clone(), next));
        for (key, next) in Vec::from_iter(ended) {
            self.set_state(&key, next, catalog, now);
        }
        self.detector.due().filter(|due| *due <= now)?;
        let alive = self.members.iter().filter(|(_, member)| member.status == gossip::Status::Alive);
        let has_clients = has_clients(catalog);
        let is_client = |(key, member): &(&Key, &Arc<gossip::Member>)| {
            **key != self.own_key && (!has_clients || !member.is_server())
        };
        let alive: Vec<_> = alive.collect();
        let clients = alive.iter().copied().filter(is_client).map(|(key, _)| key.clone()).collect();
        Some(self.detector.start_round(Census { alive: alive.len(), clients }))
    }

    /// Takes the outcomes of a round of pings, and returns the events to log.
    pub fn pinged(&mut self, outcomes: &BTreeMap<Key, PingOutcome>, now: Instant) -> Vec<Notice> {
        let burst = self.suspicion.longest(self.members.len());
        let StatusChanges { unconfirmed, confirmed, certain } =
            self.detector.finish_round(outcomes, burst, now);
        let first = unconfirmed.first().cloned();
        let mut notices =
            Vec::from_iter(first.map(|first| Notice::Unconfirmed { members: unconfirmed.len(), first }));
        let first = confirmed.first().cloned();
        notices.extend(first.map(|first| Notice::Confirmed { members: confirmed.len(), first }));
        self.pending.extend(unconfirmed.into_iter().chain(confirmed).chain(certain).map(|key| (key, 0)));
        notices
    }

    /// Confirms unconfirmed failures: that of one member, or all. Returns their number.
    pub fn confirm(&mut self, name: Option<&str>) -> usize {
        let keys = match name {
            Some(name) => vec![Key::from(fold(name))],
            None => self.detector.unconfirmed(),
        };
        let confirmed = self.detector.confirm(keys);
        let count = confirmed.len();
        for key in confirmed {
            if let Some(state @ State::Doubted { .. }) = self.states.get_mut(&key) {
                *state = State::Failed;
            }
            self.pending.insert(key, 0);
        }
        count
    }

    pub fn unconfirmed(&self) -> Vec<Key> {
        self.detector.unconfirmed()
    }

    pub fn holds_back_silent_hosts(&self) -> bool {
        self.detector.holds_back_silent_hosts()
    }

    /// Returns the time at which `judge` must run again.
    pub fn due(&self) -> Option<Instant> {
        let ends = self.states.values().filter_map(|state| state.end()).map(|(at, _)| at);
        ends.chain(self.detector.due()).chain(self.second_comparison).min()
    }

    /// Returns the next commands, at most `commands_max`, and at most one for each member. Returns none if
    /// the catalog matches.
    pub fn next_commands(
        &mut self,
        catalog: &Catalog,
        now: Instant,
        commands_max: usize,
    ) -> Vec<(Key, Command)> {
        let mut commands = Vec::new();
        let mut matching = Vec::new();
        // This server comes first and alone, so that it is ready soon.
        let next =
            |key, attempts: u8| self.next_command(catalog, key, now).filter(|_| attempts < ATTEMPTS_MAX);
        let own = self.pending.get(&self.own_key).and_then(|attempts| next(&self.own_key, *attempts));
        let pending = self.pending.iter().filter(|(key, _)| own.is_none() || **key == self.own_key);
        for (key, attempts) in pending {
            if commands.len() == commands_max {
                break;
            }
            match next(key, *attempts) {
                Some(command) => commands.push((key.clone(), command)),
                None => matching.push(key.clone()),
            }
        }
        for key in matching {
            self.pending.remove(&key);
        }
        for (key, _) in &commands {
            self.pending.entry(key.clone()).and_modify(|attempts| *attempts += 1);
        }
        commands
    }

    /// Schedules another attempt for a member, because the write failed.
    pub fn retry(&mut self, key: Key) {
        self.pending.insert(key, 0);
    }

    /// Skips a member until the next full comparison, because the catalog rejected the command.
    pub fn skip(&mut self, key: &str) {
        self.pending.remove(key);
    }

    fn next_command(&self, catalog: &Catalog, key: &Key, now: Instant) -> Option<Command> {
        if *key == self.own_key {
            return reconcile_own(catalog, &self.own);
        }
        let confidence = match self.detector.is_unconfirmed(key) {
            true => FailureConfidence::Unconfirmed,
            false => FailureConfidence::Confirmed,
        };
        let state = self.states.get(key).copied();
        if matches!(state, Some(State::Doubted { .. } | State::Reporting { .. }))
            || self.detector.is_unchecked(key)
        {
            return None;
        }
        if let Some(member) = self.members.get(key) {
            // A server with another catalog does not keep its node in this one current.
            let is_foreign = crate::servers::choice::is_foreign(member, catalog.datacenter_id());
            let status = if is_foreign { gossip::Status::Left } else { member.status };
            let member = Member { status, ..Member::from(&**member) };
            // A living member with the ID of this server is its former name.
            let is_former =
                member.status == gossip::Status::Alive && member.id.is_some() && member.id == self.own.id;
            let is_ours = member.datacenter == self.own.datacenter && !is_former;
            return if is_ours { reconcile(catalog, &member, confidence) } else { None };
        }
        let entry = catalog.node(key)?;
        match state {
            None if awaits_boot(catalog, entry) => unknown(entry, confidence),
            // Gossip has removed the member.
            None => reap(entry),
            // A restore has brought its node back.
            Some(_) if is_removed_host(catalog, &self.own.datacenter, key) => reap(entry),
            Some(State::Unknown { .. }) => None,
            // A restart must not make the datacenter forget that it lacks a server or an invited host.
            Some(_) if is_lost(entry) || is_expected(catalog, entry) => unknown(entry, confidence),
            Some(State::Missing { since })
                if now >= since + UNKNOWN_REMOVED_AFTER && confidence == FailureConfidence::Confirmed =>
            {
                reap(entry)
            }
            Some(_) => unknown(entry, confidence),
        }
    }
}

fn is_removed_host(catalog: &Catalog, datacenter: &str, key: &Key) -> bool {
    catalog.host_tokens(datacenter, key).next().is_none()
        && catalog.removed_host_tokens(datacenter, key).next().is_some()
}

/// Returns whether the datacenter has client agents. If not, the other servers take their place in the detection of
/// mass failures.
fn has_clients(catalog: &Catalog) -> bool {
    catalog.nodes().any(|entry| !is_server(entry) && serf_health(entry).is_some())
}

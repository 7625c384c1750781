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
use lictor_gossip::{self as gossip, Members};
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
    /// Members that have failed, and agents that gossip has not known for too long.
    failed: BTreeSet<Key>,
    /// Nodes of agents that gossip does not know, and since when.
    unknown_nodes: BTreeMap<Key, Instant>,
    /// Members that have left.
    left: BTreeSet<Key>,
    /// Members that have left but whose node is registered again, and the time at which it is compared.
    returned: BTreeMap<Key, Instant>,
    /// Members that had already failed or left when this server became the leader, although the catalog has them as
    /// healthy, and the time at which they are compared.
    doubtful: BTreeMap<Key, Instant>,
    /// Members that are alive again and report health by gossip, and the latest time at which each is written as alive.
    reporting: BTreeMap<Key, Instant>,
    /// The time at which a new leader compares the living members once more.
    second_comparison: Option<Instant>,
    detector: MassFailureDetector,
    suspicion: Suspicion,
    seed: u64,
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

impl MemberReconciler {
    /// Creates the state for this server, which always counts as alive. `seed` selects the members to ping.
    pub fn new(own: Member, detector: MassFailure, suspicion: Suspicion, seed: u64) -> MemberReconciler {
        let own_key: Key = fold(&own.name).into();
        MemberReconciler {
            own,
            pending: BTreeMap::from([(own_key.clone(), 0)]),
            own_key,
            members: Members::new(),
            failed: BTreeSet::new(),
            unknown_nodes: BTreeMap::new(),
            left: BTreeSet::new(),
            returned: BTreeMap::new(),
            doubtful: BTreeMap::new(),
            reporting: BTreeMap::new(),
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
        let is_gone = |status| matches!(status, gossip::Status::Failed | gossip::Status::Left);
        let gone = members.iter().filter(|(key, member)| is_gone(member.status) && **key != self.own_key);
        let doubtful = gone.filter(|(key, _)| catalog.node(key).is_some_and(|entry| is_healthy(entry)));
        self.doubtful = doubtful.map(|(key, _)| (key.clone(), now + DOUBT_DELAY)).collect();
        // If this server leads again in the same term, a failure that it has proposed earlier may still be applied.
        self.second_comparison = Some(now + DOUBT_DELAY);
    }

    /// Updates the members from gossip.
    pub fn follow(&mut self, members: &Members, catalog: &Catalog, now: Instant) {
        let before = std::mem::replace(&mut self.members, members.clone());
        for item in before.diff(members) {
            match item {
                DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } => {
                    self.member_changed(key, catalog, now)
                }
                DiffItem::Remove(key, _) => {
                    self.member_recovered(key);
                    self.doubtful.remove(key);
                    self.reporting.remove(key);
                    self.left.remove(key);
                    self.pending.insert(key.clone(), 0);
                }
            }
        }
        let is_back = |key: &&Key| catalog.node(key).is_some_and(|entry| !awaits_boot(catalog, entry));
        let back: BTreeSet<Key> = self.left.iter().filter(is_back).cloned().collect();
        self.returned.retain(|key, _| back.contains(key));
        for key in back {
            self.returned.entry(key).or_insert(now + REMOVE_AGAIN_AFTER);
        }
    }

    fn member_changed(&mut self, key: &Key, catalog: &Catalog, now: Instant) {
        self.unknown_nodes.remove(key);
        self.doubtful.remove(key);
        self.pending.insert(key.clone(), 0);
        let status = self.members.get(key).map(|member| member.status);
        let has_report = self.members.get(key).is_some_and(|member| member.tag(HealthReport::TAG).is_some());
        let is_written_as_failed = catalog.node(key).is_some_and(|entry| !is_healthy(entry));
        if status == Some(gossip::Status::Alive) && has_report && is_written_as_failed {
            self.reporting.entry(key.clone()).or_insert(now + REPORT_DELAY);
        } else {
            self.reporting.remove(key);
        }
        if status == Some(gossip::Status::Left) && *key != self.own_key {
            self.left.insert(key.clone());
        } else {
            self.left.remove(key);
        }
        match status {
            _ if *key == self.own_key => {}
            Some(gossip::Status::Failed) => self.member_failed(key, catalog, now),
            // The member may still fail or leave, which decides what to write.
            Some(gossip::Status::Leaving) => {}
            _ => self.member_recovered(key),
        }
    }

    fn member_failed(&mut self, key: &Key, catalog: &Catalog, now: Instant) {
        if self.failed.insert(key.clone())
            && let Some(entry) = catalog.node(key).filter(|entry| is_healthy(entry))
        {
            self.detector.member_failed(key, !is_server(entry) || !has_clients(catalog), now);
        }
    }

    fn member_recovered(&mut self, key: &Key) {
        self.failed.remove(key);
        self.detector.member_recovered(key);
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
        let known: Vec<Key> =
            self.unknown_nodes.keys().filter(|key| !unknown.contains(*key)).cloned().collect();
        for key in known {
            self.unknown_nodes.remove(&key);
            self.member_recovered(&key);
        }
        for key in unknown {
            self.unknown_nodes.entry(key.clone()).or_insert(now);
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
        for delayed in [&mut self.doubtful, &mut self.returned, &mut self.reporting] {
            self.pending.extend(delayed.extract_if(.., |_, at| *at <= now).map(|(key, _)| (key, 0)));
        }
        let overdue = self.awaited().filter(|(_, until)| *until <= now).map(|(key, _)| key.clone());
        for key in overdue.collect::<Vec<_>>() {
            self.member_failed(&key, catalog, now);
            self.pending.insert(key, 0);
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

    /// Returns the agents that gossip does not know yet, and when each counts as failed.
    fn awaited(&self) -> impl Iterator<Item = (&Key, Instant)> {
        let awaited = self.unknown_nodes.iter().filter(|(key, _)| !self.failed.contains(*key));
        awaited.map(|(key, since)| (key, *since + UNKNOWN_CRITICAL_AFTER))
    }

    /// Takes the members that have responded to a round of pings, and returns the events to log.
    pub fn pinged(&mut self, responding: &BTreeSet<Key>, now: Instant) -> Vec<Notice> {
        let burst = self.suspicion.longest(self.members.len());
        let StatusChanges { unconfirmed, confirmed, certain } =
            self.detector.finish_round(responding, burst, now);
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
            self.doubtful.remove(&key);
            self.pending.insert(key, 0);
        }
        count
    }

    pub fn unconfirmed(&self) -> Vec<Key> {
        self.detector.unconfirmed()
    }

    /// Returns the time at which `judge` must run again.
    pub fn due(&self) -> Option<Instant> {
        let delayed =
            [&self.doubtful, &self.returned, &self.reporting].into_iter().flat_map(BTreeMap::values);
        let delayed = delayed.chain(&self.second_comparison).copied();
        self.detector.due().into_iter().chain(delayed).chain(self.awaited().map(|(_, until)| until)).min()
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
        if self.doubtful.contains_key(key)
            || self.reporting.contains_key(key)
            || self.detector.is_unchecked(key)
        {
            return None;
        }
        if let Some(member) = self.members.get(key) {
            // A server with another catalog does not keep its node in this one current.
            let is_foreign = crate::server_choice::is_foreign(member, catalog.datacenter_id());
            let status = if is_foreign { gossip::Status::Left } else { member.status };
            let member = Member { status, ..Member::from(&**member) };
            // A living member with the ID of this server is its former name.
            let is_former =
                member.status == gossip::Status::Alive && member.id.is_some() && member.id == self.own.id;
            let is_ours = member.datacenter == self.own.datacenter && !is_former;
            return if is_ours { reconcile(catalog, &member, confidence) } else { None };
        }
        let entry = catalog.node(key)?;
        let unknown_for = self.unknown_nodes.get(key).map(|since| now.saturating_duration_since(*since));
        match unknown_for {
            None if awaits_boot(catalog, entry) => unknown(entry, confidence),
            // Gossip has removed the member.
            None => reap(entry),
            // A restore has brought its node back.
            Some(_) if is_removed_host(catalog, &self.own.datacenter, key) => reap(entry),
            Some(_) if !self.failed.contains(key) => None,
            // A restart must not make the datacenter forget that it lacks a server or an invited host.
            Some(_) if is_lost(entry) || is_expected(catalog, entry) => unknown(entry, confidence),
            Some(time) if time >= UNKNOWN_REMOVED_AFTER && confidence == FailureConfidence::Confirmed => {
                reap(entry)
            }
            Some(_) => unknown(entry, confidence),
        }
    }
}

fn is_removed_host(catalog: &Catalog, datacenter: &str, key: &Key) -> bool {
    let mut removed = catalog.removed_hosts().iter().filter_map(|id| catalog.token(*id)?.host.as_ref());
    catalog.host_tokens(datacenter, key).next().is_none()
        && removed.any(|host| *host.datacenter == *datacenter && *fold(&host.node) == **key)
}

/// Returns whether the datacenter has client agents. If not, the other servers take their place in the detection of
/// mass failures.
fn has_clients(catalog: &Catalog) -> bool {
    catalog.nodes().any(|entry| !is_server(entry) && serf_health(entry).is_some())
}

//! Joining and leaving the pool, `force-leave`, and changes of other members' state.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use foca::Timer;
use rand::RngExt;

use super::{
    Machine, PoolEvent, RequestError, TimerEvent, UnknownMember, known_datacenters::KnownDatacenters,
    maintenance::MAINTENANCE_INTERVAL, rejoin::Contacts, stream_requests::Purpose,
};
use crate::{
    coordinates::CoordinateError,
    identity::{Id, key},
    member_table::{Entry, is_datacenter_conflict},
    settings::{DATACENTER_ID, JournalEntry, Kind, Settings},
    wire::{
        item::{Item, Record},
        packet::{Body, Packet},
        stream::{self, Reply, Request, Row, State},
    },
};
use lictor_catalog::{Coordinate, Text};

/// State of this node's own membership.
pub(super) struct LocalState {
    pub stage: Stage,
    /// Whether foca has other members to contact.
    pub has_peers: bool,
    /// When this node has last changed its identity.
    pub renewed_at: Instant,
    /// When this node next sends a digest of its table to another member.
    pub next_comparison: Instant,
    pub contacts: Contacts,
    /// Whether the last member that was asked has accepted this node.
    pub is_admitted: bool,
    /// ID of the datacenter of this client agent. Empty if it knows none, and on a server.
    pub datacenter_id: Text,
    pub known_datacenters: KnownDatacenters,
    /// Short forms of this node's last identities before its current one.
    pub former_identities: VecDeque<u32>,
    /// The current second, and the number of announcements sent in it.
    announcements: (i64, u32),
    /// When another agent with this node's name was last informed about the conflict.
    pub last_conflict_sent: Option<Instant>,
    leave_deadline: Option<Instant>,
    /// Members for which an operator ran `force-leave` while they were alive. They count as left as soon as
    /// they stop responding.
    pub leave_intents: BTreeMap<u64, LeaveIntent>,
    /// When a rejected member may be logged again, in milliseconds since the start.
    pub next_refusal_log: i64,
    /// When expired members are next removed, in milliseconds since the start.
    pub next_removal: i64,
}

/// Whether this node takes part in the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    Leaving,
    Left,
    /// Another agent with this node's name or node ID is in the pool.
    Stopped,
}

/// A `force-leave` for a member that was alive at that time.
pub(super) struct LeaveIntent {
    generation: u64,
    prune: bool,
    /// When it was received, in milliseconds since the start.
    pub at: i64,
}

/// Error while the datacenter of a server has no ID yet.
const NO_DATACENTER: &str = "does not belong to a datacenter yet; try again when its servers have a leader";
const LEAVE_INTENTS_MAX: usize = 256;
const ANNOUNCEMENTS_PER_SEC_MAX: u32 = 20;

impl LocalState {
    pub fn new(settings: &Settings, now: Instant) -> LocalState {
        LocalState {
            stage: Stage::Running,
            has_peers: false,
            renewed_at: now,
            next_comparison: now,
            contacts: Contacts::new(settings),
            is_admitted: false,
            datacenter_id: Text::default(),
            known_datacenters: KnownDatacenters::new(settings),
            former_identities: VecDeque::new(),
            announcements: (0, 0),
            last_conflict_sent: None,
            leave_deadline: None,
            leave_intents: BTreeMap::new(),
            next_refusal_log: 0,
            next_removal: 0,
        }
    }

    /// Counts an announcement, and returns whether it is within the limit.
    pub fn may_announce(&mut self, age: i64) -> bool {
        if self.announcements.0 != age / 1000 {
            self.announcements = (age / 1000, 0);
        }
        self.announcements.1 += 1;
        self.announcements.1 <= ANNOUNCEMENTS_PER_SEC_MAX
    }
}

impl Machine {
    pub(super) fn schedule_timers(&mut self, now: Instant) {
        let timing = &self.settings.timing;
        let random_time = |every: Duration, random: f64| now + every.mul_f64(random);
        let (sync, reconnect) = (timing.sync_interval, timing.reconnect_interval);
        let comparison = random_time(sync, self.random.random());
        self.local.next_comparison = comparison;
        self.timers.schedule(comparison, TimerEvent::SendDigest);
        let at = random_time(reconnect, self.random.random());
        self.timers.schedule(at, TimerEvent::Reconnect);
        self.timers.schedule(now + MAINTENANCE_INTERVAL, TimerEvent::Maintenance);
        self.timers.schedule(now, TimerEvent::Rejoin);
    }

    /// Checks that this node may contact others. Servers of different datacenters must be able to compare the IDs of
    /// their datacenters.
    ///
    /// # Errors
    /// If the datacenter of this server has no ID yet.
    pub(super) fn check_datacenter(&self) -> Result<(), String> {
        match self.settings.kind == Kind::Lan || self.settings.tags.contains_key(DATACENTER_ID) {
            true => Ok(()),
            false => Err(format!("{} {NO_DATACENTER}", self.settings.name)),
        }
    }

    /// Asks another member to let this node join. [`PoolEvent::JoinFinished`] reports the outcome.
    pub fn join(&mut self, id: u64, address: SocketAddr, now: Instant) {
        if let Err(error) = self.check_datacenter() {
            self.emit(PoolEvent::JoinFinished { id, outcome: Err(error) });
        } else if !self.request_sync(address, Purpose::Join { caller: Some(id) }, now) {
            self.emit(PoolEvent::JoinFinished {
                id,
                outcome: Err("too many requests are waiting for a reply; try again later".into()),
            });
        }
        self.finish(now);
    }

    /// Handles the outcome of a join. `is_first` is false if the join was repeated.
    pub(super) fn on_join_reply(
        &mut self,
        caller: Option<u64>,
        is_first: bool,
        to: SocketAddr,
        reply: Result<Reply, RequestError>,
        now: Instant,
    ) {
        let outcome = match reply {
            Ok(Reply::Rows { clock, whole, buckets, rows }) => {
                self.apply_join_reply(to, clock, whole, &buckets, rows, now)
            }
            Ok(Reply::Refused(text)) => {
                if is_first && is_datacenter_conflict(&text) && self.introduce_datacenter(caller, to, now) {
                    return;
                }
                Err(text)
            }
            Ok(_) => Err("the member sent an unexpected reply".into()),
            Err(RequestError::Refused) => Err(format!("dial tcp {to}: connect: connection refused")),
            Err(RequestError::TimedOut) => Err(format!("dial tcp {to}: i/o timeout")),
            Err(RequestError::Unreachable(text) | RequestError::Failed(text)) => Err(text),
        };
        if let Some(id) = caller {
            self.emit(PoolEvent::JoinFinished { id, outcome });
        }
    }

    /// Sends the servers of this datacenter to a member that knows another datacenter with this name. If they have
    /// replaced all servers of that one, the member accepts them and the repeated join. Returns whether they were
    /// sent.
    fn introduce_datacenter(&mut self, caller: Option<u64>, to: SocketAddr, now: Instant) -> bool {
        let own_id = self.settings.tags.get(DATACENTER_ID);
        let is_own = |entry: &&Entry| {
            entry.record.as_ref().is_some_and(|record| record.tags.get(DATACENTER_ID) == own_id)
        };
        let servers = self.table.entries().filter(|entry| entry.state == State::Alive).filter(is_own);
        let rows = servers.map(|entry| entry.row(self.age(now))).collect();
        let request = stream::encode(&Request::Push { clock: self.recent_events.clock(), rows });
        let deadline = self.settings.timing.stream_timeout;
        self.send_request(to, Purpose::Introduce { caller }, request, deadline, now)
    }

    fn apply_join_reply(
        &mut self,
        to: SocketAddr,
        clock: u64,
        whole: bool,
        buckets: &[u8],
        rows: Vec<Row>,
        now: Instant,
    ) -> Result<usize, String> {
        if self.is_from_impostor(to, &rows, now) {
            return Err("the agent at this address cannot prove that it is an invited host".into());
        }
        // All members are checked before any of them is stored.
        let refusal = |row: &Row| {
            let record = row.record.as_ref()?;
            let known = self.table.get(row.id.key).filter(|it| it.id.address == row.id.address);
            let is_known =
                known.and_then(|it| it.record.as_ref()).is_some_and(|it| it.version >= record.version);
            if row.id.key == self.me().key || is_known {
                return None;
            }
            self.rejection_reason(&row.id, record, row.state, &rows)
        };
        if let Some(text) = rows.iter().find_map(refusal) {
            return Err(text);
        }
        if to != self.settings.advertise {
            self.local.contacts.add_seed(to);
        }
        self.on_sync_reply(to, clock, whole, buckets, rows, now);
        if self.settings.kind == Kind::Wan {
            let own = self.table.get(self.me().key).map(|entry| entry.row(self.age(now)));
            self.push_rows(to, own.into_iter().collect(), now);
        }
        Ok(self.table.present())
    }

    /// Leaves the pool. [`PoolEvent::Left`] reports when the agent may stop.
    pub fn leave(&mut self, now: Instant) {
        if self.local.stage != Stage::Running {
            return;
        }
        self.local.stage = Stage::Leaving;
        self.emit(PoolEvent::Save(JournalEntry::Left));
        let Id { key, generation, .. } = self.me();
        self.on_leave(key, generation, now);
        self.broadcast(&Item::Leave { key, generation });
        self.local.leave_deadline = Some(now + self.settings.timing.leave_timeout);
        self.schedule_push(now);
        self.timers.schedule(now, TimerEvent::LeaveStep(0));
        self.finish(now);
    }

    pub(super) fn leave_step(&mut self, step: u8, now: Instant) {
        let soon = now + Duration::from_millis(50);
        match step {
            // Waits until all queued information is sent.
            0 if self.foca.num_members() > 0
                && self.local.leave_deadline.is_some_and(|until| now < until)
                && !(self.broadcasts.is_empty() && self.foca.updates_backlog() == 0) =>
            {
                self.timers.schedule(soon, TimerEvent::LeaveStep(0));
            }
            0 => {
                let alone = self.foca.num_members() == 0;
                self.local.stage = Stage::Left;
                self.run_foca(now, |foca, out| foca.leave_cluster(out));
                let me = self.me();
                if let Some(mut entry) = self.table.get(me.key).cloned() {
                    entry.state = State::Left;
                    entry.since = self.age(now);
                    self.table.insert(entry);
                }
                self.timers.schedule(
                    if alone { now } else { soon },
                    TimerEvent::LeaveStep(if alone { 5 } else { 1 }),
                );
            }
            // foca announces the leave only once, to three members, so it is repeated.
            1..=4 => {
                self.run_foca(now, |foca, out| foca.gossip(out));
                let delay = self.settings.timing.leave_propagate_delay;
                let next = if step == 4 { now + delay } else { soon };
                self.timers.schedule(next, TimerEvent::LeaveStep(step + 1));
            }
            _ => self.emit(PoolEvent::Left),
        }
    }

    /// Marks a failed member as left. With `prune`, it is also removed from the list.
    ///
    /// A member that is still alive stays in the pool, and shows it with a new generation. If it does not
    /// respond, it counts as left instead of failed.
    pub fn force_leave(&mut self, name: &str, prune: bool, now: Instant) -> Result<(), UnknownMember> {
        let entry = self.table.find_by_name(name).filter(|entry| entry.state != State::Pruned);
        let Some(Id { key, generation, .. }) = entry.map(|entry| entry.id) else {
            return if self.forget_missing(key(name)) { Ok(()) } else { Err(UnknownMember(name.into())) };
        };
        self.on_force_leave(key, generation, prune, now);
        self.broadcast(&Item::Force { key, generation, prune });
        self.schedule_push(now);
        self.finish(now);
        Ok(())
    }

    pub(super) fn on_leave(&mut self, key: u64, generation: u64, now: Instant) -> bool {
        let Some(mut entry) = self.table.get(key).filter(|it| it.id.generation == generation).cloned() else {
            return false;
        };
        if key == self.me().key && self.local.stage == Stage::Running {
            // This node is not leaving, so the sender's information is wrong.
            self.renew(generation, now);
            return false;
        }
        entry.state = match entry.state {
            State::Alive => State::Leaving,
            State::Failed => State::Left,
            _ => return false,
        };
        self.update_member(entry, now);
        true
    }

    pub(super) fn on_force_leave(&mut self, key: u64, generation: u64, prune: bool, now: Instant) -> bool {
        let me = self.me();
        if key == me.key {
            if generation >= me.generation && self.local.stage == Stage::Running {
                self.renew(generation, now);
            }
            return false;
        }
        let Some(entry) = self.table.get(key).filter(|it| it.id.generation == generation).cloned() else {
            return false;
        };
        if entry.state.is_present() {
            // The member may be alive and refute this. If it stops responding, it counts as left.
            let intent = LeaveIntent { generation, prune, at: self.age(now) };
            let known = self.local.leave_intents.get(&key);
            let is_new = known.is_none_or(|it| it.generation != generation || (prune && !it.prune));
            let fits = known.is_some() || self.local.leave_intents.len() < LEAVE_INTENTS_MAX;
            if is_new && fits {
                self.local.leave_intents.insert(key, intent);
            }
            return is_new && fits;
        }
        let state = if prune { State::Pruned } else { State::Left };
        if entry.state >= state {
            return false;
        }
        self.update_member(Entry { state, since: self.age(now), ..entry }, now);
        true
    }

    /// Handles that foca has added a member, or considers it alive again.
    pub(super) fn on_member_up(&mut self, id: Id, now: Instant) {
        let known = self.table.get(id.key);
        if known.is_some_and(|it| it.id == id && it.state.is_present()) {
            return;
        }
        let record = known.and_then(Entry::whole_record).cloned();
        if record.is_none() {
            self.timers
                .schedule(now + self.settings.timing.gossip_interval * 3, TimerEvent::RequestRecord(id.key));
        }
        let since = self.age(now);
        self.update_member(Entry { id, state: State::Alive, since, record }, now);
    }

    /// Handles that a member has a new identity. If it was alive before, its status does not change.
    pub(super) fn on_member_renamed(&mut self, id: Id, now: Instant) {
        let Some(mut entry) = self.table.get(id.key).cloned() else { return };
        let old = entry.id;
        let was_present = entry.state.is_present();
        entry.id = id;
        if was_present {
            entry.state = State::Alive;
        }
        self.update_member(entry, now);
        self.suspicions.remove(&id.key);
        self.votes.remove(&id.key);
        if was_present && old.address != id.address {
            // Either the member has moved or two agents have this name. They are informed about each other
            // and resolve it.
            self.counters.conflicts.add(1);
            for (to, other) in [(old, id), (id, old)] {
                self.send(&to, &Packet::to_any(Body::Conflict { other, first_generation: None }));
            }
        }
    }

    pub(super) fn on_member_down(&mut self, id: &Id, now: Instant) {
        let Some(entry) = self.table.get(id.key).filter(|it| it.id == *id).cloned() else { return };
        let intent = self.local.leave_intents.remove(&id.key).filter(|it| it.generation == id.generation);
        let state = match (entry.state, intent) {
            (State::Alive | State::Leaving, Some(LeaveIntent { prune: true, .. })) => State::Pruned,
            (State::Alive, None) => State::Failed,
            (State::Alive | State::Leaving, _) => State::Left,
            _ => return,
        };
        self.update_member(Entry { state, since: self.age(now), ..entry }, now);
    }

    /// Updates the table entry of another member. All changes of other members go through this function.
    pub(super) fn update_member(&mut self, entry: Entry, now: Instant) {
        // Failed members stay in the journal, because they may only be cut off.
        let (id, is_saved) = (entry.id, entry.state < State::Left);
        let before =
            self.table.get(id.key).map(|it| (it.state < State::Left, it.record.is_some(), it.id.address));
        let name = entry.record.as_ref().map(|record| record.name.clone());
        if entry.state == State::Pruned && before.is_none() {
            // A table can have thousands of removed members that neither foca nor the journal has known.
            self.forget_missing(id.key);
            return self.table.insert(entry);
        }
        if entry.state == State::Pruned {
            self.run_foca(now, |foca, out| foca.handle_timer(Timer::RemoveDown(id), out));
        }
        if let Some(record) = &entry.record
            && self.settings.kind == Kind::Wan
            && entry.state == State::Alive
            && let Some(change) = self.local.known_datacenters.update(&record.tags)
        {
            self.emit(PoolEvent::Save(change));
        }
        if before.is_none() {
            self.congestion.member_added(now);
        }
        self.table.insert(entry);
        if let Some(name) = name
            && before != Some((is_saved, true, id.address))
        {
            self.emit(PoolEvent::Save(match is_saved {
                true => JournalEntry::Here { name, address: id.address },
                false => JournalEntry::Gone { name },
            }));
        }
    }

    pub(super) fn on_record(&mut self, id: &Id, record: &Record, now: Instant) -> bool {
        let me = self.me();
        if id.key == me.key {
            let row = Row { id: *id, state: State::Alive, age_secs: 0, record: Some(record.clone()) };
            self.on_own_row(&row, now);
            return false;
        }
        let Some(entry) = self.table.get(id.key).cloned() else { return false };
        let known = entry.record.as_ref().map_or(0, |record| record.version);
        if record.version <= known || key(&record.name) != id.key || entry.state == State::Pruned {
            return false;
        }
        if self.is_rejected(id, record, entry.state, &[]) || self.lacks_proof(record) {
            self.counters.rejected_members.add(1);
            return false;
        }
        let record = Some(self.stored(record.clone()));
        self.update_member(Entry { record, ..entry }, now);
        true
    }

    pub(super) fn own_coordinate(&self) -> Option<Coordinate> {
        self.settings.coordinates.then(|| self.coordinate())
    }

    /// Returns the network coordinates of this node.
    pub fn coordinate(&self) -> Coordinate {
        self.coordinates.coordinate().clone()
    }

    /// Returns the last known coordinates of this node and, in the pool between datacenters, of other members.
    pub fn all_coordinates(&self) -> Vec<(Text, Coordinate)> {
        let others = self.other_coordinates.iter().filter_map(|(key, coordinate)| {
            let entry = self.table.get(*key).filter(|entry| entry.state < State::Left)?;
            Some((entry.record.as_ref()?.name.clone(), coordinate.clone()))
        });
        others.chain([(self.settings.name.clone(), self.coordinate())]).collect()
    }

    pub(super) fn update_coordinate(&mut self, of: Id, coordinate: &Coordinate, took: Duration) {
        if !self.settings.coordinates {
            return;
        }
        match self.coordinates.update(of.key, coordinate, took) {
            Ok(()) if self.settings.kind == Kind::Wan => {
                self.other_coordinates.insert(of.key, coordinate.clone());
            }
            // The message is valid. The round trip was only too long, for example because this process was paused.
            Ok(()) | Err(CoordinateError::RoundTrip) => {}
            Err(CoordinateError::Peer) => self.counters.malformed.add(1),
        }
    }
}

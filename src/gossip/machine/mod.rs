//! State machine of one gossip pool. It takes packets, requests, replies and the time, and returns effects:
//! what to send and what happened. It does no I/O, reads no clock, and takes all randomness from one seed.

mod admission;
mod catch_up;
mod congestion;
mod datacenter_id;
mod events;
mod health;
mod identity_renewal;
mod idle;
mod join_leave;
mod known_datacenters;
mod maintenance;
mod neighbour;
mod ping_series;
mod proofs;
mod receive;
mod rejoin;
mod send;
mod silence;
mod silent_hosts;
#[cfg(any(test, feature = "sim"))]
mod sim;
mod stream_requests;
mod sweep;
mod sync;
mod timers;
mod tombstones;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    net::SocketAddr,
    num::NonZero,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use foca::{Foca, NoCustomBroadcast, OwnedNotification, Timer};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

pub use self::silent_hosts::IsReturned;
use self::{
    catch_up::CatchUp,
    congestion::Congestion,
    health::{IndirectProbe, Probe},
    join_leave::{LocalState, Stage},
    neighbour::Neighbour,
    ping_series::PingSeries,
    proofs::Proofs,
    silent_hosts::SilentHosts,
    stream_requests::PendingRequest,
    timers::{TimerEvent, Timers},
};
use super::{
    broadcast_queue::BroadcastQueue,
    coordinates::Coordinates,
    counters::Counters,
    identity::{Id, key},
    member::{Members, Tags},
    member_table::{Entry, MemberTable, StoredRecord},
    recent_events::RecentEvents,
    settings::{JournalEntry, Settings},
    suspicion::{Suspicion, Votes},
    wire::{
        item::{Item, NAME_BYTES_MAX, Record, TAG_BYTES_MAX},
        stream::State,
        swim::Swim,
    },
};
use lictor_catalog::{Coordinate, Key, Text};

/// State machine of one gossip pool.
pub struct Machine {
    settings: Settings,
    foca: Foca<Id, Swim, SmallRng, NoCustomBroadcast>,
    /// What foca asked for during its last call. Empty between calls.
    foca_output: FocaOutput,
    table: MemberTable,
    broadcasts: BroadcastQueue,
    timers: Timers,
    random: SmallRng,
    effects: VecDeque<Effect>,
    counters: Arc<Counters>,
    started: Instant,
    /// Generation with which this agent started. Of two agents with the same name, the one that started later
    /// stops.
    first_generation: u64,
    local: LocalState,
    /// Pool size for which foca is configured.
    configured_size: usize,

    probe: Option<Probe>,
    /// Target of the last probe, if its host refused a connection.
    refused_target: Option<Id>,
    indirect_probes: Vec<IndirectProbe>,
    /// Local health score, from 0 (healthy) to 7: how likely it is that packets to this node are lost. Each
    /// point adds one interval between probes, as in the Lifeguard paper.
    local_health: u32,
    /// foca's current timer token. foca ignores timers that have an older one.
    token: u8,
    incarnation: u16,
    suspicions: BTreeMap<u64, Suspicion>,
    votes: BTreeMap<u64, Votes>,
    neighbour: Neighbour,
    ping_series: BTreeMap<u64, PingSeries>,
    silent_hosts: SilentHosts,
    /// The member from which the last valid packet has arrived.
    last_sender: Option<Id>,
    last_push: Option<Instant>,
    push_scheduled: bool,
    /// Token of foca's timer for periodic gossip, while that timer is stopped.
    stopped_gossip: Option<u8>,

    requests: BTreeMap<RequestId, PendingRequest>,
    last_request: u64,
    comparison_interval: Duration,
    /// The current second, and the number of joins accepted in it.
    joins_this_second: (i64, u32),
    catch_up: CatchUp,
    congestion: Congestion,
    /// Members that another member reports as failed, and when to probe them.
    to_verify: VecDeque<(Id, Instant)>,
    down_notices: BTreeMap<u64, i64>,

    coordinates: Coordinates,
    /// Coordinates of other members. Only collected in the pool between datacenters.
    other_coordinates: HashMap<u64, Coordinate>,
    recent_events: RecentEvents,
    saved_clock: u64,
    queries: BTreeMap<u64, u64>,
    proofs: Proofs,
}

/// An action that the driver must take.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    Send {
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    /// A request over a stream. Its outcome must always be passed to [`Machine::on_reply`], within the
    /// deadline.
    Request {
        id: RequestId,
        to: SocketAddr,
        bytes: Vec<u8>,
        deadline: Duration,
    },
    Emit(PoolEvent),
}

/// Identifies a request over a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Error returned if a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The host refused the connection: it is up, but the agent does not run.
    Refused,
    TimedOut,
    /// A router or this host has reported that there is no way to the host.
    Unreachable(String),
    Failed(String),
}

/// Something that happened in the pool.
#[derive(Clone, Debug, PartialEq)]
pub enum PoolEvent {
    /// [`Machine::members`] has changed.
    MembersChanged,
    /// The members whose hosts are silent have changed. These are their names in lower case.
    SilentHosts(BTreeSet<Key>),
    UserEvent(UserEvent),
    /// A query to answer with [`Machine::respond`].
    Query(Query),
    /// A response to a query of this node.
    Response {
        id: u64,
        from: Text,
        payload: Vec<u8>,
    },
    /// A query of this node has ended. No more responses will follow.
    QueryFinished {
        id: u64,
    },
    /// Outcome of [`Machine::join`]: the number of members in the pool, or the error.
    JoinFinished {
        id: u64,
        outcome: Result<usize, String>,
    },
    /// This node has left the pool, and the agent may stop.
    Left,
    /// An agent that started earlier has the same name or node ID. This node has stopped taking part.
    Conflict(String),
    /// A change that must be saved for the next start.
    Save(JournalEntry),
    /// The other members have accepted this node, or no longer do. At the start they have not.
    Admitted(bool),
    /// Outcome of a ping that the agent asked for.
    PingFinished {
        id: u64,
        outcome: PingOutcome,
    },
}

/// The outcome of a ping over TCP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PingOutcome {
    Responds,
    /// The host refuses the connection, so its other programs may still run.
    Refused,
    #[default]
    Silent,
}

impl PingOutcome {
    pub fn responds(self) -> bool {
        self == PingOutcome::Responds
    }
}

/// An event that a user sent to all members.
#[derive(Clone, Debug, PartialEq)]
pub struct UserEvent {
    pub name: Text,
    pub payload: Bytes,
    /// Lamport time: larger than that of all events that the sender had received.
    pub time: u64,
}

/// A query that all members answer.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    pub name: Text,
    pub payload: Bytes,
    id: u64,
    origin: Id,
}

/// Error returned if data exceeds a limit of the protocol or the settings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooLarge {
    #[error("user event exceeds configured limit of {0} bytes before encoding")]
    Event(usize),
    #[error("Encoded length of tags exceeds limit of {TAG_BYTES_MAX} bytes")]
    Tags,
    #[error("node name exceeds limit of {NAME_BYTES_MAX} bytes")]
    Name,
    #[error("the limit of {0} simultaneous queries is reached")]
    Queries(usize),
}

/// Error returned if no member has the given name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no member is named '{0}'")]
pub struct UnknownMember(pub String);

/// Maximum size of foca's part of a packet, in bytes. The rest is for the packet's header.
const SWIM_MAX: usize = crate::wire::PACKET_FILL_MAX - 52;

impl Machine {
    pub fn new(mut settings: Settings, seed: u64, now: Instant) -> Result<Machine, TooLarge> {
        let (id, datacenter) = (settings.id.to_string(), settings.datacenter.clone());
        settings.tags.insert("id".into(), id.into());
        settings.tags.insert("dc".into(), datacenter);
        check_record_size(&settings.name, &settings.tags)?;
        let me = Id::new(key(&settings.name), settings.advertise, settings.generation);
        let mut random = SmallRng::seed_from_u64(seed);
        settings.timing.clamp();
        let config = config(&settings, 1);
        let foca = Foca::new(me, config, SmallRng::from_rng(&mut random), Swim);
        let tags = Arc::new(settings.tags.clone());
        let record = Record { version: me.generation << 16, name: settings.name.clone(), tags };
        let mut table = MemberTable::default();
        table.insert(Entry {
            id: me,
            state: State::Alive,
            since: 0,
            record: Some(StoredRecord::new(record)),
        });
        let clock = settings.saved_state.clock;
        let mut machine = Machine {
            foca,
            foca_output: FocaOutput::default(),
            table,
            broadcasts: BroadcastQueue::default(),
            timers: Timers::default(),
            effects: VecDeque::new(),
            counters: Arc::default(),
            started: now,
            first_generation: me.generation,
            local: LocalState::new(&settings, now),
            configured_size: 1,
            probe: None,
            refused_target: None,
            indirect_probes: Vec::new(),
            local_health: 0,
            token: 0,
            incarnation: 0,
            suspicions: BTreeMap::new(),
            votes: BTreeMap::new(),
            neighbour: Neighbour::default(),
            ping_series: BTreeMap::new(),
            silent_hosts: SilentHosts::default(),
            last_sender: None,
            last_push: None,
            push_scheduled: false,
            stopped_gossip: None,
            requests: BTreeMap::new(),
            last_request: 0,
            comparison_interval: settings.timing.sync_interval,
            joins_this_second: (0, 0),
            catch_up: CatchUp::default(),
            congestion: Congestion::default(),
            to_verify: VecDeque::new(),
            down_notices: BTreeMap::new(),
            coordinates: Coordinates::new(random.random()),
            other_coordinates: HashMap::new(),
            recent_events: RecentEvents::new(clock),
            saved_clock: clock,
            queries: BTreeMap::new(),
            proofs: Proofs::default(),
            random,
            settings,
        };
        machine.emit(PoolEvent::Save(JournalEntry::Generation(me.generation)));
        machine.schedule_timers(now);
        machine.finish(now);
        Ok(machine)
    }

    pub fn members(&self) -> &Members {
        self.table.members()
    }

    pub fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// Returns when [`Machine::tick`] must be called next.
    pub fn next_timer(&self) -> Option<Instant> {
        self.timers.next_deadline()
    }

    /// Runs all timers that are due. All received packets must be processed first, because they may contain
    /// what a timer waits for.
    pub fn tick(&mut self, now: Instant) {
        if self.local.stage == Stage::Stopped {
            self.timers = Timers::default();
        }
        self.detect_pause(now);
        while let Some(due) = self.timers.pop(now) {
            match due {
                TimerEvent::Foca(timer) => self.on_foca_timer(timer, now),
                TimerEvent::RepeatPing(number) => self.repeat_ping(number),
                TimerEvent::ContinueSeries(number) => self.continue_series(number, now),
                TimerEvent::EndSeries(number) => {
                    self.on_series_reply(number, Err(RequestError::TimedOut), now)
                }
                TimerEvent::ReviewSuspects => self.review_suspects(now),
                TimerEvent::SendNack(number) => self.send_nack(number),
                TimerEvent::SuspicionTimeout(key) => self.on_suspicion_timeout(key, now),
                TimerEvent::PushBroadcasts => self.push_broadcasts(now),
                TimerEvent::SendDigest => self.send_digest(now),
                TimerEvent::VerifyRows => self.verify_rows(now),
                TimerEvent::Reconnect => self.reconnect(now),
                TimerEvent::Rejoin => self.rejoin(now),
                TimerEvent::SpreadIdentity => self.spread_identity(now),
                TimerEvent::Maintenance => self.run_maintenance(now),
                TimerEvent::LeaveStep(step) => self.leave_step(step, now),
                TimerEvent::QueryTimeout(id) => self.finish_query(id),
                TimerEvent::RequestRecord(key) => self.request_record(key, now),
            }
        }
        self.finish(now);
    }

    /// Returns and removes the pending effects. Call it after each input.
    pub fn effects(&mut self) -> impl Iterator<Item = Effect> {
        self.effects.drain(..)
    }

    /// Replaces the tags of this node.
    pub fn set_tags(&mut self, mut tags: Tags, now: Instant) -> Result<(), TooLarge> {
        tags.insert("id".into(), self.settings.id.to_string().into());
        tags.insert("dc".into(), self.settings.datacenter.clone());
        check_record_size(&self.settings.name, &tags)?;
        if tags != self.settings.tags {
            self.settings.tags = tags;
            self.update_own_record(0);
            self.schedule_push(now);
        }
        self.finish(now);
        Ok(())
    }

    /// Sets or removes one tag of this node.
    pub fn set_tag(&mut self, name: Text, value: Option<Text>, now: Instant) -> Result<(), TooLarge> {
        let mut tags = self.settings.tags.clone();
        tags.remove(&name);
        tags.extend(value.map(|value| (name, value)));
        self.set_tags(tags, now)
    }

    /// Publishes this node's record with a version larger than `known` and the current one.
    fn update_own_record(&mut self, known: u64) {
        let me = *self.foca.identity();
        let Some(mut entry) = self.table.get(me.key).cloned() else { return };
        let version = entry.record.as_ref().map_or(0, |record| record.version).max(known).saturating_add(1);
        let tags = Arc::new(self.settings.tags.clone());
        let mut record = Record { version, name: self.settings.name.clone(), tags };
        if let Some(control) = &self.proofs.control {
            control.sign(&me, &mut record);
        }
        entry.record = Some(StoredRecord::signed(record.clone(), Some(me)));
        self.table.insert(entry);
        self.broadcast(&Item::Record { id: me, record });
    }

    fn me(&self) -> Id {
        *self.foca.identity()
    }

    /// Returns the milliseconds since this machine started.
    fn age(&self, now: Instant) -> i64 {
        i64::try_from(now.saturating_duration_since(self.started).as_millis()).unwrap_or(i64::MAX)
    }

    fn emit(&mut self, event: PoolEvent) {
        self.effects.push_back(Effect::Emit(event));
    }

    /// Completes the processing of an input: reports changed members, and adapts timers and foca to the pool's state.
    fn finish(&mut self, now: Instant) {
        self.proofs.end_input();
        self.resume_gossip(now);
        self.drop_answered_timers();
        if self.table.take_changed() {
            self.emit(PoolEvent::MembersChanged);
        }
        let size = self.table.size();
        if size.abs_diff(self.configured_size) * 5 > self.configured_size {
            self.configured_size = size;
            // Only numbers change, so foca accepts the new configuration.
            let _same_kind = self.foca.set_config(config(&self.settings, size));
        }
    }

    /// Calls foca, and processes what it asks for.
    fn run_foca(
        &mut self,
        now: Instant,
        act: impl FnOnce(
            &mut Foca<Id, Swim, SmallRng, NoCustomBroadcast>,
            &mut FocaOutput,
        ) -> Result<(), foca::Error>,
    ) {
        let before = (self.foca.updates_backlog(), self.me());
        let mut out = std::mem::take(&mut self.foca_output);
        // A probe is incomplete if this process was paused during it, which is not the fault of a message.
        if act(&mut self.foca, &mut out).is_err_and(|error| error != foca::Error::IncompleteProbeCycle) {
            self.counters.malformed.add(1);
        }
        let me = self.me();
        if me != before.1 {
            self.on_identity_renewed(before.1, me, now);
        }
        for notification in out.notifications.drain(..) {
            match notification {
                OwnedNotification::MemberUp(id) => self.on_member_up(id, now),
                OwnedNotification::MemberDown(id) => self.on_member_down(&id, now),
                OwnedNotification::Rename(_, id) => self.on_member_renamed(id, now),
                OwnedNotification::Active => {
                    self.local.has_peers = true;
                    // Nothing was pushed while this node was alone.
                    self.schedule_push(now);
                }
                OwnedNotification::Idle | OwnedNotification::Defunct => self.local.has_peers = false,
                OwnedNotification::Rejoin(_) => {}
            }
        }
        for (timer, after) in out.timers.drain(..) {
            self.schedule_foca_timer(timer, after, now);
        }
        for (to, bytes) in out.sends.drain(..) {
            self.send_swim(to, &bytes, now);
        }
        self.foca_output = out;
        if self.foca.updates_backlog() > before.0 {
            self.schedule_push(now);
        }
    }
}

/// What foca asks for during a call. It is processed after foca has returned.
#[derive(Default)]
struct FocaOutput {
    notifications: Vec<OwnedNotification<Id>>,
    timers: Vec<(Timer<Id>, Duration)>,
    sends: Vec<(Id, Vec<u8>)>,
}

impl foca::Runtime<Id> for &mut FocaOutput {
    fn notify(&mut self, notification: foca::Notification<'_, Id>) {
        self.notifications.push(notification.to_owned());
    }

    fn send_to(&mut self, to: Id, bytes: &[u8]) {
        self.sends.push((to, bytes.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<Id>, after: Duration) {
        self.timers.push((timer, after));
    }
}

/// Returns foca's configuration for a pool of this size. foca's presets are not used: they enable periodic
/// announcements and the removal of failed members, which this machine does itself.
fn config(settings: &Settings, members: usize) -> foca::Config {
    let timing = &settings.timing;
    let at_least_one = |number: usize| NonZero::new(number).unwrap_or(NonZero::<usize>::MIN);
    foca::Config {
        probe_period: timing.probe_interval,
        probe_rtt: timing.probe_timeout,
        num_indirect_probes: at_least_one(timing.indirect_probes),
        max_transmissions: NonZero::new(timing.transmissions(members)).unwrap_or(NonZero::<u8>::MIN),
        // This timer only starts a suspicion here; `suspicions` decides when it ends.
        suspect_to_down_after: timing.suspicion_min(members),
        remove_down_after: None,
        max_packet_size: at_least_one(SWIM_MAX),
        notify_down_members: true,
        periodic_announce: None,
        periodic_announce_to_down_members: None,
        periodic_gossip: Some(foca::PeriodicParams {
            frequency: timing.gossip_interval,
            num_members: at_least_one(timing.gossip_nodes),
        }),
    }
}

fn check_record_size(name: &Text, tags: &Tags) -> Result<(), TooLarge> {
    let bytes: usize = tags.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
    if name.len() > NAME_BYTES_MAX {
        return Err(TooLarge::Name);
    }
    if bytes > TAG_BYTES_MAX { Err(TooLarge::Tags) } else { Ok(()) }
}

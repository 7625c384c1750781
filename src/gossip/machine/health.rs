//! Probes and suspicions. They decide which of foca's timers take effect: a member is declared failed only if
//! several members cannot reach it for long enough. If only one cannot, the fault is probably on its own
//! side.

use std::time::{Duration, Instant};

use foca::{Header, Member, State, Timer};

use super::{Machine, TimerEvent, join_leave::Stage, stream_requests::Purpose};
use crate::{
    identity::Id,
    presence::RESTART_TIME,
    suspicion::{Suspicion, Votes},
    wire::{
        item::{Item, Vote},
        packet::{Body, Packet},
        stream::{self, Request},
    },
};
use lictor_catalog::Coordinate;

/// A probe of another member, from its first ping to the start of the next probe.
pub(super) struct Probe {
    target: Id,
    number: u8,
    sent: Instant,
    acked: bool,
    /// Number of repeated pings. If there are any, the round trip is unknown, because the response may be to
    /// any of them.
    repeats: u8,
    /// Number of other members that were asked to probe the target.
    helpers: u8,
    /// Number of these members that reported no response from the target.
    nacks: u8,
    refused: bool,
    bytes: Vec<u8>,
}

/// A probe that another member asked this one to make.
pub(super) struct IndirectProbe {
    number: u64,
    origin: Id,
    target: Id,
    probe: u8,
}

/// Worst local health score.
pub(super) const LOCAL_HEALTH_MAX: u32 = 7;
/// Maximum number of probes for other members at the same time; further requests are ignored.
const INDIRECT_PROBES_MAX: usize = 256;
/// Maximum number of members about which votes are stored.
const VOTES_MAX: usize = 4096;
/// Maximum number of votes about one member that are forwarded. More would not change the result.
const FORWARDED_VOTES_MAX: u8 = 4;
/// A timer that is this late means that the process was paused.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// A suspicion that was postponed by this much in total is not postponed again.
const POSTPONED_MAX: Duration = Duration::from_secs(8);

impl Probe {
    /// Returns whether the ping was repeated and still has no response.
    pub fn is_overdue(&self) -> bool {
        !self.acked && self.repeats > 0
    }

    /// Returns whether this probe has the response for which a timer waits.
    pub fn is_answer_for(&self, event: &TimerEvent) -> bool {
        self.acked
            && match event {
                TimerEvent::RepeatPing(number) => *number == self.number,
                TimerEvent::Foca(Timer::SendIndirectProbe { probed_id, .. }) => *probed_id == self.target,
                _ => false,
            }
    }
}

impl Machine {
    /// Schedules a timer for foca. Suspicion timers are not passed on: this module decides when a suspicion
    /// ends.
    pub(super) fn schedule_foca_timer(&mut self, timer: Timer<Id>, after: Duration, now: Instant) {
        match timer {
            Timer::ChangeSuspectToDown { member_id, incarnation, token } => {
                let refused = self.refused_target.take() == Some(member_id);
                self.add_suspicion(member_id, incarnation, token, refused, now);
            }
            Timer::ProbeRandomMember(token) => {
                self.token = token;
                let after = after * (1 + self.local_health);
                self.timers.schedule(now + after, TimerEvent::Foca(Timer::ProbeRandomMember(token)));
            }
            timer => self.timers.schedule(now + after, TimerEvent::Foca(timer)),
        }
    }

    pub(super) fn on_foca_timer(&mut self, timer: Timer<Id>, now: Instant) {
        match &timer {
            Timer::SendIndirectProbe { probed_id, .. } => self.ping_by_stream(*probed_id, now),
            Timer::ProbeRandomMember(token) if *token == self.token => self.finish_probe(),
            Timer::PeriodicGossip(token) if *token == self.token && self.is_idle() => {
                self.stopped_gossip = Some(*token);
                return;
            }
            _ => {}
        }
        let is_gossip = matches!(timer, Timer::PeriodicGossip(_));
        if is_gossip && let Some(until) = self.congestion.start_round(now) {
            return self.timers.schedule(until, TimerEvent::Foca(timer));
        }
        let idle = self.foca.updates_backlog() == 0;
        let sends = self.local.has_peers;
        self.run_foca(now, |foca, out| foca.handle_timer(timer, out));
        if is_gossip && sends && idle && !self.broadcasts.is_empty() {
            // foca sends gossip only if it has membership updates of its own.
            self.run_foca(now, |foca, out| foca.gossip(out));
        }
    }

    pub(super) fn on_ping_sent(&mut self, header: &Header<Id>, number: u8, bytes: &[u8], now: Instant) {
        self.counters.probes.add(1);
        self.probe = Some(Probe {
            target: header.dst,
            number,
            sent: now,
            acked: false,
            repeats: 0,
            helpers: 0,
            nacks: 0,
            refused: false,
            bytes: bytes.to_vec(),
        });
        let retry = self.settings.timing.ping_retry;
        self.timers.schedule(now + retry, TimerEvent::RepeatPing(number));
        self.timers.schedule(now + retry * 2, TimerEvent::RepeatPing(number));
    }

    /// Sends the ping of the current probe again, so that one lost packet does not count as no response.
    pub(super) fn repeat_ping(&mut self, number: u8) {
        let Some(probe) = self.probe.as_mut().filter(|it| it.number == number && !it.acked) else {
            return;
        };
        if probe.repeats < 2 {
            probe.repeats += 1;
            let (to, bytes) = (probe.target.address, probe.bytes.clone());
            self.effects.push_back(super::Effect::Send { to, bytes });
        }
    }

    /// Pings the target over a stream while other members probe it, because a firewall may drop only the
    /// packets.
    fn ping_by_stream(&mut self, target: Id, now: Instant) {
        let Some(probe) = self.probe.as_ref().filter(|it| it.target == target && !it.acked) else {
            return;
        };
        let bytes = stream::encode(&Request::Ping(probe.bytes.clone()));
        let timing = &self.settings.timing;
        let deadline = timing.probe_interval.saturating_sub(timing.probe_timeout);
        self.send_request(target.address, Purpose::Ping { of: target }, bytes, deadline, now);
    }

    pub(super) fn count_helper(&mut self, target: &Id) {
        if let Some(probe) = self.probe.as_mut().filter(|it| it.target == *target) {
            probe.helpers += 1;
        }
    }

    pub(super) fn on_ack(&mut self, of: Id, number: u8, coordinate: Option<&Coordinate>, now: Instant) {
        self.counters.acks.add(1);
        let Some(probe) = self.probe.as_mut().filter(|it| it.target == of && it.number == number) else {
            return;
        };
        let first = !std::mem::replace(&mut probe.acked, true);
        let took = now.saturating_duration_since(probe.sent);
        if let Some(coordinate) = coordinate.filter(|_| first && probe.repeats == 0) {
            self.update_coordinate(of, coordinate, took);
        }
    }

    pub(super) fn on_nack(&mut self, number: u8) {
        if let Some(probe) = self.probe.as_mut().filter(|it| it.number == number) {
            probe.nacks = probe.nacks.saturating_add(1);
        }
    }

    pub(super) fn on_connection_refused(&mut self, target: Id, now: Instant) {
        if let Some(probe) = self.probe.as_mut().filter(|it| it.target == target) {
            probe.refused = true;
        }
        // If the member is already suspected, the refused connection is reported to the others too.
        if let Some(suspicion) =
            self.suspicions.get_mut(&target.key).filter(|it| it.id == target && !it.refused)
        {
            suspicion.refused = true;
            self.send_vote(target.key, now);
        }
    }

    /// Ends the current probe and updates the local health score. If none of the asked members responded
    /// either, this node probably does not receive all packets.
    fn finish_probe(&mut self) {
        let Some(probe) = self.probe.take() else { return };
        self.refused_target = (probe.refused && !probe.acked).then_some(probe.target);
        self.local_health = if probe.acked {
            self.local_health.saturating_sub(1)
        } else {
            self.counters.probes_failed.add(1);
            match (probe.helpers, probe.nacks) {
                (0, _) => self.local_health + 1,
                (_, 0) => self.local_health + 2,
                _ => self.local_health,
            }
            .min(LOCAL_HEALTH_MAX)
        };
    }

    /// Starts a probe for another member. If the target does not respond, `origin` gets a nack. It then knows
    /// that this node is reachable.
    pub(super) fn start_indirect_probe(&mut self, origin: Id, target: Id, probe: u8, now: Instant) {
        if self.indirect_probes.len() >= INDIRECT_PROBES_MAX {
            self.counters.over_limit.add(1);
            return;
        }
        self.last_request += 1;
        let number = self.last_request;
        self.indirect_probes.push(IndirectProbe { number, origin, target, probe });
        let after = self.settings.timing.probe_timeout.mul_f64(0.8);
        self.timers.schedule(now + after, TimerEvent::SendNack(number));
    }

    pub(super) fn finish_indirect_probe(&mut self, from: Id, origin: Id, probe: u8) {
        self.indirect_probes.retain(|it| !(it.target == from && it.origin == origin && it.probe == probe));
    }

    pub(super) fn send_nack(&mut self, number: u64) {
        if let Some(at) = self.indirect_probes.iter().position(|it| it.number == number) {
            let IndirectProbe { origin, probe, .. } = self.indirect_probes.swap_remove(at);
            let packet = Packet::new(&origin, Body::Nack { from: self.me(), number: probe });
            self.send(&origin, &packet);
        }
    }

    /// Starts or updates a suspicion, and sends this node's vote to the others.
    pub(super) fn add_suspicion(&mut self, id: Id, incarnation: u16, token: u8, refused: bool, now: Instant) {
        match self.suspicions.get_mut(&id.key) {
            // A suspicion that continues keeps its start time.
            Some(known) if known.id == id && known.incarnation == incarnation => {
                if known.token == token && (known.refused || !refused) {
                    return;
                }
                (known.token, known.refused) = (token, known.refused || refused);
            }
            _ => {
                self.counters.suspected.add(1);
                let postponed = Duration::ZERO;
                let suspicion = Suspicion {
                    id,
                    incarnation,
                    token,
                    since: now,
                    refused,
                    reported_failed: false,
                    postponed,
                };
                self.suspicions.insert(id.key, suspicion);
            }
        }
        self.send_vote(id.key, now);
        self.ping_suspect(id, now);
        self.schedule_review(now);
    }

    fn send_vote(&mut self, key: u64, now: Instant) {
        if let Some(suspicion) = self.suspicions.get(&key) {
            let (from, generation) = (self.me().key, suspicion.id.generation);
            let Suspicion { incarnation, refused, .. } = *suspicion;
            self.broadcast(&Item::Vote(Vote { target: key, generation, incarnation, from, refused }));
            self.schedule_push(now);
            self.schedule_suspicion_timeout(key, now);
        }
    }

    pub(super) fn on_vote(&mut self, vote: &Vote, now: Instant) -> bool {
        let me = self.me();
        if vote.target == me.key {
            if vote.generation == me.generation {
                self.on_suspect(vote.incarnation, now);
            }
            return false;
        }
        let known = self.table.get(vote.target).is_some_and(|entry| entry.id.generation <= vote.generation);
        if !known || vote.from == me.key {
            return false;
        }
        let is_new = || Votes::new(vote.generation, vote.incarnation, now);
        if !self.votes.contains_key(&vote.target) && self.votes.len() >= VOTES_MAX {
            self.counters.over_limit.add(1);
            return false;
        }
        let votes = self.votes.entry(vote.target).or_insert_with(is_new);
        if (vote.generation, vote.incarnation) > (votes.generation, votes.incarnation) {
            *votes = is_new();
        }
        if (vote.generation, vote.incarnation) < (votes.generation, votes.incarnation)
            || !votes.add(vote.from, vote.refused)
        {
            return false;
        }
        votes.forwarded = votes.forwarded.saturating_add(1);
        let forward = votes.forwarded <= FORWARDED_VOTES_MAX;
        self.schedule_suspicion_timeout(vote.target, now);
        self.schedule_review(now);
        if let Some(entry) = self.table.get(vote.target) {
            self.ping_suspect(entry.id, now);
        }
        forward
    }

    fn schedule_suspicion_timeout(&mut self, key: u64, now: Instant) {
        if let Some(suspicion) = self.suspicions.get(&key) {
            let deadline = suspicion.deadline(self.votes.get(&key), &self.settings.timing, self.table.size());
            self.timers.schedule(deadline.max(now), TimerEvent::SuspicionTimeout(key));
        }
    }

    /// Declares a member failed, unless the suspicion was refuted or postponed.
    pub(super) fn on_suspicion_timeout(&mut self, key: u64, now: Instant) {
        let Some(suspicion) = self.suspicions.get(&key) else { return };
        let (id, incarnation, token) = (suspicion.id, suspicion.incarnation, suspicion.token);
        // foca does not check this itself: it would tell a member that has refuted the suspicion that it is
        // dead.
        let is_suspect = self
            .foca
            .iter_members()
            .any(|it| *it.id() == id && it.state() == State::Suspect && it.incarnation() == incarnation);
        if !is_suspect {
            self.suspicions.remove(&key);
            self.votes.remove(&key);
            self.counters.cleared.add(1);
            return;
        }
        let mut deadline = suspicion.deadline(self.votes.get(&key), &self.settings.timing, self.table.size());
        if self.table.announces_restart(key) && !suspicion.reported_failed {
            deadline = deadline.max(suspicion.since + RESTART_TIME);
        }
        if deadline > now {
            self.timers.schedule(deadline, TimerEvent::SuspicionTimeout(key));
            return;
        }
        self.suspicions.remove(&key);
        self.votes.remove(&key);
        self.counters.failed.add(1);
        let timer = Timer::ChangeSuspectToDown { member_id: id, incarnation, token };
        self.run_foca(now, |foca, out| foca.handle_timer(timer, out));
    }

    /// Suspects a member that foca itself has not found unresponsive. See [`Suspicion::reported_failed`].
    pub(super) fn suspect(&mut self, id: Id, refused: bool, reported_failed: bool, now: Instant) {
        let Some(known) = self.foca.iter_members().find(|it| *it.id() == id) else { return };
        let incarnation = known.incarnation();
        if known.state() == State::Alive {
            let update = Member::new(id, incarnation, State::Suspect);
            self.run_foca(now, |foca, out| foca.apply_many(std::iter::once(update), true, out));
        }
        self.add_suspicion(id, incarnation, self.token, refused, now);
        if reported_failed && let Some(suspicion) = self.suspicions.get_mut(&id.key) {
            suspicion.reported_failed = true;
            self.schedule_suspicion_timeout(id.key, now);
        }
    }

    /// Refutes a suspicion of this node at once.
    pub(super) fn on_suspect(&mut self, incarnation: u16, now: Instant) {
        if self.local.stage == Stage::Running && incarnation >= self.incarnation {
            let me = Member::new(self.me(), incarnation, State::Suspect);
            self.run_foca(now, |foca, out| foca.apply_many(std::iter::once(me), true, out));
        }
    }

    /// Detects from late timers that this process was paused. Timers are then postponed, because packets that
    /// arrived in the meantime have not been processed yet.
    pub(super) fn detect_pause(&mut self, now: Instant) {
        let late = self.timers.next_deadline().map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        if late < PAUSE_MIN {
            return;
        }
        self.counters.pauses.add(1);
        self.timers.postpone(now, |due| match due {
            TimerEvent::Foca(Timer::SendIndirectProbe { .. }) => Some(Duration::from_millis(500)),
            TimerEvent::Foca(Timer::ProbeRandomMember(_)) => Some(Duration::from_secs(1)),
            _ => None,
        });
        // The time of the pause does not count towards suspicions. The limit ensures that every suspicion
        // ends.
        let by = late + Duration::from_secs(2);
        self.suspicions
            .values_mut()
            .filter(|it| it.postponed < POSTPONED_MAX)
            .for_each(|it| it.postponed += by);
    }
}

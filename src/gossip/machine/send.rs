//! Sends packets. foca's messages are wrapped in our packet format. Queued broadcasts fill the remaining
//! space.

use std::time::Instant;

use foca::{Codec, Header, Message, State};

use super::{Effect, Machine, TimerEvent};
use crate::{
    broadcast_queue::Topic,
    identity::Id,
    recent_events::hash,
    wire::{
        PACKET_FILL_MAX,
        item::Item,
        packet::{Body, Packet, wrap},
        swim::Swim,
    },
};

/// Maximum size of a packet's header: version, flags, receiver, coordinate, incarnation and two lengths.
const HEADER_BYTES_MAX: usize = 36;

impl Machine {
    pub(super) fn send(&mut self, to: &Id, packet: &Packet) {
        let bytes = packet.encode();
        self.effects.push_back(Effect::Send { to: to.address, bytes });
    }

    /// Wraps and sends a message of foca.
    pub(super) fn send_swim(&mut self, to: Id, swim: &[u8], now: Instant) {
        let Ok(header) = Swim.decode_header(swim) else { return };
        self.track_incarnation(header.src_incarnation);
        if header.message == Message::TurnUndead {
            // foca's message contains no generation, so the receiver could not tell how far behind it is.
            self.send_down_notice(to, now);
            return;
        }
        let mut packet = Packet::new(&to, Body::default());
        if matches!(header.message, Message::Ack(_)) {
            packet.coordinate = self.own_coordinate();
        }
        if matches!(header.message, Message::Ping(_)) {
            packet.suspect = self.suspected_incarnation(&to);
        }
        let transmissions = self.settings.timing.transmissions(self.configured_size);
        let bytes_left = PACKET_FILL_MAX.saturating_sub(swim.len() + HEADER_BYTES_MAX);
        let (broadcasts, has_more) = self.broadcasts.take(bytes_left, transmissions);
        packet.broadcasts = broadcasts;
        let bytes = wrap(&packet, swim);
        if let Message::Ping(number) = header.message {
            self.on_ping_sent(&header, number, &bytes, now);
        }
        if let Message::PingReq { target, .. } = &header.message {
            self.count_helper(target);
        }
        self.effects.push_back(Effect::Send { to: to.address, bytes });
        if has_more && header.message == Message::Gossip {
            // When there are many membership updates, foca fills its packets completely. The broadcasts then
            // need their own packet.
            self.send_broadcasts(&to, transmissions);
        }
    }

    fn send_broadcasts(&mut self, to: &Id, transmissions: u8) {
        let bytes_left = self.broadcasts.next_bytes().max(PACKET_FILL_MAX - HEADER_BYTES_MAX - 32);
        let (broadcasts, _) = self.broadcasts.take(bytes_left, transmissions);
        if !broadcasts.is_empty() {
            let packet = Packet { broadcasts, ..Packet::new(to, Body::Broadcasts { from: self.me() }) };
            self.send(to, &packet);
        }
    }

    /// Queues an item that is sent to all members.
    pub(super) fn broadcast(&mut self, item: &Item) {
        let topic = match item {
            Item::Record { id, .. } => Topic::Record(id.key),
            Item::Vote(vote) => Topic::Vote { target: vote.target, from: vote.from },
            Item::Leave { key, .. } => Topic::Leave(*key),
            Item::Force { key, .. } => Topic::Force(*key),
            Item::Event { time, name, payload } => Topic::Event { time: *time, hash: hash(name, payload) },
            Item::Query { id, .. } => Topic::Query(*id),
        };
        self.broadcasts.push(topic, item.encode());
    }

    /// Schedules the next push of queued information. Each item is sent a limited number of times, so pushing
    /// makes it spread faster without adding packets.
    pub(super) fn schedule_push(&mut self, now: Instant) {
        if self.push_scheduled {
            return;
        }
        let timing = &self.settings.timing;
        let soonest = self.last_push.map_or(now, |last| last + timing.eager_interval);
        self.push_scheduled = true;
        self.timers.schedule(soonest.max(now + timing.eager_delay), TimerEvent::PushBroadcasts);
    }

    pub(super) fn push_broadcasts(&mut self, now: Instant) {
        if let Some(until) = self.congestion.start_round(now) {
            return self.timers.schedule(until, TimerEvent::PushBroadcasts);
        }
        self.push_scheduled = false;
        self.last_push = Some(now);
        if self.can_push() {
            self.run_foca(now, |foca, out| foca.gossip(out));
            if self.can_push() {
                self.schedule_push(now);
            }
        }
    }

    /// Returns whether information is queued, and whether a member can receive it.
    fn can_push(&self) -> bool {
        self.foca.num_members() > 0 && (!self.broadcasts.is_empty() || self.foca.updates_backlog() > 0)
    }

    /// Returns the incarnation in which this node suspects a member, if it does.
    pub(super) fn suspected_incarnation(&self, id: &Id) -> Option<u16> {
        let known = self.foca.iter_members().find(|member| member.id() == id)?;
        (known.state() == State::Suspect).then(|| known.incarnation())
    }

    /// Returns the incarnation of a member. `None` if it has failed or has another identity.
    pub(super) fn incarnation_of(&self, id: &Id) -> Option<u16> {
        self.foca.iter_members().find(|member| member.id() == id).map(foca::Member::incarnation)
    }

    fn track_incarnation(&mut self, incarnation: u16) {
        if incarnation > self.incarnation {
            // Another member suspected this node, so this node may also fail to receive packets.
            self.local_health = (self.local_health + 1).min(super::health::LOCAL_HEALTH_MAX);
            self.counters.refuted.add(1);
        }
        self.incarnation = incarnation;
    }

    /// Builds a ping to a member of our choice, because foca selects its targets itself. `suspect` is the
    /// incarnation that the member must refute.
    pub(super) fn build_ping(&self, to: &Id, suspect: Option<u16>) -> Vec<u8> {
        let header =
            Header { src: self.me(), src_incarnation: self.incarnation, dst: *to, message: Message::Ping(0) };
        Packet { suspect, ..Packet::new(to, Body::Swim { header, updates: Vec::new() }) }.encode()
    }
}

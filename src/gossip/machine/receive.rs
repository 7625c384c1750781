//! Processes received packets. Invalid packets, packets for other identities and information about this node
//! are handled here; foca gets only what it can judge.

use std::{net::SocketAddr, time::Instant};

use foca::{Member, Message};

use super::{Machine, join_leave::Stage};
use crate::{
    identity::Id,
    settings::Kind,
    wire::{
        Malformed,
        item::Item,
        packet::{Body, Packet, swim_bytes},
        stream::State,
    },
};

impl Machine {
    pub fn on_packet(&mut self, _from: SocketAddr, bytes: &[u8], now: Instant) {
        self.process_packet(bytes, now);
        self.finish(now);
    }

    /// Processes a packet, and returns whether it was valid and addressed to this node.
    pub(super) fn process_packet(&mut self, bytes: &[u8], now: Instant) -> bool {
        if self.local.stage == Stage::Stopped {
            return false;
        }
        let me = self.me();
        let packet = match Packet::decode(bytes, &me) {
            Ok(packet) => packet,
            Err(error) => {
                self.count_malformed(&error);
                return false;
            }
        };
        let sender = packet.sender();
        if self.proofs.is_impostor(&sender) {
            return false;
        }
        // Packets to former identities of this node are accepted. foca would ignore them, and if many members
        // renew their identities at once, they could not reach each other.
        let for_former_identity = self.local.former_identities.contains(&packet.to);
        if !for_former_identity && !packet.is_for(&me) {
            self.on_misaddressed(&packet, sender, now);
            return false;
        }
        if sender.key == me.key && !matches!(packet.body, Body::Conflict { .. }) {
            self.on_name_conflict(sender, now);
            return false;
        }
        if self.table.get(sender.key).is_none()
            && self.is_full()
            && !matches!(packet.body, Body::Conflict { .. })
        {
            self.counters.over_limit.add(1);
            return false;
        }
        if self.is_pruned(sender) {
            // foca no longer knows this member, and would treat it as new.
            self.send_down_notice(sender, now);
            return true;
        }
        self.last_sender = Some(sender);
        let Packet { coordinate, suspect, broadcasts, body, .. } = packet;
        if let Some(incarnation) = suspect.filter(|_| !for_former_identity) {
            self.on_suspect(incarnation, now);
        }
        match body {
            Body::Swim { header, updates } => {
                let ack = match header.message {
                    Message::Ack(number) => Some((header.src, number)),
                    Message::ForwardedAck { origin, probe_number } => Some((origin, probe_number)),
                    _ => None,
                };
                match &header.message {
                    Message::Ack(_) => self.on_direct_ack(sender),
                    Message::PingReq { target, probe_number } => {
                        self.start_indirect_probe(sender, *target, *probe_number, now)
                    }
                    Message::IndirectAck { target, probe_number } => {
                        self.finish_indirect_probe(sender, *target, *probe_number)
                    }
                    _ => {}
                }
                if let Some((of, number)) = ack {
                    self.on_ack(of, number, coordinate.as_ref(), now);
                }
                let updates = self.filter_updates(updates, sender, now);
                let is_only_for_broadcasts = header.message == Message::Gossip
                    && updates.is_empty()
                    && self.local.has_peers
                    && self.is_known_alive(sender, header.src_incarnation);
                if !is_only_for_broadcasts {
                    let message = swim_bytes(&header, &updates);
                    self.run_foca(now, |foca, out| foca.handle_data(&message, out));
                }
                self.on_broadcasts(broadcasts, now);
            }
            Body::Broadcasts { .. } => self.on_broadcasts(broadcasts, now),
            Body::Nack { number, .. } => self.on_nack(number),
            Body::Down { from, key, generation } => self.on_down(from, key, generation, now),
            Body::Digest { from, digest } => self.on_digest(from, digest, now),
            Body::Conflict { other, first_generation } => self.on_conflict(other, first_generation, now),
        }
        true
    }

    pub(super) fn count_malformed(&self, error: &Malformed) {
        match error {
            Malformed::Invalid => self.counters.malformed.add(1),
            Malformed::UnknownVersion => self.counters.unknown_version.add(1),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.table.listed() >= self.settings.members_max
    }

    /// Handles a packet for another identity. It may be for this node before its restart; the sender is then
    /// informed of the new identity.
    fn on_misaddressed(&mut self, packet: &Packet, sender: Id, now: Instant) {
        self.counters.misaddressed.add(1);
        let known =
            self.table.get(sender.key).is_some_and(|entry| entry.id == sender && entry.state.is_present());
        let is_ping = matches!(&packet.body, Body::Swim { header, .. }
            if matches!(header.message, Message::Ping(_) | Message::IndirectPing { .. }));
        if known && is_ping && self.local.may_announce(self.age(now)) && self.local.stage == Stage::Running {
            self.run_foca(now, |foca, out| foca.announce(sender, out));
        }
    }

    /// Removes updates that foca would misjudge: about other identities of this node, about removed or
    /// unknown dead members, and those beyond the limit of members. Also removes repeated reports of a join.
    fn filter_updates(&mut self, updates: Vec<Member<Id>>, sender: Id, now: Instant) -> Vec<Member<Id>> {
        let me = self.me();
        let mut remaining = self.settings.members_max.saturating_sub(self.table.listed());
        let mut accepted = Vec::with_capacity(updates.len());
        for update in updates {
            let id = *update.id();
            if id.key == me.key && id != me {
                self.on_name_conflict(id, now);
            } else if id == me && self.local.stage != Stage::Running {
                // This node is leaving, so it does not refute the update.
            } else if id.key != me.key && self.table.get(id.key).is_none() {
                if update.state() == foca::State::Down {
                    // foca would store this silently, and later ignore that the member is alive.
                    continue;
                }
                if remaining == 0 {
                    self.counters.over_limit.add(1);
                    continue;
                }
                remaining -= 1;
                accepted.push(update);
            } else if self.is_pruned(id) {
                // The member was removed on purpose. foca no longer knows it, and would add it again.
            } else if update.state() == foca::State::Down && id != sender && self.doubts_failure(id) {
                self.verify_soon(id, now);
            } else if update.state() != foca::State::Alive || !self.is_known_alive(id, update.incarnation()) {
                accepted.push(update);
            }
        }
        accepted
    }

    /// Returns whether a reported failure needs a test of its own. Between datacenters, the reporter may just lack a route.
    fn doubts_failure(&self, id: Id) -> bool {
        self.settings.kind == Kind::Wan
            && id != self.me()
            && self.suspicions.get(&id.key).is_none_or(|suspicion| suspicion.id != id)
            && self.table.get(id.key).is_some_and(|entry| entry.id == id && entry.state == State::Alive)
    }

    /// Returns whether this member was removed from the list, in this or a later generation.
    fn is_pruned(&self, id: Id) -> bool {
        let known = self.table.get(id.key);
        known.is_some_and(|entry| entry.state == State::Pruned && entry.id.generation >= id.generation)
    }

    /// Returns whether the table has this or a later version of another member's record. Each record arrives many
    /// times, and only the first copy is decoded.
    pub(super) fn has_record(&self, id: &Id, version: u64) -> bool {
        let known = self.table.get(id.key).and_then(|entry| entry.record.as_ref());
        id.key != self.me().key && known.is_some_and(|record| record.version >= version)
    }

    /// Returns whether foca would learn nothing from the report that a member is alive in this incarnation. foca
    /// searches its whole list of members for each report.
    fn is_known_alive(&self, id: Id, incarnation: u16) -> bool {
        incarnation == 0 && self.table.get(id.key).is_some_and(|it| it.id == id && it.state.is_present())
    }

    fn on_broadcasts(&mut self, broadcasts: Vec<Vec<u8>>, now: Instant) {
        for bytes in broadcasts {
            if Item::record_version(&bytes).is_some_and(|(id, version)| self.has_record(&id, version)) {
                continue;
            }
            match Item::decode(&bytes) {
                Ok(item) => self.on_broadcast(item, now),
                Err(error) => self.count_malformed(&error),
            }
        }
    }

    fn on_broadcast(&mut self, item: Item, now: Instant) {
        let is_new = match &item {
            Item::Record { id, record } => self.on_record(id, record, now),
            Item::Vote(vote) => self.on_vote(vote, now),
            Item::Leave { key, generation } => self.on_leave(*key, *generation, now),
            Item::Force { key, generation, prune } => self.on_force_leave(*key, *generation, *prune, now),
            Item::Event { time, name, payload } => self.on_event(*time, name, payload),
            Item::Query { time, id, origin, name, payload } => {
                self.on_query(*time, *id, *origin, name, payload)
            }
        };
        if is_new {
            self.broadcast(&item);
            self.schedule_push(now);
        }
    }
}

//! Decides which agents may be members, and finds out whether the other members accept this node.
//!
//! A name or node ID belongs to the member that has it, until that member fails or leaves. An agent that asks for
//! one is refused, and the member is probed, so that a restarted agent does not have to wait long for its own name or
//! ID.

use std::{net::SocketAddr, time::Instant};

use super::{
    Machine, PoolEvent, identity_renewal::conflict_message, join_leave::Stage, stream_requests::Purpose,
};
use crate::{
    identity::{Id, key},
    settings::Kind,
    wire::{
        item::Record,
        stream::{Row, State},
    },
};

/// Error for an agent that contacts itself at another of its addresses.
const JOINED_ITSELF: &str = "this address belongs to the agent itself";

impl Machine {
    /// Returns the reason why a member may not be in this pool. Members that left are always accepted. `batch` has
    /// the rows that arrived together with this member.
    pub(super) fn rejection_reason(
        &self,
        id: &Id,
        record: &Record,
        state: State,
        batch: &[Row],
    ) -> Option<String> {
        match self.settings.kind {
            _ if state >= State::Left => None,
            Kind::Lan => self.table.lan_rejection(&self.me(), &self.settings.datacenter, id, record, state),
            Kind::Wan
                if self.proofs.control.iter().any(|control| control.prover.has_abandoned(&record.tags)) =>
            {
                Some(format!(
                    "Member '{}' belongs to a set of servers that was given up with 'lictor rejoin'",
                    record.name
                ))
            }
            Kind::Wan => self
                .table
                .wan_rejection(id, record, batch)
                .or_else(|| self.local.known_datacenters.rejection(record)),
        }
    }

    /// Returns whether information about a member must be ignored because it may not be in this pool, or because
    /// another member owns its node ID.
    ///
    /// Two members with the same node ID may have joined at the same time through different members, or one while the
    /// other was cut off. All members then accept the one that started first, and the other one stops.
    pub(super) fn is_rejected(&self, id: &Id, record: &Record, state: State, batch: &[Row]) -> bool {
        state.is_present()
            && self.rejection_reason(id, record, state, batch).is_some()
            && (self.settings.kind == Kind::Wan
                || !self.table.has_younger_owner(&self.settings.datacenter, id, record))
    }

    /// Pings an older member with this node's ID, if there is one. Its entry is not enough to stop this node, because
    /// it may describe this agent before it was renamed.
    pub(super) fn check_own_id(&mut self, now: Instant) {
        if self.settings.kind == Kind::Lan
            && self.local.stage == Stage::Running
            && let Some(of) = self.table.older_owner(self.me().key).map(|entry| entry.id)
        {
            self.ping_by_request(of, Purpose::IdConflict { of }, now);
        }
    }

    /// Handles that an older member with this node's ID has responded.
    pub(super) fn on_id_conflict(&mut self, other: Id) {
        let name = self.table.get(other.key).and_then(|entry| Some(entry.record.as_ref()?.name.clone()));
        if let Some(name) = name.filter(|_| self.local.stage == Stage::Running) {
            let id = self.settings.id;
            self.stop_for_conflict(format!(
                "Member '{name}' has conflicting node ID '{id}' with this agent's ID"
            ));
        }
    }

    /// Stops taking part in the pool, because an older agent has this node's name or node ID.
    pub(super) fn stop_for_conflict(&mut self, text: String) {
        self.local.stage = Stage::Stopped;
        self.set_admitted(false);
        self.emit(PoolEvent::Conflict(text));
    }

    /// Returns the reason why an agent may not join.
    pub(super) fn join_refusal(&mut self, row: &Row, now: Instant) -> Option<String> {
        let me = self.me();
        let Some(record) = row.record.as_ref().filter(|it| it.fits() && key(&it.name) == row.id.key) else {
            return Some("the agent's name or tags are invalid".into());
        };
        if row.id == me {
            return Some(JOINED_ITSELF.into());
        }
        if row.id.key == me.key && row.id.address == me.address {
            return None;
        }
        if self.detect_impostor(row, now) {
            let name = &record.name;
            return Some(format!(
                "Member '{name}' cannot prove its name; it needs an invitation from `lictor invite`, and port 8300 of a server"
            ));
        }
        if let Some(text) = self.rejection_reason(&row.id, record, row.state, &[]) {
            let owner = self.table.other_owner(&row.id, record).filter(|_| self.settings.kind == Kind::Lan);
            if let Some(owner) = owner.map(|entry| entry.id) {
                self.verify(owner, now);
            }
            return Some(text);
        }
        let known = self.table.get(row.id.key);
        if known.is_none_or(|entry| entry.state == State::Pruned) && self.is_full() {
            return Some(format!("the pool has reached its limit of {} members", self.settings.members_max));
        }
        let known = known.filter(|it| self.table.is_proved(it));
        let old = known.filter(|it| it.state == State::Alive && it.id.address != row.id.address)?.id;
        self.verify(old, now);
        self.counters.conflicts.add(1);
        Some(conflict_message(&record.name, old.address, row.id.address))
    }

    /// Records whether the other members accept this node.
    pub(super) fn set_admitted(&mut self, is_admitted: bool) {
        let is_admitted = is_admitted && self.local.stage != Stage::Stopped;
        if std::mem::replace(&mut self.local.is_admitted, is_admitted) != is_admitted {
            self.emit(PoolEvent::Admitted(is_admitted));
        }
    }

    /// Handles that the agent at `from` has refused this node. This means nothing if it belongs to another pool.
    pub(super) fn on_refused(&mut self, from: SocketAddr) {
        let me = self.me().key;
        if self.table.entries().any(|it| it.address() == from && it.state.is_present() && it.id.key != me) {
            self.set_admitted(false);
        }
    }

    /// Asks a member whether it accepts this node, unless that is known. A node that others have contacted knows
    /// members without having joined.
    pub(super) fn ask_for_admission(&mut self, now: Instant) {
        if self.local.is_admitted || self.settings.kind == Kind::Wan || !self.can_sync() {
            return;
        }
        let me = self.me().key;
        let member =
            self.table.random_entry(&mut self.random, |it| it.state == State::Alive && it.id.key != me);
        if let Some(address) = member.map(|entry| entry.address()) {
            self.request_sync(address, Purpose::Sync, now);
        }
    }
}

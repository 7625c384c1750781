//! Applies [`Control`]: checks the proofs of records, and keeps agents out that have none.
//!
//! foca accepts any identity from a holder of the gossip key. So the table may have an identity that its host has not
//! signed, but then it does not publish that member as alive.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Instant};

use super::Machine;
use crate::{
    identity::{Id, key},
    member::Tags,
    member_table::{Entry, StoredRecord},
    proof::Control,
    wire::{item::Record, stream::Row},
};
use lictor_catalog::Text;

#[derive(Default)]
pub(super) struct Proofs {
    pub control: Option<Control>,
    /// The results of the current input by the key of the member, so that each record is verified once.
    verified: BTreeMap<u64, (u64, Arc<Tags>, Option<Id>)>,
    /// The agents that have recently claimed a name without a proof, by the key of that name and their address.
    impostors: BTreeMap<(u64, SocketAddr), Impostor>,
    has_changed: bool,
}

/// An agent that has claimed a name without a valid proof.
struct Impostor {
    name: Text,
    /// Time of the last attempt, in milliseconds since the start of this node.
    at: i64,
    /// The member that has proved this name. It may have the address that the impostor claims.
    original: Option<Id>,
}

/// Time without a further attempt after which an impostor is forgotten. Agents repeat a join every 30 s.
const IMPOSTOR_MILLIS: i64 = 90_000;

/// Maximum number of remembered impostors. Further ones are refused, too.
const IMPOSTORS_MAX: usize = 64;

impl Proofs {
    pub fn end_input(&mut self) {
        self.verified.clear();
    }

    pub fn is_impostor(&self, id: &Id) -> bool {
        self.impostors.get(&(id.key, id.address)).is_some_and(|impostor| impostor.original != Some(*id))
    }

    fn forget(&mut self, is_forgotten: impl Fn(&(u64, SocketAddr), i64) -> bool) {
        let count = self.impostors.len();
        self.impostors.retain(|key, impostor| !is_forgotten(key, impostor.at));
        self.has_changed |= self.impostors.len() < count;
    }
}

impl Machine {
    /// Sets how this node proves its identity, and whether other members must do that.
    pub fn set_control(&mut self, control: Option<Control>, now: Instant) {
        let credential = |control: &Option<Control>| control.as_ref().map(|it| it.credential.clone());
        let is_new = credential(&control) != credential(&self.proofs.control);
        let is_required = control.as_ref().is_some_and(|control| control.is_required);
        self.proofs.control = control;
        self.proofs.forget(|_, _| true);
        if is_new {
            self.update_own_record(0);
            self.schedule_push(now);
        }
        self.table.requires_proof = is_required;
        for mut entry in Vec::from_iter(self.table.entries().cloned()) {
            if let Some(stored) = entry.record.as_ref().filter(|stored| stored.signer.is_none()) {
                entry.record = Some(self.stored(stored.record()));
            }
            self.table.insert(entry);
        }
        self.finish(now);
    }

    pub fn requires_proofs(&self) -> bool {
        self.table.requires_proof
    }

    pub fn is_controlled(&self) -> bool {
        self.proofs.control.is_some()
    }

    /// Returns the names and addresses of the agents that were refused because they have no proof, if they have changed.
    pub fn take_impostors(&mut self) -> Option<Vec<(Text, SocketAddr)>> {
        let has_changed = std::mem::take(&mut self.proofs.has_changed);
        let all =
            self.proofs.impostors.iter().map(|((_, address), impostor)| (impostor.name.clone(), *address));
        has_changed.then(|| all.collect())
    }

    /// Returns a record in the form for the table.
    pub(super) fn stored(&mut self, record: Record) -> Arc<StoredRecord> {
        let signer = self.signer(&record);
        if let Some(id) = signer {
            self.proofs.forget(|key, _| *key == (id.key, id.address));
        }
        StoredRecord::signed(record, signer)
    }

    fn signer(&mut self, record: &Record) -> Option<Id> {
        let (control, key) = (self.proofs.control.as_ref()?, key(&record.name));
        match self.proofs.verified.get(&key) {
            Some((version, tags, signer))
                if *version == record.version && Arc::ptr_eq(tags, &record.tags) =>
            {
                *signer
            }
            _ => {
                let signer = control.signer(record).filter(|id| id.key == key);
                self.proofs.verified.insert(key, (record.version, record.tags.clone(), signer));
                signer
            }
        }
    }

    /// Returns whether a record must be ignored, because it has no valid proof.
    pub(super) fn lacks_proof(&mut self, record: &Record) -> bool {
        self.table.requires_proof && self.signer(record).is_none()
    }

    /// Returns whether a row from another member must be ignored. An unknown member that is gone may have a record from
    /// before the proofs. It is accepted, because the tables would otherwise differ until it expires.
    pub(super) fn is_unproved(&mut self, row: &Row) -> bool {
        // A tombstone says nothing about its member, so it needs no proof, and its version vouches for no other record.
        let entry = self.table.get(row.id.key);
        let known = entry.map(|entry: &Entry| entry.whole_record().map_or(0, |record| record.version));
        row.record.as_ref().filter(|_| !row.is_tombstone()).is_some_and(|record| {
            known.map_or(row.state.is_present(), |known| record.version > known) && self.lacks_proof(record)
        })
    }

    /// Returns whether the agent that has sent its own row is an impostor. Its packets are ignored from then on.
    pub(super) fn detect_impostor(&mut self, row: &Row, now: Instant) -> bool {
        let Some(record) = row.record.as_ref().filter(|_| self.table.requires_proof) else { return false };
        if self.signer(record).is_some_and(|id| id.address == row.id.address) {
            self.proofs.forget(|key, _| *key == (row.id.key, row.id.address));
            return false;
        }
        // A request from before a rotation can arrive after its host has proved a newer record. It is only refused.
        let known = self.table.get(row.id.key).and_then(|entry| entry.record.as_ref());
        let signer = known.filter(|known| known.version > record.version).and_then(|known| known.signer);
        if signer.is_some_and(|id| id.address == row.id.address && id.generation >= row.id.generation) {
            return true;
        }
        if self.proofs.impostors.len() < IMPOSTORS_MAX || self.proofs.is_impostor(&row.id) {
            // The record is verified again, because the keys may have changed since it was stored.
            let known = known.map(|known| known.record());
            let original = known.and_then(|known| self.signer(&known));
            let attempt = Impostor { name: record.name.clone(), at: self.age(now), original };
            self.proofs.has_changed |=
                self.proofs.impostors.insert((row.id.key, row.id.address), attempt).is_none();
        }
        true
    }

    /// Asks the members whose new identity has arrived without its record, and forgets former impostors. Call it every second.
    pub(super) fn maintain_proofs(&mut self, now: Instant) {
        let at = self.age(now);
        self.proofs.forget(|_, last| at - last >= IMPOSTOR_MILLIS);
        for id in self.table.age_unproved() {
            if !self.proofs.is_impostor(&id) {
                self.compare_if_allowed(id.address, now);
            }
        }
    }
}

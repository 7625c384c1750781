//! Functions of the state machine that only tests use.

use std::time::Instant;

use foca::Member;

use super::{Machine, PoolEvent};
use crate::{
    member_table::{Entry, MemberTable},
    settings::JournalEntry,
    wire::stream::{Reply, Row},
};

impl Machine {
    /// Returns this node's own entry.
    pub(crate) fn own_entry(&self) -> Entry {
        self.table.get(self.me().key).expect("the table contains this node").clone()
    }

    /// Replaces the table, as if this node had known all these members before.
    pub(crate) fn set_members(&mut self, mut everyone: MemberTable, now: Instant) {
        let me = self.me();
        let others: Vec<_> = everyone.entries().map(|it| it.id).filter(|id| *id != me).collect();
        for entry in everyone.entries().filter(|it| it.id != me) {
            let name = entry.record.as_ref().expect("every entry has a record").name.clone();
            self.emit(PoolEvent::Save(JournalEntry::Here { name, address: entry.id.address }));
        }
        everyone.requires_proof = self.table.requires_proof;
        self.table = everyone;
        self.set_admitted(true);
        self.run_foca(now, |foca, out| foca.apply_many(others.into_iter().map(Member::alive), false, out));
        self.finish(now);
    }

    #[cfg(test)]
    pub(crate) fn renew_for_test(&mut self, generation: u64, now: Instant) {
        self.renew(generation, now);
        self.finish(now);
    }

    /// Returns the reply to a comparison of tables, as if this node had another table.
    pub(crate) fn sync_reply_from(&mut self, table: &mut MemberTable, sender: &Row, sums: &[u8]) -> Reply {
        std::mem::swap(&mut self.table, table);
        let reply = self.sync_reply(sender, false, sums, self.started);
        std::mem::swap(&mut self.table, table);
        reply
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.local.is_admitted
    }

    #[cfg(test)]
    pub(crate) fn local_health(&self) -> u32 {
        self.local_health
    }

    #[cfg(test)]
    pub(crate) fn digest(&self) -> u64 {
        self.table.digest()
    }

    #[cfg(test)]
    pub(crate) fn backlog(&self) -> usize {
        self.foca.updates_backlog()
    }
}

impl FromIterator<Entry> for MemberTable {
    fn from_iter<T: IntoIterator<Item = Entry>>(entries: T) -> MemberTable {
        let mut table = MemberTable::default();
        entries.into_iter().for_each(|entry| table.insert(entry));
        table
    }
}

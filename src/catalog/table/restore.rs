//! Brings the records of the declared tables back in a running datacenter.

use std::{collections::BTreeMap, sync::Arc};

use super::{AnyRecord, Declaration, Listed, Origin, Record, RecordKey, with_type};
use crate::{Catalog, command::write::Write};

/// What a restore in a running datacenter does with the records of a table. Stored commands depend on it, so a change needs a
/// new command version.
pub enum OnRestore<R> {
    /// Operators write the records, so they return to their state in the snapshot.
    GoesBack,
    /// The records describe what runs now. None is added, changed or deleted.
    Stays,
    /// The records for which the function returns `true` stay, and the others go back.
    StaysIf(fn(&R) -> bool),
}

impl AnyRecord {
    /// Returns whether two records are equal apart from their indexes.
    pub fn has_content_of(&self, other: &AnyRecord) -> bool {
        self.with_indexes(other.indexes()) == *other
    }

    pub(crate) fn indexes(&self) -> [u64; 2] {
        with_type!(AnyRecord, self, record => record.indexes())
    }

    fn with_indexes(&self, indexes: [u64; 2]) -> AnyRecord {
        with_type!(AnyRecord, self, record => {
            let mut copy = R::clone(record);
            copy.set_indexes(indexes);
            R::any(Arc::new(copy))
        })
    }

    /// Returns whether a restore leaves this record of `catalog` alone.
    fn stays(&self, catalog: &Catalog, is_secondary: bool) -> bool {
        let is_copy = is_secondary && self.origin(catalog) != Origin::Local;
        is_copy
            || with_type!(AnyRecord, self, record => match R::ON_RESTORE {
                OnRestore::GoesBack => false,
                OnRestore::Stays => true,
                OnRestore::StaysIf(stays) => stays(record),
            })
    }

    /// Removes the links of a token to the policies and roles that the catalog lacks.
    fn without_missing_links(mut self, catalog: &Catalog) -> AnyRecord {
        if let AnyRecord::AclTokens(token) = &mut self {
            let token = Arc::make_mut(token);
            token.links.policies.retain(|id| catalog.policy(*id).is_some());
            token.roles.retain(|id| catalog.role(*id).is_some());
        }
        self
    }

    /// Returns whether the catalog has all that this record refers to, and no other record with its name or secret.
    fn fits(&self, catalog: &Catalog) -> bool {
        let is_secret_taken = match self {
            AnyRecord::AclTokens(token) => {
                catalog.token_by_secret(&token.secret.0).is_some_and(|owner| owner.accessor != token.accessor)
            }
            _ => false,
        };
        !is_secret_taken && self.check(catalog).is_ok()
    }
}

impl Write<'_> {
    /// Brings one table back. The tables that are listed before it must be back already.
    pub(crate) fn bring_table_back(&mut self, table: &Declaration, snapshot: &Catalog, is_secondary: bool) {
        // Of two records with the same key, the one that stays wins.
        let current: Vec<AnyRecord> = (table.records)(self.catalog).collect();
        let returning = (table.records)(snapshot).filter(|record| !record.stays(snapshot, is_secondary));
        let staying = current.iter().filter(|record| record.stays(self.catalog, is_secondary)).cloned();
        let mut wanted: BTreeMap<RecordKey, AnyRecord> = BTreeMap::new();
        for record in returning.chain(staying) {
            wanted.insert(record.key(), record.without_missing_links(self.catalog));
        }

        // All deletions come first, because two records may have exchanged their names.
        let mut created = BTreeMap::new();
        for record in current {
            let key = record.key();
            let is_unchanged = wanted.get(&key).is_some_and(|wanted| wanted.has_content_of(&record));
            if is_unchanged && record.fits(self.catalog) {
                wanted.remove(&key);
            } else {
                created.insert(key.clone(), record.indexes()[0]);
                self.delete(key);
            }
        }
        for (key, record) in wanted {
            if record.fits(self.catalog) {
                let created = created.get(&key).copied().unwrap_or(self.index);
                self.store(record.with_indexes([created, self.index]));
            }
        }
    }
}

//! Finds the changes that a copy would take back: those of a deposed primary datacenter, and those that replaced servers lack.

use std::collections::BTreeMap;

use super::{
    copy::GlobalData,
    loss::{Loss, loss_of},
    records::{CopyOrigin, DeletedKey, Federation, Inheritance},
};
use crate::{AnyRecord, Catalog, RecordKey, Text, command::write::Write};

/// A write that the new primary datacenter does not have.
pub struct LostWrite {
    pub kind: WriteKind,
    pub record: AnyRecord,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum WriteKind {
    Creation,
    Change,
    Deletion,
}

/// A record before and after a copy. `None` where it does not exist.
type Replacement = (Option<AnyRecord>, Option<AnyRecord>);

/// Maximum number of remembered deletions of global records. If restored servers make more and are then deposed, each record that
/// they lack counts as a lost deletion.
const DELETIONS_MAX: usize = 1024;

impl GlobalData {
    /// Returns the writes of a former primary datacenter that this complete copy from its successor would undo.
    pub fn lost_writes(&self, catalog: &Catalog) -> Vec<LostWrite> {
        let Some(federation) = catalog.federation() else { return Vec::new() };
        let Some(written) = &federation.copied else { return Vec::new() };
        let inherited = self.datacenters.get(&federation.own).and_then(|own| own.inherited.as_ref());
        let inherited = inherited.filter(|inherited| inherited.role == written.role);
        let common_index = inherited.and_then(|inherited| federation.last_common_index(inherited));
        let kept_index = common_index.unwrap_or(federation.promotion_index);
        // After further moves, a record that is missing here may also be a new one.
        let knows_deletions = self.origin.role.epoch <= written.role.epoch + 1;
        // Restored servers also lack the records that were created after their backup.
        let has_gone_back = inherited.is_some_and(|inherited| kept_index < inherited.index);
        let is_deleted_here = |record: &AnyRecord| {
            knows_deletions
                && record.indexes()[0] <= self.promotion_index
                && (!has_gone_back || federation.may_have_deleted(&record.key(), kept_index))
        };

        let (deleted, records) = self.difference(catalog);
        let replacements = self.replacements(catalog, &deleted, &records, &catalog.own_inheritance(false));
        let lost = replacements.into_iter().filter_map(|replacement| match replacement {
            (Some(record), _) if record.indexes()[1] <= kept_index => None,
            (Some(record), None) => Some(LostWrite { kind: WriteKind::Creation, record }),
            (Some(record), Some(_)) => Some(LostWrite { kind: WriteKind::Change, record }),
            (None, copied) => {
                Some(LostWrite { kind: WriteKind::Deletion, record: copied.filter(is_deleted_here)? })
            }
        });
        lost.collect()
    }

    /// Returns whether this difference has a change that an operator would miss.
    pub(super) fn changes_what_matters(
        &self,
        catalog: &Catalog,
        deleted: &[RecordKey],
        records: &[AnyRecord],
    ) -> bool {
        let inheritance = catalog.inheritance().cloned().unwrap_or_default();
        !self.replacements(catalog, deleted, records, &inheritance).is_empty()
    }

    /// Returns whether it would be a loss to take these records back later.
    pub(super) fn adds_what_matters(catalog: &Catalog, own: &Text, records: &[AnyRecord]) -> bool {
        let loss = |record: &AnyRecord| loss_of(Some(record), catalog.record(&record.key()).as_ref(), own, 0);
        records.iter().any(|record| loss(record) != Loss::Harmless)
    }

    fn replacements(
        &self,
        catalog: &Catalog,
        deleted: &[RecordKey],
        records: &[AnyRecord],
        inheritance: &Inheritance,
    ) -> Vec<Replacement> {
        let mut all = Vec::from_iter(deleted.iter().map(|key| (catalog.record(key), None)));
        all.extend(records.iter().map(|record| (catalog.record(&record.key()), Some(record.clone()))));

        let mut own_logins = logins(inheritance);
        for (key, copied) in logins(&self.inheritance) {
            let own = own_logins.remove(&key);
            if !own.as_ref().is_some_and(|own| own.has_content_of(&copied)) {
                all.push((own, Some(copied)));
            }
        }
        all.extend(own_logins.into_values().map(|own| (Some(own), None)));

        let own = catalog.federation().map(|federation| federation.own.clone()).unwrap_or_default();
        let now = self.origin.current_at;
        all.retain(|(before, after)| loss_of(before.as_ref(), after.as_ref(), &own, now) != Loss::Harmless);
        all
    }
}

impl Federation {
    /// Returns the last index of this datacenter whose writes a copy has. Restored servers and old disks use the later ones again.
    fn last_common_index(&self, copy: &CopyOrigin) -> Option<u64> {
        let common = self.periods.iter().find(|period| copy.periods.contains(&period.id))?;
        Some(common.end.map_or(copy.index, |end| end.min(copy.index)))
    }

    /// Returns whether this datacenter has deleted a record after an index, or has forgotten some deletions of that time.
    fn may_have_deleted(&self, key: &RecordKey, after: u64) -> bool {
        let key = DeletedKey::from(key);
        let mut later = self.deletions.iter().take_while(|(index, _)| *index > after);
        later.clone().count() == DELETIONS_MAX || later.any(|(_, deleted)| *deleted == key)
    }
}

impl Write<'_> {
    /// Remembers that a primary datacenter is about to delete a global record.
    pub(crate) fn remember_deletion(&mut self, key: &RecordKey) {
        if !self.catalog.federation().is_some_and(|federation| federation.is_primary()) {
            return;
        }
        let is_global = match key {
            RecordKey::AclTokens(accessor) => {
                self.catalog.token(*accessor).is_some_and(|token| !token.is_local && token.host.is_none())
            }
            RecordKey::AclAuthMethods(_) | RecordKey::AclBindingRules(_) => true,
            _ => key.table().is_from_primary,
        };
        if is_global && self.catalog.record(key).is_some() {
            let deletion = (self.index, DeletedKey::from(key));
            self.change_federation(|federation| {
                federation.deletions.insert(0, deletion);
                federation.deletions.truncate(DELETIONS_MAX);
            });
        }
    }
}

fn logins(inheritance: &Inheritance) -> BTreeMap<RecordKey, AnyRecord> {
    let methods = inheritance.auth_methods.iter().cloned().map(AnyRecord::AclAuthMethods);
    let rules = inheritance.binding_rules.iter().cloned().map(AnyRecord::AclBindingRules);
    methods.chain(rules).map(|record| (record.key(), record)).collect()
}

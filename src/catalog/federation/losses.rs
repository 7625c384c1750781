//! Finds the changes that a copy would take back: those of a deposed primary datacenter, and those that replaced servers lack.

use std::collections::BTreeMap;

use super::{copy::GlobalData, records::Inheritance};
use crate::{AnyRecord, Catalog, RecordKey, Text};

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

impl GlobalData {
    /// Returns the writes of a former primary datacenter that this complete copy from its successor would undo.
    pub fn lost_writes(&self, catalog: &Catalog) -> Vec<LostWrite> {
        let Some(federation) = catalog.federation() else { return Vec::new() };
        let Some(written) = &federation.copied else { return Vec::new() };
        let inherited = self.datacenters.get(&federation.own).and_then(|own| own.inherited.as_ref());
        let inherited = inherited.filter(|inherited| inherited.role == written.role);
        let kept_index = inherited.map_or(federation.promotion_index, |inherited| inherited.index);
        // After further moves, a record that is missing here may also be a new one.
        let knows_deletions = self.origin.role.epoch <= written.role.epoch + 1;

        let (deleted, records) = self.difference(catalog);
        let replacements = self.replacements(catalog, &deleted, &records, &catalog.own_inheritance(false));
        let lost = replacements.into_iter().filter_map(|replacement| match replacement {
            (Some(record), _) if record.indexes()[1] <= kept_index => None,
            (Some(record), None) => Some(LostWrite { kind: WriteKind::Creation, record }),
            (Some(record), Some(_)) => Some(LostWrite { kind: WriteKind::Change, record }),
            (None, copied) => {
                let record =
                    copied.filter(|record| knows_deletions && record.indexes()[0] <= self.promotion_index)?;
                Some(LostWrite { kind: WriteKind::Deletion, record })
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
        records.iter().any(|record| matters(&(Some(record.clone()), catalog.record(&record.key())), own, 0))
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
        all.retain(|replacement| matters(replacement, &own, self.origin.current_at));
        all
    }
}

/// Returns whether a replacement in the datacenter `own` could be a loss. Its own hosts never go back, and agents repeat what they
/// report about themselves. `now` is in nanoseconds since 1970.
fn matters(replacement: &Replacement, own: &Text, now: u64) -> bool {
    use AnyRecord::{AclTokens, Invitations};
    match replacement {
        (Some(AclTokens(token)), _) | (_, Some(AclTokens(token))) if token.host.is_none() => {
            !token.is_expired(now)
        }
        (Some(AclTokens(before)), Some(AclTokens(after))) => {
            let hosts = before.host.as_ref().zip(after.host.as_ref());
            hosts.is_some_and(|(old, new)| {
                let has_other_rights = before.links != after.links || before.roles != after.roles;
                match old.datacenter == *own {
                    _ if new.is_removed || new.is_for_replication => false,
                    true => has_other_rights && !old.is_removed,
                    false => has_other_rights || old.is_removed || old.services != new.services,
                }
            })
        }
        (Some(AclTokens(token)), None) => token
            .host
            .as_ref()
            .is_some_and(|host| host.datacenter != *own && !host.is_former && !host.is_for_replication),
        (Some(Invitations(before)), Some(Invitations(after))) => {
            before.is_revoked && !after.is_revoked && after.expires_at > now && !after.is_counted_in(own)
        }
        (Some(Invitations(_)), _) | (None, Some(AclTokens(_) | Invitations(_))) => false,
        _ => true,
    }
}

fn logins(inheritance: &Inheritance) -> BTreeMap<RecordKey, AnyRecord> {
    let methods = inheritance.auth_methods.iter().cloned().map(AnyRecord::AclAuthMethods);
    let rules = inheritance.binding_rules.iter().cloned().map(AnyRecord::AclBindingRules);
    methods.chain(rules).map(|record| (record.key(), record)).collect()
}

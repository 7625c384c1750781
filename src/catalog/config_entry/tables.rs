//! Declares the two tables of config entries. Intentions have their own, because replicas do not need them and other
//! rights protect them. Both are copied together from the primary datacenter.

use serde::{Deserialize, Serialize};

use super::{ConfigEntry, EntryKind, dns_rules::DnsServices};
use crate::{
    AnyRecord, Catalog, Key, Mismatch, Row,
    acl::{Operation, Resource, Right},
    fold_key,
    table::{Distribution, Lookups, OnRestore, Origin, Reader, Record, ToReplicas, indexes_in_fields},
};

/// An entry of the kind `service-intentions`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IntentionsEntry(pub(super) ConfigEntry);

/// For each service, the entries of other services that send traffic to it. All names are lower-cased.
#[derive(Clone, Default, PartialEq)]
pub struct Referrers {
    named: imbl::OrdSet<(Key, EntryKind, Key)>,
    pub(super) dns: DnsServices,
}

impl Record for ConfigEntry {
    type Key = (EntryKind, Key);
    type Lookups = Referrers;

    const NAME: &'static str = "ConfigEntries";
    const VERSION: u32 = 5;
    const READERS: &'static [Reader] = &[Reader::Everyone, Reader::Each(Resource::Service)];
    const DISTRIBUTION: Distribution<Self> = Distribution {
        to_replicas: Some(ToReplicas {
            strip: ConfigEntry::clone,
            digest: |entry, fields| {
                fields.text(entry.kind().as_str());
                fields.text(&entry.name);
                fields.number(entry.modified);
            },
        }),
        from_primary: Some(|_, _| Origin::Primary),
    };
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn key(&self) -> (EntryKind, Key) {
        (self.kind(), fold_key(&self.name))
    }

    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        self.kind().right(operation, &self.name)
    }

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        check(self, self.kind() != EntryKind::Intentions)
    }

    indexes_in_fields!();
}

impl Record for IntentionsEntry {
    type Key = Key;
    type Lookups = ();

    const NAME: &'static str = ConfigEntry::NAME;
    const VERSION: u32 = 5;
    const READERS: &'static [Reader] = &[Reader::Each(Resource::Intention)];
    const DISTRIBUTION: Distribution<Self> =
        Distribution { to_replicas: None, from_primary: Some(|_, _| Origin::Primary) };
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn key(&self) -> Key {
        fold_key(&self.0.name)
    }

    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        self.0.right(operation)
    }

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        check(&self.0, self.0.kind() == EntryKind::Intentions)
    }

    fn indexes(&self) -> [u64; 2] {
        self.0.indexes()
    }

    fn set_indexes(&mut self, indexes: [u64; 2]) {
        self.0.set_indexes(indexes);
    }
}

impl ConfigEntry {
    /// Returns the row of a normalized entry that was created and last modified at these indexes.
    pub fn into_row(mut self, indexes: [u64; 2]) -> Row {
        self.set_indexes(indexes);
        Row::Record(match self.kind() {
            EntryKind::Intentions => AnyRecord::Intentions(IntentionsEntry(self).into()),
            _ => AnyRecord::ConfigEntries(self.into()),
        })
    }
}

impl AnyRecord {
    pub fn config_entry(&self) -> Option<&ConfigEntry> {
        match self {
            AnyRecord::ConfigEntries(entry) => Some(entry),
            AnyRecord::Intentions(entry) => Some(&entry.0),
            _ => None,
        }
    }
}

impl Referrers {
    /// Returns the services whose entries name a service.
    pub(super) fn of<'a>(&'a self, service: &'a Key) -> impl Iterator<Item = &'a Key> {
        let rest = self.named.range((service.clone(), EntryKind::ALL[0], Key::default())..);
        rest.take_while(move |(named, ..)| named == service).map(|(.., referrer)| referrer)
    }
}

impl Lookups<ConfigEntry> for Referrers {
    fn add(&mut self, entry: &ConfigEntry) -> bool {
        self.dns.change(entry, true);
        for service in entry.services() {
            self.named.insert((fold_key(service), entry.kind(), fold_key(&entry.name)));
        }
        true
    }

    fn remove(&mut self, entry: &ConfigEntry) {
        self.dns.change(entry, false);
        for service in entry.services() {
            self.named.remove(&(fold_key(service), entry.kind(), fold_key(&entry.name)));
        }
    }
}

/// Checks only what the tables depend on, so that stricter rules of a later version do not reject stored entries.
fn check(entry: &ConfigEntry, is_in_its_table: bool) -> Result<(), Mismatch> {
    match is_in_its_table && !entry.name.is_empty() {
        true => Ok(()),
        false => Err(Mismatch::Record(format!("a {} has no name or is in the wrong table", entry.kind()))),
    }
}

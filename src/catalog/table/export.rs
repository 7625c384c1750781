//! Finds what a datacenter must copy from its primary datacenter.
//!
//! ```text
//! primary datacenter                other datacenter
//! Catalog::export ──> Export ──> Export::difference ──> Command::copy
//! ```

use std::collections::{BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{ACLS, AnyRecord, Declaration, Listed, Origin, Record, RecordKey, TABLES, Table, with_type};
use crate::{AclExport, Catalog, Text, msgpack};

/// The records of the tables with one name that other datacenters copy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Export {
    /// Index of the last change of each table.
    pub indexes: Vec<u64>,
    /// The keys of all records, each with the index of its last change.
    pub keys: Vec<(RecordKey, u64)>,
    /// The records that have changed since the requested index, in the order of their tables.
    pub records: Vec<AnyRecord>,
    /// See [`AclExport::tokens_denied`].
    #[serde(skip)]
    pub tokens_denied: Text,
    /// See [`AclExport::denied_accessors`].
    #[serde(skip)]
    pub denied_accessors: Option<Vec<Uuid>>,
}

impl Catalog {
    /// Exports the tables with this name. Of the table `hidden`, it includes only the built-in records. Returns `None`
    /// if nothing has changed since the index `since`.
    pub fn export(&self, name: &str, since: u64, hidden: Option<Table>) -> Option<Export> {
        let index = Export::tables(name).map(|table| self.table_index(table.table)).max().unwrap_or(0);
        if since > 0 && index == since {
            return None;
        }
        // After a restore, the index can be lower than before.
        Some(self.export_after(name, if since > index { 0 } else { since }, hidden))
    }

    /// Works like [`Catalog::export`], but always returns the keys.
    pub(crate) fn export_after(&self, name: &str, since: u64, hidden: Option<Table>) -> Export {
        let indexes = Export::tables(name).map(|table| self.table_index(table.table)).collect();
        let (keys, records, tokens_denied, denied_accessors) = Default::default();
        let mut export = Export { indexes, keys, records, tokens_denied, denied_accessors };
        for table in Export::tables(name) {
            let is_included = |record: &AnyRecord| match record.origin(self) {
                Origin::Primary => hidden != Some(table.table),
                Origin::Builtin => true,
                Origin::Local => false,
            };
            for record in (table.records)(self).filter(is_included) {
                let [_, modified] = with_type!(AnyRecord, &record, record => record.indexes());
                export.keys.push((record.key(), modified));
                export.records.extend((modified > since).then_some(record));
            }
        }
        export
    }

    /// Returns whether a record of another datacenter is missing here or has other contents. The indexes of the two
    /// datacenters are independent.
    pub(crate) fn differs_from(&self, record: &AnyRecord) -> bool {
        with_type!(AnyRecord, record, record => R::stored(self).get(&record.key()).is_none_or(|own| {
            let mut record = R::clone(record);
            record.set_indexes(own.indexes());
            record != **own
        }))
    }
}

impl Export {
    /// Returns the names of all tables that are copied.
    pub fn names() -> BTreeSet<&'static str> {
        TABLES.iter().filter(|table| table.is_from_primary).map(|table| table.name).collect()
    }

    /// Returns the copied tables with this name.
    pub fn tables(name: &str) -> impl DoubleEndedIterator<Item = &'static Declaration> {
        TABLES.iter().filter(move |table| table.is_from_primary && table.name == name)
    }

    /// Decodes the response to a request for the tables with this name. `None` means that nothing has changed.
    #[inline] // so that only `lictor_raft::encoded` compiles it
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Option<Export>, String> {
        match name {
            ACLS => Ok(msgpack::decode::<Option<AclExport>>(bytes)?.map(Export::from)),
            _ => msgpack::decode(bytes),
        }
    }

    /// Returns the index of the last change.
    pub fn index(&self) -> u64 {
        self.indexes.iter().copied().max().unwrap_or(0)
    }

    /// Returns whether `records` contains all that have changed since `known`, which has the index of the last change of
    /// each record.
    pub fn is_complete(&self, known: &HashMap<RecordKey, u64>) -> bool {
        let unchanged = self.keys.iter().filter(|(key, modified)| known.get(key) == Some(modified)).count();
        unchanged + self.records.len() >= self.keys.len()
    }

    /// Returns what a catalog must delete in the tables with this name, starting with the last table, and what it must
    /// write. Its local records stay as they are.
    pub fn difference(&self, name: &str, catalog: &Catalog) -> (Vec<RecordKey>, Vec<AnyRecord>) {
        let denied = self.denied_accessors.iter().flatten().map(|accessor| RecordKey::AclTokens(*accessor));
        let exported: HashSet<RecordKey> =
            self.keys.iter().map(|(key, _)| key.clone()).chain(denied).collect();
        // Tokens that could not be read have not necessarily been deleted.
        let are_tokens_known = self.tokens_denied.is_empty() || self.denied_accessors.is_some();
        let is_known = |table: &&Declaration| table.table != Table::AclTokens || are_tokens_known;
        let own = Export::tables(name).rev().filter(is_known).flat_map(|table| (table.records)(catalog));
        let copies =
            own.filter(|record| record.origin(catalog) == Origin::Primary).map(|record| record.key());
        let is_new = |it: &&AnyRecord| it.origin(catalog) != Origin::Local && catalog.differs_from(it);
        let mut deleted: Vec<_> = copies.filter(|key| !exported.contains(key)).collect();
        if deleted.iter().any(|key| matches!(key, RecordKey::AclPolicies(_))) {
            let needed = catalog.needed_template_policies(!self.tokens_denied.is_empty());
            deleted.retain(|key| !matches!(key, RecordKey::AclPolicies(id) if needed.contains(id)));
        }
        (deleted, self.records.iter().filter(is_new).cloned().collect())
    }
}

impl AnyRecord {
    pub(super) fn origin(&self, catalog: &Catalog) -> Origin {
        with_type!(AnyRecord, self, it => R::DISTRIBUTION.from_primary.map_or(Origin::Local, |of| of(it, catalog)))
    }
}

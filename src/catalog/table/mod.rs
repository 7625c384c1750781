//! Tables whose records are independent rows. Each is declared once, by an implementation of [`Record`] and a line in
//! `list`. Its index, topics, snapshot rows, replica rows, digests and copies in other datacenters follow from that.
//!
//! Nodes, services, checks, keys and sessions are not declared, because their records are joined with each other.

mod export;
mod list;
#[cfg(test)]
pub(super) mod note;
mod own_encodings;
mod restore;
mod rights;

use std::{ops::Deref, sync::Arc};

use super::{Answer, Catalog, Mismatch, Refusal};
use crate::{
    acl::{Operation, Right},
    command::write::Write,
    copies::digest_fields::Fields,
};

pub use export::Export;
pub use list::{AnyRecord, RecordKey, TABLES, Table};
use list::{Listed, with_type};
pub use own_encodings::{ACLS, OWN_ENCODINGS_VERSION};
pub(super) use restore::OnRestore;
pub(super) use rights::Reader;

/// Declares the table of a type of records. Nothing has a default, so that a new table must decide each point.
pub trait Record: Clone + PartialEq + 'static {
    type Key: Ord + Clone;
    /// Further ways to find records. `()` if the key is the only one.
    type Lookups: Lookups<Self>;

    /// Name for operators. Tables with the same name are counted together, and copied together from the primary
    /// datacenter.
    const NAME: &'static str;
    /// Version of commands, snapshots and replicas that introduced the table. Older agents never receive its records.
    const VERSION: u32;
    /// All kinds of rights that [`Record::right`] returns for reading. A record with another one is never readable.
    const READERS: &'static [Reader];
    const DISTRIBUTION: Distribution<Self>;
    const ON_RESTORE: OnRestore<Self>;

    fn key(&self) -> Self::Key;

    /// Returns the right that a client needs to list or to write this record. `None` if every client may do that.
    fn right(&self, operation: Operation) -> Option<Right<'_>>;

    /// Checks a record that is written by [`Command::Records`](super::Command::Records) or read from a snapshot. It may
    /// refer only to nodes, sessions and the tables that are listed before its own.
    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch>;

    /// Returns the indexes at which the record was created and last modified.
    fn indexes(&self) -> [u64; 2];

    fn set_indexes(&mut self, indexes: [u64; 2]);
}

/// Implements the last two methods of [`Record`] with the fields `created` and `modified`.
macro_rules! indexes_in_fields {
    () => {
        fn indexes(&self) -> [u64; 2] {
            [self.created, self.modified]
        }

        fn set_indexes(&mut self, indexes: [u64; 2]) {
            [self.created, self.modified] = indexes;
        }
    };
}
pub(super) use indexes_in_fields;

/// Where the records of a table are, besides the servers of their datacenter.
pub struct Distribution<R> {
    /// Set if replicas have the records that their token may read.
    pub to_replicas: Option<ToReplicas<R>>,
    /// Set if other datacenters copy the table from the primary one. The function returns to which datacenter a record
    /// belongs, given the catalog that has or receives it.
    pub from_primary: Option<fn(&R, &Catalog) -> Origin>,
}

pub struct ToReplicas<R> {
    /// Returns a record without its secrets, and without links to rows that replicas lack.
    pub strip: fn(&R) -> R,
    /// Adds the key and `modified` to the digest of a replica. This must never change after a release.
    pub digest: fn(&R, &mut Fields),
}

/// The datacenter to which a record belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Primary,
    /// The primary datacenter, but the record has no secret and is never deleted.
    Builtin,
    /// The datacenter that has the record. It is neither copied nor replaced.
    Local,
}

impl<R> Distribution<R> {
    pub const SERVERS_ONLY: Self = Distribution { to_replicas: None, from_primary: None };
}

/// Maps in which the records of a table are found by other fields than their key.
pub trait Lookups<R>: Clone + Default + PartialEq {
    /// Adds a record. Returns `false` if another one has the same value in a field that must be unique.
    fn add(&mut self, record: &R) -> bool;

    fn remove(&mut self, record: &R);
}

impl<R> Lookups<R> for () {
    fn add(&mut self, _: &R) -> bool {
        true
    }

    fn remove(&mut self, _: &R) {}
}

/// The records of one table, sorted by key.
#[derive(Clone)]
pub struct Stored<R: Record> {
    records: imbl::OrdMap<R::Key, Arc<R>>,
    pub lookups: R::Lookups,
}

impl<R: Record> Default for Stored<R> {
    fn default() -> Self {
        Stored { records: imbl::OrdMap::new(), lookups: R::Lookups::default() }
    }
}

impl<R: Record> Deref for Stored<R> {
    type Target = imbl::OrdMap<R::Key, Arc<R>>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl<R: Record> Stored<R> {
    pub(crate) fn insert(&mut self, record: Arc<R>) {
        if let Some(former) = self.records.insert(record.key(), record.clone()) {
            self.lookups.remove(&former);
        }
        self.lookups.add(&record);
    }

    pub(crate) fn remove(&mut self, key: &R::Key) -> bool {
        self.records.remove(key).map(|former| self.lookups.remove(&former)).is_some()
    }
}

/// A declared table, for code that does not know the type of its records.
pub struct Declaration {
    pub table: Table,
    /// Unique name in stored data.
    pub id: &'static str,
    pub name: &'static str,
    pub version: u32,
    readers: &'static [Reader],
    is_replicated: bool,
    pub(crate) is_from_primary: bool,
    pub len: fn(&Catalog) -> usize,
    pub records: fn(&Catalog) -> Box<dyn Iterator<Item = AnyRecord> + Send + '_>,
    /// Gives a catalog the records of another one.
    pub share: fn(&mut Catalog, &Catalog),
    /// Returns whether the lookups match the records, and unique fields are unique.
    has_valid_lookups: fn(&Catalog) -> bool,
}

impl Declaration {
    const fn of<R: Listed<Key: Send + Sync> + Send + Sync>() -> Declaration {
        Declaration {
            table: R::TABLE,
            id: R::ID,
            name: R::NAME,
            version: R::VERSION,
            readers: R::READERS,
            is_replicated: R::DISTRIBUTION.to_replicas.is_some(),
            is_from_primary: R::DISTRIBUTION.from_primary.is_some(),
            len: |catalog| R::stored(catalog).len(),
            records: |catalog| Box::new(R::stored(catalog).values().cloned().map(R::any)),
            share: |catalog, other| *R::stored_mut(catalog) = R::stored(other).clone(),
            has_valid_lookups: |catalog| {
                let (stored, mut lookups) = (R::stored(catalog), R::Lookups::default());
                stored.values().all(|record| lookups.add(record)) && lookups == stored.lookups
            },
        }
    }
}

/// Returns the tables that replicas have.
pub(super) fn replicated() -> impl Iterator<Item = &'static Declaration> + Clone {
    TABLES.iter().filter(|table| table.is_replicated)
}

/// Returns the version of the newest table or command.
pub(super) const fn newest_version() -> u32 {
    let (mut newest, mut tables) = (crate::RestoreRule::VERSION, TABLES);
    while let [table, rest @ ..] = tables {
        (newest, tables) = (if table.version > newest { table.version } else { newest }, rest);
    }
    newest
}

impl RecordKey {
    pub fn table(&self) -> &'static Declaration {
        with_type!(RecordKey, self, _ => const { &Declaration::of::<R>() })
    }
}

impl AnyRecord {
    #[allow(clippy::unit_arg, reason = "the key of a table with one record is `()`")]
    pub fn key(&self) -> RecordKey {
        with_type!(AnyRecord, self, record => R::any_key(record.key()))
    }

    pub(super) fn right(&self, operation: Operation) -> Option<Right<'_>> {
        with_type!(AnyRecord, self, record => record.right(operation))
    }

    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch> {
        with_type!(AnyRecord, self, record => record.check(catalog))
    }

    /// Returns the record as replicas have it. `None` if they do not have its table.
    pub(super) fn stripped(&self) -> Option<AnyRecord> {
        with_type!(AnyRecord, self, record => Some(R::any(Arc::new((R::DISTRIBUTION.to_replicas?.strip)(record)))))
    }

    pub(super) fn add_to_digest(&self, fields: &mut Fields) {
        with_type!(AnyRecord, self, record => R::DISTRIBUTION.to_replicas.map(|it| (it.digest)(record, fields)));
    }
}

impl Catalog {
    pub(super) fn record(&self, key: &RecordKey) -> Option<AnyRecord> {
        with_type!(RecordKey, key, key => R::stored(self).get(key).cloned().map(R::any))
    }

    /// Returns the record with this key, if replicas have its table. It is `Some(None)` if there is no such record.
    pub(super) fn replicated_record(&self, key: &RecordKey) -> Option<Option<AnyRecord>> {
        key.table().is_replicated.then(|| self.record(key))
    }

    /// Adds a record of a snapshot.
    pub(super) fn load_record(&mut self, record: AnyRecord) -> Result<(), Mismatch> {
        record.check(self)?;
        with_type!(AnyRecord, record, record => R::stored_mut(self).insert(record));
        Ok(())
    }

    pub(super) fn assert_tables_consistent(&self) {
        for table in TABLES {
            assert!((table.has_valid_lookups)(self), "the lookups of {} do not match its records", table.id);
            for record in (table.records)(self) {
                assert_eq!(record.check(self), Ok(()), "a record of {} is invalid", table.id);
                let reader = Reader::of(record.right(Operation::Read));
                assert!(table.readers.contains(&reader), "{} does not declare {reader:?}", table.id);
            }
        }
    }
}

impl Write<'_> {
    /// Writes a record and sets its indexes, unless it equals `former`. Without `former` it counts as new.
    pub(super) fn put<R: Listed>(&mut self, mut record: R, former: Option<&R>) {
        let [created, modified] = former.map_or([self.index, 0], R::indexes);
        record.set_indexes([created, modified]);
        if former != Some(&record) {
            record.set_indexes([created, self.index]);
            self.store(R::any(Arc::new(record)));
        }
    }

    /// Stores a record with the indexes that it has.
    pub(super) fn store(&mut self, record: AnyRecord) {
        self.touch_record(record.key());
        with_type!(AnyRecord, record, record => R::stored_mut(self.catalog).insert(record));
    }

    /// Deletes a record. The answer is [`Answer::NotDone`] if it does not exist.
    pub(super) fn delete(&mut self, key: RecordKey) -> Answer {
        self.remember_deletion(&key);
        if !with_type!(RecordKey, &key, key => R::stored_mut(self.catalog).remove(key)) {
            return Answer::NotDone;
        }
        self.touch_record(key);
        Answer::Done
    }

    /// Applies [`Command::Records`](super::Command::Records).
    pub(super) fn records(
        &mut self,
        deleted: Vec<RecordKey>,
        records: Vec<AnyRecord>,
    ) -> Result<(), Refusal> {
        for record in &records {
            record.check(self.catalog).map_err(|invalid| Refusal::Record(invalid.to_string()))?;
        }
        for key in deleted {
            self.delete(key);
        }
        for record in records {
            if let Some(entry) = record.config_entry() {
                self.put_config_entry(entry.clone());
                continue;
            }
            with_type!(AnyRecord, record, record => {
                let former = R::stored(self.catalog).get(&record.key()).cloned();
                self.put(Arc::unwrap_or_clone(record), former.as_deref());
            });
        }
        Ok(())
    }

    fn touch_record(&mut self, key: RecordKey) {
        let table = key.table();
        self.touch(table.table, [table.table.topic()]);
        self.changes.topics.extend(key.topic());
        if table.is_replicated {
            self.changes.rows.push(key.into());
        }
    }
}

#[cfg(test)]
mod tests;

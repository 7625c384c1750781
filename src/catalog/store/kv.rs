//! The key-value store: entries, tombstones of deleted keys, and lock delays.
//!
//! The catalog has no clock. The leader decides when a lock delay or a tombstone has expired, and proposes a
//! command that removes it.

use std::{ops::Bound, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{Blob, Catalog, Refusal, Table, Topic, command::write::Write};

/// A key with its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub key: Blob,
    pub value: Blob,
    /// A number chosen by the client. The catalog does not interpret it.
    pub flags: u64,
    /// The session that holds the lock on this key.
    pub session: Option<Uuid>,
    /// Number of times that the key was locked.
    pub lock_index: u64,
    pub created: u64,
    pub modified: u64,
}

/// A write to one key, or to all keys with a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KvWrite {
    pub verb: KvVerb,
    /// A key, or the prefix for [`KvVerb::DeleteTree`].
    pub key: Blob,
    pub value: Blob,
    pub flags: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvVerb {
    #[default]
    Set,
    /// Writes the value if the key was last modified at this index. 0 means that the key must not exist.
    Cas(u64),
    Lock(Uuid),
    Unlock(Uuid),
    Delete,
    DeleteCas(u64),
    DeleteTree,
}

/// A period in which a key cannot be locked, because the session that held the lock was invalidated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockDelay {
    /// Index at which the session was invalidated.
    pub since: u64,
    /// Length of the period, in nanoseconds.
    pub nanos: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Kv {
    entries: imbl::OrdMap<Blob, Arc<Entry>>,
    /// Locked keys by session.
    locked_keys: imbl::OrdSet<(Uuid, Blob)>,
    /// Deleted keys and prefixes, with the index of their deletion.
    tombstones: imbl::OrdMap<Blob, u64>,
    delays: imbl::OrdMap<Blob, LockDelay>,
}

/// Maximum lock delay. Sessions with longer delays get this one.
pub const LOCK_DELAY_MAX_NANOS: u64 = 60_000_000_000;

impl Catalog {
    pub fn entry_count(&self) -> usize {
        self.kv.entries.len()
    }

    pub fn entry(&self, key: &[u8]) -> Option<&Arc<Entry>> {
        self.kv.entries.get(key)
    }

    /// Returns all entries whose key has this prefix, sorted by key.
    pub fn entries_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Arc<Entry>> {
        with_prefix(&self.kv.entries, prefix).map(|(_, entry)| entry)
    }

    /// Returns the sorted keys that are not less than `start`.
    pub(crate) fn keys_from<'a>(&'a self, start: &[u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let range = (Bound::Included(Blob::from(start)), Bound::Unbounded);
        self.kv.entries.range::<_, Blob>(range).map(|(key, _)| &**key)
    }

    /// Returns the index that a read of this key reports: that of the entry, or that of the whole store if
    /// the key does not exist.
    pub fn entry_index(&self, key: &[u8]) -> u64 {
        self.entry(key).map_or_else(|| self.kv_index(), |entry| entry.modified)
    }

    /// Returns the index that a read of this prefix reports: that of the last change or deletion of a key that the
    /// caller may read. If there is none, returns that of the whole store.
    pub fn entries_index(&self, prefix: &[u8], may_read: impl Fn(&[u8]) -> bool) -> u64 {
        if prefix.is_empty() {
            return self.kv_index();
        }
        let mut newest = 0;
        for (key, index) in self.key_changes(prefix) {
            if index > newest && may_read(key) {
                newest = index;
            }
        }
        if newest == 0 { self.kv_index() } else { newest }
    }

    /// Returns the keys and tombstones with this prefix, each with the index of its last change.
    pub fn key_changes<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a Blob, u64)> {
        let entries = self.entries_under(prefix).map(|entry| (&entry.key, entry.modified));
        entries.chain(with_prefix(&self.kv.tombstones, prefix).map(|(key, index)| (key, *index)))
    }

    /// Returns whether a shorter prefix of this one was deleted after an index.
    pub fn is_parent_deleted_after(&self, prefix: &[u8], index: u64) -> bool {
        let mut deletions = (1..prefix.len()).filter_map(|length| self.kv.tombstones.get(&prefix[..length]));
        deletions.any(|deleted| *deleted > index)
    }

    /// Returns the index of the last change of any key.
    pub fn kv_index(&self) -> u64 {
        self.table_index(Table::Kv).max(self.table_index(Table::Tombstones))
    }

    /// Returns all keys that cannot be locked at present, with their lock delays.
    pub fn lock_delays(&self) -> impl Iterator<Item = (&Blob, LockDelay)> {
        self.kv.delays.iter().map(|(key, delay)| (key, *delay))
    }

    pub fn lock_delay(&self, key: &[u8]) -> Option<LockDelay> {
        self.kv.delays.get(key).copied()
    }

    /// Returns all tombstones: deleted keys and prefixes with the index of their deletion.
    pub fn tombstones(&self) -> impl Iterator<Item = (&Blob, u64)> {
        self.kv.tombstones.iter().map(|(key, index)| (key, *index))
    }

    pub fn tombstone_count(&self) -> usize {
        self.kv.tombstones.len()
    }

    /// Returns the keys that a session has locked.
    pub fn locked_keys(&self, session: Uuid) -> impl Iterator<Item = &Blob> {
        let from = (session, Blob::default());
        self.kv
            .locked_keys
            .range(from..)
            .take_while(move |(holder, _)| *holder == session)
            .map(|(_, key)| key)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.kv.entries.values()
    }
}

fn with_prefix<'a, V: Clone>(
    map: &'a imbl::OrdMap<Blob, V>,
    prefix: &'a [u8],
) -> impl Iterator<Item = (&'a Blob, &'a V)> {
    map.range::<_, [u8]>((Bound::Included(prefix), Bound::Unbounded))
        .take_while(move |(key, _)| key.starts_with(prefix))
}

impl Kv {
    /// Inserts an entry from a snapshot. It replaces an earlier one with the same key.
    pub fn restore(&mut self, entry: Arc<Entry>) {
        if let Some(former) = self.entries.insert(entry.key.clone(), entry.clone())
            && let Some(session) = former.session
        {
            self.locked_keys.remove(&(session, entry.key.clone()));
        }
        if let Some(session) = entry.session {
            self.locked_keys.insert((session, entry.key.clone()));
        }
    }

    pub fn restore_tombstone(&mut self, key: Blob, index: u64) {
        self.tombstones.insert(key, index);
    }

    pub fn restore_delay(&mut self, key: Blob, delay: LockDelay) {
        self.delays.insert(key, delay);
    }

    /// Checks the invariants of the key-value store.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn assert_consistent(&self, is_session: impl Fn(Uuid) -> bool) {
        let locked_keys: imbl::OrdSet<(Uuid, Blob)> =
            self.entries.values().filter_map(|entry| Some((entry.session?, entry.key.clone()))).collect();
        assert_eq!(locked_keys, self.locked_keys, "`locked_keys` does not match the entries");
        assert!(
            locked_keys.iter().all(|(session, _)| is_session(*session)),
            "a key is locked by a missing session"
        );
        assert!(self.entries.iter().all(|(key, entry)| *key == entry.key));
    }
}

impl Write<'_> {
    /// Applies a write. Returns `false` if its condition is not met.
    ///
    /// # Errors
    /// If the key is empty, or a lock names an unknown session.
    pub fn kv(&mut self, write: KvWrite) -> Result<bool, Refusal> {
        let KvWrite { verb, key, value, flags } = write;
        if key.is_empty() && verb != KvVerb::DeleteTree {
            return Err(Refusal::NoKey);
        }
        let former = self.catalog.entry(&key).cloned();
        let modified = former.as_ref().map_or(0, |former| former.modified);
        let mut entry = Entry { key, value, flags, ..Entry::default() };
        if let Some(former) = &former {
            (entry.session, entry.lock_index) = (former.session, former.lock_index);
        }
        match verb {
            KvVerb::Set => {}
            KvVerb::Cas(index) if index == modified => {}
            KvVerb::Lock(session) => {
                if self.catalog.session(session).is_none() {
                    return Err(Refusal::NoSession(session.to_string().into()));
                }
                match entry.session {
                    Some(holder) if holder != session => return Ok(false),
                    Some(_) => {}
                    None if self.catalog.lock_delay(&entry.key).is_some() => return Ok(false),
                    None => {
                        (entry.session, entry.lock_index) =
                            (Some(session), entry.lock_index.saturating_add(1))
                    }
                }
            }
            KvVerb::Unlock(session) if entry.session == Some(session) => entry.session = None,
            KvVerb::Delete => {
                self.remove_entry(&entry.key);
                return Ok(true);
            }
            KvVerb::DeleteCas(index) if former.is_none() || index == modified => {
                self.remove_entry(&entry.key);
                return Ok(true);
            }
            KvVerb::DeleteTree => {
                self.remove_entries(&entry.key);
                return Ok(true);
            }
            KvVerb::Cas(_) | KvVerb::Unlock(_) | KvVerb::DeleteCas(_) => return Ok(false),
        }
        self.put_entry(entry, former.as_deref());
        Ok(true)
    }

    pub(crate) fn put_entry(&mut self, mut entry: Entry, former: Option<&Entry>) {
        let index = self.index();
        entry.created = index;
        if let Some(former) = former {
            (entry.created, entry.modified) = (former.created, former.modified);
            if entry == *former {
                return;
            }
            entry.value = if entry.value == former.value { former.value.clone() } else { entry.value };
            entry.key = former.key.clone();
        }
        entry.modified = index;
        let kv = &mut self.catalog.kv;
        if let Some(former) = former.and_then(|former| former.session).filter(|_| entry.session.is_none()) {
            kv.locked_keys.remove(&(former, entry.key.clone()));
        }
        if let Some(session) = entry.session {
            kv.locked_keys.insert((session, entry.key.clone()));
        }
        let key = entry.key.clone();
        kv.entries.insert(key.clone(), Arc::new(entry));
        self.touch(Table::Kv, [Topic::Kv(key)]);
    }

    pub(crate) fn remove_entry(&mut self, key: &Blob) {
        if self.delete_entry(key) {
            let index = self.index();
            self.catalog.kv.tombstones.insert(key.clone(), index);
            self.touch(Table::Tombstones, [Topic::Tombstones]);
        }
    }

    /// Removes all entries with a prefix, and adds one tombstone for the prefix.
    fn remove_entries(&mut self, prefix: &Blob) {
        let keys: Vec<Blob> = self.catalog.entries_under(prefix).map(|entry| entry.key.clone()).collect();
        for key in &keys {
            self.delete_entry(key);
        }
        if !keys.is_empty() {
            let index = self.index();
            if !prefix.is_empty() {
                self.catalog.kv.tombstones.insert(prefix.clone(), index);
            }
            self.touch(Table::Tombstones, [Topic::Tombstones]);
        }
    }

    fn delete_entry(&mut self, key: &Blob) -> bool {
        let Some(entry) = self.catalog.kv.entries.remove(key) else { return false };
        if let Some(session) = entry.session {
            self.catalog.kv.locked_keys.remove(&(session, key.clone()));
        }
        self.touch(Table::Kv, [Topic::Kv(key.clone())]);
        true
    }

    /// Releases or deletes all keys that a session has locked, and starts their lock delays.
    pub(crate) fn release_locks(&mut self, session: Uuid, delete: bool, delay_nanos: u64) {
        let keys: Vec<Blob> = self.catalog.locked_keys(session).cloned().collect();
        for key in keys {
            if delete {
                self.remove_entry(&key);
            } else if let Some(former) = self.catalog.entry(&key).cloned() {
                self.put_entry(Entry { session: None, ..Entry::clone(&former) }, Some(&former));
            }
            let nanos = delay_nanos.min(LOCK_DELAY_MAX_NANOS);
            if nanos > 0 {
                let delay = LockDelay { since: self.index(), nanos };
                self.catalog.kv.delays.insert(key, delay);
                self.notify(Topic::LockDelays);
            }
        }
    }

    /// Ends lock delays. A delay that has been replaced by a newer one stays.
    pub fn end_lock_delays(&mut self, ended: Vec<(Blob, u64)>) {
        for (key, since) in ended {
            if self.catalog.lock_delay(&key).is_some_and(|delay| delay.since == since) {
                self.catalog.kv.delays.remove(&key);
                self.notify(Topic::LockDelays);
            }
        }
    }

    /// Removes all tombstones up to and including an index.
    pub fn remove_tombstones(&mut self, upto: u64) {
        let tombstones = &self.catalog.kv.tombstones;
        let old: Vec<Blob> =
            tombstones.iter().filter(|(_, index)| **index <= upto).map(|(key, _)| key.clone()).collect();
        for key in &old {
            self.catalog.kv.tombstones.remove(key);
            self.notify(Topic::Tombstones);
        }
    }
}

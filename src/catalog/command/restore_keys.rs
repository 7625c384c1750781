//! Restores keys, so that no lock gets a second holder.

use uuid::Uuid;

use super::write::Write;
use crate::{Behavior, Catalog, Entry, LockDelay, store::kv::LOCK_DELAY_MAX_NANOS};

/// Last part of the key in which a semaphore lists the sessions of its holders.
const HOLDERS_KEY: &[u8] = b".lock";

impl Catalog {
    /// Returns whether a running program may rely on this key as its lock.
    fn is_lock_in_use(&self, key: &[u8]) -> bool {
        self.lock_delay(key).is_some() || self.has_holder(key)
    }

    fn has_holder(&self, key: &[u8]) -> bool {
        self.entry(key).is_some_and(|entry| entry.session.is_some() || self.lists_living_holder(entry))
    }

    /// Returns whether this is the list of a semaphore with a holder that has a session, or is still in its lock delay.
    fn lists_living_holder(&self, entry: &Entry) -> bool {
        let Some(prefix) = entry.key.strip_suffix(HOLDERS_KEY) else { return false };
        // Clients write the holders as a JSON list or as the keys of an object.
        entry.value.split(|byte| *byte == b'"').any(|text| {
            Uuid::try_parse_ascii(text).is_ok_and(|holder| {
                self.session(holder).is_some() || self.lock_delay(&[prefix, text].concat()).is_some()
            })
        })
    }

    /// Returns whether the end of a session would delete this key.
    fn ends_with_session(&self, entry: &Entry) -> bool {
        let holder = entry.session.and_then(|id| self.session(id));
        holder.is_some_and(|session| session.behavior == Behavior::Delete)
    }
}

impl Write<'_> {
    /// Brings back the keys that are not in use as locks. None of them returns with a holder.
    pub(super) fn bring_keys_back(&mut self, snapshot: &Catalog) {
        let before = self.catalog.clone();
        for entry in before.entries() {
            if snapshot.entry(&entry.key).is_none() && !before.is_lock_in_use(&entry.key) {
                self.remove_entry(&entry.key);
            }
        }
        for saved in snapshot.entries() {
            let stays = match saved.session {
                // The delay may come from the restore that this one undoes. It continues, so no session gets the lock.
                Some(_) => before.has_holder(&saved.key) || snapshot.ends_with_session(saved),
                None => before.is_lock_in_use(&saved.key),
            };
            if stays {
                continue;
            }
            let current = before.entry(&saved.key).map(|entry| &**entry);
            // Programs use this number to fence former holders off, so it never falls.
            let lock_index = saved.lock_index.max(current.map_or(0, |entry| entry.lock_index));
            self.put_entry(Entry { session: None, lock_index, ..Entry::clone(saved) }, current);
        }
    }

    /// Starts a lock delay for each holder in `before` that has lost its lock, because a snapshot has replaced the catalog. The
    /// delays of `before` continue. The snapshot's holders of these keys do not get them back.
    pub(super) fn delay_lost_locks(&mut self, before: &Catalog) {
        let mut delays: Vec<_> = before.lock_delays().map(|(key, delay)| (key, delay.nanos)).collect();
        for entry in before.entries() {
            let restored = self.catalog.entry(&entry.key).cloned();
            if let Some(holder) = entry.session.and_then(|id| before.session(id)) {
                if restored.is_none_or(|restored| restored.session != entry.session) {
                    let nanos = u64::try_from(holder.lock_delay).unwrap_or(0);
                    delays.push((&entry.key, nanos.min(LOCK_DELAY_MAX_NANOS)));
                }
            } else if before.lists_living_holder(entry) {
                // Contenders wait for the lock delay of a holder only while the list names it.
                self.put_entry(Entry::clone(entry), restored.as_deref());
            }
        }
        for (key, nanos) in delays.into_iter().filter(|(_, nanos)| *nanos > 0) {
            match self.catalog.entry(key).cloned() {
                Some(entry) if self.catalog.ends_with_session(&entry) => self.remove_entry(key),
                Some(entry) => self.put_entry(Entry { session: None, ..Entry::clone(&entry) }, Some(&entry)),
                None => {}
            }
            self.catalog.kv.restore_delay(key.clone(), LockDelay { since: self.catalog.index, nanos });
        }
    }
}

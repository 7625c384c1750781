//! Remembers when this server has seen members fail or leave. Gossip has no times, so a restart loses them.

use std::collections::BTreeMap;

use imbl::ordmap::DiffItem;

use super::Server;
use crate::time::clock::unix_nanos;
use lictor_catalog::{Key, Text, fold_key};
use lictor_gossip::Members;
use lictor_io::mutex::lock;

/// The times in nanoseconds since 1970, by the names of the members that are gone.
pub(super) type LastContacts = BTreeMap<Key, u64>;

impl Server {
    /// Returns when a member has failed or left, in nanoseconds since 1970. `None` if it is present, if this server has not
    /// seen that change, or if the servers were not invited.
    pub fn last_contact(&self, node: &Text) -> Option<u64> {
        lock(&self.last_contacts).get(&fold_key(node)).copied()
    }

    pub(super) fn note_contacts(&self, before: &Members, current: &Members) {
        let mut times = lock(&self.last_contacts);
        for change in before.diff(current) {
            match change {
                DiffItem::Update { old: (_, old), new: (name, new) } if !new.status.is_present() => {
                    let time = unix_nanos().filter(|_| old.status.is_present());
                    times.extend(time.map(|time| (name.clone(), time)));
                }
                DiffItem::Update { new: (name, _), .. } | DiffItem::Remove(name, _) => {
                    times.remove(name);
                }
                DiffItem::Add(..) => {}
            }
        }
    }
}

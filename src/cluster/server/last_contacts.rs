//! Remembers when this server has seen members fail or leave. Gossip has no times, so a restart loses them.

use std::collections::BTreeMap;

use super::Server;
use crate::clock::unix_nanos;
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
        times.retain(|name, _| current.get(name).is_some_and(|member| !member.status.is_present()));
        for (name, _) in current.iter().filter(|(_, member)| !member.status.is_present()) {
            if before.get(name).is_some_and(|member| member.status.is_present()) {
                times.extend(unix_nanos().map(|now| (name.clone(), now)));
            }
        }
    }
}

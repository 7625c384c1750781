//! Finds the members that the leader may have to ignore, at a cost that depends only on the changes. It does no I/O.

use std::collections::BTreeSet;

use imbl::{OrdSet, ordmap, ordset};
use uuid::Uuid;

use lictor_catalog::{Catalog, Key};
use lictor_gossip::Members;

/// The members that are servers or lack the token of a host. All others count, whatever else the catalog has.
#[derive(Default)]
pub struct DoubtfulMembers {
    members: Members,
    hosts: OrdSet<(Key, Key, Uuid)>,
    names: BTreeSet<Key>,
}

impl DoubtfulMembers {
    /// Reads the members and tokens that have changed since the last call, and returns the names in lower case.
    pub fn follow(&mut self, members: &Members, catalog: &Catalog, datacenter: &str) -> &BTreeSet<Key> {
        for change in self.members.diff(members) {
            if let ordmap::DiffItem::Add(name, _) | ordmap::DiffItem::Update { new: (name, _), .. } = change {
                self.names.insert(name.clone());
            }
        }
        for change in self.hosts.diff(catalog.host_index()) {
            if let ordset::DiffItem::Remove((_, name, _)) = change {
                self.names.insert(name.clone());
            }
        }
        self.members = members.clone();
        self.hosts = catalog.host_index().clone();

        self.names.retain(|name| {
            let lacks_token = || catalog.host_tokens(datacenter, name).next().is_none();
            members.get(name).is_some_and(|member| member.is_server() || lacks_token())
        });
        &self.names
    }
}

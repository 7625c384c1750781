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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use lictor_catalog::{AclRow, AclWrite, Command, HostIdentity, Secret, Token};
    use lictor_gossip::{Member, Status};

    #[test]
    fn unchanged_member_is_doubtful_once_its_host_is_removed() {
        let address = ([10, 0, 0, 1], 8301).into();
        let member = Member {
            name: "ash".into(),
            address,
            status: Status::Alive,
            tags: Arc::default(),
            generation: 1,
        };
        let members = Members::unit("ash".into(), member.into());
        let mut catalog = Catalog::default();
        let mut doubtful = DoubtfulMembers::default();
        for is_removed in [false, true] {
            let host = HostIdentity {
                node: "ash".into(),
                datacenter: "dc1".into(),
                is_removed,
                ..Default::default()
            };
            let token = Token {
                accessor: Uuid::max(),
                secret: Secret("s".into()),
                host: Some(host.into()),
                ..Token::default()
            };
            let rows = vec![AclRow::Token(token.into())];
            catalog.apply(Command::Acl(AclWrite::Copy { deleted: Vec::new(), rows })).0.unwrap();
            assert_eq!(doubtful.follow(&members, &catalog, "dc1").len(), usize::from(is_removed));
        }
    }
}

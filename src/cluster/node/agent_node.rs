//! Recognizes the nodes that belong to an agent. Gossip must not change any other, because a member can take any name.

use std::net::IpAddr;

use uuid::Uuid;

use lictor_catalog::{HOST_SHUTDOWN, NodeEntry, SERF_HEALTH};

/// Key of the metadata that an agent writes into its node. So does the leader, if it creates that node.
pub const VERSION_META: &str = "consul-version";
/// Key of the metadata that `lictor import` writes into its copies.
pub const IMPORTED_META: &str = "lictor-imported-from";

/// Returns whether a node belongs to an agent. It also works with a replica, which lacks the checks that pass.
pub fn is_of_agent(entry: &NodeEntry) -> bool {
    has_member_check(entry) || entry.node().meta.as_ref().is_some_and(|meta| meta.get(VERSION_META).is_some())
}

/// Returns whether the leader has accepted a member for this node, or the agent with this ID and address has registered it.
pub(crate) fn is_claimed_by(entry: &NodeEntry, id: Option<Uuid>, address: IpAddr) -> bool {
    let node = entry.node();
    has_member_check(entry) || is_of_agent(entry) && node.id == id && node.address.parse() == Ok(address)
}

/// Returns whether the host of a node has shut down in order, and its agent has not returned yet.
pub fn is_shut_down(entry: &NodeEntry) -> bool {
    entry.checks().iter().any(|check| *check.id == *HOST_SHUTDOWN)
}

fn has_member_check(entry: &NodeEntry) -> bool {
    entry.checks().iter().any(|check| check.id.eq_ignore_ascii_case(SERF_HEALTH))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Catalog, Check, Command, Map, Node, Register, Text};

    #[test]
    fn member_needs_the_check_of_the_leader_or_the_registration_of_its_agent() {
        let (own, other) = (Some(Uuid::from_u128(1)), Some(Uuid::from_u128(2)));
        for (key, check, id, address, expected) in [
            (VERSION_META, "disk", own, "10.0.0.1", true),
            (VERSION_META, "disk", other, "10.0.0.1", false),
            (VERSION_META, "disk", own, "10.0.0.2", false),
            ("external-node", "disk", own, "10.0.0.1", false),
            ("external-node", SERF_HEALTH, other, "10.0.0.2", true),
        ] {
            let meta = Some(Map::from_iter([(key, Text::from("1"))]));
            let node =
                Node { id: own, name: "db".into(), address: "10.0.0.1".into(), meta, ..Node::default() };
            let checks = vec![Check { id: check.into(), ..Check::default() }];
            let mut catalog = Catalog::default();
            catalog
                .apply(Command::Register(Register { node, checks, ..Register::default() }.into()))
                .0
                .unwrap();
            let found = is_claimed_by(catalog.node("db").unwrap(), id, address.parse().unwrap());
            assert_eq!(found, expected, "{key} {check} {id:?} {address}");
        }
    }
}

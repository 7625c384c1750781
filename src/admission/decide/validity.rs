//! Decides whether an agent may act as the host whose token it has. It may not if that host was removed, or if it runs on
//! a copy of the host's disk.

use std::net::IpAddr;

use super::join::Situation;
use lictor_catalog::{HostIdentity, Secret, Text, fold};
use lictor_gossip::Status;

/// What a server finds in its catalog and its members.
#[derive(Debug, PartialEq)]
pub enum Finding {
    /// The token is not that of a host in this datacenter.
    Unknown,
    Removed,
    /// No living member has the name of the host at another address.
    Alone {
        node: Text,
    },
    /// A member with the name of the host counts as alive at this address. If it does not respond, the host has only moved.
    /// Only the key of the host can sign that name, so the node ID does not matter.
    Duplicate {
        node: Text,
        address: IpAddr,
    },
}

impl Situation<'_> {
    /// Examines the agent at `address`, which has the token `secret`.
    pub fn examine(&self, secret: &Secret, address: IpAddr) -> Finding {
        let is_own = |host: &&HostIdentity| !host.is_for_replication && host.datacenter == *self.datacenter;
        let token = self.catalog.token_by_secret(&secret.0);
        let Some(host) = token.and_then(|token| token.host.as_deref()).filter(is_own) else {
            return Finding::Unknown;
        };
        if host.is_removed {
            return Finding::Removed;
        }
        let node = host.node.clone();
        match self.members.get(&*fold(&node)) {
            Some(member) if member.status == Status::Alive && member.address.ip() != address => {
                Finding::Duplicate { node, address: member.address.ip() }
            }
            _ => Finding::Alone { node },
        }
    }
}

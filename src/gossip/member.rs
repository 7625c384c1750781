//! Members of a gossip pool, as the other modules see them.

use std::{collections::BTreeMap, fmt, net::SocketAddr, sync::Arc};

use crate::presence::Presence;
use lictor_catalog::{Key, Text};

/// The members of a pool, by lower-case name.
pub type Members = imbl::OrdMap<Key, Arc<Member>>;

/// Properties that a member announces, such as its role, node ID, datacenter and ports.
pub type Tags = BTreeMap<Text, Text>;

/// An agent in the gossip pool.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    pub name: Text,
    /// Address and port of the member's gossip sockets.
    pub address: SocketAddr,
    pub status: Status,
    pub tags: Arc<Tags>,
    /// Generation of the member's identity. It rises when the agent restarts, and when it returns after it
    /// was declared failed.
    pub generation: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    Alive,
    /// The member announced that it leaves, and still responds.
    Leaving,
    /// The member left, or an operator ran `force-leave` for a failed member.
    Left,
    /// The member stopped responding without leaving.
    Failed,
}

impl Status {
    /// Returns whether the member is alive or leaving.
    pub fn is_present(self) -> bool {
        matches!(self, Status::Alive | Status::Leaving)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Status::Alive => "alive",
            Status::Leaving => "leaving",
            Status::Left => "left",
            Status::Failed => "failed",
        })
    }
}

impl Member {
    /// The tag that a server has while it lacks a leader.
    pub const NO_LEADER_TAG: &str = "lictor_no_leader";
    /// The tag that replaces [`Presence::CutOff`] on a host that is not permanent.
    pub const CUT_OFF_TAG: &str = "lictor_cut_off";

    /// Returns whether this server has had no leader that can commit for some seconds.
    pub fn announces_no_leader(&self) -> bool {
        self.is_server() && self.tags.contains_key(Member::NO_LEADER_TAG)
    }

    /// Returns whether this member is alive, and has had no contact with a leader for some time.
    pub fn announces_cut_off(&self) -> bool {
        let has_tag = self.tags.contains_key(Member::CUT_OFF_TAG);
        self.status == Status::Alive && (has_tag || Presence::of(&self.tags) == Some(Presence::CutOff))
    }

    pub fn tag(&self, name: &str) -> Option<&Text> {
        self.tags.get(name)
    }

    /// Returns the value of a tag, or an empty text if the member does not have it.
    pub fn tag_or_empty(&self, name: &str) -> &str {
        self.tag(name).map_or("", |value| value)
    }

    pub fn is_server(&self) -> bool {
        is_server(&self.tags)
    }

    /// Returns the address at which a server receives RPCs.
    pub fn rpc_address(&self) -> Option<SocketAddr> {
        Some((self.address.ip(), self.tag("port")?.parse().ok()?).into())
    }
}

/// Returns whether these are the tags of a server.
pub(crate) fn is_server(tags: &Tags) -> bool {
    tags.get("role").is_some_and(|role| &**role == "consul")
}

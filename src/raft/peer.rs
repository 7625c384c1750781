//! Identity of the servers in the Raft configuration.

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_catalog::Text;
use lictor_io::random;

/// Identifies a server in Raft. It is chosen at random when the log is created, and stored in the log. So a server that
/// lost its log returns with another ID, because it no longer knows what it has confirmed.
pub type ServerId = u64;

/// ID of servers whose log was created before logs contained an ID.
pub const FIRST_ID: ServerId = 1;

/// A server in the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// ID of its node in the catalog. It is nil if the configuration was written by an earlier version.
    pub node_id: Uuid,
    pub name: Text,
    /// Last known address for requests from other servers.
    pub address: SocketAddr,
}

/// A server as the Raft configuration stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedPeer {
    pub peer: Peer,
    /// The newest command version that the server understands. `None` until a leader has stored it. Servers of earlier
    /// versions do not save it.
    pub command_version: Option<u32>,
}

impl From<Peer> for VersionedPeer {
    fn from(peer: Peer) -> Self {
        VersionedPeer { peer, command_version: None }
    }
}

/// Returns 64 random bits as the ID of a server with a new log.
pub fn random_id() -> ServerId {
    let (high, low) = random::id().as_u64_pair();
    // Each half contains a few constant bits, but at different positions.
    high ^ low
}

impl Default for Peer {
    fn default() -> Self {
        let address = (Ipv4Addr::UNSPECIFIED, 0).into();
        Peer { node_id: Uuid::nil(), name: Text::default(), address }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.name {
            "" => write!(f, "{}", self.address),
            name => write!(f, "{name} ({})", self.address),
        }
    }
}

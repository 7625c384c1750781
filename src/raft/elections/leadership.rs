//! Which server leads, as seen by this server.

use std::net::SocketAddr;

use uuid::Uuid;

/// The leader, as this server knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Leadership {
    /// No leader is known, or this server was just elected and has not applied its log yet.
    #[default]
    None,
    /// Another server leads. `address` is its last known address for requests from other servers.
    Follows { term: u64, node_id: Uuid, address: SocketAddr },
    /// This server leads. Its catalog contains all confirmed writes.
    Leads { term: u64 },
}

impl Leadership {
    /// Returns whether this server leads.
    pub fn leads(self) -> bool {
        matches!(self, Leadership::Leads { .. })
    }
}

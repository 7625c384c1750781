//! Settings of zone transfers.

use std::net::{IpAddr, SocketAddr};

use super::key::TsigKey;
use lictor_catalog::Network;

/// The settings of `lictor.dns.transfer`.
#[derive(Clone, Debug, PartialEq)]
pub struct TransferSettings {
    /// The keys with which queries may be signed. The first one signs NOTIFY messages.
    pub keys: Vec<TsigKey>,
    /// Networks whose hosts may transfer the zone.
    pub from: Vec<Network>,
    /// The secondary DNS servers that are notified of each version.
    pub notify: Vec<SocketAddr>,
    /// Maximum number of records of one name and type. Further instances are left out.
    pub records_max: u32,
}

impl TransferSettings {
    pub(super) fn permits(&self, client: IpAddr) -> bool {
        self.from.iter().any(|network| network.contains(client))
    }
}

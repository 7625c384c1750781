//! The zone that a parent zone delegates to this agent: its apex, and the names in its NS and SOA records.

use serde::{Deserialize, Serialize};

/// The settings of `lictor.dns.authority`. Names are host names in lower case, without a final dot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Authority {
    /// The datacenter whose name is the apex of a zone below each domain. `None` if only the domains are zones.
    pub datacenter: Option<String>,
    /// The targets of the NS records. If there are none, the records name the servers.
    pub name_servers: Vec<String>,
    /// The mailbox in the SOA record.
    pub mailbox: Option<String>,
    /// The serial in the SOA record. `None` for the index of the catalog.
    #[serde(skip)]
    pub serial: Option<u32>,
}

/// TTL of negative responses unless `soa.min_ttl` is set. A longer one would delay the discovery of new
/// services behind a cache.
pub const NEGATIVE_TTL_SECS: u32 = 1;
/// TTL of the NS records for configured name servers.
pub const NAME_SERVER_TTL_SECS: u32 = 300;

impl Authority {
    pub(super) fn is_default(&self) -> bool {
        *self == Authority::default()
    }

    /// Returns the apex of the selected zone at or below `domain`. It has a final dot if `domain` has one.
    pub(crate) fn apex(&self, domain: &str) -> String {
        match &self.datacenter {
            Some(datacenter) => format!("{datacenter}.{domain}"),
            None => domain.into(),
        }
    }

    /// Returns the name server and the mailbox of the SOA record. `domain` has no final dot.
    pub(super) fn soa_names(&self, domain: &str) -> [String; 2] {
        [
            self.name_servers.first().cloned().unwrap_or_else(|| format!("ns.{domain}")),
            self.mailbox.clone().unwrap_or_else(|| format!("hostmaster.{domain}")),
        ]
    }
}

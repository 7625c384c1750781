//! Keeps a restored backup from harming a datacenter that still runs.
//!
//! A host cannot tell a drill from a recovery, so the operator decides:
//!
//! ```text
//! init -restore -trial       `trial` replaces all that connects the backup with its datacenter
//! init -restore              fails if `search` finds the original; `server::other_set` keeps looking afterwards
//! init -restore -take-over   attracts the hosts, even if the original runs
//! ```

pub(crate) mod search;
pub(crate) mod trial;

use std::{collections::BTreeSet, net::SocketAddr};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_catalog::Catalog;

pub use search::find_original;
pub use trial::isolate;

/// Name of the file with the [`Original`] in the data directory of a restored server.
pub const ORIGINAL_FILE: &str = "restored-from.json";
/// Name of the empty file with which root orders a restored server to take over.
pub const TAKE_OVER_FILE: &str = "take-over";
/// Name of the service that each server has in the catalog.
const SERVER_SERVICE: &str = "consul";

/// The set of servers that has written a backup.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Original {
    pub datacenter_id: Option<Uuid>,
    pub servers: BTreeSet<SocketAddr>,
    /// The address at which the restored server has seen it with a leader.
    pub seen_at: Option<SocketAddr>,
}

impl Original {
    pub fn of(backup: &Catalog) -> Original {
        let instances = backup.service(SERVER_SERVICE).into_iter().flat_map(|service| service.instances());
        let servers = instances.filter_map(|server| {
            Some(SocketAddr::new(server.node.address.parse().ok()?, server.service.port))
        });
        Original { datacenter_id: backup.datacenter_id(), servers: servers.collect(), seen_at: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_of_the_format_is_read_whole() {
        let sample = std::fs::read_to_string("../../tests/formats/v10/restored-from.json").unwrap();
        let original: Original = serde_json::from_str(&sample).unwrap();
        assert_eq!(serde_json::to_string(&original).unwrap(), sample.trim());
    }
}

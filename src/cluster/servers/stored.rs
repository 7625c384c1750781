//! Decides what a client agent of a large datacenter stores about its servers, and when it uses that. It does no I/O.
//!
//! In a small datacenter, gossip answers within milliseconds, and also knows which servers have failed.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use lictor_catalog::Text;
use lictor_rpc::Address;

/// The stored form of a large datacenter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fleet {
    /// The RPC addresses of the living servers, by their names.
    servers: BTreeMap<Text, SocketAddr>,
    /// Approximate number of members.
    pub members: usize,
}

pub struct StoredServers {
    pub fleet: Option<Fleet>,
    /// The end of the time in which the values from the previous run apply. `None` if there were none.
    used_until: Option<Instant>,
}

/// Number of members above which an invited client agent stores its servers, so that a start does not wait for gossip.
const LARGE_FLEET: usize = 256;
/// Longest time for which a starting agent uses its stored servers. Without gossip, it would not learn that one was removed.
const START_TIME: Duration = Duration::from_secs(15);

impl StoredServers {
    pub fn new(fleet: Option<Fleet>, now: Instant) -> StoredServers {
        StoredServers { used_until: fleet.is_some().then(|| now + START_TIME), fleet }
    }

    /// Returns the values of the previous run while they apply, with the end of that time.
    pub fn at_start(&self, now: Instant) -> Option<(&Fleet, Instant)> {
        self.fleet.as_ref().zip(self.used_until.filter(|until| now < *until))
    }

    /// Records what gossip shows. An outage changes nothing, and neither does a small change of the size.
    pub fn follow(&mut self, servers: &[Address], members: usize, now: Instant) {
        if servers.is_empty() || self.at_start(now).is_some() {
            return;
        }
        let stored = self.fleet.as_ref().map(|fleet| fleet.members);
        let members = stored.filter(|stored| stored.abs_diff(members) <= stored / 8).unwrap_or(members);
        let servers = servers.iter().map(|server| (server.name.clone(), server.address));
        self.fleet = (members > LARGE_FLEET).then(|| Fleet { servers: servers.collect(), members });
    }
}

impl Fleet {
    pub fn servers(&self) -> Vec<Address> {
        self.servers.iter().map(|(name, address)| Address { name: name.clone(), address: *address }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_fleet_is_stored_and_rarely_changes() {
        let now = crate::now();
        let servers = [Address { name: "oak".into(), address: ([10, 0, 0, 1], 8300).into() }];
        let mut stored = StoredServers::new(None, now);
        // The living servers, the members, and the stored size after that.
        for (living, members, expected) in
            [(1, 256, None), (1, 800, Some(800)), (1, 900, Some(800)), (0, 1, Some(800)), (1, 901, Some(901))]
        {
            stored.follow(&servers[..living], members, now);
            assert_eq!(stored.fleet.as_ref().map(|fleet| fleet.members), expected, "{members} members");
        }

        let mut restarted = StoredServers::new(stored.fleet, now);
        restarted.follow(&servers, 20, now);
        assert_eq!(restarted.at_start(now).unwrap().0.servers(), servers);
        assert_eq!(restarted.at_start(now + START_TIME), None);
    }
}

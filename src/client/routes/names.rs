//! The responses of `/v1/health/names` and `/v1/health/users`.

use serde::{Deserialize, Serialize};

use super::time::Time;
use lictor_catalog::{ServiceName, View, acl::Resource};

/// A reason why a service is down that its checks do not show.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NameOutage {
    pub service: String,
    /// Empty unless the service is in another datacenter than the hosts that look it up.
    pub datacenter: String,
    pub reason: String,
    /// Time of the first failed query. `None` for a removed instance.
    pub since: Option<Time>,
    /// Whether the last answer is more than a day old, so that this is only a note.
    #[serde(rename = "Old")]
    pub is_old: bool,
    /// Whether the lookups have failed for less than a minute, so that an operator may only have checked a removal.
    #[serde(rename = "Brief", default)]
    pub is_brief: bool,
    /// Numbers of the service's instances in this datacenter.
    pub instances: usize,
    pub passing: usize,
    pub critical: usize,
}

/// The hosts that have looked a service up, the most recent first.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceUsers {
    /// Earlier lookups may be missing.
    pub since: Time,
    pub total: usize,
    pub hosts: Vec<ServiceUser>,
    /// A sentence about the clients that the list cannot have.
    pub unseen: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceUser {
    pub node: String,
    pub last_lookup: Time,
    pub names: Vec<String>,
}

const UNSEEN: &str = "Clients behind a DNS cache appear as the host whose agent the cache asks. Not listed: open connections, \
    users of the HTTP API, sidecars, secondary DNS servers, and other datacenters.";

impl NameOutage {
    /// Returns `None` if the reader may not read the service.
    pub fn new(name: &ServiceName, reason: String, reader: &View) -> Option<NameOutage> {
        let entry = reader.unfiltered().service(&name.service).filter(|_| name.datacenter.is_empty());
        let service = entry.map_or(&name.service, |entry| entry.name());
        let counts = entry.map(|entry| reader.overview().health_counts(entry)).unwrap_or_default();
        reader.has(Resource::Service, &**service).then(|| NameOutage {
            service: service.to_string(),
            datacenter: name.datacenter.to_string(),
            reason,
            since: None,
            is_old: false,
            is_brief: false,
            instances: counts.total(),
            passing: counts.passing,
            critical: counts.critical,
        })
    }
}

impl ServiceUsers {
    pub fn new(since: Time, total: usize, hosts: Vec<ServiceUser>) -> ServiceUsers {
        ServiceUsers { since, total, hosts, unseen: UNSEEN.into() }
    }
}

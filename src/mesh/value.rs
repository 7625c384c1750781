//! The values that servers send for subjects.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{ProxyData, Routes, Subject};
use lictor_catalog::{CaRoots, Health, Instance, Text, config_entry::IntentionList};

/// What a server sends for a subject. Clones share their memory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    Roots(Arc<CaRoots>),
    Intentions(Arc<IntentionList>),
    Chain(Arc<[ChainSplit]>),
    Endpoints(Arc<[Endpoint]>),
    Query(Arc<QueryEndpoints>),
    Proxy(Arc<ProxyData>),
    Routes(Routes),
    /// Digest of a token's rules for reading nodes and services. `None` without access control.
    Scope(Option<Uuid>),
}

/// A proxy or a native instance that accepts mesh connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Endpoint {
    /// IP address or host name.
    pub address: Text,
    pub port: u16,
    pub weight: u32,
}

/// A split of a discovery chain, without endpoints.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChainSplit {
    pub weight: f64,
    pub targets: Vec<ChainTarget>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChainTarget {
    /// Selects the endpoints. Its datacenter is never empty.
    pub subject: Subject,
    pub sni: Text,
    pub connect_timeout_ms: u64,
}

/// The result of a prepared query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueryEndpoints {
    pub service: Text,
    /// The datacenter that has the endpoints.
    pub datacenter: Text,
    pub endpoints: Arc<[Endpoint]>,
}

impl Value {
    pub fn roots(&self) -> Option<&CaRoots> {
        if let Value::Roots(roots) = self { Some(roots) } else { None }
    }

    pub fn intentions(&self) -> Option<&IntentionList> {
        if let Value::Intentions(intentions) = self { Some(intentions) } else { None }
    }
}

impl Endpoint {
    /// Returns the endpoint of an instance. `None` if it must get no connections. For another datacenter, `is_remote`
    /// selects the WAN address.
    pub fn of(instance: &Instance, only_passing: bool, is_remote: bool) -> Option<Endpoint> {
        let Instance { node, service, health, .. } = instance;
        let weight = match health {
            Health::Passing => service.weights.passing,
            Health::Warning | Health::Unknown if !only_passing => service.weights.warning,
            Health::Warning | Health::Unknown | Health::Critical => return None,
        };
        let of_service = service.tagged_addresses.as_ref().filter(|_| is_remote).and_then(|it| it.get("wan"));
        let of_node = node.tagged_addresses.as_ref().filter(|_| is_remote).and_then(|it| it.get("wan"));
        let addresses =
            [of_service.map(|it| &it.address), Some(&service.address), of_node, Some(&node.address)];
        let address = addresses.into_iter().flatten().find(|address| !address.is_empty())?;
        let port = of_service.map(|it| it.port).filter(|port| *port != 0).unwrap_or(service.port);
        Endpoint::new(address.clone(), port, weight)
    }

    /// Returns `None` if the port or the weight is 0. An invalid weight counts as 1, as in DNS.
    pub fn new(address: Text, port: u16, weight: i32) -> Option<Endpoint> {
        let weight = u16::try_from(weight).map_or(1, u32::from);
        (port != 0 && weight != 0).then_some(Endpoint { address, port, weight })
    }
}

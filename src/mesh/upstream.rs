//! Where a proxy sends the connections of an upstream: the targets of its chain, joined with their endpoints.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    leaf::service_id,
    subject::{Subject, Value},
};
use lictor_catalog::{Health, Instance, Text};

/// The response of `/v1/agent/connect/upstream/:name`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Upstream {
    pub splits: Vec<Split>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Split {
    /// Share of the connections in percent.
    pub weight: f64,
    /// The targets in the order of failover.
    pub targets: Vec<UpstreamTarget>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct UpstreamTarget {
    pub service: Text,
    pub datacenter: Text,
    /// The identity that the endpoints must have.
    #[serde(rename = "ServiceURI")]
    pub service_uri: String,
    #[serde(rename = "SNI")]
    pub sni: Text,
    pub connect_timeout_ms: u64,
    pub endpoints: Arc<[Endpoint]>,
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

/// Timeout for connections to the result of a prepared query. It is the default of a discovery chain.
const QUERY_CONNECT_TIMEOUT_MS: u64 = 5000;

impl Upstream {
    /// Joins a chain with the endpoints of its targets, or converts the result of the prepared query `name`.
    pub(super) fn new(
        name: &str,
        head: &Value,
        trust_domain: &str,
        endpoints: &dyn Fn(&Subject) -> Option<Value>,
    ) -> Upstream {
        let target = |service: &Text, datacenter: &Text| UpstreamTarget {
            service: service.clone(),
            datacenter: datacenter.clone(),
            service_uri: service_id(trust_domain, datacenter, service).to_string(),
            ..UpstreamTarget::default()
        };
        let of_chain = |ChainTarget { subject, sni, connect_timeout_ms }: &ChainTarget| UpstreamTarget {
            sni: sni.clone(),
            connect_timeout_ms: *connect_timeout_ms,
            endpoints: if let Some(Value::Endpoints(found)) = endpoints(subject) {
                found
            } else {
                Arc::default()
            },
            ..target(&subject.name, &subject.datacenter)
        };
        let of_split =
            |it: &ChainSplit| Split { weight: it.weight, targets: it.targets.iter().map(of_chain).collect() };
        let splits = match head {
            Value::Chain(splits) => splits.iter().map(of_split).collect(),
            Value::Query(result) => {
                let target = UpstreamTarget {
                    sni: format!("{name}.default.{}.query.{trust_domain}", result.datacenter).into(),
                    connect_timeout_ms: QUERY_CONNECT_TIMEOUT_MS,
                    endpoints: result.endpoints.clone(),
                    ..target(&result.service, &result.datacenter)
                };
                vec![Split { weight: 100.0, targets: vec![target] }]
            }
            _ => Vec::new(),
        };
        Upstream { splits }
    }

    /// Returns the subjects with the endpoints of a chain's targets. A prepared query has none.
    pub(super) fn subjects(head: &Value) -> Vec<Subject> {
        let Value::Chain(splits) = head else { return Vec::new() };
        let targets = splits.iter().flat_map(|split| &split.targets);
        targets.map(|target| target.subject.clone()).collect()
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

//! Where a proxy sends the connections of an upstream: the targets of its chain, joined with their endpoints.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    leaf::service_id,
    subject::Subject,
    value::{ChainSplit, ChainTarget, Endpoint, Value},
};
use lictor_catalog::Text;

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

//! The response of `/v1/catalog/overview`, as a client reads it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Overview {
    pub datacenter: String,
    pub instances: usize,
    pub services: List<ServiceSummary>,
    pub nodes: List<NodeSummary>,
    pub checks: List<FailingCheck>,
}

/// The first items of a list, and the size of the whole list. Failing items come first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct List<T> {
    pub total: usize,
    pub failing: usize,
    pub matching: usize,
    pub items: Vec<T>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceSummary {
    pub name: String,
    pub tags: Vec<String>,
    pub instances: usize,
    pub passing: usize,
    pub warning: usize,
    pub critical: usize,
    /// The sidecars, if the request had the parameter `fold`.
    #[serde(default, skip_serializing)]
    pub sidecars: Counts,
    /// The service names of these sidecars, if one of them fails.
    #[serde(default, skip_serializing)]
    pub sidecar_names: Vec<String>,
}

/// Numbers of instances. Those that are neither passing nor critical have a warning.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Counts {
    pub instances: usize,
    pub passing: usize,
    pub critical: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeSummary {
    pub node: String,
    pub address: String,
    pub status: String,
    pub instances: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FailingCheck {
    #[serde(rename = "CheckID")]
    pub id: String,
    pub name: String,
    pub status: String,
    pub output: String,
    pub node: String,
    pub service_name: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
}

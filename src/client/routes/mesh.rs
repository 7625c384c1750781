//! The responses of the routes for the service mesh.

use serde::{Deserialize, Serialize};

use lictor_mesh::xds::ProxyStatus;

/// The response of `/v1/agent/connect/proxies`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ProxyList {
    pub proxies: Vec<ProxyStatus>,
    /// Why proxies may be missing in the list.
    pub errors: Vec<String>,
}

/// The response of `/v1/connect/ca/export`, as PEM.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ExportedRoot {
    pub root_cert: String,
    pub private_key: String,
}

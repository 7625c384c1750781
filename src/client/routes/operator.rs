//! The smaller responses of the routes for operators.

use serde::{Deserialize, Serialize};

use lictor_cluster::restore::Report;
use lictor_consul::snapshot::Omission;

/// The response to a write of `/v1/operator/confirm-failed`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Confirmed {
    pub confirmed: usize,
}

/// The body of `/v1/operator/external-checks`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ExternalNetworks {
    pub networks: Vec<String>,
    pub deregister_critical: bool,
}

/// The response to a restore of a snapshot.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RestoreResult {
    /// Set for a snapshot of Consul.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out: Option<Vec<Omission>>,
    /// Set if the request has asked for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<Report>,
}

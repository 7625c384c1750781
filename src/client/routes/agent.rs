//! The smaller responses of the routes below `/v1/agent`.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize, Serializer};

use super::hosts::Role;

/// The result of a test message through one status watch.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct WatchTest {
    /// The program, or the scheme, host and port of the URL.
    pub receiver: String,
    /// `None` if the message was delivered.
    pub error: Option<String>,
}
/// The response of `/v1/agent/overview`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentOverview {
    /// Empty if the token may not read it.
    pub node: String,
    pub server: bool,
    pub datacenter: String,
    pub domain: String,
    #[serde(rename = "ACLsEnabled")]
    pub acls_enabled: bool,
    pub page_read_only: bool,
    pub lictor_version: String,
    /// By datacenter, the nearest first. `None` if the agent has no usable copy. Only the web page reads them.
    #[serde(serialize_with = "as_object", skip_deserializing)]
    pub catalogs: Vec<(String, Option<Freshness>)>,
}

/// How up to date an agent's copy of a catalog is.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Freshness {
    pub age_seconds: u64,
    pub current: bool,
    /// Why it is not current, in words that can follow "because".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'static str>,
}

/// The response of `/v1/agent/reload` with the parameter `changes`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Reloaded {
    pub changed_files: Vec<String>,
    pub warnings: Vec<String>,
}

/// The response of `/v1/agent/dns/flush`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Flushed {
    pub removed: usize,
}

/// The response of `/v1/agent/sign-in`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SignInCode {
    pub code: String,
    #[serde(rename = "AccessorID")]
    pub accessor: String,
    pub valid_seconds: u64,
}

/// An item of `/v1/agent/metrics/targets`, in the format of Prometheus' `http_sd_configs`.
#[derive(Serialize, Deserialize)]
pub struct ScrapeTarget {
    pub targets: [SocketAddr; 1],
    pub labels: ScrapeLabels,
}

#[derive(Serialize, Deserialize)]
pub struct ScrapeLabels {
    pub node: String,
    pub datacenter: String,
    pub role: Role,
}

fn as_object<S: Serializer>(pairs: &[(String, Option<Freshness>)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().map(|(name, freshness)| (name, freshness)))
}

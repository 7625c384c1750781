//! The responses of `/v1/agent/events` and `/v1/operator/events`.

use serde::{Deserialize, Serialize};

/// Something that an agent has seen, or a destructive write that the servers have recorded.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Event {
    /// Only events of the servers have one.
    #[serde(rename = "ID", default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The number of the event since the start of the agent. 0 for events of the servers.
    pub index: u64,
    /// In the form of RFC 3339. All have the same length, so their order is that of the texts.
    pub time: String,
    pub kind: String,
    pub status: String,
    pub service: String,
    pub node: String,
    pub text: String,
    /// For events of the servers, the token of the write and the host that has received it. Empty if they may not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accessor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
}

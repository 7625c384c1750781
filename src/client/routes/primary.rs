//! The paths and the response that `lictor operator primary` shares with its routes.

use serde::{Deserialize, Serialize};

use lictor_catalog::Text;

pub const PATH: &str = "/v1/operator/primary";
pub const MOVE_PATH: &str = "/v1/operator/primary/move";
pub const CONFIRM_PATH: &str = "/v1/operator/primary/confirm";

/// What the leader of one datacenter knows about the primary role. Times have the form of RFC 3339.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RoleState {
    /// The datacenter that responds.
    pub datacenter: Text,
    pub primary: Text,
    /// 0 until the first move.
    pub epoch: u64,
    pub moved_at: Option<String>,
    /// Whether the last move was forced.
    pub forced: bool,
    /// The secondary datacenters that manage their own hosts, and can take the role.
    pub linked: Vec<Text>,
    /// The datacenters that do not copy the older data of the primary one until an operator confirms that.
    pub waiting: Vec<Text>,
    /// The last response of the primary datacenter to this leader.
    pub last_contact: Option<String>,
    /// Why the last attempt to reach the primary datacenter has failed.
    pub error: Option<String>,
    pub lost_writes: Option<LossReport>,
}

/// The writes that a former primary datacenter has lost by a forced move.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LossReport {
    pub count: usize,
    /// Descriptions of the first writes. Empty without the right `acl:read`.
    pub first: Vec<String>,
    /// The snapshot that has these writes, and its server.
    pub backup: String,
}

//! The requests and responses between the leaders of invited datacenters.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_catalog::{
    Text,
    federation::{CopyOrigin, DataVersion, GlobalData, HostChanges, PrimaryRole},
};

/// How long a request waits for a change of the global data.
pub const CHANGE_WAIT: Duration = Duration::from_secs(60);
/// Time limit for such a request, including the transfer of a copy.
pub const COPY_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub greeting: Greeting,
    pub action: Action,
}

#[derive(Serialize, Deserialize)]
pub enum Action {
    Greet,
    Follow(Box<Follow>),
    /// Asks a secondary datacenter for its whole copy.
    Fetch,
    /// Asks the primary datacenter to give its role to the sender.
    HandOver,
}

/// What a leader says about its datacenter in each request and response.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Greeting {
    pub datacenter: Text,
    pub id: Uuid,
    pub role: PrimaryRole,
    /// The RPC address of this leader, and those of its primary datacenter.
    pub addresses: BTreeMap<Text, Vec<SocketAddr>>,
    pub copied: Option<CopyOrigin>,
    pub is_waiting: bool,
}

/// Sends the outbox, and asks for the next copy.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Follow {
    pub changes: HostChanges,
    /// Whether more of the outbox follows. A copy would be outdated at once.
    pub has_more: bool,
    /// A version that has all hosts that the sender has reported. `None` before its first copy.
    pub seen: Option<DataVersion>,
    /// The version with the last copied change that the sender must not lose.
    pub needed: DataVersion,
    /// The last version that the sender has received. Without one, the response comes at once and has all records.
    pub known: Option<DataVersion>,
}

#[derive(Serialize, Deserialize)]
pub struct Response {
    pub greeting: Greeting,
    pub outcome: Outcome,
}

#[derive(Serialize, Deserialize)]
pub enum Outcome {
    Refused(String),
    /// The unsent servers. During a rotation, the primary datacenter accepts no connection from them until it has their keys.
    Greeted(HostChanges),
    /// The primary datacenter may lack hosts that the sender has reported earlier. Nothing was merged.
    NeedsAllHosts {
        version: DataVersion,
        key_changed_at: u64,
    },
    /// The changes are part of `version`. There is no data if nothing is new.
    Merged {
        version: DataVersion,
        has_needed: bool,
        data: Option<Box<GlobalData>>,
    },
    /// All data of a datacenter that is not the primary one.
    Copy(Box<GlobalData>),
}

//! The servers of the datacenter, as an agent uses them. [`Cluster`] hands out the types that do the work:
//!
//! | folder | type | job |
//! |---|---|---|
//! | `tokens` | `TokenResolver`, [`AgentTokens`] | what a token may do; the tokens that this agent uses |
//! | `datacenters` | [`Datacenters`] | the other datacenters, and replicas of their catalogs |
//! | `server`, `leader` | `Server` | Raft and the tasks of a server; duties of the leader |
//! | `client` | `ClientAgent` | the cached nodes and the replica of a client agent |
//! | `replica` | [`Replica`] | sends and receives replicas |
//!
//! The operations that work on both kinds of agent are in `any_agent`, and `open` connects the parts.

mod admission;
mod any_agent;
mod client;
mod clock;
mod datacenters;
#[cfg(not(test))]
mod delegates;
mod grpc_endpoints;
mod identity;
mod known_servers;
mod leader;
mod mesh;
mod mesh_settings;
mod open;
pub(crate) mod problems;
mod proxy_streams;
mod replica;
mod router;
mod server;
mod server_member;
mod setup;
mod sign_error;
mod state;
mod tokens;
mod write_error;

pub use client::node_cache::NodeCache;
pub use clock::unix_nanos;
pub use datacenters::known::{Datacenter, DatacenterError, Datacenters, RemoteServer};
pub use identity::{COMPATIBLE_VERSION, Identity};
pub use leader::{AclReplicationStatus, MassFailure, Suspicion};
pub use mesh_settings::MeshSettings;
pub use open::{ClusterTasks, ReplicaLimits};
pub use replica::{Replica, ReplicaSettings, ReplicaState};
pub use router::{Consistency, Contact, Place, Repeat, Rules, Sender};
pub use server::{ServerSettings, health::ServerStatus, operator::PeerName, snapshot::Archive};
pub use state::Cluster;
pub use tokens::{
    acls::{AclSettings, Acls, DownPolicy, Resolution},
    agent::{AgentSecrets, AgentTokens},
    purpose::TokenPurpose,
};
pub use write_error::{WriteError, affects_all_calls};

pub(crate) use crate::raft::ArchiveForm;
pub(crate) use client::ClientAgent;
pub(crate) use clock::now;
pub(crate) use grpc_endpoints::GrpcEndpoint;
pub(crate) use proxy_streams::OpenStream;
pub(crate) use server::{Server, health::HealthSummary};
pub(crate) use sign_error::SignError;
pub(crate) use tokens::resolver::TokenScope;

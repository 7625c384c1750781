//! The servers of the datacenter, as an agent uses them. [`Cluster`] hands out the types that do the work:
//!
//! | folder | type | job |
//! |---|---|---|
//! | `tokens` | `TokenResolver`, [`AgentTokens`] | what a token may do; the tokens that this agent uses |
//! | `datacenters` | [`Datacenters`] | the other datacenters, and replicas of their catalogs |
//! | [`federation`] | [`federation::Link`] | shares hosts, global data and the primary role between invited datacenters |
//! | `server`, `leader` | `Server` | Raft and the tasks of a server; duties of the leader |
//! | `client` | `ClientAgent` | the cached nodes and the replica of a client agent |
//! | `replica` | [`Replica`] | sends and receives replicas |
//! | [`restore`] | [`restore::Order`] | decides how a snapshot is restored |
//! | `requests`, `servers` | [`Rules`], [`ServerView`] | take a request to the server that must handle it; know the servers |
//! | [`problems`] | | declares and finds what `lictor status` reports |
//!
//! `handle` connects the parts, and has the operations that work on both kinds of agent.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

pub mod auth;
mod client;
mod datacenters;
pub mod federation;
mod handle;
pub mod join;
mod leader;
mod mesh;
pub mod node;
pub mod pki;
pub mod problems;
mod replica;
pub mod requests;
pub mod restore;
mod server;
mod servers;
mod staleness;
mod time;
mod tokens;
pub mod watch;
mod write_events;

pub use client::{
    ClientAgent,
    node_cache::{NodeCache, read_node},
};
pub use datacenters::probes::probe_datacenters;
pub use datacenters::{
    datacenter::{Datacenter, RemoteServer},
    known::{DatacenterError, Datacenters},
};
pub use handle::{
    open::{ClusterTasks, ReplicaLimits},
    state::Cluster,
};
pub use leader::external::report::{NEVER_CHECKED, is_external_note};
pub use leader::{
    AclReplicationStatus, EXTERNAL_META, ExternalChecks, ExternalHost, MassFailure, Suspicion, Term,
};
pub use mesh::settings::MeshSettings;
pub use node::identity::{COMPATIBLE_VERSION, Identity};
pub use replica::{RETENTION_TIME, Replica, ReplicaSettings, ReplicaState};
pub use requests::{
    router::{Consistency, Contact, Place, Repeat, Rules, Sender},
    write_error::{WriteError, affects_all_calls},
};
pub use server::{
    Server, ServerSettings,
    departure::StillNeeded,
    health::{HealthSummary, ServerStatus},
    operator::PeerName,
    reports::REPORT_INTERVAL,
    snapshot::Archive,
    writes::Rights,
};
pub use servers::{
    known::{followed_datacenter_id, set_followed_datacenter_id, stored_datacenter_id},
    view::ServerView,
};
pub use staleness::Staleness;
pub use time::clock::{now, unix_nanos};
pub use tokens::{
    acls::{AclSettings, Acls, DownPolicy, Resolution},
    agent::{AgentSecrets, AgentTokens},
    dns::DnsToken,
    purpose::TokenPurpose,
    resolver::TokenScope,
    saved::{SAVED_TOKENS_FILE, parse as parse_saved_tokens},
};

pub use mesh::{grpc_endpoints::GrpcEndpoint, proxy_streams::OpenStream, sign_error::SignError};
pub use server::quorum::{EndsQuorum, Exit, Voter, may_go};

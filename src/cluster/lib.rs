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
//!
//! The operations that work on both kinds of agent are in `any_agent`, and `open` connects the parts.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod admission;
pub mod agent_node;
mod agreed_date;
mod any_agent;
pub mod auth;
mod client;
mod clock;
pub mod data_dir;
mod datacenters;
mod departures;
pub mod federation;
mod grpc_endpoints;
mod identity;
pub mod join;
mod known_servers;
mod leader;
mod mesh;
mod mesh_settings;
mod open;
pub mod overload;
pub mod own_request;
pub mod pki;
pub mod problems;
mod proxy_streams;
mod replica;
pub mod restore;
mod router;
mod server;
mod server_choice;
mod server_member;
mod server_view;
mod setup;
mod sign_error;
mod state;
mod stored_servers;
mod tokens;
pub mod watch;
mod write_error;
mod write_events;

pub use client::{
    ClientAgent,
    node_cache::{NodeCache, read_node},
};
pub use clock::{now, unix_nanos};
pub use datacenters::probes::probe_datacenters;
pub use datacenters::{
    datacenter::{Datacenter, RemoteServer},
    known::{DatacenterError, Datacenters},
};
pub use identity::{COMPATIBLE_VERSION, Identity};
pub use known_servers::{followed_datacenter_id, set_followed_datacenter_id, stored_datacenter_id};
pub use leader::external::report::{NEVER_CHECKED, is_external_note};
pub use leader::{
    AclReplicationStatus, EXTERNAL_META, ExternalChecks, ExternalHost, MassFailure, Suspicion, Term,
};
pub use mesh_settings::MeshSettings;
pub use open::{ClusterTasks, ReplicaLimits};
pub use replica::{RETENTION_TIME, Replica, ReplicaSettings, ReplicaState};
pub use router::{Consistency, Contact, Place, Repeat, Rules, Sender};
pub use server::{
    Server, ServerSettings,
    departure::StillNeeded,
    health::{HealthSummary, ServerStatus},
    operator::PeerName,
    reports::REPORT_INTERVAL,
    snapshot::Archive,
    writes::Rights,
};
pub use server_view::ServerView;
pub use state::Cluster;
pub use tokens::{
    acls::{AclSettings, Acls, DownPolicy, Resolution},
    agent::{AgentSecrets, AgentTokens},
    dns::DnsToken,
    purpose::TokenPurpose,
    resolver::TokenScope,
    saved::{SAVED_TOKENS_FILE, parse as parse_saved_tokens},
};
pub use write_error::{WriteError, affects_all_calls};

pub use grpc_endpoints::GrpcEndpoint;
pub use proxy_streams::OpenStream;
pub use server::quorum::{EndsQuorum, Exit, Voter, may_go};
pub use sign_error::SignError;

//! Remote procedure calls between agents: messages, server and client. Raft, gossip and the contents of forwarded
//! requests are handled by other crates.
//!
//! ```text
//! call ─> servers (choice) ─> connection (one per server) ═HTTP/2, gRPC, MessagePack═> listen ─> dispatch ─> Handler
//! Raft ─> lanes (one connection per server and lane) ═frames═> listen ─> raft_connection ─> Handler
//! call ─> ReplicaStream (one connection per client agent) ═frames═> listen ─> replica_connection ─> Handler
//! EnrollRequest (one connection per request) ═frames═> listen ─> enrollment ─> Handler
//! ```
//!
//! `connect` opens all of these connections, and `accept` decides what their callers may do. `leader_route` decides
//! when a client agent calls the leader directly. `redial` and `turns` keep the handshakes of many agents from overloading a server.
//!
//! Messages change only by new fields. Receivers skip unknown fields and use defaults for missing ones. Any other
//! change needs a new method.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod accept;
mod agent_tls;
mod ask;
mod attribution;
mod body_parts;
mod call;
mod call_error;
mod codec;
mod connect;
mod connection;
mod connection_task;
mod counters;
mod dialer;
mod dispatch;
mod enrollment;
mod error_kind;
mod frame;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod grpc_call;
mod host;
mod host_secrets;
mod joined_frames;
mod lanes;
mod leader_route;
mod link;
mod listen;
mod message;
mod name_report;
mod probe;
mod problem;
mod raft_connection;
mod redial;
mod replica;
mod replica_connection;
mod round_trip;
mod rows;
mod sender;
mod servers;
mod stale_reason;
#[cfg(test)]
mod tests;
mod turns;
mod write_event;

pub use agent_tls::{ANY_SERVER, AgentTls};
pub use ask::{Unanswered, Wait, ask_all, ask_any};
pub use attribution::{Accessor, Attribution, RequestId};
pub use call::{Client, ReplicaDials, Settings};
pub use call_error::CallError;
pub use codec::Encoded;
pub use connect::{ConnectError, Connector};
pub use counters::Counters;
pub use enrollment::{EnrollRequest, SecretsConnection, request_rights, responds, serve_secrets};
pub use error_kind::ErrorKind;
pub use host::{
    ConnectBack, ConnectedBack, HostAction, HostOrigin, HostRequest, HostResponse, HttpsRequest, Joined,
    KeyringChange,
};
pub use host_secrets::{
    HostSecrets, HostStatus, HostValidity, Inquiry, KeyStep, NoSecrets, SecretsRequest, SecretsResponse,
};
pub use lanes::{Lane, LaneError, Lanes};
pub use listen::{BindError, Limits, Server};
pub use message::{
    Body, Description, DnsRequest, DnsResponse, FailoverQuery, Failure, FollowRequest, FollowResponse,
    Handler, HttpRequest, HttpResponse, LinkCall, LinkReply, Pending, Pieces, ProposeRequest, RaftConnection,
    Report, ServerIdentity, SignRequest, SignResponse, Signed, StreamList, TokenRequest, TokenResponse,
};
pub use name_report::{HostNames, NameReport, NameUse, SharedNames, TimerRemoval};
pub use probe::{ProbeRequest, ProbeResponse};
pub use problem::{Problem, ProblemReport, ProblemRow};
pub use replica::{ReplicaEnd, ReplicaPart, ReplicaParts, ReplicaRequest, pack_rows, unpack_rows};
pub use replica_connection::ReplicaStream;
pub use rows::Rows;
pub use servers::Address;
pub use stale_reason::StaleReason;
pub use write_event::{Actor, SharedEvents, WriteEvent};

//! The messages between agents, and the [`Handler`] that answers them on a server.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
};

use bytes::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use tokio_stream::Stream;
use uuid::Uuid;

use super::{
    attribution::{Attribution, RequestId},
    error_kind::ErrorKind,
    host::{HostRequest, HostResponse},
    name_report::{HostNames, SharedNames},
    probe::{ProbeRequest, ProbeResponse},
    problem::{Problem, ProblemReport},
    replica::{ReplicaParts, ReplicaRequest},
    write_event::SharedEvents,
};
use lictor_catalog::{
    AclRefusal, AclRow, CaRoots, Command, Denied, DnsTarget, NodeCoordinate, NodeEntry, Query, Reply, Secret,
    Text, TokenError,
};
use lictor_io::threads::Executor;

/// The result of a request that is being handled.
pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A streamed body. An error means that it is incomplete.
pub type Pieces = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// A call from the leader of another invited datacenter.
pub struct LinkCall {
    /// The ID of the key in the certificate of the server at the other end of the connection.
    pub peer_key: Uuid,
    /// The key of the original sender, if that server says that it forwards the call.
    pub forwarded_key: Option<Uuid>,
    pub body: Bytes,
}

pub struct LinkReply {
    pub body: Bytes,
    /// Whether the audit log must record that tokens were read.
    pub has_secrets: bool,
}

/// Answers the calls of other agents.
///
/// Some requests are marked as forwarded by a server. If this server cannot handle them because it is not the leader,
/// it returns [`Failure::NoLeader`] and does not forward them again.
pub trait Handler: Send + Sync + 'static {
    /// Returns the handler for a new connection from this address. `None` if this handler serves it itself.
    fn for_peer(&self, _address: IpAddr) -> Option<Arc<dyn Handler>> {
        None
    }

    /// Returns a node with what the owner of a token may read on it. `None` if there is no such node.
    fn node(self: Arc<Self>, name: Text, token: Secret) -> Pending<Result<Option<Arc<NodeEntry>>, Failure>>;

    /// Returns the IDs of the checks on which the sessions of a node depend. `None` unless the token may write the node.
    fn session_checks(self: Arc<Self>, _node: Text, _token: Secret) -> Pending<Option<Vec<Text>>> {
        Box::pin(async { None })
    }

    /// Proposes a command to Raft and returns the result of applying it.
    fn propose(self: Arc<Self>, request: ProposeRequest) -> Pending<Result<Reply, Failure>>;

    /// Answers a request of the HTTP API.
    fn http(
        self: Arc<Self>,
        request: HttpRequest,
        body: Pieces,
    ) -> Pending<Result<(HttpResponse, Pieces), Failure>>;

    /// Returns whether a request of the HTTP API is so little work that other calls of its connection may wait for it.
    fn is_quick(&self, _request: &HttpRequest) -> bool {
        false
    }

    /// Answers a DNS query.
    fn dns(self: Arc<Self>, request: DnsRequest) -> Pending<Result<DnsResponse, Failure>>;

    /// Stores the network coordinate of a node.
    fn coordinate(self: Arc<Self>, coordinate: NodeCoordinate, token: Secret)
    -> Pending<Result<(), Failure>>;

    /// Returns a token with its roles and policies, or the reason why it is rejected.
    fn token(self: Arc<Self>, request: TokenRequest) -> Pending<Result<TokenResponse, Failure>>;

    /// Signs the certificate of a service or a client agent.
    fn sign(self: Arc<Self>, _request: SignRequest) -> Pending<Result<SignResponse, Failure>> {
        Box::pin(std::future::ready(Err(Failure::Other("this server signs no certificates".into()))))
    }

    /// Answers an invited host. `from` is the address of the connection.
    fn host(self: Arc<Self>, _request: HostRequest, _from: IpAddr) -> Pending<Result<HostResponse, String>> {
        Box::pin(std::future::ready(Err("this server accepts no invitations".into())))
    }

    /// Returns the proxies that have a stream to this server, unless the list has the version `known`.
    fn proxy_streams(&self, _known: Uuid) -> StreamList {
        StreamList::default()
    }

    /// Stores the events of another server, and returns those that it has asked for.
    fn share_events(&self, _received: SharedEvents) -> SharedEvents {
        SharedEvents::default()
    }

    /// Receives the names that the clients of a client agent use.
    fn names(self: Arc<Self>, _names: HostNames) -> Pending<Result<(), Failure>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Stores the names that another server passes on, and returns those that it has asked for.
    fn share_names(&self, _request: SharedNames) -> SharedNames {
        SharedNames::default()
    }

    /// Answers the leader of another invited datacenter.
    fn link(self: Arc<Self>, _call: LinkCall) -> Pending<Result<LinkReply, Failure>> {
        Box::pin(std::future::ready(Err(Failure::Other(
            "this server has no link to other datacenters".into(),
        ))))
    }

    /// Repeats a probe that has failed at the leader.
    fn probe(self: Arc<Self>, _request: ProbeRequest) -> Pending<Result<ProbeResponse, Failure>> {
        Box::pin(std::future::ready(Ok(ProbeResponse::default())))
    }

    /// Receives the problems of a client agent.
    fn problems(&self, _report: ProblemReport) -> Result<(), Failure> {
        Ok(())
    }

    /// Sends a replica, and then its changes, until the receiver is dropped.
    fn replica(self: Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure>;

    /// Describes this server to another one.
    fn describe(self: Arc<Self>) -> Pending<Result<Description, Failure>>;

    /// Promises to take part in a new datacenter that another server creates, or rejects it. A promise lasts until the
    /// other server gives up or leaves the gossip pool.
    fn follow(self: Arc<Self>, request: FollowRequest) -> Pending<Result<FollowResponse, Failure>>;

    /// Returns the identity of this server, once it belongs to a datacenter. Requests of other datacenters are then
    /// rejected.
    fn identity(&self) -> Option<Arc<ServerIdentity>>;

    /// Creates the object that answers Raft's requests on a new connection from another server.
    fn raft_connection(self: Arc<Self>) -> Box<dyn RaftConnection>;

    /// Returns whether this is the address of another server in the datacenter. Its connections have their own limit,
    /// so that clients cannot use up the capacity that servers need.
    fn is_server(&self, address: IpAddr) -> bool;
}

/// Answers the requests of one connection. It is dropped as soon as the connection ends, even if a request is still
/// being answered, so that Raft notices when another server dies.
pub trait RaftConnection: Send {
    /// Answers a request with a response or an error text.
    fn answer(&mut self, request: Bytes) -> Pending<Result<Bytes, String>>;

    /// Returns whether a request is about heartbeats or elections. A connection that begins with such a request has
    /// only those, and is served by a thread that does no work for clients.
    fn is_urgent(&self, _request: &[u8]) -> bool {
        false
    }

    /// Returns the thread that stores log entries, if this is a request with entries. A connection that begins with a
    /// small such request is served by that thread, which passes large requests to the worker threads.
    fn thread_for_entries(&self, _request: &[u8]) -> Option<Executor> {
        None
    }
}

/// Why a server did not handle a request. `Display` returns Consul's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Nothing was written. Another server may know the leader, or this one may know it soon.
    #[error("No cluster leader")]
    NoLeader,
    /// The token of the request lacks a right. The text is for the client.
    #[error("{0}")]
    Forbidden(String),
    /// Any other error, with a text for the client.
    #[error("{0}")]
    Other(String),
    /// An error on which the sender can act, with a text for the client.
    #[error("{1}")]
    WithKind(ErrorKind, String),
}

impl Failure {
    pub fn kind(&self) -> ErrorKind {
        match self {
            Failure::NoLeader => ErrorKind::NoLeader,
            Failure::Forbidden(_) => ErrorKind::Denied,
            Failure::Other(_) => ErrorKind::Other,
            Failure::WithKind(kind, _) => *kind,
        }
    }

    /// Returns the error for a request about the service mesh while it is disabled.
    pub fn mesh_disabled() -> Failure {
        Failure::WithKind(
            ErrorKind::MeshDisabled,
            "Connect must be enabled in order to use this endpoint".into(),
        )
    }

    /// Returns the error for a token that only the primary datacenter could check. The token may still be valid.
    pub fn unchecked_token() -> Failure {
        let text = "the primary datacenter does not respond, so the token cannot be checked";
        Failure::WithKind(ErrorKind::NotReady, text.into())
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Unknown(text) => Failure::Other(text),
            denied => Failure::Forbidden(denied.to_string()),
        }
    }
}

impl From<TokenError> for Failure {
    fn from(error: TokenError) -> Self {
        match &error {
            TokenError::Refused(refusal) if error.is_unknown_token() => {
                Failure::WithKind(refusal.into(), error.to_string())
            }
            _ => Failure::Other(error.to_string()),
        }
    }
}

/// The body of a request that is forwarded.
pub enum Body {
    /// A complete body. The request can be retried.
    Whole(Bytes),
    Stream(Pieces),
}

/// A forwarded request of the HTTP API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpRequest {
    pub method: String,
    /// Path and query as in the original request.
    pub uri: String,
    pub headers: Vec<(String, String)>,
    /// The node of the agent that forwards the request.
    pub node: Text,
    /// The address of the client.
    pub source: Option<IpAddr>,
    /// Whether the request was forwarded by a server, not by a client agent. [`super::Client`] sets this.
    pub forwarded: bool,
    /// The datacenter that must answer, if the request comes from another one. It is not forwarded to a third one.
    pub datacenter: Text,
    /// The datacenter of the client, if responses of other datacenters must contain WAN addresses. Otherwise empty.
    pub wan_addresses_for: Text,
    /// A prepared query of the datacenter from which the request comes. The request path names no query then.
    pub failover: Option<Box<FailoverQuery>>,
    /// Identifies the request in audit logs. `None` if no agent on its way has had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<RequestId>,
    /// Whether the client may be a stranger, so that only a server with the default policy `deny` may answer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_deny: bool,
}

/// A prepared query for which no instance was found in its own datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverQuery {
    pub query: Query,
    /// Number of datacenters in which the query was run because of the failover, including this one.
    pub attempts: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    /// Length of the body, if it is known.
    pub length: Option<u64>,
    /// The request failed because there is no leader. It can be retried on another server.
    pub no_leader: bool,
    /// The leader, as far as the responding server knows it.
    pub leader: Option<SocketAddr>,
}

/// A forwarded DNS query. `settings` contains the DNS settings of the forwarding agent, in a format that the `dns`
/// module defines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsRequest {
    pub packet: Bytes,
    pub tcp: bool,
    /// The address of the client.
    pub from: Option<IpAddr>,
    pub settings: Bytes,
    /// The datacenter of the receiving server, if the query comes from another one. It is not forwarded to a third one.
    pub datacenter: Text,
    /// A prepared query of the datacenter from which the DNS query comes. It is executed whatever the queried name is.
    pub prepared_query: Option<Arc<Query>>,
    /// The target that the traffic rules of the forwarding agent have chosen for the queried service.
    pub target: Option<Arc<DnsTarget>>,
    /// The token with whose rights the query is answered.
    pub token: Secret,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsResponse {
    /// The DNS response. Empty if the forwarding agent must complete it.
    pub reply: Bytes,
    /// A partial answer, from which the forwarding agent builds the response. Empty if there is none.
    pub left: Bytes,
    /// Whether the query is for a reverse name without a PTR record in the catalog. Static zones and recursors of the
    /// forwarding agent may have one.
    pub unsure: bool,
    /// If `unsure` is set: whether the queried reverse name exists, because an address in the catalog has
    /// this name or one below it.
    pub name_exists: bool,
    /// Whether the response is NXDOMAIN because the catalog does not have the queried name. The fallback of the
    /// forwarding agent may have it.
    pub name_is_missing: bool,
    /// Whether the request has a target. An agent of 0.4.0 discards the response for a target without this.
    pub is_of_target: bool,
}

/// Identity and state of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    pub raft_id: u64,
    pub node_id: Uuid,
    /// `None` if the server does not belong to a datacenter yet.
    pub datacenter_id: Option<Uuid>,
    /// Whether the server has a Raft log or a snapshot.
    pub has_data: bool,
    /// Term of the last entry in its log.
    pub last_log_term: u64,
    /// Index of the last entry in its log.
    pub last_log_index: u64,
    /// The newest version of commands that it understands.
    pub command_version: u32,
    /// Time since the last message of a leader. `None` if there was none.
    pub last_contact_millis: Option<u64>,
    /// Whether its disk is almost full.
    pub is_disk_full: bool,
    /// Whether one of its certificates for TLS has expired.
    pub has_expired_certificate: bool,
    /// Whether it leads and all servers are healthy.
    pub are_servers_healthy: bool,
    /// Number of servers that can fail while writes remain possible. 0 unless it leads.
    pub failure_tolerance: usize,
    /// Its own problems and those of its client agents. The leader adds those of the other servers.
    pub problems: Vec<Problem>,
    pub report: Report,
    /// Time for which no member has responded to its gossip.
    pub gossip_silence_millis: u64,
    /// Whether it leads, and holds back the failures of members that do not respond over TCP either.
    pub holds_back_failures: bool,
}

/// The proxies that have an xDS stream to a server. A request contains only the version that the leader has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamList {
    pub version: Uuid,
    /// A digest of the node and the ID of each proxy. `None` if the version is that of the request.
    pub proxies: Option<Vec<Uuid>>,
}

/// What servers compare with each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Its wall clock, in seconds since 1970.
    pub unix_secs: Option<i64>,
    /// Whether it leads, or follows a leader.
    pub has_leader: bool,
    /// Number of proxies without an agent that have a stream to it. `None` if it has no gRPC port.
    pub proxies: Option<usize>,
    /// A digest of its block `lictor.external_checks`. `None` if it is too old to send a report.
    pub external_checks: Option<u32>,
}

/// Asks a server to take part in a new datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowRequest {
    /// Node IDs of all servers that create the datacenter together.
    pub group: Vec<Uuid>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowResponse {
    /// Whether the server takes part. It rejects the request if it has data, or has promised this to another server.
    pub accepted: bool,
    /// Raft ID of the server that responds.
    pub raft_id: u64,
}

/// A server and its datacenter. Servers add this to each request, because a server rejects requests from other
/// datacenters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerIdentity {
    pub datacenter_id: Uuid,
    pub node: Text,
}

/// A part of a streamed request or response. Only the first part has a head.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, bound(deserialize = "H: Deserialize<'de> + Default"))]
pub(super) struct BodyPart<H> {
    pub head: Option<H>,
    pub body: Bytes,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProposeRequest {
    pub command: Option<Command>,
    /// Whether the command was forwarded by a server, not by a client agent.
    pub forwarded: bool,
    /// The token whose rights the command needs.
    pub token: Secret,
    /// Whether the sender has the permissions of a server, whose coordinates are accepted without a token. The
    /// receiving server sets this.
    #[serde(skip)]
    pub is_from_server: bool,
    #[serde(skip_serializing_if = "Attribution::is_empty")]
    pub attribution: Attribution,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ProposeResponse {
    pub reply: Option<Reply>,
}

/// Requests the rows of a node if they differ from those that the client has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeRequest {
    pub node: Text,
    /// Digest of the client's rows; see [`Rows::digest`].
    pub known: Bytes,
    pub token: Secret,
    /// Whether the client wants [`Handler::session_checks`] instead of the rows.
    pub wants_sessions: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CoordinateRequest {
    pub coordinate: Option<NodeCoordinate>,
    pub token: Secret,
}

/// Requests the rights of the token with this secret. A sender that knows the secret may also know the rights.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenRequest {
    pub secret: Secret,
    /// The datacenter of the sender. Another datacenter does not receive tokens that are valid only in this one.
    pub datacenter: Text,
    /// Whether the request was forwarded by a server, not by a client agent. [`super::Client`] sets this.
    pub forwarded: bool,
    /// Identifies the request in audit logs. `None` if no agent on its way has had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<RequestId>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenResponse {
    /// The token with its roles and policies, but without its secret.
    pub rows: Vec<AclRow>,
    /// Why the token is rejected. `None` if it is valid.
    pub refusal: Option<AclRefusal>,
}

/// Requests a certificate from the authority of the service mesh.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SignRequest {
    /// The signing request as PEM.
    pub request: String,
    pub token: Secret,
    /// The datacenter that must sign. Empty for that of the server.
    pub datacenter: Text,
    /// Whether only a client agent of the server's datacenter may get a certificate.
    pub only_agent: bool,
    /// Whether the request was forwarded by a server, not by a client agent. [`super::Client`] sets this.
    pub forwarded: bool,
    /// Identifies the request in audit logs. `None` if no agent on its way has had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<RequestId>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SignResponse {
    /// `None` if the rate limit was reached.
    pub signed: Option<Signed>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Signed {
    /// The leaf, and the certificates that lead from it to a root, as PEM.
    pub chain: String,
    /// The roots at the time of the signature.
    pub roots: Arc<CaRoots>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Empty {}

impl ServerIdentity {
    /// Name of the header that contains the datacenter ID and the node name.
    pub(super) const HEADER: HeaderName = HeaderName::from_static("lictor-server");

    pub(super) fn to_header(&self) -> HeaderValue {
        let text = format!("{} {}", self.datacenter_id, self.node.replace(char::is_control, "?"));
        HeaderValue::from_bytes(text.as_bytes()).expect("the text has no control characters")
    }

    /// Checks the header of a request to this server.
    ///
    /// # Errors
    /// Returns an error text if the header is from a server of another datacenter.
    pub(super) fn check(&self, header: &HeaderValue) -> Result<(), String> {
        let text = String::from_utf8_lossy(header.as_bytes());
        let (datacenter_id, node) = text.split_once(' ').unwrap_or((&text, "?"));
        if datacenter_id.parse() == Ok(self.datacenter_id) {
            return Ok(());
        }
        let ServerIdentity { datacenter_id: own_id, node: own_node } = self;
        Err(format!(
            "the servers {node} and {own_node} belong to different datacenters, with the IDs {datacenter_id} and {own_id}"
        ))
    }
}

//! A gRPC call as its handler sees it: its token, its requests to routes of the HTTP API, and the statuses of errors.

use std::{net::IpAddr, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::Stream;
use hyper::StatusCode;
use prost::Message;
use tokio::{sync::watch, time::timeout};
use tonic::{Code, Status};
use url::form_urlencoded::Serializer;
use uuid::Uuid;

use super::{resolver::Names, server_lists::ServerLists};
use crate::http::{forwarding::own_routes::OwnRoutes, request::Api, response::HttpError};
use lictor_catalog::{ANONYMOUS, AclRow, Secret, Topic, Watcher};
use lictor_cluster::{
    TokenScope,
    requests::own_request::{OwnRequest, RequestError},
};
use lictor_rpc::{ErrorKind, RequestId, TokenRequest};

#[derive(Clone)]
pub struct Call {
    pub api: Arc<Api>,
    /// Empty if the client has sent none, and does not get the default token.
    pub token: Secret,
    /// Whether the client has sent the token itself.
    pub has_own_token: bool,
    /// Address of the client. A Unix socket has none.
    pub client: Option<IpAddr>,
    pub servers: watch::Receiver<ServerLists>,
    pub names: Arc<Names>,
    /// `None` while the audit log is off.
    pub request_id: Option<RequestId>,
}

/// The token that a call needs before its handler runs, if access control is enabled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TokenRule {
    /// The token is not looked up. The handler does that, or needs none.
    Any,
    /// A valid token, or none. The handler checks its rights.
    ValidOrNone,
    /// A valid token that is not the anonymous one.
    Valid,
}

/// Encoded messages. The first error ends the call.
pub type Messages = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

const NO_TOKEN: &str =
    "An ACL token must be provided (via the `x-consul-token` metadata field) to call this endpoint";
/// Maximum length of a name in a message. A longer one is rejected.
const NAME_BYTES_MAX: usize = 4096;
/// Interval at which a stream checks its token. A server also checks it after each change of the token.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Call {
    /// Checks the token by the rule of a method. Returns its accessor ID, or `None` if it was not looked up.
    pub async fn check_token(&self, rule: TokenRule) -> Result<Option<Uuid>, Status> {
        if rule == TokenRule::Any || self.api.cluster.acls().is_none() {
            return Ok(None);
        }
        let accessor = if self.token.0.is_empty() { ANONYMOUS } else { self.look_up_token().await? };
        match rule == TokenRule::Valid && accessor == ANONYMOUS {
            true => Err(Status::unauthenticated(NO_TOKEN)),
            false => Ok(Some(accessor)),
        }
    }

    /// Returns the accessor ID of the token. The leader decides about a token that this server lacks, because a client
    /// uses its token right after the login.
    async fn look_up_token(&self) -> Result<Uuid, Status> {
        let (cluster, resolver) = (&self.api.cluster, self.api.cluster.token_resolver());
        let error = match resolver.authorize(&self.token, TokenScope::Agent).await {
            Ok(authorization) => return Ok(authorization.map(|it| it.token().accessor).unwrap_or_default()),
            Err(error) if error.is_unknown_token() => Status::unauthenticated(error.to_string()),
            Err(error) => return Err(Status::unavailable(error.to_string())),
        };
        if cluster.server().is_none() {
            return Err(error);
        }
        let (secret, datacenter) = (self.token.clone(), self.api.datacenter().clone());
        let response = resolver
            .describe(TokenRequest { secret, datacenter, id: self.request_id, ..TokenRequest::default() })
            .await;
        let rows = response.map_err(|failure| Status::unavailable(failure.to_string()))?.rows;
        let accessor =
            |row: &AclRow| if let AclRow::Token(token) = row { Some(token.accessor) } else { None };
        rows.iter().find_map(accessor).ok_or(error)
    }

    /// Returns the status with which a stream ends: its token was deleted or has expired, or the agent stops.
    pub async fn ended(self, accessor: Option<Uuid>) -> Status {
        let revoked = async {
            let Some(accessor) = accessor else { return std::future::pending().await };
            let mut watcher = Watcher::new(self.api.cluster.read_source(), vec![Topic::AclObject(accessor)]);
            loop {
                match Box::pin(self.look_up_token()).await {
                    Err(status) if status.code() == Code::Unauthenticated => return status,
                    // The stream continues while no server can check the token.
                    _ => drop(timeout(TOKEN_CHECK_INTERVAL, watcher.changed()).await),
                }
            }
        };
        let revoked = self.api.stop.run_until_cancelled(revoked).await;
        revoked.unwrap_or_else(|| Status::unavailable("the agent is stopping"))
    }

    pub fn require_mesh(&self) -> Result<(), Status> {
        match self.api.cluster.is_mesh_enabled() {
            true => Ok(()),
            false => {
                Err(Status::failed_precondition("Connect must be enabled in order to use this endpoint"))
            }
        }
    }

    /// Sends a request with the token of this call to a route of the HTTP API, and returns the body of its response.
    /// That way it reaches the leader or another datacenter. It is a GET request if it has no body.
    pub async fn request(&self, route: &str, query: &str, body: Option<Bytes>) -> Result<Vec<u8>, HttpError> {
        let mut request = OwnRequest::new(format!("{route}?{query}"), &self.token);
        (request.head.node, request.head.source) =
            (self.api.cluster.identity().node_name.clone(), self.client);
        request.head.id = self.request_id;
        let request = if let Some(body) = body { request.post(body) } else { request };
        match request.send_here(&OwnRoutes(self.api.clone())).await {
            Ok(response) => Ok(response.body),
            Err(RequestError { status, kind, text, .. }) => Err(HttpError::new(status, text).with_kind(kind)),
        }
    }
}

pub fn decode<T: Message + Default>(request: Bytes) -> Result<T, Status> {
    T::decode(request).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub fn encode(response: &impl Message) -> Bytes {
    response.encode_to_vec().into()
}

/// Returns the query string for fields of a message. Each has its name in the message, its parameter and its value.
pub fn query_string(fields: &[(&str, &str, &str)]) -> Result<String, Status> {
    if let Some((name, _, long)) = fields.iter().find(|(.., value)| value.len() > NAME_BYTES_MAX) {
        let text = format!("{name}: found {} bytes; expected at most {NAME_BYTES_MAX}", long.len());
        return Err(Status::invalid_argument(text));
    }
    Ok(Serializer::new(String::new())
        .extend_pairs(fields.iter().map(|(_, key, value)| (key, value)))
        .finish())
}

/// Rejects the namespaces and partitions of Consul Enterprise.
pub fn check_default_scope(namespace: &str, partition: &str) -> Result<(), Status> {
    let is_other = |(_, name): &(&str, &str)| !name.is_empty() && !name.eq_ignore_ascii_case("default");
    match [("namespace", namespace), ("partition", partition)].into_iter().find(is_other) {
        Some((field, name)) => Err(Status::invalid_argument(format!(
            "{field}: found {name:?}; expected \"default\", because others are a Consul Enterprise feature"
        ))),
        None => Ok(()),
    }
}

/// Returns the status for an error of the HTTP API.
pub fn status(error: HttpError) -> Status {
    let code = match error.status {
        StatusCode::BAD_REQUEST => Code::InvalidArgument,
        StatusCode::UNAUTHORIZED => Code::FailedPrecondition,
        StatusCode::FORBIDDEN if error.kind == ErrorKind::UnknownToken => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::NotFound,
        StatusCode::TOO_MANY_REQUESTS | StatusCode::PAYLOAD_TOO_LARGE => Code::ResourceExhausted,
        _ => Code::Unavailable,
    };
    Status::new(code, error.text)
}

//! Sends the requests of [`Mesh`](lictor_mesh::Mesh) to servers. They take the same way as those of clients, so they
//! reach the leader and other datacenters from each kind of agent.

use std::{future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::StatusCode;
use serde::Deserialize;
use tokio::time::interval;
use tokio_stream::StreamExt;
use url::form_urlencoded::{Serializer, byte_serialize};

use super::{
    agent::Pending,
    forwarding::relay,
    request::{
        call::{Api, Call},
        new_call::call_again,
    },
    response::reply::{Body, ERROR_PREFIX, HttpError, Reply},
    routing::{
        rights::TOKEN_HEADER,
        route_table::{Found, find},
    },
};
use lictor_catalog::{Secret, Text, Weights, msgpack};
use lictor_cluster::Sender;
use lictor_mesh::{Endpoint, Kind, Known, Leaf, MeshError, QueryEndpoints, Source, Subject, Update, Value};
use lictor_raft::rpc::HttpRequest;

/// The route at which servers respond with an [`Update`].
pub(super) const PATH: &str = "/v1/internal/mesh/";
const QUERY_PATH: &str = "/v1/query/";
/// Maximum size of a response. A larger one is an error.
const BODY_BYTES_MAX: usize = 64 << 20;
/// Maximum age of the catalog of a server that waits for a change. With an older one, the leader gets the request.
const CATALOG_AGE_MAX: &str = "5s";
/// Interval at which a blocking query checks whether its server is still the preferred one.
const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(2);

struct Servers(Arc<Api>);

/// The parts of a prepared query's result that an upstream needs.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueryResult {
    service: Text,
    datacenter: Text,
    nodes: Vec<QueryInstance>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueryInstance {
    node: Location,
    service: Location,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Location {
    address: Text,
    port: u16,
}

impl Api {
    /// Keeps the roots, leaves, intentions and upstreams of this agent current, until `stop` is cancelled. Without this,
    /// the routes below `/v1/agent/connect` fail.
    pub async fn follow_mesh(self: Arc<Self>) {
        self.mesh.clone().run(Arc::new(Servers(self))).await;
    }
}

impl Source for Servers {
    fn fetch(
        &self,
        subject: &Subject,
        token: &Secret,
        known: Option<Known>,
    ) -> Pending<'static, Result<Update, MeshError>> {
        let (api, subject, token) = (self.0.clone(), subject.clone(), token.clone());
        Box::pin(async move {
            let is_query = subject.kind == Kind::Query;
            let response = match is_query {
                true => get(&api, QUERY_PATH, query_uri(&subject, known), &token).await,
                false => tokio::select! {
                    response = get(&api, PATH, uri(&subject, known, known.is_some()), &token) => response,
                    () = server_replaced(&api), if known.is_some() => {
                        get(&api, PATH, uri(&subject, known, false), &token).await
                    }
                },
            };
            match response {
                Ok(body) if is_query => decode_query_result(&body),
                Ok(body) => msgpack::decode(&body).map_err(MeshError::Unavailable),
                Err(HttpError { status, text, .. }) => Err(match status {
                    StatusCode::FORBIDDEN => MeshError::Forbidden(text),
                    StatusCode::NOT_FOUND if is_query => MeshError::Missing(text),
                    StatusCode::NOT_FOUND => {
                        MeshError::Unavailable("a server is too old for the service mesh".into())
                    }
                    _ => MeshError::Unavailable(text),
                }),
            }
        })
    }

    fn sign(
        &self,
        subject: &Subject,
        token: &Secret,
        trust_domain: Text,
    ) -> Pending<'static, Result<Leaf, MeshError>> {
        let (api, subject, token) = (self.0.clone(), subject.clone(), token.clone());
        Box::pin(async move { Leaf::request(&api.cluster, &subject, &token, &trust_domain).await })
    }
}

/// Returns when this client agent sends new requests to another server. The former one may be frozen or cut off, and
/// would then keep a change back until its connection times out.
async fn server_replaced(api: &Api) {
    let (rpc, mut checks) = (api.cluster.rpc(), interval(SERVER_CHECK_INTERVAL));
    let Some(first) = api.cluster.client().and_then(|_| rpc.next_server()) else { return pending().await };
    while rpc.next_server() == Some(first) {
        checks.tick().await;
    }
}

fn uri(subject: &Subject, known: Option<Known>, waits: bool) -> String {
    let mut query = Serializer::new(String::new());
    // Each datacenter has all entries, so this one compiles the chains for the others.
    let datacenter =
        if matches!(subject.kind, Kind::Chain | Kind::Routes) { "" } else { &*subject.datacenter };
    let scope = subject.scope.map(|scope| scope.to_string()).unwrap_or_default();
    let timeout = Some(subject.connect_timeout_ms).filter(|millis| *millis > 0);
    let timeout = timeout.map(|millis| millis.to_string()).unwrap_or_default();
    let parameters = [
        ("proxy-node", &*subject.node),
        ("protocol", &*subject.protocol),
        ("connect-timeout-ms", &*timeout),
        ("scope", &*scope),
        ("name", &*subject.name),
        ("target-dc", &*subject.datacenter),
        ("dc", datacenter),
        ("subset-filter", &*subject.filter),
        ("passing", if subject.only_passing { "true" } else { "" }),
    ];
    query.extend_pairs(parameters.into_iter().filter(|(_, value)| !value.is_empty()));
    if let Some(Known { digest, index }) = known {
        query.append_pair("known", &format!("{digest}-{index}")).append_pair("max_stale", CATALOG_AGE_MAX);
    }
    if waits {
        query.append_pair("index", "1").append_pair("wait", "5m");
    }
    format!("{PATH}{}?{}", subject.kind.as_str(), query.finish())
}

fn query_uri(subject: &Subject, known: Option<Known>) -> String {
    let encode = |text: &str| byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20");
    let mode = known.map(|_| format!("&max_stale={CATALOG_AGE_MAX}")).unwrap_or_default();
    format!(
        "{QUERY_PATH}{}/execute?connect=true&dc={}{mode}",
        encode(&subject.name),
        encode(&subject.datacenter)
    )
}

/// Sends a GET request to the route with the path `route`, and returns the body of its response.
async fn get(api: &Arc<Api>, route: &str, uri: String, token: &Secret) -> Result<Vec<u8>, HttpError> {
    send(api, route, own_request(api, uri, token), Bytes::new()).await
}

/// Returns a GET request of this agent.
pub(super) fn own_request(api: &Api, uri: String, token: &Secret) -> HttpRequest {
    HttpRequest {
        method: "GET".into(),
        uri,
        headers: Vec::from_iter((!token.0.is_empty()).then(|| (TOKEN_HEADER.into(), token.0.to_string()))),
        node: api.cluster.identity().node_name.clone(),
        source: Some(api.cluster.identity().advertise),
        wan_addresses_for: api.datacenter().clone(),
        ..HttpRequest::default()
    }
}

/// Sends a request to the route with the path `route`, and returns the body of its response.
pub(super) async fn send(
    api: &Arc<Api>,
    route: &str,
    request: HttpRequest,
    body: Bytes,
) -> Result<Vec<u8>, HttpError> {
    let Found::Route(route, _) = find(route) else { unreachable!("{route} is a route") };
    let call = Call { body, ..call_again(api, route, &request)? };
    body_of(relay::handle(route, call, Sender::Client, || request).await?).await
}

/// Returns the body of a response, which is the error unless the status is 200.
pub(super) async fn body_of(Reply { status, body, .. }: Reply) -> Result<Vec<u8>, HttpError> {
    let body = collect(body).await?;
    if status == StatusCode::OK {
        return Ok(body);
    }
    Err(HttpError::new(status, String::from_utf8_lossy(&body).trim_start_matches(ERROR_PREFIX)))
}

async fn collect(body: Body) -> Result<Vec<u8>, HttpError> {
    let (mut pieces, mut bytes) = match body {
        Body::Forwarded(pieces, _) => (pieces, Vec::new()),
        Body::Json(bytes) | Body::File(bytes, _) => return Ok(bytes),
        Body::Text(text) => return Ok(text.into_bytes()),
        _ => return Ok(Vec::new()),
    };
    while let Some(piece) = pieces.next().await {
        bytes.extend_from_slice(&piece.map_err(|error| HttpError::failed(error.to_string()))?);
        if bytes.len() > BODY_BYTES_MAX {
            return Err(HttpError::failed(format!(
                "the response of a server has more than {BODY_BYTES_MAX} bytes"
            )));
        }
    }
    Ok(bytes)
}

/// Returns the instances of a result with equal weights. They are sorted, so that another order is no change.
fn decode_query_result(body: &[u8]) -> Result<Update, MeshError> {
    let decoded = serde_json::from_slice(body).map_err(|error| MeshError::Unavailable(error.to_string()));
    let QueryResult { service, datacenter, nodes } = decoded?;
    let endpoint = |QueryInstance { node, service }| {
        let address = if service.address.is_empty() { node.address } else { service.address };
        Endpoint::new(address, service.port, Weights::default().passing)
    };
    let mut endpoints: Vec<Endpoint> = nodes.into_iter().filter_map(endpoint).collect();
    endpoints.sort();
    let result = QueryEndpoints { service, datacenter, endpoints: endpoints.into() };
    Ok(Update { value: Some(Value::Query(result.into())), ..Update::default() })
}

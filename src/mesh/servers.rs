//! Sends the requests of [`Mesh`](crate::Mesh) to servers, and reads them there.

use std::{future::pending, sync::Arc, time::Duration};

use hyper::StatusCode;
use serde::Deserialize;
use tokio::time::interval;
use url::form_urlencoded::{Serializer, byte_serialize};

use super::{Endpoint, Kind, Known, Leaf, MeshError, QueryEndpoints, Source, Subject, Update, Value};
use lictor_catalog::{Secret, Text, Weights, msgpack};
use lictor_cluster::{
    Cluster,
    requests::own_request::{OwnRequest, RequestError, Routes},
};
use lictor_rpc::Pending;

/// The route at which servers respond with an [`Update`].
pub const UPDATE_PATH: &str = "/v1/internal/mesh/";
const QUERY_PATH: &str = "/v1/query/";
/// How long a server waits for a change.
const WAIT: Duration = Duration::from_secs(300);
/// Maximum age of the catalog of a server that waits for a change. With an older one, the leader gets the request.
const CATALOG_AGE_MAX: &str = "5s";
/// Interval at which a blocking query checks whether its server is still the preferred one.
const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The servers, as the source of feeds.
#[derive(Clone)]
pub struct Servers {
    pub cluster: Arc<Cluster>,
    pub routes: Arc<dyn Routes>,
}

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

impl Source for Servers {
    fn fetch(
        &self,
        subject: &Subject,
        token: &Secret,
        known: Option<Known>,
    ) -> Pending<Result<Update, MeshError>> {
        let (Servers { cluster, routes }, subject, token) = (self.clone(), subject.clone(), token.clone());
        Box::pin(async move {
            let is_query = subject.kind == Kind::Query;
            let uri = if is_query { query_uri(&subject, known) } else { uri(&subject, known) };
            let request = || OwnRequest::new(uri.clone(), &token).of_agent(cluster.identity());
            // A server passes the request to its own routes.
            let send = |request: OwnRequest| async {
                match cluster.server() {
                    Some(_) => request.send_here(&*routes).await,
                    None => request.send_to(cluster.rpc()).await,
                }
            };
            let changed = async {
                tokio::select! {
                    response = send(request().waiting(1, WAIT)) => Some(response),
                    () = server_replaced(&cluster) => None,
                }
            };
            let response = match if known.is_some() && !is_query { changed.await } else { None } {
                Some(response) => response,
                None => send(request()).await,
            };
            match response {
                Ok(response) if is_query => decode_query_result(&response.body),
                Ok(response) => msgpack::decode(&response.body).map_err(MeshError::Unavailable),
                Err(RequestError { status, kind, text, .. }) => Err(match status {
                    StatusCode::FORBIDDEN => MeshError::Forbidden(kind, text),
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
    ) -> Pending<Result<Leaf, MeshError>> {
        let (cluster, subject, token) = (self.cluster.clone(), subject.clone(), token.clone());
        Box::pin(async move { Leaf::request(&cluster, &subject, &token, &trust_domain).await })
    }
}

/// Returns when this client agent sends new requests to another server. The former one may be frozen or cut off, and
/// would then keep a change back until its connection times out.
async fn server_replaced(cluster: &Cluster) {
    let (rpc, mut checks) = (cluster.rpc(), interval(SERVER_CHECK_INTERVAL));
    let Some(first) = cluster.client().and_then(|_| rpc.next_server()) else { return pending().await };
    while rpc.next_server() == Some(first) {
        checks.tick().await;
    }
}

fn uri(subject: &Subject, known: Option<Known>) -> String {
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
    format!("{UPDATE_PATH}{}?{}", subject.kind.as_str(), query.finish())
}

/// Returns the subject and the known value in the parameters that [`uri`] has written.
pub fn requested<'a>(
    kind: Kind,
    only_passing: bool,
    get: &dyn Fn(&str) -> Option<&'a str>,
) -> (Subject, Option<Known>) {
    let text = |name| get(name).unwrap_or_default().into();
    let subject = Subject {
        kind,
        name: text("name"),
        datacenter: text("target-dc"),
        filter: text("subset-filter"),
        only_passing,
        node: text("proxy-node"),
        protocol: text("protocol"),
        connect_timeout_ms: get("connect-timeout-ms").and_then(|it| it.parse().ok()).unwrap_or(0),
        scope: get("scope").and_then(|it| it.parse().ok()),
    };
    let parse = |text: &str| {
        let (digest, index) = text.split_once('-')?;
        Some(Known { digest: digest.parse().ok()?, index: index.parse().ok()? })
    };
    (subject, get("known").and_then(parse))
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

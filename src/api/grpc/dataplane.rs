//! `DataplaneService`: what a proxy without an agent needs to know before it starts.

use bytes::Bytes;
use serde_json::{Map, Value as Json};
use tonic::Status;

use super::{
    call::{Call, check_default_scope, decode, encode, query_string, status},
    messages::{
        BootstrapRequest, BootstrapResponse, Feature, FeaturesResponse, ListValue, Struct, Value, ValueKind,
    },
};
use crate::http::v1::mesh::dataplane::{Bootstrap, PATH};

/// The kinds of services. Their numbers in messages start with 1.
const KINDS: [&str; 6] =
    ["", "connect-proxy", "mesh-gateway", "terminating-gateway", "ingress-gateway", "api-gateway"];

/// Lists WATCH_SERVERS, EDGE_CERTIFICATE_MANAGEMENT and ENVOY_BOOTSTRAP_CONFIGURATION as supported, and FIPS as not.
pub fn features() -> Bytes {
    let features = [(1, true), (2, true), (3, true), (4, false)];
    let features = features.map(|(name, supported)| Feature { name, supported }).into();
    encode(&FeaturesResponse { features })
}

pub async fn bootstrap(call: Call, request: Bytes) -> Result<Bytes, Status> {
    call.require_mesh()?;
    let request: BootstrapRequest = decode(request)?;
    check_default_scope(&request.namespace, &request.partition)?;
    let query = query_string(&[
        ("node_name", "node", &request.node_name),
        ("node_id", "node-id", &request.node_id),
        ("service_id", "id", &request.service_id),
    ])?;
    // The leader has the newest registrations. Without one, a proxy can still start.
    let response = match call.request(PATH, &query, None).await {
        Err(error) if error.status.is_server_error() => {
            call.request(PATH, &format!("{query}&stale"), None).await.map_err(|_| error)
        }
        response => response,
    };
    let found = serde_json::from_slice(&response.map_err(status)?);
    let found: Bootstrap = found.map_err(|error| Status::internal(error.to_string()))?;
    Ok(encode(&BootstrapResponse {
        service_kind: KINDS.into_iter().zip(1..).find(|(kind, _)| *kind == &*found.kind).map_or(0, |it| it.1),
        service: found.service.to_string(),
        namespace: "default".into(),
        partition: "default".into(),
        datacenter: call.api.datacenter().to_string(),
        config: Some(to_struct(found.config)),
        node_id: found.node_id.map(|id| id.to_string()).unwrap_or_default(),
        node_name: found.node.to_string(),
    }))
}

fn to_struct(object: Map<String, Json>) -> Struct {
    Struct { fields: object.into_iter().map(|(key, value)| (key, to_value(value))).collect() }
}

fn to_value(json: Json) -> Value {
    let kind = match json {
        Json::Null => ValueKind::Null(0),
        Json::Number(number) => ValueKind::Number(number.as_f64().unwrap_or_default()),
        Json::String(text) => ValueKind::Text(text),
        Json::Bool(flag) => ValueKind::Bool(flag),
        Json::Object(object) => ValueKind::Struct(to_struct(object)),
        Json::Array(list) => ValueKind::List(ListValue { values: list.into_iter().map(to_value).collect() }),
    };
    Value { kind: Some(kind) }
}

//! The route at which an agent reads what a proxy needs for its start. The gRPC service for dataplanes uses it.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use uuid::Uuid;

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply, central_config::with_defaults},
    routing::{Requirement::Objects, Route},
};
use lictor_catalog::{
    Authorization, Text,
    acl::{Operation, Resource},
    fold,
};

pub const PATH: &str = "/v1/internal/dataplane/bootstrap";
pub const ROUTES: &[Route] = &[Route::get(PATH, Objects, |call| Box::pin(bootstrap(call)))];

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Bootstrap {
    pub kind: Text,
    /// The destination of a proxy, or else the name of the service.
    pub service: Text,
    pub node: Text,
    #[serde(rename = "NodeID")]
    pub node_id: Option<Uuid>,
    /// The `Config` of the proxy with the central defaults.
    pub config: Map<String, Value>,
}

/// Describes the instance `id` on the node with the name `node` or the ID `node-id`.
async fn bootstrap(call: Call) -> Outcome {
    let view = call.current_catalog()?;
    let catalog = view.unfiltered();
    let (name, entry) = match (call.query.get("node"), call.query.get("node-id")) {
        (Some(name), _) => (name, catalog.node(&fold(name))),
        (None, Some(id)) => ("", id.parse().ok().and_then(|id| catalog.node_by_id(id))),
        (None, None) => return Err(HttpError::bad("Node ID or name required to lookup the service")),
    };
    let missing = || HttpError::missing("Service not found");
    let Some(entry) = entry else {
        // Other tokens must not learn which nodes exist.
        let may_know = call.check(Resource::Node, Operation::Read, name).is_ok();
        return Err(if may_know { HttpError::missing("node not found") } else { missing() });
    };
    let service =
        &entry.instance(&fold(call.query.get("id").unwrap_or_default())).ok_or_else(missing)?.service;
    // The error has the name of the service, which a client without a token must not learn.
    let is_anonymous = call.authorization.as_ref().is_some_and(Authorization::is_anonymous);
    let permitted = call.check(Resource::Service, Operation::Read, &*service.name);
    permitted.map_err(|denied| if is_anonymous { missing() } else { denied })?;
    let merged = with_defaults(catalog, service).unwrap_or_else(|| service.clone());
    let settings = merged.proxy.as_ref().and_then(|proxy| proxy.settings().ok()).unwrap_or_default();
    let found = Bootstrap {
        kind: service.kind.clone(),
        service: service.mesh_name().unwrap_or(&service.name).clone(),
        node: entry.node().name.clone(),
        node_id: entry.node().id,
        config: settings.config.0.as_object().cloned().unwrap_or_default(),
    };
    Reply::serialized(&found)
}

//! Handles the requests that this agent sends to its own routes. It finds each route by its path.

use std::sync::Arc;

use bytes::Bytes;

use super::own_route::OwnRoute;
use crate::http::{
    request::Api,
    routing::route_table::{Found, find},
};
use lictor_cluster::requests::own_request::{RequestError, Routes};
use lictor_mesh::Servers;
use lictor_rpc::{HttpRequest, HttpResponse, Pending, Pieces};

pub struct OwnRoutes(pub Arc<Api>);

impl Api {
    /// Keeps the roots, leaves, intentions and upstreams of this agent current, until `stop` is cancelled. Without this,
    /// the routes below `/v1/agent/connect` fail.
    pub async fn follow_mesh(self: Arc<Self>) {
        let (mesh, cluster) = (self.mesh.clone(), self.cluster.clone());
        mesh.run(Arc::new(Servers { cluster, routes: Arc::new(OwnRoutes(self)) })).await;
    }
}

impl Routes for OwnRoutes {
    fn answer(
        &self,
        head: HttpRequest,
        body: Bytes,
    ) -> Pending<Result<(HttpResponse, Pieces), RequestError>> {
        let path = head.uri.split('?').next().unwrap_or_default();
        let Found::Route(route, _) = find(path) else { unreachable!("the agent has the route {path}") };
        OwnRoute { api: &self.0, route }.answer(head, body)
    }
}

//! Handles the requests that this agent sends to its own routes.

use std::sync::Arc;

use bytes::Bytes;

use super::{forward_handler::into_parts, relay};
use crate::http::{
    request::{Api, Call, new_call::call_again},
    response::HttpError,
    routing::route_table::{Found, find},
};
use lictor_cluster::{
    Sender,
    own_request::{RequestError, Routes},
};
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
        let call = call_again(&self.0, route, &head);
        let work = call.map(|call| relay::handle(route, Call { body, ..call }, Sender::Client, || head));
        Box::pin(async move { Ok(into_parts(work?.await?.into_response(false).await)) })
    }
}

impl From<HttpError> for RequestError {
    fn from(HttpError { status, text, kind, .. }: HttpError) -> RequestError {
        RequestError { status, kind, text, is_response: false }
    }
}

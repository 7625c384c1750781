//! `/v1/agent/listeners`: where this agent listens, how the connections are secured, and when its certificates expire.

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{Enterprise, Requirement::ReadOwn, Route},
};
use lictor_catalog::acl::Resource;

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/listeners", ReadOwn(Resource::Agent), |call| Box::pin(listeners(call)))
        .rejects(Enterprise::None)];

async fn listeners(call: Call) -> Outcome {
    Reply::serialized(&call.api.agent.listeners().await)
}

//! `/v1/agent/listeners`: where this agent listens, how the connections are secured, and when its certificates expire.

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{Enterprise, Requirement::ReadOwn, Route},
};
use lictor_catalog::acl::Resource;

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/listeners", ReadOwn(Resource::Agent), |call| Box::pin(listeners(call)))
        .rejects(Enterprise::None)];

async fn listeners(call: Call) -> Outcome {
    let listeners = call.api.agent.listeners().await;
    let text = serde_json::to_string(&listeners).map_err(|error| HttpError::failed(error.to_string()))?;
    Ok(Reply::json(|json| json.raw(&text)))
}

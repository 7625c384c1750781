//! `/v1/operator/confirm-failed`, which Consul does not have. If many members become unreachable at once, they stay in
//! the catalog until an operator confirms here that they have failed.

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{
        AnsweredBy, Enterprise,
        Requirement::{Read, Write},
        Route,
    },
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::Confirmed;
use lictor_cluster::Repeat;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new("/v1/operator/confirm-failed", &["GET", "PUT"], Read(Resource::Operator), Write(Resource::Operator),
        Repeat::IfNotExecuted, |call| Box::pin(all(call))).rejects(Enterprise::None).answered_by(AnsweredBy::Leader),
    Route::put("/v1/operator/confirm-failed/", Write(Resource::Operator), Repeat::IfNotExecuted,
        |call| Box::pin(confirm(call))).rejects(Enterprise::None),
];

async fn all(call: Call) -> Outcome {
    if !call.is_get() {
        return confirm(call).await;
    }
    let unconfirmed = call.api.agent.unconfirmed();
    Ok(Reply::json(|json| json.list(|json| unconfirmed.iter().for_each(|node| json.text(node)))))
}

async fn confirm(call: Call) -> Outcome {
    let node = Some(&*call.rest).filter(|node| !node.is_empty());
    Reply::serialized(&Confirmed { confirmed: call.api.agent.confirm_failed(node) })
}

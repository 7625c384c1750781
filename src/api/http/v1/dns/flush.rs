//! `/v1/agent/dns/flush`: removes responses of recursors from the cache of this agent.

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{Enterprise, Requirement::WriteOwn, Route},
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::Flushed;
use lictor_cluster::Repeat;
use lictor_dns::parse_origin;

pub const ROUTES: &[Route] =
    &[Route::put("/v1/agent/dns/flush", WriteOwn(Resource::Agent), Repeat::Never, |call| {
        Box::pin(flush(call))
    })
    .rejects(Enterprise::None)];

async fn flush(call: Call) -> Outcome {
    let text = call.query.get("name").unwrap_or(".");
    let invalid =
        || HttpError::bad(format!("name: found {text:?}; expected a DNS name such as www.example.com"));
    let name = parse_origin(text).filter(|_| !text.contains(['*', '/', ':', ' '])).ok_or_else(invalid)?;
    Reply::serialized(&Flushed { removed: call.api.dns.flush(&name) })
}

//! `/v1/acl/removal`, which Consul does not have: the leader takes all steps of `lictor remove`.

use super::caller_routes::CallerRoutes;
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{DatacenterIn, Requirement::Write, Route, blocked},
};
use lictor_admission::decide::remove::{Removal, end_host};
use lictor_catalog::{acl::Resource, check_host_name};
use lictor_client::removal::{Attempt, PATH, StepError};
use lictor_cluster::Repeat;

pub const ROUTES: &[Route] =
    &super::acl::of_acls([Route::put(PATH, Write(Resource::Acl), Repeat::IfNotExecuted, |call| {
        Box::pin(remove(call))
    })
    .datacenter_in(DatacenterIn::Nothing)]);

async fn remove(call: Call) -> Outcome {
    let (datacenter, node) =
        call.rest.split_once('/').ok_or_else(|| HttpError::bad("expected DATACENTER/NODE"))?;
    check_host_name("datacenter", datacenter).and(check_host_name("node", node)).map_err(HttpError::bad)?;
    // Nothing may change if a later step is certain to be refused.
    blocked::may_ask(&call.api.settings.load(), PATH, &call.rest)?;
    if let Some(authorization) = &call.authorization {
        end_host(call.catalog().unfiltered(), authorization.token(), datacenter, node)?;
    }

    let is_local = datacenter.eq_ignore_ascii_case(call.api.datacenter());
    let removal = &Removal { node: node.into(), datacenter: datacenter.to_lowercase(), is_local };
    let is_forced = call.query.has("force");
    let is_repeated = call.query.has("repeated");
    let routes = &CallerRoutes { call, other_datacenter: None, is_filtered: false.into() };
    let removed = Attempt { routes, removal, is_forced, is_repeated }.run().await;
    Reply::serialized(&removed.map_err(|StepError(status, text)| HttpError::new(status, text))?)
}

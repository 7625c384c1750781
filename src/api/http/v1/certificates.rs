//! `/v1/certificates`, which Consul does not have: the authority of `lictor cert`.

use hyper::StatusCode;

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{
        DatacenterIn,
        Requirement::{Nothing, Objects},
        Route,
    },
};
use lictor_admission::services::{
    authority::{self, ServiceLabel},
    roots::{Roots, Signed},
};
use lictor_catalog::{
    Authorization, Command, HostWrite,
    acl::{Operation, Resource},
    syntax::decode::keys,
};
use lictor_cluster::Repeat;
use lictor_io::clock;
use lictor_rpc::Failure;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new("/v1/certificates/roots", &["GET", "PUT"], Nothing, Objects, Repeat::Always, |call| Box::pin(roots(call)))
        .datacenter_in(DatacenterIn::Primary).needs_acls(),
    Route::put("/v1/certificates/sign/", Objects, Repeat::Always, |call| Box::pin(sign(call)))
        .datacenter_in(DatacenterIn::Nothing).needs_acls(),
];

keys! {
    struct SignBody {
        request: String,
    }
}

async fn roots(call: Call) -> Outcome {
    if !call.is_get() {
        authorization(&call)?.check_any(Resource::Service, Operation::Read)?;
        create_root(&call).await?;
    }
    Reply::serialized(&Roots::of(call.catalog().unfiltered()))
}

async fn create_root(call: &Call) -> Result<(), HttpError> {
    if call.api.agent.admission().is_none_or(|context| context.credentials.is_none()) {
        return Err(HttpError::bad(
            "these servers were secured by hand, so `lictor rotate` could not replace a leaked key; expected servers from `lictor init`",
        ));
    }
    let view = call.catalog();
    if view.unfiltered().services_authority().is_some() {
        return Ok(());
    }
    let settings = call.api.dns.sources().settings;
    let created =
        authority::create(&settings.domains(), view.unfiltered().rotation().number, clock::utc().timestamp());
    let write = HostWrite::CreateServicesAuthority(created.map_err(HttpError::failed)?.into());
    let reply = call.propose_for_reader(Resource::Service, Command::Host(write.into())).await?;
    reply.map(drop).map_err(|refusal| HttpError::new(StatusCode::CONFLICT, refusal.to_string()))
}

async fn sign(call: Call) -> Outcome {
    let names = Vec::from_iter(call.name("Missing service name")?.split(',').map(String::from));
    let services = ServiceLabel::parse_all(&names).map_err(|error| HttpError::bad(error.to_string()))?;
    // A leaked backup has that token, and must not yield a certificate of the new root.
    if authorization(&call)?.token().host.as_ref().is_some_and(|host| host.is_former) {
        return Err(HttpError::new(
            StatusCode::FORBIDDEN,
            "Permission denied: a rotation has replaced this token",
        ));
    }
    for service in &services {
        call.check(Resource::Service, Operation::Write, service.as_str())?;
    }
    let body: SignBody =
        call.body().and_then(|body| body.decode()).map_err(|error| HttpError::bad(error.to_string()))?;
    let view = call.catalog();
    let stored = view.unfiltered().services_authority().ok_or_else(|| {
        HttpError::new(
            StatusCode::CONFLICT,
            "this datacenter has no root for the names of services; `lictor cert root` creates one",
        )
    })?;
    let chain =
        authority::sign(stored, &services, call.api.datacenter(), &body.request, clock::utc().timestamp());
    Reply::serialized(&Signed {
        chain: chain.map_err(HttpError::bad)?,
        authority: Roots::of(view.unfiltered()),
    })
}

/// Returns the rights of the caller. A certificate cannot be revoked, so `acl.down_policy` grants none.
fn authorization(call: &Call) -> Result<&Authorization, HttpError> {
    match &call.authorization {
        Some(authorization) if authorization.is_unchecked() => Err(Failure::unchecked_token().into()),
        Some(authorization) => Ok(authorization),
        None => Err(HttpError::new(StatusCode::UNAUTHORIZED, "ACL support disabled")),
    }
}

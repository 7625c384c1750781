//! `/v1/acl`: the API for access control. While access control is disabled, all requests are rejected.
//!
//! The module `request` decides what a request for policies, roles or tokens reads or writes, without I/O. This file
//! runs it. The other requests have a file each.

mod agent_token;
mod auth_method;
mod authorize;
mod binding_rule;
mod bootstrap;
mod encode;
mod expanded;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod host;
mod invitation;
mod login;
mod replication;
mod request;
mod rotation;
mod shared;
mod templates;
mod variable;

use hyper::Method;

use self::{
    encode::Secrets,
    request::{Chosen, Kind, Request, Target, refused},
    shared::{authorization, disabled, now, other_primary, read, write},
};
use crate::http::{
    forwarding::datacenter::has_tokens,
    request::{Call, Scope},
    response::{HttpError, Outcome, Reply},
    routing::{
        AnsweredBy, DatacenterIn, Enterprise,
        Requirement::{Nothing, Objects, Read, ReadOrServer, Write, WriteOwn},
        Route,
    },
};
use lictor_admission::server::removal::revoked_token;
use lictor_catalog::{
    AclRefusal, Authorization, Command, Refusal, Table,
    acl::{Operation, Resource, Right},
};
use lictor_client::removal::REVOCABLE_PATH;
use lictor_cluster::Repeat;
use lictor_io::random;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &of_acls([
    Route::put("/v1/acl/bootstrap", Nothing, Repeat::IfNotExecuted, |call| Box::pin(bootstrap::bootstrap(call))),
    Route::get("/v1/acl/replication", Nothing, |call| Box::pin(replication::status(call)))
        .answered_by(AnsweredBy::Leader),
    Route::get("/v1/internal/acl/export", Read(Resource::Acl), |call| Box::pin(replication::export(call))),
    Route::write("/v1/internal/acl/authorize", &["POST"], Objects, Repeat::IfNotExecuted,
        |call| Box::pin(authorize::authorize(call))),
    Route::get("/v1/acl/token/self", Nothing, |call| Box::pin(own_token(call)))
        .datacenter_in(DatacenterIn::Tokens).about_own_token(),
    Route::write("/v1/acl/login", &["POST"], Nothing, Repeat::IfNotExecuted, |call| Box::pin(login::login(call))),
    Route::write("/v1/acl/logout", &["POST"], Objects, Repeat::IfNotExecuted, |call| Box::pin(login::logout(call)))
        .datacenter_in(DatacenterIn::ParameterOrToken).about_own_token(),
    Route::get("/v1/acl/auth-methods", Read(Resource::Acl), |call| Box::pin(auth_method::list(call))),
    Route::put("/v1/acl/auth-method", Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(auth_method::handle(call))),
    Route::new("/v1/acl/auth-method/", ONE, Read(Resource::Acl), Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(auth_method::handle(call))),
    Route::get("/v1/acl/binding-rules", Read(Resource::Acl), |call| Box::pin(binding_rule::list(call))),
    Route::put("/v1/acl/binding-rule", Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(binding_rule::handle(call))),
    Route::new("/v1/acl/binding-rule/", ONE, Read(Resource::Acl), Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(binding_rule::handle(call))),
    Route::get("/v1/acl/invitations", Read(Resource::Acl), |call| Box::pin(invitation::list(call))),
    Route::put("/v1/acl/invitation", Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(invitation::create(call))).datacenter_in(DatacenterIn::Host),
    Route::write("/v1/acl/invitation/", &["DELETE"], Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(invitation::revoke(call))).datacenter_in(DatacenterIn::Host),
    Route::get("/v1/acl/hosts", ReadOrServer(Resource::Acl), |call| Box::pin(host::list(call))),
    Route::write("/v1/acl/host/", &["PUT", "DELETE"], Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(host::handle(call))).datacenter_in(DatacenterIn::Host),
    Route::get(REVOCABLE_PATH, Write(Resource::Acl), |call| Box::pin(host::check_revocation(call)))
        .datacenter_in(DatacenterIn::Host),
    Route::get("/v1/acl/secrets", Read(Resource::Acl), |call| Box::pin(rotation::show(call))),
    Route::put("/v1/acl/rotation", Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(rotation::start(call))).datacenter_in(DatacenterIn::Primary),
    Route::get("/v1/acl/policies", Read(Resource::Acl), |call| Box::pin(handle(call, Target::All(Kind::Policy)))),
    Route::put("/v1/acl/policy", Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(handle(call, Target::One(Kind::Policy)))).datacenter_in(DatacenterIn::Primary),
    Route::new("/v1/acl/policy/", ONE, Read(Resource::Acl), Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(handle(call, Target::One(Kind::Policy)))).datacenter_in(DatacenterIn::Primary),
    Route::get("/v1/acl/policy/name/", Read(Resource::Acl), |call| Box::pin(handle(call, Target::Named(Kind::Policy)))),
    Route::get("/v1/acl/templated-policies", Read(Resource::Acl), |call| Box::pin(templates::list(call))),
    Route::get("/v1/acl/templated-policy/name/", Read(Resource::Acl), |call| Box::pin(templates::read(call))),
    Route::write("/v1/acl/templated-policy/preview/", &["POST"], Read(Resource::Acl), Repeat::Always,
        |call| Box::pin(templates::preview(call))).may_only_read(),
    Route::get("/v1/acl/roles", Read(Resource::Acl), |call| Box::pin(handle(call, Target::All(Kind::Role)))),
    Route::put("/v1/acl/role", Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(handle(call, Target::One(Kind::Role)))).datacenter_in(DatacenterIn::Primary),
    Route::new("/v1/acl/role/", ONE, Read(Resource::Acl), Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(handle(call, Target::One(Kind::Role)))).datacenter_in(DatacenterIn::Primary),
    Route::get("/v1/acl/role/name/", Read(Resource::Acl), |call| Box::pin(handle(call, Target::Named(Kind::Role)))),
    Route::get("/v1/acl/tokens", Read(Resource::Acl), |call| Box::pin(handle(call, Target::All(Kind::Token))))
        .datacenter_in(DatacenterIn::Tokens),
    Route::put("/v1/acl/token", Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(handle(call, Target::One(Kind::Token)))).datacenter_in(DatacenterIn::Tokens),
    Route::new("/v1/acl/token/", ONE, Read(Resource::Acl), Write(Resource::Acl), Repeat::IfNotExecuted,
        |call| Box::pin(handle(call, Target::One(Kind::Token)))).datacenter_in(DatacenterIn::Tokens),
]);

/// Routes that concern only the agent which receives the request.
pub const AGENT_ROUTES: &[Route] =
    &of_acls([Route::put("/v1/agent/token/", WriteOwn(Resource::Agent), Repeat::Never, |call| {
        Box::pin(agent_token::set(call))
    })]);

/// Methods for a single object.
const ONE: &[&str] = &["GET", "PUT", "DELETE"];

/// Adds the settings that all routes for access control have.
pub(super) const fn of_acls<const N: usize>(mut routes: [Route; N]) -> [Route; N] {
    let mut at = 0;
    while at < N {
        routes[at] = routes[at].rejects(Enterprise::None).needs_acls();
        at += 1;
    }
    routes
}

async fn handle(call: Call, target: Target) -> Outcome {
    let agent = &call.api.cluster.identity().node_name;
    let acls = call.api.cluster.acls().ok_or_else(disabled)?.settings();
    let hides_secrets = matches!(target, Target::All(Kind::Token)) && call.query.has("hide-secrets");
    let request = |authorization: &Authorization| {
        let may_write = authorization.may(&Right::new(Resource::Acl, Operation::Write, ""));
        Request {
            target,
            method: &call.method,
            rest: &call.rest,
            query: &call.query,
            body: &call.body,
            caller: authorization.token().accessor,
            secrets: if may_write && !hides_secrets { Secrets::Shown } else { Secrets::Hidden },
            agent,
            default_policy: acls.default_policy,
            down_policy: acls.down_policy,
        }
    };
    if call.is_get() {
        let scope = Scope::Acl(match target.kind() {
            Kind::Policy => Table::AclPolicies,
            Kind::Role => Table::AclRoles,
            Kind::Token => Table::AclTokens,
        });
        return read(&call, scope, |catalog, authorization| {
            let request = request(authorization);
            let has_secrets = target.kind() == Kind::Token && request.secrets == Secrets::Shown;
            Ok(request.read(catalog)?.with_secrets(has_secrets))
        })
        .await;
    }
    let chosen = Chosen { id: random::id(), secret: random::id(), now: now() };
    let change = request(authorization(&call)?).change(call.catalog().unfiltered(), &chosen)?;
    // Writes of policies and roles are forwarded to the primary datacenter before this function is called. One arrives
    // here only if its sender has marked it as already forwarded, or if the role is moving.
    if let Some(primary) = other_primary(&call).filter(|_| target.kind() != Kind::Token) {
        let advice = if call.catalog().unfiltered().manages_own_hosts() {
            "; the role is moving, try again"
        } else {
            ""
        };
        let text =
            format!("policies and roles can be written only in the primary datacenter {primary}{advice}");
        return Err(HttpError::failed(text));
    }
    if target.kind() == Kind::Token && !has_tokens(&call) {
        return Err(HttpError::failed("Local tokens are disabled"));
    }
    let warning = removal_warning(&call, &Command::Acl(change.write.clone())).unwrap_or_default();
    let answer = write(&call, change.write.clone()).await?;
    let has_secrets = target.kind() == Kind::Token && call.method != Method::DELETE;
    Ok(change.reply(call.catalog().unfiltered(), answer)?.with_secrets(has_secrets).with_warning(&warning))
}

/// Says what has happened and how to recover, if a command removes a host by deleting its token.
fn removal_warning(call: &Call, command: &Command) -> Option<String> {
    let view = call.catalog();
    let (_, host) = revoked_token(view.unfiltered(), command).filter(|(_, host)| !host.is_for_replication)?;
    let node = &host.node;
    let datacenter = &host.datacenter;
    let (reset_flags, invite_flags) =
        if host.is_server { (" -local -force", " -server") } else { (" -local", "") };
    Some(format!(
        "this was the token of the host {node} in {datacenter}, so that host is now removed, and its services leave DNS. \
         No restore undoes this. To bring it back, run `sudo lictor reset{reset_flags}` on {node}, and then \
         the command that `sudo lictor invite -datacenter={datacenter}{invite_flags}` prints on the host with admin.token."
    ))
}

/// Returns the token of the request. This needs no right.
async fn own_token(call: Call) -> Outcome {
    read(&call, Scope::Acl(Table::AclTokens), |catalog, authorization| {
        // The recovery token is not in the catalog.
        if authorization.is_anonymous() || authorization.token().accessor.is_nil() {
            return Err(refused(Refusal::Acl(AclRefusal::NoTokenToClone)));
        }
        Ok(Reply::json(|json| encode::token(json, catalog, authorization.token(), Secrets::Shown))
            .with_secrets(true))
    })
    .await
}

#[cfg(test)]
mod tests;

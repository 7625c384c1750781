//! Finds out which datacenter must answer a request.

use std::sync::Arc;

use uuid::Uuid;

use super::hosts;
use crate::http::{
    request::Call,
    response::HttpError,
    routing::{DatacenterIn, Route},
};
use lictor_catalog::{Text, Token};
use lictor_cluster::{Acls, Consistency, DatacenterError, Place, Sender};
use lictor_rpc::HttpRequest;

/// Returns the name of the other datacenter that must answer a request. Returns `None` if it is this one. A client
/// agent does not read the body for this, because its server does.
///
/// A request from another datacenter is always answered here, so that it is never forwarded to a third one. A request
/// that another server of this datacenter has forwarded is answered here, too. Requests about tokens and hosts are an
/// exception, because only the leader can determine which datacenter writes them.
pub fn other_datacenter(route: &Route, call: &Call, sender: Sender) -> Option<Text> {
    let leader_decides = matches!(
        route.datacenter_in,
        DatacenterIn::Host | DatacenterIn::Tokens | DatacenterIn::ParameterOrToken
    );
    if call.is_remote || sender == Sender::Server && !leader_decides {
        return None;
    }
    let parameter = || call.query.get("datacenter").or_else(|| call.query.get("dc")).map(Text::from);
    let cluster = &call.api.cluster;
    let is_server = cluster.datacenters().is_some();
    // The handler reports a malformed body.
    let in_body = || is_server.then(|| call.body().ok()).flatten()?.get::<Text>("Datacenter").ok()?;
    let primary_if =
        |is_wanted: bool| (is_server && is_wanted).then(|| cluster.token_resolver().primary_datacenter());
    let name = match route.datacenter_in {
        DatacenterIn::Nothing => None,
        DatacenterIn::Parameter | DatacenterIn::ParameterAtServer => parameter(),
        DatacenterIn::Body => in_body(),
        DatacenterIn::ParameterOrBody => parameter().or_else(in_body),
        DatacenterIn::Primary if call.is_get() => parameter(),
        DatacenterIn::Primary => primary_if(true),
        DatacenterIn::Tokens if call.is_get() => parameter().or_else(|| primary_if(!has_tokens(call))),
        DatacenterIn::Tokens => primary_if(writes_global_token(call, sender)),
        DatacenterIn::ParameterOrToken => parameter().or_else(|| primary_if(has_global_token(call, sender))),
        DatacenterIn::Host => hosts::writer(call, sender),
    };
    name.filter(|name| !name.is_empty() && name != call.api.datacenter())
}

impl Call {
    /// Returns the name of this datacenter, for a write of config entries. Fails if it is not the primary one.
    pub fn require_primary(&self) -> Result<Text, HttpError> {
        let (own, primary) = (self.api.datacenter(), self.api.cluster.token_resolver().primary_datacenter());
        match *own == primary {
            true => Ok(own.clone()),
            false if self.api.cluster.read_source().catalog().manages_own_hosts() => {
                Err(HttpError::failed("the primary role is moving, so nothing was written; try again"))
            }
            false => Err(HttpError::failed(format!(
                "config entries can be written only in the primary datacenter, which is {primary} for the servers of {own}; \
                 set the same primary_datacenter on all servers"
            ))),
        }
    }
}

/// Returns the warning for a global write that some datacenters will not copy. `None` for any other request.
pub fn waiting_warning(route: &Route, call: &Call) -> Option<String> {
    let is_copied = match route.datacenter_in {
        _ if call.is_get() => false,
        // A waiting datacenter still copies the secrets.
        DatacenterIn::Primary => route.path != "/v1/acl/rotation",
        DatacenterIn::Tokens => writes_global_token(call, Sender::Server),
        _ => false,
    };
    let waiting = is_copied.then(|| call.api.cluster.read_source().catalog().waiting_datacenters())?;
    (!waiting.is_empty()).then(|| not_copied(&waiting.join(", "), call.api.datacenter()))
}

/// Says that the `waiting` datacenters do not get a write.
pub fn not_copied(waiting: &str, primary: &str) -> String {
    format!(
        "this change does not apply in {waiting} yet, because the primary datacenter {primary} has older data. \
         `lictor operator primary show` says how to resolve that."
    )
}

/// Returns whether this datacenter has tokens. Otherwise, its servers ask the primary datacenter what a token may do.
pub fn has_tokens(call: &Call) -> bool {
    call.api.cluster.acls().is_some_and(Acls::has_tokens)
}

/// Returns whether a request creates, changes, clones or deletes a token that is valid in all datacenters.
fn writes_global_token(call: &Call, sender: Sender) -> bool {
    if call.rest.is_empty() {
        let is_local = call.body().ok().map(|body| body.get("Local").ok().flatten().unwrap_or(false));
        // The handler reports a malformed body.
        return is_local == Some(false);
    }
    let accessor = call.rest.split('/').next().unwrap_or_default().parse::<Uuid>();
    let catalog = call.api.cluster.read_source().catalog();
    accessor.is_ok_and(|accessor| is_global(catalog.token(accessor), call, sender))
}

/// Returns whether the token of the request is valid in all datacenters.
fn has_global_token(call: &Call, sender: Sender) -> bool {
    let secret = &call.caller.token.0;
    let catalog = call.api.cluster.read_source().catalog();
    !secret.is_empty() && is_global(catalog.token_by_secret(secret), call, sender)
}

/// Returns whether a token is valid in all datacenters. A token that is missing in the leader's catalog cannot be
/// local. Other servers may lack the newest tokens, so they forward the request to the leader.
fn is_global(token: Option<&Arc<Token>>, call: &Call, sender: Sender) -> bool {
    let is_leader = || call.api.cluster.place(Consistency::Leader, sender) == Some(Place::Here);
    token.map_or_else(is_leader, |token| !token.is_local)
}

/// Checks that a request from another datacenter is for this one, and not for a third one.
pub fn check_datacenter(request: &HttpRequest, own: &str) -> Result<(), HttpError> {
    match request.datacenter.is_empty() || &*request.datacenter == own {
        true => Ok(()),
        false => Err(HttpError::failed(DatacenterError::Unknown.to_string())),
    }
}

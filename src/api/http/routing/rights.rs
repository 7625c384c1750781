//! Checks the token of a request, and calls the handler only if the token has the rights that the route needs.
//!
//! If access control is disabled, the handler is called without any checks.

use std::{future::ready, sync::Arc};

use hyper::{
    HeaderMap, StatusCode,
    header::{AUTHORIZATION, HeaderValue},
};

use super::{
    Requirement, Route,
    anonymous::{self, List},
};
use crate::http::{
    agent::Pending,
    forwarding::datacenter::waiting_warning,
    request::{Api, Call, Query, header::header_text},
    response::{HttpError, Outcome},
};
use lictor_admission::server::removal::{Initiator, RemovalError, remove, revoked_token};
use lictor_catalog::{
    Authorization, Caller, Command, Denied, OwnedRight, Reply, Secret, Status, Subscribe, Token, TokenError,
    acl::{Operation, Resource, Right},
    fold,
};
use lictor_check::Alias;
use lictor_cluster::{
    Acls, AgentTokens, Resolution, TokenPurpose, TokenScope, auth::Rights,
    requests::own_request::TOKEN_HEADER,
};
use lictor_local::{Cause, Change, ChangeError, Owner, Unknown};
use lictor_rpc::{Accessor, Actor, Failure};

/// Maximum number of attempts to change registrations. An attempt fails if another change affects the needed rights
/// after their check.
const CHECKS_MAX: usize = 16;
/// Header of responses that lack objects because the caller may not read them.
pub const FILTERED: &str = "x-consul-results-filtered-by-acls";

impl Api {
    /// Returns what a caller may do. `None` if access control is disabled.
    ///
    /// # Errors
    /// If the caller has sent an unknown or expired token.
    pub async fn authorize(&self, caller: &Caller) -> Result<Option<Authorization>, HttpError> {
        Ok(self.cluster.token_resolver().authorize(&caller.token, TokenScope::Agent).await?)
    }

    /// Checks that a token exists, and is not the anonymous one. `refusal` is the error for a request without a token.
    pub(super) async fn require_token(&self, token: Secret, refusal: &str) -> Result<(), HttpError> {
        let authorization = match token.0.is_empty() {
            true => None,
            false => self.authorize(&Caller { token, ..Caller::default() }).await?,
        };
        let text = match authorization {
            Some(it) if it.is_unchecked() => anonymous::NO_SERVER,
            Some(it) if !it.is_anonymous() => return Ok(()),
            _ => refusal,
        };
        Err(HttpError::new(StatusCode::FORBIDDEN, text.to_string()))
    }
}

/// Calls the handler of a route if the caller has the rights for that.
pub fn answer(route: &'static Route, call: Call) -> Pending<'static, Outcome> {
    let resolution = match call.only_waits {
        // A request that only waits returns no data.
        true => None,
        false => call.api.cluster.token_resolver().resolve(&call.caller.token, TokenScope::Agent),
    };
    let Some(resolution) = resolution else { return route.call_handler(call) };
    let Some((requirement, _)) = route.rule(&call.method) else {
        let text = format!("the rights for {} are not defined", route.path);
        return Box::pin(ready(Err(HttpError::failed(text))));
    };
    let authorization = match (resolution, requirement) {
        // Without an authorization, the handler could read everything.
        (Resolution::Known(Err(_)) | Resolution::Remote(_), Requirement::Nothing) => {
            Authorization::without_rights()
        }
        // A shutdown cannot wait for servers that do not respond.
        (Resolution::Remote(_), _)
            if route.path == "/v1/agent/shutdown"
                && call.api.cluster.token_resolver().is_of_own_host(&call.caller.token) =>
        {
            Authorization::of_own_host(&call.api.cluster.identity().node_name)
        }
        (Resolution::Known(Ok(authorization)), _) => authorization,
        (Resolution::Known(Err(error)), _) => return Box::pin(ready(Err(error.into()))),
        (Resolution::Remote(authorization), _) => {
            return Box::pin(async move {
                let authorization = authorization.await?;
                answer_with(authorization, requirement, route, call).await
            });
        }
    };
    answer_with(authorization, requirement, route, call)
}

/// Calls the handler of a route if the caller may do what the route needs.
fn answer_with(
    authorization: Authorization,
    requirement: Requirement,
    route: &'static Route,
    mut call: Call,
) -> Pending<'static, Outcome> {
    call.authorization = Some(authorization.clone());
    if let Err(error) = call.meet(requirement) {
        return Box::pin(ready(Err(error)));
    }
    let list = if anonymous::lacks_token(&authorization) { List::of(route, &call) } else { None };
    if let Some(Err(error)) = list.as_ref().map(|list| list.check(&authorization)) {
        return Box::pin(ready(Err(error)));
    }
    let may_lose_rights = authorization.is_anonymous() && call.query.is_blocking();
    let waiting = if may_lose_rights { list.map(|list| Box::new((list, call.api.clone()))) } else { None };
    let warning = waiting_warning(route, &call);
    let outcome = route.call_handler(call);
    Box::pin(async move {
        let mut reply = outcome.await?;
        if let Some((list, api)) = waiting.as_deref()
            && authorization.is_filtered()
        {
            Box::pin(list.check_again(api)).await?;
        }
        if let Some(warning) = warning {
            reply = reply.with_warning(&warning);
        }
        if authorization.is_filtered() {
            let accessor = authorization.token().accessor;
            tracing::debug!(path = route.path, %accessor, "the response lacks objects that the token may not read");
        }
        // Consul does not say this to clients without a token.
        Ok(match authorization.is_filtered() && !authorization.is_anonymous() {
            true => reply.with_static(FILTERED, "true"),
            false => reply,
        })
    })
}

impl Call {
    /// Checks what a route needs before its handler is called.
    fn meet(&mut self, requirement: Requirement) -> Result<(), HttpError> {
        let own_node = || self.api.cluster.identity().node_name.to_string();
        let (resource, operation, name) = match requirement {
            Requirement::Nothing | Requirement::Objects => return Ok(()),
            Requirement::ReadOrServer(_) if self.is_from_invited_server() => return Ok(()),
            Requirement::Read(resource) | Requirement::ReadOrServer(resource) => {
                (resource, Operation::Read, String::new())
            }
            Requirement::Write(resource) => (resource, Operation::Write, String::new()),
            Requirement::ReadOwn(resource) => (resource, Operation::Read, own_node()),
            Requirement::WriteOwn(resource) => (resource, Operation::Write, own_node()),
            Requirement::ReadNamed(resource) => (resource, Operation::Read, self.rest.clone()),
            Requirement::WriteNamed(resource) => (resource, Operation::Write, self.rest.clone()),
        };
        self.require(resource, operation, &name)
    }

    fn is_from_invited_server(&self) -> bool {
        let host =
            self.authorization.as_ref().and_then(|authorization| authorization.token().host.as_deref());
        host.is_some_and(|host| host.is_server && !host.is_removed)
    }

    /// # Errors
    /// If access control is enabled and the caller lacks this right.
    pub fn check(
        &self,
        resource: Resource,
        operation: Operation,
        name: &(impl AsRef<[u8]> + ?Sized),
    ) -> Result<(), HttpError> {
        let Some(authorization) = &self.authorization else { return Ok(()) };
        Ok(authorization.check(&Right::new(resource, operation, name))?)
    }

    /// Checks a right for a read that may wait for a change. After the wait it is checked again.
    ///
    /// # Errors
    /// If access control is enabled and the caller lacks this right.
    pub fn require(
        &mut self,
        resource: Resource,
        operation: Operation,
        name: &(impl AsRef<[u8]> + ?Sized),
    ) -> Result<(), HttpError> {
        self.check(resource, operation, name)?;
        if self.authorization.is_some() {
            self.required = Some(OwnedRight::new(resource, operation, name));
        }
        Ok(())
    }

    /// Returns whether a list may contain an object. If not, the response says that the list is incomplete.
    pub fn may_list(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        self.authorization.as_ref().is_none_or(|authorization| authorization.may_list(resource, name))
    }

    /// Returns the rights of the caller, for a request that waits.
    pub fn rights(&self) -> Rights {
        let (authorization, required) = (self.authorization.clone(), self.required.clone());
        Rights { token: self.caller.token.clone(), authorization, required }
    }

    /// Finds out again what the caller may do, because the request has waited.
    ///
    /// # Errors
    /// If the token has lost the right that the request needs, was deleted or has expired.
    pub async fn renew_authorization(&mut self) -> Result<(), HttpError> {
        let mut rights = self.rights();
        rights.renew(&self.api.cluster).await?;
        self.authorization = rights.authorization;
        Ok(())
    }

    /// Returns this request as the cause of a change of the registrations.
    pub fn cause(&self) -> Cause {
        Cause { accessor: self.authorization.as_ref().map(Accessor::of), request: self.request_id }
    }

    /// Changes the registrations of this agent if the caller may write all that are affected.
    ///
    /// # Errors
    /// If the caller lacks a right, or if the change fails.
    pub async fn change(&self, change: Change) -> Result<(), HttpError> {
        let registrations = &self.api.registrations;
        if self.authorization.is_none() {
            return Ok(registrations.change(change, self.cause()).await?);
        }
        change.aliases().try_for_each(|alias| self.check_alias(alias))?;
        for _ in 0..CHECKS_MAX {
            let owners = self.check_change(&change)?;
            let permitted = Change::Permitted { change: Box::new(change.clone()), owners };
            match registrations.change(permitted, self.cause()).await {
                Err(ChangeError::Unknown(Unknown::OtherOwners)) => {}
                outcome => return Ok(outcome?),
            }
        }
        Err(ChangeError::Unknown(Unknown::OtherOwners).into())
    }

    /// Returns the owners of what a change concerns.
    ///
    /// # Errors
    /// If the caller lacks a right to one of them.
    pub fn check_change(&self, change: &Change) -> Result<Vec<Owner>, HttpError> {
        let owners = self.api.registrations.owners(change);
        match (change, self.authorization.as_ref().is_some_and(|it| it.token().host.is_some())) {
            // A host may start and end the maintenance of everything on its own node.
            (Change::Maintain { .. } | Change::Resume { .. }, true) => self.check_owner(&Owner::Node)?,
            _ => owners.iter().try_for_each(|owner| self.check_owner(owner))?,
        }
        Ok(owners)
    }

    /// Sets the status of a check on this agent that has a TTL, if the caller may write it.
    ///
    /// # Errors
    /// If the caller lacks a right, or if there is no such check.
    pub async fn update_check(&self, id: &str, status: Status, output: &str) -> Result<(), HttpError> {
        let registrations = &self.api.registrations;
        if self.authorization.is_none() {
            return Ok(registrations.update_check(id, status, output, None, self.cause()).await?);
        }
        let unknown = || ChangeError::Unknown(Unknown::Check(id.into()));
        let owner = registrations.owner_of_check(id).ok_or_else(unknown)?;
        self.check_owner(&owner)?;
        Ok(registrations.update_check(id, status, output, Some(&owner), self.cause()).await?)
    }

    /// Checks that the caller may read the target of an alias check, because its output contains that of the target.
    fn check_alias(&self, alias: &Alias) -> Result<(), HttpError> {
        let own_node = &self.api.cluster.identity().node_name;
        let node = if alias.node.is_empty() { own_node } else { &alias.node };
        if alias.service.is_empty() || alias.with_node || node != own_node {
            self.check(Resource::Node, Operation::Read, &**node)?;
        }
        if alias.service.is_empty() {
            return Ok(());
        }
        let catalog = self.api.cluster.read_source().catalog();
        let stored = catalog.node(&fold(node)).and_then(|entry| entry.instance(&fold(&alias.service)));
        let stored = stored.map(|instance| instance.service.name.clone());
        // The catalog of a client agent may lack the services of its own node.
        let is_own = fold(node) == fold(own_node);
        let registered = is_own.then(|| self.api.registrations.service_name(&alias.service)).flatten();
        match (&self.authorization, &stored, &registered) {
            // A service with any name may get this ID later.
            (Some(authorization), None, None) => {
                Ok(authorization.check_all(Resource::Service, Operation::Read)?)
            }
            _ => {
                let mut names = stored.iter().chain(&registered);
                names.try_for_each(|name| self.check(Resource::Service, Operation::Read, &**name))
            }
        }
    }

    fn check_owner(&self, owner: &Owner) -> Result<(), HttpError> {
        match owner {
            Owner::Node => {
                self.check(Resource::Node, Operation::Write, &*self.api.cluster.identity().node_name)
            }
            Owner::Service(name) => {
                Ok(self.authorization.iter().try_for_each(|it| it.check_registration(name))?)
            }
        }
    }

    /// Checks the rights for a command before expensive work. [`Call::propose`] checks them again.
    ///
    /// # Errors
    /// If the caller lacks a right.
    pub(crate) fn check_command(&self, command: &Command) -> Result<(), HttpError> {
        let Some(authorization) = &self.authorization else { return Ok(()) };
        let needs = self.catalog().unfiltered().needs(command);
        Ok(needs.iter().try_for_each(|need| authorization.meet(need).map(drop))?)
    }

    /// Proposes a command to Raft if this server leads and the caller has the rights for the command.
    ///
    /// # Errors
    /// If the caller lacks a right. A transaction is rejected with [`Refusal::Txn`] instead.
    pub async fn propose(&self, command: Command) -> Result<Reply, HttpError> {
        let server = self.api.cluster.require_server()?;
        let actor = self.actor();
        let write = match &self.authorization {
            Some(authorization) => server.propose_checked(command, authorization, Some(&actor)),
            None => server.propose_unchecked(command, Some(&actor)),
        };
        Ok(write.await?)
    }

    /// Proposes a command that this server has made without any input from the caller, if the caller may read some `resource`.
    pub(crate) async fn propose_for_reader(
        &self,
        resource: Resource,
        command: Command,
    ) -> Result<Reply, HttpError> {
        if let Some(authorization) = &self.authorization {
            authorization.check_any(resource, Operation::Read)?;
        }
        Ok(self.api.cluster.require_server()?.propose_unchecked(command, None).await?)
    }

    /// Returns the caller, as the events about destructive writes name it.
    pub(crate) fn actor(&self) -> Actor {
        Actor { accessor: self.authorization.as_ref().map(Accessor::of), host: self.caller.node.clone() }
    }

    /// Works like [`Call::propose`]. A command that revokes the token of a host removes that host. Unless `is_forced` or
    /// the parameter `force` is set, that must not end a quorum.
    pub async fn propose_guarded(&self, command: Command, is_forced: bool) -> Result<Reply, HttpError> {
        let server = self.api.cluster.require_server()?;
        let is_removal = revoked_token(&server.raft().catalog(), &command).is_some();
        let Some(context) = self.api.agent.admission().filter(|_| is_removal) else {
            return self.propose(command).await;
        };
        self.check_command(&command)?;
        let is_forced = is_forced || self.query.has("force");
        let actor = &self.actor();
        Box::pin(remove(&context, server, command, Initiator::Operator { is_forced, actor })).await.map_err(
            |error| match error {
                RemovalError::Write(error) => error.into(),
                error => HttpError::new(StatusCode::CONFLICT, error.to_string()),
            },
        )
    }

    /// Returns whether the caller's token is valid only in this datacenter.
    pub fn has_local_token(&self) -> bool {
        self.has_token(|token| token.is_some_and(|token| token.is_local))
    }

    /// Returns whether this server does not have the caller's token, although its datacenter has all tokens.
    pub fn has_unknown_token(&self) -> bool {
        self.api.cluster.acls().is_some_and(Acls::has_tokens) && self.has_token(|token| token.is_none())
    }

    /// Returns whether the caller has sent a token, and the stored token meets a condition.
    fn has_token(&self, is_wanted: impl FnOnce(Option<&Arc<Token>>) -> bool) -> bool {
        let secret = &self.caller.token.0;
        !secret.is_empty() && is_wanted(self.api.cluster.read_source().catalog().token_by_secret(secret))
    }

    /// Returns the headers with which this server sends the caller's token to another datacenter.
    pub fn token_headers(&self) -> Vec<(String, String)> {
        match self.caller.token.0.is_empty() || self.has_local_token() {
            true => Vec::new(),
            false => vec![(TOKEN_HEADER.into(), self.caller.token.0.to_string())],
        }
    }
}

/// Returns the token of a request, as Consul does: from the parameter `token`, or else from one of two headers.
pub fn token(query: &Query, headers: &HeaderMap) -> Secret {
    if let Some(token) = query.get("token") {
        return Secret(token.into());
    }
    let own_header = header_text(headers, TOKEN_HEADER);
    if !own_header.is_empty() {
        return Secret(own_header.as_ref().into());
    }
    Secret(bearer(&header_text(headers, AUTHORIZATION)).unwrap_or_default().into())
}

/// Returns the token in the value of `Authorization`. If the scheme is a damaged `Bearer`, the whole value is the token,
/// so that the request is refused.
fn bearer(value: &str) -> Option<&str> {
    let (scheme, token) = value.split_once([' ', '\t']).unwrap_or((value, ""));
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(token.trim_ascii());
    }
    let is_quoted = scheme.trim_start_matches(['"', '\'']).eq_ignore_ascii_case("bearer");
    (is_quoted || !scheme.is_ascii()).then_some(value)
}

/// Adds the agent's default token to a request without a token. Returns whether it had none.
pub fn add_default_token(query: &Query, headers: &mut HeaderMap, tokens: &AgentTokens) -> bool {
    let has_none = token(query, headers).0.is_empty();
    if has_none
        && let Ok(default) = HeaderValue::from_bytes(tokens.get(TokenPurpose::Default).0.as_bytes())
        && !default.is_empty()
    {
        headers.insert(TOKEN_HEADER, default);
    }
    has_none
}

impl From<Denied> for HttpError {
    fn from(denied: Denied) -> HttpError {
        Failure::from(denied).into()
    }
}

impl From<TokenError> for HttpError {
    fn from(error: TokenError) -> HttpError {
        Failure::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_taken_from_the_parameter_then_from_the_headers() {
        let headers = |pairs: &[(&'static str, &'static str)]| {
            let value_of = |text: &str| HeaderValue::from_bytes(text.as_bytes()).unwrap();
            pairs.iter().map(|(name, value)| (name.parse().unwrap(), value_of(value))).collect()
        };
        let table = [
            ("token=a", vec![("x-consul-token", "b"), ("authorization", "Bearer c")], "a"),
            ("token=", vec![("x-consul-token", "b"), ("authorization", "Bearer c")], "b"),
            ("", vec![("authorization", "bearer  c ")], "c"),
            ("", vec![("authorization", "Basic c")], ""),
            ("", vec![("authorization", "Bearer-Other c")], ""),
            ("", vec![("authorization", "Bearer\tc")], "c"),
            ("", vec![("authorization", "Bearer\u{a0}c")], "Bearer\u{a0}c"),
            ("", vec![("authorization", "\u{200b}Bearer c")], "\u{200b}Bearer c"),
            ("", vec![("authorization", "'Bearer c'")], "'Bearer c'"),
            ("", vec![("authorization", "Bearer “c”")], "“c”"),
            ("", vec![("x-consul-token", "b\u{200b}"), ("authorization", "Bearer c")], "b\u{200b}"),
            ("", vec![], ""),
        ];
        for (query, pairs, expected) in table {
            let token = token(&Query::parse(query).unwrap(), &headers(&pairs));
            assert_eq!(&*token.0, expected, "{query} {pairs:?}");
        }
    }
}

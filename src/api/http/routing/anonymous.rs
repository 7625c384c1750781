//! Refuses a list of which a client without a token may read nothing. A proxy that has lost its token would accept an empty
//! list, and drop all its backends.

use hyper::StatusCode;

use super::Route;
use crate::http::{
    request::{Api, Call},
    response::HttpError,
};
use lictor_catalog::{
    Authorization, Caller, Denied,
    acl::{Operation::Read, Resource, Right},
};

/// What a list contains.
pub enum List {
    Any(Resource),
    /// The checks of nodes and of services.
    AllChecks,
    /// The instances of a service in the mesh, which may have other names.
    Proxies,
    /// The instances of a service.
    Instances(String),
    /// The checks of a service.
    Checks(String),
    /// The keys with a prefix.
    Keys(String),
}

const REMEDY: &str = "Send a token; `sudo lictor acl token create -for PROGRAM` creates one.";
pub const NO_SERVER: &str = "Permission denied: no server can check this token now";

/// Returns whether the rights are not those of a token that the client has sent.
pub fn lacks_token(rights: &Authorization) -> bool {
    rights.is_anonymous() || rights.is_unchecked()
}

impl List {
    /// Returns `None` unless the request reads a list from which access control leaves objects out.
    pub fn of(route: &Route, call: &Call) -> Option<List> {
        if !call.is_get() {
            return None;
        }
        let name = || call.rest.clone();
        Some(match route.path {
            "/v1/catalog/nodes"
            | "/v1/catalog/node/"
            | "/v1/catalog/node-services/"
            | "/v1/coordinate/nodes"
            | "/v1/health/node/"
            | "/v1/health/state/"
            | "/v1/agent/members" => List::Any(Resource::Node),
            "/v1/catalog/services" | "/v1/agent/services" => List::Any(Resource::Service),
            "/v1/session/list" | "/v1/session/node/" | "/v1/session/info/" => List::Any(Resource::Session),
            "/v1/event/list" => List::Any(Resource::Event),
            "/v1/query" => List::Any(Resource::Query),
            "/v1/connect/intentions" => List::Any(Resource::Intention),
            // Every client may read the config entries that are about no service.
            "/v1/config/" if call.rest == "service-intentions" => List::Any(Resource::Intention),
            "/v1/config/" if call.rest.starts_with("service-") && !call.rest.contains('/') => {
                List::Any(Resource::Service)
            }
            "/v1/agent/checks" => List::AllChecks,
            "/v1/catalog/connect/" | "/v1/health/connect/" => List::Proxies,
            "/v1/catalog/service/" | "/v1/health/service/" => List::Instances(name()),
            "/v1/health/checks/" => List::Checks(name()),
            "/v1/kv/" if call.query.has("recurse") || call.query.has("keys") => List::Keys(name()),
            _ => return None,
        })
    }

    /// Checks that rights without a token permit reading some of this list. Its content has no effect on the result.
    pub fn check(&self, rights: &Authorization) -> Result<(), HttpError> {
        self.check_rights(rights).map_err(|denied| {
            let text = if rights.is_unchecked() { NO_SERVER.into() } else { format!("{denied} {REMEDY}") };
            HttpError::new(StatusCode::FORBIDDEN, text)
        })
    }

    /// Checks the list again after a blocking query, because the anonymous token may have lost its rights during the wait.
    pub async fn check_again(&self, api: &Api) -> Result<(), HttpError> {
        let rights = api.authorize(&Caller::default()).await?;
        rights.map_or(Ok(()), |rights| self.check(&rights))
    }

    fn check_rights(&self, rights: &Authorization) -> Result<(), Denied> {
        let any = |resource| rights.check_any(resource, Read);
        match self {
            List::Any(resource) => any(*resource),
            List::AllChecks => any(Resource::Node).or_else(|_| any(Resource::Service)),
            List::Proxies => any(Resource::Service).and_then(|()| any(Resource::Node)),
            List::Instances(service) => check_service(rights, service).and_then(|()| any(Resource::Node)),
            List::Checks(service) => check_service(rights, service),
            List::Keys(prefix) => check_prefix(rights, prefix),
        }
    }
}

/// The catalog ignores the case of a service's name, so its instances may have another spelling than the request.
fn check_service(rights: &Authorization, service: &str) -> Result<(), Denied> {
    let is_readable = |name: &str| rights.may(&Right::new(Resource::Service, Read, name));
    let is_named_by = |rule: &str| {
        let (start, rest) = service.split_at_checked(rule.len()).unwrap_or_default();
        !rule.is_empty() && start.eq_ignore_ascii_case(rule) && is_readable(&format!("{rule}{rest}"))
    };
    if rights.readable_prefixes(Resource::Service).into_iter().any(is_named_by) {
        return Ok(());
    }
    rights.check(&Right::new(Resource::Service, Read, service))
}

fn check_prefix(rights: &Authorization, prefix: &str) -> Result<(), Denied> {
    // No rule names this key, so the rule for the whole prefix decides about it.
    let is_readable = rights.may(&Right::new(Resource::Key, Read, &format!("{prefix}\0")));
    let has_readable_part =
        rights.readable_prefixes(Resource::Key).iter().any(|rule| rule.starts_with(prefix));
    if is_readable || has_readable_part {
        Ok(())
    } else {
        rights.check(&Right::new(Resource::Key, Read, prefix))
    }
}

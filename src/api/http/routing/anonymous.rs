//! Finds the clients without a token that keep getting empty lists, and describes them for `lictor status`.
//!
//! The agent of the client decides by the rights of the anonymous token, and not by the response. So it does not matter
//! who answers, and the response stays the same.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout};

use super::Route;
use crate::http::{
    agent::Pending,
    anonymous_lists::Pair,
    request::{Api, Call},
    response::Outcome,
};
use lictor_catalog::{
    Authorization, Secret,
    acl::{DefaultPolicy, Operation, Resource, Right},
};
use lictor_cluster::{Resolution, TokenScope};
use lictor_io::{mutex::lock, problems::Code};
use lictor_rpc::Problem;

/// Maximum number of client addresses in the notes of an agent. Further ones are left out.
const NOTES_MAX: usize = 10;
/// Maximum length of the name in a path. Requests with a longer one are not counted.
const NAME_BYTES_MAX: usize = 256;
/// Time limit for the rights of the anonymous token. After it, there are no notes.
const RIGHTS_WAIT: Duration = Duration::from_secs(1);

/// What a list contains.
#[derive(Clone, Copy)]
enum Content {
    Nodes,
    Services,
    /// The instances of the service in the path.
    Instances,
    /// The checks of the service in the path.
    Checks,
    Keys,
}

/// A request that is counted. It ends when this is dropped.
pub struct Counted {
    api: Arc<Api>,
    pair: Pair,
}

/// Counts a request if its client has no token, and may get an empty list for that reason.
#[inline]
pub fn count(route: &Route, call: &Call, is_blocking: bool) -> Option<Counted> {
    // Only the requests of this agent's own clients have the flag, and only with access control.
    let is_anonymous = call.caller.has_default_token && call.caller.token.0.is_empty();
    if is_anonymous && call.is_get() { count_anonymous(route, call, is_blocking) } else { None }
}

fn count_anonymous(route: &Route, call: &Call, is_blocking: bool) -> Option<Counted> {
    let cluster = &call.api.cluster;
    if cluster.acls()?.settings().default_policy != DefaultPolicy::Deny || call.rest.len() > NAME_BYTES_MAX {
        return None;
    }
    let content = Content::of(route.path)?;
    // A single key is refused with an error, which its client can report.
    if matches!(content, Content::Keys) && !call.query.has("recurse") && !call.query.has("keys") {
        return None;
    }
    // The request does not wait for rights that only a server knows. `notes` checks them.
    if let Resolution::Known(Ok(rights)) =
        cluster.token_resolver().resolve(&call.caller.token, TokenScope::Catalog)?
        && !content.is_hidden(&rights, &call.rest)
    {
        return None;
    }
    let pair = Pair { address: call.caller.connection, path: route.path };
    let is_counted = lock(&call.api.anonymous_lists).begin(pair, &call.rest, is_blocking, Instant::now());
    is_counted.then(|| Counted { api: call.api.clone(), pair })
}

/// Returns a note for each address that keeps getting empty lists. Only callers with a token of their own and the right
/// to read this agent get them.
pub async fn notes(call: &Call) -> Vec<Problem> {
    let cluster = &call.api.cluster;
    let node = &cluster.identity().node_name;
    let may_read = |caller: &Authorization| {
        !caller.is_anonymous() && caller.may(&Right::new(Resource::Agent, Operation::Read, &**node))
    };
    if call.caller.has_default_token || !call.authorization.as_ref().is_some_and(may_read) {
        return Vec::new();
    }
    let mut clients = lock(&call.api.anonymous_lists).persistent(Instant::now());
    if clients.is_empty() {
        return Vec::new();
    }

    // The anonymous token may have got the rights in the meantime.
    let anonymous = Secret::default();
    let rights =
        timeout(RIGHTS_WAIT, cluster.token_resolver().authorize(&anonymous, TokenScope::Catalog)).await;
    let Ok(Ok(Some(rights))) = rights else { return Vec::new() };
    clients.retain(|(pair, name)| {
        !rights.is_unchecked()
            && Content::of(pair.path).is_some_and(|content| content.is_hidden(&rights, name))
    });

    let by_address = clients.chunk_by(|(one, _), (next, _)| one.address == next.address);
    by_address
        .take(NOTES_MAX)
        .map(|requests| Problem::with_summary(Code::TokenMissing, node, describe(requests)))
        .collect()
}

/// Describes the requests from one address. It leaves out the names in their paths, because reading them needs rights.
fn describe(requests: &[(Pair, String)]) -> String {
    let address = requests.first().and_then(|(pair, _)| pair.address);
    let client = address.map_or_else(|| "a Unix socket".into(), |address| address.to_string());
    let path =
        |(pair, name): &(Pair, String)| format!("{}{}", pair.path, if name.is_empty() { "" } else { "…" });
    let paths = requests.iter().map(path).collect::<Vec<_>>().join(", ");
    format!("a client at {client} keeps requesting {paths} without a token, so it gets empty lists")
}

impl Content {
    /// Returns `None` for the routes that are not counted.
    fn of(path: &str) -> Option<Content> {
        match path {
            "/v1/catalog/nodes"
            | "/v1/catalog/node/"
            | "/v1/catalog/node-services/"
            | "/v1/health/node/"
            | "/v1/health/state/"
            | "/v1/agent/members" => Some(Content::Nodes),
            "/v1/catalog/services" | "/v1/agent/services" => Some(Content::Services),
            "/v1/catalog/service/" | "/v1/health/service/" => Some(Content::Instances),
            "/v1/health/checks/" => Some(Content::Checks),
            "/v1/kv/" => Some(Content::Keys),
            _ => None,
        }
    }

    /// Returns whether these rights hide the whole list. `name` is the rest of its path.
    fn is_hidden(self, rights: &Authorization, name: &str) -> bool {
        let lacks_all = |resource| rights.check_any(resource, Operation::Read).is_err();
        let lacks_service = || !rights.may(&Right::new(Resource::Service, Operation::Read, name));
        match self {
            Content::Nodes => lacks_all(Resource::Node),
            Content::Services => lacks_all(Resource::Service),
            Content::Instances => lacks_service() || lacks_all(Resource::Node),
            Content::Checks => lacks_service(),
            Content::Keys => lacks_all(Resource::Key),
        }
    }
}

impl Counted {
    /// Returns work that ends this request when it is done or dropped.
    pub fn follow(self, work: Pending<'static, Outcome>) -> Pending<'static, Outcome> {
        Box::pin(async move {
            let _counted = self;
            work.await
        })
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        lock(&self.api.anonymous_lists).end(self.pair, Instant::now());
    }
}

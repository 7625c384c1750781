//! A route: a path with its handler, the rights that it needs, and the agents that may answer it.

use hyper::{HeaderMap, Method, header::HeaderName};

use crate::http::{
    agent::Pending,
    request::{Call, Query, header::header_text},
    response::{HttpError, Outcome},
    settings::Limits,
};
use lictor_catalog::acl::Resource;
use lictor_cluster::Repeat;

/// A path with its handler. If the path ends in `/`, the route also matches all paths below it.
#[derive(Clone, Copy)]
pub struct Route {
    pub path: &'static str,
    pub methods: &'static [&'static str],
    /// What GET requests need. `None` if the route has only other methods.
    reads: Option<Requirement>,
    /// What the other requests need, and when they may be sent again. `None` if the route has only GET.
    writes: Option<(Requirement, Repeat)>,
    pub enterprise: Enterprise,
    pub body: BodyRule,
    pub answered_by: AnsweredBy,
    /// Where a request names the datacenter that must answer it. Unused for routes of the agent.
    pub datacenter_in: DatacenterIn,
    /// Whether Consul's agents can cache the responses.
    pub is_cached: bool,
    /// Whether the replica on a client agent has the requested data, except for the output of checks.
    pub is_in_replica: bool,
    /// Whether each response has a random order, so that clients must not share one.
    pub is_shuffled: bool,
    /// Whether the route belongs to the API for access control. While that is disabled, each agent rejects the requests
    /// itself.
    pub needs_acls: bool,
    /// Whether the response contains the caller's token, or the request deletes it. Such a request does not get the
    /// agent's default token.
    pub is_about_own_token: bool,
    /// Whether requests with other methods than GET may contain only reads. They accept the parameter `stale`.
    pub may_only_read: bool,
    /// Whether the response to OPTIONS is an empty JSON object, as in Consul. Otherwise it has no body.
    pub has_options_body: bool,
    /// Only `rights::answer` calls it, after it has checked the rights of the caller.
    handler: Handler,
}

pub type Handler = fn(Call) -> Pending<'static, Outcome>;

/// What a request needs before its handler is called, if access control is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Nothing. Even an unknown token is accepted.
    Nothing,
    /// A valid token, or none. The rights depend on the requested objects: the handler checks them or leaves objects
    /// out.
    Objects,
    /// The right to read a resource without names.
    Read(Resource),
    /// That right, or the token of an invited server. Root on such a host can read the same from its disk.
    ReadOrServer(Resource),
    /// The right to write a resource without names.
    Write(Resource),
    /// The right to read the object with the name of this agent's node.
    ReadOwn(Resource),
    /// The right to write the object with the name of this agent's node.
    WriteOwn(Resource),
    /// The right to read the object whose name is the rest of the path.
    ReadNamed(Resource),
    /// The right to write the object whose name is the rest of the path.
    WriteNamed(Resource),
}

/// The agents of a datacenter that can answer a request about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    /// Only the agent to which the client has sent the request. Other agents may not forward it.
    ThisAgent,
    /// Each agent, also if it knows no server.
    EachAgent,
    /// Each server, also if there is no leader.
    EachServer,
    /// A server whose catalog is as current as the request demands.
    CurrentServer,
    /// Only the leader, which alone has the requested data. The parameter `stale` has no effect.
    Leader,
}

/// Where a request names its datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatacenterIn {
    /// Nowhere. The parameters `dc` and `datacenter` are ignored.
    Nothing,
    /// In the parameter `datacenter`, or else in `dc`.
    Parameter,
    /// As in `Parameter`, but a client agent rejects requests for other datacenters. Sessions are created this way.
    ParameterAtServer,
    /// In the key `Datacenter` of the body. The parameters are ignored.
    Body,
    /// In a parameter, or else in the body.
    ParameterOrBody,
    /// In a parameter, which applies only to reads. The primary datacenter executes all writes.
    Primary,
    /// As in `Primary`, but local tokens are written in this datacenter. If it has no tokens, the primary datacenter
    /// answers the reads, too.
    Tokens,
    /// In a parameter. Without it, the request is for the datacenter that owns the token of the request.
    ParameterOrToken,
    /// In the host or invitation that it writes. `forwarding::hosts` chooses between that datacenter and the primary one.
    Host,
}

/// The parameters of Consul Enterprise that a route rejects. It ignores the others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Enterprise {
    None,
    Partitions,
    NamespacesAndPartitions,
}

/// How a route reads the request body. A GET request has none.
#[derive(Clone, Copy)]
pub struct BodyRule {
    /// Maximum size. A larger body is answered with status 413, and the connection is closed.
    pub bytes_max: fn(&Limits) -> usize,
    /// The configuration key of this limit. Empty if there is none.
    pub limit_name: &'static str,
    /// The handler reads the body as a stream of any size; see [`Call::stream`].
    pub is_streamed: bool,
}

impl Route {
    /// Returns a route for GET, whose requests need `reads`, and for other methods, whose requests need `writes`.
    /// `repeat` applies to the other methods, because a GET request may always be sent again.
    pub const fn new(
        path: &'static str,
        methods: &'static [&'static str],
        reads: Requirement,
        writes: Requirement,
        repeat: Repeat,
        handler: Handler,
    ) -> Route {
        Route { methods, writes: Some((writes, repeat)), ..Route::get(path, reads, handler) }
    }

    /// Returns a route that has only the method GET.
    pub const fn get(path: &'static str, reads: Requirement, handler: Handler) -> Route {
        Route {
            path,
            methods: &["GET"],
            reads: Some(reads),
            writes: None,
            enterprise: Enterprise::NamespacesAndPartitions,
            body: BodyRule::DEFAULT,
            answered_by: AnsweredBy::CurrentServer,
            datacenter_in: DatacenterIn::Parameter,
            is_cached: false,
            is_in_replica: false,
            is_shuffled: false,
            needs_acls: false,
            is_about_own_token: false,
            may_only_read: false,
            has_options_body: false,
            handler,
        }
    }

    /// Returns a route without the method GET.
    pub const fn write(
        path: &'static str,
        methods: &'static [&'static str],
        writes: Requirement,
        repeat: Repeat,
        handler: Handler,
    ) -> Route {
        Route { reads: None, ..Route::new(path, methods, writes, writes, repeat, handler) }
    }

    pub const fn put(path: &'static str, writes: Requirement, repeat: Repeat, handler: Handler) -> Route {
        Route::write(path, &["PUT"], writes, repeat, handler)
    }

    pub const fn rejects(self, enterprise: Enterprise) -> Route {
        Route { enterprise, ..self }
    }

    pub const fn answered_by(self, answered_by: AnsweredBy) -> Route {
        Route { answered_by, ..self }
    }

    pub const fn datacenter_in(self, datacenter_in: DatacenterIn) -> Route {
        Route { datacenter_in, ..self }
    }

    pub const fn cached(self) -> Route {
        Route { is_cached: true, ..self }
    }

    pub const fn in_replica(self) -> Route {
        Route { is_in_replica: true, ..self }
    }

    pub const fn shuffled(self) -> Route {
        Route { is_shuffled: true, ..self }
    }

    pub const fn needs_acls(self) -> Route {
        Route { needs_acls: true, ..self }
    }

    pub const fn about_own_token(self) -> Route {
        Route { is_about_own_token: true, ..self }
    }

    pub const fn may_only_read(self) -> Route {
        Route { may_only_read: true, ..self }
    }

    pub const fn with_options_body(self) -> Route {
        Route { has_options_body: true, ..self }
    }

    pub const fn body(self, body: BodyRule) -> Route {
        assert!(
            !body.is_streamed || matches!(self.writes, Some((_, Repeat::Never))),
            "a stream is sent only once"
        );
        Route { body, ..self }
    }

    /// Returns what a request needs, and when it may be sent again. `None` if the route has no such method.
    pub fn rule(&self, method: &Method) -> Option<(Requirement, Repeat)> {
        if *method == Method::GET { self.reads.map(|reads| (reads, Repeat::Always)) } else { self.writes }
    }

    /// Calls the handler without any checks. Use [`answer`](super::rights::answer) instead.
    pub(crate) fn call_handler(&self, call: Call) -> Pending<'static, Outcome> {
        #[cfg(debug_assertions)]
        let call = {
            let mut call = call;
            call.query.route = self.path;
            call
        };
        (self.handler)(call)
    }
}

impl BodyRule {
    pub const DEFAULT: BodyRule =
        BodyRule { bytes_max: |limits| limits.body_bytes_max, limit_name: "", is_streamed: false };

    pub const STREAM: BodyRule = BodyRule { is_streamed: true, ..BodyRule::DEFAULT };
}

impl Enterprise {
    /// Returns an error if a request has a rejected parameter or header. The value `default` is always accepted.
    pub fn check(self, query: &Query, headers: &HeaderMap) -> Result<(), HttpError> {
        static KINDS: [(&str, HeaderName, &str, &str); 2] = [
            ("ns", HeaderName::from_static("x-consul-namespace"), "X-Consul-Namespace", "Namespaces"),
            ("partition", HeaderName::from_static("x-consul-partition"), "X-Consul-Partition", "Partitions"),
        ];
        let rejected = match self {
            Enterprise::None => &KINDS[2..],
            Enterprise::Partitions => &KINDS[1..],
            Enterprise::NamespacesAndPartitions => &KINDS[..],
        };
        let is_other = |value: &&str| !value.is_empty() && !value.eq_ignore_ascii_case("default");
        for (parameter, name, header, what) in rejected {
            let error = |kind: &str, name: &str| {
                HttpError::bad(format!("Invalid {kind}: {name:?} - {what} are a Consul Enterprise feature"))
            };
            if query.get(parameter).filter(is_other).is_some() {
                return Err(error("query parameter", parameter));
            }
            if is_other(&&*header_text(headers, name)) {
                return Err(error("header", header));
            }
        }
        Ok(())
    }
}

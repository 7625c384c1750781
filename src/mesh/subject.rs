//! The things that an agent follows.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_catalog::{
    Text,
    acl::{Operation, Resource, Right},
};

/// Something that an agent follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    pub kind: Kind,
    /// Name of the service or of the prepared query. Empty for the roots. With `node`, the ID of a proxy.
    pub name: Text,
    /// Empty for the datacenter of the agent.
    pub datacenter: Text,
    /// Expression that selects endpoints. Empty if all are wanted.
    pub filter: Text,
    /// Whether endpoints with a warning are left out.
    pub only_passing: bool,
    /// The node on which the catalog has the proxy. Empty if the proxy is registered on this agent.
    pub node: Text,
    /// Replaces the protocol of [`Kind::Routes`], unless it is empty.
    pub protocol: Text,
    /// Replaces the timeouts for connections in [`Kind::Routes`], unless it is 0.
    pub connect_timeout_ms: u32,
    /// If it is set, all tokens with this [`Value::Scope`](crate::Value::Scope) share one feed of routes or endpoints. Only a caller that
    /// has got the scope for its own token may set it.
    pub scope: Option<Uuid>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    #[default]
    Roots,
    /// The certificate of a service. Servers send the roots for it, because their change causes a renewal.
    Leaf,
    /// The intentions with a service as destination.
    Intentions,
    /// The targets of a discovery chain.
    Chain,
    /// The usable instances that accept mesh connections for a service.
    Endpoints,
    /// The result of a prepared query.
    Query,
    /// What Envoy needs for its own service: see `ProxyData`.
    Proxy,
    /// The whole discovery chain of a service.
    Routes,
    /// The nodes and services that a token may read in a datacenter.
    Scope,
}

impl Subject {
    pub fn new(kind: Kind, name: &str) -> Subject {
        Subject { kind, name: name.into(), ..Subject::default() }
    }

    /// Returns the right that a token needs. `None` for the roots, which are public, and for values that contain only
    /// what the token may read. Also `None` for a proxy of the catalog, whose registration names the service.
    pub fn right(&self) -> Option<Right<'_>> {
        let operation = match self.kind {
            Kind::Roots | Kind::Query | Kind::Scope => return None,
            Kind::Routes | Kind::Endpoints if self.scope.is_some() => return None,
            Kind::Proxy if !self.node.is_empty() => return None,
            Kind::Leaf | Kind::Intentions | Kind::Proxy => Operation::Write,
            Kind::Chain | Kind::Endpoints | Kind::Routes => Operation::Read,
        };
        Some(Right::new(Resource::Service, operation, &*self.name))
    }
}

impl Kind {
    pub const ALL: [Kind; 9] = [
        Kind::Roots,
        Kind::Leaf,
        Kind::Intentions,
        Kind::Chain,
        Kind::Endpoints,
        Kind::Query,
        Kind::Proxy,
        Kind::Routes,
        Kind::Scope,
    ];

    /// Returns the name in paths, logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Roots => "roots",
            Kind::Leaf => "leaf",
            Kind::Intentions => "intentions",
            Kind::Chain => "chain",
            Kind::Endpoints => "endpoints",
            Kind::Query => "query",
            Kind::Proxy => "proxy",
            Kind::Routes => "routes",
            Kind::Scope => "scope",
        }
    }
}

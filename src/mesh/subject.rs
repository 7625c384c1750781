//! The things that an agent follows, and their values.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::upstream::{ChainSplit, Endpoint, QueryEndpoints};
use crate::{
    acl::{Operation, Resource, Right},
    catalog::{CaRoots, Text, config_entry::IntentionList},
};

/// Something that an agent follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Subject {
    pub kind: Kind,
    /// Name of the service or of the prepared query. Empty for the roots.
    pub name: Text,
    /// Empty for the datacenter of the agent.
    pub datacenter: Text,
    /// Expression that selects endpoints. Empty if all are wanted.
    pub filter: Text,
    /// Whether endpoints with a warning are left out.
    pub only_passing: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Kind {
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
}

/// What a server sends for a subject. Clones share their memory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Value {
    Roots(Arc<CaRoots>),
    Intentions(Arc<IntentionList>),
    Chain(Arc<[ChainSplit]>),
    Endpoints(Arc<[Endpoint]>),
    Query(Arc<QueryEndpoints>),
}

impl Subject {
    pub fn new(kind: Kind, name: &str) -> Subject {
        Subject { kind, name: name.into(), ..Subject::default() }
    }

    /// Returns the right that a token needs. `None` for the roots, which are public, and for prepared queries, whose
    /// results contain only what the token may read.
    pub fn right(&self) -> Option<Right<'_>> {
        let operation = match self.kind {
            Kind::Roots | Kind::Query => return None,
            Kind::Leaf | Kind::Intentions => Operation::Write,
            Kind::Chain | Kind::Endpoints => Operation::Read,
        };
        Some(Right::new(Resource::Service, operation, &*self.name))
    }
}

impl Kind {
    pub const ALL: [Kind; 6] =
        [Kind::Roots, Kind::Leaf, Kind::Intentions, Kind::Chain, Kind::Endpoints, Kind::Query];

    /// Returns the name in paths, logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Roots => "roots",
            Kind::Leaf => "leaf",
            Kind::Intentions => "intentions",
            Kind::Chain => "chain",
            Kind::Endpoints => "endpoints",
            Kind::Query => "query",
        }
    }
}

impl Value {
    pub fn roots(&self) -> Option<&CaRoots> {
        if let Value::Roots(roots) = self { Some(roots) } else { None }
    }

    pub fn intentions(&self) -> Option<&IntentionList> {
        if let Value::Intentions(intentions) = self { Some(intentions) } else { None }
    }
}

//! The encoded resources of a proxy, and the collector for them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use lictor_catalog::{Text, config_entry::Target};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Resources {
    /// Sorted by type and name.
    pub resources: Vec<Resource>,
    /// The targets whose endpoints the clusters need, each with the name of that resource.
    pub targets: Vec<(Text, Target)>,
    /// The settings that have no effect, each with the reason.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Resource {
    pub kind: ResourceType,
    pub name: Text,
    /// The message of the type `kind`, in Protocol Buffers.
    pub bytes: Bytes,
    /// Name of the endpoints of a cluster. Several clusters may have the same ones.
    pub endpoints: Option<Text>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ResourceType {
    Secret,
    Cluster,
    Endpoints,
    Listener,
    Route,
}

/// Collects the resources of a proxy.
#[derive(Default)]
pub(super) struct Output {
    resources: BTreeMap<(ResourceType, Text), Resource>,
    targets: BTreeMap<Text, Target>,
    warnings: BTreeSet<String>,
    /// The addresses of the listeners.
    pub addresses: BTreeSet<String>,
}

impl ResourceType {
    pub const ALL: [ResourceType; 5] = {
        use ResourceType::*;
        [Secret, Cluster, Endpoints, Listener, Route]
    };

    pub fn url(self) -> &'static str {
        match self {
            ResourceType::Secret => "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
            ResourceType::Cluster => "type.googleapis.com/envoy.config.cluster.v3.Cluster",
            ResourceType::Endpoints => "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
            ResourceType::Listener => "type.googleapis.com/envoy.config.listener.v3.Listener",
            ResourceType::Route => "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
        }
    }
}

impl Resource {
    pub(super) fn new(kind: ResourceType, name: &str, bytes: Vec<u8>) -> Resource {
        Resource { kind, name: name.into(), bytes: bytes.into(), endpoints: None }
    }
}

impl Output {
    /// Adds a resource. Returns `false`, and adds nothing, if a different one has its type and name.
    pub fn add(&mut self, resource: Resource) -> bool {
        let bytes = resource.bytes.clone();
        self.resources.entry((resource.kind, resource.name.clone())).or_insert(resource).bytes == bytes
    }

    pub fn add_target(&mut self, name: &str, target: &Target) {
        self.targets.entry(name.into()).or_insert_with(|| target.clone());
    }

    pub fn warn(&mut self, warning: String) {
        self.warnings.insert(warning);
    }

    pub fn finish(self) -> Resources {
        Resources {
            resources: self.resources.into_values().collect(),
            targets: self.targets.into_iter().collect(),
            warnings: self.warnings.into_iter().collect(),
        }
    }
}

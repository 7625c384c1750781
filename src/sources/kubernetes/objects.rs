//! The fields of Kubernetes objects that lictor reads.

use std::{collections::BTreeMap, net::IpAddr};

use serde::{Deserialize, Deserializer};

/// Start of the annotations of Consul's catalog sync.
pub const ANNOTATION_PREFIX: &str = "consul.hashicorp.com/service-";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    Services,
    Slices,
    Nodes,
}

/// The namespace and the name of an object.
pub type ObjectKey = (String, String);

macro_rules! objects {
    ($($(#[$about:meta])* $name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $name { $($(#[$attribute])* pub $field: $type),* }
    )*};
}

objects! {
    /// A Service, an EndpointSlice or a Node. Their fields do not overlap.
    Object {
        metadata: Metadata,
        spec: Spec,
        status: State,
        #[serde(deserialize_with = "or_default")]
        endpoints: Vec<Endpoint>,
        #[serde(deserialize_with = "or_default")]
        ports: Vec<Port>,
    }
    Metadata {
        name: String,
        namespace: String,
        resource_version: String,
        creation_timestamp: Option<String>,
        labels: Labels,
        /// Those with [`ANNOTATION_PREFIX`], without it.
        #[serde(deserialize_with = "own_annotations")]
        annotations: BTreeMap<String, String>,
        /// Only in lists: where the next page starts.
        r#continue: String,
    }
    Labels {
        #[serde(rename = "kubernetes.io/service-name")]
        service: String,
    }
    Spec { r#type: String, ports: Vec<Port> }
    Port { name: Option<String>, port: Option<u16>, node_port: Option<u16> }
    State { load_balancer: LoadBalancer, addresses: Vec<NodeAddress> }
    LoadBalancer { ingress: Vec<Ingress> }
    Ingress { ip: Option<String>, hostname: Option<String> }
    NodeAddress { r#type: String, address: String }
    Endpoint {
        addresses: Vec<String>,
        conditions: Conditions,
        node_name: Option<String>,
        zone: Option<String>,
        target_ref: Option<Reference>,
    }
    Conditions { ready: Option<bool>, terminating: Option<bool> }
    Reference { name: String }
}

impl Resource {
    pub fn path(self) -> &'static str {
        match self {
            Resource::Services => "/api/v1/services",
            Resource::Slices => "/apis/discovery.k8s.io/v1/endpointslices",
            Resource::Nodes => "/api/v1/nodes",
        }
    }
}

impl Object {
    pub fn key(&self) -> ObjectKey {
        (self.metadata.namespace.clone(), self.metadata.name.clone())
    }

    /// Returns the address of a Node: the internal one, or else the external one.
    pub fn node_address(&self) -> Option<IpAddr> {
        let of_type = |kind| self.status.addresses.iter().filter(move |it| it.r#type == kind);
        of_type("InternalIP").chain(of_type("ExternalIP")).find_map(|it| it.address.parse().ok())
    }
}

impl Endpoint {
    /// Returns whether the pod accepts new connections, or why it does not.
    pub fn state(&self) -> Result<&'static str, &'static str> {
        match (self.conditions.ready, self.conditions.terminating) {
            (Some(false), Some(true)) => Err("the pod is terminating"),
            (Some(false), _) => Err("the pod is not ready"),
            _ => Ok("the pod is ready"),
        }
    }
}

fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

fn own_annotations<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let all: BTreeMap<String, String> = or_default(from)?;
    let own = |(key, value): (String, String)| {
        Some((key.strip_prefix(ANNOTATION_PREFIX)?.into(), value.trim().into()))
    };
    Ok(all.into_iter().filter_map(own).collect())
}

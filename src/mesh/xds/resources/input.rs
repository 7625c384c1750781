//! The data from which the resources of a proxy follow.

use crate::{Leaf, QueryEndpoints};
use lictor_catalog::{
    CaRoots, ProxySettings,
    config_entry::{Chain, IntentionList},
};

pub(crate) struct Input<'a> {
    /// Address of the proxy's registration. It may be empty or a host name.
    pub address: &'a str,
    pub port: u16,
    /// The socket at which the proxy listens if it has no port.
    pub socket_path: &'a str,
    /// The settings of the registration, with the central defaults merged in.
    pub proxy: &'a ProxySettings,
    pub roots: &'a CaRoots,
    pub leaf: &'a Leaf,
    pub intentions: &'a IntentionList,
    /// Whether the service gets no header `x-forwarded-client-cert`.
    pub sanitizes_client_cert: bool,
    /// One item for each upstream of `proxy`, in the same order.
    pub upstreams: &'a [Destination<'a>],
}

/// Where the traffic of an upstream goes.
pub(crate) enum Destination<'a> {
    /// The chain, compiled with the datacenter, the protocol and the connect timeout of the upstream.
    Chain(&'a Chain),
    Query(&'a QueryEndpoints),
    /// The reason why it is not known. The upstream gets no listener.
    Unavailable(&'a str),
}

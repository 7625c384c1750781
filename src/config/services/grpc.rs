//! Reads where the agent listens for gRPC.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use crate::{
    addresses, agent,
    input::reader::{Diagnostics, Fields},
};
use lictor_catalog::{acl::DefaultPolicy, syntax::Member};
use lictor_io::net;

/// A key in the block `ports`.
#[derive(Clone, Copy)]
pub enum Port {
    /// The key is not set. The port is open if this agent has the service mesh.
    Default(Option<u16>),
    /// `None` disables the port.
    Set(Option<u16>),
}

/// The value of `addresses.grpc`.
#[derive(Default)]
pub struct Addresses {
    pub ips: Vec<IpAddr>,
    pub sockets: Vec<PathBuf>,
}

impl Port {
    /// Returns the defaults of `ports.grpc` and `ports.grpc_tls`.
    pub fn defaults(is_dev: bool, is_server: bool) -> [Port; 2] {
        [Port::Default(is_dev.then_some(8502)), Port::Default(is_server.then_some(8503))]
    }

    pub fn number(self, has_mesh: bool) -> Option<u16> {
        match self {
            Port::Default(number) => number.filter(|_| has_mesh),
            Port::Set(number) => number,
        }
    }
}

/// Reads `addresses.grpc`. An invalid address is only a warning, because earlier versions accepted any text.
pub fn read_addresses(block: &mut Fields) -> Option<Addresses> {
    let text = block.non_empty_text("grpc").filter(|text| !text.trim().is_empty())?;
    let mut found = Addresses::default();
    for word in text.split_whitespace() {
        let parsed = block.tolerantly("it gets no listener", |it| addresses::parse_mixed(it, "grpc", word));
        let (ips, sockets) = parsed.unwrap_or_default();
        found.ips.extend(ips);
        found.sockets.extend(sockets);
    }
    Some(found)
}

/// Keeps the default of `ports.grpc_tls` on the loopback interface if it would sign certificates for every client.
pub fn restrict_default(agent: &mut agent::Settings) {
    let needs_token = agent.acls.as_ref().is_some_and(|acls| acls.default_policy == DefaultPolicy::Deny);
    if agent.is_grpc_tls_default && !needs_token && !agent.reloadable.tls.grpc.verify_incoming {
        agent.grpc_tls_addrs.retain(|address| address.ip().is_loopback());
    }
}

/// Closes `ports.grpc_tls` if there is no certificate for it, with a warning if the key is set. Many configurations
/// contain it, because Consul's servers need no certificate there.
pub fn check_certificate(agent: &mut agent::Settings, merged: &[Member], diagnostics: &Diagnostics) {
    let net::tls::Settings { grpc, auto_encrypt, .. } = &agent.reloadable.tls;
    if grpc.identity.is_some() || auto_encrypt.requests && auto_encrypt.is_for_grpc {
        return;
    }
    let closed: Vec<SocketAddr> = std::mem::take(&mut agent.grpc_tls_addrs);
    if !closed.is_empty()
        && !agent.is_grpc_tls_default
        && let Some(ports) = Fields::top(merged, diagnostics).block("ports")
    {
        ports
            .warn("grpc_tls", "ports.grpc_tls is ignored: it needs tls.grpc.cert_file and tls.grpc.key_file");
    }
}

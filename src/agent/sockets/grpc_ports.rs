//! Binds the gRPC ports that an agent can do without. If one is not available, the agent warns and starts anyway.

use std::net::SocketAddr;

use super::port_conflict;
use lictor_api::{grpc::GrpcServer, http::BindError};
use lictor_cluster::Identity;
use lictor_config::agent::Settings;

/// Binds `ports.grpc`, and `ports.grpc_tls` if it has its default. Call this after the other listeners are bound, so
/// that these ports never take their addresses.
pub fn bind_optional(server: &mut GrpcServer, settings: &Settings, identity: &Identity) {
    let tls_addrs = if settings.is_grpc_tls_default { &settings.grpc_tls_addrs[..] } else { &[] };
    bind("grpc", &settings.grpc_addrs, identity, &mut |addrs| server.bind_plain(addrs));
    bind("grpc_tls", tls_addrs, identity, &mut |addrs| server.bind_tls(addrs));
    for socket in &settings.grpc_sockets {
        if let Err(error) = server.bind_unix(socket) {
            tracing::warn!("cannot listen on unix://{} for gRPC: {error}", socket.path.display());
        }
    }
    let admits_all = !settings.reloadable.tls.grpc.verify_incoming;
    let open = server.plain_addrs().iter().chain(server.tls_addrs().iter().filter(|_| admits_all));
    let is_unprotected = settings.acls.is_none() && settings.mesh.is_enabled;
    if let Some(address) = open.filter(|_| is_unprotected).find(|address| !address.ip().is_loopback()) {
        tracing::warn!(
            "every host that reaches gRPC at {address} can get the certificate of any service; enable access control, use only ports.grpc_tls with tls.grpc.verify_incoming, or set the port to -1"
        );
    }
}

fn bind(
    key: &str,
    addrs: &[SocketAddr],
    identity: &Identity,
    bind: &mut dyn FnMut(&[SocketAddr]) -> Result<(), BindError>,
) {
    // Gossip binds its ports later.
    let gossip = [Some(identity.serf_lan_port), identity.serf_wan_port.filter(|_| identity.server)];
    if let Some(addr) = addrs.iter().find(|addr| gossip.contains(&Some(addr.port()))) {
        tracing::warn!("ports.{key} stays closed, because gossip uses the port {}", addr.port());
    } else if let Err(error) = bind(addrs) {
        let holder = port_conflict::explain(&error.source, "TCP", error.addr);
        tracing::warn!("ports.{key} stays closed: {error}{holder}");
    }
}

//! Binds the sockets on which an agent serves DNS, HTTP, gRPC and RPC.

use std::sync::Arc;

use super::{activation::Activation, port_conflict};
use crate::shared::Addresses;
use lictor_api::{grpc::GrpcServer, http};
use lictor_cluster::Identity;
use lictor_config::agent::Settings;
use lictor_dns as dns;
use lictor_io::net::tls::Tls;
use lictor_rpc as rpc;

/// The bound sockets of an agent. No connection is accepted yet.
pub struct Listeners {
    pub dns: dns::Server,
    pub http: http::Server,
    pub grpc: GrpcServer,
    /// Listener for requests of other agents. `None` on a client agent.
    pub rpc: Option<rpc::Server>,
}

impl Listeners {
    pub fn bind(
        identity: &Identity,
        settings: &Settings,
        activation: Activation,
        tls: &Arc<Tls>,
    ) -> Result<Self, String> {
        let rpc_addr = identity.server.then_some((settings.rpc.local_address, identity.server_port).into());
        let dns_addrs = activation.dns_addrs(&settings.dns_addrs);
        let http_addrs = activation.http_addrs(&settings.http_addrs);
        let https_addrs = activation.https_addrs(&settings.https_addrs);
        let listeners = dns::Listeners::new(&dns_addrs).map_err(|dns::DuplicateAddress(addr)| {
            format!(
                "the DNS address {addr} is both configured and passed by socket activation, as two sockets"
            )
        })?;
        for (addr, wildcard) in &listeners.covered {
            tracing::warn!("ignoring the DNS address {addr}, because {wildcard} includes it");
        }
        let transports = dns::TransportSettings::new(&settings.reloadable.dns);
        let dns = dns::Server::bind(&listeners.addrs, activation.dns, &transports)
            .and_then(|server| server.with_tls(&settings.dns_tls_addrs, tls.clone()));
        let grpc_addrs = if settings.is_grpc_tls_default { &[] } else { &settings.grpc_tls_addrs[..] };
        let http = http::Server::bind(&http_addrs, activation.http)
            .and_then(|server| server.with_https(&https_addrs, activation.https, tls.clone()))
            .and_then(|server| Ok((server, GrpcServer::bind(grpc_addrs, tls.clone())?)))
            .map_err(|error| format!("{error}{}", port_conflict::explain(&error.source, "TCP", error.addr)));
        let dns = dns.map_err(|error| {
            format!("{error}{}", port_conflict::explain(&error.source, error.protocol, error.addr))
        })?;
        let (http, grpc) = http?;
        Ok(Listeners {
            dns,
            grpc,
            http: http.with_unix_sockets(&settings.http_sockets).map_err(|error| error.to_string())?,
            rpc: rpc_addr.map(rpc::Server::bind).transpose().map_err(|error| {
                format!("{error}{}", port_conflict::explain(&error.source, "TCP", error.address))
            })?,
        })
    }

    pub fn addresses(&self, settings: &Settings) -> Addresses {
        Addresses {
            dns: self.dns.addrs().to_vec(),
            dns_tls: self.dns.tls_addrs().to_vec(),
            http: self.http.addrs().to_vec(),
            http_sockets: settings.http_sockets.iter().map(|socket| socket.path.clone()).collect(),
            https: self.http.https_addrs().to_vec(),
            grpc: self.grpc.plain_addrs().to_vec(),
            grpc_sockets: settings.grpc_sockets.iter().map(|socket| socket.path.clone()).collect(),
            grpc_tls: self.grpc.tls_addrs().to_vec(),
            gossip: settings.pool.bind,
            rpc: settings.rpc.local_address,
        }
    }
}

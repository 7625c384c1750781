//! Probes: each runs a check once and returns its status and output. The error texts have the same form as
//! Consul's.

mod connect;
mod docker;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod grpc;
mod h2;
mod h2ping;
mod hindrance;
mod http;
mod os_service;
mod restriction;
mod result;
mod script;
mod target;
mod tcp;
mod text;
mod tls;
mod udp;

use std::ffi::OsString;

use tokio_util::sync::CancellationToken;

use super::{Definition, Kind, output};

pub use docker::Host as DockerHost;
pub use hindrance::observe;
pub use http::HttpProbe;
pub use restriction::restrict;
pub use result::ProbeResult;
pub use script::run_command;
pub use target::without_userinfo;
pub use tls::Trust;

/// Settings of this host that all probes share.
pub struct ProbeContext {
    pub trust: Trust,
    pub docker: DockerHost,
    pub systemctl: OsString,
}

impl ProbeContext {
    /// Returns the settings of this host.
    pub fn from_env() -> ProbeContext {
        ProbeContext {
            trust: Trust::default(),
            docker: DockerHost::from_env(std::env::var("DOCKER_HOST").ok().as_deref()),
            systemctl: "systemctl".into(),
        }
    }
}

impl Kind {
    /// Returns the host and the TCP port to which the check connects.
    pub fn tcp_target(&self) -> Option<(String, u16)> {
        let address = match self {
            Kind::Tcp { address, .. } | Kind::H2Ping { address, .. } => address,
            Kind::Grpc { target, .. } => target.split('/').next()?,
            Kind::Http { url, .. } => {
                let url = target::parse_url(url).ok()?;
                &format!("{}:{}", url.host_str()?, url.port_or_known_default()?)
            }
            _ => return None,
        };
        target::split(address, "tcp").ok().map(|(host, port)| (host.into(), port))
    }
}

/// Runs a check once and returns soon after its timeout at the latest. Returns `None` for TTL and alias
/// checks, which have no probe.
///
/// If `cancel` is cancelled, a running program is killed. If this future is dropped, the program continues.
pub async fn run_probe(
    definition: &Definition,
    context: &ProbeContext,
    output_bytes_max: usize,
    cancel: &CancellationToken,
) -> Option<ProbeResult> {
    let (limit, ProbeContext { trust, docker, systemctl }) = (definition.timeout, context);
    Some(match &definition.kind {
        Kind::Ttl(_) | Kind::Alias(_) => return None,
        Kind::Grpc { target, tls } => grpc::run_probe(target, tls.as_ref(), trust, limit).await,
        Kind::Http { url, method, header, body, follow_redirects, tls } => {
            let probe =
                http::HttpProbe { url, method, header, body, follow_redirects: *follow_redirects, tls };
            probe.run(definition.container_port, trust, limit, output_bytes_max).await
        }
        Kind::Tcp { address, tls } => tcp::run_probe(address, tls.as_ref(), trust, limit).await,
        Kind::Udp { address } => udp::run_probe(address, limit).await,
        Kind::Docker { container, args } => {
            docker::run_probe(container, args, docker, limit, output_bytes_max).await
        }
        Kind::Script { args } => script::run_probe(args, cancel, limit, output_bytes_max).await,
        Kind::H2Ping { address, tls } => h2ping::run_probe(address, tls.as_ref(), trust, limit).await,
        Kind::OsService { name } => os_service::run_probe(name, systemctl, cancel, limit).await,
    })
}

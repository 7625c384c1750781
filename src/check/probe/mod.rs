//! Probes: each runs a check once and returns its status and output. The error texts have the same form as
//! Consul's.

mod connect;
mod docker;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod grpc;
mod h2;
mod h2ping;
mod http;
mod os_service;
mod script;
mod target;
mod tcp;
mod tls;
mod udp;

use std::{ffi::OsString, time::Duration};

use tokio_util::sync::CancellationToken;

use super::{Definition, Kind, output};
use lictor_catalog::Status;

pub use docker::Host as DockerHost;
pub use http::HttpProbe;
pub use script::run_command;
pub use tls::Trust;

/// Result of one run of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    pub status: Status,
    pub output: String,
}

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
            probe.run(trust, limit, output_bytes_max).await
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

impl ProbeResult {
    fn passing(output: impl Into<String>) -> Self {
        ProbeResult { status: Status::Passing, output: output.into() }
    }

    fn critical(output: impl Into<String>) -> Self {
        ProbeResult { status: Status::Critical, output: output.into() }
    }
}

/// Formats a timeout for a message, such as `30s`.
fn display_timeout(timeout: Duration) -> String {
    lictor_catalog::syntax::format_duration(i64::try_from(timeout.as_nanos()).unwrap_or(i64::MAX))
}

/// Returns the innermost cause of an error, in Go's wording. The outer errors only repeat the request.
fn error_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    match innermost.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
        Some(std::io::ErrorKind::ConnectionRefused) => "connect: connection refused".into(),
        Some(std::io::ErrorKind::HostUnreachable) => "connect: no route to host".into(),
        Some(std::io::ErrorKind::NetworkUnreachable) => "connect: network is unreachable".into(),
        Some(std::io::ErrorKind::ConnectionReset) => "read: connection reset by peer".into(),
        _ => innermost.to_string(),
    }
}

fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_percent_codes_are_left_as_they_are() {
        for (sent, read) in [("a%20b%", "a b%"), ("%C3%A9", "é"), ("%zz%4", "%zz%4"), ("", "")] {
            assert_eq!(percent_decoded(sent), read);
        }
    }
}

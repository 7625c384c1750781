//! TCP probes: connect, and perform a TLS handshake if the check uses TLS.

use std::time::Duration;

use tokio::time::{error::Elapsed, timeout};

use super::{
    ProbeResult, connect, target,
    tls::{Protocol, Trust},
};
use crate::Tls;

pub async fn run_probe(address: &str, tls: Option<&Tls>, trust: &Trust, limit: Duration) -> ProbeResult {
    let on_timeout = |_: Elapsed| Err(format!("dial tcp {address}: i/o timeout"));
    match timeout(limit, connect(address, tls, trust, limit)).await.unwrap_or_else(on_timeout) {
        Ok(()) => ProbeResult::passing(format!("TCP connect {address}: Success")),
        Err(error) => ProbeResult::critical(error),
    }
}

async fn connect(address: &str, tls: Option<&Tls>, trust: &Trust, limit: Duration) -> Result<(), String> {
    let target = target::split(address, "tcp").map_err(|error| format!("dial tcp: {error}"))?;
    connect::open(target, tls, (trust, Protocol::Any), limit).await.map(drop)
}

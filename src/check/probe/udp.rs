//! UDP probes: send an empty datagram. Only a refusal is critical.
//!
//! No response counts as passing, because most services respond only to valid requests.

use std::{io, net::SocketAddr, time::Duration};

use tokio::time::timeout;

use super::{ProbeResult, connect, hindrance, target, text::error_cause};
use lictor_io::net::{Datagram, unspecified_address};

pub async fn run_probe(address: &str, limit: Duration) -> ProbeResult {
    let found = match target::split(address, "udp") {
        Ok((host, port)) => timeout(limit, connect::lookup(host, port)).await,
        Err(error) => return ProbeResult::critical(format!("dial udp: {error}")),
    };
    let addresses = match found {
        Ok(Ok(addresses)) => addresses,
        Ok(Err(error)) => return ProbeResult::critical(format!("dial udp: {error}")),
        Err(_) => return ProbeResult::critical(format!("dial udp {address}: i/o timeout")),
    };
    let mut last = String::new();
    for to in addresses {
        match timeout(limit, exchange(to)).await {
            Ok(Err(error)) => last = error,
            Ok(Ok(())) | Err(_) => return ProbeResult::passing(format!("UDP connect {address}: Success")),
        }
    }
    ProbeResult::critical(last)
}

async fn exchange(to: SocketAddr) -> Result<(), String> {
    let failed = |operation: &'static str| {
        move |error: io::Error| match error.kind() {
            io::ErrorKind::ConnectionRefused => {
                format!("{operation} udp {to}: {operation}: connection refused")
            }
            _ => format!("{operation} udp {to}: {}", error_cause(&error)),
        }
    };
    let socket = Datagram::connect(unspecified_address(to), to).await;
    let socket = socket.inspect_err(hindrance::note).map_err(failed("dial"))?;
    socket.send(&[]).await.inspect_err(hindrance::note).map_err(failed("write"))?;
    socket.recv(&mut [0; 1]).await.map_err(failed("read")).map(drop)
}

//! UDP probes: send an empty datagram. Only a refusal is critical.
//!
//! No response counts as passing, because most services respond only to valid requests.

use std::{io, net::SocketAddr, time::Duration};

use socket2::{Domain, Socket, Type};
use tokio::{net::UdpSocket, time::timeout};

use super::{ProbeResult, connect, error_cause, target};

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
    // The buffer of a new socket is empty, so sending does not block.
    let socket =
        Socket::new(Domain::for_address(to), Type::DGRAM.nonblocking(), None).map_err(failed("dial"))?;
    socket.connect(&to.into()).map_err(failed("dial"))?;
    socket.send(&[]).map_err(failed("write"))?;
    let socket = UdpSocket::from_std(socket.into()).map_err(failed("dial"))?;
    socket.recv(&mut [0; 1]).await.map_err(failed("read")).map(drop)
}

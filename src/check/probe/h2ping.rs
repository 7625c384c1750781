//! HTTP/2 ping probes: pass if the server responds to a ping frame.

use std::time::Duration;

use h2::Ping;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    ProbeResult,
    connect::{self, Stream},
    h2::{drive, handshake},
    target::split,
    tls::{Protocol, Trust},
};
use crate::Tls;

pub async fn run_probe(address: &str, tls: Option<&Tls>, trust: &Trust, limit: Duration) -> ProbeResult {
    let deadline = Instant::now() + limit;
    let connected = timeout(limit, open(address, tls, trust, limit)).await;
    let stream = match connected.unwrap_or_else(|_| Err("i/o timeout".into())) {
        Ok(stream) => stream,
        Err(error) => return ProbeResult::critical(format!("Failed to dial to {address}: {error}")),
    };
    let result = timeout_at(deadline, ping(stream)).await;
    match result.unwrap_or_else(|_| Err("context deadline exceeded".into())) {
        Ok(()) => ProbeResult::passing("HTTP2 ping was successful"),
        Err(error) => ProbeResult::critical(format!("HTTP2 ping failed: {error}")),
    }
}

async fn open(address: &str, tls: Option<&Tls>, trust: &Trust, limit: Duration) -> Result<Stream, String> {
    let target = split(address, "tcp").map_err(|error| format!("dial tcp: {error}"))?;
    connect::open(target, tls, (trust, Protocol::Http2), limit).await
}

async fn ping(stream: Stream) -> Result<(), String> {
    let (sender, mut connection) = handshake(stream).await?;
    let mut pings = connection.ping_pong().ok_or("HTTP/2 pings are in use")?;
    drive(connection, async {
        let pong = pings.ping(Ping::opaque()).await.map(drop);
        // The connection closes when its last sender is dropped.
        drop(sender);
        pong
    })
    .await
}

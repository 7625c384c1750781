//! Opens the connections of an RPC client in two steps, and follows a server's request to come back later.
//!
//! The first step costs the server nothing, so callers give it up early. They keep the second one, because a server whose host has
//! accepted the connection is alive, and a new handshake would only add to its load.

use std::{
    io,
    net::SocketAddr,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::{Instant, timeout};

use super::{
    connect::{ConnectError, Connector, Stream},
    redial::Redial,
};
use lictor_io::{mutex::lock, net};

pub struct Dialer {
    pub connector: Connector,
    redial: Mutex<Redial>,
}

/// Time limit for a handshake with a server whose host has accepted the connection. Requests go to other servers meanwhile.
pub const HANDSHAKE_WAIT: Duration = Duration::from_secs(20);

impl Dialer {
    pub fn new(connector: Connector) -> Dialer {
        Dialer { connector, redial: Mutex::default() }
    }

    pub fn redial(&self) -> MutexGuard<'_, Redial> {
        lock(&self.redial)
    }

    /// Opens the TCP connection. The caller sets the time limit.
    pub async fn open(&self, server: SocketAddr) -> Result<net::Stream, ConnectError> {
        if self.redial().is_postponed(server, Instant::now()) {
            return Err(ConnectError::Overloaded(server));
        }
        self.connector.open(server).await
    }

    pub async fn handshake(&self, stream: net::Stream, server: SocketAddr) -> Result<Stream, ConnectError> {
        let result = timeout(HANDSHAKE_WAIT, self.connector.handshake(stream, server))
            .await
            .map_err(io::Error::from)?;
        if let Err(ConnectError::Overloaded(_)) = result {
            self.redial().postpone(server, Instant::now(), fastrand::f64());
        }
        result
    }
}

//! Connections to the Raft port of other servers. They carry bytes that the `raft` module encodes, and are cheaper than
//! calls over HTTP/2.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    time::timeout,
};

use super::{
    connect::{ConnectError, Connector, Stream, removal, socket},
    frame::{self, CONTENT_BYTES_MAX, Frame},
    message::Pending,
    raft_connection::OPENING,
};
use lictor_io::mutex::lock;

/// Sends Raft's requests to other servers. Each server has one connection per [`Lane`]. It is opened for the first
/// request and again after it breaks.
pub struct Lanes {
    connector: Connector,
    connections: Mutex<HashMap<(SocketAddr, Lane), Arc<Connection>>>,
    /// The last reason why a server did not accept the connections of this one. Each is logged once.
    denials: Mutex<HashMap<(SocketAddr, Lane), String>>,
}

/// Separates requests by urgency, so that a heartbeat never waits for a large request to the same server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Heartbeats and elections.
    Control,
    /// Small log entries.
    Log,
    /// Snapshots and large log entries.
    Snapshot,
}

/// The connection of a lane. It is locked during a request.
type Connection = tokio::sync::Mutex<Link>;

#[derive(Default)]
struct Link {
    idle: Option<Stream>,
    /// The attempt to connect. It stays here if its request is cancelled, and the next request continues it. Elections
    /// have short time limits, and a TLS handshake needs several round trips.
    opening: Option<Pending<Result<Stream, LaneError>>>,
    /// Ends when the other server is removed.
    removal: Option<Pending<()>>,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LaneError {
    /// The host is reachable, but no process listens at the address. Nothing was sent.
    #[error("connection refused")]
    Refused,
    /// The host did not answer in time, or there is no route to it. Nothing was sent.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// TLS failed, or the server does not accept this one as a server. Nothing was done.
    #[error("{0}")]
    Denied(String),
    /// The request is larger than a server accepts. Nothing was sent.
    #[error("the request has {0} bytes; at most {CONTENT_BYTES_MAX} are allowed")]
    TooLarge(usize),
    /// The connection broke. The server may have handled the request.
    #[error("connection lost: {0}")]
    Broken(String),
    /// The server answered with this error.
    #[error("{0}")]
    Rejected(String),
}

/// Time limit for opening a connection. It allows for one lost packet, which is sent again after a second.
const DIAL_WAIT: Duration = Duration::from_secs(2);

impl Lanes {
    pub fn new(connector: Connector) -> Lanes {
        Lanes { connector, connections: Mutex::default(), denials: Mutex::default() }
    }

    /// Sends a request and returns the response. Requests to one server over one lane wait for each other. The caller
    /// sets the time limit: if it drops the future after the request was sent, the connection is closed, and the next
    /// request opens a new one.
    pub async fn call(&self, to: SocketAddr, lane: Lane, request: Bytes) -> Result<Bytes, LaneError> {
        if request.len() > CONTENT_BYTES_MAX {
            return Err(LaneError::TooLarge(request.len()));
        }
        let connection = lock(&self.connections).entry((to, lane)).or_default().clone();
        let mut connection = connection.lock().await;
        let response = self.call_over(&mut connection, to, request).await;
        self.log_denial((to, lane), response.as_ref().err());
        response
    }

    async fn call_over(&self, link: &mut Link, to: SocketAddr, request: Bytes) -> Result<Bytes, LaneError> {
        let is_removed = link.removal.take_if(|removal| removal.now_or_never().is_some()).is_some();
        let mut stream = match link.idle.take().filter(|stream| !is_removed && is_idle(stream)) {
            Some(stream) => stream,
            None => {
                let stream = self.open(link, to).await?;
                link.removal = Some(removal(self.connector.tls.as_ref(), &stream));
                stream
            }
        };
        // If this fails or is cancelled, the stream is dropped. Otherwise the next caller would read this response.
        let response = exchange(&mut stream, request).await?;
        link.idle = Some(stream);
        response.map_err(LaneError::Rejected)
    }

    /// Opens a connection, or continues an earlier attempt.
    async fn open(&self, link: &mut Link, to: SocketAddr) -> Result<Stream, LaneError> {
        loop {
            let was_interrupted = link.opening.is_some();
            let opening = link.opening.get_or_insert_with(|| Box::pin(dial(self.connector.clone(), to)));
            let opened = opening.await;
            link.opening = None;
            // An attempt that was interrupted for too long has failed, or the server has closed the connection.
            if !was_interrupted || opened.as_ref().is_ok_and(is_idle) {
                return opened;
            }
        }
    }

    /// Closes the connections to servers that are not in use any more. Requests that are being answered still finish.
    pub fn retain(&self, mut is_used: impl FnMut(SocketAddr) -> bool) {
        lock(&self.connections).retain(|(address, _), _| is_used(*address));
        lock(&self.denials).retain(|(address, _), _| is_used(*address));
    }

    /// Logs why a server does not accept the connections of this one, if the reason is new.
    fn log_denial(&self, lane: (SocketAddr, Lane), error: Option<&LaneError>) {
        let mut denials = lock(&self.denials);
        match error {
            None if !denials.is_empty() => drop(denials.remove(&lane)),
            Some(LaneError::Denied(reason)) if denials.get(&lane) != Some(reason) => {
                let is_known =
                    denials.iter().any(|((server, _), known)| *server == lane.0 && known == reason);
                denials.insert(lane, reason.clone());
                if is_known {
                    return;
                }
                tracing::error!(server = %lane.0, reason, "cannot exchange Raft messages with another server");
            }
            _ => {}
        }
    }
}

async fn dial(connector: Connector, to: SocketAddr) -> Result<Stream, LaneError> {
    let dial = async {
        let mut stream = connector.connect(to).await?;
        stream.write_all(&OPENING).await?;
        Ok(stream)
    };
    let timed_out = || Err(io::Error::from(io::ErrorKind::TimedOut).into());
    timeout(DIAL_WAIT, dial).await.unwrap_or_else(|_| timed_out()).map_err(|error| match error {
        ConnectError::Tls(reason) | ConnectError::Untrusted(reason) => LaneError::Denied(reason),
        ConnectError::Overloaded(_) => LaneError::Unreachable(error.to_string()),
        ConnectError::Tcp(error) => match error.kind() {
            io::ErrorKind::ConnectionRefused => LaneError::Refused,
            // The process has ended during the TLS handshake.
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof => {
                LaneError::Broken(error.to_string())
            }
            _ => LaneError::Unreachable(error.to_string()),
        },
    })
}

/// Returns the response, or the error text that the server sent instead.
async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: Bytes,
) -> Result<Result<Bytes, String>, LaneError> {
    let broken = |error: io::Error| LaneError::Broken(error.to_string());
    frame::write(stream, frame::REQUEST, request).await.map_err(broken)?;
    match frame::read(stream).await.map_err(broken)? {
        Some(Frame { kind: frame::RESPONSE, content }) => Ok(Ok(content)),
        Some(Frame { kind: frame::ERROR, content }) => {
            Ok(Err(String::from_utf8_lossy(&content).into_owned()))
        }
        Some(Frame { kind: frame::DENIED, content }) => {
            Err(LaneError::Denied(String::from_utf8_lossy(&content).into_owned()))
        }
        Some(Frame { kind, .. }) => {
            Err(LaneError::Broken(format!("received a frame of unknown kind {kind}")))
        }
        None => Err(LaneError::Broken("the server closed the connection".into())),
    }
}

/// Returns whether a connection without a request is still open. A server that stopped has closed it.
fn is_idle(stream: &Stream) -> bool {
    // The server sends nothing on an idle connection, except that TLS announces its end.
    socket(stream).is_silent()
}

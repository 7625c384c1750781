//! Connections over which servers send replicas of the catalog to client agents and to servers of other datacenters.

use std::{io, net::SocketAddr, sync::Arc};

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, timeout_at},
};
use tokio_stream::StreamExt;
use uuid::Uuid;

use super::{
    accept::Permission,
    call_error::CallError,
    connect::{ConnectError, Connector, Stream, socket},
    frame::{self, Frame, Opening},
    message::Handler,
    replica::{ReplicaPart, ReplicaRequest},
};
use lictor_catalog::msgpack;

/// The parts that a server sends to this agent. Dropping it closes the connection.
pub struct ReplicaStream {
    connection: Stream,
    /// Received bytes of the next parts.
    buffer: BytesMut,
    server: SocketAddr,
    /// See [`ReplicaPart::datacenter_id`].
    datacenter_id: Option<Uuid>,
}

pub const OPENING: Opening = *b"copy\x01";

impl ReplicaStream {
    /// Connects to a server, and waits until it accepts the request.
    pub(super) async fn open(
        connector: &Connector,
        server: SocketAddr,
        request: &ReplicaRequest,
    ) -> Result<ReplicaStream, CallError> {
        let connection = connector.connect(server).await.map_err(|error| not_connected(server, error))?;
        ReplicaStream::request(connection, server, request).await
    }

    /// Sends the request over a new connection, and waits until the server accepts it.
    pub(super) async fn request(
        mut connection: Stream,
        server: SocketAddr,
        request: &ReplicaRequest,
    ) -> Result<ReplicaStream, CallError> {
        let send = async {
            socket(&connection).probe_soon()?;
            connection.write_all(&OPENING).await?;
            frame::write(&mut connection, frame::REQUEST, encode(request)?).await
        };
        send.await.map_err(|error| not_connected(server, error.into()))?;
        let mut stream = ReplicaStream { connection, buffer: BytesMut::new(), server, datacenter_id: None };
        // The first part has no rows.
        stream.datacenter_id = stream.next().await?.datacenter_id;
        socket(&stream.connection)
            .close_if_peer_dies()
            .map_err(|error| not_connected(server, error.into()))?;
        Ok(stream)
    }

    /// Returns the address of the server.
    pub fn server(&self) -> SocketAddr {
        self.server
    }

    /// Returns the ID of the server's own datacenter. `None` if it has sent none.
    pub fn datacenter_id(&self) -> Option<Uuid> {
        self.datacenter_id
    }

    /// Waits until the next part begins to arrive. This may be cancelled.
    ///
    /// # Errors
    /// If the connection has ended.
    pub async fn ready(&mut self) -> Result<(), CallError> {
        match frame::read_header(&mut self.connection, &mut self.buffer).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(closed()),
            Err(error) => Err(broken(error)),
        }
    }

    /// Waits for the next part. If this is cancelled, the stream cannot be used any more.
    ///
    /// # Errors
    /// If the connection has ended, or the part cannot be decoded.
    pub async fn next(&mut self) -> Result<ReplicaPart, CallError> {
        match frame::read_next(&mut self.connection, &mut self.buffer).await.map_err(broken)? {
            Some(Frame { kind: frame::RESPONSE, content }) => {
                let part: ReplicaPart = msgpack::decode(&content).map_err(CallError::Refused)?;
                if part.refusal.is_empty() { Ok(part) } else { Err(CallError::Forbidden(part.refusal)) }
            }
            Some(Frame { kind: frame::DENIED, content }) => {
                Err(CallError::Denied(String::from_utf8_lossy(&content).into_owned()))
            }
            Some(Frame { kind: frame::FORBIDDEN, content }) => {
                Err(CallError::Forbidden(String::from_utf8_lossy(&content).into_owned()))
            }
            Some(Frame { content, .. }) => {
                Err(CallError::Refused(String::from_utf8_lossy(&content).into_owned()))
            }
            None => Err(closed()),
        }
    }
}

/// Sends a replica and its changes until the connection is closed, or this server stops. The request must arrive before
/// `deadline`. Only servers may request that this server prepares a replica of another datacenter.
///
/// # Errors
/// Returns why the connection ended, unless the other agent has closed it.
pub async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    handler: Arc<dyn Handler>,
    permission: &Permission,
    deadline: Instant,
) -> io::Result<()> {
    timeout_at(deadline, frame::read_opening(&mut stream, OPENING)).await??;
    let Some(request) = timeout_at(deadline, frame::read(&mut stream)).await?? else { return Ok(()) };
    let request: ReplicaRequest = msgpack::decode(&request.content).map_err(io::Error::other)?;
    if let Err(reason) = permission.check(request.is_preparation) {
        return frame::write(&mut stream, frame::DENIED, reason.to_string().into()).await;
    }
    let datacenter_id = handler.identity().map(|identity| identity.datacenter_id);
    let is_other = request.known.zip(datacenter_id).is_some_and(|((known, _), own)| known != own);
    let parts = match handler.replica(request) {
        Ok(parts) => parts,
        // The client needs the first part, to tell a datacenter that has lost its tokens from a deleted token.
        Err(failure) if is_other && failure.kind().is_forbidden() => {
            Box::pin(tokio_stream::once(ReplicaPart {
                refusal: failure.to_string(),
                ..ReplicaPart::default()
            }))
        }
        Err(failure) => {
            let kind = if failure.kind().is_forbidden() { frame::FORBIDDEN } else { frame::ERROR };
            return frame::write(&mut stream, kind, failure.to_string().into()).await;
        }
    };
    let mut parts = tokio_stream::once(ReplicaPart { datacenter_id, ..ReplicaPart::default() }).chain(parts);
    loop {
        let part = tokio::select! {
            biased;
            part = parts.next() => part,
            // The other agent sends nothing after its request, so it has closed the connection.
            _ = stream.read_u8() => None,
        };
        let Some(part) = part else { return Ok(()) };
        frame::write(&mut stream, frame::RESPONSE, encode(&part)?).await?;
    }
}

pub(super) fn not_connected(server: SocketAddr, error: ConnectError) -> CallError {
    match error {
        ConnectError::Tls(reason) | ConnectError::Untrusted(reason) => CallError::Denied(reason),
        ConnectError::Overloaded(_) => CallError::Broken(error.to_string()),
        ConnectError::Tcp(error) => CallError::Broken(format!("{server}: {error}")),
    }
}

/// A server that has nothing to send closes the connection without the last message of TLS.
fn broken(error: io::Error) -> CallError {
    if error.kind() == io::ErrorKind::UnexpectedEof { closed() } else { CallError::Broken(error.to_string()) }
}

fn closed() -> CallError {
    CallError::Broken("the server has closed the connection".into())
}

fn encode(message: &impl Serialize) -> io::Result<Bytes> {
    msgpack::encode(message).map(Bytes::from).map_err(io::Error::other)
}

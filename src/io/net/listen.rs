//! Binds listeners, and accepts their connections.

use std::{io, net::SocketAddr, time::Duration};

use socket2::{Domain, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::task::SpawnBoxed;

/// A listener of [`serve`].
pub trait Accept: Send + Sync {
    /// An accepted connection with the address of its client.
    type Connection: Send;

    fn accept(&self) -> impl Future<Output = io::Result<Self::Connection>> + Send;
}

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 1024;
/// Pause after a failed accept. Without it, a persistent error such as a lack of file descriptors would use a whole
/// core.
const ERROR_PAUSE: Duration = Duration::from_millis(20);

/// Binds a TCP socket. With `only_v6`, an IPv6 socket does not accept IPv4 connections.
///
/// # Errors
/// Fails if the address is in use or not available on this host.
pub fn bind(address: SocketAddr, only_v6: bool) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    socket.set_reuse_address(true)?; // otherwise old connections would block the port for a minute after a restart
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Accepts connections until `stop` is cancelled, and returns when their tasks have ended. `handle` returns the task
/// for a connection, or `None` to close it at once.
pub async fn serve<L: Accept, T: Future<Output = ()> + Send + 'static>(
    listener: L,
    stop: &CancellationToken,
    mut handle: impl FnMut(L::Connection) -> Option<T>,
) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            Some(ended) = connections.join_next() => {
                // A panic ends only the connection on which it occurred.
                if let Err(error) = ended {
                    tracing::error!(%error, "the handler of a connection panicked, and the connection was closed");
                }
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(connection) => {
                if let Some(task) = handle(connection) {
                    connections.spawn_boxed(task);
                }
            }
            Err(_) => sleep(ERROR_PAUSE).await,
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

impl Accept for TcpListener {
    type Connection = (TcpStream, SocketAddr);

    async fn accept(&self) -> io::Result<Self::Connection> {
        TcpListener::accept(self).await
    }
}

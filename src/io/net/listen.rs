//! Binds listeners, and accepts their connections.

use std::{io, net::SocketAddr, time::Duration};

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::{descriptors::AcceptErrors, stream::Stream};
use crate::{clock, task::SpawnBoxed};

/// A listener of [`serve`].
pub trait Accept: Send + Sync {
    /// An accepted connection with the address of its client.
    type Connection: Send;

    fn accept(&self) -> impl Future<Output = io::Result<Self::Connection>> + Send;
}

/// A TCP listener, of the system or of a simulation.
pub struct Listener(Kind<TcpListener>);

/// A TCP listener that belongs to no async runtime yet.
pub struct BoundListener(Kind<std::net::TcpListener>);

enum Kind<T> {
    System(T),
    #[cfg(feature = "sim")]
    Simulated(Box<dyn crate::sim::Listener>),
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
    listen(address, only_v6, |socket| socket.bind(&address.into()))
}

impl BoundListener {
    /// Works like [`bind`].
    pub fn bind(address: SocketAddr, only_v6: bool) -> io::Result<BoundListener> {
        if_simulated!(|world| Ok(BoundListener(Kind::Simulated(world.listen(address)?))));
        bind(address, only_v6).map(BoundListener::from)
    }

    /// Binds a listener that serves clients. If this host does not have the address yet, it logs a warning, and the
    /// listener works as soon as an interface gets the address.
    pub fn for_clients(address: SocketAddr, only_v6: bool) -> io::Result<BoundListener> {
        if_simulated!(|_world| BoundListener::bind(address, only_v6));
        let bind = |socket: &Socket| {
            if !bind_even_if_absent(socket, address)? {
                let ip = address.ip();
                tracing::warn!(
                    "No interface of this machine has the address {ip}; the listener on {address} works as soon as one has it"
                );
            }
            Ok(())
        };
        listen(address, only_v6, bind).map(BoundListener::from)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        of_either!(&self.0, listener => listener.local_addr())
    }

    /// Returns the socket of the system. `None` in a simulation.
    pub fn into_system(self) -> Option<std::net::TcpListener> {
        match self.0 {
            Kind::System(listener) => Some(listener),
            #[cfg(feature = "sim")]
            Kind::Simulated(_) => None,
        }
    }

    /// Makes accepted connections check at this interval whether an idle client is alive.
    pub fn set_keepalive(&self, interval: Duration) -> io::Result<()> {
        let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
        match &self.0 {
            Kind::System(listener) => SockRef::from(listener).set_tcp_keepalive(&keepalive),
            #[cfg(feature = "sim")]
            Kind::Simulated(_) => Ok(()),
        }
    }

    /// Registers the socket with the runtime of the caller.
    pub fn start(self) -> io::Result<Listener> {
        Ok(Listener(match self.0 {
            Kind::System(listener) => {
                listener.set_nonblocking(true)?; // inherited sockets may be blocking
                Kind::System(TcpListener::from_std(listener)?)
            }
            #[cfg(feature = "sim")]
            Kind::Simulated(listener) => Kind::Simulated(listener),
        }))
    }
}

impl From<std::net::TcpListener> for BoundListener {
    fn from(listener: std::net::TcpListener) -> BoundListener {
        BoundListener(Kind::System(listener))
    }
}

impl Accept for Listener {
    type Connection = (Stream, SocketAddr);

    async fn accept(&self) -> io::Result<Self::Connection> {
        match &self.0 {
            Kind::System(listener) => listener.accept().await.map(|(stream, from)| (stream.into(), from)),
            #[cfg(feature = "sim")]
            Kind::Simulated(listener) => {
                let (stream, from) = std::future::poll_fn(|cx| listener.poll_accept(cx)).await?;
                Ok((Stream(super::stream::Kind::Simulated(stream)), from))
            }
        }
    }
}

/// Binds a socket, on Linux also to an address that no interface has yet. Returns whether one has it.
///
/// # Errors
/// Fails if the address is in use.
pub fn bind_even_if_absent(socket: &Socket, address: SocketAddr) -> io::Result<bool> {
    match socket.bind(&address.into()) {
        #[cfg(target_os = "linux")]
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            // This option applies to both address families.
            socket.set_freebind_v4(true).map_err(|_| error)?;
            socket.bind(&address.into()).map(|()| false)
        }
        bound => bound.map(|()| true),
    }
}

fn listen(
    address: SocketAddr,
    only_v6: bool,
    bind: impl FnOnce(&Socket) -> io::Result<()>,
) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    socket.set_reuse_address(true)?; // otherwise old connections would block the port for a minute after a restart
    socket.set_nonblocking(true)?;
    bind(&socket)?;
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
    let mut errors = AcceptErrors::default();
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
            Err(error) => {
                errors.record(&error, clock::now());
                sleep(ERROR_PAUSE).await;
            }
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

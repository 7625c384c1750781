//! Listeners and connections of the proxy, over TCP or Unix sockets.

use std::{
    fmt,
    fs::{self, Permissions},
    future::poll_fn,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::{
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    runtime::Handle,
    time::sleep,
};

use super::awaited::Awaited;
use crate::failure::Failure;
use lictor_io::{
    net::{
        self, reason,
        relay::{Stream, reset_on_close},
    },
    pace::{STEADY, wait_until},
};

#[derive(Clone, Debug, PartialEq)]
pub enum Address {
    /// A host and a port. A listener without a host accepts connections at all addresses.
    Tcp(String, u16),
    /// The address in a registration. If this host does not have it, a listener accepts connections at all addresses.
    Advertised(SocketAddr),
    /// A path, and the mode that a listener gives it.
    Unix(PathBuf, Option<u32>),
}

pub enum Acceptor {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// What happens if an address cannot be bound.
#[derive(Clone, Copy)]
pub enum OnFailure {
    Exit,
    /// The proxy already carries traffic, so it continues.
    Retry,
}

/// Maximum number of connections that wait at a Unix socket.
const BACKLOG: i32 = 1024;
/// Pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// Time without data after which probes check whether the other host is alive, and the time between these probes.
const PROBE_TIMES: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(10));

impl Address {
    /// Returns a TCP address whose default host is the loopback address.
    pub fn local(host: &str, port: u16) -> Address {
        Address::Tcp(if host.is_empty() { "127.0.0.1" } else { host }.into(), port)
    }

    pub async fn connect(&self) -> io::Result<Stream> {
        match self {
            Address::Tcp(host, port) => net::connect_to_host(host, *port).await.map(prepare),
            Address::Advertised(address) => TcpStream::connect(address).await.map(prepare),
            Address::Unix(path, _) => Ok(Box::new(UnixStream::connect(path).await?)),
        }
    }

    /// Binds a listener.
    ///
    /// # Errors
    /// If that fails with [`OnFailure::Exit`].
    pub async fn bind(&self, on_failure: OnFailure) -> Result<Acceptor, Failure> {
        let mut is_logged = false;
        let _awaited = Awaited::new(&format!("the address {self}"));
        let retries = matches!(on_failure, OnFailure::Retry);
        let mut describe = |error| {
            let text = format!("Cannot listen at {self}: {}", reason(&error));
            if retries && !std::mem::replace(&mut is_logged, true) {
                tracing::error!("{text}; retrying");
            }
            Failure::new(text)
        };
        let time_limit = if retries { Duration::MAX } else { Duration::ZERO };
        wait_until(time_limit, STEADY, async || self.try_bind().await.map_err(&mut describe)).await
    }

    async fn try_bind(&self) -> io::Result<Acceptor> {
        let bind = |ip: IpAddr, port| net::bind((ip, port).into(), false);
        // A host may have no IPv6.
        let bind_all = |port| {
            bind(Ipv6Addr::UNSPECIFIED.into(), port).or_else(|_| bind(Ipv4Addr::UNSPECIFIED.into(), port))
        };
        let listener = match self {
            Address::Tcp(host, port) if host.is_empty() => bind_all(*port),
            Address::Tcp(host, port) => {
                let found = net::lookup(host, *port).await?;
                bind(found.first().ok_or(io::ErrorKind::AddrNotAvailable)?.ip(), *port)
            }
            Address::Advertised(address) => match bind(address.ip(), address.port()) {
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => bind_all(address.port()),
                bound => bound,
            },
            Address::Unix(path, mode) => return bind_path(path, *mode).map(Acceptor::Unix),
        };
        TcpListener::from_std(listener?).map(Acceptor::Tcp)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(host, port) if host.contains(':') => write!(f, "[{host}]:{port}"),
            Address::Tcp(host, port) => write!(f, "{host}:{port}"),
            Address::Advertised(address) => address.fmt(f),
            Address::Unix(path, _) => path.display().fmt(f),
        }
    }
}

impl Acceptor {
    /// Returns the next connection, which belongs to the runtime of `workers`, and the address of its client.
    pub async fn accept(&self, workers: &Handle) -> (Stream, Option<IpAddr>) {
        loop {
            let accepted = poll_fn(|context| {
                let _runtime = workers.enter();
                match self {
                    Acceptor::Tcp(listener) => listener
                        .poll_accept(context)
                        .map_ok(|(stream, client)| (prepare(stream), Some(client.ip().to_canonical()))),
                    Acceptor::Unix(listener) => {
                        listener.poll_accept(context).map_ok(|(stream, _)| (Box::new(stream) as Stream, None))
                    }
                }
            });
            match accepted.await {
                Ok(accepted) => return accepted,
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

fn prepare(stream: TcpStream) -> Stream {
    let keepalive = TcpKeepalive::new().with_time(PROBE_TIMES.0).with_interval(PROBE_TIMES.1);
    // These fail only if the connection has already ended.
    let _ignored = (stream.set_nodelay(true), SockRef::from(&stream).set_tcp_keepalive(&keepalive));
    let stream: Stream = Box::new(stream);
    reset_on_close(&stream, true);
    stream
}

/// Binds a Unix socket. It replaces one at which no program listens, and has its mode before it accepts connections.
fn bind_path(path: &Path, mode: Option<u32>) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    if let Some(mode) = mode {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    socket.set_nonblocking(true)?;
    socket.listen(BACKLOG)?;
    UnixListener::from_std(socket.into())
}

//! TCP sockets of all servers: binding, accepting connections, limits per client address, connections to other agents,
//! and host names.

mod client_limit;
pub mod http1;
pub mod http2;
mod listen;
mod lookup;
pub mod percent;
pub mod tls;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpSocket, TcpStream},
};

pub use client_limit::{ClientLimiter, ClientLimits, LimitReached, Permit};
pub use listen::{Accept, bind, bind_even_if_absent, bind_for_clients, serve};
#[cfg(any(test, feature = "fuzz"))]
pub use lookup::fuzz;
pub use lookup::{connect_to_host, lookup, lookup_blocking, name_servers};

/// A connection of any kind. Protocols are compiled for each type of stream, so they should get only this one.
pub type AnyStream = Box<dyn ReadWrite>;

pub trait ReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ReadWrite for T {}

/// A connection is closed if sent data is not acknowledged in this time.
const ACKNOWLEDGE_WAIT: Duration = Duration::from_secs(2);
/// Time without data after which a probe checks whether the other host is alive.
const PROBE_AFTER: Duration = Duration::from_secs(10);

/// Connects to another agent from the local address `from`, because other agents may filter by it. If `from` is
/// unspecified or of the other address family, the system chooses an address.
pub async fn connect(from: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if !from.is_unspecified() && from.is_ipv4() == to.is_ipv4() {
        socket.bind((from, 0).into())?;
    }
    let stream = socket.connect(to).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Returns the unspecified address of an IP family. A socket that is bound to it can send to all addresses of the family.
pub fn unspecified_address(family_of: SocketAddr) -> SocketAddr {
    match family_of {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Returns the address at which this host reaches a listener. A listener on all interfaces is reached over loopback.
pub fn reachable_address(listener: SocketAddr) -> SocketAddr {
    let ip = match listener.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listener.port())
}

/// Makes the system close a connection if sent data is not acknowledged for this time. This also happens if the other
/// program reads nothing.
pub fn close_if_peer_stalls(stream: &TcpStream, wait: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        SockRef::from(stream).set_tcp_user_timeout(Some(wait))
    }
    #[cfg(not(target_os = "linux"))]
    {
        SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(wait))
    }
}

/// Returns the message of an I/O error in lower case and without its number, such as `connection refused`.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map_or(String::new(), |first| first.to_lowercase().chain(letters).collect())
}

/// Makes the system close a connection soon after the other host has died or become unreachable: after two seconds if
/// data is being sent, otherwise after about twelve.
pub fn close_if_peer_dies(stream: &TcpStream) -> io::Result<()> {
    close_if_peer_stalls(stream, ACKNOWLEDGE_WAIT)?;
    let keepalive = TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(ACKNOWLEDGE_WAIT);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

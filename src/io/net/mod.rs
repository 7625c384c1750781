//! Sockets: binding, accepting connections, limits per client address, connections to other agents, and host names.

#![expect(clippy::disallowed_methods, reason = "only this module creates sockets of the system")]

mod client_limit;
mod datagram;
mod descriptors;
pub mod http1;
pub mod http2;
mod listen;
pub mod listeners;
mod lookup;
mod own_address;
pub mod percent;
pub mod relay;
pub mod socket_table;
mod stream;
pub mod tls;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use tokio::io::{AsyncRead, AsyncWrite};

pub use client_limit::{ClientLimiter, ClientLimits, LimitReached, Permit};
pub use datagram::{BoundDatagram, Datagram};
pub use descriptors::{AcceptErrors, descriptors_max, has_free_descriptor};
pub use listen::{Accept, BoundListener, Listener, bind, bind_even_if_absent, serve};
#[cfg(any(test, debug_assertions))]
pub use lookup::fuzz;
pub use lookup::{DNS_PORT, connect_to_host, hosts_lines, lookup, lookup_blocking, name_servers};
pub use own_address::{
    DUMMY_ADDRESS, InterfaceKind, OwnAddress, has_address, is_link_local, is_private, own_addresses,
    source_for,
};
pub use stream::{Stream, close_if_peer_dies, close_if_peer_stalls, connect};

/// A connection of any kind. Protocols are compiled for each type of stream, so they should get only this one.
pub type AnyStream = Box<dyn ReadWrite>;

pub trait ReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ReadWrite for T {}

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

/// Returns the message of an I/O error in lower case and without its number, such as `connection refused`.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map_or(String::new(), |first| first.to_lowercase().chain(letters).collect())
}

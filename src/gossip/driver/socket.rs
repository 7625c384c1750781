//! The sockets of a pool: UDP and TCP at the same address and port.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use lictor_io::net::{BoundDatagram, BoundListener, Datagram, Listener};
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, Socket, Type};

pub struct Sockets {
    pub udp: Datagram,
    pub tcp: Listener,
    pub local: SocketAddr,
}

/// Error returned if the address cannot be used, for example because another process has it.
#[derive(Debug, thiserror::Error)]
#[error("gossip cannot listen at {address}: {error}")]
pub struct BindError {
    pub address: SocketAddr,
    pub error: io::Error,
}

/// Size of the UDP receive buffer in bytes. It holds the packets that arrive when a whole datacenter joins at
/// once.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Number of attempts if the system chooses the port, because a free TCP port may be in use for UDP.
const PORTS_TRIED: usize = 16;

impl Sockets {
    /// Binds both sockets, TCP first. If two agents have the same address, the second one fails there.
    ///
    /// # Errors
    /// If the address cannot be used.
    pub fn bind(address: SocketAddr) -> Result<Sockets, BindError> {
        let mut outcome = Sockets::try_bind(address);
        for _ in 1..PORTS_TRIED {
            if address.port() != 0 || outcome.is_ok() {
                break;
            }
            outcome = Sockets::try_bind(address);
        }
        outcome.map_err(|error| BindError { address, error })
    }

    fn try_bind(address: SocketAddr) -> io::Result<Sockets> {
        let tcp = BoundListener::bind(address, false)?;
        let local = tcp.local_addr()?;
        let udp = BoundDatagram::new(local, || bind_udp(local))?.start()?;
        Ok(Sockets { udp, tcp: tcp.start()?, local })
    }
}

#[expect(clippy::disallowed_methods, reason = "`BoundDatagram` calls this only outside of a simulation")]
fn bind_udp(local: SocketAddr) -> io::Result<Socket> {
    let udp =
        Socket::new(Domain::for_address(local), Type::DGRAM.nonblocking().cloexec(), Some(Protocol::UDP))?;
    udp.bind(&local.into())?;
    // Only privileged processes may exceed the system's limit. Others get the largest buffer that it allows.
    if setsockopt(&udp, sockopt::RcvBufForce, &RECEIVE_BUFFER).is_err() {
        udp.set_recv_buffer_size(RECEIVE_BUFFER)?;
    }
    Ok(udp)
}

/// Converts an address for a socket that is bound to `local`: an IPv6 socket needs IPv4-mapped addresses.
pub fn reachable(local: SocketAddr, to: SocketAddr) -> SocketAddr {
    match (local.ip(), to.ip()) {
        (IpAddr::V6(_), IpAddr::V4(ip)) => SocketAddr::new(ip.to_ipv6_mapped().into(), to.port()),
        _ => to,
    }
}

/// Converts an IPv4-mapped address to IPv4.
pub fn canonical(from: SocketAddr) -> SocketAddr {
    SocketAddr::new(from.ip().to_canonical(), from.port())
}

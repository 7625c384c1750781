//! UDP sockets, of the system or of a simulation.

use std::{future::poll_fn, io, net::SocketAddr};

use socket2::Socket;
use tokio::net::UdpSocket;

/// A UDP socket. The methods work like those of tokio's socket.
pub struct Datagram(Kind<UdpSocket>);

/// A UDP socket that belongs to no async runtime yet.
pub struct BoundDatagram(Kind<Socket>);

enum Kind<T> {
    System(T),
    #[cfg(feature = "sim")]
    Simulated(Box<dyn crate::sim::Datagram>),
}

impl BoundDatagram {
    /// Returns the socket that `bind` binds to `address` with its own options. A simulation does not call `bind`.
    #[cfg_attr(
        not(feature = "sim"),
        expect(unused_variables, reason = "only a simulation needs the address")
    )]
    pub fn new(address: SocketAddr, bind: impl FnOnce() -> io::Result<Socket>) -> io::Result<BoundDatagram> {
        if_simulated!(|world| Ok(BoundDatagram(Kind::Simulated(world.bind(address)?))));
        bind().map(BoundDatagram::from)
    }

    /// Registers the socket with the runtime of the caller. It must not be blocking.
    pub fn start(self) -> io::Result<Datagram> {
        Ok(Datagram(match self.0 {
            Kind::System(socket) => Kind::System(UdpSocket::from_std(socket.into())?),
            #[cfg(feature = "sim")]
            Kind::Simulated(socket) => Kind::Simulated(socket),
        }))
    }
}

impl From<Socket> for BoundDatagram {
    fn from(socket: Socket) -> BoundDatagram {
        BoundDatagram(Kind::System(socket))
    }
}

impl Datagram {
    pub fn bind(address: SocketAddr) -> io::Result<Datagram> {
        let bind = || {
            let socket = std::net::UdpSocket::bind(address)?;
            socket.set_nonblocking(true)?;
            Ok(socket.into())
        };
        BoundDatagram::new(address, bind)?.start()
    }

    /// Binds a socket that exchanges packets only with `to`.
    pub async fn connect(from: SocketAddr, to: SocketAddr) -> io::Result<Datagram> {
        let socket = Datagram::bind(from)?;
        match &socket.0 {
            Kind::System(socket) => socket.connect(to).await?,
            #[cfg(feature = "sim")]
            Kind::Simulated(socket) => socket.connect(to),
        }
        Ok(socket)
    }

    /// Returns the socket of the system, for calls that this type lacks. `None` in a simulation.
    #[inline]
    pub fn system(&self) -> Option<&UdpSocket> {
        match &self.0 {
            Kind::System(socket) => Some(socket),
            #[cfg(feature = "sim")]
            Kind::Simulated(_) => None,
        }
    }

    pub async fn send(&self, packet: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Kind::System(socket) => socket.send(packet).await,
            #[cfg(feature = "sim")]
            Kind::Simulated(socket) => socket.try_send_to(packet, socket.peer_addr()?),
        }
    }

    pub async fn send_to(&self, packet: &[u8], to: SocketAddr) -> io::Result<usize> {
        match &self.0 {
            Kind::System(socket) => socket.send_to(packet, to).await,
            #[cfg(feature = "sim")]
            Kind::Simulated(socket) => socket.try_send_to(packet, to),
        }
    }

    pub async fn recv(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Kind::System(socket) => socket.recv(buffer).await,
            #[cfg(feature = "sim")]
            Kind::Simulated(_) => self.recv_from(buffer).await.map(|(length, _)| length),
        }
    }

    pub async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        match &self.0 {
            Kind::System(socket) => socket.recv_from(buffer).await,
            #[cfg(feature = "sim")]
            Kind::Simulated(socket) => self.readable().await.and_then(|()| socket.try_recv_from(buffer)),
        }
    }

    /// Waits until a packet may have arrived. Only one task may wait at a time.
    pub async fn readable(&self) -> io::Result<()> {
        poll_fn(|cx| of_either!(&self.0, socket => socket.poll_recv_ready(cx))).await
    }

    pub fn try_send_to(&self, packet: &[u8], to: SocketAddr) -> io::Result<usize> {
        of_either!(&self.0, socket => socket.try_send_to(packet, to))
    }

    pub fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        of_either!(&self.0, socket => socket.try_recv_from(buffer))
    }
}

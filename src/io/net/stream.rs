//! TCP connections, of the system or of a simulation.

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::AsFd,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready},
    net::{TcpSocket, TcpStream},
};

use super::socket_table::{Peer, find_peer};
use crate::threads::Executor;

/// A TCP connection.
pub struct Stream(pub(super) Kind);

pub(super) enum Kind {
    System(TcpStream),
    #[cfg(feature = "sim")]
    Simulated(Box<dyn crate::sim::Stream>),
}

/// A connection is closed if sent data is not acknowledged in this time.
const ACKNOWLEDGE_WAIT: Duration = Duration::from_secs(2);
/// Time without data after which a probe checks whether the other host is alive.
const PROBE_AFTER: Duration = Duration::from_secs(10);
/// Maximum size of a small segment. With its headers, it is below the smallest MTU of IPv6.
const SMALL_SEGMENT_BYTES: u32 = 1024;

impl Stream {
    /// Connects from an address that the system chooses. Small writes are sent at once.
    pub async fn connect(to: SocketAddr) -> io::Result<Stream> {
        Stream::connect_from(Ipv4Addr::UNSPECIFIED.into(), to).await
    }

    /// Works like [`connect`].
    pub async fn connect_from(from: IpAddr, to: SocketAddr) -> io::Result<Stream> {
        if_simulated!(|world| Ok(Stream(Kind::Simulated(world.connect(from, to).await?))));
        connect(from, to).await.map(Stream::from)
    }

    /// Works like [`Stream::connect_from`], but both sides send only small packets. They also pass a tunnel that drops
    /// larger ones without notice.
    pub async fn connect_with_small_packets(from: IpAddr, to: SocketAddr) -> io::Result<Stream> {
        if_simulated!(|world| {
            let stream = world.connect(from, to).await?;
            stream.set_segment_limit(SMALL_SEGMENT_BYTES);
            Ok(Stream(Kind::Simulated(stream)))
        });
        let socket = socket_for(from, to)?;
        SockRef::from(&socket).set_tcp_mss(SMALL_SEGMENT_BYTES)?;
        connect_socket(socket, to).await.map(Stream::from)
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        of_either!(&self.0, stream => stream.peer_addr())
    }

    /// Returns who has the other end. A simulated host has no users, so each peer there counts as another host.
    pub fn peer(&self) -> io::Result<Peer> {
        match &self.0 {
            Kind::System(stream) => Ok(find_peer(stream.local_addr()?, stream.peer_addr()?)),
            #[cfg(feature = "sim")]
            Kind::Simulated(_) => Ok(Peer::OtherHost),
        }
    }

    /// Waits for data, and copies it without removing it.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        poll_fn(|cx| of_either!(&self.0, stream => stream.poll_peek(cx, &mut buffer))).await
    }

    /// Returns whether the other end is known to send nothing more. What it has sent may still be unread.
    pub fn has_peer_closed(&self) -> bool {
        match &self.0 {
            Kind::System(stream) => {
                let readiness = stream.ready(Interest::READABLE).now_or_never();
                readiness.is_some_and(|result| result.is_ok_and(Ready::is_read_closed))
            }
            #[cfg(feature = "sim")]
            Kind::Simulated(stream) => stream.has_peer_closed(),
        }
    }

    /// Returns whether the connection is open and has nothing to read. Otherwise it may have consumed a byte.
    pub fn is_silent(&self) -> bool {
        match &self.0 {
            Kind::System(stream) => {
                stream.try_read(&mut [0]).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock)
            }
            #[cfg(feature = "sim")]
            Kind::Simulated(_) => self.peek(&mut [0]).now_or_never().is_none(),
        }
    }

    /// Sends small writes at once.
    pub fn set_nodelay(&self) -> io::Result<()> {
        match &self.0 {
            Kind::System(stream) => stream.set_nodelay(true),
            #[cfg(feature = "sim")]
            Kind::Simulated(_) => Ok(()),
        }
    }

    /// Works like [`close_if_peer_stalls`].
    pub fn close_if_peer_stalls(&self, wait: Duration) -> io::Result<()> {
        match &self.0 {
            Kind::System(stream) => close_if_peer_stalls(stream, wait),
            #[cfg(feature = "sim")]
            Kind::Simulated(stream) => {
                stream.set_stall_limit(wait);
                Ok(())
            }
        }
    }

    /// Works like [`close_if_peer_dies`].
    pub fn close_if_peer_dies(&self) -> io::Result<()> {
        match &self.0 {
            Kind::System(stream) => close_if_peer_dies(stream),
            #[cfg(feature = "sim")]
            Kind::Simulated(stream) => {
                stream.set_probe_time(PROBE_AFTER);
                self.close_if_peer_stalls(ACKNOWLEDGE_WAIT)
            }
        }
    }

    /// Probes a silent peer after a second, until [`Stream::close_if_peer_dies`] is called again. A caller that waits for a slow
    /// program then notices quickly if its host is gone.
    pub fn probe_soon(&self) -> io::Result<()> {
        let time = Duration::from_secs(1);
        match &self.0 {
            Kind::System(stream) => {
                SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(time))
            }
            #[cfg(feature = "sim")]
            Kind::Simulated(stream) => {
                stream.set_probe_time(time);
                Ok(())
            }
        }
    }

    /// Lets the threads of an executor wait for this connection, instead of the calling one.
    ///
    /// # Errors
    /// If the process has too many open files, or the executor has stopped.
    pub fn move_to(&mut self, executor: &Executor) -> io::Result<()> {
        match &mut self.0 {
            Kind::System(stream) if !executor.is_current() => {
                // TLS does not give up its socket, so it gets a duplicate.
                let duplicate = stream.as_fd().try_clone_to_owned()?;
                *stream = executor.enter(|| TcpStream::from_std(duplicate.into()))?;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Stream {
        Stream(Kind::System(stream))
    }
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        of_either!(&mut self.0, stream => Pin::new(stream).poll_read(cx, buffer))
    }
}

impl AsyncWrite for Stream {
    #[inline]
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        of_either!(&mut self.0, stream => Pin::new(stream).poll_write(cx, bytes))
    }

    #[inline]
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context,
        slices: &[io::IoSlice],
    ) -> Poll<io::Result<usize>> {
        of_either!(&mut self.0, stream => Pin::new(stream).poll_write_vectored(cx, slices))
    }

    #[inline]
    fn is_write_vectored(&self) -> bool {
        of_either!(&self.0, stream => stream.is_write_vectored())
    }

    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        of_either!(&mut self.0, stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        of_either!(&mut self.0, stream => Pin::new(stream).poll_shutdown(cx))
    }
}

/// Connects to another agent from the local address `from`, because other agents may filter by it. If `from` is
/// unspecified or of the other address family, the system chooses an address.
pub async fn connect(from: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    connect_socket(socket_for(from, to)?, to).await
}

fn socket_for(from: IpAddr, to: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if !from.is_unspecified() && from.is_ipv4() == to.is_ipv4() {
        socket.bind((from, 0).into())?;
    }
    Ok(socket)
}

async fn connect_socket(socket: TcpSocket, to: SocketAddr) -> io::Result<TcpStream> {
    let stream = socket.connect(to).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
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

/// Makes the system close a connection soon after the other host has died or become unreachable: after two seconds if
/// data is being sent, otherwise after about twelve.
pub fn close_if_peer_dies(stream: &TcpStream) -> io::Result<()> {
    close_if_peer_stalls(stream, ACKNOWLEDGE_WAIT)?;
    let keepalive = TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(ACKNOWLEDGE_WAIT);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

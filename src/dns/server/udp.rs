//! Serves DNS over UDP packet by packet, in one task per socket. Used for wildcard addresses, whose responses
//! must be sent from the address that received the query, and on systems without batches.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::time;
use tokio_util::sync::CancellationToken;

use super::deferred::DeferredQueries;
use crate::{
    respond::{Client, Outcome, Published, Responder, Transport},
    stats::{QueryTransport, Stopwatch},
};

use lictor_io::net::Datagram;
#[cfg(target_os = "linux")]
use with_local_address as packets;
#[cfg(not(target_os = "linux"))]
use without_local_address as packets;

pub use packets::request_local_addresses;

/// Maximum time to send a response. Then it is dropped, and the client repeats its query.
const SEND_WAIT: Duration = Duration::from_secs(1);

/// Pause after a failed receive, because the error may persist.
const ERROR_PAUSE: Duration = Duration::from_millis(1);

/// Answers queries until `shutdown` is cancelled.
pub async fn serve(
    socket: Datagram,
    port: u16,
    published: Published,
    deferred_queries: DeferredQueries,
    shutdown: CancellationToken,
) {
    let socket = Arc::new(socket);
    let mut responder = Responder::with_stats(published.counters.add_stats(QueryTransport::UdpPlain), true);
    responder = responder.with_forwarding(deferred_queries.forwarding()).at_port(port);
    let mut packet = vec![0; 65_535];
    let mut response = Vec::new();
    loop {
        let received = tokio::select! {
            () = shutdown.cancelled() => return,
            received = packets::receive(&socket, &mut packet) => received,
        };
        let Ok((length, route)) = received else {
            time::sleep(ERROR_PAUSE).await;
            continue;
        };
        let client = Client { transport: Transport::Udp, ip: route.from.ip().to_canonical() };
        response.clear();
        let stopwatch = Stopwatch::start();
        let outcome = responder.respond(&published.load().view(), &client, &packet[..length], &mut response);
        responder.record_duration(stopwatch.nanos());
        if let Outcome::Deferred(deferred) = outcome {
            let socket = socket.clone();
            deferred_queries.run(deferred, &mut response, move |response| {
                drop(packets::send_now(&socket, &response, route))
            });
        }
        if !response.is_empty() {
            // An error means that the client cannot be reached.
            let _ = time::timeout(SEND_WAIT, packets::send(&socket, &response, route)).await;
        }
    }
}

/// Address of a client, and the local address that received its query, if it is known.
#[derive(Clone, Copy)]
struct Route {
    from: SocketAddr,
    local_ip: Option<IpAddr>,
}

/// On Linux, the kernel reports the local address of each packet, and accepts one for each response.
#[cfg(target_os = "linux")]
mod with_local_address {
    use std::{
        io::{IoSlice, IoSliceMut},
        net::{Ipv4Addr, Ipv6Addr},
        os::fd::AsRawFd,
    };

    use nix::{
        cmsg_space,
        libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo},
        sys::socket::{
            ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
            sockopt,
        },
    };
    use socket2::Socket;
    use tokio::{io::Interest, net::UdpSocket};

    use super::*;

    /// Requests the local address of each packet. The IPv6 option also applies to IPv4 packets that a socket
    /// of `::` receives.
    pub fn request_local_addresses(socket: &Socket, addr: SocketAddr) -> io::Result<()> {
        let asked = match addr {
            SocketAddr::V4(_) => setsockopt(socket, sockopt::Ipv4PacketInfo, &true),
            SocketAddr::V6(_) => setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true),
        };
        Ok(asked?)
    }

    pub async fn receive(socket: &Datagram, packet: &mut [u8]) -> io::Result<(usize, Route)> {
        let Some(socket) = socket.system() else {
            return without_local_address::receive(socket, packet).await;
        };
        socket.async_io(Interest::READABLE, || receive_now(socket, packet)).await
    }

    fn receive_now(socket: &UdpSocket, packet: &mut [u8]) -> io::Result<(usize, Route)> {
        let mut control = cmsg_space!(in6_pktinfo);
        let mut slices = [IoSliceMut::new(packet)];
        let received = recvmsg::<SockaddrStorage>(
            socket.as_raw_fd(),
            &mut slices,
            Some(&mut control),
            MsgFlags::empty(),
        )?;
        let from = received.address.as_ref().and_then(socket_addr);
        let from = from.ok_or_else(|| io::Error::other("the packet has no sender address"))?;
        let local_ip = received.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(info) => {
                Some(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()).into())
            }
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(Ipv6Addr::from(info.ipi6_addr.s6_addr).into()),
            _ => None,
        });
        Ok((received.bytes, Route { from, local_ip }))
    }

    pub async fn send(socket: &Datagram, response: &[u8], route: Route) -> io::Result<usize> {
        let Some(socket) = socket.system() else {
            return without_local_address::send(socket, response, route).await;
        };
        socket.async_io(Interest::WRITABLE, || send_message(socket, response, route)).await
    }

    /// Sends a response without waiting. If the send buffer is full, the response is lost, and the client
    /// repeats its query.
    pub fn send_now(socket: &Datagram, response: &[u8], route: Route) -> io::Result<usize> {
        let Some(socket) = socket.system() else {
            return without_local_address::send_now(socket, response, route);
        };
        socket.try_io(Interest::WRITABLE, || send_message(socket, response, route))
    }

    /// Sends a response from the address that received the query. The kernel chooses the interface.
    fn send_message(socket: &UdpSocket, response: &[u8], route: Route) -> io::Result<usize> {
        let (v4, v6);
        let control = match route.local_ip {
            None => None,
            Some(IpAddr::V4(at)) => {
                let ipi_spec_dst = in_addr { s_addr: u32::from_ne_bytes(at.octets()) };
                v4 = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst, ipi_addr: in_addr { s_addr: 0 } };
                Some(ControlMessage::Ipv4PacketInfo(&v4))
            }
            Some(IpAddr::V6(at)) => {
                v6 = in6_pktinfo { ipi6_addr: in6_addr { s6_addr: at.octets() }, ipi6_ifindex: 0 };
                Some(ControlMessage::Ipv6PacketInfo(&v6))
            }
        };
        let to = SockaddrStorage::from(route.from);
        let slices = [IoSlice::new(response)];
        Ok(sendmsg(socket.as_raw_fd(), &slices, control.as_slice(), MsgFlags::empty(), Some(&to))?)
    }

    fn socket_addr(addr: &SockaddrStorage) -> Option<SocketAddr> {
        let v4 = addr.as_sockaddr_in().map(|addr| SocketAddr::from(*addr));
        v4.or_else(|| addr.as_sockaddr_in6().map(|addr| SocketAddr::from(*addr)))
    }
}

/// On systems other than Linux and in a simulation, the system chooses the address from which a response of a wildcard
/// socket is sent.
mod without_local_address {
    use super::*;

    #[cfg(not(target_os = "linux"))]
    pub fn request_local_addresses(_: &socket2::Socket, _: SocketAddr) -> io::Result<()> {
        Ok(())
    }

    pub async fn receive(socket: &Datagram, packet: &mut [u8]) -> io::Result<(usize, Route)> {
        let (length, from) = socket.recv_from(packet).await?;
        Ok((length, Route { from, local_ip: None }))
    }

    pub async fn send(socket: &Datagram, response: &[u8], route: Route) -> io::Result<usize> {
        socket.send_to(response, route.from).await
    }

    /// Sends a response without waiting. If the send buffer is full, the response is lost, and the client
    /// repeats its query.
    pub fn send_now(socket: &Datagram, response: &[u8], route: Route) -> io::Result<usize> {
        socket.try_send_to(response, route.from)
    }
}

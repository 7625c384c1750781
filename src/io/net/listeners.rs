//! Asks the kernel which ports of this host listen, through `sock_diag(7)`. That needs no privilege, and sends nothing
//! to the programs. Unlike the tables in `/proc`, the cost for TCP does not grow with the number of connections.

use std::{
    io::{self, Read},
    net::{IpAddr, SocketAddr},
};

use nix::libc;
use socket2::Socket;

/// Reads the listeners of this network namespace. It opens its socket when it is first used.
#[derive(Default)]
pub struct Listeners {
    socket: Option<Socket>,
    buffer: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Tcp,
    Udp,
}

/// A message of the kernel.
enum Reply {
    Socket(SocketAddr),
    NoSocket,
    EndOfList,
}

// These numbers are from linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h.
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_DUMP: u16 = 0x300;
const TCP_CLOSE: u32 = 7;
const TCP_LISTEN: u32 = 10;
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: u32 = 72;

/// The kernel sends no larger part of a list.
const BUFFER_BYTES: usize = 32 << 10;
/// Number of lookups that are sent together. Their replies must fit into the buffer of the socket.
const BATCH: usize = 32;

impl Listeners {
    /// Returns for each address of this host whether a TCP connection to it would find a listener.
    pub fn accept(&mut self, addresses: &[SocketAddr]) -> io::Result<Vec<bool>> {
        if_simulated!(|world| {
            let all = world.listeners();
            Ok(addresses.iter().map(|address| all.contains(address)).collect())
        });
        let mut found = Vec::with_capacity(addresses.len());
        for batch in addresses.chunks(BATCH) {
            let mut requests = Vec::new();
            batch.iter().for_each(|address| put_request(&mut requests, Protocol::Tcp, *address, 0));
            let replies = self.exchange(&requests, |replies| replies.len() >= batch.len())?;
            found.extend(replies.iter().map(|reply| matches!(reply, Reply::Socket(_))));
        }
        Ok(found)
    }

    /// Returns the addresses of all TCP listeners, or of all UDP sockets without a peer.
    pub fn list(&mut self, protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
        if_simulated!(|world| Ok(if protocol == Protocol::Tcp { world.listeners() } else { Vec::new() }));
        let mut addresses = Vec::new();
        for family in [IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])] {
            let mut request = Vec::new();
            put_request(&mut request, protocol, (family, 0).into(), NLM_F_DUMP);
            let has_end =
                |replies: &[Reply]| matches!(replies.last(), Some(Reply::EndOfList | Reply::NoSocket));
            for reply in self.exchange(&request, has_end)? {
                if let Reply::Socket(address) = reply {
                    addresses.push(address);
                }
            }
        }
        Ok(addresses)
    }

    /// Sends requests, and reads their replies. The kernel replies during these calls, so they never wait.
    fn exchange(
        &mut self,
        requests: &[u8],
        is_complete: impl Fn(&[Reply]) -> bool,
    ) -> io::Result<Vec<Reply>> {
        // An error closes the socket, because unread replies would be taken for those to the next requests.
        let mut socket = self.socket.take().map_or_else(open, Ok)?;
        self.buffer.resize(BUFFER_BYTES, 0);
        socket.send(requests)?;
        let mut replies = Vec::new();
        while !is_complete(&replies) {
            let length = socket.read(&mut self.buffer)?;
            let mut rest = &self.buffer[..length];
            while !rest.is_empty() {
                replies.push(take_reply(&mut rest).ok_or(io::ErrorKind::InvalidData)??);
            }
        }
        self.socket = Some(socket);
        Ok(replies)
    }
}

fn open() -> io::Result<Socket> {
    let socket = Socket::new(AF_NETLINK.into(), socket2::Type::DGRAM, Some(NETLINK_SOCK_DIAG.into()))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Appends a `nlmsghdr` and an `inet_diag_req_v2`.
fn put_request(out: &mut Vec<u8>, protocol: Protocol, local: SocketAddr, flags: u16) {
    let (protocol, state) = match protocol {
        Protocol::Tcp => (libc::IPPROTO_TCP, TCP_LISTEN),
        Protocol::Udp => (libc::IPPROTO_UDP, TCP_CLOSE),
    };
    let (family, ip) = match local.ip() {
        IpAddr::V4(ip) => (libc::AF_INET, u128::from(ip.to_bits()) << 96),
        IpAddr::V6(ip) => (libc::AF_INET6, ip.to_bits()),
    };
    out.extend(REQUEST_BYTES.to_ne_bytes());
    out.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    out.extend((NLM_F_REQUEST | flags).to_ne_bytes());
    out.extend([0; 8]); // sequence number and sender
    out.extend([family as u8, protocol as u8, 0, 0]);
    out.extend((1_u32 << state).to_ne_bytes());
    out.extend(local.port().to_be_bytes());
    out.extend([0; 2]); // remote port
    out.extend(ip.to_be_bytes());
    out.extend([0; 20]); // remote address and interface
    out.extend([0xff; 8]); // any cookie
}

/// Removes the first message. Returns `None` if it is malformed.
fn take_reply(bytes: &mut &[u8]) -> Option<io::Result<Reply>> {
    let length = u32::from_ne_bytes(*bytes.first_chunk()?) as usize;
    let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
    let body = bytes.get(HEADER_BYTES..length)?;
    *bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some(match kind {
        NLMSG_DONE => Ok(Reply::EndOfList),
        NLMSG_ERROR => match i32::from_ne_bytes(*body.first_chunk()?).wrapping_neg() {
            // A kernel without IPv6 calls such an address invalid.
            libc::ENOENT | libc::EINVAL => Ok(Reply::NoSocket),
            number => Err(io::Error::from_raw_os_error(number)),
        },
        _ => {
            let port = u16::from_be_bytes(*body.get(4..)?.first_chunk()?);
            let ip = match i32::from(*body.first()?) {
                libc::AF_INET => IpAddr::from(*body.get(8..)?.first_chunk::<4>()?),
                _ => IpAddr::from(*body.get(8..)?.first_chunk::<16>()?),
            };
            Ok(Reply::Socket((ip.to_canonical(), port).into()))
        }
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn kernel_finds_a_listener_only_at_its_address() {
        let listener = TcpListener::bind("127.0.75.1:0").unwrap();
        let own = listener.local_addr().unwrap();
        let other = SocketAddr::from(([127, 0, 75, 2], own.port()));
        let mut listeners = Listeners::default();
        assert_eq!(listeners.accept(&[own, other].repeat(200)).unwrap(), [true, false].repeat(200));
        assert!(listeners.list(Protocol::Tcp).unwrap().contains(&own));
        assert!(!listeners.list(Protocol::Udp).unwrap().contains(&own));

        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err(), "the program has received a connection");
        socket2::SockRef::from(&listener).shutdown(std::net::Shutdown::Both).unwrap();
        assert_eq!(listeners.accept(&[own]).unwrap(), [false]);
    }
}

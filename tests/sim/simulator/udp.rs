//! UDP sockets.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    task::{Context, Poll, Waker},
};

use super::{
    links::{free_port, links},
    log::trace,
    now,
    program::{Program, current},
};

pub struct Socket {
    address: SocketAddr,
    owner: Arc<Program>,
}

#[derive(Default)]
struct Inbox {
    packets: VecDeque<Packet>,
    peer: Option<SocketAddr>,
    reader: Option<Waker>,
}

struct Packet {
    from: SocketAddr,
    to: SocketAddr,
    bytes: Vec<u8>,
}

/// Maximum number of packets that wait to be read. Further ones are dropped.
const PACKETS_MAX: usize = 1024;

static INBOXES: Mutex<BTreeMap<SocketAddr, Inbox>> = Mutex::new(BTreeMap::new());
/// Packets with the time of their arrival.
static DELAYED: Mutex<Vec<(u64, Packet)>> = Mutex::new(Vec::new());

/// Delivers the delayed packets that are due.
pub(super) fn deliver() {
    DELAYED.lock().unwrap().extract_if(.., |(due, _)| *due <= now()).for_each(|(_, packet)| arrive(packet));
}

fn arrive(packet: Packet) {
    trace("UDP", (packet.from, packet.to));
    if links().closed_for_udp.contains(&packet.to) {
        return;
    }
    if let Some(inbox) = INBOXES.lock().unwrap().get_mut(&packet.to)
        && inbox.peer.is_none_or(|peer| peer == packet.from)
        && inbox.packets.len() < PACKETS_MAX
    {
        inbox.packets.push_back(packet);
        inbox.reader.take().into_iter().for_each(Waker::wake);
    }
}

impl Socket {
    pub fn bind(address: SocketAddr) -> io::Result<Socket> {
        let (owner, mut inboxes) = (current(), INBOXES.lock().unwrap());
        let port = if address.port() == 0 { free_port() } else { address.port() };
        let address = SocketAddr::new(owner.source(address.ip()), port);
        if inboxes.contains_key(&address) {
            return Err(io::Error::from_raw_os_error(nix::libc::EADDRINUSE));
        }
        inboxes.insert(address, Inbox::default());
        owner.sockets.fetch_add(1, Relaxed);
        Ok(Socket { address, owner })
    }

    fn with_inbox<T>(&self, work: impl FnOnce(&mut Inbox) -> T) -> T {
        work(INBOXES.lock().unwrap().get_mut(&self.address).unwrap())
    }
}

impl lictor_io::sim::Datagram for Socket {
    fn connect(&self, to: SocketAddr) {
        self.with_inbox(|inbox| inbox.peer = Some(to));
    }

    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.with_inbox(|inbox| inbox.peer).ok_or(io::ErrorKind::NotConnected.into())
    }

    fn try_send_to(&self, bytes: &[u8], to: SocketAddr) -> io::Result<usize> {
        let (packet, delay) = (
            Packet { from: self.address, to, bytes: bytes.into() },
            links().send(self.address.ip(), to.ip()),
        );
        let is_filtered = links().filters(self.address, to, bytes.len());
        match delay.filter(|_| !is_filtered && self.owner.exit_code.get().is_none()) {
            None => {}
            Some(0) => arrive(packet),
            Some(delay) => DELAYED.lock().unwrap().push((now() + delay, packet)),
        }
        Ok(bytes.len())
    }

    fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let packet = self.with_inbox(|inbox| inbox.packets.pop_front()).ok_or(io::ErrorKind::WouldBlock)?;
        let length = packet.bytes.len().min(buffer.len());
        buffer[..length].copy_from_slice(&packet.bytes[..length]);
        Ok((length, packet.from))
    }

    fn poll_recv_ready(&self, cx: &mut Context) -> Poll<io::Result<()>> {
        self.with_inbox(|inbox| {
            if !inbox.packets.is_empty() {
                return Poll::Ready(Ok(()));
            }
            inbox.reader = Some(cx.waker().clone());
            Poll::Pending
        })
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        INBOXES.lock().unwrap().remove(&self.address);
        self.owner.sockets.fetch_sub(1, Relaxed);
    }
}

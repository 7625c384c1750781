//! TCP connections as Linux has them: a lost segment is sent again after a pause that doubles, a closed end answers
//! with a reset, and the options that detect a dead host end a connection.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    iter::once,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering::Relaxed},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use nix::libc::{EADDRINUSE, ECONNREFUSED, ECONNRESET, ETIMEDOUT};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    links::{Links, free_port, links},
    log::trace,
    now,
    program::{Program, current, poll_running},
};
use lictor_io::sim;

/// One end of a connection.
pub struct Stream {
    connection: Arc<Mutex<Connection>>,
    side: usize,
}

pub struct Listener {
    address: SocketAddr,
    owner: Arc<Program>,
}

struct Backlog {
    owner: Arc<Program>,
    streams: VecDeque<Stream>,
    acceptor: Option<Waker>,
}

struct Connection {
    ends: [End; 2],
    /// Whether it is in [`BUSY`].
    is_busy: bool,
    /// The size of the largest packet. A longer write counts as several packets of this size.
    segment_limit: usize,
}

struct End {
    address: SocketAddr,
    owner: Arc<Program>,
    /// Segments that have not arrived yet, with the time at which they were written.
    outbox: VecDeque<(u64, Segment)>,
    /// When the first of them is sent again, or arrives if `is_on_its_way`.
    due: u64,
    is_on_its_way: bool,
    inbox: VecDeque<u8>,
    has_received_end: bool,
    has_sent_end: bool,
    is_closed: bool,
    error: Option<i32>,
    /// Since when sent data is not acknowledged, or cannot be sent because the other end does not read.
    stalled_since: Option<u64>,
    heard_at: u64,
    stall_limit: Option<u64>,
    probe_time: Option<u64>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

enum Segment {
    Data(Vec<u8>),
    End,
    Reset,
}

/// A writer waits while this many bytes are unread.
const WINDOW_BYTES: usize = 1 << 20;
/// The first pause before a segment is sent again, in milliseconds.
const REPEAT_AFTER: u64 = 200;
/// The milliseconds after which the segments of a closed end are dropped.
const ORPHAN_LIMIT: u64 = 60_000;
/// The interval at which all connections are checked for dead hosts.
const CHECK_INTERVAL: u64 = 200;

static LISTENERS: Mutex<BTreeMap<SocketAddr, Backlog>> = Mutex::new(BTreeMap::new());
static ALL: Mutex<Vec<Arc<Mutex<Connection>>>> = Mutex::new(Vec::new());
/// The connections with segments that have not arrived.
static BUSY: Mutex<Vec<Arc<Mutex<Connection>>>> = Mutex::new(Vec::new());

/// The number of connections that each address has opened to the RPC port of a server.
static DIALS: Mutex<BTreeMap<IpAddr, u64>> = Mutex::new(BTreeMap::new());

/// Returns how many connections an address has opened to the RPC ports of servers. Refused and lost attempts do not count.
pub fn dials(from: impl Into<IpAddr>) -> u64 {
    DIALS.lock().unwrap().get(&from.into()).copied().unwrap_or(0)
}

/// Returns how many of these connections are still open at this address.
pub fn open_dials(from: impl Into<IpAddr>) -> usize {
    let from = from.into();
    let is_open =
        |[own, other]: &[End; 2]| own.address.ip() == from && other.address.port() == 8300 && !own.is_gone();
    ALL.lock().unwrap().iter().filter(|connection| is_open(&connection.lock().unwrap().ends)).count()
}

/// Delivers the segments that are due, and ends the connections to dead hosts.
pub(super) fn deliver() {
    BUSY.lock().unwrap().retain(|connection| {
        let mut connection = connection.lock().unwrap();
        connection.is_busy = connection.deliver();
        connection.is_busy
    });
    if now().is_multiple_of(CHECK_INTERVAL) {
        let links = links();
        ALL.lock().unwrap().retain(|connection| connection.lock().unwrap().check(&links));
    }
}

/// Returns the pause before each attempt to connect.
pub fn connection_pauses(from: IpAddr, to: IpAddr) -> impl Iterator<Item = Duration> {
    let round_trip = links().send(from, to).unwrap_or(0) * 2;
    once(1 + round_trip).chain((0..6).map(|attempt| 1000 << attempt)).map(Duration::from_millis)
}

/// Returns the addresses of the listeners with one of these IP addresses.
pub fn listeners_at(ips: impl Iterator<Item = IpAddr>) -> Vec<SocketAddr> {
    let listeners = LISTENERS.lock().unwrap();
    let found = ips.flat_map(|ip| listeners.range(SocketAddr::new(ip, 0)..=SocketAddr::new(ip, u16::MAX)));
    found.map(|(address, _)| *address).collect()
}

/// Tries to connect. Returns `None` if a packet was lost.
pub fn try_connect(from: IpAddr, to: SocketAddr) -> io::Result<Option<Stream>> {
    if [(from, to.ip()), (to.ip(), from)].iter().any(|(from, to)| links().send(*from, *to).is_none()) {
        return Ok(None);
    }
    let is_blocked = links().without_new_connections.contains(&(from, to.port()));
    if is_blocked || links().filters((from, 0).into(), to, 0) {
        return Ok(None);
    }
    let mut listeners = LISTENERS.lock().unwrap();
    let backlog = listeners.get_mut(&to).ok_or(io::Error::from_raw_os_error(ECONNREFUSED))?;
    *DIALS.lock().unwrap().entry(from).or_default() += u64::from(to.port() == 8300);
    let ends = [End::new((from, free_port()).into(), current()), End::new(to, backlog.owner.clone())];
    let connection = Arc::new(Mutex::new(Connection { ends, is_busy: false, segment_limit: usize::MAX }));
    ALL.lock().unwrap().push(connection.clone());
    backlog.streams.push_back(Stream { connection: connection.clone(), side: 1 });
    backlog.acceptor.take().into_iter().for_each(Waker::wake);
    Ok(Some(Stream { connection, side: 0 }))
}

impl Segment {
    fn len(&self) -> usize {
        if let Segment::Data(bytes) = self { bytes.len() } else { 0 }
    }
}

impl End {
    fn new(address: SocketAddr, owner: Arc<Program>) -> End {
        owner.sockets.fetch_add(1, Relaxed);
        End {
            address,
            owner,
            outbox: VecDeque::new(),
            due: 0,
            is_on_its_way: false,
            inbox: VecDeque::new(),
            has_received_end: false,
            has_sent_end: false,
            is_closed: false,
            error: None,
            stalled_since: None,
            heard_at: now(),
            stall_limit: None,
            probe_time: None,
            reader: None,
            writer: None,
        }
    }

    fn wake_reader(&mut self) {
        self.reader.take().into_iter().for_each(Waker::wake);
        self.owner.wake();
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
            self.owner.wake();
        }
    }

    fn fail(&mut self, error: i32) {
        self.error.get_or_insert(error);
        self.outbox.clear();
        self.wake_reader();
        self.wake_writer();
    }

    /// Returns whether the system has forgotten this end, so that it answers with a reset.
    fn is_gone(&self) -> bool {
        self.error.is_some() || self.is_closed
    }
}

impl Connection {
    /// Returns the end of this side, and the other one.
    fn sides(&mut self, side: usize) -> (&mut End, &mut End) {
        let [first, second] = &mut self.ends;
        if side == 0 { (first, second) } else { (second, first) }
    }

    /// Delivers what is due in both directions. Returns whether segments are left.
    fn deliver(&mut self) -> bool {
        for side in [0, 1, 0] {
            while self.deliver_first(side) {}
        }
        self.ends.iter().any(|end| !end.outbox.is_empty())
    }

    fn deliver_first(&mut self, side: usize) -> bool {
        let segment_limit = self.segment_limit;
        let ((from, to), links) = (self.sides(side), links());
        let Some((written_at, segment)) = from.outbox.front().filter(|_| from.due <= now()) else {
            return false;
        };
        let written_at = *written_at;
        let is_filtered = links.filters(from.address, to.address, segment.len().min(segment_limit));
        if !std::mem::take(&mut from.is_on_its_way) {
            // While no acknowledgement arrives, only the first segment is sent again.
            let is_unheard = links.is_cut(to.address.ip(), from.address.ip())
                && from.stalled_since.is_some_and(|since| since + REPEAT_AFTER <= now());
            match links.send(from.address.ip(), to.address.ip()).filter(|_| !is_unheard && !is_filtered) {
                None => {
                    let since = *from.stalled_since.get_or_insert(now());
                    from.due = now() + REPEAT_AFTER + (now() - since).min(120_000);
                    return false;
                }
                // Segments travel together, so each one has been on its way since it was written.
                Some(delay) if written_at + delay > now() => {
                    (from.due, from.is_on_its_way) = (written_at + delay, true);
                    return false;
                }
                Some(_) => {}
            }
        }
        match links.is_cut(to.address.ip(), from.address.ip()) {
            true => drop(from.stalled_since.get_or_insert(now())),
            false => (from.stalled_since, from.heard_at) = (None, now()),
        }
        trace("TCP", (from.address, to.address));
        to.heard_at = now();
        match from.outbox.pop_front().unwrap().1 {
            Segment::Reset => to.fail(ECONNRESET),
            Segment::Data(_) if to.is_gone() => to.outbox.push_back((now(), Segment::Reset)),
            Segment::Data(bytes) => to.inbox.extend(&bytes),
            Segment::End => to.has_received_end = true,
        }
        to.wake_reader();
        from.wake_writer();
        true
    }

    /// Applies the options of both ends. Returns whether the connection still exists.
    fn check(&mut self, links: &Links) -> bool {
        for side in [0, 1] {
            let (own, other) = self.sides(side);
            let (from, to) = (own.address.ip(), other.address.ip());
            let is_linked = !links.is_cut(from, to)
                && !links.is_cut(to, from)
                && !links.filters(own.address, other.address, 0);
            if is_linked && own.outbox.is_empty() && own.writer.is_none() {
                own.stalled_since = None;
            }
            if own.probe_time.is_some_and(|idle| own.heard_at + idle <= now()) {
                match is_linked {
                    true if other.is_gone() && other.outbox.is_empty() && !own.has_received_end => {
                        own.fail(ECONNRESET)
                    }
                    true => own.heard_at = now(),
                    false => drop(own.stalled_since.get_or_insert(now())),
                }
            }
            let limit = own.stall_limit.or(own.is_closed.then_some(ORPHAN_LIMIT));
            if own.stalled_since.zip(limit).is_some_and(|(since, limit)| since + limit <= now()) {
                own.fail(ETIMEDOUT);
            }
        }
        self.ends.iter().any(|end| !end.is_closed || !end.outbox.is_empty())
    }
}

impl Stream {
    fn lock(&self) -> MutexGuard<'_, Connection> {
        self.connection.lock().unwrap()
    }

    fn send(&self, mut connection: MutexGuard<Connection>, segment: Segment) {
        connection.ends[self.side].outbox.push_back((now(), segment));
        if connection.deliver() && !std::mem::replace(&mut connection.is_busy, true) {
            BUSY.lock().unwrap().push(self.connection.clone());
        }
    }

    /// Copies received bytes, and removes them if `consumes` is true.
    pub fn poll_receive(
        &self,
        cx: &mut Context,
        buffer: &mut ReadBuf,
        consumes: bool,
    ) -> Poll<io::Result<usize>> {
        ready!(poll_running(cx));
        let mut connection = self.lock();
        let (own, other) = connection.sides(self.side);
        if own.inbox.is_empty() && !own.has_received_end {
            own.reader = Some(cx.waker().clone());
            return own
                .error
                .map_or(Poll::Pending, |error| Poll::Ready(Err(io::Error::from_raw_os_error(error))));
        }
        let length = own.inbox.len().min(buffer.remaining());
        buffer.put_slice(&own.inbox.make_contiguous()[..length]);
        if consumes {
            own.inbox.drain(..length);
            other.wake_writer();
        }
        Poll::Ready(Ok(length))
    }

    pub fn poll_send(&self, cx: &mut Context, slices: &[io::IoSlice]) -> Poll<io::Result<usize>> {
        ready!(poll_running(cx));
        let mut connection = self.lock();
        let (own, other) = connection.sides(self.side);
        if let Some(error) = own.error.or(own.has_sent_end.then_some(nix::libc::EPIPE)) {
            return Poll::Ready(Err(io::Error::from_raw_os_error(error)));
        }
        if other.inbox.len() + own.outbox.iter().map(|(_, segment)| segment.len()).sum::<usize>()
            >= WINDOW_BYTES
        {
            own.writer = Some(cx.waker().clone());
            own.stalled_since.get_or_insert(now());
            return Poll::Pending;
        }
        let mut bytes = Vec::new();
        slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        let length = bytes.len();
        if own.owner.exit_code.get().is_none() && length > 0 {
            self.send(connection, Segment::Data(bytes));
        }
        Poll::Ready(Ok(length))
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        self.poll_receive(cx, buffer, true).map_ok(drop)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_send(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context,
        slices: &[io::IoSlice],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context) -> Poll<io::Result<()>> {
        let mut connection = self.lock();
        let own = &mut connection.ends[self.side];
        if !std::mem::replace(&mut own.has_sent_end, true) && own.error.is_none() {
            self.send(connection, Segment::End);
        }
        Poll::Ready(Ok(()))
    }
}

impl sim::Stream for Stream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.lock().ends[1 - self.side].address)
    }

    fn poll_peek(&self, cx: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<usize>> {
        self.poll_receive(cx, buffer, false)
    }

    fn has_peer_closed(&self) -> bool {
        self.lock().ends[self.side].has_received_end
    }

    fn set_segment_limit(&self, bytes: u32) {
        self.lock().segment_limit = bytes as usize;
    }

    fn set_stall_limit(&self, limit: Duration) {
        self.lock().ends[self.side].stall_limit = Some(limit.as_millis() as u64);
    }

    fn set_probe_time(&self, idle: Duration) {
        self.lock().ends[self.side].probe_time = Some(idle.as_millis() as u64);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut connection = self.lock();
        let own = &mut connection.ends[self.side];
        own.owner.sockets.fetch_sub(1, Relaxed);
        (own.is_closed, own.reader, own.writer) = (true, None, None);
        let has_unread = !std::mem::take(&mut own.inbox).is_empty();
        if own.owner.has_lost_power.load(Relaxed) {
            own.outbox.clear();
        } else if own.error.is_none() && (has_unread || !own.has_sent_end) {
            self.send(connection, if has_unread { Segment::Reset } else { Segment::End });
        }
    }
}

impl Listener {
    pub fn bind(address: SocketAddr) -> io::Result<Listener> {
        let (owner, mut listeners) = (current(), LISTENERS.lock().unwrap());
        let port = if address.port() == 0 { free_port() } else { address.port() };
        let address = SocketAddr::new(owner.source(address.ip()), port);
        if listeners.contains_key(&address) {
            return Err(io::Error::from_raw_os_error(EADDRINUSE));
        }
        listeners.insert(address, Backlog { owner: owner.clone(), streams: VecDeque::new(), acceptor: None });
        if address.ip() != super::links::LOOPBACK {
            *owner.address.lock().unwrap() = Some(address.ip());
        }
        owner.sockets.fetch_add(1, Relaxed);
        Ok(Listener { address, owner })
    }

    pub fn poll_stream(&self, cx: &mut Context) -> Poll<io::Result<(Stream, SocketAddr)>> {
        let mut listeners = LISTENERS.lock().unwrap();
        let backlog = listeners.get_mut(&self.address).unwrap();
        if !backlog.streams.is_empty() {
            self.owner.take_descriptor()?;
        }
        let Some(stream) = backlog.streams.pop_front() else {
            backlog.acceptor = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let from = stream.lock().ends[0].address;
        Poll::Ready(Ok((stream, from)))
    }
}

impl sim::Listener for Listener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn poll_accept(&self, cx: &mut Context) -> Poll<io::Result<(Box<dyn sim::Stream>, SocketAddr)>> {
        self.poll_stream(cx).map_ok(|(stream, from)| (Box::new(stream) as _, from))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        LISTENERS.lock().unwrap().remove(&self.address);
        self.owner.sockets.fetch_sub(1, Relaxed);
    }
}

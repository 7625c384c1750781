//! Serves DNS over UDP in batches on Linux. Each thread receives many packets with one system call, answers
//! them from the same data, and sends the responses with another system call.
//!
//! To stop a thread, its socket is shut down, which wakes it. An inherited socket must not be shut down,
//! because the next process could not use it. Its threads therefore wait for the socket and for a pipe.
//!
//! All responses of a batch are sent from the same local address, because they share their control messages.
//! Sockets with a wildcard address are therefore served by `udp`.

use std::{
    array,
    io::{self, IoSlice, IoSliceMut, PipeReader, PipeWriter},
    net::{Shutdown, SocketAddr},
    os::fd::{AsRawFd, RawFd},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use nix::{
    errno::Errno,
    libc::MSG_DONTWAIT,
    sys::{
        epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout},
        socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, sendmmsg},
    },
};
use socket2::Socket;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::deferred::DeferredQueries;
use crate::{
    respond::{Client, Outcome, Published, Responder, Transport},
    stats::{QueryTransport, Stopwatch},
};

/// Threads that serve UDP sockets. Dropping it stops them and waits for them.
pub struct Threads {
    own: Vec<Arc<Socket>>,
    stopping: Arc<AtomicBool>,
    /// Closing this end of the pipe wakes the threads of inherited sockets.
    wake: Option<PipeWriter>,
    handles: Vec<JoinHandle<()>>,
}

impl Threads {
    /// Starts a thread named `dns-0`, `dns-1` and so on for each socket. If one of them panics, it cancels
    /// `shutdown`. `shared` are inherited sockets, each of them once for each of its threads.
    pub fn start(
        own: Vec<Socket>,
        shared: Vec<Socket>,
        published: &Published,
        deferred_queries: &DeferredQueries,
        shutdown: &CancellationToken,
    ) -> io::Result<Threads> {
        let own = own.into_iter().map(Arc::new).collect();
        let mut threads = Threads { own, stopping: Arc::default(), wake: None, handles: Vec::new() };
        for socket in threads.own.clone() {
            threads.add(socket, None, published, deferred_queries, shutdown)?;
        }
        if !shared.is_empty() {
            let (pipe_end, wake) = io::pipe()?;
            threads.wake = Some(wake);
            for socket in shared {
                let waiter = Waiter::new(&socket, pipe_end.try_clone()?)?;
                threads.add(Arc::new(socket), Some(waiter), published, deferred_queries, shutdown)?;
            }
        }
        Ok(threads)
    }

    fn add(
        &mut self,
        socket: Arc<Socket>,
        waiter: Option<Waiter>,
        published: &Published,
        deferred_queries: &DeferredQueries,
        shutdown: &CancellationToken,
    ) -> io::Result<()> {
        let (published, deferred_queries, stopping) =
            (published.clone(), deferred_queries.clone(), self.stopping.clone());
        let cancel_guard = shutdown.clone().drop_guard();
        let runtime = Handle::current();
        let thread = thread::Builder::new().name(format!("dns-{}", self.handles.len()));
        #[expect(clippy::disallowed_methods, reason = "a simulation has no batches")]
        self.handles.push(thread.spawn(move || {
            let _guard = cancel_guard;
            // The thread shares caches with the tasks, so it reads the clock of their runtime.
            let _clock = runtime.enter();
            serve(&socket, waiter.as_ref(), &stopping, &published, &deferred_queries);
        })?);
        Ok(())
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Release);
        self.wake = None;
        for socket in &self.own {
            // Wakes the thread that waits for packets. The returned error, that the socket is not connected,
            // does not matter.
            let _ = socket.shutdown(Shutdown::Both);
        }
        for handle in self.handles.drain(..) {
            // If the thread panicked, it has already printed the reason and cancelled the shutdown token.
            let _ = handle.join();
        }
    }
}

/// Waits for packets on an inherited socket. A packet wakes only one of its threads, and closing the pipe
/// wakes all of them.
pub struct Waiter {
    epoll: Epoll,
    /// Read end of the pipe. It must stay open as long as `epoll` watches it.
    _pipe_end: PipeReader,
}

impl Waiter {
    fn new(socket: &Socket, pipe_end: PipeReader) -> io::Result<Waiter> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(socket, EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLEXCLUSIVE, 0))?;
        epoll.add(&pipe_end, EpollEvent::new(EpollFlags::EPOLLIN, 1))?;
        Ok(Waiter { epoll, _pipe_end: pipe_end })
    }

    fn wait(&self) -> Result<(), Errno> {
        self.epoll.wait(&mut [EpollEvent::empty()], EpollTimeout::NONE).map(drop)
    }
}

fn serve(
    socket: &Arc<Socket>,
    waiter: Option<&Waiter>,
    stopping: &AtomicBool,
    published: &Published,
    deferred_queries: &DeferredQueries,
) {
    let mut responder = Responder::with_stats(published.counters.add_stats(QueryTransport::UdpBatch), true);
    let port = socket.local_addr().ok().and_then(|addr| addr.as_socket()).map_or(0, |addr| addr.port());
    responder = responder.with_forwarding(deferred_queries.forwarding()).at_port(port);
    exchange(
        socket,
        waiter,
        stopping,
        &mut responder,
        || (Stopwatch::start(), published.load()),
        |responder, (_, snapshot), from, packet, response| {
            let client = Client { transport: Transport::Udp, ip: from.ip() };
            if let Outcome::Deferred(deferred) =
                responder.respond(&snapshot.view(), &client, packet, response)
            {
                let socket = socket.clone();
                // As in `Responses::send`, the response is lost if the send buffer is full.
                deferred_queries.run(deferred, response, move |response| {
                    drop(socket.send_to_with_flags(&response, &from.into(), MSG_DONTWAIT));
                });
            }
        },
        |responder, (stopwatch, ..)| responder.record_duration(stopwatch.nanos()),
    );
}

/// Maximum number of packets in a batch.
const BATCH: usize = 64;

/// Maximum size of a UDP packet. Pages of a buffer that no packet needs use no memory.
const PACKET_BYTES_MAX: usize = 65_535;

/// Distance between two buffers. It is not a multiple of the page size, so that the beginnings of the packets
/// use different cache lines.
const PACKET_STRIDE: usize = PACKET_BYTES_MAX + 1 + 3 * 64;

/// Pause after a failed receive, because the error may persist.
const ERROR_PAUSE: Duration = Duration::from_millis(1);

/// Receives and answers batches until `stopping` is set and the thread is woken.
///
/// `snapshot` returns the data for one batch, and is not kept while waiting for packets. `respond` writes the
/// response to a packet into an empty buffer, which may stay empty. `done` runs when all responses of a batch
/// are written but not sent yet. `state` is passed to `respond` and `done`.
pub fn exchange<T, S>(
    socket: &Socket,
    waiter: Option<&Waiter>,
    stopping: &AtomicBool,
    state: &mut T,
    snapshot: impl Fn() -> S,
    respond: impl Fn(&mut T, &S, SocketAddr, &[u8], &mut Vec<u8>),
    done: impl Fn(&mut T, S),
) {
    let mut packets = vec![0; PACKET_STRIDE * BATCH];
    let mut headers = MultiHeaders::preallocate(BATCH, None);
    let mut responses = Responses::new();
    let flags = if waiter.is_some() { MsgFlags::MSG_DONTWAIT } else { MsgFlags::MSG_WAITFORONE };
    // Whether the last call has emptied the socket. Waiting first then saves a call that would find nothing.
    let mut is_drained = false;
    loop {
        if let Some(waiter) = waiter.filter(|_| is_drained) {
            // The call below reports an error of the socket.
            let _was_interrupted = waiter.wait();
        }
        // A packet that was read must be answered, because the next process cannot receive it.
        if stopping.load(Ordering::Acquire) {
            return;
        }
        let mut buffers = packets.as_chunks_mut::<PACKET_STRIDE>().0.iter_mut();
        let mut slices: [[IoSliceMut; 1]; BATCH] = array::from_fn(|_| {
            [IoSliceMut::new(buffers.next().map_or(&mut [], |buffer| &mut buffer[..PACKET_BYTES_MAX]))]
        });
        let received = recvmmsg(socket.as_raw_fd(), &mut headers, &mut slices, flags, None);
        is_drained = true;
        if waiter.is_some() && matches!(received, Err(Errno::EAGAIN)) {
            continue;
        }
        let Ok(received) = received else {
            #[expect(
                clippy::disallowed_methods,
                reason = "the thread has no other work, and the pause is short"
            )]
            thread::sleep(ERROR_PAUSE);
            continue;
        };
        let snapshot = snapshot();
        for (position, message) in received.enumerate() {
            is_drained = position + 1 < BATCH;
            let (Some(client), Some(packet)) = (message.address, message.iovs().next()) else { continue };
            let Some(from) = socket_addr(&client) else { continue };
            responses.add(client, |response| respond(state, &snapshot, from, packet, response));
        }
        done(state, snapshot);
        responses.send(socket.as_raw_fd());
    }
}

/// Responses to one batch.
struct Responses {
    count: usize,
    bytes: [Vec<u8>; BATCH],
    clients: [Option<SockaddrStorage>; BATCH],
    headers: MultiHeaders<SockaddrStorage>,
}

impl Responses {
    fn new() -> Self {
        Responses {
            count: 0,
            bytes: array::from_fn(|_| Vec::new()),
            clients: [None; BATCH],
            headers: MultiHeaders::preallocate(BATCH, None),
        }
    }

    fn add(&mut self, client: SockaddrStorage, write: impl FnOnce(&mut Vec<u8>)) {
        let response = &mut self.bytes[self.count];
        response.clear();
        write(response);
        if !response.is_empty() {
            self.clients[self.count] = Some(client);
            self.count += 1;
        }
    }

    /// Sends all responses without waiting. If the send buffer is full, the remaining ones are lost, and the
    /// clients repeat their queries.
    fn send(&mut self, socket: RawFd) {
        let slices: [[IoSlice; 1]; BATCH] = array::from_fn(|at| [IoSlice::new(&self.bytes[at])]);
        let mut done = 0;
        while done < self.count {
            let (slices, clients) = (&slices[done..self.count], &self.clients[done..self.count]);
            let sent = sendmmsg(socket, &mut self.headers, slices, clients, [], MsgFlags::MSG_DONTWAIT);
            // An error concerns only the first packet, so the next ones are still sent.
            done += sent.map_or(1, |sent| sent.count().max(1));
        }
        self.count = 0;
    }
}

fn socket_addr(addr: &SockaddrStorage) -> Option<SocketAddr> {
    match addr.as_sockaddr_in() {
        Some(v4) => Some(SocketAddr::from(*v4)),
        None => Some(SocketAddr::from(*addr.as_sockaddr_in6()?)),
    }
}

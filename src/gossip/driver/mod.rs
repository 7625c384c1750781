//! The task that runs a pool. Of all gossip code, only this task waits, reads the clock and accesses files.
//! It processes all received packets before it runs timers, so that a response is not missed if this process
//! is slow.
//!
//! ```text
//! UDP ──> open ──> machine.on_packet ─┐                           ┌─> seal ──> UDP
//! TCP ──> open ──> machine.on_request ├─> machine ── effects ─────┼─> seal ──> TCP, its reply ──> machine.on_reply
//! requests, timer ────────────────────┘                           └─> members, events, files
//! ```

mod exchange;
mod host_load;
pub(crate) mod interface;
mod joining;
mod key_test;
mod keys;
#[cfg(feature = "sim")]
pub(crate) mod light;
mod persist;
mod rejection_log;
mod requests;
mod socket;
mod stream;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tokio::{
    sync::{Semaphore, broadcast, mpsc, oneshot, watch},
    task::JoinSet,
    time::sleep_until,
};
use tokio_util::sync::CancellationToken;

use self::{
    host_load::HostLoad,
    interface::{EVENTS_MAX, EndReason, Request, Settings, Shared, StartError},
    joining::Joining,
    keys::KeyringOperations,
    rejection_log::{RejectedContent, RejectionLog},
    socket::Sockets,
    stream::StreamError,
};
use super::{
    Control, Effect, JournalEntry, Keyring, Machine, Members, PingOutcome, PoolEvent, RequestError,
    RequestId, Seal, member_journal::MemberJournal, seal,
};
use lictor_catalog::{Network, Text};
use lictor_io::{
    clock::{self, now},
    mutex::lock,
    net::{self, Accept},
    supervisor::{Cause, Job, ProblemName},
};

pub use self::{keys::load_keyring, socket::BindError};
pub use stream::KEYLESS;

/// The problem of a member whose record cannot be verified.
pub const MEMBER_NOT_VERIFIED: ProblemName = ProblemName("member_not_verified");
/// The problem of members that cannot be saved.
pub const MEMBERS_NOT_SAVED: ProblemName = ProblemName("members_not_saved");
/// Maximum size of a packet including encryption. It is small enough to avoid IP fragmentation.
const PACKET_BYTES_MAX: usize = 1400;
/// Maximum number of packets processed before timers run, so that a flood does not block them.
const PACKETS_PER_ROUND_MAX: usize = 4096;
/// Maximum number of open streams from other members. Further ones wait to be accepted.
const SERVED_STREAMS_MAX: usize = 128;
/// Maximum number of open streams from one host. Further ones are closed at once.
const SERVED_STREAMS_PER_HOST_MAX: usize = 64;
/// Maximum number of open streams to other members. Further requests fail.
const REQUESTS_MAX: usize = 256;
/// Maximum number of stream chunks (64 KiB each) in memory for requests from other members. Further chunks
/// wait.
const SERVED_CHUNKS_MAX: usize = 1 << 10;
/// Maximum number of stream chunks in memory for replies to requests of this node. Further chunks wait.
const REPLY_CHUNKS_MAX: usize = 1 << 11;
/// Delay after a stream could not be accepted, usually because this process has too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Shortest time between two published lists of members, multiplied by their number, because the readers of a list go
/// through all of it. The first change after a quiet time is published at once.
const PUBLISH_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(1);
/// Longest time for which a change of the members waits for further ones.
const PUBLISH_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// All state of a running pool.
pub struct Driver {
    machine: Machine,
    name: Text,
    sockets: Sockets,
    seal: Arc<Mutex<Seal>>,
    allowed: Vec<Network>,
    stream_timeout: Duration,
    requests: mpsc::Receiver<Request>,
    /// Requests from streams that other members opened.
    incoming: mpsc::Receiver<Incoming>,
    incoming_sender: mpsc::Sender<Incoming>,
    tasks: JoinSet<TaskResult>,
    served_streams: Arc<Semaphore>,
    served_by_host: HashMap<IpAddr, usize>,
    served_chunks: Arc<Semaphore>,
    reply_chunks: Arc<Semaphore>,
    running_requests: usize,
    joining: Joining,
    host_load: HostLoad,
    /// Callers that wait for the outcome of a ping, by the ID of the ping.
    pings: HashMap<u64, oneshot::Sender<PingOutcome>>,
    last_ping: u64,
    keys: KeyringOperations,
    /// The journal, or `None` while a task writes to it.
    journal: Option<MemberJournal>,
    has_journal: bool,
    saves: Job,
    impostors: Job,
    unsaved: Vec<JournalEntry>,
    save_at: Option<Instant>,
    rejections: RejectionLog,
    accept_at: Option<Instant>,
    accept_errors: net::AcceptErrors,
    members: watch::Sender<Members>,
    /// Whether the machine has other members than `members`.
    has_unpublished_members: bool,
    /// Earliest time at which further changes of the members are published.
    publish_at: Instant,
    admitted: watch::Sender<bool>,
    encrypted: watch::Sender<bool>,
    ended: watch::Sender<Option<EndReason>>,
    shared: Arc<Shared>,
    end: Option<EndReason>,
    stop: CancellationToken,
    packet: Vec<u8>,
}

/// A request that was received over a stream.
struct Incoming {
    from: SocketAddr,
    plain: Vec<u8>,
    reply: oneshot::Sender<Option<Vec<u8>>>,
}

/// Result of a task that the driver started.
enum TaskResult {
    ServedStream(SocketAddr, Result<(), StreamError>),
    FinishedRequest(RequestId, Result<Vec<u8>, RequestError>, Option<seal::OpenError>, SocketAddr),
    JournalSaved(MemberJournal, Result<(), String>),
    KeyringWritten(Result<(), String>),
}

/// What woke the driver.
enum Wakeup {
    Stop,
    Packets,
    TaskResult(TaskResult),
    Request(Request),
    Incoming(Incoming),
    Stream(io::Result<(net::Stream, SocketAddr)>),
    Time,
}

impl Driver {
    /// Binds the sockets. Nothing is sent or received before [`Driver::run`].
    ///
    /// # Errors
    /// If the address is in use, or the name or tags of this node are too large.
    pub(super) fn new(
        mut settings: Settings,
        keyring: Keyring,
        control: Option<Control>,
        requests: mpsc::Receiver<Request>,
        stop: CancellationToken,
    ) -> Result<(Driver, Arc<Shared>), StartError> {
        let sockets = Sockets::bind(settings.bind)?;
        let node = &mut settings.node;
        if node.advertise.port() == 0 {
            node.advertise.set_port(sockets.local.port());
        }
        let journal =
            settings.journal.as_deref().map(|path| MemberJournal::open(path, settings.rejoin_after_leave));
        if let Some(journal) = &journal {
            node.saved_state = journal.saved_state().clone();
        }
        // The generation must increase even if the clock was set back.
        node.generation = unix_millis().max(node.generation).max(node.saved_state.generation + 1);
        let (packets, streams) = node.kind.labels(&node.datacenter);
        let verify_incoming = settings.encryption.verify_incoming;
        let verify_outgoing = settings.encryption.verify_outgoing;
        let (encrypted, is_encrypted) = watch::channel(!keyring.is_empty());
        let sealed = seal::Settings { packets, streams, verify_incoming, verify_outgoing };
        let (name, stream_timeout) = (node.name.clone(), node.timing.stream_timeout);
        let mut machine = Machine::new(settings.node, fastrand::u64(..), now())?;
        if control.is_some() {
            machine.set_control(control, now());
        }
        let (incoming_sender, incoming) = mpsc::channel(SERVED_STREAMS_MAX);
        let (members, members_receiver) = watch::channel(machine.members().clone());
        let (ended, ended_receiver) = watch::channel(None);
        let (admitted, is_admitted) = watch::channel(false);
        let shared = Arc::new(Shared {
            keyless_connections: Default::default(),
            admitted: is_admitted,
            events: broadcast::channel(EVENTS_MAX).0,
            members: members_receiver,
            silent_hosts: watch::Sender::default(),
            ended: ended_receiver,
            coordinate: Mutex::new(machine.coordinate()),
            encrypted: is_encrypted,
            counters: Arc::clone(machine.counters()),
            traffic: Arc::default(),
            supervisor: Default::default(),
            local: sockets.local,
        });
        let driver = Driver {
            machine,
            name,
            sockets,
            seal: Arc::new(Mutex::new(Seal::new(&sealed, fastrand::u64(..), keyring))),
            allowed: settings.allowed,
            stream_timeout,
            requests,
            incoming,
            incoming_sender,
            tasks: JoinSet::new(),
            served_streams: Arc::new(Semaphore::new(SERVED_STREAMS_MAX)),
            served_by_host: HashMap::new(),
            served_chunks: Arc::new(Semaphore::new(SERVED_CHUNKS_MAX)),
            reply_chunks: Arc::new(Semaphore::new(REPLY_CHUNKS_MAX)),
            running_requests: 0,
            joining: Joining::default(),
            host_load: HostLoad::default(),
            pings: HashMap::new(),
            last_ping: 0,
            admitted,
            keys: KeyringOperations::new(settings.encryption.keyring),
            has_journal: journal.is_some(),
            saves: shared.supervisor.job(MEMBERS_NOT_SAVED),
            impostors: shared.supervisor.job(MEMBER_NOT_VERIFIED),
            journal,
            unsaved: Vec::new(),
            save_at: None,
            rejections: RejectionLog::default(),
            accept_at: None,
            accept_errors: net::AcceptErrors::default(),
            members,
            has_unpublished_members: false,
            publish_at: now(),
            encrypted,
            ended,
            shared: Arc::clone(&shared),
            end: None,
            stop,
            packet: Vec::with_capacity(PACKET_BYTES_MAX),
        };
        Ok((driver, shared))
    }

    /// Runs the pool until it is stopped, has left or has a name conflict.
    pub async fn run(mut self) -> EndReason {
        self.run_effects();
        while self.end.is_none() {
            let wakeup = self.wakeup().await;
            self.drain();
            match wakeup {
                Wakeup::Stop => self.end = Some(EndReason::Stopped),
                Wakeup::Packets | Wakeup::Time => {}
                Wakeup::TaskResult(result) => self.on_task_result(result),
                Wakeup::Request(request) => {
                    // The caller expects to find the effect of its request.
                    self.publish_at = now();
                    self.request(request);
                }
                Wakeup::Incoming(Incoming { from, plain, reply }) => {
                    // The request is processed even if the sender has closed the stream.
                    let _sender_gone = reply.send(self.machine.on_request(from, &plain, now()));
                    self.log_rejected_content(from);
                }
                Wakeup::Stream(accepted) => self.accept(accepted),
            }
            self.run_effects();
            self.tick();
            self.publish();
        }
        self.publish_members();
        self.shared.silent_hosts.send_replace(Default::default());
        self.finish().await
    }

    async fn wakeup(&mut self) -> Wakeup {
        let due = self.due().unwrap_or_else(|| now() + Duration::from_secs(3600));
        // Further connections wait in the kernel's queue.
        let accepts = self.accept_at.is_none() && self.served_streams.available_permits() > 0;
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Wakeup::Stop,
            Some(result) = self.tasks.join_next() => match result {
                Ok(result) => Wakeup::TaskResult(result),
                // Only the runtime cancels these tasks, when it shuts down.
                Err(error) if error.is_cancelled() => Wakeup::Stop,
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            },
            Some(incoming) = self.incoming.recv() => Wakeup::Incoming(incoming),
            Some(request) = self.requests.recv() => Wakeup::Request(request),
            accepted = self.sockets.tcp.accept(), if accepts => Wakeup::Stream(accepted),
            // Packets are read after every wakeup. If they woke the driver first, a flood of them would delay
            // everything else.
            _ready = self.sockets.udp.readable() => Wakeup::Packets,
            () = sleep_until(due.into()) => Wakeup::Time,
        }
    }

    fn due(&self) -> Option<Instant> {
        let ours = [self.save_at.filter(|_| self.journal.is_some()), self.accept_at, self.rejections.due()];
        let publish_at = self.has_unpublished_members.then_some(self.publish_at);
        ours.into_iter().chain([publish_at, self.machine.next_timer()]).flatten().min()
    }

    /// Processes all packets that the socket has received.
    fn drain(&mut self) {
        // One byte larger than any packet, to detect packets that are too long.
        let mut buffer = [0; PACKET_BYTES_MAX + 1];
        for _ in 0..PACKETS_PER_ROUND_MAX {
            let (length, from) = match self.sockets.udp.try_recv_from(&mut buffer) {
                Ok(received) => received,
                // The system also reports errors of earlier sends here. They are ignored, because packets may
                // be lost anyway.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => continue,
            };
            let traffic = &self.shared.traffic;
            traffic.packets_in.add_single_writer(1);
            traffic.packet_bytes_in.add_single_writer(length as u64);
            let from = socket::canonical(from);
            if !self.is_allowed(from) {
                continue;
            }
            let opened = match length {
                ..=PACKET_BYTES_MAX => lock(&self.seal).open_packet(&mut buffer[..length]),
                _ => Err(seal::OpenError::Size),
            };
            match opened {
                Ok(plain) => {
                    self.machine.on_packet(from, plain, now());
                    self.log_rejected_content(from);
                }
                Err(error) => self.reject(error, from),
            }
            self.run_effects();
        }
    }

    fn is_allowed(&mut self, from: SocketAddr) -> bool {
        let may = self.allowed.is_empty() || self.allowed.iter().any(|network| network.contains(from.ip()));
        if !may {
            self.shared.traffic.not_allowed.add(1);
            self.rejections.add_not_allowed(from, now());
        }
        may
    }

    fn reject(&mut self, error: seal::OpenError, from: SocketAddr) {
        self.shared.traffic.refused[error.index()].add(1);
        self.rejections.add(error, from, now());
    }

    /// Records what the machine rejected in the last message, for the log.
    fn log_rejected_content(&mut self, from: SocketAddr) {
        let counters = self.machine.counters();
        let content = RejectedContent {
            malformed: counters.malformed.get(),
            unknown_version: counters.unknown_version.get(),
            rejected_members: counters.rejected_members.get(),
            over_limit: counters.over_limit.get(),
        };
        self.rejections.update_content(content, from, now());
    }

    fn tick(&mut self) {
        let now = now();
        self.rejections.write_log(now);
        if let Some(impostors) = self.machine.take_impostors() {
            let part = |(name, address): (Text, SocketAddr)| {
                let cause = Cause { node: name.to_string(), ..Cause::new(format!("{name:?} at {address}")) };
                (cause.text.clone(), cause)
            };
            self.impostors.set(impostors.into_iter().map(part).collect());
        }
        if self.machine.has_backlog(now) && self.host_load.finds_overload(now) {
            self.machine.on_overload(now);
        }
        if self.accept_at.is_some_and(|at| at <= now) {
            self.accept_at = None;
        }
        if self.machine.next_timer().is_some_and(|due| due <= now) {
            self.machine.tick(now);
            self.run_effects();
        }
        self.save_journal(now);
    }

    /// Carries out the machine's pending effects.
    fn run_effects(&mut self) {
        let effects: Vec<Effect> = self.machine.effects().collect();
        for effect in effects {
            match effect {
                Effect::Send { to, bytes } => self.send(to, &bytes),
                Effect::Request { id, to, bytes, deadline } => self.send_request(id, to, bytes, deadline),
                Effect::Emit(event) => self.on_pool_event(event),
            }
        }
    }

    fn on_task_result(&mut self, result: TaskResult) {
        match result {
            TaskResult::ServedStream(from, outcome) => self.on_stream_served(from, outcome),
            TaskResult::FinishedRequest(id, outcome, error, to) => {
                self.running_requests -= 1;
                if let Some(error) = error {
                    self.reject(error, to);
                }
                self.machine.on_reply(id, outcome, now());
            }
            TaskResult::JournalSaved(journal, outcome) => self.on_journal_saved(journal, outcome),
            TaskResult::KeyringWritten(outcome) => {
                let keyring = self.keyring();
                let steps = self.keys.on_file_written(outcome, &keyring, &self.name);
                self.run_steps(steps);
            }
        }
    }

    fn publish_members(&mut self) {
        let members = self.machine.members().clone();
        let interval = (PUBLISH_INTERVAL_PER_MEMBER * members.len() as u32).min(PUBLISH_INTERVAL_MAX);
        (self.has_unpublished_members, self.publish_at) = (false, now() + interval);
        self.members.send_replace(members);
    }

    /// Publishes the coordinates of this node, and the members if that is due.
    fn publish(&mut self) {
        if self.has_unpublished_members && self.publish_at <= now() {
            self.publish_members();
        }
        let now = self.machine.coordinate();
        let mut shared = lock(&self.shared.coordinate);
        if !Arc::ptr_eq(&shared.vec, &now.vec) {
            *shared = now;
        }
    }

    fn on_pool_event(&mut self, event: PoolEvent) {
        match event {
            PoolEvent::MembersChanged if self.publish_at <= now() => self.publish_members(),
            PoolEvent::MembersChanged => self.has_unpublished_members = true,
            PoolEvent::SilentHosts(names) => drop(self.shared.silent_hosts.send_replace(names)),
            // There may be no subscribers.
            PoolEvent::UserEvent(event) => drop(self.shared.events.send(event)),
            PoolEvent::Query(query) if *query.name == *keys::QUERY => {
                let keyring = self.keyring();
                let steps = match self.machine.is_controlled() {
                    true => vec![keys::answer_under_control(query, &keyring)],
                    false => self.keys.on_query(query, &keyring, &self.name),
                };
                self.run_steps(steps);
            }
            // A newer version may send queries that this one does not know. They get no response.
            PoolEvent::Query(_) => {}
            PoolEvent::Response { id, from, payload } => {
                self.keys.on_response(id, &from, &payload, &self.keyring())
            }
            PoolEvent::QueryFinished { id } => self.keys.finish_query(id),
            PoolEvent::JoinFinished { id, outcome } => {
                // The caller must find the new members, but their own event comes later.
                self.publish_members();
                self.joining.finish(id, outcome);
            }
            PoolEvent::PingFinished { id, outcome } => {
                let _caller_gone = self.pings.remove(&id).map(|reply| reply.send(outcome));
            }
            PoolEvent::Admitted(is_admitted) => {
                self.publish_members();
                self.admitted.send_replace(is_admitted);
            }
            PoolEvent::Left => self.end = Some(EndReason::Left),
            PoolEvent::Conflict(why) => self.end = Some(EndReason::Conflict(why)),
            PoolEvent::Save(entry) => self.add_unsaved(entry),
        }
    }

    fn keyring(&self) -> Keyring {
        lock(&self.seal).keyring().clone()
    }
}

/// Used only for generations, which must increase from one start to the next.
fn unix_millis() -> u64 {
    u64::try_from(clock::since_1970().as_millis()).unwrap_or(u64::MAX)
}

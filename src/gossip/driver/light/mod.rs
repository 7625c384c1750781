//! Light members, for `benches/fleet`: each has its own sockets, keys and signed record, but all share one [`Relay`].

mod relay;

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tokio::{
    sync::{Semaphore, broadcast, mpsc, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use self::relay::Relay;
use super::{
    PACKET_BYTES_MAX, REPLY_CHUNKS_MAX,
    interface::{EndReason, Request, Settings, Shared, StartError},
    socket::Sockets,
    stream::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX, Stream, StreamError},
    unix_millis,
};
use crate::{
    Control, Keyring, Machine, Members, Operation, Pool, Report, Seal, Timing,
    identity::{Id, key},
    keyring::KeyringReply,
    seal::{self, Direction},
    wire::stream::{self as wire, Reply},
};
use lictor_catalog::{Coordinate, Text};
use lictor_io::{
    clock::now,
    mutex::lock,
    net::{self, Accept},
    task::spawn,
    threads::Executor,
};

/// All light members of a process. Their names must start with `light-`.
pub struct LightPools {
    executor: Executor,
    timing: Timing,
    state: Mutex<State>,
}

struct State {
    relay: Relay,
    endpoints: HashMap<u64, Arc<Endpoint>>,
    /// The members that the agents see. It has each client agent as it was at first, so that few changes wake all agents.
    published: Members,
    published_at: Instant,
}

/// The sockets, the keys and the channels of one light member.
struct Endpoint {
    key: u64,
    name: Text,
    sockets: Sockets,
    seal: Arc<Mutex<Seal>>,
    shared: Arc<Shared>,
    members: watch::Sender<Members>,
    admitted: watch::Sender<bool>,
}

/// Maximum number of waiting requests of an agent, and of its unread events.
const QUEUE_MAX: usize = 8;
/// Longest time for which the agents do not see a new client agent. They see it sooner if the pool has doubled.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(20);
/// Maximum size of a refusal. A larger reply to a join is decoded only while the table has no living server.
const REFUSAL_BYTES_MAX: usize = 1024;
const ROWS_PER_PUSH: usize = 500;

impl LightPools {
    /// Starts to probe the full members. All tasks run on `executor`, and end with it.
    pub fn new(executor: Executor, timing: Timing) -> Arc<LightPools> {
        let state = State {
            relay: Relay::default(),
            endpoints: HashMap::new(),
            published: Members::new(),
            published_at: now(),
        };
        let pools = Arc::new(LightPools { executor, timing, state: Mutex::new(state) });
        pools.executor.enter(|| spawn(pools.clone().probe()));
        pools
    }

    /// Works like [`Pool::start`], but saves nothing.
    pub fn start(
        self: &Arc<Self>,
        settings: Settings,
        control: Option<Control>,
        stop: CancellationToken,
    ) -> Result<(Pool, JoinHandle<EndReason>), StartError> {
        let Settings { mut node, bind, encryption, .. } = settings;
        let (packets, streams) = node.kind.labels(&node.datacenter);
        let sealed = seal::Settings { packets, streams, verify_incoming: true, verify_outgoing: true };
        let members = watch::Sender::new(Members::new());
        let admitted = watch::Sender::new(false);
        let shared = Arc::new(Shared {
            silent_hosts: watch::Sender::default(),
            events: broadcast::channel(QUEUE_MAX).0,
            members: members.subscribe(),
            admitted: admitted.subscribe(),
            ended: watch::channel(None).1,
            // An agent sends its coordinate to the servers unless that is the origin.
            coordinate: Mutex::new(Coordinate { error: fastrand::f64(), ..Coordinate::origin() }),
            encrypted: watch::channel(true).1,
            counters: Arc::default(),
            traffic: Arc::default(),
            supervisor: Default::default(),
            local: bind,
            keyless_connections: Default::default(),
        });
        let id = Id::new(key(&node.name), node.advertise, unix_millis());
        let endpoint = Arc::new(Endpoint {
            key: id.key,
            name: node.name.clone(),
            sockets: self.executor.enter(|| Sockets::bind(bind))?,
            seal: Arc::new(Mutex::new(Seal::new(&sealed, fastrand::u64(..), Keyring::new(encryption.key)))),
            shared: shared.clone(),
            members,
            admitted,
        });

        if let responder @ None = &mut lock(&self.state).relay.responder {
            *responder = Some(Machine::new(node.clone(), fastrand::u64(..), now())?);
        }
        node.tags.insert("id".into(), node.id.to_string().into());
        node.tags.insert("dc".into(), node.datacenter);
        lock(&self.state).endpoints.insert(id.key, endpoint.clone());
        self.with_relay(|relay| relay.add(id, node.name, node.tags, control));
        let (requests, received) = mpsc::channel(QUEUE_MAX);
        let task = self.executor.enter(|| spawn(self.clone().run(endpoint, received, stop)));
        Ok((Pool { requests, shared }, task))
    }

    /// Sends the full members the rows of this many made-up hosts that were removed.
    ///
    /// # Errors
    /// If no light member has joined, or a full member does not reply.
    pub async fn add_departed(&self, count: usize) -> io::Result<()> {
        let own = self.with_relay(|relay| relay.any_joined()).ok_or(io::ErrorKind::NotConnected)?;
        let endpoint = lock(&self.state).endpoints[&own].clone();
        let full = self.with_relay(|relay| Vec::from_iter(relay.full_members().cloned()));
        for first in (0..count).step_by(ROWS_PER_PUSH) {
            let numbers = first..count.min(first + ROWS_PER_PUSH);
            let rows = self
                .with_relay(|relay| Vec::from_iter(numbers.map(|number| relay.departed_row(own, number))));
            let request = wire::Request::Push { clock: 0, rows };
            for member in full.iter().filter(|member| member.state.is_present()) {
                self.ask(&endpoint, member.address(), &request).await?;
            }
            self.with_relay(|relay| relay.on_request(own, request));
        }
        Ok(())
    }

    /// Passes an input to the relay, and then sends its packets and delivers its events.
    fn with_relay<T>(&self, input: impl FnOnce(&mut Relay) -> T) -> T {
        let State { relay, endpoints, .. } = &mut *lock(&self.state);
        let result = input(relay);
        for (own, to, plain) in relay.packets.drain(..) {
            let mut packet = Vec::new();
            lock(&endpoints[&own].seal).seal_packet(&plain, &mut packet);
            let _may_be_lost = endpoints[&own].sockets.udp.try_send_to(&packet, to);
        }
        for event in relay.events.drain(..) {
            for endpoint in endpoints.values() {
                let _has_no_subscriber = endpoint.shared.events.send(event.clone());
            }
        }
        result
    }

    async fn probe(self: Arc<Self>) {
        loop {
            sleep(self.timing.probe_interval).await;
            self.with_relay(|relay| relay.probe(&self.timing));
            lock(&self.state).publish();
        }
    }

    async fn run(
        self: Arc<Self>,
        endpoint: Arc<Endpoint>,
        mut requests: mpsc::Receiver<Request>,
        stop: CancellationToken,
    ) -> EndReason {
        let mut buffer = [0; PACKET_BYTES_MAX];
        loop {
            tokio::select! {
                () = stop.cancelled() => return EndReason::Stopped,
                Some(request) = requests.recv() => self.on_request(&endpoint, request),
                accepted = endpoint.sockets.tcp.accept() => {
                    if let Ok((tcp, from)) = accepted {
                        spawn(timeout(self.timing.stream_timeout, self.clone().serve(endpoint.clone(), tcp, from)));
                    }
                }
                received = endpoint.sockets.udp.recv_from(&mut buffer) => {
                    let Ok((length, _)) = received else { continue };
                    let opened = lock(&endpoint.seal).open_packet(&mut buffer[..length]);
                    match opened {
                        Ok(plain) => self.with_relay(|relay| relay.on_packet(endpoint.key, plain)),
                        Err(error) => endpoint.shared.traffic.refused[error.index()].add(1),
                    }
                }
            }
        }
    }

    /// Handles a request of the agent. For those that a light member cannot handle, the pool seems to have ended.
    fn on_request(self: &Arc<Self>, endpoint: &Arc<Endpoint>, request: Request) {
        match request {
            Request::Join { addresses, reply } => {
                let join = |(place, to): (usize, SocketAddr)| {
                    (to, spawn(self.clone().join(endpoint.clone(), to, place == 0)))
                };
                let joins = Vec::from_iter(addresses.into_iter().enumerate().map(join));
                spawn(async move {
                    let mut outcomes = Vec::new();
                    for (to, join) in joins {
                        outcomes.push((to, join.await.unwrap_or_else(|error| Err(error.to_string()))));
                    }
                    let _caller_gone = reply.send(outcomes);
                });
            }
            Request::SetControl(control) => {
                self.with_relay(|relay| relay.change(endpoint.key, |member| member.control = control));
            }
            Request::SetTag { name, value, reply } => {
                self.with_relay(|relay| {
                    relay.change(endpoint.key, |member| {
                        member.tags.remove(&name);
                        member.tags.extend(value.map(|value| (name, value)));
                    })
                });
                let _caller_gone = reply.send(Ok(()));
            }
            Request::Keyring { operation, reply, .. } => {
                drop(reply.send(endpoint.change_keyring(&operation)))
            }
            _ => {}
        }
    }

    /// Joins a member. Like a real agent, it asks the first one for the whole table, and the others for a short reply.
    async fn join(
        self: Arc<Self>,
        endpoint: Arc<Endpoint>,
        to: SocketAddr,
        is_first: bool,
    ) -> Result<usize, String> {
        let me = self.with_relay(|relay| relay.own_row(endpoint.key));
        let request = wire::Request::Sync {
            me,
            join: true,
            clock: 0,
            sums: if is_first { Vec::new() } else { vec![0] },
        };
        let reply = self.ask(&endpoint, to, &request).await.map_err(|error| error.to_string())?;
        let knows_server = self.with_relay(|relay| relay.table.living_servers().next().is_some());
        if reply.len() <= REFUSAL_BYTES_MAX || !knows_server {
            match wire::decode(&reply) {
                Ok(Reply::Rows { rows, .. }) => self.with_relay(|relay| relay.on_rows(rows)),
                other => return Err(format!("{other:?}")),
            }
        }
        self.with_relay(|relay| relay.on_joined(endpoint.key));
        let mut state = lock(&self.state);
        state.publish();
        endpoint.members.send_replace(state.published.clone());
        endpoint.admitted.send_replace(true);
        Ok(state.published.len())
    }

    async fn ask(&self, endpoint: &Endpoint, to: SocketAddr, request: &wire::Request) -> io::Result<Vec<u8>> {
        let exchange = async {
            let mut stream =
                endpoint.stream(net::Stream::connect_from(endpoint.sockets.local.ip(), to).await?);
            let mut direction = Direction::request();
            stream.write(&mut direction, &wire::encode(request)).await?;
            stream.read(&mut Direction::reply(&direction), REPLY_BYTES_MAX).await
        };
        timeout(self.timing.stream_timeout, exchange).await?.map_err(io::Error::other)
    }

    async fn serve(
        self: Arc<Self>,
        endpoint: Arc<Endpoint>,
        tcp: net::Stream,
        from: SocketAddr,
    ) -> Option<()> {
        let mut stream = endpoint.stream(tcp);
        let mut direction = Direction::request();
        let request = match stream.read(&mut direction, REQUEST_BYTES_MAX).await {
            Err(StreamError::Keyless) => {
                return endpoint.shared.keyless_connections.get()?.try_send((stream.tcp, from)).ok();
            }
            plain => wire::decode(&plain.ok()?).ok()?,
        };
        let reply = self.with_relay(|relay| relay.on_request(endpoint.key, request))?;
        stream.write(&mut Direction::reply(&direction), &wire::encode(&reply)).await.ok()
    }
}

impl State {
    /// Shows the agents the changes of servers, and sometimes the new client agents.
    fn publish(&mut self) {
        let all = self.relay.table.members();
        let names = self.relay.full_members().filter_map(|entry| Some(&entry.record.as_ref()?.key));
        let servers =
            names.filter_map(|name| all.get_key_value(name)).filter(|(_, member)| member.is_server());
        let mut changed =
            Vec::from_iter(servers.filter(|(name, server)| self.published.get(*name) != Some(server)));
        if all.len() >= 2 * self.published.len() || now() >= self.published_at + PUBLISH_INTERVAL {
            self.published_at = now();
            changed.extend(all.iter().filter(|(name, _)| !self.published.contains_key(*name)));
        }
        if changed.is_empty() {
            return;
        }
        for (name, member) in changed {
            self.published.insert(name.clone(), member.clone());
        }
        for endpoint in self.endpoints.values().filter(|endpoint| *endpoint.admitted.borrow()) {
            endpoint.members.send_replace(self.published.clone());
        }
    }
}

impl Endpoint {
    fn stream(&self, tcp: net::Stream) -> Stream {
        let chunks = Arc::new(Semaphore::new(REPLY_CHUNKS_MAX));
        Stream { tcp, seal: self.seal.clone(), traffic: self.shared.traffic.clone(), chunks }
    }

    fn change_keyring(&self, operation: &Operation) -> Report {
        let mut seal = lock(&self.seal);
        if let Ok(keyring) = seal.keyring().after(operation)
            && keyring != *seal.keyring()
        {
            seal.set_keyring(keyring);
        }
        let mut report = Report::new([self.name.clone()].into(), Vec::new());
        report.add(&self.name, KeyringReply::Keys(seal.keyring().keys().to_vec()));
        report
    }
}

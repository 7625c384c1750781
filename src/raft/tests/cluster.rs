//! Simulated clusters: several servers in one process, whose time, network and disks are simulated. A seed determines
//! delays and faults; a failing test prints it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use bytes::Bytes;
use tokio::time::sleep;

use super::*;
use crate::storage::sim_disk::SimDisk;
use lictor_rpc::{Lane, LaneError, Pending, RaftConnection};

/// A network between simulated servers, which are identified by numbers. Clones share the same network.
#[derive(Clone)]
pub struct Network(Arc<Mutex<State>>);

/// Locked during a request.
type SharedConnection = Arc<tokio::sync::Mutex<Option<Connection>>>;

pub struct State {
    random: fastrand::Rng,
    /// The running servers.
    pub running: BTreeMap<usize, Raft>,
    /// Pairs of servers whose packets in this direction are lost.
    cut: BTreeSet<(usize, usize)>,
    latency: Duration,
    /// Capacity of each connection between two servers.
    bytes_per_sec: u64,
    connections: BTreeMap<(usize, usize, Lane), SharedConnection>,
    /// Number of requests that were sent over each lane.
    pub requests: BTreeMap<Lane, usize>,
}

/// How long a connection lasts although packets are lost.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests on different lanes share the capacity in parts of this size.
const PACKET_BYTES: usize = 64 << 10;

/// Transport of one simulated server.
struct Link {
    network: Network,
    own: usize,
}

impl Network {
    fn new(seed: u64) -> Network {
        Network(Arc::new(Mutex::new(State {
            random: fastrand::Rng::with_seed(seed),
            running: BTreeMap::new(),
            cut: BTreeSet::new(),
            latency: Duration::from_micros(300),
            bytes_per_sec: 1 << 30,
            connections: BTreeMap::new(),
            requests: BTreeMap::new(),
        })))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Loses all packets from one server to another, or stops doing so.
    pub fn cut(&self, from: usize, to: usize, is_cut: bool) {
        let mut state = self.state();
        if is_cut {
            state.cut.insert((from, to))
        } else {
            state.cut.remove(&(from, to))
        };
    }

    /// Separates a server from all others in both directions, or connects it again.
    pub fn isolate(&self, server: usize, is_cut: bool) {
        for other in (1..=9).filter(|other| *other != server) {
            self.cut(server, other, is_cut);
            self.cut(other, server, is_cut);
        }
    }

    /// Ends all cuts.
    pub fn connect_all(&self) {
        self.state().cut.clear();
    }

    /// Returns a server, unless it is stopped.
    pub fn server(&self, number: usize) -> Option<Raft> {
        self.state().running.get(&number).cloned()
    }

    pub fn set_bytes_per_sec(&self, bytes_per_sec: u64) {
        self.state().bytes_per_sec = bytes_per_sec;
    }

    /// Moves a message from one server to another. If packets are lost, the connection breaks after a while.
    async fn deliver(&self, from: usize, to: usize, bytes: usize) -> Result<(), LaneError> {
        for packet in 0..=bytes / PACKET_BYTES {
            let (delay, is_lost) = {
                let mut state = self.state();
                let latency = if packet == 0 {
                    state.latency.mul_f64(0.5 + state.random.f64())
                } else {
                    Duration::ZERO
                };
                let sent =
                    Duration::from_secs_f64(bytes.min(PACKET_BYTES) as f64 / state.bytes_per_sec as f64);
                (latency + sent, state.cut.contains(&(from, to)))
            };
            if is_lost {
                sleep(TCP_TIMEOUT).await;
                return Err(LaneError::Broken("timeout".into()));
            }
            sleep(delay).await;
        }
        Ok(())
    }
}

impl Transport for Link {
    fn call(&self, to: &Peer, lane: Lane, request: Bytes) -> Pending<Result<Bytes, LaneError>> {
        let (network, from, to) = (self.network.clone(), self.own, number_of(to));
        Box::pin(async move {
            *network.state().requests.entry(lane).or_default() += 1;
            let connection = network.state().connections.entry((from, to, lane)).or_default().clone();
            let mut connection = connection.lock().await;
            network.deliver(from, to, request.len()).await?;
            let mut open = match connection.take() {
                Some(open) => open,
                None => {
                    let raft = network.state().running.get(&to).cloned();
                    raft.ok_or(LaneError::Refused)?.answer_connection()
                }
            };
            let answer = open.answer(request).await;
            network.deliver(to, from, answer.as_ref().map_or(0, Bytes::len)).await?;
            // The server may have been killed in the meantime.
            if !network.state().running.contains_key(&to) {
                return Err(LaneError::Broken("the connection was closed".into()));
            }
            *connection = Some(open);
            answer.map_err(LaneError::Rejected)
        })
    }
}

fn number_of(peer: &Peer) -> usize {
    peer.address.port().into()
}

pub fn peer(number: usize) -> Peer {
    let name = format!("server-{number}").into();
    Peer {
        node_id: uuid::Uuid::from_u128(number as u128),
        name,
        address: ([10, 0, 0, 1], number as u16).into(),
    }
}

/// A cluster of simulated servers, numbered from 1.
pub struct Cluster {
    pub network: Network,
    pub disks: BTreeMap<usize, SimDisk>,
    pub servers: BTreeMap<usize, TestServer>,
    pub random: fastrand::Rng,
    /// Size of the log at which a server writes a snapshot.
    pub log_bytes_max: usize,
}

impl Cluster {
    pub async fn start(seed: u64, size: usize) -> Cluster {
        // The servers take their own seeds from this generator.
        fastrand::seed(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        let network = Network::new(random.u64(..));
        let (disks, servers) = (BTreeMap::new(), BTreeMap::new());
        let mut cluster = Cluster { network, disks, servers, random, log_bytes_max: 1 << 20 };
        for number in 1..=size {
            cluster.launch(number).await;
        }
        let voters = cluster.servers.iter().map(|(number, server)| (server.id(), peer(*number))).collect();
        cluster.servers[&1].initialize(voters).await.unwrap();
        cluster
    }

    /// Starts a server with the data on its disk.
    pub async fn launch(&mut self, number: usize) {
        let id = self.random.u64(..);
        let disk = self.disks.entry(number).or_insert_with(|| SimDisk::new(id));
        let shutdown = CancellationToken::new();
        let settings =
            Settings { peer: peer(number), ..Settings::in_memory(peer(number).address, self.log_bytes_max) };
        let link = Arc::new(Link { network: self.network.clone(), own: number });
        let storage = Storage::simulated(disk, 1_000);
        let (raft, task) = Raft::open_with(settings, storage, link, shutdown.clone()).await.unwrap();
        self.network.state().running.insert(number, raft.clone());
        self.servers.insert(number, TestServer { raft, task, shutdown });
    }

    /// Kills the process of a server. Writes that were not synced may be lost, and the other servers notice that its
    /// connections are closed.
    pub async fn kill(&mut self, number: usize) {
        self.disks[&number].crash(&mut self.random);
        let closed = {
            let mut state = self.network.state();
            state.running.remove(&number);
            let all = std::mem::take(&mut state.connections);
            let (closed, open): (BTreeMap<_, _>, _) =
                all.into_iter().partition(|((from, to, _), _)| *from == number || *to == number);
            state.connections = open;
            closed
        };
        drop(closed);
        let server = self.servers.remove(&number).unwrap();
        server.task.abort();
        let _ended = server.raft.consensus.shutdown().await;
    }

    /// Waits until one of the running servers leads, and returns its number.
    pub async fn leader(&self) -> usize {
        wait_for("a leader", || {
            self.servers.iter().find(|(_, server)| server.is_leader()).map(|(number, _)| *number)
        })
        .await
    }

    /// Registers a service at the current leader, and tries again until this is confirmed. Returns how long it took.
    pub async fn write(&self, node: &str, port: u16) -> Duration {
        let start = Instant::now();
        loop {
            let leader = self.leader().await;
            if self.servers[&leader].propose(register(node, port), Proposer::Agent).await.is_ok() {
                return start.elapsed();
            }
        }
    }

    /// Waits until all running servers have the same catalog as the leader.
    pub async fn converge(&self) {
        let leader = self.leader().await;
        wait_for("equal catalogs", || {
            let index = self.servers[&leader].catalog().index();
            self.servers.values().all(|server| server.catalog().index() == index).then_some(())
        })
        .await;
    }
}

impl Drop for Cluster {
    /// Stops all servers. Otherwise their tasks would run until the end of the test.
    fn drop(&mut self) {
        self.network.state().running.clear();
        self.servers.values().for_each(|server| server.shutdown.cancel());
    }
}

/// Waits for a condition, for at most a minute of simulated time.
pub async fn wait_for<T>(what: &str, condition: impl Fn() -> Option<T>) -> T {
    let found = async {
        loop {
            if let Some(found) = condition() {
                return found;
            }
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(60), found).await.unwrap_or_else(|_| panic!("waited in vain for {what}"))
}

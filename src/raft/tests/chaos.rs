//! Random faults in simulated clusters. Servers are killed and restarted, connections are cut, and disks are slow,
//! while clients write and read. No confirmed write may be lost, all reads must be linearizable, and afterwards all
//! servers must have the same catalog.
//!
//! The seed determines the faults and the requests, but not the order of tasks that are ready at the same time. So a
//! failure may need several runs to appear again. `LICTOR_FUZZ_SEED` runs only this seed. `LICTOR_FUZZ_SECS` runs this
//! seed and the following ones for this number of seconds.

#[path = "../../../tests/faults/history.rs"]
mod history;

use std::{
    collections::BTreeMap,
    env,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread, time,
};

use fastrand::Rng;
use tokio::{task::JoinSet, time::sleep};

use self::history::{Event, Operation, is_linearizable};
use super::{
    cluster::{Cluster, Network},
    *,
};
use lictor_catalog::{Answer, KvVerb, KvWrite};

/// State that all clients of a cluster share.
struct Clients {
    network: Network,
    /// Number of servers in the cluster.
    size: usize,
    start: Instant,
    /// A logical clock. It orders the starts and ends of all requests.
    clock: AtomicU64,
    values: AtomicU64,
    histories: Mutex<BTreeMap<String, Vec<Event>>>,
}

const CLIENTS: usize = 4;
/// Clients change to other keys at this interval, because long histories take too long to check.
const KEY_PERIOD: Duration = Duration::from_secs(2);
/// Time limit for the first confirmed write after the end of all faults.
const RECOVERY_WAIT: Duration = Duration::from_secs(5);

#[test]
#[expect(clippy::disallowed_methods, reason = "the clock only limits the duration of the test")]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn clusters_survive_random_faults() {
    let number = |name: &str| env::var(name).ok().and_then(|number| number.parse::<u64>().ok());
    let (first, secs) = (number("LICTOR_FUZZ_SEED"), number("LICTOR_FUZZ_SECS"));
    let end = secs.map(|secs| time::Instant::now() + Duration::from_secs(secs));
    let start = first.unwrap_or(0);
    let count = if first.is_some() { 1 } else { 200 };
    let next_seed = AtomicU64::new(start);
    let (requests, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let run_seeds = || loop {
        let seed = next_seed.fetch_add(1, Ordering::Relaxed);
        if end.map_or(seed >= start + count, |end| time::Instant::now() > end) {
            break;
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        match catch_unwind(AssertUnwindSafe(|| runtime.unwrap().block_on(run(seed)))) {
            Ok(done) => drop(requests.fetch_add(done, Ordering::Relaxed)),
            Err(_) => {
                eprintln!("LICTOR_FUZZ_SEED={seed} failed");
                failed.lock().unwrap().push(seed);
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(run_seeds))));
    println!("{requests:?} requests, last seed {next_seed:?}");
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "these values of LICTOR_FUZZ_SEED failed: {failed:?}");
}

/// Runs a cluster with faults for a while, and checks it. Returns the number of answered requests.
async fn run(seed: u64) -> usize {
    let mut random = Rng::with_seed(seed);
    let size = if random.bool() { 3 } else { 5 };
    let mut cluster = Cluster::start(random.u64(..), size).await;
    cluster.log_bytes_max = random.usize(1_000..20_000);
    let clients = Arc::new(Clients {
        network: cluster.network.clone(),
        size,
        start: Instant::now(),
        clock: AtomicU64::new(0),
        values: AtomicU64::new(0),
        histories: Mutex::default(),
    });
    let stopped = CancellationToken::new();
    let mut running = JoinSet::new();
    for _ in 0..CLIENTS {
        let (clients, random, stopped) = (clients.clone(), Rng::with_seed(random.u64(..)), stopped.clone());
        running.spawn(async move { clients.work(random, stopped).await });
    }
    let end = Instant::now() + Duration::from_millis(random.u64(8_000..12_000));
    while Instant::now() < end {
        sleep(Duration::from_millis(random.u64(..1_000))).await;
        disturb(&mut cluster, size, &mut random).await;
    }
    cluster.network.connect_all();
    for number in 1..=size {
        cluster.disks[&number].set_sync_delay(Duration::ZERO);
        if !cluster.servers.contains_key(&number) {
            cluster.launch(number).await;
        }
    }
    let recovered = timeout(RECOVERY_WAIT, cluster.write("ash", 80)).await;
    assert!(recovered.is_ok(), "no write was confirmed within {RECOVERY_WAIT:?} after the faults");
    stopped.cancel();
    while let Some(ended) = running.join_next().await {
        ended.unwrap();
    }
    cluster.write("ash", 81).await;
    cluster.converge().await;
    let catalog = cluster.servers[&cluster.leader().await].catalog();
    for (number, server) in &cluster.servers {
        assert_eq!(poll_once(server.failed()).await, None, "server {number} has failed");
        assert!(rows(&server.catalog()) == rows(&catalog), "server {number} has another catalog");
    }
    let histories = std::mem::take(&mut *clients.histories.lock().unwrap());
    for (key, mut history) in histories.clone() {
        let (from, until) = (clients.now(), clients.now());
        history.push(Event {
            from,
            until,
            confirmed: true,
            operation: Operation::Read(value(&catalog, &key).0),
        });
        assert!(is_linearizable(&history), "{key}: {history:#?}");
    }
    histories.values().flatten().filter(|event| event.confirmed).count()
}

fn rows(catalog: &Catalog) -> Vec<String> {
    catalog.assert_consistent();
    catalog.rows().map(|row| serde_json::to_string(&row).unwrap()).collect()
}

/// Causes or ends a random fault.
async fn disturb(cluster: &mut Cluster, size: usize, random: &mut Rng) {
    let leader = cluster.servers.iter().find(|(_, server)| server.is_leader()).map(|(number, _)| *number);
    let any = random.usize(1..=size);
    let server = leader.filter(|_| random.bool()).unwrap_or(any);
    let other = 1 + (server + random.usize(..size - 1)) % size;
    let network = cluster.network.clone();
    match random.u8(..16) {
        0..=3 if cluster.servers.contains_key(&server) => {
            let failed = poll_once(cluster.servers[&server].failed()).await;
            assert_eq!(failed, None, "server {server} has failed");
            cluster.kill(server).await;
            if random.bool() {
                sleep(Duration::from_millis(random.u64(..300))).await;
                cluster.launch(server).await;
            }
        }
        0..=6 => {
            let stopped = (1..=size).filter(|number| !cluster.servers.contains_key(number));
            for number in stopped.collect::<Vec<_>>() {
                cluster.launch(number).await;
            }
        }
        7 | 8 => network.cut(server, other, true),
        9 => network.isolate(server, true),
        10..=12 => network.connect_all(),
        13 | 14 => {
            let delay = [0, 1, 5, 20, 100, 400][random.usize(..6)];
            cluster.disks[&server].set_sync_delay(Duration::from_millis(delay));
        }
        _ => {
            if let Some(leader) = leader {
                let raft = cluster.servers[&leader].raft.clone();
                tokio::spawn(async move { drop(raft.transfer_leadership(None).await) });
            }
        }
    }
}

/// Returns the value of a key and the index of its last change, or `(None, 0)` if it does not exist.
fn value(catalog: &Catalog, key: &str) -> (Option<u64>, u64) {
    catalog.entry(key.as_bytes()).map_or((None, 0), |entry| {
        let value = std::str::from_utf8(&entry.value).unwrap();
        (Some(value.parse().unwrap()), entry.modified)
    })
}

impl Clients {
    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }

    fn record(&self, key: &str, event: Event) {
        self.histories.lock().unwrap().entry(key.into()).or_default().push(event);
    }

    /// Sends requests to random servers until `stopped` is cancelled.
    async fn work(&self, mut random: Rng, stopped: CancellationToken) {
        while !stopped.is_cancelled() {
            let servers = (1..=self.size).filter_map(|number| self.network.server(number));
            assert!(servers.filter(Raft::may_read).count() <= 1, "two servers may answer reads");
            let number = random.usize(1..=self.size);
            if let Some(server) = self.network.server(number) {
                self.request(&server, &mut random).await;
            }
            sleep(Duration::from_millis(random.u64(..40))).await;
        }
    }

    async fn request(&self, server: &Raft, random: &mut Rng) {
        let period = self.start.elapsed().as_millis() / KEY_PERIOD.as_millis();
        let key = format!("{period}-{}", random.u8(..2));
        let new = self.values.fetch_add(1, Ordering::Relaxed);
        match random.u8(..10) {
            0..=2 => drop(self.read(server, &key, false).await),
            3 => drop(self.read(server, &key, true).await),
            4..=6 => self.write(server, &key, KvVerb::Set, Operation::Write(new)).await,
            7 | 8 => {
                if let Some((from, index)) = self.read(server, &key, false).await {
                    let swap = Operation::Swap { from, to: new, done: true };
                    self.write(server, &key, KvVerb::Cas(index), swap).await;
                }
            }
            _ => self.write(server, &key, KvVerb::Delete, Operation::Delete).await,
        }
    }

    /// Returns the value of a key and the index of its last change. Returns `None` if this server may not answer.
    async fn read(&self, server: &Raft, key: &str, must_confirm: bool) -> Option<(Option<u64>, u64)> {
        let from = self.now();
        let catalog = if must_confirm {
            server.confirm_leadership().await.ok()?;
            server.catalog()
        } else {
            let catalog = server.catalog();
            server.may_read().then_some(catalog)?
        };
        let found = value(&catalog, key);
        let operation = Operation::Read(found.0);
        self.record(key, Event { from, until: self.now(), confirmed: true, operation });
        Some(found)
    }

    async fn write(&self, server: &Raft, key: &str, verb: KvVerb, operation: Operation) {
        let value = match operation {
            Operation::Write(value) | Operation::Swap { to: value, .. } => value.to_string(),
            Operation::Read(_) | Operation::Delete => String::new(),
        };
        let write = KvWrite { verb, key: key.into(), value: value.as_str().into(), flags: 0 };
        let from = self.now();
        let result = server.propose(Command::Kv(write), Proposer::Agent).await;
        let until = self.now();
        let event = match (result, operation) {
            (Ok(reply), Operation::Swap { from: old, to, .. }) => {
                let done = reply.unwrap().answer == Answer::Done;
                Event { from, until, confirmed: true, operation: Operation::Swap { from: old, to, done } }
            }
            (Ok(reply), operation) => {
                reply.unwrap();
                Event { from, until, confirmed: true, operation }
            }
            (Err(ProposeError::Unknown | ProposeError::Late), operation) => {
                Event { from, until: u64::MAX, confirmed: false, operation }
            }
            // These errors promise that nothing was written. If a client reads the value, the history is invalid.
            (Err(_), _) => return,
        };
        self.record(key, event);
    }
}

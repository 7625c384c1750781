//! Tests of what a server sends if it lags, or if its follower has other writes. The time is simulated.

use std::{collections::BTreeSet, sync::Mutex};

use nix::time::ClockId;
use tokio::time::Instant;

use super::{super::Source, *};
use lictor_catalog::{Subscription, Topic};
use lictor_raft::publish::Published;
use lictor_rpc::{Failure, ReplicaEnd, ReplicaParts};

/// The catalog of a server that can lose the contact with its peers.
struct Isolated {
    raft: Raft,
    since: Mutex<Option<Instant>>,
}

impl Subscribe for Isolated {
    fn catalog(&self) -> Arc<Catalog> {
        self.raft.catalog()
    }

    fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        self.raft.subscribe(topics)
    }
}

impl Source for Isolated {
    fn published(&self) -> &Published {
        self.raft.published()
    }

    fn datacenter_id(&self) -> Option<Uuid> {
        Some(DATACENTER)
    }

    fn rows_since(&self, index: u64) -> Option<BTreeSet<RowKey>> {
        Source::rows_since(&self.raft, index)
    }

    fn age(&self) -> Option<Duration> {
        Some(self.since.lock().unwrap().map_or(Duration::ZERO, |since| since.elapsed()))
    }
}

impl Server {
    /// Starts a server with the instances that have these numbers.
    async fn with(numbers: impl IntoIterator<Item = u32>) -> Server {
        let server = Server::start().await;
        for number in numbers {
            server.raft.propose(register(number, "passing"), Proposer::Agent).await.unwrap().unwrap();
        }
        server
    }
}

impl Follower {
    async fn of(server: &Server) -> Follower {
        let mut follower = Follower::default();
        follower.batch(&mut server.feed.serve(&follower.request()).unwrap()).await;
        follower
    }

    /// Receives the next batch, and returns its end.
    async fn batch(&mut self, parts: &mut ReplicaParts) -> ReplicaEnd {
        loop {
            let part = timeout(DEADLINE, parts.next()).await.unwrap().unwrap();
            let end = part.end.clone();
            self.receive(part);
            if let Some(end) = end {
                return end;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn server_without_its_peers_says_within_seven_seconds_that_it_lags() {
    let server = Server::with(0..3).await;
    let source = Arc::new(Isolated { raft: server.raft.clone(), since: Mutex::default() });
    let feed = Feed::new(source.clone(), Arc::default());
    tokio::spawn(feed.clone().run(server.stop.clone()));
    for millis in (0..3_000).step_by(500) {
        *source.since.lock().unwrap() = None;
        let mut follower = Follower::default();
        let mut parts = feed.serve(&follower.request()).unwrap();
        for _ in 0..3 {
            let end = follower.batch(&mut parts).await;
            assert_eq!((end.is_lagging, end.age_millis), (false, 0), "also if the copy was encoded earlier");
        }
        tokio::time::sleep(Duration::from_millis(millis)).await;
        let cut = Instant::now();
        *source.since.lock().unwrap() = Some(cut);
        while !follower.batch(&mut parts).await.is_lagging {
            assert!(cut.elapsed() <= Duration::from_secs(4));
        }
        assert!(cut.elapsed() <= Duration::from_millis(7_010), "{:?}", cut.elapsed());
    }
    // Such a server does not replace a replica that may be newer.
    for known in [(DATACENTER, 1_000), (Uuid::from_u128(8), 1)] {
        let request = ReplicaRequest { known: Some(known), ..ReplicaRequest::default() };
        assert_eq!(feed.serve(&request).err(), Some(Failure::NoLeader));
    }
    server.stop().await;
}

/// After a copy of the data directory was restored, the server has a lower, the same or a higher index.
#[tokio::test(start_paused = true)]
async fn first_batch_shows_that_a_replica_has_other_writes() {
    let before = Server::with(0..6).await;
    for later_writes in [0, 3, 6] {
        let restored = Server::with((0..3).chain(20..20 + later_writes)).await;
        let mut follower = Follower::of(&before).await;
        follower.batch(&mut restored.feed.serve(&follower.request()).unwrap()).await;
        assert_eq!(follower.digests, (0, 1), "after {later_writes} writes");
        restored.stop().await;
    }
    before.stop().await;
}

#[tokio::test(start_paused = true)]
async fn digest_finds_a_damaged_replica_within_about_a_minute() {
    let server = Server::with(0..50).await;
    let mut follower = Follower::default();
    let mut parts = server.feed.serve(&follower.request()).unwrap();
    let start = Instant::now();
    while follower.digests == (0, 0) {
        server
            .raft
            .propose(register(1, if fastrand::bool() { "passing" } else { "warning" }), Proposer::Agent)
            .await
            .unwrap()
            .unwrap();
        follower.batch(&mut parts).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(follower.digests, (1, 0));
    let indexes = follower.copy.indexes();
    follower.copy.merge(DATACENTER, &indexes, [ReplicaRow::NoNode("node-7".into())]).unwrap();
    while follower.digests == (1, 0) {
        follower.batch(&mut parts).await;
    }
    assert_eq!((follower.digests, follower.complete_copies), ((1, 1), 1));
    assert!(start.elapsed() <= Duration::from_secs(130), "two digests in {:?}", start.elapsed());
    server.stop().await;
}

#[test]
fn digest_depends_only_on_what_replicas_have() {
    let (mut random, mut catalog, mut digester) =
        (fastrand::Rng::with_seed(3), Catalog::default(), Digester::default());
    let mut last = digester.digest(&catalog);
    for _ in 0..100 {
        let rows = |catalog: &Catalog| {
            let is_object = |row: &ReplicaRow| !row.key().is_only_index();
            copied(catalog).1.into_iter().filter(is_object).collect::<Vec<_>>()
        };
        let before = rows(&catalog);
        drop(catalog.apply(random_command(&mut random)));
        let (digest, mut replica) = (digester.digest(&catalog), Catalog::default());
        replica.merge(DATACENTER, &catalog.indexes(), copied(&catalog).1).unwrap();
        assert_eq!(Digester::default().digest(&replica), digest);
        assert_eq!(std::mem::replace(&mut last, digest) == digest, before == rows(&catalog));
    }
}

#[test]
#[ignore = "a measurement: cargo test --release --lib cost_of_digests -- --ignored --nocapture"]
fn cost_of_digests() {
    let cpu_time = || Duration::from(ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap());
    let instance = |number: u32, status| {
        let Command::Register(mut register) = register(number % 5, status) else { unreachable!() };
        register.node.name = format!("node-{}", number / 5).into();
        register.service.as_mut().unwrap().name = format!("web-{}", number % 1_000).into();
        Command::Register(register)
    };
    let (mut catalog, mut digester) = (Catalog::default(), Digester::default());
    for (changes, status) in [(100_000, "passing"), (100, "critical"), (0, "")] {
        let start = cpu_time();
        (0..changes).for_each(|number| drop(catalog.apply(instance(number * (100_000 / changes), status))));
        let written = cpu_time();
        digester.digest(&catalog);
        println!(
            "{changes} changes: {:.1?} to apply them, {:.1?} for the digest",
            written - start,
            cpu_time() - written
        );
    }
}

//! Tests of gossip pools on real sockets. All members run in this process, each at its own address. The tests
//! also print what a member costs.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use lictor_gossip::{
    Encryption, EndReason, Key, Keyring, Kind, OpenError, Operation, Pool, PoolSettings, SavedState, Seal,
    SealSettings, Settings, Status, Timing, Traffic,
};
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::support::{Folder, fresh_address, has_ipv6, is_own_process, own_cpu_time, wait_async};

struct Member {
    name: String,
    pool: Pool,
    stop: CancellationToken,
    task: JoinHandle<EndReason>,
}

impl Member {
    fn start(settings: PoolSettings) -> Member {
        let stop = CancellationToken::new();
        let name = settings.node.name.to_string();
        let (pool, task) = Pool::start(settings, None, stop.clone()).unwrap();
        Member { name, pool, stop, task }
    }

    fn address(&self) -> SocketAddr {
        self.pool.local()
    }

    async fn stop(self) -> EndReason {
        self.stop.cancel();
        ended(self.task).await
    }

    async fn join(&self, other: SocketAddr) -> Result<usize, String> {
        self.pool.join(vec![other]).await.remove(0).1
    }

    fn count(&self, status: Status) -> usize {
        self.pool.members().borrow().values().filter(|member| member.status == status).count()
    }

    /// Waits until this member sees `count` members with a status.
    async fn sees(&self, count: usize, status: Status) {
        let mut members = self.pool.members();
        let condition = members
            .wait_for(|members| members.values().filter(|member| member.status == status).count() == count);
        let late = timeout(DEADLINE, condition).await.is_err();
        assert!(!late, "{} sees {} {status}, not {count}", self.name, self.count(status));
    }
}

const DEADLINE: Duration = Duration::from_secs(90);

async fn ended(task: JoinHandle<EndReason>) -> EndReason {
    timeout(DEADLINE, task).await.expect("the pool ends").expect("it does not panic")
}

fn settings(name: &str, ip: IpAddr) -> PoolSettings {
    let bind = SocketAddr::new(ip, 0);
    PoolSettings {
        node: Settings {
            kind: Kind::Lan,
            name: name.into(),
            id: Uuid::new_v4(),
            datacenter: "dc1".into(),
            advertise: bind,
            tags: [("role".into(), "node".into()), ("build".into(), "1.16.4".into())].into(),
            timing: Timing::lan(),
            generation: 0,
            saved_state: SavedState::default(),
            members_max: 10_000,
            event_bytes_max: 512,
            coordinates: true,
        },
        bind,
        encryption: Encryption::default(),
        journal: None,
        rejoin_after_leave: false,
        allowed: Vec::new(),
    }
}

/// Returns a new loopback address. The system chooses the port.
fn address() -> IpAddr {
    fresh_address().into()
}

fn key(byte: u8) -> Key {
    Key::from_bytes(vec![byte; 32]).unwrap()
}

/// Waits until the condition returns a value, or fails the test.
async fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    wait_async(what, async || condition()).await
}

#[derive(Clone, Copy, Default)]
struct Sent {
    packets: u64,
    bytes: u64,
    stream_bytes: u64,
}

fn sent(members: &[Member]) -> Sent {
    members.iter().fold(Sent::default(), |sum, member| {
        let traffic: &Traffic = member.pool.traffic();
        Sent {
            packets: sum.packets + traffic.packets_out.get(),
            bytes: sum.bytes + traffic.packet_bytes_out.get(),
            stream_bytes: sum.stream_bytes + traffic.stream_bytes_out.get(),
        }
    })
}

/// Bytes of the IP and UDP headers, which the counters do not include.
const HEADS: u64 = 28;
const MEMBERS: usize = 200;

/// An agent that joins itself at another of its addresses gets an error.
#[tokio::test]
async fn agent_cannot_join_itself() {
    let (first, second) = (address(), address());
    let mut own = settings("elm", first);
    own.bind = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
    let elm = Member::start(own);
    let port = elm.address().port();
    let outcome = elm.join(SocketAddr::new(second, port)).await;
    assert_eq!(outcome, Err("this address belongs to the agent itself".into()));
    let oak = Member::start(settings("oak", address()));
    assert_eq!(
        oak.join(SocketAddr::new(second, port)).await,
        Ok(2),
        "another agent can join at the same address"
    );
    elm.stop().await;
    oak.stop().await;
}

/// With this runtime, all pools share one thread. Otherwise the member that all others join would get too little CPU time.
#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "durations are only printed")]
async fn two_hundred_members_join_and_detect_failures() {
    if !is_own_process(&[]) {
        return;
    }
    let mut members: Vec<Member> = (0..MEMBERS)
        .map(|at| {
            let encryption = Encryption { key: Some(key(1)), ..Encryption::default() };
            Member::start(PoolSettings { encryption, ..settings(&format!("member-{at}"), address()) })
        })
        .collect();
    let (began, busy) = (Instant::now(), own_cpu_time());
    let seed = members[0].address();
    let joins: Vec<_> = members[1..]
        .iter()
        .map(|member| {
            let pool = member.pool.clone();
            tokio::spawn(async move { pool.join(vec![seed]).await.remove(0).1 })
        })
        .collect();
    for join in joins {
        join.await.unwrap().unwrap();
    }
    for member in &members {
        member.sees(MEMBERS, Status::Alive).await;
    }
    let joined = sent(&members);
    println!(
        "{MEMBERS} members joined in {:.2?}: {} bytes and {:.2?} of CPU a member",
        began.elapsed(),
        (joined.bytes + joined.packets * HEADS + joined.stream_bytes) / MEMBERS as u64,
        (own_cpu_time() - busy) / MEMBERS as u32
    );

    // The pool is idle when only small packets are sent.
    let mut settled = sent(&members);
    loop {
        let now = idle(&members, settled, 4).await;
        let (packets, bytes) = (now.packets - settled.packets, now.bytes - settled.bytes);
        settled = now;
        // Such packets contain only pings and responses, without other information.
        if bytes < packets * 100 {
            break;
        }
    }
    let (began, busy) = (Instant::now(), own_cpu_time());
    let quiet = idle(&members, settled, 20).await;
    let each = |bytes: u64| bytes as f64 / MEMBERS as f64 / began.elapsed().as_secs_f64();
    println!(
        "idle: {:.2} packets/s, {:.0} B/s by UDP and {:.0} B/s by TCP a member, {:.0} µs/s of CPU",
        each(quiet.packets - settled.packets),
        each(quiet.bytes - settled.bytes + (quiet.packets - settled.packets) * HEADS),
        each(quiet.stream_bytes - settled.stream_bytes),
        (own_cpu_time() - busy).as_secs_f64() * 1e6 / MEMBERS as f64 / began.elapsed().as_secs_f64(),
    );

    let lost: Vec<Member> = members.drain(MEMBERS / 10 * 9..).collect();
    let wrong = Arc::new(AtomicU32::new(0));
    let judges: Vec<_> = members.iter().map(|member| judge(&member.pool, &lost, &wrong)).collect();
    let began = Instant::now();
    for member in lost {
        assert_eq!(member.stop().await, EndReason::Stopped);
    }
    for member in &members {
        member.sees(MEMBERS / 10, Status::Failed).await;
        member.sees(MEMBERS / 10 * 9, Status::Alive).await;
    }
    println!("all members detected the loss of a tenth after {:.2?}", began.elapsed());
    judges.iter().for_each(JoinHandle::abort);
    assert_eq!(wrong.load(Ordering::Relaxed), 0, "healthy members were declared failed");
    let refused: u64 = members.iter().map(|member| member.pool.traffic().refused()).sum();
    assert_eq!(refused, 0, "members accept all packets of other members");
    for member in members {
        member.stop().await;
    }
}

/// Waits until each member has sent `packets` more packets.
async fn idle(members: &[Member], before: Sent, packets: u64) -> Sent {
    let enough = before.packets + packets * members.len() as u64;
    wait_for("packets of an idle pool", || {
        let now = sent(members);
        (now.packets >= enough).then_some(now)
    })
    .await
}

/// Counts the members that this pool reports as failed although they still run.
fn judge(pool: &Pool, lost: &[Member], wrong: &Arc<AtomicU32>) -> JoinHandle<()> {
    let (mut members, wrong) = (pool.members(), Arc::clone(wrong));
    let lost: Vec<String> = lost.iter().map(|member| member.name.clone()).collect();
    tokio::spawn(async move {
        while members.changed().await.is_ok() {
            let now = members.borrow_and_update().clone();
            let failed = now.values().filter(|member| member.status == Status::Failed);
            let healthy = failed.filter(|member| !lost.iter().any(|name| **name == *member.name)).count();
            wrong.fetch_add(healthy as u32, Ordering::Relaxed);
        }
    })
}

#[tokio::test]
async fn keys_can_be_replaced_in_a_running_pool() {
    let folder = Folder::new();
    let start = |at: usize, bind: SocketAddr| {
        let keyring = Some(folder.join(format!("{at}/local.keyring")));
        let encryption = Encryption { key: Some(key(1)), keyring, ..Encryption::default() };
        let mut settings = settings(&format!("member-{at}"), bind.ip());
        (settings.bind, settings.node.advertise) = (bind, bind);
        Member::start(PoolSettings { encryption, ..settings })
    };
    let mut members: Vec<Member> = (0..5).map(|at| start(at, (address(), 0).into())).collect();
    for member in &members[1..] {
        member.join(members[0].address()).await.unwrap();
    }
    for member in &members {
        member.sees(5, Status::Alive).await;
    }
    let counts = |byte: u8, count: usize| (key(byte).base64(), count);
    let all = |operation: Operation| members[0].pool.keyring(operation, false);
    let report = all(Operation::List).await.unwrap();
    assert_eq!((report.error(), report.members), (None, 5));
    assert_eq!((report.keys, report.primary), ([counts(1, 5)].into(), [counts(1, 5)].into()));

    let report = all(Operation::Use(key(2))).await.unwrap();
    assert_eq!(report.error().as_deref(), Some("5/5 nodes reported failure"));
    assert_eq!(report.refused["member-3"], "Requested key is not in the keyring");
    assert_eq!(all(Operation::Install(key(2))).await.unwrap().error(), None);
    // Each member saves its keyring before it responds.
    for at in 0..5 {
        let saved = std::fs::read_to_string(folder.join(format!("{at}/local.keyring"))).unwrap();
        let saved: Vec<String> = serde_json::from_str(&saved).unwrap();
        assert_eq!(saved, [key(1).base64(), key(2).base64()]);
    }
    assert_eq!(all(Operation::Use(key(2))).await.unwrap().error(), None);
    let refused = all(Operation::Remove(key(2))).await.unwrap();
    assert_eq!(refused.refused.len(), 5);
    assert_eq!(refused.refused["member-0"], "Removing the primary key is not allowed");
    assert_eq!(all(Operation::Remove(key(1))).await.unwrap().error(), None);
    let report = all(Operation::List).await.unwrap();
    assert_eq!((report.keys, report.primary), ([counts(2, 5)].into(), [counts(2, 5)].into()));
    let local = members[1].pool.keyring(Operation::List, true).await.unwrap();
    assert_eq!((local.members, local.keys), (1, [counts(2, 1)].into()));

    // An agent that has only the old key cannot join, and does not disturb the pool.
    let stranger = settings("stranger", address());
    let encryption = Encryption { key: Some(key(1)), ..Encryption::default() };
    let stranger = Member::start(PoolSettings { encryption, ..stranger });
    assert!(stranger.join(members[0].address()).await.is_err());
    assert!(members[0].pool.traffic().refused() > 0);
    stranger.stop().await;

    // The saved keyring is used instead of the configured key.
    let returns = members.pop().unwrap();
    let home = returns.address();
    assert_eq!(returns.stop().await, EndReason::Stopped);
    let returned = start(4, home);
    returned.join(members[0].address()).await.unwrap();
    for member in &members {
        member.sees(5, Status::Alive).await;
    }
    for member in members.into_iter().chain([returned]) {
        assert_eq!(member.count(Status::Failed), 0, "{}", member.name);
        member.stop().await;
    }
}

/// Invalid packets and streams are counted, and change nothing.
#[tokio::test]
async fn invalid_messages_change_nothing() {
    let encryption = Encryption { key: Some(key(1)), ..Encryption::default() };
    let start = |name: &str| {
        Member::start(PoolSettings { encryption: encryption.clone(), ..settings(name, address()) })
    };
    let members = [start("one"), start("two")];
    members[1].join(members[0].address()).await.unwrap();
    members[0].sees(2, Status::Alive).await;
    let before = members[0].pool.members().borrow().clone();
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut sent = 0;
    for seed in 0..500 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let length = if seed % 10 == 0 { rng.usize(1401..9000) } else { rng.usize(..1400) };
        let mut bytes: Vec<u8> = (0..length).map(|_| rng.u8(..)).collect();
        if let Some(version) = bytes.first_mut().filter(|_| seed % 2 == 0) {
            *version = 1;
        }
        socket.send_to(&bytes, members[0].address()).await.unwrap();
        sent += 1;
        if seed % 25 == 0 {
            let mut stream = tokio::net::TcpStream::connect(members[0].address()).await.unwrap();
            let mut frame = vec![0x80, 0, 0, 40];
            frame.extend((0..40).map(|_| rng.u8(..)));
            tokio::io::AsyncWriteExt::write_all(&mut stream, &frame).await.unwrap();
            sent += 1;
        }
    }
    // Random content is also sent with valid encryption, and each packet twice.
    let labels = SealSettings {
        packets: "lan dc1".into(),
        streams: "lan stream".into(),
        verify_incoming: true,
        verify_outgoing: true,
    };
    let mut seal = Seal::new(&labels, 7, Keyring::new(Some(key(1))));
    for seed in 0..100 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let plain: Vec<u8> = (0..rng.usize(1..1352)).map(|_| rng.u8(..)).collect();
        let mut bytes = Vec::new();
        seal.seal_packet(&plain, &mut bytes);
        for _ in 0..2 {
            socket.send_to(&bytes, members[0].address()).await.unwrap();
        }
        sent += 1;
    }
    let traffic = Arc::clone(members[0].pool.traffic());
    wait_for("all invalid messages to be counted", || (traffic.refused() >= sent).then_some(())).await;
    assert_eq!(traffic.refused[OpenError::Replayed.index()].get(), 100);
    let now = members[0].pool.members().borrow().clone();
    assert!(before == now, "{now:?}");
    for member in members {
        member.stop().await;
    }
}

/// Streams without a request occupy only part of the capacity, and are closed after the timeout.
#[tokio::test]
async fn silent_streams_do_not_block_other_members() {
    let mut slow = settings("one", address());
    slow.node.timing.stream_timeout = Duration::from_secs(3600);
    let one = Member::start(slow);
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(tokio::net::TcpStream::connect(one.address()).await.unwrap());
    }
    let traffic = Arc::clone(one.pool.traffic());
    wait_for("the surplus streams to be closed", || (traffic.streams_shed.get() >= 136).then_some(())).await;
    let two = Member::start(settings("two", address()));
    two.join(one.address()).await.unwrap();
    one.sees(2, Status::Alive).await;
    drop(silent);
    two.stop().await;
    one.stop().await;

    let mut quick = settings("three", address());
    quick.node.timing.stream_timeout = Duration::from_millis(50);
    let three = Member::start(quick);
    let _silent = tokio::net::TcpStream::connect(three.address()).await.unwrap();
    let traffic = Arc::clone(three.pool.traffic());
    wait_for("the timeout of a stream without a request", || {
        (traffic.streams_broken.get() == 1).then_some(())
    })
    .await;
    three.stop().await;
}

#[tokio::test]
async fn hosts_outside_the_allowed_networks_are_ignored() {
    let (own, known) = (address(), address());
    let allowed = [own, known].map(|address| format!("{address}/32").parse().unwrap()).into();
    let closed = Member::start(PoolSettings { allowed, ..settings("closed", own) });
    let stranger = Member::start(settings("stranger", address()));
    let friend = Member::start(settings("friend", known));
    assert!(stranger.join(closed.address()).await.is_err());
    friend.join(closed.address()).await.unwrap();
    closed.sees(2, Status::Alive).await;
    assert!(closed.pool.traffic().not_allowed.get() > 0);
    for member in [closed, stranger, friend] {
        member.stop().await;
    }
}

#[tokio::test]
async fn members_can_use_ipv6_and_the_unspecified_address() {
    let v6: IpAddr = "::1".parse().unwrap();
    if !has_ipv6() {
        return;
    }
    let one = Member::start(settings("one", v6));
    let two = Member::start(settings("two", v6));
    let mut wide = settings("wide", "::".parse().unwrap());
    wide.node.advertise = "127.0.0.1:0".parse().unwrap();
    let wide = Member::start(wide);
    let four = Member::start(settings("four", address()));
    two.join(one.address()).await.unwrap();
    one.sees(2, Status::Alive).await;
    let port = wide.address().port();
    four.join(SocketAddr::from(([127, 0, 0, 1], port))).await.unwrap();
    wide.sees(2, Status::Alive).await;
    four.sees(2, Status::Alive).await;
    assert_eq!(one.count(Status::Failed) + wide.count(Status::Failed), 0);
    for member in [one, two, wide, four] {
        member.stop().await;
    }
}

/// If two agents on a host have the same address, the second one fails to start and the first one is not
/// affected.
#[tokio::test]
async fn second_agent_with_the_same_address_fails_to_start() {
    let first = Member::start(settings("first", address()));
    let mut second = settings("second", first.address().ip());
    second.bind = first.address();
    let refused = Pool::start(second, None, CancellationToken::new()).err().unwrap().to_string();
    assert!(refused.starts_with(&format!("gossip cannot listen at {}: ", first.address())), "{refused}");
    first.stop().await;
}

/// An agent finds the pool again from its saved members, without configuration.
#[tokio::test]
async fn restarted_agent_rejoins_with_its_saved_members() {
    let folder = Folder::new();
    let file = folder.join("serf/local.snapshot");
    let home = address();
    let start = || Member::start(PoolSettings { journal: Some(file.clone()), ..settings("returns", home) });
    let other = Member::start(settings("other", address()));
    let first = start();
    first.join(other.address()).await.unwrap();
    first.sees(2, Status::Alive).await;
    first.stop().await;
    let again = start();
    again.sees(2, Status::Alive).await;
    other.sees(2, Status::Alive).await;
    again.pool.leave().await;
    assert_eq!(ended(again.task).await, EndReason::Left);
    let saved = std::fs::read_to_string(&file).unwrap();
    assert!(saved.contains("\"left\""), "{saved}");
    other.stop().await;
}

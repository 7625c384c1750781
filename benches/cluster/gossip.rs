//! Measures the CPU and network use of an idle member in pools of 100 and 1,000, encrypted, on loopback
//! sockets. For comparison, the same run measures tasks that only exchange as many packets. It also measures
//! encryption, and what one member's change costs each other member in pools of 50 and 500.
//!
//! ```text
//! cargo bench --bench cluster -- gossip [idle | change] [MEMBERS...]
//! ```

use std::{
    hint::black_box,
    net::{Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use lictor_gossip::{
    Encryption, EndReason, Key, Keyring, Kind, Members, Pool, PoolSettings, SavedState, Seal, SealSettings,
    Settings, Status, Timing,
};
use tokio::{
    net::UdpSocket,
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::support::{Outcome, own_cpu_time, raise_open_files_limit};

const IDLE_MEMBERS: [usize; 2] = [100, 1_000];
const CHANGE_MEMBERS: [usize; 2] = [50, 500];
/// Number of measured changes of each kind, and the time that each has to reach all members.
const CHANGES: usize = 10;
const CHANGE_TIME: Duration = Duration::from_secs(2);
/// Duration of the measurement, and maximum time until a pool is idle.
const MEASURED: Duration = Duration::from_secs(20);
const CALM_WITHIN: Duration = Duration::from_secs(300);
/// Bytes of IP and UDP headers per packet, and of IP and TCP headers per stream, which needs nine segments.
const UDP_HEADS: u64 = 28;
const STREAM_HEADS: u64 = 9 * 40;
/// Average packet size of an idle member.
const BARE_BYTES: usize = 70;

pub fn run(arguments: &[&str]) -> Outcome<()> {
    raise_open_files_limit()?;
    let named: Vec<usize> = arguments.iter().filter_map(|word| word.parse().ok()).collect();
    let sizes = |usual: [usize; 2]| if named.is_empty() { usual.to_vec() } else { named.clone() };
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    if !arguments.contains(&"change") {
        envelopes();
        println!(
            "{:<10}{:>10}{:>10}{:>10}{:>10}{:>12}{:>10}{:>10}",
            "members", "join s", "packets/s", "UDP B/s", "TCP B/s", "CPU µs/s", "base µs/s", "ratio"
        );
        for size in sizes(IDLE_MEMBERS) {
            runtime()?.block_on(idle(size))?;
        }
    }
    if !arguments.contains(&"idle") {
        println!("{:<10}{:<10}{:>10}{:>10}{:>12}", "members", "change", "packets", "CPU µs", "µs/packet");
        for size in sizes(CHANGE_MEMBERS) {
            runtime()?.block_on(changes(size))?;
        }
    }
    Ok(())
}

/// Members that know each other.
struct Running {
    pools: Vec<Pool>,
    tasks: Vec<JoinHandle<EndReason>>,
    stop: CancellationToken,
    /// Time until all members knew each other.
    joined: Duration,
}

impl Running {
    async fn stop(self) -> Outcome<()> {
        self.stop.cancel();
        for task in self.tasks {
            task.await?;
        }
        Ok(())
    }
}

/// Starts members that all join at once, and returns when they are idle.
async fn start(size: usize) -> Outcome<Running> {
    let (stop, began) = (CancellationToken::new(), Instant::now());
    let mut tasks = Vec::new();
    let mut pools: Vec<Pool> = Vec::new();
    for at in 0..size {
        let (pool, task) = Pool::start(settings(at), None, stop.clone())?;
        pools.push(pool);
        tasks.push(task);
    }
    let seed = pools[0].local();
    let mut joining = JoinSet::new();
    for pool in &pools[1..] {
        let pool = pool.clone();
        // If this host is overloaded by all joins at once, some members must retry.
        joining.spawn(async move {
            let mut outcome = pool.join(vec![seed]).await.remove(0).1;
            while outcome.is_err() && began.elapsed() < CALM_WITHIN {
                outcome = pool.join(vec![seed]).await.remove(0).1;
            }
            outcome
        });
    }
    while let Some(joined) = joining.join_next().await {
        joined??;
    }
    for pool in &pools {
        let all = |members: &Members| {
            members.values().filter(|member| member.status == Status::Alive).count() == size
        };
        tokio::time::timeout(CALM_WITHIN, pool.members().wait_for(all)).await??;
    }
    let joined = began.elapsed();
    // The pool is idle when only pings and responses are sent.
    let mut before = Sent::total(&pools);
    loop {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let now = Sent::total(&pools);
        let (packets, bytes) = (now.packets - before.packets, now.bytes - before.bytes);
        before = now;
        if bytes < packets * 100 {
            break;
        }
        if began.elapsed() > CALM_WITHIN {
            return Err("the pool does not become idle".into());
        }
    }
    Ok(Running { pools, tasks, stop, joined })
}

/// Measures what each member spends, beyond its idle work, when one member changes a tag or a new one joins.
async fn changes(size: usize) -> Outcome<()> {
    let mut running = start(size).await?;
    let idle = usage_per_change(&mut running, async |_, _| Ok(())).await?;
    let tag = usage_per_change(&mut running, async |running, number| {
        let mut tags = settings(number).node.tags;
        tags.insert("changed".into(), number.to_string().into());
        Ok(running.pools[number % size].set_tags(tags).await??)
    })
    .await?;
    let join = usage_per_change(&mut running, async |running, number| {
        let (pool, task) = Pool::start(settings(size + number), None, running.stop.clone())?;
        pool.join(vec![running.pools[0].local()]).await.remove(0).1?;
        running.pools.push(pool);
        running.tasks.push(task);
        Ok(())
    })
    .await?;
    for (name, (packets, micros)) in [("tag", tag), ("join", join)] {
        let (packets, micros) = (packets - idle.0, micros - idle.1);
        println!("{size:<10}{name:<10}{packets:>10.1}{micros:>10.0}{:>12.1}", micros / packets);
    }
    running.stop().await
}

/// Makes numbered changes. Returns the packets and the CPU time in µs for one change and one member.
async fn usage_per_change(
    running: &mut Running,
    change: impl AsyncFn(&mut Running, usize) -> Outcome<()>,
) -> Outcome<(f64, f64)> {
    let (mut packets, mut micros) = (0.0, 0.0);
    for number in 0..CHANGES {
        let end = tokio::time::Instant::now() + CHANGE_TIME;
        let (before, busy) = (Sent::total(&running.pools), own_cpu_time());
        change(running, number).await?;
        tokio::time::sleep_until(end).await;
        let share = (CHANGES * running.pools.len()) as f64;
        micros += (own_cpu_time() - busy).as_secs_f64() * 1e6 / share;
        packets += (Sent::total(&running.pools).packets - before.packets) as f64 / share;
    }
    Ok((packets, micros))
}

async fn idle(size: usize) -> Outcome<()> {
    let running = start(size).await?;
    let (pools, joined) = (&running.pools, running.joined);
    let (before, busy, start) = (Sent::total(pools), own_cpu_time(), Instant::now());
    tokio::time::sleep(MEASURED).await;
    let (after, busy, took) = (Sent::total(pools), own_cpu_time() - busy, start.elapsed().as_secs_f64());
    let each = |count: u64| count as f64 / size as f64 / took;
    let packets = after.packets - before.packets;
    running.stop().await?;
    let bare = bare(size, each(packets)).await?;
    let own = busy.as_secs_f64() * 1e6 / size as f64 / took;
    println!(
        "{size:<10}{:>10.1}{:>10.2}{:>10.0}{:>10.0}{own:>12.0}{bare:>10.0}{:>10.1}",
        joined.as_secs_f64(),
        each(packets),
        each(after.bytes - before.bytes + packets * UDP_HEADS),
        each(after.stream_bytes - before.stream_bytes + (after.streams - before.streams) * STREAM_HEADS),
        own / bare,
    );
    Ok(())
}

/// Runs tasks with one socket each. Each sends half as many packets as a member to random others, which send
/// them back. Returns the CPU time in µs per task and second.
async fn bare(size: usize, packets_per_sec: f64) -> Outcome<f64> {
    let mut sockets = Vec::new();
    for at in 0..size {
        sockets.push(UdpSocket::bind(SocketAddr::from((address(at), 0))).await?);
    }
    let places: Vec<SocketAddr> = sockets.iter().map(UdpSocket::local_addr).collect::<Result<_, _>>()?;
    let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
    let every = Duration::from_secs_f64(2.0 / packets_per_sec);
    for (at, socket) in sockets.into_iter().enumerate() {
        let (places, stop) = (places.clone(), stop.clone());
        tasks.spawn(async move {
            let mut rng = fastrand::Rng::with_seed(at as u64);
            let first = tokio::time::Instant::now() + every.mul_f64(rng.f64());
            let mut beat = tokio::time::interval_at(first, every);
            let mut buffer = [0; 2048];
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = beat.tick() => {
                        let _lost = socket.try_send_to(&[1; BARE_BYTES], places[rng.usize(..places.len())]);
                    }
                    Ok((length, from)) = socket.recv_from(&mut buffer) => {
                        if buffer[0] == 1 {
                            let _lost = socket.try_send_to(&[0; BARE_BYTES][..length.min(BARE_BYTES)], from);
                        }
                    }
                }
            }
        });
    }
    let (busy, start) = (own_cpu_time(), Instant::now());
    tokio::time::sleep(MEASURED).await;
    let (busy, took) = (own_cpu_time() - busy, start.elapsed().as_secs_f64());
    stop.cancel();
    while let Some(ended) = tasks.join_next().await {
        ended?;
    }
    Ok(busy.as_secs_f64() * 1e6 / size as f64 / took)
}

/// Measures encryption and decryption of a packet. The sender's key is either known or must be derived first.
/// Copying is measured for comparison.
fn envelopes() {
    const ROUNDS: usize = 200;
    const PACKETS: usize = 1_000;
    let settings = SealSettings {
        packets: "lan dc1".into(),
        streams: "lan".into(),
        verify_incoming: true,
        verify_outgoing: true,
    };
    let keyring = || Keyring::new(Some(Key::from_bytes(vec![7; 32]).expect("32 bytes")));
    println!("{:<10}{:>10}{:>10}{:>14}{:>10}   ns", "bytes", "seal", "open", "open, new key", "copy");
    for length in [70, 1_352] {
        let plain = vec![1; length];
        let (mut sender, mut receiver) =
            (Seal::new(&settings, 1, keyring()), Seal::new(&settings, 2, keyring()));
        let mut packets: Vec<Vec<u8>> = (0..PACKETS).map(|_| Vec::with_capacity(1_400)).collect();
        let mut took = [Duration::ZERO; 4];
        for round in 0..ROUNDS {
            let mut time = |at: usize, work: &mut dyn FnMut()| {
                let start = Instant::now();
                work();
                took[at] += start.elapsed();
            };
            time(0, &mut || {
                for out in &mut packets {
                    out.clear();
                    sender.seal_packet(&plain, out);
                }
            });
            time(1, &mut || {
                for bytes in &mut packets {
                    black_box(receiver.open_packet(bytes)).expect("the packet is valid");
                }
            });
            for (at, out) in packets.iter_mut().enumerate() {
                out.clear();
                Seal::new(&settings, (3 + round * PACKETS + at) as u64, keyring()).seal_packet(&plain, out);
            }
            time(2, &mut || {
                for bytes in &mut packets {
                    black_box(receiver.open_packet(bytes)).expect("the packet is valid");
                }
            });
            time(3, &mut || {
                for out in &mut packets {
                    out.clear();
                    out.extend_from_slice(black_box(&plain));
                }
            });
        }
        let [seal, open, open_new, copy] =
            took.map(|took| took.as_nanos() as f64 / (ROUNDS * PACKETS) as f64);
        println!("{length:<10}{seal:>10.0}{open:>10.0}{open_new:>14.0}{copy:>10.0}");
    }
}

fn settings(at: usize) -> PoolSettings {
    let bind = SocketAddr::from((address(at), 0));
    PoolSettings {
        node: Settings {
            kind: Kind::Lan,
            name: format!("member-{at}").as_str().into(),
            id: Uuid::new_v4(),
            datacenter: "dc1".into(),
            advertise: bind,
            tags: [("role".into(), "node".into()), ("build".into(), "1.16.4:".into())].into(),
            timing: Timing::lan(),
            generation: 0,
            saved_state: SavedState::default(),
            members_max: 10_000,
            event_bytes_max: 512,
            coordinates: true,
        },
        bind,
        encryption: Encryption { key: Key::from_bytes(vec![7; 32]).ok(), ..Encryption::default() },
        journal: None,
        rejoin_after_leave: false,
        allowed: Vec::new(),
    }
}

fn address(at: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 85, 0, 1).to_bits() + at as u32)
}

#[derive(Clone, Copy, Default)]
struct Sent {
    packets: u64,
    bytes: u64,
    streams: u64,
    stream_bytes: u64,
}

impl Sent {
    fn total(pools: &[Pool]) -> Sent {
        pools.iter().fold(Sent::default(), |sum, pool| {
            let traffic = pool.traffic();
            Sent {
                packets: sum.packets + traffic.packets_out.get(),
                bytes: sum.bytes + traffic.packet_bytes_out.get(),
                streams: sum.streams + traffic.streams_out.get(),
                stream_bytes: sum.stream_bytes + traffic.stream_bytes_out.get(),
            }
        })
    }
}

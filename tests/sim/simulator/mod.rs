//! A world in which real agents and commands run in simulated time. The same seed gives the same run.
//!
//! turmoil gives each agent a runtime of its own, and advances all of them in steps. The network is our own, because
//! turmoil's TCP never repeats a lost segment, and its hosts cannot change their addresses.

mod blocking;
pub mod disk;
pub mod hosts;
pub mod links;
pub mod log;
pub mod program;
pub mod tcp;
pub mod threads;
pub mod udp;

use std::{
    fs::File,
    io,
    net::{IpAddr, SocketAddr},
    ops::Range,
    path::Path,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use futures_util::future::{BoxFuture, LocalBoxFuture};
use rand::{SeedableRng, rngs::StdRng};
use tokio::sync::mpsc;

use lictor_io::{
    host::{Output, Signal},
    sim,
};
use program::current;

/// The length of a step in milliseconds. A request and its response need one step.
pub const STEP: u64 = 10;
/// The right time at the start of each simulation: 2030-01-01.
const START_SECS: u64 = 1_893_456_000;

static SEED: AtomicU64 = AtomicU64::new(0);
static NOW: AtomicU64 = AtomicU64::new(0);

/// Runs a scenario. A process can do this only once.
pub fn run(seed: u64, scenario: fn()) {
    SEED.store(seed, Relaxed);
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    ahash::random_state::set_random_source(Counter::default()).expect("no hash map was created yet");
    log::start();
    // A thread draws the keys of its hash maps only once, so the simulation needs a new one.
    let simulation = std::thread::Builder::new().stack_size(64 << 20).spawn(move || {
        enter(seed);
        threads::begin();
        hosts::begin(seed);
        scenario();
        hosts::end();
    });
    simulation.unwrap().join().unwrap();
}

pub fn seed() -> u64 {
    SEED.load(Relaxed)
}

/// Returns the simulated milliseconds at the start of this step.
pub fn now() -> u64 {
    NOW.load(Relaxed)
}

/// Returns the time that a right clock shows.
pub fn right_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(START_SECS) + Duration::from_millis(now())
}

/// Lets all agents run for one step, and then delivers the packets that are due.
fn step() {
    hosts::step();
    NOW.fetch_add(STEP, Relaxed);
    tcp::deliver();
    udp::deliver();
}

fn enter(seed: u64) {
    fastrand::seed(seed);
    sim::enter(&World);
}

/// Replaces the source with which ahash makes its maps differ, because that depends on memory addresses.
#[derive(Default)]
struct Counter(AtomicUsize);

impl ahash::random_state::RandomSource for Counter {
    fn gen_hasher_seed(&self) -> usize {
        self.0.fetch_add(1, Relaxed)
    }
}

struct World;

impl sim::World for World {
    fn wall_clock(&self) -> SystemTime {
        current().wall_clock()
    }

    fn address(&self) -> Option<IpAddr> {
        *current().host_address.lock().unwrap()
    }

    fn connect(&self, from: IpAddr, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn sim::Stream>>> {
        let from = current().source(from);
        Box::pin(async move {
            current().take_descriptor()?;
            for pause in tcp::connection_pauses(from, to.ip()) {
                tokio::time::sleep(pause).await;
                if let Some(stream) = tcp::try_connect(from, to)? {
                    return Ok(Box::new(stream) as _);
                }
            }
            Err(io::ErrorKind::TimedOut.into())
        })
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn sim::Listener>> {
        current().take_descriptor()?;
        Ok(Box::new(tcp::Listener::bind(address)?))
    }

    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn sim::Datagram>> {
        current().take_descriptor()?;
        Ok(Box::new(udp::Socket::bind(address)?))
    }

    fn listeners(&self) -> Vec<SocketAddr> {
        // All hosts share the loopback address, so their programs have different ports.
        tcp::listeners_at([Some(links::LOOPBACK), self.address()].into_iter().flatten())
    }

    fn boot_id(&self) -> String {
        current().disk.boots().to_string()
    }

    fn poll_running(&self, cx: &mut Context) -> Poll<()> {
        program::poll_running(cx)
    }

    fn blocking_time(&self) -> Duration {
        current().disk.delay()
    }

    fn allow_blocking(&self, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(blocking::run(work))
    }

    fn wait_for_lock(&self) {
        assert!(
            !threads::is_first(),
            "a task waits for a mutex that is held during a sync, which blocks its runtime"
        );
        current().disk.wait_for_other_work();
    }

    fn block_on(&self, future: LocalBoxFuture<()>) {
        program::block_on(future);
    }

    fn before_write(&self, file: &File, bytes: Range<u64>) -> io::Result<()> {
        let program = current();
        // The simulator does not see a file being opened, so the first write to a new file fails instead.
        if let Err(error) = program.take_descriptor()
            && file.metadata()?.len() == 0
        {
            return Err(error);
        }
        program.living_disk()?.before_write(file, bytes)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        let program = current();
        program.disk.sync(file, &program)?;
        file.set_modified(self.wall_clock())
    }

    fn free_bytes(&self, _: &Path) -> Option<u64> {
        Some(current().disk.free_bytes())
    }

    fn signals(&self) -> mpsc::Receiver<Signal> {
        current().listen_for_signals()
    }

    fn variable(&self, name: &str) -> Option<String> {
        current().variables.get(name).cloned()
    }

    fn write(&self, to: Output, bytes: &[u8]) {
        current().write(to, &String::from_utf8_lossy(bytes));
    }

    fn read_line(&self) -> String {
        let program = current();
        let mut input = program.input.lock().unwrap();
        let end = input.find('\n').map_or(input.len(), |at| at + 1);
        input.drain(..end).collect()
    }
}

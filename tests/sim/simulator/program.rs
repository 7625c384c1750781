//! The state of a simulated process: an agent, a command, or the scenario itself.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr},
    sync::{
        Arc, LazyLock, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::{Duration, SystemTime},
};

use futures_util::future::LocalBoxFuture;
use tokio::{
    runtime::{self, Handle},
    sync::mpsc,
    time,
};

use super::{disk::Disk, now, right_time, threads};
use lictor_io::host::{Output, Signal};

/// The address of the scenario and of its commands. Its links never fail.
pub const OPERATOR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 97, 0, 1));

#[derive(Default)]
pub struct Program {
    /// Its name in the common log.
    pub name: String,
    pub variables: BTreeMap<String, String>,
    pub input: Mutex<String>,
    /// The level of its log, unless it is INFO.
    pub level: Option<tracing::Level>,
    pub disk: Arc<Disk>,
    /// The seconds by which its wall clock is ahead.
    pub clock: Arc<AtomicI64>,
    /// The address of its host, while that has one.
    pub host_address: Arc<Mutex<Option<IpAddr>>>,
    /// Standard output, standard error, and both together.
    pub output: Mutex<[String; 3]>,
    /// Is set when it has ended. There is no code if it was killed.
    pub exit_code: OnceLock<Option<i32>>,
    /// Whether it got a signal that ends it in order.
    pub is_asked_to_stop: AtomicBool,
    /// Whether it has logged that it stops because Raft has failed.
    pub has_given_up: AtomicBool,
    /// Whether its host has lost power, so that its connections end without a packet.
    pub has_lost_power: AtomicBool,
    /// How often it has continued after it was frozen.
    pub thaws: AtomicUsize,
    /// The number of its open sockets.
    pub sockets: AtomicUsize,
    /// Whether it has no free file descriptors.
    pub lacks_descriptors: Arc<AtomicBool>,
    /// The number of its threads that may wait for the disk.
    pub blocking_threads: AtomicUsize,
    /// The runtime of an agent, while it runs.
    pub runtime: Mutex<Option<Handle>>,
    /// The address of its last listener, from which it sends unless it chooses another one.
    pub address: Mutex<Option<IpAddr>>,
    /// The thread of a command.
    pub thread: OnceLock<Waker>,
    /// While it is frozen, the tasks that want to run.
    pub frozen: Mutex<Option<Vec<Waker>>>,
    pub signals: Mutex<Option<mpsc::Sender<Signal>>>,
}

static SCENARIO: LazyLock<Arc<Program>> = LazyLock::new(Arc::default);
static FROZEN: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The program of the whole thread.
    static OWN: RefCell<Option<Arc<Program>>> = const { RefCell::new(None) };
    static AGENTS: RefCell<Vec<(runtime::Id, Arc<Program>)>> = const { RefCell::new(Vec::new()) };
}

/// Returns the program whose code is running.
pub fn current() -> Arc<Program> {
    let of_runtime = || {
        let id = Handle::try_current().ok()?.id();
        AGENTS.with_borrow(|agents| Some(agents.iter().find(|(own, _)| *own == id)?.1.clone()))
    };
    OWN.with_borrow(Clone::clone).or_else(of_runtime).unwrap_or_else(|| SCENARIO.clone())
}

/// Returns the agents that run.
pub fn agents() -> Vec<Arc<Program>> {
    AGENTS.with_borrow(|agents| agents.iter().map(|(_, program)| program.clone()).collect())
}

/// Is pending while the current program is frozen.
pub fn poll_running(cx: &mut Context) -> Poll<()> {
    if FROZEN.load(Relaxed) > 0
        && let Some(tasks) = current().frozen.lock().unwrap().as_mut()
    {
        tasks.push(cx.waker().clone());
        return Poll::Pending;
    }
    Poll::Ready(())
}

/// Runs the future of a command in its thread, until it ends or the command is killed.
pub fn block_on(mut future: LocalBoxFuture<()>) {
    /// The interval at which the timers of a command are checked. Its sockets wake it earlier.
    const PAUSE: u64 = 100;
    let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let (program, start, started_at) = (current(), runtime.block_on(async { time::Instant::now() }), now());
    while program.exit_code.get().is_none() {
        let until = start + Duration::from_millis(now() - started_at);
        // The clock advances only when all tasks wait, so this does all that is possible now.
        let run = async {
            time::timeout_at(until.max(time::Instant::now() + Duration::from_millis(1)), &mut future).await
        };
        if runtime.block_on(run).is_ok() {
            return;
        }
        threads::block_until(now() + PAUSE);
    }
}

impl Program {
    /// Calls a function as this program.
    pub fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let before = OWN.replace(Some(self.clone()));
        let result = work();
        OWN.set(before);
        result
    }

    /// Assigns the runtime of the caller to this agent.
    pub(super) fn attach(self: &Arc<Self>) {
        AGENTS.with_borrow_mut(|agents| agents.push((Handle::current().id(), self.clone())));
        *self.runtime.lock().unwrap() = Some(Handle::current());
    }

    pub(super) fn detach(self: &Arc<Self>) {
        AGENTS.with_borrow_mut(|agents| agents.retain(|(_, other)| !Arc::ptr_eq(self, other)));
        *self.runtime.lock().unwrap() = None;
    }

    pub fn wall_clock(&self) -> SystemTime {
        let secs = self.clock.load(Relaxed);
        let offset = Duration::from_secs(secs.unsigned_abs());
        if secs < 0 { right_time() - offset } else { right_time() + offset }
    }

    /// Returns the address of a socket that is bound to `requested`.
    pub fn source(&self, requested: IpAddr) -> IpAddr {
        if requested.is_unspecified() { self.address.lock().unwrap().unwrap_or(OPERATOR) } else { requested }
    }

    /// Returns the disk, unless the program has ended. Its destructors still run then, and must not save anything.
    pub fn living_disk(&self) -> io::Result<&Disk> {
        if self.exit_code.get().is_some() {
            Err(io::Error::other("the process has ended"))
        } else {
            Ok(&self.disk)
        }
    }

    /// Fails if the program cannot open another socket or file.
    pub fn take_descriptor(&self) -> io::Result<()> {
        match self.lacks_descriptors.load(Relaxed) {
            true => Err(io::Error::from_raw_os_error(nix::libc::EMFILE)),
            false => Ok(()),
        }
    }

    pub fn write(&self, to: Output, text: &str) {
        self.has_given_up.fetch_or(text.contains("Raft has stopped"), Relaxed);
        let mut output = self.output.lock().unwrap();
        if self.exit_code.get().is_none() {
            output[usize::from(to == Output::Error)].push_str(text);
            output[2].push_str(text);
        }
    }

    pub fn listen_for_signals(&self) -> mpsc::Receiver<Signal> {
        let (sender, receiver) = mpsc::channel(8);
        *self.signals.lock().unwrap() = Some(sender);
        receiver
    }

    /// Sends a signal. Returns `false` if the program does not handle signals yet.
    pub fn signal(&self, signal: Signal) -> bool {
        self.signals.lock().unwrap().as_ref().map(|signals| signals.try_send(signal)).is_some()
    }

    pub fn set_frozen(&self, is_frozen: bool) {
        let before = std::mem::replace(&mut *self.frozen.lock().unwrap(), is_frozen.then(Vec::new));
        FROZEN.fetch_add(is_frozen.into(), Relaxed);
        self.thaws.fetch_add((before.is_some() && !is_frozen).into(), Relaxed);
        FROZEN.fetch_sub(before.is_some().into(), Relaxed);
        before.into_iter().flatten().for_each(Waker::wake);
    }

    /// Wakes the thread of a command.
    pub fn wake(&self) {
        self.thread.get().into_iter().for_each(Waker::wake_by_ref);
    }

    /// Returns the number of tasks of an agent.
    pub fn tasks(&self) -> usize {
        self.runtime.lock().unwrap().as_ref().map_or(0, |runtime| runtime.metrics().num_alive_tasks())
    }
}

//! Threads of a scenario. Only one runs at a time, and it continues until it waits, so their order depends only on the seed.
//!
//! While the first thread waits, it lets the others run and advances the time. The items work like those of `std::thread`.

use std::{
    cell::OnceCell,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
    time::Duration,
};

use super::now;

/// The state of a thread.
#[derive(Default)]
struct Turn {
    /// Whether it is the turn of this thread.
    is_due: AtomicBool,
    is_woken: AtomicBool,
    deadline: AtomicU64,
    has_ended: AtomicBool,
    joiner: Mutex<Option<Waker>>,
}

pub struct Scope<'scope, 'env> {
    inner: &'scope thread::Scope<'scope, 'env>,
    turns: Mutex<Vec<Arc<Turn>>>,
}

pub struct ScopedJoinHandle<'scope, T>(Arc<Turn>, thread::ScopedJoinHandle<'scope, T>);
pub struct JoinHandle<T>(Arc<Turn>, thread::JoinHandle<T>);

static FIRST: OnceLock<(Arc<Turn>, Thread)> = OnceLock::new();
static OTHERS: Mutex<Vec<(Arc<Turn>, Thread)>> = Mutex::new(Vec::new());

thread_local! {
    static OWN: OnceCell<Arc<Turn>> = const { OnceCell::new() };
}

/// Makes the calling thread the first one.
pub(super) fn begin() {
    FIRST.get_or_init(|| (own(), thread::current()));
}

fn own() -> Arc<Turn> {
    OWN.with(|own| own.get_or_init(Arc::default).clone())
}

/// Returns whether the caller is the thread that runs the agents.
pub(super) fn is_first() -> bool {
    FIRST.get().is_some_and(|(first, _)| Arc::ptr_eq(first, &own()))
}

/// Returns the waker that ends [`block_until`] for the calling thread.
pub fn waker() -> Waker {
    own().into()
}

/// Waits until `poll` is ready. Returns `None` after `limit`.
pub fn wait<T>(limit: Option<Duration>, mut poll: impl FnMut(&mut Context) -> Poll<T>) -> Option<T> {
    let (deadline, waker) = (limit.map_or(u64::MAX, |limit| now() + limit.as_millis() as u64), waker());
    loop {
        match poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(value) => return Some(value),
            Poll::Pending if now() >= deadline => return None,
            Poll::Pending => block_until(deadline),
        }
    }
}

/// Waits until this time, or until the waker of this thread is used.
pub fn block_until(deadline: u64) {
    let (own, (first, first_thread)) = (own(), FIRST.get().unwrap());
    own.deadline.store(deadline, SeqCst);
    if !Arc::ptr_eq(&own, first) {
        own.is_due.store(false, SeqCst);
        first_thread.unpark();
        return own.wait_for(true);
    }
    loop {
        run_others();
        if own.take_reason_to_run() {
            return;
        }
        super::step();
    }
}

/// Runs the other threads until all of them wait for a later time.
pub(super) fn run_others() {
    let next = || OTHERS.lock().unwrap().iter().find(|(turn, _)| turn.take_reason_to_run()).cloned();
    while let Some((turn, thread)) = next() {
        turn.is_due.store(true, SeqCst);
        thread.unpark();
        turn.wait_for(false);
        OTHERS.lock().unwrap().retain(|(turn, _)| !turn.has_ended.load(SeqCst));
    }
}

pub fn park_timeout(time: Duration) {
    wait(Some(time), |_| Poll::<()>::Pending);
}

pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let turn = Arc::<Turn>::default();
    let handle = thread::Builder::new().stack_size(16 << 20).spawn(turn.clone().around(work)).unwrap();
    OTHERS.lock().unwrap().push((turn.clone(), handle.thread().clone()));
    JoinHandle(turn, handle)
}

pub fn scope<'env, T>(work: impl for<'scope> FnOnce(&Scope<'scope, 'env>) -> T) -> T {
    thread::scope(|inner| {
        let scope = Scope { inner, turns: Mutex::default() };
        let result = work(&scope);
        scope.turns.into_inner().unwrap().iter().for_each(|turn| turn.wait_for_end());
        result
    })
}

impl<'scope> Scope<'scope, '_> {
    pub fn spawn<T: Send + 'scope>(
        &self,
        work: impl FnOnce() -> T + Send + 'scope,
    ) -> ScopedJoinHandle<'scope, T> {
        let turn = Arc::<Turn>::default();
        let handle = self.inner.spawn(turn.clone().around(work));
        OTHERS.lock().unwrap().push((turn.clone(), handle.thread().clone()));
        self.turns.lock().unwrap().push(turn.clone());
        ScopedJoinHandle(turn, handle)
    }
}

impl<T> ScopedJoinHandle<'_, T> {
    pub fn join(self) -> thread::Result<T> {
        self.0.wait_for_end();
        self.1.join()
    }
}

impl<T> JoinHandle<T> {
    pub fn join(self) -> thread::Result<T> {
        self.0.wait_for_end();
        self.1.join()
    }
}

impl Turn {
    /// Returns the function of a new thread. A panic ends the process, so it need not pass on its turn then.
    fn around<T>(self: Arc<Self>, work: impl FnOnce() -> T + Send) -> impl FnOnce() -> T + Send {
        let seed = fastrand::u64(..);
        move || {
            self.wait_for(true);
            OWN.with(|own| drop(own.set(self.clone())));
            super::enter(seed);
            let result = work();
            self.has_ended.store(true, SeqCst);
            self.joiner.lock().unwrap().take().into_iter().for_each(Waker::wake);
            self.is_due.store(false, SeqCst);
            FIRST.get().unwrap().1.unpark();
            result
        }
    }

    fn take_reason_to_run(&self) -> bool {
        self.is_woken.swap(false, SeqCst) || self.deadline.load(SeqCst) <= now()
    }

    fn wait_for(&self, is_due: bool) {
        while self.is_due.load(SeqCst) != is_due {
            thread::park();
        }
    }

    fn wait_for_end(&self) {
        wait(None, |cx| {
            *self.joiner.lock().unwrap() = Some(cx.waker().clone());
            if self.has_ended.load(SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        });
    }
}

impl Wake for Turn {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, SeqCst);
    }
}

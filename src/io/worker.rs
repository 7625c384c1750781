//! Threads that take jobs from a queue and block on the disk.
//!
//! Their loop is a future that awaits only [`Receiver::recv`]. On a real thread, that call blocks and is never pending.
//! In a simulation, the loop is a task.

#![expect(clippy::disallowed_methods, reason = "only this crate starts threads")]

use std::{
    io,
    sync::mpsc::{self, RecvTimeoutError, SendError, TrySendError},
    thread,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::task::JoinHandle;

use crate::task::spawn_blocking;

/// Adds jobs to a queue.
pub struct Sender<T> {
    jobs: mpsc::SyncSender<T>,
    #[cfg(feature = "sim")]
    bell: Bell,
}

/// Takes jobs from a queue.
pub struct Receiver<T> {
    jobs: mpsc::Receiver<T>,
    #[cfg(feature = "sim")]
    bell: Bell,
}

/// Wakes a simulated worker, also when a sender is dropped.
#[cfg(feature = "sim")]
#[derive(Clone, Default)]
struct Bell(std::sync::Arc<tokio::sync::Notify>);

/// A worker with a thread of its own. It needs no async runtime.
pub struct Worker(Running);

enum Running {
    Thread(thread::JoinHandle<()>),
    #[cfg(feature = "sim")]
    Task(JoinHandle<()>),
}

/// Returns a queue for this many jobs.
pub fn queue<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::sync_channel(capacity);
    #[cfg(feature = "sim")]
    let bell = Bell::default();
    let sender = Sender {
        jobs: sender,
        #[cfg(feature = "sim")]
        bell: bell.clone(),
    };
    let receiver = Receiver {
        jobs: receiver,
        #[cfg(feature = "sim")]
        bell,
    };
    (sender, receiver)
}

/// Starts a worker on a thread of the async runtime.
pub fn spawn(work: BoxFuture<'static, ()>) -> JoinHandle<()> {
    if_simulated!(|world| crate::task::spawn(world.allow_blocking(work)));
    tokio::task::spawn_blocking(|| run(work))
}

fn run(work: BoxFuture<()>) {
    work.now_or_never().expect("a worker awaits only its queue");
}

impl Worker {
    /// Starts a thread with this name.
    ///
    /// # Errors
    /// If the system has no resources for another thread.
    pub fn start(name: &str, work: BoxFuture<'static, ()>) -> io::Result<Worker> {
        if_simulated!(|_world| Ok(Worker(Running::Task(spawn(work)))));
        Ok(Worker(Running::Thread(thread::Builder::new().name(name.into()).spawn(|| run(work))?)))
    }

    /// Waits until the worker has ended or panicked.
    pub async fn ended(self) {
        match self.0 {
            Running::Thread(thread) => drop(spawn_blocking(|| drop(thread.join())).await),
            #[cfg(feature = "sim")]
            Running::Task(task) => drop(task.await),
        }
    }

    /// Like [`ended`](Self::ended), but blocks. A simulated worker ends only afterwards.
    pub fn join(self) {
        match self.0 {
            Running::Thread(thread) => drop(thread.join()),
            #[cfg(feature = "sim")]
            Running::Task(_) => {}
        }
    }
}

impl<T> Sender<T> {
    pub fn try_send(&self, job: T) -> Result<(), TrySendError<T>> {
        #[cfg(feature = "sim")]
        self.bell.0.notify_one();
        self.jobs.try_send(job)
    }

    /// Blocks while the queue is full.
    pub fn send(&self, job: T) -> Result<(), SendError<T>> {
        #[cfg(feature = "sim")]
        self.bell.0.notify_one();
        self.jobs.send(job)
    }
}

impl<T> Receiver<T> {
    /// Waits for the next job. Only a worker may call this.
    pub async fn recv(&mut self, limit: Duration) -> Result<T, RecvTimeoutError> {
        if_simulated!(|world| {
            let next = async move {
                loop {
                    match self.jobs.try_recv() {
                        Err(mpsc::TryRecvError::Empty) => self.bell.0.notified().await,
                        received => return received.map_err(|_| RecvTimeoutError::Disconnected),
                    }
                }
            };
            let job = tokio::time::timeout(limit, next).await.unwrap_or(Err(RecvTimeoutError::Timeout));
            tokio::time::sleep(world.blocking_time()).await;
            job
        });
        self.jobs.recv_timeout(limit)
    }

    /// Returns the jobs that are waiting.
    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        self.jobs.try_iter()
    }
}

#[cfg(feature = "sim")]
impl Drop for Bell {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

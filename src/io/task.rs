//! Starts tasks whose work is boxed. Tokio's own functions compile their whole scheduling code again for each type of
//! future or closure, and these functions only for each type of result.

#![expect(clippy::disallowed_methods, reason = "only this crate starts tasks")]

use std::any::Any;
use std::io;

use futures_util::{
    FutureExt,
    future::{BoxFuture, LocalBoxFuture},
};
use tokio::{
    runtime::{Builder, Handle, RuntimeFlavor},
    sync::{Semaphore, mpsc},
    task::{AbortHandle, JoinError, JoinHandle, JoinSet, block_in_place},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Boxes the work of a task. In a simulation, it also pauses while its process is frozen.
pub(crate) fn boxed<T: 'static>(task: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
    #[cfg(feature = "sim")]
    fn pausing<T: 'static>(
        world: &'static dyn crate::sim::World,
        mut task: BoxFuture<'static, T>,
    ) -> BoxFuture<'static, T> {
        Box::pin(std::future::poll_fn(move |cx| {
            std::task::ready!(world.poll_running(cx));
            task.as_mut().poll(cx)
        }))
    }
    if_simulated!(|world| pausing(world, task.boxed()));
    task.boxed()
}

/// Runs the main future of a command on the calling thread.
///
/// # Errors
/// If the system has no resources for an async runtime.
pub fn block_on<T>(future: LocalBoxFuture<T>) -> io::Result<T> {
    if_simulated!(|world| {
        let mut result = None;
        world.block_on(Box::pin(async { result = Some(future.await) }));
        result.ok_or(io::ErrorKind::Interrupted.into())
    });
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(future);
    // Do not wait for a thread that still reads from standard input.
    runtime.shutdown_background();
    Ok(result)
}

/// Starts a task on the runtime of the caller.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(task))
}

/// Starts work that blocks its thread. It runs to its end, also if the result is dropped.
pub fn spawn_blocking<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + Send + Unpin + use<T, F> {
    start_blocking(Box::new(|| Box::new(work())))
        .map(|result| Ok(*result?.downcast().expect("the result has the type that the work returns")))
}

fn start_blocking(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    if_simulated!(|world| {
        let time = world.blocking_time();
        let (sender, result) = tokio::sync::oneshot::channel();
        spawn(async move {
            tokio::time::sleep(time).await;
            world.allow_blocking(Box::pin(async { drop(sender.send(work())) })).await;
            result.await.expect("the work has ended")
        })
    });
    tokio::task::spawn_blocking(work)
}

/// Waits for a future within the work of [`spawn_blocking`].
///
/// # Panics
/// A simulation cannot wait there. So the future must be ready, as it is with [`channel_from_blocking`] and
/// [`channel_to_blocking`].
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    if_simulated!(|_world| tokio::task::unconstrained(future).now_or_never().expect("the future is ready"));
    Handle::current().block_on(future)
}

/// Returns a channel to which blocking work sends with [`wait`]. In a simulation, it has no limit.
pub fn channel_from_blocking<T>(capacity: usize) -> (mpsc::Sender<T>, mpsc::Receiver<T>) {
    if_simulated!(|_world| mpsc::channel(Semaphore::MAX_PERMITS));
    mpsc::channel(capacity)
}

/// Prepares a channel from which blocking work receives with [`wait`]. A simulation first waits for all values.
pub async fn channel_to_blocking<T>(receiver: mpsc::Receiver<T>) -> mpsc::Receiver<T> {
    if_simulated!(|_world| {
        let (mut receiver, (sender, all)) = (receiver, channel_from_blocking(1));
        while let Some(value) = receiver.recv().await {
            let _has_space = sender.try_send(value);
        }
        all
    });
    receiver
}

/// Starts a task that does `work` until `stop`, and may drop it at any `await`. If the work ends earlier, the task still
/// waits for `stop`, because the owner of the group takes a task that has ended for a fault.
pub fn spawn_until(
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
    work: impl Future<Output = ()> + Send + 'static,
) {
    async fn run(work: BoxFuture<'static, ()>, stop: CancellationToken) {
        stop.run_until_cancelled(work).await;
        stop.cancelled().await;
    }
    tasks.spawn_boxed(run(work.boxed(), stop.clone()));
}

/// Runs one kind of computation whose size a client chooses. Other tasks continue on another thread meanwhile.
pub struct LongWork(Semaphore);

/// Maximum number of long computations of one kind at the same time. Further ones wait in their order.
const LONG_WORK_MAX: usize = 2;

impl LongWork {
    #[expect(clippy::new_without_default, reason = "each value is a static")]
    pub const fn new() -> LongWork {
        LongWork(Semaphore::const_new(LONG_WORK_MAX))
    }

    /// Runs `work` in the task of the caller, so it may borrow. Other futures of this task wait for it.
    pub async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
            return work();
        }
        let _permit = self.0.acquire().await;
        block_in_place(work)
    }

    /// Works like `run` if `is_long` is true. Otherwise it runs `work` at once, which costs no change of threads.
    pub async fn run_if<T>(&self, is_long: bool, work: impl FnOnce() -> T) -> T {
        if is_long { self.run(work).await } else { work() }
    }
}

/// A group of tasks.
pub trait SpawnBoxed<T> {
    type Handle;

    /// Starts a task in this group.
    fn spawn_boxed(self, task: impl Future<Output = T> + Send + 'static) -> Self::Handle;
}

impl<T: Send + 'static> SpawnBoxed<T> for &mut JoinSet<T> {
    type Handle = AbortHandle;

    fn spawn_boxed(self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.spawn(boxed(task))
    }
}

impl<T: Send + 'static> SpawnBoxed<T> for &TaskTracker {
    type Handle = JoinHandle<T>;

    fn spawn_boxed(self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.spawn(boxed(task))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_long_work() {
        static WORK: LongWork = LongWork::new();
        let wait_for_task = || {
            let (done, is_done) = std::sync::mpsc::channel();
            spawn(async move { done.send(()) });
            is_done.recv_timeout(std::time::Duration::from_secs(60))
        };
        assert_eq!(spawn(WORK.run(wait_for_task)).await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn tasks_end_with_their_token_and_not_earlier() {
        let (mut tasks, stop) = (JoinSet::new(), CancellationToken::new());
        let (done, is_done) = tokio::sync::oneshot::channel();
        spawn_until(&mut tasks, &stop, async { done.send(()).unwrap() });
        spawn_until(&mut tasks, &stop, std::future::pending());
        is_done.await.unwrap();
        assert!(tasks.try_join_next().is_none());
        stop.cancel();
        assert_eq!(tasks.join_all().await.len(), 2);
    }
}

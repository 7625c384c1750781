//! Starts tasks whose work is boxed. Tokio's own functions compile their whole scheduling code again for each type of
//! future or closure, and these functions only for each type of result.

use std::any::Any;

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
    task::{AbortHandle, JoinError, JoinHandle, JoinSet, block_in_place},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Starts a task on the runtime of the caller.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Starts work that blocks its thread. It runs to its end, also if the result is dropped.
pub fn spawn_blocking<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + Send + Unpin + use<T, F> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    tokio::task::spawn_blocking(work)
        .map(|result| Ok(*result?.downcast().expect("the result has the type that the work returns")))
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
        self.spawn(task.boxed())
    }
}

impl<T: Send + 'static> SpawnBoxed<T> for &TaskTracker {
    type Handle = JoinHandle<T>;

    fn spawn_boxed(self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.spawn(task.boxed())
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

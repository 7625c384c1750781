//! Starts tasks whose work is boxed. Tokio's own functions compile their whole scheduling code again for each type of
//! future or closure, and these functions only for each type of result.

use std::any::Any;

use futures_util::{FutureExt, future::BoxFuture};
use tokio::task::{AbortHandle, JoinError, JoinHandle, JoinSet};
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

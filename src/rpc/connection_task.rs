//! Decides when the task of an HTTP/2 connection runs, so that one system call writes the messages of several calls.

use std::{
    future::poll_fn,
    panic::AssertUnwindSafe,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU8, Ordering::AcqRel},
    },
    task::{Context, Poll, Wake, Waker, ready},
};

use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, CatchUnwind},
    stream::FuturesUnordered,
    task::AtomicWaker,
};
use tokio::task::{unconstrained, yield_now};

use lictor_io::mutex::lock;

/// The calls that a server runs in the task of their connection. Long work must start a task of its own.
#[derive(Default)]
pub struct Calls {
    added: Arc<Mutex<Vec<Call>>>,
    running: FuturesUnordered<Call>,
    waker: Arc<TaskWaker>,
}

/// A panic ends only its own call.
type Call = CatchUnwind<AssertUnwindSafe<BoxFuture<'static, ()>>>;

/// Wakes a task only while it waits. If a running task wakes itself, tokio also wakes another thread.
#[derive(Default)]
struct TaskWaker {
    state: AtomicU8,
    task: AtomicWaker,
}

const WAITING: u8 = 0;
const RUNNING: u8 = 1;
const WOKEN: u8 = 2;

/// Number of times that a connection and its calls take turns before other tasks may run.
const TURNS_MAX: usize = 4;

impl Calls {
    /// Returns the function with which the connection adds a call. Its limit of streams limits their number.
    pub fn adder(&self) -> impl Fn(BoxFuture<'static, ()>) + use<> {
        let added = self.added.clone();
        move |call| lock(&added).push(AssertUnwindSafe(call).catch_unwind())
    }

    /// Runs a connection and its calls until the connection ends. If this is cancelled, it can be called again.
    pub async fn serve(&mut self, mut connection: Pin<&mut impl Future>) {
        let waker = Waker::from(self.waker.clone());
        poll_fn(|task| {
            self.waker.task.register(task.waker());
            let cx = &mut Context::from_waker(&waker);
            for _ in 0..TURNS_MAX {
                self.waker.state.swap(RUNNING, AcqRel);
                if connection.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(());
                }
                self.poll_calls(cx);
                if self.waker.state.swap(WAITING, AcqRel) != WOKEN {
                    return Poll::Pending;
                }
            }
            task.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    pub fn are_running(&self) -> bool {
        !self.running.is_empty()
    }

    fn poll_calls(&mut self, cx: &mut Context<'_>) {
        self.running.extend(lock(&self.added).drain(..));
        // With tokio's budget for one task, thousands of woken calls would each be polled many times without progress.
        while let Poll::Ready(Some(_)) = unconstrained(self.running.next()).poll_unpin(cx) {}
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if self.state.swap(WOKEN, AcqRel) == WAITING {
            self.task.wake();
        }
    }
}

/// Runs the connection of a client. Each time it is woken, the other ready tasks of its thread first add their requests.
pub async fn run_after_callers<T>(connection: impl Future<Output = T>) -> T {
    let (mut connection, mut others) = (pin!(connection), pin!(yield_now()));
    poll_fn(|cx| {
        ready!(others.as_mut().poll(cx));
        others.set(yield_now());
        connection.as_mut().poll(cx)
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{sync::mpsc, time::timeout};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn connection_gets_the_responses_together_although_a_call_panics() {
        let (mut calls, (respond, mut responses)) = (Calls::default(), mpsc::channel(1000));
        let (add, mut written) = (calls.adder(), Vec::new());
        let connection = async {
            add(Box::pin(async { panic!("a defect of one handler") }));
            for number in 0..1000 {
                let respond = respond.clone();
                add(Box::pin(async move { respond.send(number).await.unwrap() }));
            }
            responses.recv_many(&mut written, 1000).await
        };
        timeout(DEADLINE, calls.serve(pin!(connection))).await.unwrap();
        assert_eq!(written, Vec::from_iter(0..1000));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn connection_gets_the_requests_of_ready_callers_together() {
        let (send, mut requests) = mpsc::unbounded_channel();
        let connection = async move {
            for number in 0..10 {
                let send = send.clone();
                tokio::spawn(async move { send.send(number) });
            }
            requests.recv_many(&mut Vec::new(), 10).await
        };
        let written = timeout(DEADLINE, tokio::spawn(run_after_callers(connection))).await;
        assert_eq!(written.unwrap().unwrap(), 10);
    }
}

//! Lets identical reads at a client agent share one call to a server.
//!
//! A read is sent at once if no identical one is in progress. Otherwise it waits until that one ends, and identical reads
//! that arrive in the meantime get the same response. So each read has arrived before its call is sent, and the response
//! is as current as that of a call of its own. Only a stale read may join a call that was just sent. The token is a part
//! of the request, so the rights are the same.

use std::{
    collections::HashMap,
    hash::{Hash, Hasher},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::TryStreamExt;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout},
};

use crate::http::{
    agent::Pending,
    response::{Body, Outcome, Reply},
};
use lictor_io::{mutex::lock, telemetry::Counter};
use lictor_rpc::{CallError, HttpRequest};

/// The newest call for each read that is in progress. Their number is limited by that of the connections of clients.
#[derive(Default)]
pub struct SharedReads(Mutex<HashMap<Read, Arc<Call>, ahash::RandomState>>);

/// Everything on which the response to a read depends.
#[derive(Clone)]
pub struct Read {
    pub request: Arc<HttpRequest>,
    /// Time for which the server blocks. It replaces the parameter `wait` of the request.
    pub wait: Option<Duration>,
    pub is_stale: bool,
}

/// The response of a server, or why there is none.
pub type Received = Result<Outcome, CallError>;

struct Call {
    created: Instant,
    /// The further reads that wait for the response. `None` if no more may join.
    waiters: Mutex<Option<Vec<oneshot::Sender<Received>>>>,
    /// Notified when this call ends, so that the next identical one can start.
    ended: Notify,
}

enum Role<'a> {
    /// This read makes a call. The second value is the previous call, which is still in progress.
    Caller(OwnCall<'a>, Option<Arc<Call>>),
    Waiter(oneshot::Receiver<Received>),
}

/// The call of a read. Dropping it lets the next one start.
struct OwnCall<'a> {
    reads: &'a SharedReads,
    read: Read,
    call: Arc<Call>,
}

/// Longest time that a read waits for an identical one to end, so that a slow call does not delay later ones. A stale
/// read joins no call that is older.
const DELAY_MAX: Duration = Duration::from_millis(2);
/// Maximum size of a response that identical reads share. If it is larger, each read makes a call of its own.
const BODY_BYTES_MAX: u64 = 16 << 20;

impl SharedReads {
    /// Returns the response of `send`, or that of an identical read, which `shared` counts. `time_limit` applies to
    /// receiving a shared body.
    pub async fn read<'a>(
        &self,
        read: Read,
        time_limit: Duration,
        shared: &Counter,
        send: impl FnOnce() -> Pending<'a, Received>,
    ) -> Received {
        let (own, previous) = match self.join(read, Instant::now()) {
            Role::Caller(own, previous) => (own, previous),
            Role::Waiter(response) => {
                return match response.await {
                    Ok(received) => {
                        shared.add(1);
                        received
                    }
                    // The read that made the call was cancelled, or its response is too large to share.
                    Err(_) => send().await,
                };
            }
        };
        let mut waiters = Vec::new();
        if !own.read.is_stale {
            if let Some(previous) = previous {
                let _is_slow = timeout(DELAY_MAX, previous.ended.notified()).await;
            }
            waiters = own.call.close();
        }
        let received = send().await;
        waiters.append(&mut own.call.close());
        if waiters.is_empty() {
            return received;
        }
        let whole = match received {
            Ok(Ok(Reply {
                status,
                headers,
                body: Body::Forwarded(body, Some(length @ ..=BODY_BYTES_MAX)),
            })) => match timeout(time_limit, body.try_collect::<Vec<_>>()).await {
                Ok(Ok(pieces)) => Ok((status, headers, pieces, length)),
                Ok(Err(_)) => Err(CallError::Broken("stream closed".into())),
                Err(_) => Err(CallError::TimedOut),
            },
            Ok(outcome) => return Ok(outcome),
            Err(error) => Err(error),
        };
        let copy = || {
            let (status, headers, pieces, length) = whole.clone()?;
            let body =
                Body::Forwarded(Box::pin(tokio_stream::iter(pieces.into_iter().map(Ok))), Some(length));
            Ok(Ok(Reply { status, headers, body }))
        };
        for waiter in waiters {
            let _has_left = waiter.send(copy());
        }
        copy()
    }

    fn join(&self, read: Read, now: Instant) -> Role<'_> {
        let mut calls = lock(&self.0);
        if let Some(call) = calls.get(&read).filter(|call| !read.is_stale || now < call.created + DELAY_MAX)
            && let Some(waiters) = &mut *lock(&call.waiters)
        {
            let (waiter, response) = oneshot::channel();
            waiters.push(waiter);
            return Role::Waiter(response);
        }
        let call =
            Arc::new(Call { created: now, waiters: Mutex::new(Some(Vec::new())), ended: Notify::new() });
        let previous = calls.insert(read.clone(), call.clone());
        Role::Caller(OwnCall { reads: self, read, call }, previous)
    }
}

impl Call {
    /// Returns the reads that wait for this call. Later reads need another call.
    fn close(&self) -> Vec<oneshot::Sender<Received>> {
        lock(&self.waiters).take().unwrap_or_default()
    }
}

impl Drop for OwnCall<'_> {
    fn drop(&mut self) {
        drop(self.call.close());
        self.call.ended.notify_one();
        let mut calls = lock(&self.reads.0);
        if calls.get(&self.read).is_some_and(|newest| Arc::ptr_eq(newest, &self.call)) {
            calls.remove(&self.read);
        }
    }
}

/// Ignores the IDs of the requests, so that reads also share calls while the audit log is on.
impl PartialEq for Read {
    fn eq(&self, other: &Read) -> bool {
        let is_same_request = match self.request.id == other.request.id {
            true => self.request == other.request,
            false => {
                HttpRequest { id: other.request.id, ..HttpRequest::clone(&self.request) } == *other.request
            }
        };
        is_same_request && self.wait == other.wait && self.is_stale == other.is_stale
    }
}

impl Eq for Read {}

impl Hash for Read {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.request.uri, &self.request.headers, self.request.source).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;
    use hyper::StatusCode;

    use super::*;

    /// Reads whose calls end when the test says so.
    #[derive(Default)]
    struct Test {
        is_stale: bool,
        reads: SharedReads,
        shared: Counter,
        calls: Mutex<Vec<Option<oneshot::Sender<Received>>>>,
    }

    type Reading<'a> = Pending<'a, Result<String, CallError>>;

    impl Test {
        /// Starts a read with a token.
        fn read(&self, token: &str) -> Reading<'_> {
            let headers = vec![("x-consul-token".into(), token.into())];
            let request = Arc::new(HttpRequest {
                headers,
                id: Some(lictor_rpc::RequestId::random()),
                ..HttpRequest::default()
            });
            let read = Read { request, wait: None, is_stale: self.is_stale };
            let send = || {
                let (call, response) = oneshot::channel();
                lock(&self.calls).push(Some(call));
                response.map(|received| received.expect("the test responds")).boxed()
            };
            let mut reading: Reading = Box::pin(async move {
                let reply = self.reads.read(read, Duration::from_secs(1), &self.shared, send).await?;
                let Ok(Reply { body: Body::Forwarded(body, _), .. }) = reply else { panic!("no body") };
                let pieces: Vec<Bytes> = body.try_collect().await.unwrap();
                Ok(String::from_utf8(pieces.concat()).unwrap())
            });
            self.calls_after(&mut reading);
            reading
        }

        /// Lets a read continue, and returns the number of calls so far.
        fn calls_after(&self, reading: &mut Reading) -> usize {
            assert_eq!(reading.now_or_never(), None);
            lock(&self.calls).len()
        }

        fn respond(&self, call: usize, body: Result<&'static str, CallError>, length: Option<u64>) {
            let received = body.map(|body| {
                let pieces = Box::pin(tokio_stream::once(Ok(Bytes::from(body))));
                Ok(Reply::new(StatusCode::OK, Body::Forwarded(pieces, length)))
            });
            assert!(lock(&self.calls)[call].take().unwrap().send(received).is_ok());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_reads_that_arrive_before_a_call_get_its_result() {
        for result in [Ok("b"), Err(CallError::NoLeader)] {
            let test = Test::default();
            let (first, mut second, third) = (test.read("x"), test.read("x"), test.read("x"));
            assert_eq!(test.calls_after(&mut second), 1);
            test.respond(0, Ok("a"), Some(1));
            assert_eq!(first.await.unwrap(), "a");
            assert_eq!(test.calls_after(&mut second), 2);
            let mut late = test.read("x");
            test.respond(1, result.clone(), Some(1));
            let expected = result.map(String::from);
            assert_eq!((second.await, third.await), (expected.clone(), expected));
            assert_eq!(test.calls_after(&mut late), 3);
            test.respond(2, Ok("c"), Some(1));
            assert_eq!((late.await.unwrap(), test.shared.get()), ("c".into(), 1));
            assert!(lock(&test.reads.0).is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stale_reads_join_a_call_that_was_just_sent() {
        let test = Test { is_stale: true, ..Test::default() };
        let (first, second) = (test.read("x"), test.read("x"));
        tokio::time::advance(DELAY_MAX).await;
        let late = test.read("x");
        test.respond(0, Ok("a"), Some(1));
        test.respond(1, Ok("b"), Some(1));
        assert_eq!([first.await, second.await, late.await].map(Result::unwrap), ["a", "a", "b"]);
        assert!(lock(&test.reads.0).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn reads_wait_neither_for_another_token_nor_for_a_slow_call() {
        let test = Test::default();
        let (_slow, mut same, _other) = (test.read("x"), test.read("x"), test.read("y"));
        assert_eq!(test.calls_after(&mut same), 2);
        tokio::time::advance(2 * DELAY_MAX).await;
        assert_eq!(test.calls_after(&mut same), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn waiter_makes_its_own_call_if_it_cannot_get_the_response() {
        for reason in ["left early", "left late", "too large", "no length"] {
            let test = Test::default();
            let (first, mut caller, mut waiter) = (test.read("x"), test.read("x"), test.read("x"));
            drop(first);
            let calls = if reason == "left early" { 1 } else { test.calls_after(&mut caller) };
            if reason.starts_with("left") {
                drop(caller);
            } else {
                test.respond(1, Ok("b"), (reason == "too large").then_some(BODY_BYTES_MAX + 1));
                assert_eq!(caller.await.unwrap(), "b");
            }
            assert_eq!(test.calls_after(&mut waiter), calls + 1, "{reason}");
            test.respond(calls, Ok("c"), None);
            assert_eq!(waiter.await.unwrap(), "c");
            assert!(lock(&test.reads.0).is_empty());
        }
    }
}

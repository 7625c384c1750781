//! Lets identical reads of the HTTP API share one call to a server.
//!
//! A read is sent at once if no identical one is in progress. Otherwise it waits until that one ends, and identical reads
//! that arrive in the meantime get the same response. So each read has arrived before its call is sent, and the response
//! is as current as that of a call of its own. The token is a part of the request, so the rights are the same, too.

use std::{
    collections::HashMap,
    hash::{Hash, Hasher},
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{TryStreamExt, future::BoxFuture};
use tokio::{sync::oneshot, time::timeout};

use super::{
    call_error::CallError,
    message::{HttpRequest, HttpResponse, Pieces},
};
use crate::{mutex::lock, telemetry::Counter};

/// The reads that are in progress. Their number is limited by that of the connections to the HTTP API.
#[derive(Default)]
pub struct SharedReads(Mutex<HashMap<Arc<Read>, Group>>);

/// A request, and the only server that may get it.
#[derive(PartialEq, Eq)]
pub struct Read(pub HttpRequest, pub Option<SocketAddr>);

pub type Received = Result<(HttpResponse, Pieces), CallError>;

/// The identical reads.
#[derive(Default)]
struct Group {
    calls_in_progress: usize,
    /// The call that is not sent yet.
    next: Option<NextCall>,
}

struct NextCall {
    /// Dropping it starts the call.
    hold: Option<oneshot::Sender<()>>,
    /// The further reads that wait for its response.
    passengers: Vec<oneshot::Sender<Received>>,
}

enum Role<'a> {
    /// This read makes the call, after the receiver has been woken.
    Caller(Call<'a>, Option<oneshot::Receiver<()>>),
    Passenger(oneshot::Receiver<Received>),
}

/// A call of a group. Dropping it lets the next one start.
struct Call<'a> {
    reads: &'a SharedReads,
    read: Arc<Read>,
    is_sent: bool,
}

/// Longest time that a read waits for an identical one to end, so that a slow call does not delay later ones.
const DELAY_MAX: Duration = Duration::from_millis(2);
/// Maximum size of a shared response, which is kept in memory. If it is larger, each read makes a call of its own.
const BODY_BYTES_MAX: u64 = 16 << 20;

impl SharedReads {
    /// Returns the response of `send`, or that of an identical read, which `shared` counts. `time_limit` applies to
    /// receiving a shared body.
    pub async fn read<'a>(
        &self,
        read: Read,
        time_limit: Duration,
        shared: &Counter,
        send: impl FnOnce() -> BoxFuture<'a, Received>,
    ) -> Received {
        let (mut call, hold) = match self.join(read) {
            Role::Caller(call, hold) => (call, hold),
            Role::Passenger(response) => {
                return match response.await {
                    Ok(received) => {
                        shared.add(1);
                        received
                    }
                    // The client of the caller has left, or the response is too large.
                    Err(_) => send().await,
                };
            }
        };
        let mut passengers = Vec::new();
        if let Some(hold) = hold {
            drop(timeout(DELAY_MAX, hold).await);
            passengers = call.start();
        }
        let whole = match send().await {
            Ok((head, body)) if passengers.is_empty() || head.length.is_none_or(|it| it > BODY_BYTES_MAX) => {
                return Ok((head, body));
            }
            Ok((head, body)) => collect(body, time_limit).await.map(|body| (head, body)),
            Err(error) => Err(error),
        };
        let copy = || whole.clone().map(|(head, body)| (head, stream(body)));
        for passenger in passengers {
            let _has_left = passenger.send(copy());
        }
        copy()
    }

    fn join(&self, read: Read) -> Role<'_> {
        let mut groups = lock(&self.0);
        if let Some(Group { next: Some(next), .. }) = groups.get_mut(&read) {
            let (passenger, response) = oneshot::channel();
            next.passengers.push(passenger);
            return Role::Passenger(response);
        }
        let read = Arc::new(read);
        let group = groups.entry(read.clone()).or_default();
        if group.calls_in_progress == 0 {
            group.calls_in_progress = 1;
            return Role::Caller(Call { reads: self, read, is_sent: true }, None);
        }
        let (hold, released) = oneshot::channel();
        group.next = Some(NextCall { hold: Some(hold), passengers: Vec::new() });
        Role::Caller(Call { reads: self, read, is_sent: false }, Some(released))
    }
}

impl Call<'_> {
    /// Returns the passengers. Later reads wait for another call.
    fn start(&mut self) -> Vec<oneshot::Sender<Received>> {
        let mut groups = lock(&self.reads.0);
        let group = groups.get_mut(&self.read).expect("a group exists while it has a call");
        (self.is_sent, group.calls_in_progress) = (true, group.calls_in_progress + 1);
        group.next.take().map(|next| next.passengers).unwrap_or_default()
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut groups = lock(&self.reads.0);
        let Some(group) = groups.get_mut(&self.read) else { return };
        group.calls_in_progress -= usize::from(self.is_sent);
        match &mut group.next {
            Some(next) if self.is_sent => next.hold = None,
            next => *next = None,
        }
        if group.calls_in_progress == 0 && group.next.is_none() {
            groups.remove(&self.read);
        }
    }
}

impl Hash for Read {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.0.uri, &self.0.headers, self.0.source).hash(state);
    }
}

async fn collect(body: Pieces, time_limit: Duration) -> Result<Vec<Bytes>, CallError> {
    let pieces = timeout(time_limit, body.try_collect()).await.map_err(|_| CallError::TimedOut)?;
    pieces.map_err(|_| CallError::Broken("stream closed".into()))
}

fn stream(body: Vec<Bytes>) -> Pieces {
    Box::pin(tokio_stream::iter(body.into_iter().map(Ok)))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Reads whose calls end when the test says so.
    #[derive(Default)]
    struct Test {
        reads: SharedReads,
        shared: Counter,
        calls: Mutex<Vec<Option<oneshot::Sender<Received>>>>,
    }

    type Reading<'a> = BoxFuture<'a, Result<String, CallError>>;

    impl Test {
        /// Starts a read with a token.
        fn read(&self, token: &str) -> Reading<'_> {
            let headers = vec![("x-consul-token".into(), token.into())];
            let read = Read(HttpRequest { headers, ..HttpRequest::default() }, None);
            let send = || {
                let (call, response) = oneshot::channel();
                lock(&self.calls).push(Some(call));
                response.map(Result::unwrap).boxed()
            };
            let mut reading = Box::pin(async move {
                let (_, body) = self.reads.read(read, Duration::MAX, &self.shared, send).await?;
                Ok(String::from_utf8(collect(body, Duration::MAX).await?.concat()).unwrap())
            });
            assert_eq!((&mut reading).now_or_never(), None);
            reading
        }

        /// Lets a read continue, and returns the number of calls so far.
        fn calls_after(&self, reading: &mut Reading) -> usize {
            assert_eq!(reading.now_or_never(), None);
            lock(&self.calls).len()
        }

        fn respond(&self, call: usize, body: Result<&'static str, CallError>, length: Option<u64>) {
            let head = HttpResponse { length, ..HttpResponse::default() };
            let received = body.map(|body| (head, stream(vec![body.into()])));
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
    async fn reads_wait_neither_for_another_token_nor_for_a_slow_call() {
        let test = Test::default();
        let (_slow, mut same, _other) = (test.read("x"), test.read("x"), test.read("y"));
        assert_eq!(test.calls_after(&mut same), 2);
        tokio::time::advance(2 * DELAY_MAX).await;
        assert_eq!(test.calls_after(&mut same), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn passenger_makes_its_own_call_if_it_cannot_get_the_response() {
        for reason in ["left early", "left late", "too large", "no length"] {
            let test = Test::default();
            let (first, mut caller, mut passenger) = (test.read("x"), test.read("x"), test.read("x"));
            drop(first);
            let calls = if reason == "left early" { 1 } else { test.calls_after(&mut caller) };
            if reason.starts_with("left") {
                drop(caller);
            } else {
                test.respond(1, Ok("b"), Some(BODY_BYTES_MAX + 1).filter(|_| reason == "too large"));
                assert_eq!(caller.await.unwrap(), "b");
            }
            assert_eq!(test.calls_after(&mut passenger), calls + 1, "{reason}");
            test.respond(calls, Ok("c"), None);
            assert_eq!(passenger.await.unwrap(), "c");
            assert!(lock(&test.reads.0).is_empty());
        }
    }
}

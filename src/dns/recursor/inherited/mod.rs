//! Asks the name servers that the host had before lictor. They are neither equal nor modern: the first may know inner names
//! that a later one denies, and any may be slow or drop queries with EDNS.
//!
//! So they are asked in their order, as the C library does. A later server is asked early only while an earlier one shows no
//! sign of life. Its denial then waits until that one has failed.

mod link;
#[cfg(test)]
mod tests;

use std::{
    future::pending,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all, maybe_done};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{codec::Question, response::Response, transport::QueryError};
use lictor_io::mutex::lock;

/// One inherited name server, and what this agent has learned about it.
pub struct NameServer {
    link: Box<dyn Link>,
    memory: Mutex<Memory>,
}

/// The way to a name server. Tests simulate it.
pub trait Link: Send + Sync {
    /// Sends one query. It ends after a time limit.
    fn send<'a>(&'a self, question: &'a Question, has_edns: bool) -> BoxFuture<'a, Outcome>;

    /// Runs a task that may outlast the query that has started it.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Reports a response, or that the server has not even answered a probe.
    fn report(&self, is_alive: bool);
}

pub type Outcome = Result<Response, QueryError>;

#[derive(Default)]
struct Memory {
    responded_at: Option<Instant>,
    /// The last question that it has answered. That answer is probably in its cache, so probes ask it again.
    answered: Option<Arc<Question>>,
    fastest_response: Option<Duration>,
    probed_at: Option<Instant>,
    is_dead: bool,
    /// Until when queries lack EDNS, because only such a query was answered.
    plain_until: Option<Instant>,
}

/// Time without a response after which a query is repeated, and its server is probed.
const REPEAT_AFTER: Duration = Duration::from_millis(150);
/// Time without a sign of life after which the next server is asked. It is also the shortest time between two probes.
const NEXT_AFTER: Duration = Duration::from_millis(250);
/// Time without a response after which a query is sent without EDNS.
const PLAIN_AFTER: Duration = Duration::from_millis(400);
/// Time limit of a probe. It ends before the query that has caused it, so that the next query knows the result.
const PROBE_WAIT: Duration = Duration::from_millis(3750);
/// Time after which EDNS is tried again.
const PLAIN_TIME: Duration = Duration::from_secs(600);
/// Time by which a better response may follow a worse one, and still win.
const TOLERANCE: Duration = Duration::from_millis(20);
/// Longest time for which a response is cached if an earlier server has not responded.
const SUBSTITUTE_SECS: u32 = 5;

/// Returns the response of the first server that has one.
pub fn ask<'a>(servers: &'a [Arc<NameServer>], question: &'a Arc<Question>) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let [first, others @ ..] = servers else { return Err(QueryError::NoResponse) };
        let start = Instant::now();
        let mut later = pin!(maybe_done(async { ask(others, question).await }));
        let later_wins = async {
            sleep(first.head_start()).await;
            if !first.has_responded_since(start) {
                later.as_mut().await;
            }
            let response = later.as_mut().output_mut().and_then(|outcome| outcome.as_ref().ok());
            if response.is_some_and(Response::is_name_error) {
                // A dead server may be back, and slower than before.
                sleep_until(start + NEXT_AFTER).await;
            }
            if !response.is_some_and(|response| !response.is_negative() || first.is_dead()) {
                pending::<()>().await;
            }
        };
        let error = tokio::select! {
            biased;
            outcome = first.ask(question) => match outcome {
                Ok(response) => return Ok(response),
                Err(error) => error,
            },
            () = later_wins => QueryError::NoResponse,
        };
        later.as_mut().await;
        match later.take_output() {
            Some(Ok(mut response)) => {
                response.limit_negative_ttl(SUBSTITUTE_SECS);
                if error == QueryError::NoResponse {
                    response.ttl_secs = response.ttl_secs.min(SUBSTITUTE_SECS);
                }
                Ok(response)
            }
            Some(Err(later_error)) if error == QueryError::NoResponse => Err(later_error),
            _ => Err(error),
        }
    })
}

impl NameServer {
    pub fn new(link: impl Link + 'static) -> Arc<NameServer> {
        Arc::new(NameServer { link: Box::new(link), memory: Mutex::default() })
    }

    /// Asks this server. Without a response, it repeats the query, and then tries it without EDNS.
    async fn ask(self: &Arc<Self>, question: &Arc<Question>) -> Outcome {
        let start = Instant::now();
        if self.is_dead() {
            self.probe(start, question);
        }
        // A client that validates cannot use a response without signatures.
        let has_edns =
            question.dnssec_ok || lock(&self.memory).plain_until.is_none_or(|until| until <= start);
        let repetition = async {
            sleep(REPEAT_AFTER).await;
            self.probe(start, question);
            self.repeat(question, has_edns).await
        };
        let without_edns = async {
            sleep(PLAIN_AFTER).await;
            let response = self.repeat(question, false).await;
            sleep(TOLERANCE).await;
            lock(&self.memory).plain_until = Some(start + PLAIN_TIME);
            response
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.send(question, has_edns) => outcome,
            response = repetition => Ok(response),
            response = without_edns, if has_edns && !question.dnssec_ok => Ok(response),
        };
        self.probe(start, question);
        outcome
    }

    /// Sends a query again. It returns only with a response, because the first attempt decides about a failure.
    async fn repeat(&self, question: &Arc<Question>, has_edns: bool) -> Response {
        match self.send(question, has_edns).await {
            Ok(response) => response,
            Err(_) => pending().await,
        }
    }

    /// Finds out in the background whether this server lives, unless it has responded since `start`. Any single name may be
    /// lost, so it gets several.
    fn probe(self: &Arc<Self>, start: Instant, unanswered: &Arc<Question>) {
        let mut memory = lock(&self.memory);
        if memory.responded_at >= Some(start) || memory.probed_at.is_some_and(|at| at.elapsed() < NEXT_AFTER)
        {
            return;
        }
        memory.probed_at = Some(Instant::now());
        let questions = [
            Some(Question::for_probe().into()),
            memory.answered.clone(),
            memory.is_dead.then(|| unanswered.clone()),
        ];
        let server = self.clone();
        self.link.spawn(Box::pin(async move {
            let responses = join_all(questions.iter().flatten().map(|question| server.send(question, false)));
            let _are_recorded = timeout(PROBE_WAIT, responses).await;
            if !server.has_responded_since(start) {
                lock(&server.memory).is_dead = true;
                server.link.report(false);
            }
        }));
    }

    async fn send(&self, question: &Arc<Question>, has_edns: bool) -> Outcome {
        let start = Instant::now();
        let outcome = self.link.send(question, has_edns).await;
        if !matches!(outcome, Err(QueryError::NoResponse)) {
            self.link.report(true);
            let mut memory = lock(&self.memory);
            memory.responded_at = Some(Instant::now());
            memory.fastest_response =
                Some(memory.fastest_response.unwrap_or(Duration::MAX).min(start.elapsed()));
            memory.is_dead = false;
            if outcome.is_ok() {
                memory.answered = Some(question.clone());
            }
        }
        outcome
    }

    /// Returns the time that this server has for a sign of life. A dead one gets just enough to show that it is back.
    fn head_start(&self) -> Duration {
        let memory = lock(&self.memory);
        let round_trip = memory.fastest_response.unwrap_or_default();
        if memory.is_dead { NEXT_AFTER.min(2 * round_trip + TOLERANCE) } else { NEXT_AFTER }
    }

    fn has_responded_since(&self, start: Instant) -> bool {
        lock(&self.memory).responded_at >= Some(start)
    }

    fn is_dead(&self) -> bool {
        lock(&self.memory).is_dead
    }
}

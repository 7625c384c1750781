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

use futures_util::future::{BoxFuture, maybe_done};
use tokio::time::{Instant, sleep};

use super::{codec::Question, response::Response, transport::QueryError};
use crate::protocol::message::{class, kind};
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
    is_probed: bool,
    is_dead: bool,
    knows_edns: bool,
    /// Until when queries lack EDNS, because only such a query was answered.
    plain_until: Option<Instant>,
}

/// Time without a response after which a query is repeated without EDNS, and its server is probed.
const REPEAT_AFTER: Duration = Duration::from_millis(150);
/// Time without a sign of life after which the next server is asked.
const NEXT_AFTER: Duration = Duration::from_millis(250);
/// Replaces [`NEXT_AFTER`] for a dead server. So it gets its names back with its first response.
const NEXT_AFTER_DEAD: Duration = Duration::from_millis(20);
/// Time after which EDNS is tried again.
const PLAIN_TIME: Duration = Duration::from_secs(600);
/// Longest time for which the denial of a later server is cached.
const LATER_DENIAL_SECS: u32 = 1;

/// Returns the response of the first server that has one.
pub fn ask<'a>(servers: &'a [Arc<NameServer>], question: &'a Arc<Question>) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let [first, others @ ..] = servers else { return Err(QueryError::NoResponse) };
        let start = Instant::now();
        let mut later = pin!(maybe_done(async { ask(others, question).await }));
        let later_wins = async {
            sleep(if first.is_dead() { NEXT_AFTER_DEAD } else { NEXT_AFTER }).await;
            if !first.has_responded_since(start) {
                later.as_mut().await;
            }
            let response = later.as_mut().output_mut().and_then(|outcome| outcome.as_ref().ok());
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
                response.limit_negative_ttl(LATER_DENIAL_SECS);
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

    /// Asks this server, and repeats the query once.
    async fn ask(self: &Arc<Self>, question: &Arc<Question>) -> Outcome {
        let start = Instant::now();
        if self.is_dead() {
            self.probe(start);
        }
        let has_edns =
            question.dnssec_ok || lock(&self.memory).plain_until.is_none_or(|until| until <= start);
        let repetition = async {
            sleep(REPEAT_AFTER).await;
            self.probe(start);
            // A client that validates cannot use a response without signatures.
            let Ok(response) = self.send(question, question.dnssec_ok).await else { return pending().await };
            let mut memory = lock(&self.memory);
            if has_edns && !memory.knows_edns {
                memory.plain_until = Some(start + PLAIN_TIME);
            }
            Ok(response)
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.send(question, has_edns) => outcome,
            outcome = repetition => outcome,
        };
        self.probe(start);
        outcome
    }

    /// Finds out in the background whether this server lives, unless it has responded since `start`. The timeout of one name
    /// does not show that.
    fn probe(self: &Arc<Self>, start: Instant) {
        if self.has_responded_since(start) || std::mem::replace(&mut lock(&self.memory).is_probed, true) {
            return;
        }
        let server = self.clone();
        self.link.spawn(Box::pin(async move {
            let answered = lock(&server.memory).answered.clone();
            let localhost = || Question {
                name: (*b"\x09localhost\0").into(),
                qtype: kind::A,
                qclass: class::IN,
                dnssec_ok: false,
                cd: false,
            };
            let _is_recorded = server.send(&answered.unwrap_or_else(|| localhost().into()), false).await;
            if !server.has_responded_since(start) {
                lock(&server.memory).is_dead = true;
                server.link.report(false);
            }
            lock(&server.memory).is_probed = false;
        }));
    }

    async fn send(&self, question: &Arc<Question>, has_edns: bool) -> Outcome {
        let outcome = self.link.send(question, has_edns).await;
        if !matches!(outcome, Err(QueryError::NoResponse)) {
            self.link.report(true);
            let mut memory = lock(&self.memory);
            memory.responded_at = Some(Instant::now());
            memory.is_dead = false;
            if outcome.is_ok() {
                memory.answered = Some(question.clone());
                memory.knows_edns |= has_edns;
            }
        }
        outcome
    }

    fn has_responded_since(&self, start: Instant) -> bool {
        lock(&self.memory).responded_at >= Some(start)
    }

    fn is_dead(&self) -> bool {
        lock(&self.memory).is_dead
    }
}

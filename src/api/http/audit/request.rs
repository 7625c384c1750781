//! Follows a request of the HTTP API from its head to its response, for the audit log.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::join};
use hyper::{Request, StatusCode};
use tokio::time::{Instant, timeout_at};
use tokio_stream::StreamExt;

use super::{
    objects::{self, Exchange},
    routes::{self, Field},
};
use crate::{
    audit::{self, AuditResult, Entry, Source},
    http::{
        agent::Pending,
        request::{Api, Query},
        response::{Body, Outcome, Reply},
        routing::{Requirement, Route, rights},
    },
};
use lictor_cluster::TokenPurpose;
use lictor_rpc::{ErrorKind, RequestId};

/// A request that gets a line when it is dropped, if it writes, returns secrets or was denied.
pub struct Audited {
    /// Receives the body once it has been read.
    body: BodySlot,
    entry: Entry,
    route: &'static Route,
    /// Whether the route uses the token. Otherwise no server is asked for it.
    uses_token: bool,
    fields: &'static [Field],
    rest: String,
    /// Whether `rest` is the accessor of a token that existed before the request.
    names_token: bool,
    query: Query,
    response: Vec<u8>,
}

/// What the router needs of an audited request.
pub struct Link {
    pub id: RequestId,
    /// Receives the body once it has been read.
    pub body: BodySlot,
}

type BodySlot = Arc<OnceLock<Bytes>>;

/// Maximum size of a response in which the ID of a new object is searched. Larger ones are not read.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Longest wait for the body of a response from another agent. After it, the line lacks the ID of a new object.
const RESPONSE_WAIT: Duration = Duration::from_secs(1);

impl Audited {
    /// `is_forwarded` says whether another agent has sent the request. It then gets no default token.
    pub fn new<B>(
        api: &Api,
        (route, rest): (&'static Route, &str),
        request: &Request<B>,
        id: RequestId,
        source: Source,
        is_forwarded: bool,
    ) -> Audited {
        let (method, cluster) = (request.method(), &api.cluster);
        let query = Query::parse(request.uri().query().unwrap_or_default()).unwrap_or_default();
        let mut token = rights::token(&query, request.headers());
        if token.0.is_empty() && !is_forwarded && !route.is_about_own_token {
            token = cluster.tokens().get(TokenPurpose::Default);
        }
        let mut entry = Entry::new(&api.audit, cluster, id, source, format!("{method} {}", route.path));
        let (is_write, fields) = routes::rule(route, method);
        entry.is_write = is_write;
        entry.set_token(token);
        let names_token = rest.parse().is_ok_and(|id| cluster.read_source().catalog().token(id).is_some());
        let uses_token = route.rule(method).is_none_or(|(needed, _)| needed != Requirement::Nothing);
        let (body, rest, response) = (BodySlot::default(), rest.into(), Vec::new());
        entry.needs_no_right = !is_write && !uses_token;
        Audited { body, entry, route, uses_token, fields, rest, names_token, query, response }
    }

    pub fn link(&self) -> Link {
        Link { id: self.entry.id(), body: self.body.clone() }
    }

    /// Records the response to a request that has reached no handler.
    pub fn reject(mut self, reply: &Reply) {
        self.entry.outcome = outcome_of(reply.status, error_kind(reply));
    }

    /// Returns work that also records its result.
    pub fn follow(mut self, work: Pending<'static, Outcome>) -> Pending<'static, Outcome> {
        Box::pin(async move {
            let mut outcome = match self.entry.is_write && self.uses_token {
                false => work.await,
                // After a logout, no server knows the token anymore.
                true if self.route.is_about_own_token => self.entry.look_up_token().then(|()| work).await,
                true => join(self.entry.look_up_token(), work).await.1,
            };
            self.record(&mut outcome).await;
            outcome
        })
    }

    async fn record(&mut self, outcome: &mut Outcome) {
        self.entry.outcome = match &*outcome {
            Ok(reply) => outcome_of(reply.status, error_kind(reply)),
            Err(error) => outcome_of(error.status, Some(error.kind)),
        };
        self.entry.has_secrets = outcome.as_ref().is_ok_and(Reply::has_secrets);
        if !self.entry.is_write {
            self.entry.look_up_token().await;
        } else if let (Ok(reply), AuditResult::Ok) = (outcome, self.entry.outcome.verdict) {
            self.response = copy_of(&mut reply.body).await;
            if self.response.trim_ascii() == b"false" {
                self.entry.outcome.verdict = AuditResult::Unchanged;
            }
        }
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        if !self.entry.is_recorded() {
            return;
        }
        let exchange = Exchange {
            rest: &self.rest,
            is_rest_public: self.names_token || self.entry.outcome.verdict == AuditResult::Ok,
            query: &self.query,
            body: self.body.get().map_or(&[][..], |body| &body[..]),
            response: &self.response,
        };
        let (objects, only_reads) = objects::find(self.fields, &exchange);
        self.entry.objects = objects;
        self.entry.is_write &= !only_reads;
    }
}

fn error_kind(reply: &Reply) -> Option<ErrorKind> {
    let (_, kind) = reply.headers.iter().find(|(name, _)| name.as_str() == ErrorKind::HEADER)?;
    Some(ErrorKind::received(kind.to_str().ok()))
}

fn outcome_of(status: StatusCode, kind: Option<ErrorKind>) -> audit::Outcome {
    let outcome = match kind {
        _ if status.is_success() => audit::Outcome::new(AuditResult::Ok),
        // Some refusals have only their status.
        None if status == StatusCode::FORBIDDEN => audit::Outcome::new(AuditResult::Denied),
        kind => audit::Outcome::of_error(kind.unwrap_or(ErrorKind::Other)),
    };
    audit::Outcome { status: Some(status.as_u16()), ..outcome }
}

/// Returns a copy of a small body. The client still receives all of it.
async fn copy_of(body: &mut Body) -> Vec<u8> {
    match body {
        Body::Json(json) if json.len() <= RESPONSE_BYTES_MAX => json.clone(),
        Body::Forwarded(pieces, Some(length)) if *length <= RESPONSE_BYTES_MAX as u64 => {
            let (deadline, mut copy, mut received) = (Instant::now() + RESPONSE_WAIT, Vec::new(), Vec::new());
            let mut rest = std::mem::replace(pieces, Box::pin(tokio_stream::empty())).fuse();
            while (copy.len() as u64) < *length
                && received.last().is_none_or(Result::is_ok)
                && let Ok(Some(piece)) = timeout_at(deadline, rest.next()).await
            {
                copy.extend_from_slice(piece.as_deref().unwrap_or_default());
                received.push(piece);
            }
            *pieces = Box::pin(tokio_stream::iter(received).chain(rest));
            copy
        }
        _ => Vec::new(),
    }
}

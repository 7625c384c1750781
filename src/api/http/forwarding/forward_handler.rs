//! Answers the requests that other agents forward to this server.

use std::{net::IpAddr, sync::Arc};

use futures_util::future::BoxFuture;

use super::forward::{self, into_parts};
use crate::http::{
    counters::Counters,
    request::{Api, Query, blocking_query::is_signal},
    routing::{Origin, RateLimiter, Router},
    transport::RequestBody,
};
use lictor_rpc::{Failure, HttpRequest, HttpResponse, Pieces};

/// Answers requests that other agents forward. Clones share their state.
#[derive(Clone)]
pub struct ForwardHandler(Arc<Router>);

impl ForwardHandler {
    pub fn new(api: Arc<Api>, counters: Arc<Counters>, rate_limiter: Arc<RateLimiter>) -> ForwardHandler {
        ForwardHandler(Arc::new(Router::new(api, counters, rate_limiter)))
    }

    /// Returns whether a request is little work: it is about one key, and is not woken together with many others.
    pub fn is_quick(request: &HttpRequest) -> bool {
        let (path, query) = request.uri.split_once('?').unwrap_or((&request.uri, ""));
        let is_plain = |query: Query| !["keys", "recurse", "index"].into_iter().any(|name| query.has(name));
        path.starts_with("/v1/kv/") && Query::parse(query).is_some_and(is_plain)
    }

    /// Answers a request that another agent forwarded. Dropping the future cancels the request.
    /// `peer` is the address of that agent, for the audit log.
    ///
    /// # Errors
    /// If the request is malformed, or if this server stops while a query for checks by state waits.
    pub fn answer(
        &self,
        peer: Option<IpAddr>,
        forwarded: HttpRequest,
        body: Pieces,
    ) -> BoxFuture<'_, Result<(HttpResponse, Pieces), Failure>> {
        Box::pin(async move {
            let request =
                forward::head(&forwarded).map_err(Failure::Other)?.map(|()| RequestBody::Forwarded(body));
            let is_signal = is_signal(request.uri());
            let (head, body) = into_parts(self.0.answer(request, Origin::Agent(forwarded, peer)).await);
            // The query continues to wait at another server, if there is one.
            if is_signal && self.0.api().stop.is_cancelled() {
                return Err(Failure::NoLeader);
            }
            Ok((HttpResponse { leader: self.0.api().cluster.leader(), ..head }, body))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_about_one_key_are_quick() {
        for (uri, expected) in [
            ("/v1/kv/a", true),
            ("/v1/kv/keys?cas=3&dc=dc1", true),
            ("/v1/kv/a?recurse", false),
            ("/v1/kv/a?stale&%6beys=1", false),
            ("/v1/kv/a?index=7", false),
            ("/v1/health/service/web", false),
        ] {
            let request = HttpRequest { uri: uri.into(), ..HttpRequest::default() };
            assert_eq!(ForwardHandler::is_quick(&request), expected, "{uri}");
        }
    }
}

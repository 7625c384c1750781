//! Answers the requests that other agents forward to this server.

use std::{net::IpAddr, sync::Arc};

use futures_util::future::BoxFuture;

use super::forward::{self, into_parts};
use crate::http::{
    counters::Counters,
    request::Api,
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

    /// Answers a request that another agent forwarded. Dropping the future cancels the request.
    ///
    /// # Errors
    /// If the request is malformed.
    pub fn answer(
        &self,
        forwarded: HttpRequest,
        body: Pieces,
    ) -> BoxFuture<'_, Result<(HttpResponse, Pieces), Failure>> {
        self.answer_from(None, forwarded, body)
    }

    /// Works like [`ForwardHandler::answer`]. `peer` is the address of the other agent, for the audit log.
    pub fn answer_from(
        &self,
        peer: Option<IpAddr>,
        forwarded: HttpRequest,
        body: Pieces,
    ) -> BoxFuture<'_, Result<(HttpResponse, Pieces), Failure>> {
        Box::pin(async move {
            let request =
                forward::head(&forwarded).map_err(Failure::Other)?.map(|()| RequestBody::Forwarded(body));
            let (head, body) = into_parts(self.0.answer(request, Origin::Agent(forwarded, peer)).await);
            Ok((HttpResponse { leader: self.0.api().cluster.leader(), ..head }, body))
        })
    }
}

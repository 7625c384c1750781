//! Answers the requests that other agents forward to this server.

use std::sync::Arc;

use http_body_util::BodyDataStream;
use hyper::{
    body::Body as _,
    header::{HeaderName, HeaderValue},
};

use super::forward;
use crate::http::{
    counters::Counters,
    request::call::Api,
    response::reply::Cause,
    routing::{
        access::RateLimiter,
        router::{Origin, Router},
    },
    transport::request_body::RequestBody,
};
use lictor_raft::rpc::{Failure, HttpRequest, HttpResponse, Pieces};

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
    pub async fn answer(
        &self,
        forwarded: HttpRequest,
        body: Pieces,
    ) -> Result<(HttpResponse, Pieces), Failure> {
        let request =
            forward::head(&forwarded).map_err(Failure::Other)?.map(|()| RequestBody::Forwarded(body));
        let (head, frames) = self.0.answer(request, Origin::Agent(forwarded)).await.into_parts();
        let text = |(name, value): (&HeaderName, &HeaderValue)| {
            Some((name.to_string(), value.to_str().ok()?.to_string()))
        };
        let response = HttpResponse {
            status: head.status.as_u16(),
            headers: head.headers.iter().filter_map(text).collect(),
            length: frames.size_hint().exact(),
            no_leader: head.extensions.get() == Some(&Cause::NoLeader),
            leader: self.0.api().cluster.leader(),
        };
        Ok((response, Box::pin(BodyDataStream::new(frames))))
    }
}

//! Serves the requests of one connection: HTTP/1.1, and on TLS connections also HTTP/2.

use std::{
    borrow::Cow,
    convert::Infallible,
    net::IpAddr,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Either},
};
use hyper::{
    HeaderMap, Request, Response, StatusCode, Uri,
    body::{Body as _, Incoming},
    header::{CONNECTION, EXPECT, HOST, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::{
    RequestBody, ResponseBody,
    capacity::{Capacity, Grant},
    head_timer::HeadTimer,
    requests::Requests,
    unread_body::{SharedBody, discard_body, discard_input},
};
use crate::http::{
    dns_query,
    request::blocking_query::{is_blocking, is_signal},
    routing::{Origin, Router, access::ClientCertificate, foreign},
    settings::Limits,
};
use lictor_io::{
    mutex::lock,
    net::{AnyStream, LimitReached, http2},
    task::SpawnBoxed,
};

/// What a connection needs to serve its requests.
pub struct Connection {
    pub router: Arc<Router>,
    pub offer: Offer,
    /// Address of the client. A Unix socket has none.
    pub from: Option<IpAddr>,
    /// Whether the client has shown a valid certificate.
    pub has_certificate: bool,
    pub limits: Limits,
    /// Limits the connections, and the requests of HTTP/2 connections.
    pub capacity: Arc<Capacity>,
    /// The limit that was reached, if this connection comes from the reserve.
    pub beyond: Option<LimitReached>,
    pub shutdown: CancellationToken,
}

/// What a listener serves.
#[derive(Clone, Copy, PartialEq)]
pub enum Offer {
    Api,
    /// Also DNS over HTTPS.
    ApiAndDns,
    /// The API, only for clients with a valid token.
    ApiWithToken,
}

/// The smallest header buffer that hyper accepts.
const HEADER_BYTES_MIN: usize = 8192;
/// Maximum size of an unread body that is discarded before the response. After a larger one the connection is closed.
const SMALL_BODY_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of requests that an HTTP/2 connection can have at the same time. Clients wait before they send more.
const STREAMS_MAX: u32 = 100;
/// Time for which a stopping server waits for the first request of a connection that it has accepted.
const FIRST_REQUEST_WAIT: Duration = Duration::from_millis(250);

impl Connection {
    /// Serves HTTP/1.1 until the client closes the connection or this server stops.
    pub async fn serve_http1(self, stream: AnyStream) {
        let this = &self;
        // Whether the last request was answered before the end of its body.
        let has_unread_body = &AtomicBool::new(false);
        let has_request = &AtomicBool::new(false);
        let respond = service_fn(move |request: Request<Incoming>| {
            has_request.store(true, Relaxed);
            let waits_to_send = request.headers().contains_key(EXPECT);
            let is_signal = is_signal(request.uri());
            let (request, body) = SharedBody::share(request);
            let response = this.respond(request, this.beyond);
            async move {
                let mut response = response.await;
                if is_signal && this.router.api().stop.is_cancelled() {
                    return Err("the agent stops");
                }
                let mut is_unread = false;
                if let Some(rest) = body.take_unread() {
                    // Reading a small body costs less than a new connection.
                    let is_small =
                        rest.size_hint().exact().is_some_and(|bytes| bytes <= SMALL_BODY_BYTES_MAX);
                    let stays_open =
                        is_small && !waits_to_send && !response.headers().contains_key(CONNECTION);
                    is_unread = !(stays_open && Box::pin(discard_body(rest)).await);
                }
                has_unread_body.store(is_unread, Relaxed);
                if is_unread {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok(response)
            }
        });
        let mut connection = http1::Builder::new()
            .timer(HeadTimer::default())
            .header_read_timeout(self.limits.request_wait)
            .max_buf_size(self.limits.header_bytes_max.max(HEADER_BYTES_MIN))
            .keep_alive(self.beyond.is_none())
            .title_case_headers(true)
            .serve_connection(TokioIo::new(stream), respond);
        // Other errors than an invalid request are ignored, because a client may close its connection at any time.
        let is_invalid = tokio::select! {
            biased;
            result = &mut connection => Some(result.is_err_and(|error| error.is_parse())),
            () = self.shutdown.cancelled() => None,
        };
        let Some(is_invalid) = is_invalid else {
            // hyper would close a new connection before it has read the request.
            if !has_request.load(Relaxed)
                && Box::pin(timeout(FIRST_REQUEST_WAIT, &mut connection)).await.is_ok()
            {
                return;
            }
            Pin::new(&mut connection).graceful_shutdown();
            let _ = Box::pin(timeout(self.limits.stop_wait, &mut connection)).await;
            return;
        };
        if is_invalid || has_unread_body.load(Relaxed) {
            let mut stream = connection.into_parts().io.into_inner();
            Box::pin(self.shutdown.run_until_cancelled(discard_input(&mut *stream))).await;
        }
    }

    /// Serves HTTP/2 until the client closes the connection, stops using it, or this server stops.
    pub async fn serve_http2(self, stream: AnyStream) {
        let (tasks, requests) = (Tasks::default(), Arc::<Requests>::default());
        let (shutdown, limits) = (self.shutdown.clone(), self.limits.clone());
        let is_from_reserve = self.beyond.is_some();
        let spawned = tasks.clone();
        let mut http = http2::builder(move |task| spawned.spawn(task));
        http.max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(u32::try_from(limits.header_bytes_max).unwrap_or(u32::MAX))
            .keep_alive_interval(limits.request_wait / 2)
            .keep_alive_timeout(limits.send_wait);
        let (this, open) = (Arc::new(self), requests.clone());
        let respond =
            move |request| -> http2::Answer { Box::pin(this.clone().answer_http2(request, open.clone())) };
        let mut connection = pin!(http2::serve(&http, stream, respond));
        let finished = tokio::select! {
            biased;
            _ = connection.as_mut() => true,
            () = shutdown.cancelled() => false,
            () = sleep(limits.request_wait), if is_from_reserve => false,
            () = requests.wait_until_unused(limits.request_wait, limits.send_wait) => false,
        };
        if !finished {
            connection.as_mut().graceful_shutdown();
            let _ = timeout(limits.stop_wait, connection).await;
        }
        tasks.stop().await;
    }

    /// Answers a request. If a connection has several at the same time, each further one counts as a connection.
    async fn answer_http2(
        self: Arc<Self>,
        request: Request<Incoming>,
        requests: Arc<Requests>,
    ) -> Result<Response<Body>, Infallible> {
        let (is_first, tracked) = requests.start();
        let grant = (!is_first).then(|| self.capacity.acquire(self.from, &self.router.api().settings.load()));
        let is_signal = is_signal(request.uri());
        let (request, body) = SharedBody::share(with_host(request));
        let (mut response, permit) = match grant {
            None => (self.respond(request, self.beyond).await, None),
            Some(Ok(Grant { permit, beyond })) => (self.respond(request, beyond).await, Some(permit)),
            Some(Err(reached)) => (rejection_response(reached), None),
        };
        // This connection cannot be closed instead, because other requests share it.
        if is_signal && self.router.api().stop.is_cancelled() {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        }
        // The stream is reset after the response, so the client must have sent everything by then.
        if let Some(body) = body.take_unread() {
            Box::pin(self.shutdown.run_until_cancelled(discard_body(body))).await;
        }
        Ok(response.map(|body| Body::new(tracked.body(body, permit))))
    }

    /// Passes a request to the DNS server or to the router. Beyond a limit, it rejects blocking queries.
    fn respond(
        &self,
        request: Request<SharedBody>,
        beyond: Option<LimitReached>,
    ) -> impl Future<Output = Response<ResponseBody>> + Send + use<> {
        if let Some(reached) = beyond
            && is_blocking(request.uri())
        {
            self.capacity.count_refusal(reached);
            return Either::Left(std::future::ready(rejection_response(reached)).boxed());
        }
        let router = &self.router;
        match (self.offer, self.from) {
            (Offer::ApiAndDns, Some(client)) if request.uri().path() == dns_query::PATH => {
                let api = router.api();
                Either::Left(
                    dns_query::answer(request, client, api.dns.clone(), api.settings.load_full()).boxed(),
                )
            }
            (_, from) => {
                let mut request = request.map(RequestBody::Connected);
                if self.has_certificate {
                    request.extensions_mut().insert(ClientCertificate);
                }
                match self.refusal_without_token(request.headers()) {
                    Some(refusal) => {
                        Either::Left(router.clone().answer_with_token(request, from, refusal).boxed())
                    }
                    None => Either::Right(router.answer(request, Origin::Client(from))),
                }
            }
        }
    }

    /// Returns the text with which a request is refused unless it has a valid token. `None` if only its route decides.
    fn refusal_without_token(&self, headers: &HeaderMap) -> Option<Cow<'static, str>> {
        let settings = self.router.api().settings.load();
        let checks_host = match (self.offer, self.from) {
            (Offer::ApiWithToken, _) => {
                return Some("Permission denied: each request to this port needs a token".into());
            }
            (Offer::Api, Some(client)) => settings.checks_every_host || client.to_canonical().is_loopback(),
            // A browser cannot open a Unix socket, and with TLS it verifies the name.
            (Offer::Api, None) | (Offer::ApiAndDns, _) => false,
        };
        foreign::find(headers, &settings, checks_host).map(|foreign| foreign.to_string().into())
    }
}

fn rejection_response(reached: LimitReached) -> Response<ResponseBody> {
    let (status, text) = rejection(reached);
    let mut response = Response::new(ResponseBody::One(text.into()));
    *response.status_mut() = status;
    response
}

/// Returns the response to a client that exceeds a limit.
pub fn rejection(reached: LimitReached) -> (StatusCode, &'static str) {
    match reached {
        LimitReached::Client => (
            StatusCode::TOO_MANY_REQUESTS,
            "Your IP is issuing too many concurrent connections, please rate limit your calls\n",
        ),
        LimitReached::All => {
            (StatusCode::SERVICE_UNAVAILABLE, "Too many connections are open, try again later\n")
        }
    }
}

/// Gives an HTTP/2 request the form of an HTTP/1.1 request: the host is in a header, and the URL is only a path.
fn with_host(mut request: Request<Incoming>) -> Request<Incoming> {
    let host = request.uri().authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok());
    if let Some(host) = host {
        request.headers_mut().entry(HOST).or_insert(host);
    }
    if let Some(path) = request.uri().path_and_query().cloned() {
        *request.uri_mut() = Uri::from(path);
    }
    request
}

/// The tasks of one HTTP/2 connection, one for each request.
#[derive(Clone, Default)]
pub(crate) struct Tasks(Arc<Mutex<JoinSet<()>>>);

impl Tasks {
    pub fn spawn(&self, task: BoxFuture<'static, ()>) {
        let mut tasks = lock(&self.0);
        while tasks.try_join_next().is_some() {}
        tasks.spawn_boxed(task);
    }

    /// Ends all tasks.
    pub async fn stop(self) {
        let mut tasks = std::mem::take(&mut *lock(&self.0));
        tasks.shutdown().await;
    }
}

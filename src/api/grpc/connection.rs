//! Serves the calls of one gRPC connection, and closes it if its client is gone or does not use it.

use std::{convert::Infallible, net::IpAddr, pin::pin, sync::Arc, time::Duration};

use http_body_util::BodyExt;
use hyper::{Request, Response, body::Incoming};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::{Status, body::Body};

use super::{
    method::{self, Traffic},
    quotas::Quotas,
    router::Router,
    unix_authority::RepairedStream,
};
use crate::http::{
    agent::Pending,
    settings::{Limits, Settings},
    transport::{Stream, connection::Tasks, requests::Requests, stream::TimedStream},
};
use lictor_io::net::{
    AnyStream, ClientLimiter, ClientLimits, LimitReached, Permit, http2,
    tls::{self, HandshakeLog, Tls},
};

/// What the connections of one port share.
#[derive(Clone)]
pub struct Connection {
    router: Option<Arc<Router>>,
    /// Certificates, if the port uses TLS.
    tls: Option<Arc<Tls>>,
    /// Limits the connections and calls of both ports. Those of HTTP are counted separately, so that proxies cannot
    /// lock out other clients.
    limiter: Arc<ClientLimiter>,
    /// Limits the calls from each address of this host, except the streams that follow names.
    own_calls_limiter: Arc<ClientLimiter>,
    /// Limits DNS calls, so that a slow recursor does not use up the other limit.
    dns_limiter: Arc<ClientLimiter>,
    quotas: Arc<Quotas>,
    log: Arc<HandshakeLog>,
    stop: CancellationToken,
}

/// Maximum number of calls that a connection can have at the same time. Clients wait before they start more.
const STREAMS_MAX: u32 = 2048;
/// Maximum number of DNS calls in progress. Further ones get the status UNAVAILABLE. The DNS server has lower limits for
/// the queries that wait for recursors.
const DNS_CALLS_MAX: ClientLimits = ClientLimits { all: 16_384, per_client: 768 };
/// Maximum size of what a call has received and its handler has not read. The client waits before it sends more.
const WINDOW_BYTES: u32 = 64 << 10;
/// A silent client gets a ping after this time. Its connection is closed if it does not respond within the same time.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// How long calls may continue when the agent stops. Streams have no end, so this is shorter than for HTTP.
const STOP_WAIT: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;

impl Connection {
    pub fn new(router: Option<Arc<Router>>, stop: CancellationToken) -> Connection {
        let (limiter, own_calls_limiter, dns_limiter, log) = Default::default();
        let quotas = router.as_ref().map_or_else(Arc::default, |router| router.quotas.clone());
        Connection { router, tls: None, limiter, own_calls_limiter, dns_limiter, quotas, log, stop }
    }

    pub fn with_tls(self, tls: Arc<Tls>) -> Connection {
        Connection { tls: Some(tls), ..self }
    }

    /// Returns the task for a new connection. `None` if a limit is reached.
    pub fn accept(&self, stream: Stream, from: Option<IpAddr>) -> Option<Pending<'static, ()>> {
        let (permit, this) = (self.permit(from).ok()?, self.clone());
        Some(Box::pin(async move {
            let (_permit, limits) = (permit, this.settings().limits.clone());
            // The handshake is boxed, because its memory is not needed afterwards.
            let opened = Box::pin(timeout(limits.handshake_wait, this.open(stream, &limits)));
            let opened = this.stop.run_until_cancelled(opened).await;
            match opened {
                Some(Ok(Ok(stream))) => Arc::new(this).serve(stream, from, &limits).await,
                Some(Ok(Err(reason))) => this.log.add("gRPC", from, &reason),
                Some(Err(_)) if this.tls.is_some() => {
                    this.log.add("gRPC", from, "the client did not complete the handshake in time");
                }
                Some(Err(_)) | None => {}
            }
        }))
    }

    fn settings(&self) -> Arc<Settings> {
        self.router.as_ref().map_or_else(Arc::default, |router| router.settings())
    }

    /// Returns the permit for a connection, or for a further call on it. Those of this host count only towards the total.
    fn permit(&self, from: Option<IpAddr>) -> Result<Permit, Status> {
        self.acquire(&self.limiter, self.quotas.foreign_address(from), from)
    }

    /// Returns the permits for a call. `is_first`: its connection has no other call.
    fn call_permits(
        &self,
        path: &str,
        from: Option<IpAddr>,
        is_first: bool,
    ) -> Result<[Option<Permit>; 2], Status> {
        if method::find(path).is_ok_and(|method| method.traffic == Traffic::Dns) {
            // A dataplane would leave its server after RESOURCE_EXHAUSTED.
            let permit = self.dns_limiter.acquire(from, DNS_CALLS_MAX);
            let permit = permit.map_err(|_| Status::unavailable("too many DNS queries are in progress"))?;
            return Ok([Some(permit), None]);
        }
        let further = (!is_first).then(|| self.permit(from)).transpose()?;
        // Libraries open a connection for each target, so a host needs many more of these streams than of other calls.
        let is_own_call = self.quotas.foreign_address(from).is_none() && path != method::RESOLVER_PATH;
        let own = is_own_call.then(|| self.acquire(&self.own_calls_limiter, from, from)).transpose()?;
        Ok([further, own])
    }

    /// Returns a permit for the client `from`. It counts towards the limit of `address`, if there is one.
    fn acquire(
        &self,
        limiter: &Arc<ClientLimiter>,
        address: Option<IpAddr>,
        from: Option<IpAddr>,
    ) -> Result<Permit, Status> {
        let settings = self.settings();
        let all = settings.limits.connections_max;
        let per_client = settings.connections_max_of(address);
        limiter.acquire(address, ClientLimits { all, per_client }).map_err(|reached| {
            if let Some(router) = &self.router {
                router.counters.refused(reached.into());
            }
            let reason = match reached {
                LimitReached::All => format!("this agent already has {all} gRPC connections and calls"),
                LimitReached::Client => format!(
                    "this address already has {per_client} gRPC connections and calls; raise limits.http_max_conns_per_client"
                ),
            };
            self.quotas.refuse(from, &reason)
        })
    }

    /// Performs the TLS handshake. On the other port, it waits for the first byte and checks that it starts none.
    async fn open(&self, stream: Stream, limits: &Limits) -> Result<AnyStream, String> {
        let Some(tls) = &self.tls else {
            if matches!(stream, Stream::Unix(_)) {
                return Ok(Box::new(RepairedStream::new(TimedStream::new(stream, limits.send_wait))));
            }
            let mut first = [0];
            if let Stream::Tcp(stream) = &stream
                && stream.peek(&mut first).await.is_ok()
                && first == [TLS_HANDSHAKE]
            {
                return Err("the client uses TLS at ports.grpc, which has none; use ports.grpc_tls".into());
            }
            return Ok(Box::new(TimedStream::new(stream, limits.send_wait)));
        };
        let config = tls.current().grpc.server.clone();
        let config = config
            .ok_or("this agent has no certificate now; set tls.grpc.cert_file and tls.grpc.key_file")?;
        match TlsAcceptor::from(config).accept(TimedStream::new(stream, limits.send_wait)).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) if is_without_tls(&error) => {
                Err("the client does not use TLS, which ports.grpc_tls requires; use ports.grpc".into())
            }
            Err(error) => Err(tls::explain(&error)),
        }
    }

    async fn serve(self: Arc<Self>, stream: AnyStream, from: Option<IpAddr>, limits: &Limits) {
        let (tasks, requests) = (Tasks::default(), Arc::<Requests>::default());
        let (spawned, open, stop) = (tasks.clone(), requests.clone(), self.stop.clone());
        let mut http = http2::builder(move |task| spawned.spawn(task));
        http.max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(WINDOW_BYTES)
            .max_header_list_size(u32::try_from(limits.header_bytes_max).unwrap_or(u32::MAX))
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL);
        let respond =
            move |request| -> http2::Answer { Box::pin(self.clone().answer(request, from, open.clone())) };
        let mut connection = pin!(http2::serve(&http, stream, respond));
        // Errors of a connection are ignored, because a client may close it at any time.
        let is_finished = tokio::select! {
            biased;
            _ = connection.as_mut() => true,
            () = stop.cancelled() => false,
            () = requests.wait_until_unused(limits.request_wait, limits.send_wait) => false,
        };
        if !is_finished {
            connection.as_mut().graceful_shutdown();
            let _ended_in_time = timeout(STOP_WAIT, connection).await;
        }
        tasks.stop().await;
    }

    /// Answers a call. If a connection has several at the same time, each further one counts as a connection, except
    /// for DNS calls.
    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        from: Option<IpAddr>,
        requests: Arc<Requests>,
    ) -> Result<Response<Body>, Infallible> {
        let (is_first, tracked) = requests.start();
        let permits = match self.call_permits(request.uri().path(), from, is_first) {
            Ok(permits) => permits,
            Err(status) => return Ok(status.into_http()),
        };
        let Some(router) = &self.router else {
            return Ok(Status::unimplemented("this server has no services").into_http());
        };
        // Boxed, because the task of a stream lives much longer than its start.
        let response = Box::pin(router.answer(request.map(Body::new), from)).await;
        let in_progress = (tracked, permits);
        Ok(response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _held_until_the_end = &in_progress;
                frame
            }))
        }))
    }
}

fn is_without_tls(error: &std::io::Error) -> bool {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(tls, Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)))
}

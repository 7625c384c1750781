//! Serves DNS over TCP (RFC 7766) and over TLS (RFC 7858). A connection can have several queries, which are
//! answered in order unless one is deferred. Connections are limited in number, and closed if they are idle or slow.

use std::{
    future::Future,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::BytesMut;
use rustls::ServerConfig;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    task::yield_now,
    time::{self, Instant},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;

use super::deferred::DeferredQueries;
use crate::{
    protocol::{RESPONSE_BLOCK_BYTES, padding, wire},
    respond::{Client, Outcome, Published, Responder, Transport, WaitsFor},
    stats::{QueryStats, Stopwatch},
    transfer::stream::Transfer,
};
use lictor_io::net::{
    self, ClientLimiter, ClientLimits,
    tls::{self, HandshakeLog, Tls},
};

/// Limits for TCP connections.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum number of open connections over all listeners. Further ones are closed at once.
    pub connections_max: usize,
    /// Maximum number of open connections from one client address.
    pub connections_per_client_max: usize,
    /// Number of responses after which a connection is closed. `u32::MAX` means that there is no limit.
    pub responses_max: u32,
    /// Maximum number of deferred queries on a connection. Further queries are read when one of them has its
    /// response.
    pub deferred_max: usize,
    /// Time between accepting a connection and receiving its first complete query. It includes the TLS handshake.
    pub first_query_timeout: Duration,
    /// Time between a response and the next complete query. Messages that get no response do not extend it.
    pub next_query_timeout: Duration,
    /// Time that the client has to receive responses.
    pub send_timeout: Duration,
}

impl Default for Limits {
    /// The timeouts are those of Consul. The responses are not limited, because a client that sends many queries at once
    /// would lose those behind the last response.
    fn default() -> Self {
        Limits {
            connections_max: 512,
            connections_per_client_max: 128,
            responses_max: u32::MAX,
            deferred_max: 32,
            first_query_timeout: Duration::from_secs(2),
            next_query_timeout: Duration::from_secs(8),
            send_timeout: Duration::from_secs(2),
        }
    }
}

impl Limits {
    /// Returns the limits for connections over TLS. They stay open longer, because a handshake costs as much as a
    /// hundred queries.
    pub fn for_tls() -> Self {
        Limits { connections_max: 1024, next_query_timeout: Duration::from_secs(30), ..Limits::default() }
    }
}

/// Task that accepts the connections of one listener. Its clones for other listeners share the limits and statistics.
#[derive(Clone)]
pub struct ListenerTask {
    /// The port of the listener. 0 for DNS over TLS.
    pub port: u16,
    pub limits: Limits,
    pub limiter: Arc<ClientLimiter>,
    pub published: Published,
    pub deferred_queries: DeferredQueries,
    pub stats: Arc<QueryStats>,
    /// Certificate of the listeners. `None` without TLS.
    pub tls: Option<Arc<Tls>>,
    pub handshake_log: Arc<HandshakeLog>,
}

impl ListenerTask {
    /// Accepts connections until `shutdown` is cancelled, and answers their queries until `drained` is.
    pub async fn serve(
        self,
        listener: net::Listener,
        shutdown: CancellationToken,
        drained: CancellationToken,
    ) {
        let client_limits = ClientLimits {
            all: self.limits.connections_max,
            per_client: self.limits.connections_per_client_max,
        };
        let handle = |(stream, from): (net::Stream, SocketAddr)| {
            // The timeouts close idle connections, and one client cannot use all permits.
            let Ok(permit) = self.limiter.acquire(Some(from.ip()), client_limits) else {
                self.published.counters.turned_away.add(1);
                return None;
            };
            let task = self.clone();
            let drained = drained.clone();
            Some(async move {
                let _permit = permit;
                // An error means that the client has closed the connection.
                let _ = drained.run_until_cancelled(task.serve_connection(stream, from.ip())).await;
            })
        };
        net::serve(listener, &shutdown, handle).await;
    }

    async fn serve_connection(self, stream: net::Stream, from: IpAddr) -> io::Result<()> {
        stream.set_nodelay()?;
        let deadline = Instant::now() + self.limits.first_query_timeout;
        match self.tls.clone() {
            None => self.connection(stream, from).run(deadline).await,
            // A separate allocation, because the future of a TLS connection needs much more memory.
            Some(tls) => Box::pin(self.serve_tls(stream, from, tls, deadline)).await,
        }
    }

    async fn serve_tls(
        self,
        stream: net::Stream,
        from: IpAddr,
        tls: Arc<Tls>,
        deadline: Instant,
    ) -> io::Result<()> {
        let accepted = match tls.current().dns.clone() {
            Some(config) => accept_tls(stream, config, deadline).await,
            None => Err(NO_CERTIFICATE.into()),
        };
        match accepted {
            Ok(stream) => self.connection(stream, from).run(deadline).await,
            Err(reason) => {
                self.handshake_log.add("DNS over TLS", Some(from), &reason);
                Ok(())
            }
        }
    }

    fn connection<S>(self, stream: S, from: IpAddr) -> Connection<S> {
        let responder = Responder::with_stats(self.stats, false).at_port(self.port);
        Connection {
            responses_left: match self.limits.responses_max {
                u32::MAX => u64::MAX,
                limit => limit.into(),
            },
            messages_since_pause: 0,
            deferred_responses: mpsc::channel(self.limits.deferred_max.max(1)),
            stream,
            is_encrypted: self.tls.is_some(),
            client: from.to_canonical(),
            limits: self.limits,
            published: self.published,
            responder: responder.with_forwarding(self.deferred_queries.forwarding()),
            deferred_queries: self.deferred_queries,
            inbox: BytesMut::new(),
            response: Vec::new(),
            outbox: Vec::new(),
            deferred_count: 0,
            deferred_deadline: Instant::now(),
            transfer: None,
        }
    }
}

const NO_CERTIFICATE: &str =
    "this agent has no certificate since the last reload; set tls.https.cert_file and tls.https.key_file";

/// Performs the handshake with a client.
///
/// # Errors
/// Returns why it failed, and what to check.
async fn accept_tls(
    stream: net::Stream,
    config: Arc<ServerConfig>,
    deadline: Instant,
) -> Result<TlsStream<net::Stream>, String> {
    match time::timeout_at(deadline, TlsAcceptor::from(config).accept(stream)).await {
        Ok(accepted) => accepted.map_err(|error| tls::explain(&error)),
        Err(_) => Err("the client did not complete the handshake in time".into()),
    }
}

struct Connection<S> {
    stream: S,
    is_encrypted: bool,
    client: IpAddr,
    limits: Limits,
    published: Published,
    deferred_queries: DeferredQueries,
    responder: Responder,
    /// Received data that were not processed yet. They may end with an incomplete message.
    inbox: BytesMut,
    response: Vec<u8>,
    /// Responses that were not sent yet, each preceded by its length.
    outbox: Vec<u8>,
    /// Number of further queries that will be answered.
    responses_left: u64,
    /// Number of messages that were processed since other tasks could run.
    messages_since_pause: usize,
    /// Number of deferred queries without a response. Their responses are sent as soon as they are complete
    /// (RFC 7766 §6.2.1.1).
    deferred_count: usize,
    /// Time by which all deferred queries must have a response.
    deferred_deadline: Instant,
    deferred_responses: (mpsc::Sender<Vec<u8>>, mpsc::Receiver<Vec<u8>>),
    /// The zone transfer that follows the responses in the outbox. Further queries are read after it.
    transfer: Option<Box<Transfer>>,
}

/// Time that a secondary DNS server has to receive one message of a transfer. The connection is closed then.
const TRANSFER_SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a whole transfer, so that a slow secondary DNS server does not keep others waiting.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// Queries are processed until this many bytes of responses wait to be sent.
const OUTBOX_BYTES: usize = 16 * 1024;

/// Number of messages after which a connection lets other tasks run, so that a busy client does not delay them.
const MESSAGES_PER_TURN: usize = 128;

/// Size of the free space in the buffer for each read.
const READ_BYTES: usize = 1024;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Answers queries, and closes the connection. `deadline` is that for the first query.
    async fn run(mut self, deadline: Instant) -> io::Result<()> {
        // An error means that the client has closed the connection, or sent nothing in time.
        let _ = self.serve(deadline).await;
        // TLS sends a message here, without which the client cannot know whether it has received everything.
        before(Instant::now() + self.limits.send_timeout, self.stream.shutdown()).await
    }

    async fn serve(&mut self, mut deadline: Instant) -> io::Result<()> {
        let Limits { next_query_timeout, send_timeout, deferred_max, .. } = self.limits;
        let mut is_ended = false;
        loop {
            if self.messages_since_pause >= MESSAGES_PER_TURN {
                self.messages_since_pause = 0;
                yield_now().await;
            }
            self.answer();
            if let Some(transfer) = self.transfer.take() {
                before(Instant::now() + TRANSFER_TIMEOUT, Box::pin(self.send_transfer(transfer))).await?;
                deadline = Instant::now() + next_query_timeout;
            } else if !self.outbox.is_empty() {
                before(Instant::now() + send_timeout, self.send()).await?;
                deadline = Instant::now() + next_query_timeout;
            } else if self.deferred_count == 0 && is_ended {
                return Ok(());
            } else if self.deferred_count == 0 && self.responses_left == 0 {
                return before(Instant::now() + send_timeout, self.close()).await;
            } else if self.deferred_count == 0 {
                is_ended = before(deadline, self.read()).await? == 0;
            } else if is_ended || self.deferred_count >= deferred_max || self.responses_left == 0 {
                let response =
                    time::timeout_at(self.deferred_deadline, self.deferred_responses.1.recv()).await?;
                self.deferred_count -= 1;
                self.enqueue(&response.unwrap_or_default());
            } else {
                self.inbox.reserve(READ_BYTES);
                tokio::select! {
                    Some(response) = self.deferred_responses.1.recv() => {
                        self.deferred_count -= 1;
                        self.enqueue(&response);
                    }
                    read = self.stream.read_buf(&mut self.inbox) => is_ended = read? == 0,
                    () = time::sleep_until(self.deferred_deadline) => return Err(io::ErrorKind::TimedOut.into()),
                }
            }
        }
    }

    /// Answers the complete messages in the inbox until the outbox is full.
    fn answer(&mut self) {
        let mut batch = None;
        while self.responses_left > 0
            && self.transfer.is_none()
            && self.outbox.len() < OUTBOX_BYTES
            && self.deferred_count < self.limits.deferred_max
            && let Some(message) = wire::next_message(&mut self.inbox)
        {
            self.messages_since_pause += 1;
            let (_, snapshot) = batch.get_or_insert_with(|| (Stopwatch::start(), self.published.load()));
            let view = snapshot.view();
            let client = Client { transport: Transport::Tcp, ip: self.client };
            let mut response = std::mem::take(&mut self.response);
            match self.responder.respond(&view, &client, &message, &mut response) {
                Outcome::NoResponse => {}
                Outcome::Answered => self.responses_left -= 1,
                Outcome::Deferred(deferred) => {
                    self.responses_left -= 1;
                    let sender = self.deferred_responses.0.clone();
                    let total_timeout = deferred.total_timeout(&view.settings.recursion);
                    let is_padded = self.is_encrypted && padding::is_requested(&message);
                    // The channel has space for all deferred queries. Sending fails only if the connection
                    // was closed.
                    let send = move |mut response: Vec<u8>| {
                        if is_padded {
                            padding::pad(&mut response, RESPONSE_BLOCK_BYTES);
                        }
                        drop(sender.try_send(response));
                    };
                    if matches!(deferred.waits_for, WaitsFor::Tsig) {
                        self.transfer =
                            self.deferred_queries.run_tsig(&deferred, true, &mut response, Box::new(send));
                    } else {
                        self.deferred_queries.run(deferred, &mut response, send);
                    }
                    self.deferred_count += usize::from(response.is_empty() && self.transfer.is_none());
                    self.deferred_deadline = Instant::now() + total_timeout + self.limits.send_timeout;
                }
            }
            if self.is_encrypted && padding::is_requested(&message) {
                padding::pad(&mut response, RESPONSE_BLOCK_BYTES);
            }
            self.enqueue(&response);
            self.response = response;
        }
        if let Some((stopwatch, _)) = batch {
            self.responder.record_duration(stopwatch.nanos());
        }
    }

    /// Sends the outbox, and then the messages of a zone transfer.
    async fn send_transfer(&mut self, transfer: Box<Transfer>) -> io::Result<()> {
        before(Instant::now() + self.limits.send_timeout, self.send()).await?;
        let mut messages = transfer.start(self.published.primary.clone()).await;
        while let Some(message) = messages.recv().await {
            self.enqueue(&message);
            before(Instant::now() + TRANSFER_SEND_TIMEOUT, self.send()).await?;
        }
        Ok(())
    }

    fn enqueue(&mut self, response: &[u8]) {
        if let (false, Ok(length)) = (response.is_empty(), u16::try_from(response.len())) {
            self.outbox.extend_from_slice(&length.to_be_bytes());
            self.outbox.extend_from_slice(response);
        }
    }

    /// Sends the responses in the outbox. A TLS connection buffers them until it is flushed.
    async fn send(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.outbox).await?;
        self.stream.flush().await?;
        self.outbox.clear();
        Ok(())
    }

    async fn read(&mut self) -> io::Result<usize> {
        self.inbox.reserve(READ_BYTES);
        self.stream.read_buf(&mut self.inbox).await
    }

    /// Closes the connection and discards what the client still sends. Closing with unread data would reset
    /// the connection, and the client might lose responses.
    async fn close(&mut self) -> io::Result<()> {
        self.stream.shutdown().await?;
        while self.read().await? > 0 {
            self.inbox.clear();
        }
        Ok(())
    }
}

async fn before<T>(deadline: Instant, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    time::timeout_at(deadline, work).await.map_err(io::Error::from)?
}

//! Sends queries over one connection with DNS over TLS (RFC 7858) or HTTPS (RFC 8484). hickory-net implements the
//! first one. This file decides how many queries may wait, and when the connection ends.

use std::{future, io, sync::Arc, time::Duration};

use futures_util::{
    FutureExt, TryFutureExt,
    future::BoxFuture,
    stream::{FuturesUnordered, StreamExt},
};
use hickory_net::{
    NetError,
    runtime::iocompat::AsyncIoTokioAsStd,
    tcp::{TcpClientStream, TcpStream},
    xfer::{DnsMultiplexer, DnsRequestSender, FirstAnswer},
};
use hickory_proto::op::Message;
use hyper::Uri;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    sync::{mpsc, oneshot},
    time::{self, Instant},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{
    https,
    opaque::{OpaqueResponses, unwrap_response},
};
use lictor_io::net;

/// An open connection to a recursor.
pub enum Connection {
    Tls(Box<Multiplexer>),
    Https(https::Sender),
}

type Multiplexer =
    DnsMultiplexer<OpaqueResponses<TcpClientStream<AsyncIoTokioAsStd<TlsStream<net::Stream>>>>>;

/// A query for a recursor. If its connection ends before the response, `response` is dropped.
pub struct Exchange {
    pub query: Vec<u8>,
    pub response: oneshot::Sender<io::Result<Vec<u8>>>,
    /// Time that the recursor has to respond.
    pub timeout: Duration,
}

/// How an exchange has ended.
enum Ended {
    Answered,
    TimedOut {
        sent: Instant,
    },
    /// The connection has failed, or accepts no more queries. Dropping this sends the query again.
    Refused(oneshot::Sender<io::Result<Vec<u8>>>),
}

/// Maximum number of queries without a response on a TLS connection. Further ones wait.
const TLS_WAITING_MAX: usize = 512;
/// Time without queries after which the connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// hickory's timeout for all queries. It must not expire, because each [`Exchange`] has its own.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(86_400);

impl Connection {
    /// Performs the handshake for DNS over TLS.
    pub async fn tls(
        stream: net::Stream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Connection, NetError> {
        let addr = stream.peer_addr()?;
        // `tls_exchange` of hickory would not send the name, which recursors with several certificates need.
        let stream = AsyncIoTokioAsStd(TlsConnector::from(config).connect(name, stream).await?);
        let (stream, queue) = TcpStream::from_stream_with_buffer_size(stream, addr, TLS_WAITING_MAX);
        let multiplexer = DnsMultiplexer::new(OpaqueResponses(TcpClientStream::from_stream(stream)), queue);
        // hickory would fail the queries beyond its limit, whereas `serve` lets them wait.
        let multiplexer = multiplexer.with_timeout(UNUSED_TIMEOUT).with_max_active_requests(usize::MAX);
        Ok(Connection::Tls(Box::new(multiplexer)))
    }

    /// Performs the handshakes for DNS over HTTPS.
    pub async fn https(
        stream: net::Stream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        uri: &Uri,
    ) -> Result<Connection, NetError> {
        let stream = TlsConnector::from(config).connect(name, stream).await?;
        Ok(Connection::Https(https::Sender::new(stream, uri.clone()).await?))
    }

    /// Sends queries until the recursor closes the connection or stops responding, or until there are no more queries.
    /// A query does not wait for the responses to earlier ones.
    pub async fn serve(mut self, mut exchanges: mpsc::Receiver<Exchange>) {
        let waiting_max =
            if matches!(self, Connection::Tls(_)) { TLS_WAITING_MAX } else { https::WAITING_MAX };
        let (mut waiting, mut has_more) = (FuturesUnordered::new(), true);
        let mut last_response = Instant::now();
        while has_more || !waiting.is_empty() {
            tokio::select! {
                () = self.run_until_closed() => {
                    close(&mut exchanges);
                    // Responses that arrived just before still count. The other queries fail at once.
                    while waiting.next().await.is_some() {}
                    return;
                }
                Some(ended) = waiting.next() => match ended {
                    Ended::Answered => last_response = Instant::now(),
                    Ended::TimedOut { sent } if last_response <= sent => break,
                    Ended::TimedOut { .. } => {}
                    Ended::Refused(response) => {
                        // Some recursors accept only a certain number of requests on a connection.
                        close(&mut exchanges);
                        drop(response);
                    }
                },
                exchange = exchanges.recv(), if has_more && waiting.len() < waiting_max => match exchange {
                    Some(Exchange { query, response, timeout }) => {
                        waiting.push(pass_on(self.send(query), response, timeout));
                    }
                    None => has_more = false,
                },
                () = time::sleep_until(last_response + IDLE_TIMEOUT), if waiting.is_empty() => break,
            }
        }
        close(&mut exchanges);
    }

    /// Reads and writes a TLS connection until it is closed. Connections with HTTPS have their own task.
    async fn run_until_closed(&mut self) {
        match self {
            Connection::Tls(multiplexer) => while let Some(Ok(())) = multiplexer.next().await {},
            Connection::Https(_) => future::pending().await,
        }
    }

    /// Starts to send a query, and returns its future response.
    fn send(&mut self, query: Vec<u8>) -> BoxFuture<'static, Result<Vec<u8>, NetError>> {
        let multiplexer = match self {
            Connection::Tls(multiplexer) => multiplexer,
            Connection::Https(sender) => return sender.clone().send(query).boxed(),
        };
        match Message::from_vec(&query) {
            Ok(query) => {
                multiplexer.send_message(query.into()).first_answer().map_ok(unwrap_response).boxed()
            }
            Err(error) => future::ready(Err(NetError::from(error.to_string()))).boxed(),
        }
    }
}

/// Makes further queries, and those in the queue, use a new connection.
fn close(exchanges: &mut mpsc::Receiver<Exchange>) {
    exchanges.close();
    while exchanges.try_recv().is_ok() {}
}

/// Waits for a response, and passes it on with the ID 0. It is awaited even if its client gave up, because it shows that
/// the connection works.
async fn pass_on(
    received: BoxFuture<'static, Result<Vec<u8>, NetError>>,
    response: oneshot::Sender<io::Result<Vec<u8>>>,
    timeout: Duration,
) -> Ended {
    let sent = Instant::now();
    let result = match time::timeout(timeout, received).await {
        Ok(Ok(mut message)) => {
            message.iter_mut().take(2).for_each(|byte| *byte = 0);
            Ok(message)
        }
        Ok(Err(NetError::Io(_) | NetError::H2(_) | NetError::ConnectionClosed | NetError::Timeout)) => {
            return Ended::Refused(response);
        }
        Ok(Err(NetError::Proto(error))) => Err(io::Error::new(io::ErrorKind::InvalidData, error.to_string())),
        // The body may be a whole web page.
        Ok(Err(NetError::Http { status, .. })) => Err(io::Error::other(format!("HTTP status {status}"))),
        Ok(Err(error)) => Err(io::Error::other(error)),
        Err(_) => return Ended::TimedOut { sent },
    };
    let _gave_up = response.send(result);
    Ended::Answered
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rustls::{DEFAULT_VERSIONS, ServerConfig, pki_types::PrivateKeyDer};
    use tokio::net::TcpListener;
    use tokio_rustls::{TlsAcceptor, server};

    use super::*;
    use lictor_io::net::tls::{TrustedServers, client_config, provider};

    const QUERY: &[u8] = b"\0\0\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";
    const RESPONSE: &[u8] = b"\0\0\x81\x80\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";

    /// Returns the queue of a connection with HTTPS, and the recursor's side of it.
    async fn connect(
        name: &'static str,
        uri: &'static str,
    ) -> (mpsc::Sender<Exchange>, h2::server::Connection<server::TlsStream<tokio::net::TcpStream>, Bytes>)
    {
        let issued = rcgen::generate_simple_self_signed([name.to_string()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let config = config.unwrap().with_no_client_auth().with_single_cert(vec![issued.cert.into()], key);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = net::Stream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (queue, exchanges) = mpsc::channel(8);
        tokio::spawn(async move {
            let config = client_config(TrustedServers::All, None, provider(), DEFAULT_VERSIONS).unwrap();
            let (name, uri) = (name.try_into().unwrap(), Uri::from_static(uri));
            Connection::https(stream, config.into(), name, &uri).await.unwrap().serve(exchanges).await;
        });
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
        (queue, h2::server::handshake(stream).await.unwrap())
    }

    /// Recursors close a connection after a certain number of requests. The open ones still get responses.
    #[tokio::test]
    async fn queries_after_the_last_request_need_a_new_connection() {
        for (name, uri) in [
            ("a.example", "https://a.example:8443/dns-query?id=7"),
            ("2001:db8::1", "https://[2001:db8::1]/dns-query"),
        ] {
            let (queue, mut server) = connect(name, uri).await;
            let exchange = || {
                let (response, received) = oneshot::channel();
                (Exchange { query: QUERY.into(), response, timeout: Duration::from_secs(30) }, received)
            };
            let (first, first_response) = exchange();
            assert!(queue.send(first).await.is_ok());
            let (request, mut respond) = server.accept().await.unwrap().unwrap();
            assert_eq!(request.uri(), uri);
            server.graceful_shutdown();
            let closing = tokio::spawn(async move { while server.accept().await.is_some() {} });
            // The queue is closed as soon as a query has failed.
            while !queue.is_closed() {
                let (exchange, response) = exchange();
                if queue.send(exchange).await.is_ok() {
                    assert!(response.await.is_err(), "the query was not answered");
                }
            }
            let headers = hyper::Response::new(());
            respond.send_response(headers, false).unwrap().send_data(RESPONSE.into(), true).unwrap();
            assert_eq!(first_response.await.unwrap().unwrap(), RESPONSE);
            drop((request, respond));
            closing.await.unwrap();
        }
    }
}

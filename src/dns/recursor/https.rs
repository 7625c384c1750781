//! Sends queries over one connection with DNS over HTTPS (RFC 8484). Each query is an HTTP/2 request.

use std::{io, pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use h2::client::{Builder, SendRequest};
use hyper::{
    Request, StatusCode, Uri,
    header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{mpsc, oneshot},
    time::{self, Instant},
};

use super::pipeline::{Exchange, IDLE_TIMEOUT};

const MESSAGE_TYPE: &str = "application/dns-message";
/// Maximum number of requests at the same time. Further queries wait.
const REQUESTS_MAX: usize = 100;
/// Maximum size of the response headers. The connection fails if a recursor sends more.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Maximum size of a DNS message.
const MESSAGE_BYTES_MAX: usize = u16::MAX as usize;
/// Maximum time for closing the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends queries until the recursor closes the connection or stops responding, or until there are no more queries.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    uri: &Uri,
    mut exchanges: mpsc::Receiver<Exchange>,
) -> io::Result<()> {
    let mut builder = Builder::new();
    builder.enable_push(false).max_header_list_size(HEADER_BYTES_MAX);
    let (sender, connection) = builder.handshake::<_, Bytes>(stream).await.map_err(io::Error::other)?;
    let mut connection = pin!(connection);
    let (mut requests, mut has_more) = (FuturesUnordered::new(), true);
    let mut last_response = Instant::now();
    while has_more || !requests.is_empty() {
        tokio::select! {
            ended = &mut connection => {
                // Responses that arrived just before still count. The other requests fail at once.
                while requests.next().await.is_some() {}
                return ended.map_err(io::Error::other);
            }
            Some(ended) = requests.next() => match ended {
                Ended::Answered => last_response = Instant::now(),
                Ended::TimedOut { sent } if last_response <= sent => break,
                Ended::TimedOut { .. } => {}
                Ended::Refused(response) => {
                    // The recursor accepts no more requests on this connection, for example after a certain number.
                    // These queries are sent again over a new one.
                    exchanges.close();
                    while exchanges.try_recv().is_ok() {}
                    drop(response);
                }
            },
            exchange = exchanges.recv(), if has_more && requests.len() < REQUESTS_MAX => match exchange {
                Some(exchange) => requests.push(answer(sender.clone(), uri, exchange)),
                None => has_more = false,
            },
            () = time::sleep_until(last_response + IDLE_TIMEOUT), if requests.is_empty() => break,
        }
    }
    // The connection closes when its last sender is dropped.
    drop((requests, sender));
    time::timeout(CLOSE_TIMEOUT, connection).await?.map_err(io::Error::other)
}

/// How a request has ended.
enum Ended {
    Answered,
    TimedOut {
        sent: Instant,
    },
    /// The connection does not accept the request. Dropping this sends the query again.
    Refused(oneshot::Sender<io::Result<Vec<u8>>>),
}

/// Sends one query, and passes the response on. The response is awaited even if its client gave up, because it shows
/// that the connection works.
async fn answer(sender: SendRequest<Bytes>, uri: &Uri, exchange: Exchange) -> Ended {
    let Exchange { query, response, timeout } = exchange;
    let sent = Instant::now();
    match time::timeout(timeout, request(sender, uri, query)).await {
        Ok(Ok(received)) => {
            let _gave_up = response.send(received);
            Ended::Answered
        }
        Ok(Err(_)) => Ended::Refused(response),
        Err(_) => Ended::TimedOut { sent },
    }
}

/// Returns the response to a query, or why the recursor refused it.
///
/// # Errors
/// Fails if the connection does.
async fn request(
    sender: SendRequest<Bytes>,
    uri: &Uri,
    query: Vec<u8>,
) -> Result<io::Result<Vec<u8>>, h2::Error> {
    let request = Request::post(uri).header(CONTENT_TYPE, MESSAGE_TYPE).header(ACCEPT, MESSAGE_TYPE);
    // BIND rejects a request without a length.
    let request = match request.header(CONTENT_LENGTH, query.len()).body(()) {
        Ok(request) => request,
        Err(error) => return Ok(Err(io::Error::other(error))),
    };
    let (response, mut body) = sender.ready().await?.send_request(request, false)?;
    body.send_data(query.into(), true)?;
    let response = response.await?;
    if response.status() != StatusCode::OK {
        return Ok(Err(io::Error::other(format!("HTTP status {}", response.status()))));
    }
    let (mut frames, mut message) = (response.into_body(), Vec::new());
    while let Some(frame) = frames.data().await {
        let frame = frame?;
        frames.flow_control().release_capacity(frame.len())?;
        if message.len() + frame.len() > MESSAGE_BYTES_MAX {
            return Ok(Err(io::Error::other("the response is too large")));
        }
        message.extend_from_slice(&frame);
    }
    Ok(Ok(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recursors close a connection after a certain number of requests. The open ones still get responses.
    #[tokio::test]
    async fn queries_after_the_last_request_need_a_new_connection() {
        let (client, server) = tokio::io::duplex(4096);
        let (queue, exchanges) = mpsc::channel(8);
        let uri = Uri::from_static("https://a.example/dns-query");
        let serving = tokio::spawn(async move { serve(client, &uri, exchanges).await });
        let exchange = || {
            let (response, received) = oneshot::channel();
            (Exchange { query: vec![7], response, timeout: Duration::from_secs(30) }, received)
        };
        let (first, first_response) = exchange();
        queue.send(first).await.unwrap();
        let mut server = h2::server::handshake(server).await.unwrap();
        let (_, mut respond) = server.accept().await.unwrap().unwrap();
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
        respond.send_response(headers, false).unwrap().send_data(Bytes::from("a"), true).unwrap();
        assert_eq!(first_response.await.unwrap().unwrap(), b"a");
        drop(serving.await.unwrap());
        closing.await.unwrap();
    }
}

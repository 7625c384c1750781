//! Sends one HTTP/1.1 request on a new connection and closes it after the response.

mod tolerant;

use std::pin::pin;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, timeout_at},
};

use tolerant::Tolerant;
#[cfg(any(test, debug_assertions))]
pub use tolerant::with_standard_status_line;

/// Reason why no response arrived.
pub enum RequestError {
    Timeout,
    Hyper(hyper::Error),
}

/// Maximum size of the response headers. The request fails if a server sends more.
const HEADER_BYTES_MAX: usize = 256 << 10;
/// Maximum number of response headers. The request fails if a server sends more.
const HEADERS_MAX: usize = 1000;

/// Sends a request and passes the response to `read`. Only the response headers must arrive before the
/// deadline; `read` limits the time for the body.
pub async fn send_request<S, T>(
    stream: TokioIo<S>,
    request: Request<Full<Bytes>>,
    deadline: Instant,
    read: impl AsyncFnOnce(Result<Response<Incoming>, RequestError>) -> T,
) -> T
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEADER_BYTES_MAX).max_headers(HEADERS_MAX).title_case_headers(true);
    // Go's client accepts such headers. They cannot confuse a later response, because there is none.
    builder
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true);
    let stream = TokioIo::new(Tolerant::new(stream.into_inner()));
    let (mut sender, connection) = match builder.handshake::<_, Full<Bytes>>(stream).await {
        Ok(connected) => connected,
        Err(error) => return read(Err(RequestError::Hyper(error))).await,
    };
    let mut exchange = pin!(async {
        let response = timeout_at(deadline, sender.send_request(request)).await;
        read(response.map_or(Err(RequestError::Timeout), |response| response.map_err(RequestError::Hyper)))
            .await
    });
    tokio::select! {
        biased;
        result = &mut exchange => result,
        // The connection has ended, but the received part of the response can still be read.
        _closed = connection => exchange.await,
    }
}

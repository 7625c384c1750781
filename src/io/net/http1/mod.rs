//! The HTTP/1.1 client. [`exchange`] sends one request to a server that may be careless. A [`Connection`] is for
//! further requests, and for responses that outlive their caller.

mod body;
mod connection;
#[cfg(test)]
mod tests;
mod tolerant;

use std::pin::pin;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, client::conn::http1::Builder};
use tokio::time::{Instant, timeout_at};

use super::AnyStream;
use connection::handshake;
use tolerant::Tolerant;

pub use body::{BodyError, read_body};
pub use connection::{Connection, RequestBody, ReuseError};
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

/// Sends a request, passes the response to `read`, and closes the stream. Only the response headers must arrive before
/// the deadline; `read` limits the time for the body.
pub async fn exchange<T>(
    stream: AnyStream,
    request: Request<Full<Bytes>>,
    deadline: Instant,
    read: impl AsyncFnOnce(Result<Response<Incoming>, RequestError>) -> T,
) -> T {
    // The caller's task drives the connection, so that the stream is closed as soon as the caller gives up.
    let (mut connection, driver) = match handshake(tolerant_settings(), Box::new(Tolerant::new(stream))).await
    {
        Ok(opened) => opened,
        Err(error) => return read(Err(RequestError::Hyper(error))).await,
    };
    let mut reading = pin!(async {
        let response = timeout_at(deadline, connection.send(request.map(BodyExt::boxed_unsync))).await;
        read(response.map_or(Err(RequestError::Timeout), |response| response.map_err(RequestError::Hyper)))
            .await
    });
    tokio::select! {
        biased;
        result = &mut reading => result,
        // The connection has ended, but the received part of the response can still be read.
        () = driver => reading.await,
    }
}

/// Returns the text of an error with its causes. The text of hyper's errors alone does not say what has failed.
pub fn describe(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", describe(cause)),
        None => error.to_string(),
    }
}

fn tolerant_settings() -> Builder {
    let mut builder = Builder::new();
    builder.max_buf_size(HEADER_BYTES_MAX).max_headers(HEADERS_MAX).title_case_headers(true);
    // Go's client accepts such headers. They cannot confuse a later response, because there is none.
    builder
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true);
    builder
}

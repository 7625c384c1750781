//! HTTP/2 connections for the gRPC and HTTP/2 ping probes.

use std::{io::ErrorKind, pin::pin, time::Duration};

use bytes::Bytes;
use h2::client::{Builder, Connection, SendRequest};
use tokio::time::timeout;

use super::{connect::Stream, text::error_cause};

/// Maximum size of the response headers. The connection fails if a server sends more.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Maximum time for closing the connection.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

/// Starts an HTTP/2 connection.
pub async fn handshake(stream: Stream) -> Result<(SendRequest<Bytes>, Connection<Stream>), String> {
    let mut builder = Builder::new();
    builder.enable_push(false).max_header_list_size(HEADER_BYTES_MAX);
    builder.handshake(stream).await.map_err(|error| display_error(&error))
}

/// Drives the connection until `request` completes, then closes it. A response that arrives just before the
/// connection ends still counts.
pub async fn drive<T>(
    connection: Connection<Stream>,
    request: impl Future<Output = Result<T, h2::Error>>,
) -> Result<T, String> {
    let mut connection = pin!(connection);
    let response = {
        let mut request = pin!(request);
        let first = tokio::select! {
            biased;
            response = &mut request => Ok(response),
            closed = &mut connection => Err(closed),
        };
        match first {
            Ok(response) => response,
            Err(closed) => {
                return tokio::select! {
                    biased;
                    response = request => response.map_err(|error| display_error(&error)),
                    () = std::future::ready(()) => Err(closed.err().map_or_else(eof, |error| display_error(&error))),
                };
            }
        }
    };
    let response = response.map_err(|error| display_error(&error))?;
    let _ignored = timeout(CLOSE_LIMIT, connection).await;
    Ok(response)
}

fn display_error(error: &h2::Error) -> String {
    match error.get_io() {
        Some(io) if matches!(io.kind(), ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe) => eof(),
        Some(io) => error_cause(io),
        None => error.to_string(),
    }
}

fn eof() -> String {
    "unexpected EOF".into()
}

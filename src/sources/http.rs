//! Sends one request on a connection, whose response may be a stream of any duration.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;

use lictor_io::{net::AnyStream, task};

/// Returns the response once its headers have arrived. The connection is closed when the response is dropped.
pub async fn send(
    stream: AnyStream,
    request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, hyper::Error> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    task::spawn(connection);
    sender.send_request(request).await
}

/// Returns the text of an error with its causes.
pub fn describe(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", describe(cause)),
        None => error.to_string(),
    }
}

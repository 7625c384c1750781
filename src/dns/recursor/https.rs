//! Sends the HTTP requests for a recursor with DNS over HTTPS.
//!
//! The client of hickory-net 0.26 does not fit. It rejects responses with records that it cannot decode, omits the port
//! of the URL, and cannot use an IPv6 address as its host.

use bytes::Bytes;
use futures_util::FutureExt;
use h2::client::{Builder, SendRequest};
use hickory_net::{NetError, http::fetch_body};
use hyper::{
    Request, Uri,
    header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE},
};
use lictor_io::{net::Stream, task::spawn};
use tokio_rustls::client::TlsStream;

/// Handle of a connection. The connection ends when the last handle is dropped.
#[derive(Clone)]
pub struct Sender {
    requests: SendRequest<Bytes>,
    uri: Uri,
}

const MESSAGE_TYPE: &str = "application/dns-message";
/// Maximum size of the response headers. The connection fails if a recursor sends more.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Maximum number of requests at the same time. Further queries wait.
pub const WAITING_MAX: usize = 100;
/// Lets all responses arrive at the same time, because each holds its part of the window until it is complete.
const WINDOW_BYTES: u32 = WAITING_MAX as u32 * u16::MAX as u32;

impl Sender {
    pub async fn new(stream: TlsStream<Stream>, uri: Uri) -> Result<Sender, NetError> {
        let mut builder = Builder::new();
        builder.enable_push(false).max_header_list_size(HEADER_BYTES_MAX);
        let (requests, connection) =
            builder.initial_connection_window_size(WINDOW_BYTES).handshake(stream).await?;
        spawn(connection.map(drop));
        Ok(Sender { requests, uri })
    }

    /// Returns the response to a query.
    pub async fn send(self, query: Vec<u8>) -> Result<Vec<u8>, NetError> {
        let request = Request::post(self.uri).header(CONTENT_TYPE, MESSAGE_TYPE).header(ACCEPT, MESSAGE_TYPE);
        // BIND rejects a request without a length.
        let request =
            request.header(CONTENT_LENGTH, query.len()).body(()).map_err(|error| error.to_string())?;
        let (response, mut body) = self.requests.ready().await?.send_request(request, false)?;
        body.send_data(query.into(), true)?;
        let response = response.await?;
        if !response.status().is_success() {
            return Err(NetError::Http { status: response.status(), body: String::new() });
        }
        Ok(fetch_body(response.into_body(), None).await?.into())
    }
}

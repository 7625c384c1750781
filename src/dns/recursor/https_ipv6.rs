//! Sends the HTTP requests for a recursor whose URL has an IPv6 address and no name.
//!
//! hickory-net 0.26 cannot do this. It uses one text as the name in the certificate and as the host of the URL, and only
//! the URL has brackets around an IPv6 address.

use bytes::Bytes;
use futures_util::FutureExt;
use h2::client::{Builder, SendRequest};
use hickory_net::{NetError, http::fetch_body};
use hyper::{
    Request, Uri,
    header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE},
};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// Handle of a connection. The connection ends when the last handle is dropped.
#[derive(Clone)]
pub struct Sender {
    requests: SendRequest<Bytes>,
    uri: Uri,
}

const MESSAGE_TYPE: &str = "application/dns-message";

impl Sender {
    pub async fn new(stream: TlsStream<TcpStream>, uri: Uri) -> Result<Sender, NetError> {
        let handshake = Builder::new().enable_push(false).handshake(stream);
        let (requests, connection) = handshake.await?;
        tokio::spawn(connection.map(drop).boxed());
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

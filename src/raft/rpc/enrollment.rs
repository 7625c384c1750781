//! Connections over which a client agent requests its certificate (`auto_encrypt`). They use TLS without a client
//! certificate, so they also work if the agent has none, or one that the servers no longer accept.

use std::{io, net::SocketAddr, sync::Arc};

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout_at},
};

use super::{
    connect::{Connector, Stream},
    frame::{self, Frame, Opening},
    message::{Handler, SignRequest, SignResponse},
};
use lictor_catalog::{Secret, msgpack};

pub const OPENING: Opening = *b"sign\x01";

/// Maximum size of a request, whose sender is not known yet. It is twice that of the largest signing request.
const REQUEST_BYTES_MAX: u64 = 64 << 10;

/// Asks a server to sign the certificate of a client agent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EnrollRequest {
    /// The certificate signing request, as PEM.
    pub csr: String,
    /// A token with the right to write the node that the request names.
    pub token: Secret,
}

impl EnrollRequest {
    /// Sends the request to a server. Returns the certificate and its intermediates as PEM. The caller sets the time
    /// limit.
    pub fn send<'a>(
        &'a self,
        connector: &'a Connector,
        server: SocketAddr,
    ) -> BoxFuture<'a, Result<String, String>> {
        Box::pin(async move {
            let request = msgpack::encode(self)?;
            let mut stream =
                connector.connect_anonymously(server).await.map_err(|error| error.to_string())?;
            let exchange = async {
                stream.write_all(&OPENING).await?;
                frame::write(&mut stream, frame::REQUEST, request.into()).await?;
                frame::read(&mut stream).await
            };
            match exchange.await {
                Ok(Some(Frame { kind, content })) if kind <= frame::FORBIDDEN && !content.is_empty() => {
                    let text = String::from_utf8_lossy(&content).into_owned();
                    if kind == frame::RESPONSE { Ok(text) } else { Err(text) }
                }
                _ => Err(format!("the server {server} did not respond; it may have an older version")),
            }
        })
    }
}

/// Answers the only request of a connection. It must arrive before `deadline`.
///
/// # Errors
/// Returns why the connection ended early.
pub async fn serve(mut stream: Stream, handler: Arc<dyn Handler>, deadline: Instant) -> io::Result<()> {
    timeout_at(deadline, frame::read_opening(&mut stream, OPENING)).await??;
    let request = timeout_at(deadline, frame::read(&mut (&mut stream).take(REQUEST_BYTES_MAX))).await??;
    let Some(request) = request else { return Ok(()) };
    let EnrollRequest { csr, token } = msgpack::decode(&request.content).map_err(io::Error::other)?;
    let request = SignRequest { request: csr, token, only_agent: true, ..SignRequest::default() };
    let (kind, text) = match handler.sign(request).await {
        Ok(SignResponse { signed: Some(signed) }) => (frame::RESPONSE, signed.chain),
        Ok(_) => (frame::ERROR, "Rate limit reached, try again later".into()),
        Err(failure) => (frame::ERROR, failure.to_string()),
    };
    frame::write(&mut stream, kind, text.into()).await
}

//! Connections over which a client agent requests its certificate (`auto_encrypt`). They use TLS without a client
//! certificate, so they also work if the agent has none, or one that the servers no longer accept. Such an agent
//! also asks over them for the rights of a token, so that an operator can give it the token for its certificate.

use std::{io, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout_at},
};

use super::{
    connect::{Connector, Stream},
    frame::{self, Frame, Opening},
    message::{Handler, SignRequest, SignResponse, TokenRequest, TokenResponse},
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

/// The request of a connection. An [`EnrollRequest`] has the same encoding. Released servers ignore `rights`, and
/// reject the empty signing request.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Request {
    csr: String,
    token: Secret,
    /// Asks for the rights of a token instead of a certificate.
    rights: Option<TokenRequest>,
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
            let chain = exchange(msgpack::encode(self)?, connector, server).await?;
            Ok(String::from_utf8_lossy(&chain).into_owned())
        })
    }
}

/// Requests the rights of a token from a server, without a certificate. The caller sets the time limit.
pub fn request_rights<'a>(
    request: &'a TokenRequest,
    connector: &'a Connector,
    server: SocketAddr,
) -> BoxFuture<'a, Result<TokenResponse, String>> {
    Box::pin(async move {
        let request = msgpack::encode(&Request { rights: Some(request.clone()), ..Request::default() })?;
        msgpack::decode(&exchange(request, connector, server).await?).map_err(|error| error.to_string())
    })
}

async fn exchange(request: Vec<u8>, connector: &Connector, server: SocketAddr) -> Result<Bytes, String> {
    let mut stream = connector.connect_anonymously(server).await.map_err(|error| error.to_string())?;
    let exchange = async {
        stream.write_all(&OPENING).await?;
        frame::write(&mut stream, frame::REQUEST, request.into()).await?;
        frame::read(&mut stream).await
    };
    match exchange.await {
        Ok(Some(Frame { kind: frame::RESPONSE, content })) if !content.is_empty() => Ok(content),
        Ok(Some(Frame { kind, content })) if kind <= frame::FORBIDDEN && !content.is_empty() => {
            Err(String::from_utf8_lossy(&content).into_owned())
        }
        _ => Err(format!("the server {server} did not respond; it may have an older version")),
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
    let Request { csr, token, rights } = msgpack::decode(&request.content).map_err(io::Error::other)?;
    let response = match rights {
        Some(request) => describe_token(handler, request).await,
        None => {
            sign(handler, SignRequest { request: csr, token, only_agent: true, ..SignRequest::default() })
                .await
        }
    };
    match response {
        Ok(content) => frame::write(&mut stream, frame::RESPONSE, content.into()).await,
        Err(text) => frame::write(&mut stream, frame::ERROR, text.into()).await,
    }
}

async fn sign(handler: Arc<dyn Handler>, request: SignRequest) -> Result<Vec<u8>, String> {
    let SignResponse { signed } = handler.sign(request).await.map_err(|failure| failure.to_string())?;
    Ok(signed.ok_or("Rate limit reached, try again later")?.chain.into())
}

/// Describes a token to the owner of its secret. The sender is not known, so the anonymous token is not described.
async fn describe_token(handler: Arc<dyn Handler>, request: TokenRequest) -> Result<Vec<u8>, String> {
    if matches!(&*request.secret.0, "" | "anonymous") {
        return Err("the rights of the anonymous token need a certificate".into());
    }
    let response = handler.token(TokenRequest { forwarded: false, ..request }).await;
    msgpack::encode(&response.map_err(|failure| failure.to_string())?)
}

//! Connections over which a client agent requests its certificate (`auto_encrypt`). They use TLS without a client
//! certificate, so they also work if the agent has none, or one that the servers no longer accept. Such an agent
//! also asks over them for the rights of a token, so that an operator can give it the token for its certificate.
//! Invited hosts send their requests in the same way.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout_at},
};
use uuid::Uuid;

use super::{
    agent_tls::AgentTls,
    ask::Wait,
    connect::{ACCEPTED, ConnectError, Connector, Stream, challenge, connect_to_named, peer_certificate},
    frame::{self, Frame, Opening},
    host::{HostAction, HostRequest, HostResponse},
    host_secrets::SecretsRequest,
    message::{Handler, SignRequest, SignResponse, TokenRequest, TokenResponse},
};
use lictor_catalog::{Secret, msgpack};
use lictor_io::net::{
    self,
    tls::{certificate_key, host_key_id, invited_host, is_signed_by},
};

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

/// The request of a connection. An [`EnrollRequest`] has the same encoding.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Request {
    csr: String,
    token: Secret,
    /// Asks for the rights of a token instead of a certificate.
    rights: Option<TokenRequest>,
    host: Option<HostRequest>,
}

/// What a server knows about the sender of a request.
pub struct Sender {
    pub address: IpAddr,
    /// Whether it has the certificate of a server in any datacenter.
    pub is_server: bool,
    /// Whether it may request a certificate with `auto_encrypt`.
    pub may_enroll: bool,
}

/// The reason why a server signs no certificates for `auto_encrypt`.
pub const NOT_ALLOWED: &str = "AutoEncrypt.AllowTLS must be enabled in order to use this endpoint: set auto_encrypt.allow_tls on the servers";

impl HostRequest {
    /// Sends the request for a running agent. Only one with an origin is sent with the certificate of that agent. The
    /// caller sets the time limit.
    pub fn send<'a>(
        &'a self,
        connector: &'a Connector,
        server: SocketAddr,
    ) -> BoxFuture<'a, Result<HostResponse, String>> {
        Box::pin(async move {
            let stream = match self.origin {
                Some(_) => connector.connect(server).await,
                None => connector.connect_anonymously(server).await,
            };
            self.send_on(stream.map_err(|error| error.to_string())?, server).await
        })
    }

    /// Sends the request with its own TLS settings. The server must have the name `name`. `from` may be unspecified.
    pub fn send_with<'a>(
        &'a self,
        from: IpAddr,
        config: Arc<ClientConfig>,
        name: &'a str,
        server: SocketAddr,
    ) -> BoxFuture<'a, Result<HostResponse, String>> {
        Box::pin(
            async move { self.send_on(connect_to_named(from, server, config, name).await?, server).await },
        )
    }

    async fn send_on(&self, stream: Stream, server: SocketAddr) -> Result<HostResponse, String> {
        let request = msgpack::encode(&Request { host: Some(self.clone()), ..Request::default() })?;
        msgpack::decode(&exchange_on(stream, request, server).await?)
    }
}

/// Returns whether a server that admits hosts responds right now. This needs no certificate.
pub async fn responds(connector: &Connector, server: SocketAddr) -> bool {
    let request = HostRequest::from(HostAction::Authorities);
    Wait::DIRECT.limit(server, request.send(connector, server)).await.is_ok()
}

/// A connection on which a host can request its secrets once.
pub struct SecretsConnection {
    stream: Stream,
    server: SocketAddr,
}

impl SecretsConnection {
    /// Starts TLS with a server that has a valid certificate or one of the `known` keys. The caller sets the time limit.
    pub async fn over(
        stream: net::Stream,
        connector: &Connector,
        server: SocketAddr,
        known: BTreeSet<Uuid>,
    ) -> Result<SecretsConnection, ConnectError> {
        Ok(SecretsConnection { stream: connector.connect_to_known(stream, server, known).await?, server })
    }

    /// Returns the ID of the server's key.
    pub fn server_key(&self) -> Option<Uuid> {
        Some(host_key_id(&certificate_key(peer_certificate(&self.stream)?)?))
    }

    /// Returns the accessor ID in the server's certificate.
    pub fn server_accessor(&self) -> Option<Uuid> {
        invited_host(peer_certificate(&self.stream)?)
    }

    /// Returns the message whose signature the request must have.
    pub fn challenge(&self) -> Vec<u8> {
        challenge(&self.stream).unwrap_or_default()
    }

    pub async fn send(self, request: SecretsRequest) -> Result<HostResponse, String> {
        let request = HostRequest { action: HostAction::Secrets(request.into()), origin: None, id: None };
        request.send_on(self.stream, self.server).await
    }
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
    let stream = connector.connect_anonymously(server).await.map_err(|error| error.to_string())?;
    exchange_on(stream, request, server).await
}

async fn exchange_on(mut stream: Stream, request: Vec<u8>, server: SocketAddr) -> Result<Bytes, String> {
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
        _ => Err(format!("the server {server} did not respond")),
    }
}

/// Answers the only request of a connection. It must arrive before `deadline`.
///
/// # Errors
/// Returns why the connection ended early.
pub async fn serve(
    mut stream: Stream,
    handler: Arc<dyn Handler>,
    sender: Sender,
    deadline: Instant,
) -> io::Result<()> {
    let request = timeout_at(deadline, read_request(&mut stream)).await??;
    let Some(Request { csr, token, rights, host }) = request else { return Ok(()) };
    let response = match (host, rights) {
        (Some(HostRequest { action, origin, id }), _) => {
            let origin = origin.filter(|_| sender.is_server);
            match &action {
                HostAction::Secrets(request) if origin.is_none() && !is_proved(request, &stream) => {
                    Err("the signature of this host is invalid".into())
                }
                HostAction::Keyring(_) if origin.is_none() => Err("only servers may do this".into()),
                _ => {
                    let response = handler.host(HostRequest { action, origin, id }, sender.address).await;
                    response.and_then(|response| msgpack::encode(&response))
                }
            }
        }
        _ if !sender.may_enroll => Err(NOT_ALLOWED.into()),
        (None, Some(request)) => describe_token(handler, request).await,
        (None, None) => {
            sign(handler, SignRequest { request: csr, token, only_agent: true, ..SignRequest::default() })
                .await
        }
    };
    respond(stream, response).await
}

/// Answers a signed request for secrets, and no other, on a connection to any port. The caller sets the time limit.
///
/// # Errors
/// Returns why the connection ended early.
pub async fn serve_secrets<F: Future<Output = Result<HostResponse, String>>>(
    stream: net::Stream,
    tls: &AgentTls,
    answer: impl FnOnce(HostRequest) -> F,
) -> io::Result<()> {
    let config = tls.incoming().ok_or_else(|| io::Error::other("this server has no certificate"))?;
    let mut stream =
        Stream::Right(Box::new(tokio_rustls::TlsAcceptor::from(config).accept(stream).await?.into()));
    stream.write_all(&[ACCEPTED]).await?;
    stream.flush().await?;
    let action = read_request(&mut stream).await?.and_then(|request| Some(request.host?.action));
    let response = match action {
        Some(HostAction::Secrets(request)) if is_proved(&request, &stream) => {
            answer(HostRequest { action: HostAction::Secrets(request), origin: None, id: None }).await
        }
        _ => Err("this port takes only a signed request for secrets".into()),
    };
    respond(stream, response.and_then(|response| msgpack::encode(&response))).await
}

async fn read_request(stream: &mut Stream) -> io::Result<Option<Request>> {
    frame::read_opening(stream, OPENING).await?;
    let request = frame::read(&mut stream.take(REQUEST_BYTES_MAX)).await?;
    request.map(|request| msgpack::decode(&request.content).map_err(io::Error::other)).transpose()
}

async fn respond(mut stream: Stream, response: Result<Vec<u8>, String>) -> io::Result<()> {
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
        return Err("the permissions of the anonymous token need a certificate".into());
    }
    let response = handler.token(TokenRequest { forwarded: false, ..request }).await;
    msgpack::encode(&response.map_err(|failure| failure.to_string())?)
}

/// Returns whether the sender on this connection has the private key of the request.
fn is_proved(request: &SecretsRequest, stream: &Stream) -> bool {
    challenge(stream).is_some_and(|challenge| is_signed_by(&request.key, &challenge, &request.signature))
}

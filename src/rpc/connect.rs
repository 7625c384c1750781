//! Opens connections to servers, with TLS if `verify_outgoing` is set. All kinds of requests use it.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, Error, InvalidMessage,
    pki_types::{CertificateDer, ServerName},
};
use tokio::io::AsyncReadExt;
use tokio_rustls::{TlsConnector, TlsStream};
use tokio_util::either::Either;
use uuid::Uuid;

use super::{
    agent_tls::{AgentTls, Refusal, check_not_of_mesh},
    message::Pending,
};
use lictor_io::{
    net::{
        self,
        tls::{certificate_error, explain, is_only_for_https},
    },
    threads::Executor,
};

/// A connection between two agents: `Left` without TLS, `Right` with TLS.
pub type Stream = Either<net::Stream, Box<TlsStream<net::Stream>>>;

/// Returns the message that a host signs. It has the exported keying material of the connection (RFC 5705).
pub(super) fn challenge(stream: &Stream) -> Option<Vec<u8>> {
    const LABEL: &[u8] = b"EXPORTER-lictor-host";
    let Either::Right(tls) = stream else { return None };
    let exported = match &**tls {
        TlsStream::Client(tls) => tls.get_ref().1.export_keying_material([0; 32], LABEL, None),
        TlsStream::Server(tls) => tls.get_ref().1.export_keying_material([0; 32], LABEL, None),
    };
    Some([LABEL, &exported.ok()?].concat())
}

/// How this agent connects to the servers of a datacenter.
#[derive(Clone, Debug)]
pub struct Connector {
    /// Local address of the connections, unless it is unspecified.
    pub local_address: IpAddr,
    pub tls: Option<AgentTls>,
}

/// Why there is no connection to a server. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The TCP connection failed or broke.
    #[error("{0}")]
    Tcp(#[from] io::Error),
    /// TLS failed. The text says what to change.
    #[error("{0}")]
    Tls(String),
    /// One side does not trust the certificate authority of the other.
    #[error("{0}")]
    Untrusted(String),
    #[error("the server {0} is overloaded, and has postponed the connection")]
    Overloaded(SocketAddr),
}

/// A server sends this byte when it has accepted a TLS connection. Otherwise the client would not know whether the
/// server accepts its certificate, because handshakes of TLS 1.3 end before that.
pub const ACCEPTED: u8 = 1;

impl Connector {
    /// Connects to a server. The caller sets the time limit.
    ///
    /// # Errors
    /// Fails also if one side rejects the certificate of the other.
    pub async fn connect(&self, server: SocketAddr) -> Result<Stream, ConnectError> {
        self.handshake(self.open(server).await?, server).await
    }

    /// Opens the TCP connection, once this agent has its certificate.
    pub(super) async fn open(&self, server: SocketAddr) -> Result<net::Stream, ConnectError> {
        if let Some(tls) = &self.tls {
            tls.wait_for_certificate().await.map_err(ConnectError::Tls)?;
        }
        Ok(net::Stream::connect_from(self.local_address, server).await?)
    }

    /// Starts TLS on a new connection, if this agent uses it.
    pub(super) async fn handshake(
        &self,
        stream: net::Stream,
        server: SocketAddr,
    ) -> Result<Stream, ConnectError> {
        self.secure(stream, server, self.tls.as_ref().and_then(AgentTls::outgoing), false).await
    }

    /// Connects with TLS, but without a certificate of this agent.
    pub(super) async fn connect_anonymously(&self, server: SocketAddr) -> Result<Stream, ConnectError> {
        let config = self.tls.as_ref().and_then(AgentTls::anonymous);
        let config = config.ok_or_else(|| ConnectError::Tls("tls.internal_rpc has no ca_file".into()))?;
        let stream = net::Stream::connect_from(self.local_address, server).await?;
        self.secure(stream, server, Some(config), true).await
    }

    /// Starts TLS like [`Connector::connect_anonymously`], and also accepts the servers with these keys.
    pub(super) async fn connect_to_known(
        &self,
        stream: net::Stream,
        server: SocketAddr,
        keys: BTreeSet<Uuid>,
    ) -> Result<Stream, ConnectError> {
        let config = self.tls.as_ref().and_then(|tls| tls.for_known_servers(keys));
        let config = config.ok_or_else(|| ConnectError::Tls("tls.internal_rpc has no ca_file".into()))?;
        self.secure(stream, server, Some(config), true).await
    }

    async fn secure(
        &self,
        stream: net::Stream,
        server: SocketAddr,
        config: Option<Arc<ClientConfig>>,
        is_anonymous: bool,
    ) -> Result<Stream, ConnectError> {
        // Otherwise requests could wait for up to a minute if the server disappears without closing the connection.
        stream.close_if_peer_dies()?;
        let Some((tls, config)) = self.tls.as_ref().zip(config) else {
            return Ok(Either::Left(stream));
        };
        stream.probe_soon()?;
        // Boxed, so that waiting requests need no memory for a handshake.
        let stream = Box::pin(start_tls(stream, config, tls.server_name())).await;
        let stream = stream.map(|stream| Either::Right(Box::new(stream)));
        if let Ok(stream) = &stream {
            socket(stream).close_if_peer_dies()?;
        }
        if let Some(reason) = stream.as_ref().ok().and_then(peer_certificate).and_then(|it| tls.refusal(it)) {
            let text = format!("the server {server} {reason}");
            return Err(match reason {
                Refusal::Removed => ConnectError::Tls(text),
                Refusal::ReplacedAuthority => ConnectError::Untrusted(text),
            });
        }
        stream.map_err(|error| match error.get_ref() {
            Some(_) if error.kind() != io::ErrorKind::UnexpectedEof => {
                if is_rejection(&error) {
                    tls.report_rejection();
                }
                let text = format!("{} (server {server})", describe(&error));
                match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                    Some(Error::AlertReceived(AlertDescription::CertificateRequired)) if is_anonymous => {
                        ConnectError::Tls(format!(
                            "the server {server} signs no certificates; set auto_encrypt {{ allow_tls = true }} there"
                        ))
                    }
                    Some(
                        Error::InvalidCertificate(
                            CertificateError::UnknownIssuer | CertificateError::BadSignature,
                        )
                        | Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError),
                    ) => ConnectError::Untrusted(text),
                    // An invited server loads its certificate after it has opened its port, so it is still starting.
                    Some(Error::AlertReceived(AlertDescription::UnrecognisedName)) if tls.is_invited() => {
                        ConnectError::Tcp(io::Error::other(text))
                    }
                    Some(Error::AlertReceived(AlertDescription::UserCanceled)) => ConnectError::Overloaded(server),
                    _ => ConnectError::Tls(text),
                }
            }
            _ => ConnectError::Tcp(error),
        })
    }
}

/// Connects with TLS to a server that must have this name.
pub(super) async fn connect_to_named(
    from: IpAddr,
    server: SocketAddr,
    config: Arc<ClientConfig>,
    name: &str,
) -> Result<Stream, String> {
    let stream = net::Stream::connect_from(from, server).await.map_err(|error| net::reason(&error))?;
    let stream = start_tls(stream, config, name.into()).await.map_err(|error| describe(&error))?;
    Ok(Either::Right(Box::new(stream)))
}

/// Returns the certificate with which the other side has identified itself.
pub(super) fn peer_certificate(stream: &Stream) -> Option<&CertificateDer<'static>> {
    match stream {
        Either::Left(_) => None,
        Either::Right(tls) => tls.get_ref().1.peer_certificates()?.first(),
    }
}

/// Returns a future that ends when the host at the other end of a connection is removed, or a rotation excludes it.
pub(super) fn removal(tls: Option<&AgentTls>, stream: &Stream) -> Pending<()> {
    match tls.cloned().zip(peer_certificate(stream).cloned()) {
        Some((tls, certificate)) => Box::pin(async move { tls.removal(&certificate).await }),
        None => Box::pin(std::future::pending()),
    }
}

/// Performs the handshake, and waits until the server has accepted the certificate of this agent.
async fn start_tls(
    stream: net::Stream,
    config: Arc<ClientConfig>,
    server_name: String,
) -> io::Result<TlsStream<net::Stream>> {
    let name = ServerName::try_from(server_name).map_err(io::Error::other)?;
    let mut stream = TlsConnector::from(config).connect(name, stream).await?;
    if let Some([certificate, ..]) = stream.get_ref().1.peer_certificates() {
        check_not_of_mesh(certificate).map_err(io::Error::other)?;
        if is_only_for_https(certificate) {
            return Err(io::Error::other("the certificate is one for HTTPS, and identifies no server"));
        }
    }
    match stream.read_u8().await? {
        ACCEPTED => Ok(stream.into()),
        _ => Err(io::Error::other("the server uses another protocol")),
    }
}

/// Returns whether a server has rejected the certificate of this agent in a way that a new one can repair.
fn is_rejection(error: &io::Error) -> bool {
    use AlertDescription::{AccessDenied, CertificateExpired, CertificateRevoked, DecryptError, UnknownCA};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(Error::AlertReceived(
            AccessDenied | CertificateExpired | CertificateRevoked | DecryptError | UnknownCA
        ))
    )
}

/// Returns the TCP socket of a connection.
pub fn socket(stream: &Stream) -> &net::Stream {
    match stream {
        Either::Left(socket) => socket,
        Either::Right(tls) => tls.get_ref().0,
    }
}

/// Moves a connection to the threads of an executor, and serves it there. The calling thread has no further work with
/// it, not even waiting for its data.
///
/// # Errors
/// If `serve` fails, the process has too many open files, or the executor has stopped.
pub async fn serve_on<F: Future<Output = io::Result<()>> + Send + 'static>(
    executor: &Executor,
    mut stream: Stream,
    serve: impl FnOnce(Stream) -> F,
) -> io::Result<()> {
    match &mut stream {
        Either::Left(socket) => socket.move_to(executor)?,
        Either::Right(tls) => tls.get_mut().0.move_to(executor)?,
    }
    executor.run(serve(stream)).await.map_err(io::Error::other)?
}

/// Returns why TLS failed, and what to change. The texts start like Go's, because operators search for them.
fn describe(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(error)) => {
            format!("tls: failed to verify certificate: x509: {}", certificate_error(error))
        }
        Some(Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            "tls: certificate required: the server accepts only agents with a certificate; set cert_file and key_file in tls.internal_rpc".into()
        }
        Some(
            Error::AlertReceived(AlertDescription::UnrecognisedName)
            | Error::InvalidMessage(InvalidMessage::InvalidContentType),
        ) => {
            "tls: the server does not accept TLS; set ca_file, cert_file and key_file in tls.internal_rpc there".into()
        }
        Some(Error::AlertReceived(AlertDescription::UserCanceled)) => "the server is overloaded; try again later".into(),
        _ => format!("tls: {}", explain(error)),
    }
}

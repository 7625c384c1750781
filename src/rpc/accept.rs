//! Accepts connections of other agents with and without TLS, and decides what their callers may do.

use std::{io, net::IpAddr, sync::Arc};

use rustls::{AlertDescription, Error};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, copy, sink},
    time::{Instant, timeout_at},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;

use super::{
    agent_tls::AgentTls,
    connect::{ACCEPTED, Stream, peer_certificate},
    counters::Counters,
    enrollment::{NOT_ALLOWED, Sender},
    frame,
    turns::Turns,
};
use lictor_io::net::{
    self,
    tls::{HandshakeLog, explain},
};

/// Accepts connections according to the current TLS settings.
#[derive(Default)]
pub struct Acceptor {
    /// `None` if this server never uses TLS.
    pub tls: Option<AgentTls>,
    pub counters: Arc<Counters>,
    pub turns: Turns,
    log: HandshakeLog,
}

/// An accepted connection.
pub struct Accepted {
    pub stream: Stream,
    /// The first byte that the client sends. It is not read yet.
    pub first_byte: u8,
    pub permission: Permission,
}

/// What the caller of a connection may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Everything. The caller is a server of this datacenter, or uses no TLS while `verify_incoming` is false.
    All,
    /// Everything except what only servers may do. The text says why.
    Client(Arc<str>),
    /// Nothing. The text says why.
    Nothing(Arc<str>),
}

/// First byte of a connection with TLS.
const TLS_HANDSHAKE: u8 = 0x16;
/// The fatal TLS alert "unrecognized name", which Consul sends without a certificate, too.
const NO_CERTIFICATE: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 112];
/// The fatal TLS alert "user canceled", with which a busy server asks a client to come back later.
const LATER: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 90];

impl Accepted {
    /// Returns whether the connection was accepted without TLS.
    pub fn is_plain(&self) -> bool {
        matches!(self.stream, Either::Left(_)) && self.permission == Permission::All
    }
}

impl Permission {
    /// Checks whether the caller may send a request.
    ///
    /// # Errors
    /// Returns the reason for the caller.
    pub fn check(&self, is_for_servers: bool) -> Result<(), &str> {
        match self {
            Permission::Nothing(reason) => Err(reason),
            Permission::Client(reason) if is_for_servers => Err(reason),
            _ => Ok(()),
        }
    }
}

impl Acceptor {
    /// Waits for the first byte of a client, and performs the TLS handshake if the client wants one. Returns `None` if
    /// the client does not complete this until `deadline`, or is rejected. Only known servers need not wait for their turn.
    pub async fn accept(
        &self,
        stream: net::Stream,
        from: IpAddr,
        is_server: bool,
        deadline: Instant,
    ) -> Option<Accepted> {
        let mut first = [0];
        if !matches!(timeout_at(deadline, stream.peek(&mut first)).await, Ok(Ok(1..))) {
            return None;
        }
        if first[0] == TLS_HANDSHAKE {
            if !is_server && !self.turns.wait().await {
                self.counters.postponed.add(1);
                drop(timeout_at(deadline, send_alert(stream, LATER)).await);
                return None;
            }
            // After a pause of this server, most waiting clients have given up. Their handshakes would delay its election.
            if stream.has_peer_closed() {
                return None;
            }
            self.counters.handshakes.add(1);
            // Boxed, so that connections without TLS need no memory for a handshake.
            return Box::pin(self.accept_tls(stream, from, deadline)).await;
        }
        let permission = match &self.tls {
            Some(tls) if !tls.accepts_plain() => {
                self.log.warn(Some(from), "RPC: Non-TLS connection attempted with VerifyIncoming set");
                let advice = "set ca_file, cert_file, key_file and verify_outgoing in tls.internal_rpc";
                Permission::Nothing(format!("the server accepts only connections with TLS; {advice}").into())
            }
            _ => Permission::All,
        };
        Some(Accepted { stream: Either::Left(stream), first_byte: first[0], permission })
    }

    async fn accept_tls(&self, stream: net::Stream, from: IpAddr, deadline: Instant) -> Option<Accepted> {
        let Some((tls, config)) = self.tls.as_ref().and_then(|tls| Some((tls, tls.incoming()?))) else {
            // An invited server requests its certificate after its start, and reports it if that fails.
            if !self.tls.as_ref().is_some_and(AgentTls::is_invited) {
                let advice = "set ca_file, cert_file and key_file in tls.internal_rpc";
                self.log.add("RPC", Some(from), &format!("this server has no certificate; {advice}"));
            }
            drop(timeout_at(deadline, send_alert(stream, NO_CERTIFICATE)).await);
            return None;
        };
        let handshake = TlsAcceptor::from(config).accept(stream).into_fallible();
        let mut stream = match timeout_at(deadline, handshake).await {
            Ok(Ok(stream)) => stream,
            Ok(Err((error, stream))) => {
                self.log.add("RPC", Some(from), &describe(tls, &error));
                drop(timeout_at(deadline, wait_for_close(stream)).await);
                return None;
            }
            Err(_) => {
                self.log.add("RPC", Some(from), "the client did not complete the handshake in time");
                return None;
            }
        };
        let first_byte = async {
            stream.write_u8(ACCEPTED).await?;
            stream.flush().await?;
            Ok::<_, io::Error>(stream.fill_buf().await?.first().copied())
        };
        let first_byte = timeout_at(deadline, first_byte).await.ok()?.ok()??;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        if let Some(reason) = certificate.and_then(|certificate| tls.refusal(certificate)) {
            self.log.add("RPC", Some(from), &format!("the client {reason}"));
            return None;
        }
        let permission = match tls.check_server(certificate) {
            Ok(()) => Permission::All,
            Err(_) if certificate.is_none() && !tls.accepts_plain() => Permission::Nothing(
                "tls: certificate required: the server accepts only agents with a certificate; set auto_encrypt { tls = true }, or cert_file and key_file in tls.internal_rpc".into(),
            ),
            Err(missing) => Permission::Client(format!("only servers may do this: {missing}").into()),
        };
        Some(Accepted { stream: Either::Right(Box::new(stream.into())), first_byte, permission })
    }

    /// Checks whether a caller may request a certificate over this connection.
    pub fn check_enrollment(&self, stream: &Stream, address: IpAddr) -> Result<Sender, &'static str> {
        match (stream, &self.tls) {
            (Either::Left(_), _) => Err("certificates are requested only over TLS"),
            (_, Some(tls)) if tls.signs_certificates() || tls.accepts_invitations() => {
                let is_server = peer_certificate(stream).is_some_and(|it| tls.is_of_any_server(it));
                Ok(Sender { address, is_server, may_enroll: tls.signs_certificates() })
            }
            _ => Err(NOT_ALLOWED),
        }
    }

    /// Returns the ID of the caller's key, if its certificate is that of a server in any datacenter.
    pub fn server_key(&self, stream: &Stream) -> Option<uuid::Uuid> {
        let tls = self.tls.as_ref()?;
        let certificate = peer_certificate(stream).filter(|certificate| tls.is_of_any_server(certificate))?;
        Some(net::tls::host_key_id(&net::tls::certificate_key(certificate)?))
    }

    /// Rejects a connection whose client sends frames, because of its permission.
    pub async fn reject(&self, mut stream: Stream, from: IpAddr, deadline: Instant, reason: &str) {
        self.log.warn(Some(from), &format!("RPC: rejected a connection: {reason}"));
        let send = async {
            frame::write(&mut stream, frame::DENIED, reason.to_string().into()).await?;
            wait_for_close(stream).await
        };
        drop(timeout_at(deadline, send).await);
    }
}

/// Rejects a TLS connection without a handshake.
async fn send_alert(mut stream: net::Stream, alert: [u8; 7]) -> io::Result<()> {
    stream.write_all(&alert).await?;
    wait_for_close(stream).await
}

/// Waits until the client closes a rejected connection. If the server closed it with unread data, the client might not
/// receive the reason.
async fn wait_for_close(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.shutdown().await?;
    copy(&mut stream, &mut sink()).await.map(drop)
}

/// Returns why a handshake failed. If the client rejects the certificate of this server, its missing name is added.
fn describe(tls: &AgentTls, error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match (inner, tls.check_own_certificate()) {
        (Some(Error::AlertReceived(AlertDescription::BadCertificate)), Err(missing)) => {
            format!("the client rejects the certificate of this server: {missing}")
        }
        _ => explain(error),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn client_that_has_given_up_gets_no_handshake() {
        for (has_given_up, handshakes) in [(true, 0), (false, 1)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (stream, from) = listener.accept().await.unwrap();
            client.write_u8(TLS_HANDSHAKE).await.unwrap();
            if has_given_up {
                client.shutdown().await.unwrap();
            }

            let acceptor = Acceptor::default();
            let deadline = Instant::now() + Duration::from_secs(30);
            let read_and_close = async move { client.readable().await };
            drop(tokio::join!(acceptor.accept(stream.into(), from.ip(), false, deadline), read_and_close));
            assert_eq!(acceptor.counters.handshakes.get(), handshakes);
        }
    }
}

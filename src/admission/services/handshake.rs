//! Fetches the certificate that a program serves, without harming a program that does not use TLS.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use rustls::{
    DEFAULT_VERSIONS,
    pki_types::{CertificateDer, ServerName},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use lictor_io::net::{
    Stream, own_addresses,
    tls::{TrustedServers, client_config, provider},
    unspecified_address,
};

/// A port on which a program may serve a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub service: String,
    /// The name for SNI.
    pub server_name: String,
    pub address: SocketAddr,
    /// Whether the instance has an address of its own, which may be that of a container.
    pub has_own_address: bool,
}

/// The result of a handshake.
pub enum Served {
    Certificate(CertificateDer<'static>),
    /// No connection was possible.
    Closed,
    /// The program does not use TLS, and has seen another address than loopback. MariaDB blocks that after 100 connections.
    PlainWithoutLoopback,
    Other,
}

/// Time limit for a connection, and again for its handshake. The result is ignored after that.
const STEP_TIME: Duration = Duration::from_secs(10);
/// The request with which a client of PostgreSQL asks for TLS.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
const POSTGRES_PORT: u16 = 5432;

impl Target {
    pub async fn fetch(&self) -> Served {
        for (from, to) in self.routes() {
            let is_postgres = to.port() == POSTGRES_PORT;
            let Some(mut result) = self.attempt(from, to, is_postgres).await else { continue };
            // PostgreSQL closes a connection that starts with TLS, and other servers of TLS close one with its request.
            let is_closed = |error: &io::Error| {
                matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
            };
            if result.as_ref().is_err_and(is_closed) {
                result = self.attempt(from, to, !is_postgres).await.unwrap_or(result);
            }
            return match result {
                Ok(certificate) => Served::Certificate(certificate),
                Err(error) if error.kind() == ErrorKind::InvalidData && !from.is_loopback() => {
                    Served::PlainWithoutLoopback
                }
                Err(_) => Served::Other,
            };
        }
        Served::Closed
    }

    /// Returns the sources and destinations to try, in order. A connection from loopback reaches all addresses of this host.
    fn routes(&self) -> Vec<(IpAddr, SocketAddr)> {
        let ip = self.address.ip();
        let loopback: IpAddr =
            if ip.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        let is_of_host = ip.is_loopback() || own_addresses().iter().any(|own| own.ip == ip);
        let at_loopback = (loopback, SocketAddr::new(loopback, self.address.port()));
        match (is_of_host, self.has_own_address) {
            (true, true) => vec![(loopback, self.address)],
            (true, false) => vec![(loopback, self.address), at_loopback],
            (false, true) => vec![(unspecified_address(self.address).ip(), self.address)],
            // The host is behind NAT.
            (false, false) => vec![at_loopback],
        }
    }

    /// Returns `None` if no connection is possible.
    async fn attempt(
        &self,
        from: IpAddr,
        to: SocketAddr,
        is_postgres: bool,
    ) -> Option<io::Result<CertificateDer<'static>>> {
        let stream = timeout(STEP_TIME, Stream::connect_from(from, to)).await.ok()?.ok()?;
        Some(
            timeout(STEP_TIME, self.handshake(stream, is_postgres))
                .await
                .unwrap_or(Err(ErrorKind::TimedOut.into())),
        )
    }

    async fn handshake(&self, mut stream: Stream, is_postgres: bool) -> io::Result<CertificateDer<'static>> {
        if is_postgres {
            stream.write_all(&SSL_REQUEST).await?;
            if stream.read_u8().await? != b'S' {
                return Err(ErrorKind::InvalidData.into());
            }
        }
        // An expired certificate is the interesting case, and the connection carries no data.
        let config = client_config(TrustedServers::All, None, provider(), DEFAULT_VERSIONS)
            .map_err(io::Error::other)?;
        let name = ServerName::try_from(self.server_name.clone()).map_err(io::Error::other)?;
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        let _may_be_closed = stream.shutdown().await;
        certificate.ok_or(ErrorKind::NotFound.into())
    }
}

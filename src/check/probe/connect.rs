//! Connects probes to their targets, with TLS if the check uses it.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    time::Duration,
};

use nix::net::if_::if_nametoindex;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, pki_types::ServerName};
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;

use super::{
    hindrance, restriction,
    text::error_cause,
    tls::{Protocol, Trust},
};
use crate::Tls;
use lictor_io::net::{
    self,
    tls::{certificate_error, explain_unsupported},
};

/// A plain or TLS connection.
pub type Stream = Either<net::Stream, Box<TlsStream<net::Stream>>>;

/// Returns the addresses of a host to which the probe may connect. Every probe gets its addresses here.
pub async fn lookup(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    restriction::filter(all_addresses(host, port).await?)
}

/// Returns the addresses of a host. `::` means this host with either version of IP, and a link-local address may
/// contain its interface, as in `fe80::1%eth0`.
async fn all_addresses(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    let (address, interface) = host.split_once('%').unwrap_or((host, ""));
    match address.parse::<Ipv6Addr>() {
        Ok(address) if address.is_unspecified() => {
            Ok(vec![(Ipv6Addr::LOCALHOST, port).into(), (Ipv4Addr::LOCALHOST, port).into()])
        }
        Ok(address) if !interface.is_empty() => {
            let index = interface.parse().ok().or_else(|| if_nametoindex(interface).ok());
            let index = index.ok_or_else(|| format!("lookup {host}: no such network interface"))?;
            Ok(vec![SocketAddrV6::new(address, port, 0, index).into()])
        }
        _ => {
            let found = net::lookup(host, port).await.inspect_err(hindrance::note);
            found.map_err(|error| format!("lookup {host}: {error}"))
        }
    }
}

/// Tries all addresses of the host in turn. Each gets an equal part of the time limit, so that one without a
/// response does not use it up. The error is that of the first address, because this host may have no route to the others.
async fn tcp(host: &str, port: u16, limit: Duration) -> Result<net::Stream, String> {
    let addresses = lookup(host, port).await.map_err(|error| format!("dial tcp: {error}"))?;
    let share = limit / u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let mut first_error = None;
    for address in addresses {
        let cause = match timeout(share, net::Stream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => {
                hindrance::note(&error);
                error_cause(&error)
            }
            Err(_) => "i/o timeout".into(),
        };
        first_error.get_or_insert_with(|| format!("dial tcp {address}: {cause}"));
    }
    Err(first_error.unwrap_or_default())
}

/// Connects, and performs the TLS handshake if the check uses TLS.
pub async fn open(
    (host, port): (&str, u16),
    tls: Option<&Tls>,
    (trust, protocol): (&Trust, Protocol),
    limit: Duration,
) -> Result<Stream, String> {
    let stream = tcp(host, port, limit).await?;
    let Some(tls) = tls else { return Ok(Either::Left(stream)) };
    trust.load(tls).inspect_err(hindrance::note).map_err(|error| display_tls_error(&error))?;
    let (config, name) = trust.client(tls, host, protocol);
    let name = match ServerName::try_from(name.clone()) {
        Ok(name) => name,
        // The name is not verified. An address in its place means that none is sent.
        Err(_) if tls.skip_verify => IpAddr::from(Ipv4Addr::UNSPECIFIED).into(),
        Err(error) => return Err(format!("tls: {error}: {name}")),
    };
    let mut connected = TlsConnector::from(config).connect(name.clone(), stream).await;
    let is_refused = |error: &io::Error| {
        tls_error(error) == Some(&Error::AlertReceived(AlertDescription::HandshakeFailure))
    };
    if tls.skip_verify && connected.as_ref().is_err_and(is_refused) {
        let connector = TlsConnector::from(trust.client_for_p521(protocol));
        connected = connector.connect(name, tcp(host, port, limit).await?).await.or(connected);
    }
    connected.map(|stream| Either::Right(Box::new(stream))).map_err(|error| display_tls_error(&error))
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

fn display_tls_error(error: &io::Error) -> String {
    match tls_error(error) {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "tls: first record does not look like a TLS handshake".into()
        }
        Some(Error::InvalidCertificate(
            error @ CertificateError::NotValidForNameContext { presented, .. },
        )) => {
            let advice = if presented.is_empty() {
                "issue the certificate again, with the name in subjectAltName"
            } else {
                "set tls_server_name in the check to a name that the certificate has"
            };
            format!("tls: {}; {advice}", certificate_error(error))
        }
        Some(inner) => format!("tls: {}", explain_unsupported(inner).unwrap_or_else(|| inner.to_string())),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".into(),
        None => format!("tls: {}", error_cause(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_without_names_must_be_issued_again() {
        let expected = ServerName::try_from("web.test").unwrap();
        let error = CertificateError::NotValidForNameContext { expected, presented: Vec::new() };
        let text = display_tls_error(&io::Error::other(Error::InvalidCertificate(error)));
        assert!(text.ends_with("issue the certificate again, with the name in subjectAltName"), "{text}");
    }
}

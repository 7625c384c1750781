//! Explains failed handshakes, and logs them without letting a flood fill the log.

use std::{io, net::IpAddr, sync::Mutex, time::Duration};

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};
use tokio::time::Instant;

use super::unsupported::Unsupported;
use crate::mutex::lock;

/// Log of failed handshakes.
#[derive(Default)]
pub struct HandshakeLog(Mutex<LogWindow>);

/// The current interval in which the number of lines is limited.
#[derive(Default)]
struct LogWindow {
    start: Option<Instant>,
    lines: u32,
    /// Failures that were not logged.
    suppressed: u64,
}

const WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of lines in [`WINDOW`]. Further failures are counted, and the next line contains their number.
const LINES_MAX: u32 = 5;

impl HandshakeLog {
    /// Logs that the handshake with a client failed. `protocol` is for example `HTTPS`.
    pub fn add(&self, protocol: &str, from: Option<IpAddr>, reason: &str) {
        self.warn(from, &format!("{protocol}: TLS handshake error: {reason}"));
    }

    /// Logs a warning, unless there were too many recently. `from` is the client, if there is one.
    pub fn warn(&self, from: Option<IpAddr>, text: &str) {
        let admitted = lock(&self.0).admit(Instant::now());
        if let Some(suppressed) = admitted {
            let from = from.map(tracing::field::display);
            let suppressed = (suppressed > 0).then_some(suppressed);
            tracing::warn!(from, suppressed, "{text}");
        }
    }
}

impl LogWindow {
    /// Returns whether a failure may be logged, with the number of failures before it that were not.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.start.is_none_or(|start| now >= start + WINDOW) {
            (self.start, self.lines) = (Some(now), 0);
        }
        if self.lines == LINES_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Returns why a handshake failed, and what to check.
pub fn explain(error: &io::Error) -> String {
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return crate::net::reason(error);
    };
    let text = match tls {
        Error::NoCertificatesPresented => {
            "the client has sent no certificate, and verify_incoming requires one"
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "first record does not look like a TLS handshake: the other side does not use TLS on this port"
        }
        // The signature is wrong if an authority was created again with the same name.
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "certificate signed by unknown authority: expected one that an authority in ca_file has signed"
        }
        Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure) => {
            "the certificate is from the mesh, and only those of this datacenter's client agents are accepted, with auto_encrypt.allow_tls"
        }
        Error::AlertReceived(AlertDescription::AccessDenied) => {
            "the other side does not accept the identity in the certificate that it received"
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate, and none was sent"
        }
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            "the other side does not trust the authority of the certificate that it received"
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the other side rejects the certificate of this agent, because it has expired or is not yet valid"
        }
        Error::AlertReceived(AlertDescription::BadCertificate) => {
            "the other side rejects the certificate of this agent, probably because it lacks the required name"
        }
        _ => return explain_unsupported(tls).unwrap_or_else(|| tls.to_string()),
    };
    text.into()
}

/// Returns a sentence for an error whose cause may be a certificate, version or algorithm that lictor does not support.
pub fn explain_unsupported(error: &Error) -> Option<String> {
    let text = match error {
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => {
            "the certificate is signed by an unsupported kind of key, such as P-521; expected RSA, P-256, P-384 or Ed25519"
        }
        Error::InvalidCertificate(error) => return Unsupported::in_error(error).map(Unsupported::to_string),
        Error::AlertReceived(AlertDescription::ProtocolVersion)
        | Error::PeerIncompatible(PeerIncompatible::ServerDoesNotSupportTls12Or13) => {
            "the other side shares no version of TLS with lictor, which supports TLS 1.2 and 1.3"
        }
        Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity) => {
            "handshake failure: the other side requires a client certificate, or something that lictor does not support: \
             a key with the curve P-521, a cipher suite with CBC, or a key exchange without ECDHE"
        }
        _ => return None,
    };
    Some(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_failures_is_counted_but_not_logged() {
        let (mut log, start) = (LogWindow::default(), Instant::now());
        for _ in 0..LINES_MAX {
            assert_eq!(log.admit(start), Some(0));
        }
        assert_eq!([log.admit(start), log.admit(start)], [None, None]);
        assert_eq!(log.admit(start + WINDOW), Some(2));
        assert_eq!(log.admit(start + WINDOW), Some(0));
    }
}

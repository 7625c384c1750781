//! Names the properties of certificates that Go accepts and rustls does not.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError, pki_types::CertificateDer};
use x509_parser::{
    prelude::{FromDer, X509Certificate, X509Version},
    public_key::PublicKey,
};

/// A property of a certificate that lictor does not support.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unsupported {
    #[error("the certificate has version 1 of X.509; expected version 3, with its names in subjectAltName")]
    Version,
    #[error("the certificate has an RSA key with {0} bits; expected at least {RSA_BITS_MIN}")]
    ShortKey(usize),
    #[error("the certificate has a key with the curve {0}; expected P-256 or P-384")]
    Curve(String),
    #[error("the certificate has the unknown extension {0}, which is marked as critical")]
    CriticalExtension(String),
    #[error("the certificate is signed with {0}; expected SHA-256 or SHA-384")]
    Hash(&'static str),
    #[error("the certificate is signed by an RSA key with {0} bits; expected at least {RSA_BITS_MIN}")]
    ShortSignature(usize),
    #[error(
        "the certificate is that of an authority (CA:TRUE); expected one with CA:FALSE, or one that is trusted itself"
    )]
    Authority,
}

const RSA_BITS_MIN: usize = 2048;
/// Object identifiers of the extensions that may be critical.
const KNOWN_EXTENSIONS: [&str; 6] =
    ["2.5.29.15", "2.5.29.17", "2.5.29.19", "2.5.29.30", "2.5.29.31", "2.5.29.37"];

impl Unsupported {
    /// Returns what is unsupported about the format or the key of a certificate.
    pub fn in_content(certificate: &CertificateDer) -> Option<Unsupported> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        if certificate.version() == X509Version::V1 {
            return Some(Unsupported::Version);
        }
        let critical = certificate.extensions().iter().filter(|extension| extension.critical);
        let mut critical = critical.map(|extension| extension.oid.to_id_string());
        if let Some(unknown) = critical.find(|id| !KNOWN_EXTENSIONS.contains(&id.as_str())) {
            return Some(Unsupported::CriticalExtension(unknown));
        }
        let key = certificate.public_key();
        match key.parsed().ok()? {
            PublicKey::RSA(key) => {
                let bits = 8 * key.modulus.iter().skip_while(|byte| **byte == 0).count();
                (bits < RSA_BITS_MIN).then_some(Unsupported::ShortKey(bits))
            }
            PublicKey::EC(_) => {
                match key.algorithm.parameters.as_ref()?.as_oid().ok()?.to_id_string().as_str() {
                    "1.2.840.10045.3.1.7" | "1.3.132.0.34" => None,
                    "1.3.132.0.35" => Some(Unsupported::Curve("P-521".into())),
                    other => Some(Unsupported::Curve(other.into())),
                }
            }
            _ => None,
        }
    }

    /// Returns what is unsupported about the signature with which an authority has issued a certificate.
    pub fn in_signature(certificate: &CertificateDer) -> Option<Unsupported> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let bits = 8 * certificate.signature_value.data.len();
        match certificate.signature_algorithm.algorithm.to_id_string().as_str() {
            "1.2.840.113549.1.1.4" => Some(Unsupported::Hash("MD5")),
            "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" => Some(Unsupported::Hash("SHA-1")),
            "1.2.840.10045.4.3.4" => Some(Unsupported::Hash("ECDSA and SHA-512")),
            rsa if rsa.starts_with("1.2.840.113549.1.1.") && bits < RSA_BITS_MIN => {
                Some(Unsupported::ShortSignature(bits))
            }
            _ => None,
        }
    }

    /// Returns the property that an error names.
    pub fn in_error(error: &CertificateError) -> Option<&Unsupported> {
        let CertificateError::Other(OtherError(other)) = error else { return None };
        other.downcast_ref()
    }
}

impl From<Unsupported> for Error {
    fn from(unsupported: Unsupported) -> Error {
        CertificateError::Other(OtherError(Arc::new(unsupported))).into()
    }
}

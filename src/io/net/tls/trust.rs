//! The keys of invited hosts, and whom an agent trusts once `lictor rotate` has run.
//!
//! The holder of an old backup can sign any certificate with the old authority. So from the start of a rotation on, a
//! certificate counts only if the new authority has signed it, or if the servers have stored its key.

use std::collections::BTreeSet;

use ring::{
    digest::{SHA256, digest},
    signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey},
};
use rustls::{RootCertStore, pki_types::CertificateDer};
use uuid::Uuid;
use x509_parser::{
    extensions::GeneralName,
    prelude::{FromDer, X509Certificate},
};

use super::store::trust_store;

/// Replaces `ca_file` for the connections between agents.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trust {
    pub authorities: Vec<CertificateDer<'static>>,
    /// The authority whose key no old backup has. `None` until it exists.
    pub new_authority: Option<CertificateDer<'static>>,
    /// The [IDs](host_key_id) of the stored keys. A client agent knows only those of the servers.
    pub servers: BTreeSet<Uuid>,
    pub clients: BTreeSet<Uuid>,
}

impl Trust {
    pub(super) fn store(&self) -> RootCertStore {
        trust_store(self.authorities.iter().cloned())
    }

    /// Returns whether a certificate that has passed a handshake counts. One of the mesh never identifies a server.
    pub fn accepts(&self, certificate: &CertificateDer) -> bool {
        let Some(key) = certificate_key(certificate).map(|key| host_key_id(&key)) else { return false };
        self.servers.contains(&key)
            || self.clients.contains(&key) && !has_dns_name(certificate)
            || self.new_authority.as_ref().is_some_and(|authority| is_issued_by(certificate, authority))
            || mesh_identity(certificate).is_some()
    }
}

/// Returns the ID by which the servers store a public key.
pub fn host_key_id(key: &[u8]) -> Uuid {
    let sum = digest(&SHA256, key);
    Uuid::from_bytes(std::array::from_fn(|at| sum.as_ref()[at]))
}

/// Returns the public key in a certificate.
pub fn certificate_key(certificate: &CertificateDer) -> Option<Vec<u8>> {
    Some(X509Certificate::from_der(certificate).ok()?.1.public_key().subject_public_key.data.to_vec())
}

/// Returns whether a signature is valid. The keys of invited hosts and of their authority use P-256.
pub fn is_signed_by(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key).verify(message, signature).is_ok()
}

/// Returns whether an authority of invited agents has signed a certificate.
pub fn is_issued_by(certificate: &CertificateDer, authority: &CertificateDer) -> bool {
    let (Ok((_, parsed)), Some(key)) = (X509Certificate::from_der(certificate), certificate_key(authority))
    else {
        return false;
    };
    is_signed_by(&key, parsed.tbs_certificate.as_ref(), &parsed.signature_value.data)
}

/// Returns the identity that a certificate has in a mesh, such as `spiffe://ID.consul/ns/default/dc/dc1/svc/web`.
pub fn mesh_identity(certificate: &CertificateDer) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    parsed.subject_alternative_name().ok()??.value.general_names.iter().find_map(|name| {
        let GeneralName::URI(uri) = name else { return None };
        let lower_case = uri.to_ascii_lowercase();
        let (trust_domain, path) = lower_case.strip_prefix("spiffe://")?.split_once('/')?;
        (trust_domain.ends_with(".consul") && !path.is_empty()).then(|| uri.to_string())
    })
}

/// Only the certificates of servers have such a name. One that cannot be read counts as having one.
fn has_dns_name(certificate: &CertificateDer) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return true };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return true };
    names.value.general_names.iter().any(|name| matches!(name, GeneralName::DNSName(_)))
}

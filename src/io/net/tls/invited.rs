//! Certificates of the agents that have joined with an invitation. Each names the token of its host, so that it ends
//! when the host is removed.

use std::{collections::BTreeSet, sync::Arc};

use rustls::{
    pki_types::{CertificateDer, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use uuid::Uuid;
use x509_parser::{
    extensions::GeneralName,
    prelude::{FromDer, X509Certificate},
};

use super::{known_keys::KnownKeys, provider, store::trust_store};

/// Start of the URI in such a certificate. The accessor ID of the token follows.
pub const HOST_URI: &str = "urn:lictor:host:";
/// The organizational unit in the certificates that invited agents get for HTTPS.
pub const HTTPS_UNIT: &str = "lictor HTTPS";

/// What a server knows about the invited agents.
#[derive(Clone, Debug, Default)]
pub struct InvitedHosts {
    /// Verifies their certificates. Without it, the authorities in `ca_file` do.
    pub(super) verifier: Option<Arc<dyn ClientCertVerifier>>,
    removed: Arc<BTreeSet<Uuid>>,
    pub(super) known_keys: KnownKeys,
}

impl InvitedHosts {
    /// `authority` is the certificate of their authority as PEM.
    pub fn new(authority: Option<&str>, removed: BTreeSet<Uuid>) -> InvitedHosts {
        let store =
            trust_store(authority.and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok()));
        let verifier = WebPkiClientVerifier::builder_with_provider(store.into(), provider()).build().ok();
        InvitedHosts { verifier, removed: removed.into(), known_keys: KnownKeys::default() }
    }

    pub fn has_authority(&self) -> bool {
        self.verifier.is_some()
    }

    pub fn is_removed(&self, host: Uuid) -> bool {
        self.removed.contains(&host)
    }
}

/// Returns the accessor ID of the host that a certificate names.
pub fn invited_host(certificate: &CertificateDer) -> Option<Uuid> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    parsed.subject_alternative_name().ok()??.value.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => uri.strip_prefix(HOST_URI)?.parse().ok(),
        _ => None,
    })
}

/// Returns whether a certificate is the one of an invited agent for HTTPS. It identifies no server, also where names are not verified.
pub fn is_only_for_https(certificate: &CertificateDer) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
        parsed.subject().iter_organizational_unit().any(|unit| unit.as_str() == Ok(HTTPS_UNIT))
    })
}

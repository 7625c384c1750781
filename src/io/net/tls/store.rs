//! Builds the store with the certificate authorities that one kind of connection trusts.

use rustls::{Error, RootCertStore, pki_types::CertificateDer};

/// Returns a store that trusts exactly these certificates. It leaves out those that cannot be parsed.
pub fn trust_store<'a>(certificates: impl IntoIterator<Item = CertificateDer<'a>>) -> RootCertStore {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(certificates);
    store
}

/// Works like [`trust_store`], for input whose author should learn of a mistake.
///
/// # Errors
/// A certificate cannot be parsed.
pub fn checked_trust_store<'a>(
    certificates: impl IntoIterator<Item = CertificateDer<'a>>,
) -> Result<RootCertStore, Error> {
    let mut store = RootCertStore::empty();
    certificates.into_iter().try_for_each(|certificate| store.add(certificate))?;
    Ok(store)
}

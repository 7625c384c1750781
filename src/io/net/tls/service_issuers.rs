//! Lets health checks verify the certificates from `lictor cert issue`.

use std::path::{Path, PathBuf};

use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use x509_parser::der_parser::asn1_rs::{Any, FromDer};

use super::store::trust_store;

/// Name of the file of `lictor cert` with the intermediates that clients currently accept.
pub const SERVICE_ISSUERS: &str = "issuers.pem";

/// Returns the directory of `lictor cert` for a configuration directory. Most users cannot enter that of the system.
pub fn service_certificates(config: &Path) -> PathBuf {
    if config == Path::new("/etc/lictor.d") {
        "/etc/lictor-certs".into()
    } else {
        config.join("lictor-certs")
    }
}

/// Adds the intermediates in a PEM text to a store, for their permitted names only.
///
/// Their constraints also exclude all subjects, which makes rustls refuse every leaf. It never reads a subject, so that part is dropped.
pub fn add_service_issuers(store: &mut RootCertStore, pem: &[u8]) {
    let issuers = trust_store(CertificateDer::pem_slice_iter(pem).flatten());
    store.extend(issuers.roots.into_iter().filter_map(|mut issuer| {
        let constraints = issuer.name_constraints.take()?;
        let (excluded, _) = Any::from_der(&constraints).ok()?;
        issuer.name_constraints = Some(constraints[..constraints.len() - excluded.len()].to_vec().into());
        Some(issuer)
    }));
}

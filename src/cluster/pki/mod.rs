//! Creates and signs certificates. The caller provides the time, and stores the results.
//!
//! There are three authorities: `files` has that of `lictor tls`, `hosts` that of invited agents, and `signer`
//! has that of the service mesh.

mod files;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod hosts;
mod issuer;
mod key;
mod request;
mod signer;
mod spiffe;
#[cfg(test)]
mod tests;
mod x509;

pub use files::{Authority, AuthorityRequest, CertificateRequest, Issued, create_authority};

pub use hosts::{
    HOST_CERTIFICATE_SECS, certificate_pem, create_agents_authority, create_host_request, sign_host,
};
pub use key::check_key;
pub(crate) use key::create_key;
pub(crate) use request::{IntermediateRequest, LeafRequest};
pub use request::{create_request, requested_identity};
pub use signer::Signer;
pub(crate) use signer::is_key_of;
#[cfg(test)]
pub(crate) use signer::verify_chain;
pub use spiffe::SpiffeId;
pub use x509::CertificateInfo;

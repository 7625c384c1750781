//! Creates and signs certificates. The caller provides the time, and stores the results.
//!
//! There are two authorities: `files` has that of `lictor tls`, and `signer` has that of the service mesh.

mod files;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod key;
mod request;
mod signer;
mod spiffe;
#[cfg(test)]
mod tests;
mod x509;

pub use files::{Authority, AuthorityRequest, CertificateRequest, Issued, create_authority};

pub(crate) use key::{check_key, create_key};
pub(crate) use request::{IntermediateRequest, LeafRequest, create_request};
#[cfg(test)]
pub(crate) use signer::verify_chain;
pub(crate) use signer::{Signer, is_key_of};
pub(crate) use spiffe::SpiffeId;
pub(crate) use x509::CertificateInfo;

//! Signs the responses for the catalog's zone when they are sent (DNSSEC, RFC 4033 to 4035).
//!
//! Signing is the last step, and works on the encoded response. It therefore does not matter whether the response comes
//! from precomputed tables, from a server or from the fallback.
//!
//! ```text
//! signer       one response -> the signed response
//! signatures   creates and caches signatures
//! budget       limits the time for new signatures
//! denial       NSEC records for missing names and types
//! sections, canonical     the records of an encoded response, and the form in which they are signed
//! reuse        repeats a subset of a large service, so that its signature is cached
//! keys         key files, DNSKEY and DS records
//! ```

mod budget;
mod canonical;
mod denial;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
pub mod keys;
mod reuse;
mod sections;
mod signatures;
mod signer;
#[cfg(test)]
mod tests;

use std::cell::RefCell;

use lictor_io::clock;
pub use reuse::Draw;
use signatures::Time;
pub use signer::{Outcome, Request, Signer, rrsig_bytes};

thread_local! {
    static SIGNER: RefCell<Signer> = RefCell::default();
}

/// Calls `work` with the signer of this thread. All TCP connections of the thread share its cache and its budget.
pub fn with_signer<T>(work: impl FnOnce(&mut Signer) -> T) -> T {
    SIGNER.with_borrow_mut(work)
}

/// Reads the clocks.
pub fn now() -> Time {
    let unix_time = clock::since_1970();
    Time { unix_secs: unix_time.as_secs() as u32, instant: clock::now() }
}

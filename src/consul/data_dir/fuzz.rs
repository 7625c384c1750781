//! Fuzz target for the files of a client agent of Consul.

use super::decode::Registrations;
use crate::DecodeService;
use lictor_local::{Local, PersistedEntry};

/// Returns whether the input is a valid file of any kind. An agent must be able to restore what was read.
pub fn file(bytes: &[u8], decode_service: DecodeService) -> bool {
    let mut found = Registrations::default();
    let results = [found.add_service(bytes, decode_service), found.add_check(bytes), found.add_state(bytes)];
    let (entries, _) = found.finish();
    assert!(
        !entries.iter().any(|entry| matches!(entry, PersistedEntry::Service { id, .. } if id.is_empty()))
    );
    Local::default().restore(entries);
    results.iter().any(Result::is_ok)
}

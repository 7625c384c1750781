//! Reads the keys for DNS.

pub(crate) mod authority;
pub(crate) mod dnssec;
pub(crate) mod forward;
pub(crate) mod locality;
pub(crate) mod recursors;
pub(crate) mod transfer;
pub(crate) mod zone_files;

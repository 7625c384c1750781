//! The key-value store, with its sessions and transactions.

pub(super) mod kv;
pub(super) mod session;
pub(crate) mod txn;
mod txn_results;

//! Snapshots of the catalog: for Raft, and as archives for operators.

pub(crate) mod archive;
pub(crate) mod archive_consul;
pub(crate) mod archive_tar;
pub(crate) mod snapshot;
pub(crate) mod snapshot_store;
pub(crate) mod snapshot_transfer;

//! The types with which openraft is used.

use std::{fs::File, path::PathBuf, sync::Arc};

use super::peer::{ServerId, VersionedPeer};
use lictor_catalog::{Catalog, Command, Reply};

openraft::declare_raft_types!(
    /// Each log entry contains all commands that were waiting when it was created.
    pub Types:
        D = Vec<Command>,
        R = Vec<Reply>,
        NodeId = ServerId,
        Node = VersionedPeer,
        SnapshotData = SnapshotData,
);

/// The contents of a snapshot, as openraft passes them on.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "openraft always keeps it in a box")]
pub enum SnapshotData {
    Catalog(Catalog),
    /// A file in the format of [`snapshot`](crate::snapshots::snapshot). It remains readable after it was deleted.
    File(PathBuf, Arc<File>),
    /// The bytes of such a file on a simulated disk.
    #[cfg(test)]
    Bytes(Arc<[u8]>),
}

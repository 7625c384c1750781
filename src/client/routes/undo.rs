//! The state of an undo file, which has the catalog from just before a restore or a large deletion.

use serde::{Deserialize, Serialize};

/// The undo file of one server for one write.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct UndoFile {
    pub server: String,
    pub datacenter: String,
    /// Index of the catalog after the write.
    pub index: u64,
    pub state: UndoState,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UndoState {
    Saving,
    /// The file has this full path.
    Saved(String),
    /// There is no file, for this reason.
    Skipped(String),
}

impl UndoFile {
    /// Name of the response header that has this object as percent-encoded JSON.
    pub const HEADER: &'static str = "x-lictor-undo";
}

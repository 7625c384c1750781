//! The objections of the servers to an agent that the others do not accept.
//!
//! An agent on a copy of a disk looks like the original with a new address, unless both run together. So the copy
//! remembers the servers' refusal in its data directory, and does not run again until an operator acts.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
};

use serde::{Deserialize, Serialize};

use lictor_io::atomic_file;

/// Why an agent must not go on as it is.
#[derive(Clone, Debug, PartialEq)]
pub enum Objection {
    Removed,
    Copy(RefusedCopy),
    /// Gossip has stopped because of a conflict, but the servers do not take this agent for a copy.
    LostGossip,
}

/// What a copy stores about its refusal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RefusedCopy {
    /// The address of the other agent at that time.
    pub original: IpAddr,
    /// The servers to which the copy reports itself.
    pub servers: Vec<SocketAddr>,
}

/// Name of the file with a [`RefusedCopy`] in the data directory.
pub const COPY_FILE: &str = "refused-copy.json";

impl RefusedCopy {
    /// Returns `None` if the data directory has no such file.
    pub fn read(data_dir: &Path) -> Result<Option<RefusedCopy>, String> {
        atomic_file::read_json(&data_dir.join(COPY_FILE))
    }

    pub fn write(&self, data_dir: &Path) -> Result<(), String> {
        atomic_file::write_json(&data_dir.join(COPY_FILE), self)
    }
}

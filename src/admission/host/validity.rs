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

/// Name of an empty file that is lost with the data directory, but stays when an operator deletes [`COPY_FILE`].
const SEEN_FILE: &str = "copy-seen";

impl RefusedCopy {
    /// Works like [`RefusedCopy::read`], but the refusal outlasts an emptied data directory. A second file in `known`, the
    /// directory beside the key of the host, ensures that.
    pub fn recall(data_dir: &Path, known: &Path) -> Result<Option<RefusedCopy>, String> {
        let seen = data_dir.join(SEEN_FILE);
        let kept = RefusedCopy::read(known).ok().flatten();
        let refusal = RefusedCopy::read(data_dir)?.or(kept.filter(|_| !seen.exists()));
        match &refusal {
            Some(copy) if !seen.exists() => {
                // The directory is missing on a host of 0.2.0, and may be read-only in a container.
                let _is_kept = copy.write(known);
                copy.write(data_dir)?;
                atomic_file::write(&seen, &[])?;
            }
            None if seen.exists() => {
                let _is_repeated =
                    atomic_file::remove(&known.join(COPY_FILE)).and_then(|()| atomic_file::remove(&seen));
            }
            _ => {}
        }
        Ok(refusal)
    }

    /// Returns whether [`RefusedCopy::recall`] would find a refusal, without changing a file.
    pub fn exists(data_dir: &Path, known: &Path) -> bool {
        data_dir.join(COPY_FILE).exists()
            || known.join(COPY_FILE).exists() && !data_dir.join(SEEN_FILE).exists()
    }

    /// Returns `None` if the data directory has no such file.
    pub fn read(data_dir: &Path) -> Result<Option<RefusedCopy>, String> {
        atomic_file::read_json(&data_dir.join(COPY_FILE))
    }

    pub fn write(&self, data_dir: &Path) -> Result<(), String> {
        atomic_file::write_json(&data_dir.join(COPY_FILE), self)
    }
}

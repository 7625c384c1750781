//! The file that makes the first server create its datacenter. `lictor init` writes it, and the server deletes it
//! afterwards, so that it never creates a second datacenter.

use std::path::Path;

use serde::{Deserialize, Serialize};

use lictor_catalog::{AgentsAuthority, Secret};
use lictor_io::atomic_file;

/// Its name in the data directory.
pub const SEED_FILE: &str = "first-server.json";
/// The name of a snapshot next to it, which the new datacenter restores.
pub const SNAPSHOT_FILE: &str = "first-server.snap";

/// The fields are empty unless this is the primary datacenter.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Seed {
    pub authority: Option<AgentsAuthority>,
    /// Secret of the first management token.
    pub management: Secret,
}

impl Seed {
    /// Returns `None` if the data directory has no such file.
    pub fn read(data_dir: &Path) -> Result<Option<Seed>, String> {
        let path = data_dir.join(SEED_FILE);
        let invalid =
            |_| format!("{}: the file is damaged; expected JSON from `lictor init`", path.display());
        atomic_file::read(&path)?.map(|bytes| serde_json::from_slice(&bytes).map_err(invalid)).transpose()
    }

    pub fn write(&self, data_dir: &Path) -> Result<(), String> {
        atomic_file::write(
            &data_dir.join(SEED_FILE),
            &serde_json::to_vec(self).map_err(|error| error.to_string())?,
        )
    }
}

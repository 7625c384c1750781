//! Keeps the keys of the servers beside the key of this host. A host that loses its data directory after a rotation has only
//! the old authority, and recognizes the servers by these keys.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_io::{atomic_file, net::tls::host_key_id};

/// The directory for that file, next to `ca_file`. `lictor init` creates it, and lets the agent write there.
const KNOWN_DIRECTORY: &str = "known";

pub(super) struct KnownServers {
    path: PathBuf,
    authority: Uuid,
    /// The keys that the file had at the start of this agent.
    pub keys: BTreeSet<Uuid>,
}

#[derive(Serialize, Deserialize)]
struct Content {
    /// The digest of `ca_file`. An operator who replaces that file ends the trust in these keys.
    authority: Uuid,
    keys: BTreeSet<Uuid>,
}

impl KnownServers {
    /// A file that cannot be read has no keys.
    pub fn read(ca_file: &Path) -> KnownServers {
        let read = |path: &Path| atomic_file::read(path).ok().flatten().unwrap_or_default();
        let path = ca_file.with_file_name(KNOWN_DIRECTORY).join("servers.json");
        let authority = host_key_id(&read(ca_file));
        let content = serde_json::from_slice::<Content>(&read(&path)).ok();
        let keys = content.filter(|content| content.authority == authority).map(|content| content.keys);
        KnownServers { path, authority, keys: keys.unwrap_or_default() }
    }

    /// Replaces the file if it differs. Without the directory, it does nothing.
    pub fn write(&self, keys: &BTreeSet<Uuid>) -> Result<(), String> {
        let content = Content { authority: self.authority, keys: keys.clone() };
        let bytes = serde_json::to_vec(&content).map_err(|error| error.to_string())?;
        if !self.path.parent().is_some_and(Path::is_dir)
            || atomic_file::read(&self.path)?.as_ref() == Some(&bytes)
        {
            return Ok(());
        }
        atomic_file::write(&self.path, &bytes)
    }
}

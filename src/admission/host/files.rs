//! Reads and writes the [`Stored`] state of a host. It has four files, because its parts must outlast different losses.
//!
//! | File | Why it is separate |
//! |---|---|
//! | `host-secrets.json` | An operator deletes it to make the host accept other servers. |
//! | `removed-servers.json` | A removed server stays refused even then. |
//! | `servers.json` | `lictor init` writes it, and commands read it. |
//! | `known/servers.json` | It is beside `ca_file`, so it outlasts the data directory. |

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::stored::Stored;
use lictor_io::{
    atomic_file::{self, read_json, write_json},
    net::tls::host_key_id,
};

pub const SECRETS_FILE: &str = "host-secrets.json";
pub const SERVERS_FILE: &str = "servers.json";
pub(super) const REMOVED_FILE: &str = "removed-servers.json";

pub(super) struct Files {
    data_dir: Option<PathBuf>,
    /// The file with the [`KnownKeys`]. `lictor init` creates its directory, and lets the agent write there.
    known_keys: PathBuf,
    /// The digest of `ca_file`.
    authority: Uuid,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct KnownKeys {
    /// The digest of `ca_file`. An operator who replaces that file ends the trust in these keys.
    authority: Uuid,
    keys: BTreeSet<Uuid>,
}

impl Files {
    pub fn new(data_dir: Option<&Path>, ca_file: &Path) -> Files {
        Files {
            data_dir: data_dir.map(Path::to_owned),
            known_keys: ca_file.with_file_name("known").join(SERVERS_FILE),
            authority: host_key_id(&atomic_file::read(ca_file).ok().flatten().unwrap_or_default()),
        }
    }

    /// Reads all files. One that cannot be read counts as empty, because the servers have its content.
    pub fn read(&self) -> Stored {
        let known = read_json::<KnownKeys>(&self.known_keys).ok().flatten();
        let known = known.filter(|known| known.authority == self.authority);
        Stored {
            former_server_keys: known.map(|known| known.keys).unwrap_or_default(),
            servers: self.data_dir.as_deref().map(stored_servers).unwrap_or_default(),
            removed_servers: self.read_part(REMOVED_FILE, "which servers were removed").unwrap_or_default(),
            ..self.read_part(SECRETS_FILE, "the secrets of this host").unwrap_or_default()
        }
    }

    fn read_part<T: DeserializeOwned>(&self, name: &str, content: &str) -> Option<T> {
        let warn = |error| tracing::warn!(%error, "cannot read {content}: this agent asks the servers");
        read_json(&self.data_dir.as_ref()?.join(name)).map_err(warn).ok()?
    }

    /// Writes a state that has changed since `saved`. If one file cannot be written, the others still are.
    pub fn write(&self, stored: &Stored, saved: &Stored) -> Result<(), String> {
        let known = KnownKeys { authority: self.authority, keys: stored.server_keys().clone() };
        if stored.secrets.is_some()
            && self.known_keys.parent().is_some_and(Path::is_dir)
            && read_json(&self.known_keys).ok().flatten().as_ref() != Some(&known)
            && let Err(error) = write_json(&self.known_keys, &known)
        {
            tracing::info!(
                error,
                "cannot save the keys of the servers; with an empty data directory, this host may need ca.pem"
            );
        }
        let Some(folder) = &self.data_dir else { return Ok(()) };
        let has_removals = stored.removed_servers != saved.removed_servers;
        let results = [
            has_removals.then(|| write_json(&folder.join(REMOVED_FILE), &stored.removed_servers)),
            stored.secrets.is_some().then(|| write_json(&folder.join(SECRETS_FILE), stored)),
            (stored.servers != saved.servers)
                .then(|| write_json(&folder.join(SERVERS_FILE), &stored.servers)),
        ];
        results.into_iter().flatten().collect()
    }
}

/// Returns the servers that the agent with this data directory has known last.
pub fn stored_servers(data_dir: &Path) -> BTreeSet<SocketAddr> {
    read_json(&data_dir.join(SERVERS_FILE)).ok().flatten().unwrap_or_default()
}

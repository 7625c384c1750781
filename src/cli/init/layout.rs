//! Where `lictor init` puts the files of a host, and how commands find its token there.

use std::{fs, path::PathBuf};

use serde::{Deserialize, Serialize};

use lictor_io::host;

/// The directories of a host.
#[derive(Clone)]
pub struct Layout {
    pub config: PathBuf,
    pub data: PathBuf,
}

/// What `lictor init` remembers about a host. It is written before the invitation is used, so that a join can be
/// repeated.
#[derive(Serialize, Deserialize)]
pub struct HostFile {
    /// ID of the invitation. It is nil for the first server.
    pub invitation: uuid::Uuid,
    /// The only address to which commands send the tokens of this host by themselves.
    pub http_addr: String,
}

pub const SYSTEM_CONFIG: &str = "/etc/lictor.d";
pub const SYSTEM_DATA: &str = "/var/lib/lictor";
/// The configuration directory, inside the data directory, of an agent that has joined by itself.
pub const OWN_CONFIG: &str = "config";

pub const CONFIG: &str = "lictor.hcl";
pub const SECRETS: &str = "secrets.hcl";
pub const KEYS: &str = "keys";
pub const AUTHORITY: &str = "keys/ca.pem";
pub const HOST: &str = "keys/host.json";
pub const HOST_TOKEN: &str = "keys/host.token";
pub const ADMIN_TOKEN: &str = "keys/admin.token";

impl Layout {
    pub fn file(&self, name: &str) -> PathBuf {
        self.config.join(name)
    }

    pub fn host(&self) -> Option<HostFile> {
        serde_json::from_slice(&fs::read(self.file(HOST)).ok()?).ok()
    }

    pub fn token(&self, name: &str) -> Option<String> {
        Some(fs::read_to_string(self.file(name)).ok()?.trim().to_string())
    }

    /// Returns the files of this host, if the user may read them.
    pub fn find() -> Option<(Layout, HostFile)> {
        let (config, data) = match host::variable("LICTOR_DIR").filter(|name| !name.is_empty()) {
            Some(name) => (PathBuf::from(&name), PathBuf::from(name)),
            None => (SYSTEM_CONFIG.into(), SYSTEM_DATA.into()),
        };
        let directories =
            [config, data.join(OWN_CONFIG), data.join(lictor_consul::data_dir::OWN).join(OWN_CONFIG)];
        let layouts = directories.into_iter().map(|config| Layout { config, data: PathBuf::new() });
        layouts.into_iter().find_map(|layout| layout.host().map(|host| (layout, host)))
    }
}

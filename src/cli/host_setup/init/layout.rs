//! Where `lictor init` puts the files of a host, and how commands find its token there.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use nix::libc;
use serde::{Deserialize, Serialize};

use lictor_admission::host::{SECRETS_FILE, Stored, validity::RefusedCopy};
use lictor_config::{Config, Flags, load};
use lictor_io::{host, plain_text::read_small_text};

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
    /// Whether the host was set up with `-no-dns`. A repair then leaves the resolver alone, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_dns: bool,
    /// Whether the host was set up with `-trial`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trial: bool,
    /// The package's `lictor.hcl`, if an agent has joined by itself while that file was unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packaged_file: Option<PathBuf>,
}

pub const SYSTEM_CONFIG: &str = "/etc/lictor.d";
pub const SYSTEM_DATA: &str = "/var/lib/lictor";
/// The configuration directory, inside the data directory, of an agent that has joined by itself.
pub const OWN_CONFIG: &str = "config";

pub const CONFIG: &str = "lictor.hcl";
pub const SECRETS: &str = "secrets.hcl";
pub const HTTPS: &str = "https.hcl";
pub const KEYS: &str = "keys";
pub const AUTHORITY: &str = "keys/ca.pem";
pub const HOST: &str = "keys/host.json";
pub const HOST_TOKEN: &str = "keys/host.token";
pub const HOST_KEY: &str = "keys/host.key";
/// The only directory of the configuration in which the agent writes.
pub const KNOWN: &str = "keys/known";
pub const ADMIN_TOKEN: &str = "keys/admin.token";
/// The file in the data directory in which an agent says what it waits for.
pub const STANDBY_FILE: &str = "standby";

impl Layout {
    /// Returns the directories of the system, or those of the flag `-dir`.
    pub fn of_flag(directory: Option<PathBuf>) -> Result<Layout, String> {
        match directory.map(std::path::absolute).transpose().map_err(|error| format!("-dir: {error}"))? {
            Some(config) => Ok(Layout { data: config.join("data"), config }),
            None if rustix::process::geteuid().is_root() => Ok(Layout::of_system()),
            None => Err(format!("only root can write {SYSTEM_CONFIG}; use sudo, or -dir DIRECTORY")),
        }
    }

    /// Returns the configuration in this directory.
    pub fn load(&self) -> Result<Config, String> {
        let flags = Flags { paths: vec![self.config.display().to_string()], ..Flags::default() };
        load(&flags).map_err(|errors| errors.to_string())
    }

    /// Returns the files of an agent that has joined by itself, with the data directory of this layout.
    pub fn joined_by_agent(&self) -> Option<Layout> {
        let layout = Layout { config: self.data.join(OWN_CONFIG), data: self.data.clone() };
        layout.is_set_up().then_some(layout)
    }

    pub fn is_set_up(&self) -> bool {
        self.host().is_some() && self.file(CONFIG).exists()
    }

    /// Returns whether the servers have refused this host as a copy of another one.
    pub fn is_refused_copy(&self) -> bool {
        RefusedCopy::exists(&self.data, &self.file(KNOWN))
    }

    pub fn of_system() -> Layout {
        Layout { config: SYSTEM_CONFIG.into(), data: SYSTEM_DATA.into() }
    }

    /// Returns what the agent waits for, if it has said so.
    pub fn standby(&self) -> Option<String> {
        let path = self.data.join(STANDBY_FILE);
        // The agent's user owns the directory, and root must not show the target of a link.
        let mut file = open_without_link(&path).ok()??;
        read_small_text(&mut file).ok()
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.config.join(name)
    }

    pub fn host(&self) -> Option<HostFile> {
        serde_json::from_slice(&fs::read(self.file(HOST)).ok()?).ok()
    }

    /// Returns the token in a file. A damaged one does not count as missing.
    pub fn token(&self, name: &str) -> Option<String> {
        let written = String::from_utf8_lossy(&fs::read(self.file(name)).ok()?).trim().to_string();
        // After a rotation, only the agent has the token of its host.
        let rotated = (name == HOST_TOKEN)
            .then(|| stored_secrets(&self.data).token.0)
            .filter(|token| !token.is_empty());
        Some(rotated.map_or(written, |token| token.to_string()))
    }

    /// Returns the files of this host, if the user may read them.
    pub fn find() -> Option<(Layout, HostFile)> {
        Layout::candidates().into_iter().find_map(|layout| layout.host().map(|host| (layout, host)))
    }

    /// Returns the directories of this host if the user has no permission to read `host.json` there.
    pub fn find_hidden() -> Option<Layout> {
        let [layout, ..] = Layout::candidates();
        let opened = File::open(layout.file(HOST));
        opened.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied).then_some(layout)
    }

    /// Returns the places of the files: those of `lictor init`, and those of an agent that has joined by itself.
    fn candidates() -> [Layout; 3] {
        let (of_init, data) = match directory_in("LICTOR_DIR").or_else(volume) {
            Some(directory) => {
                (Layout { data: directory.join("data"), config: directory.clone() }, directory)
            }
            None => (Layout::of_system(), SYSTEM_DATA.into()),
        };
        let of_agent = |data: PathBuf| Layout { config: data.join(OWN_CONFIG), data };
        [of_init, of_agent(data.clone()), of_agent(data.join(lictor_consul::data_dir::OWN))]
    }
}

/// Returns the directory that the container image has instead of those of the system, unless one of those is in use.
pub fn volume() -> Option<PathBuf> {
    let volume = directory_in("LICTOR_VOLUME")?;
    let is_in_use = Path::new(SYSTEM_DATA).exists() || Path::new(SYSTEM_CONFIG).join(HOST).exists();
    (!is_in_use).then_some(volume)
}

/// Returns whether a configuration directory is that of an agent that has joined by itself.
pub fn is_in_data_dir(config: &Path) -> bool {
    config.ends_with(OWN_CONFIG) && config.join("../format").exists()
}

fn directory_in(variable: &str) -> Option<PathBuf> {
    host::variable(variable).filter(|name| !name.is_empty()).map(PathBuf::from)
}

/// Returns what the agent has fetched from the servers. A file that cannot be read counts as empty.
pub fn stored_secrets(data_dir: &Path) -> Stored {
    read_data(data_dir, SECRETS_FILE).and_then(|bytes| Stored::parse(&bytes)).unwrap_or_default()
}

/// Returns the primary datacenter that the agent has learned. `None` until the role has moved.
pub fn moved_primary(data_dir: &Path) -> Option<String> {
    Some(stored_secrets(data_dir).fetched()?.role.as_ref()?.name.to_string())
}

/// Returns a file of the data directory. The agent's user owns that, so root follows no link there.
pub fn read_data(data_dir: &Path, name: &str) -> Option<Vec<u8>> {
    /// The secrets of a server have 40 bytes for each host.
    const BYTES_MAX: u64 = 16 << 20;
    let mut bytes = Vec::new();
    open_without_link(&data_dir.join(name)).ok()??.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// Opens a file or a directory for reading. Returns `None` if it is missing, a link, or a socket.
pub fn open_without_link(path: &Path) -> io::Result<Option<File>> {
    match OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ELOOP | libc::ENXIO)) => {
            Ok(None)
        }
        opened => opened.map(Some),
    }
}

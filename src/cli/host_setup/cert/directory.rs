//! The directory of `lictor cert`, which only its owner can change.
//!
//! ```text
//! roots.pem, trust.json    the trusted roots, and their record
//! issuers.pem              the intermediates, for the checks of the agent
//! NAME/                    a certificate, see `certificate.rs`
//! ```

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Serialize;

use crate::{
    client::variable,
    host_setup::init::{
        layout::{Layout, SYSTEM_CONFIG, SYSTEM_DATA},
        permissions::set_mode,
    },
};
use lictor_admission::services::{ownership::check_directory, roots::Roots};
use lictor_catalog::Text;
use lictor_io::{
    atomic_file::{self, with_path},
    net::tls::{SERVICE_ISSUERS, service_certificates},
    pace::{QUICK, wait_until},
};

pub struct Directory {
    path: PathBuf,
    /// The directory with the configuration of this host.
    config: PathBuf,
}

/// The right to change the directory, until this is dropped.
pub struct Locked<'a> {
    directory: &'a Directory,
    _lock: File,
}

const LOCK_FILE: &str = ".lock";
/// Time limit for another `lictor cert` to finish its work. The command fails after it.
const LOCK_WAIT: Duration = Duration::from_secs(180);

impl Directory {
    /// Returns the directory of this host. It is never in the agent's data directory, which the agent's user can write.
    pub fn find() -> Directory {
        let of_host = Layout::find().map(|(layout, _)| layout.config);
        let config = of_host.or_else(|| variable("LICTOR_DIR").map(PathBuf::from));
        Directory::in_config(
            &config.filter(|path| !path.starts_with(SYSTEM_DATA)).unwrap_or(SYSTEM_CONFIG.into()),
        )
    }

    pub fn in_config(config: &Path) -> Directory {
        let config = std::path::absolute(config).unwrap_or(config.into());
        Directory { path: service_certificates(&config), config }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether this is the directory of the system. No other one has a unit, or changes the trust store.
    pub fn is_system(&self) -> bool {
        self.path == service_certificates(Path::new(SYSTEM_CONFIG))
    }

    /// Creates the directory if it is missing, and waits for other commands.
    pub async fn lock(&self) -> Result<Locked<'_>, String> {
        if rustix::process::geteuid().is_root() {
            check_directory(&self.path).map_err(|error| error.to_string())?;
        } else if self.is_system() {
            return Err(format!("only root can write {}; use sudo, or set LICTOR_DIR", self.path.display()));
        }
        self.path.parent().filter(|config| !config.exists()).map(create_public).transpose()?;
        create_public(&self.path)?;
        let path = self.path.join(LOCK_FILE);
        let lock = atomic_file::create_private(&path).map_err(with_path(&path))?;
        let locked = wait_until(LOCK_WAIT, QUICK, async || lock.try_lock()).await;
        locked
            .map_err(|error| format!("{}: another `lictor cert` does not finish: {error}", path.display()))?;
        Ok(Locked { directory: self, _lock: lock })
    }
}

impl Locked<'_> {
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path.join(name)
    }

    pub fn is_system(&self) -> bool {
        self.directory.is_system()
    }

    /// Checks the domains of a first root against this host's configuration, because the agent could name any.
    pub fn check_domains(&self, domains: &[Text]) -> Result<(), String> {
        let config = &self.directory.config;
        let settings = match Layout::of_flag(Some(config.clone()))?.load() {
            Ok(loaded) => loaded.agent.reloadable.dns,
            Err(_) => lictor_dns::Settings::default(),
        };
        let own = settings.domains();
        let is_own = |domain: &str| own.iter().any(|own| own.trim_matches('.').eq_ignore_ascii_case(domain));
        match domains.iter().find(|domain| !is_own(domain)) {
            Some(domain) => Err(format!(
                "the root is valid for names below {domain:?}; expected that as domain or alt_domain in a valid configuration in {}",
                config.display()
            )),
            None => Ok(()),
        }
    }

    pub fn store_issuers(&self, roots: &Roots) -> Result<bool, String> {
        let issuers = String::from_iter(roots.current().iter().map(|root| &*root.intermediate));
        publish(&self.file(SERVICE_ISSUERS), issuers.as_bytes())
    }

    /// Deletes the directory, unless it has other files than those that all commands share.
    pub fn remove(self) -> Result<(), String> {
        [SERVICE_ISSUERS, LOCK_FILE].iter().try_for_each(|name| atomic_file::remove(&self.file(name)))?;
        let _is_gone = fs::remove_dir(&self.directory.path);
        Ok(())
    }
}

pub fn create_public(directory: &Path) -> Result<(), String> {
    if directory.is_dir() {
        return Ok(());
    }
    atomic_file::create_directory(directory)?;
    set_mode(directory, 0o755)
}

/// Replaces a file that all users can read at any moment. Returns whether it has changed.
pub fn publish(path: &Path, bytes: &[u8]) -> Result<bool, String> {
    if atomic_file::read(path)?.as_deref() == Some(bytes) {
        return Ok(false);
    }
    atomic_file::prepare(path, bytes)?;
    set_mode(&path.with_added_extension("tmp"), 0o644)?;
    atomic_file::replace(path)?;
    path.parent().map(atomic_file::sync_directory).transpose()?;
    Ok(true)
}

pub fn publish_json(path: &Path, value: &impl Serialize) -> Result<bool, String> {
    publish(path, &serde_json::to_vec(value).map_err(|error| error.to_string())?)
}

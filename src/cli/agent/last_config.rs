//! Keeps a copy of the configuration with which an agent from `lictor init` has last run. If its files are invalid at a
//! start, the agent uses the whole copy. It never skips a single file, because that may have security settings.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use crate::{
    failure::Failure,
    host_setup::init::{
        layout::{HOST, KNOWN, is_in_data_dir},
        secrets_file,
    },
};
use lictor_config::{Config, FileTexts, Flags, load, load_from};
use lictor_io::{
    atomic_file,
    net::tls::{Loaded, Tls},
};

/// A configuration with which an agent can start.
pub struct StartConfig {
    pub config: Config,
    pub tls: Arc<Tls>,
    /// Whether it comes from the copy instead of the files.
    pub is_copy: bool,
}

/// The content of the copy's file.
#[derive(Serialize, Deserialize)]
enum Stored {
    V1 {
        /// The values of `-config-dir` and `-config-file`. The copy does not apply to others.
        paths: Vec<String>,
        files: Vec<(PathBuf, String)>,
    },
}

/// Name of the copy in [`KNOWN`]. It is not in the data directory, because only a valid configuration says where that is.
const FILE: &str = "last-config.json";

impl StartConfig {
    /// Loads the files, or else the copy if a reload would refuse them.
    ///
    /// # Errors
    /// Returns the errors of the files if there is no usable copy.
    pub fn load(flags: &Flags) -> Result<StartConfig, Failure> {
        let config = load(flags).map_err(|errors| Failure::new(format!("==> {errors}")));
        let of_files = config.and_then(|config| StartConfig::new(config, false));
        if of_files.as_ref().is_ok_and(StartConfig::has_token) {
            return of_files;
        }
        StartConfig::of_copy(flags).filter(StartConfig::has_token).map_or(of_files, Ok)
    }

    fn of_copy(flags: &Flags) -> Option<StartConfig> {
        let Stored::V1 { paths, files } = atomic_file::read_json(&path_of_copy(flags)?).ok()??;
        let texts = (paths == flags.paths).then(|| FileTexts(files.into()))?;
        StartConfig::new(load_from(flags, Some(texts)).ok()?, true).ok()
    }

    fn new(config: Config, is_copy: bool) -> Result<StartConfig, Failure> {
        let tls = Loaded::load(&config.agent.reloadable.tls)
            .map_err(|error| Failure::new(format!("==> {error}")))?;
        Ok(StartConfig { config, tls: Arc::new(tls.into()), is_copy })
    }

    fn has_token(&self) -> bool {
        secrets_file::check_token(&self.config).is_ok()
    }
}

/// Replaces the copy by the texts that are in force now. Without texts, or after an error, it deletes the copy, because
/// an outdated one could undo a change of security settings.
pub fn store(flags: &Flags, texts: Option<&FileTexts>) {
    let Some(path) = path_of_copy(flags) else { return };
    match texts.map(|texts| write(&path, flags, texts)) {
        Some(Ok(())) => return,
        Some(Err(error)) => {
            tracing::warn!(
                error,
                "cannot store a copy of the configuration; the next start needs valid files"
            );
        }
        None => {}
    }
    if path.exists()
        && let Err(error) = atomic_file::remove(&path)
    {
        tracing::warn!(error, "cannot delete the outdated copy of the configuration");
    }
}

fn write(path: &Path, flags: &Flags, texts: &FileTexts) -> Result<(), String> {
    let stored = Stored::V1 { paths: flags.paths.clone(), files: texts.0.to_vec() };
    let bytes = serde_json::to_vec(&stored).map_err(|error| error.to_string())?;
    let is_current = atomic_file::read(path).is_ok_and(|former| former.as_ref() == Some(&bytes));
    // A reload must not wait for a slow disk. A copy that a power failure has damaged counts as missing.
    if is_current { Ok(()) } else { atomic_file::write_without_sync(path, &bytes) }
}

/// Returns `None` unless the flags name a directory of `lictor init` whose copy belongs to this user. Otherwise the
/// agent's user could edit the copy, and so run any program when root starts an agent.
fn path_of_copy(flags: &Flags) -> Option<PathBuf> {
    let directory = flags.paths.iter().map(Path::new).find(|path| path.join(HOST).exists())?;
    let known = directory.join(KNOWN);
    let is_own = fs::symlink_metadata(&known).ok()?.uid() == geteuid().as_raw();
    (is_own && !is_in_data_dir(directory)).then(|| known.join(FILE))
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_format_is_unchanged() {
        let sample = std::fs::read_to_string("../../tests/formats/v10/last-config.json").unwrap();
        let read: super::Stored = serde_json::from_str(&sample).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), sample);
    }
}

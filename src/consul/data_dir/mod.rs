//! Takes over the node ID and the registrations in the data directory of a client agent of Consul.
//!
//! Consul's files are only read. This agent keeps its own in a subdirectory, which Consul ignores.

mod decode;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use crate::DecodeService;
use decode::{Registrations, node_id};
use lictor_cluster::node::data_dir::{FORMAT_FILE, LOCK_FILE};
use lictor_io::atomic_file::{self, with_path};

/// The subdirectory with the files of this agent.
pub const OWN: &str = "lictor";
/// The file with the tokens that `acl.enable_token_persistence` saves.
pub const TOKENS_FILE: &str = "acl-tokens.json";
/// File of this agent that says that everything has been taken over.
const DONE_FILE: &str = "from-consul";
const DONE_TEXT: &str =
    "This agent has taken over the files in the data directory of Consul, and does not read them again.\n";

/// What was found in Consul's directory.
#[derive(Debug)]
pub struct Summary {
    pub services: usize,
    pub checks: usize,
    /// The programs that the checks run.
    pub programs: Vec<String>,
    /// The files with invalid contents, each with the reason.
    pub invalid: Vec<(PathBuf, String)>,
}

/// Returns the directory for the files of this agent, if `data_dir` is or was that of a client agent of Consul.
pub fn own_directory(data_dir: &Path) -> Option<PathBuf> {
    let (own, has) = (data_dir.join(OWN), |name: &str| data_dir.join(name).exists());
    let is_client = (has("node-id") || has("serf")) && !has("raft");
    let is_consul = !has(FORMAT_FILE) && !has(LOCK_FILE) && (is_client || own.join(DONE_FILE).exists());
    is_consul.then_some(own)
}

/// Copies the contents of Consul's directory into `own`, which must be locked. It does nothing if this was completed
/// before. Files with invalid contents are left out with a warning. An invited host keeps its own tokens.
///
/// # Errors
/// If a file cannot be opened or written. The next start tries again.
pub fn take_over(
    consul: &Path,
    own: &Path,
    is_invited: bool,
    decode_service: DecodeService,
) -> Result<(), String> {
    if own.join(DONE_FILE).try_exists().map_err(with_path(own))? {
        return Ok(());
    }
    let Summary { services, checks, invalid, .. } = copy(consul, own, is_invited, decode_service).map_err(|error| {
        format!(
            "failed to take over the data directory of Consul: {error}; expected that this user may read all its files, and write {}",
            own.display()
        )
    })?;
    for (path, reason) in invalid {
        tracing::warn!(file = %path.display(), "cannot take over a file of Consul: {reason}");
    }
    let directory = own.display();
    tracing::info!(services, checks, %directory, "took over the data directory of Consul, whose files stay as they are");
    Ok(())
}

/// Copies the contents of Consul's directory into the data directory `own`, which no agent may use meanwhile.
///
/// # Errors
/// If a file cannot be opened or written.
pub fn copy(
    consul: &Path,
    own: &Path,
    is_invited: bool,
    decode_service: DecodeService,
) -> Result<Summary, String> {
    let mut reader = Reader::default();
    if let Some(id) = reader.read(&consul.join("node-id"), node_id)? {
        atomic_file::write(&own.join("node-id"), id.to_string().as_bytes())?;
    }
    // This file has the same format in both programs.
    if !is_invited && let Some(tokens) = reader.read(&consul.join(TOKENS_FILE), |bytes| Ok(bytes.to_vec()))? {
        atomic_file::write(&own.join(TOKENS_FILE), &tokens)?;
    }
    let mut found = Registrations::default();
    let services =
        reader.read_all(&consul.join("services"), |bytes| found.add_service(bytes, decode_service))?;
    let checks = reader.read_all(&consul.join("checks"), |bytes| found.add_check(bytes))?;
    reader.read_all(&consul.join("checks/state"), |bytes| found.add_state(bytes))?;
    let programs = std::mem::take(&mut found.programs);
    let (entries, states) = found.finish();
    lictor_local::import(own, entries, states)?;
    atomic_file::write(&own.join(DONE_FILE), DONE_TEXT.as_bytes())?;
    Ok(Summary { services, checks, programs, invalid: reader.invalid })
}

/// Reads files, and collects those with invalid contents.
#[derive(Default)]
struct Reader {
    invalid: Vec<(PathBuf, String)>,
}

impl Reader {
    /// Passes each file of a directory to `add`, and returns how many it has accepted.
    fn read_all(
        &mut self,
        directory: &Path,
        mut add: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<usize, String> {
        let paths = match fs::read_dir(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
            entries => entries.and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect()),
        };
        let mut paths: Vec<PathBuf> = paths.map_err(with_path(directory))?;
        // Consul has not confirmed the contents of a temporary file.
        paths.retain(|path| !path.as_os_str().as_encoded_bytes().ends_with(b"tmp"));
        paths.sort();
        paths.iter().try_fold(0, |count, path| Ok(count + usize::from(self.read(path, &mut add)?.is_some())))
    }

    /// Returns the decoded contents of a regular file. `None` if there is no such file, or if its contents are invalid.
    fn read<T>(
        &mut self,
        path: &Path,
        decode: impl FnOnce(&[u8]) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        match fs::metadata(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(with_path(path)(error)),
            // A file that cannot be opened is an error, so that the next start reads it again.
            Ok(file) if file.is_file() => drop(File::open(path).map_err(with_path(path))?),
            _ => return Ok(None),
        }
        let decoded = atomic_file::read(path).and_then(|bytes| decode(&bytes.unwrap_or_default()));
        Ok(decoded.map_err(|reason| self.invalid.push((path.into(), reason))).ok())
    }
}

//! Opens and locks the data directory. It checks that lictor created the directory, that the format version
//! is supported, and that no other agent uses it.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{Flock, FlockArg},
};

use lictor_io::atomic_file;

/// Data directory, which stays locked until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: Flock<File>,
}

/// Beginning of the format file. The format version follows.
const FORMAT_PREFIX: &str = "lictor data ";
const VERSION: u32 = 1;
/// The default directory for backups, inside the data directory.
pub const BACKUPS_DIRECTORY: &str = "backups";
/// The directory of the default audit log. A server writes that log only if the directory exists.
pub const DEFAULT_AUDIT_DIRECTORY: &str = "default-audit";
/// The key and the certificate of an invited agent.
pub const INVITED_CERTIFICATE_FILE: &str = "agent.pem";
/// Name of the file with the key and the certificate that an invited agent has for HTTPS.
pub const HTTPS_CERTIFICATE_FILE: &str = "https.pem";
/// The file with the format version.
pub const FORMAT_FILE: &str = "format";
const FORMAT_NEW: &str = "format.tmp";
/// The file that a running agent locks.
pub const LOCK_FILE: &str = "lock";
/// The file that `lictor rejoin` leaves for the next start of the agent.
pub const REJOIN_FILE: &str = "rejoin.json";
/// Names of files that an unused directory may contain.
const UNUSED_FILES: [&str; 5] = ["lost+found", LOCK_FILE, FORMAT_NEW, BACKUPS_DIRECTORY, REJOIN_FILE];

impl DataDir {
    /// Locks the directory. Creates it and its format file if they are missing.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be created or written, is used by another agent, was not
    /// created by lictor, or has a newer format.
    pub fn open(path: &Path) -> Result<DataDir, String> {
        let at = |path: &Path, error: io::Error| format!("data_dir {}: {error}", path.display());
        fs::create_dir_all(path).map_err(|error| at(path, error))?;
        let format = path.join(FORMAT_FILE);
        let format_text = match read_format(&format) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(at(&format, error)),
        };
        match &format_text {
            Some(text) => check_format(path, text)?,
            None => check_unused(path).map_err(|error| at(path, error))??,
        }
        let lock = lock(path)?;
        if format_text.is_none() {
            atomic_file::write(&format, format!("{FORMAT_PREFIX}{VERSION}\n").as_bytes())
                .map_err(|error| format!("data_dir {error}"))?;
        }
        Ok(DataDir { path: path.into(), _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Reads the format file. Root also does that in the directory of the agent's user, so no error may show the target of a link.
fn read_format(path: &Path) -> io::Result<String> {
    match OpenOptions::new().read(true).custom_flags(nix::libc::O_NOFOLLOW).open(path) {
        Err(error) if error.raw_os_error() == Some(nix::libc::ELOOP) => {
            let text = Some(fs::read_to_string(path)?).filter(|text| text.starts_with(FORMAT_PREFIX));
            text.ok_or_else(|| {
                io::Error::other("found a link to another file; expected the format file of lictor")
            })
        }
        file => io::read_to_string(file?),
    }
}

fn check_format(path: &Path, text: &str) -> Result<(), String> {
    let version = text
        .strip_prefix(FORMAT_PREFIX)
        .and_then(|rest| rest.trim_end().parse::<u32>().ok())
        .filter(|version| *version > 0);
    match version {
        Some(1..=VERSION) => Ok(()),
        Some(newer) => Err(format!(
            "data_dir {} was written by a newer version of lictor: it has format {newer}, expected at most {VERSION}",
            path.display()
        )),
        None => Err(format!(
            "data_dir {} was not created by lictor: its file {FORMAT_FILE:?} contains {:?}, expected \"{FORMAT_PREFIX}{VERSION}\"",
            path.display(),
            text.chars().take(40).collect::<String>(),
        )),
    }
}

/// Returns an error if the directory has files of other programs, so that none is overwritten or misread.
fn check_unused(path: &Path) -> io::Result<Result<(), String>> {
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        if !UNUSED_FILES.iter().any(|own| name == *own) {
            let whose = if name == "raft" || name == "serf" {
                "looks like Consul's"
            } else {
                "was not created by lictor"
            };
            return Ok(Err(format!(
                "data_dir {} {whose}: it contains {name:?} and no file {FORMAT_FILE:?}; expected an empty directory or one that lictor created",
                path.display()
            )));
        }
    }
    Ok(Ok(()))
}

/// Locks the directory. The kernel releases the lock when the process ends. The lock file has the process ID,
/// for error messages.
fn lock(path: &Path) -> Result<Flock<File>, String> {
    let file_path = path.join(LOCK_FILE);
    let at = |error: io::Error| format!("data_dir {}: {error}", file_path.display());
    // Root also locks the directory of the agent's user, who must not redirect the write with a link.
    if file_path.is_symlink() {
        return Err(format!("data_dir {}: found a link; expected a file or nothing", file_path.display()));
    }
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).custom_flags(nix::libc::O_NOFOLLOW);
    let file = options.open(&file_path);
    let mut lock = match Flock::lock(file.map_err(at)?, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => lock,
        Err((mut file, Errno::EWOULDBLOCK)) => {
            let mut holder = String::new();
            let _unknown = file.read_to_string(&mut holder);
            return Err(format!(
                "data_dir {} is in use by another agent (process {}); each agent needs its own directory",
                path.display(),
                holder.trim()
            ));
        }
        Err((_, error)) => return Err(at(error.into())),
    };
    lock.set_len(0).and_then(|()| write!(lock, "{}", std::process::id())).map_err(at)?;
    Ok(lock)
}

/// Returns whether a file of one block does not fit into a data directory. Some file systems report no free space
/// although they have some, and root may use a reserve. So a write decides if no space is reported.
pub(crate) fn is_full(path: &Path) -> bool {
    const BLOCK_BYTES: usize = 4096;
    let is_reported = lictor_io::disk::free_bytes(path).is_some_and(|free| free < BLOCK_BYTES as u64);
    is_reported && atomic_file::try_write(&path.join("space"), &[0; BLOCK_BYTES]).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    fn open_error(folder: &TempDir) -> String {
        DataDir::open(folder.path()).unwrap_err().replace(&folder.path().display().to_string(), "DIR")
    }

    #[test]
    fn new_directory_is_locked_by_one_agent() {
        let folder = TempDir::new().unwrap();
        fs::create_dir(folder.path().join("lost+found")).unwrap();
        let held = DataDir::open(folder.path()).unwrap();
        assert_eq!(fs::read_to_string(folder.path().join("format")).unwrap(), "lictor data 1\n");
        let own = std::process::id();
        assert_eq!(
            open_error(&folder),
            format!(
                "data_dir DIR is in use by another agent (process {own}); each agent needs its own directory"
            )
        );
        drop(held);
        DataDir::open(folder.path()).unwrap();
    }

    #[test]
    fn missing_directory_is_created() {
        let folder = TempDir::new().unwrap();
        let held = DataDir::open(&folder.path().join("a/b")).unwrap();
        assert!(held.path().join("format").is_file());
    }

    #[test]
    fn directories_of_other_programs_are_rejected_and_not_changed() {
        let folder = TempDir::new().unwrap();
        fs::create_dir(folder.path().join("raft")).unwrap();
        assert!(
            open_error(&folder)
                .starts_with("data_dir DIR looks like Consul's: it contains \"raft\" and no file")
        );
        fs::remove_dir(folder.path().join("raft")).unwrap();
        fs::write(folder.path().join("photos.zip"), "").unwrap();
        assert!(
            open_error(&folder)
                .starts_with("data_dir DIR was not created by lictor: it contains \"photos.zip\"")
        );
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "no file was created");
        fs::remove_file(folder.path().join("photos.zip")).unwrap();
        for (text, message) in [
            (
                "lictor data 2\n",
                "was written by a newer version of lictor: it has format 2, expected at most 1",
            ),
            (
                "JPEG",
                "was not created by lictor: its file \"format\" contains \"JPEG\", expected \"lictor data 1\"",
            ),
            ("lictor data 0\n", "was not created by lictor"),
        ] {
            fs::write(folder.path().join("format"), text).unwrap();
            assert!(
                open_error(&folder).starts_with(&format!("data_dir DIR {message}")),
                "{}",
                open_error(&folder)
            );
        }
    }
}

//! Finds the files of `lictor cert` that another user can change. Root must not use them, because they name commands to
//! run and roots to trust.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// A file or directory that a user other than root can change.
#[derive(Debug, thiserror::Error)]
pub enum Changeable {
    #[error("{}: another user can change this; expected a directory that only root can write", .0.display())]
    Directory(PathBuf),
    #[error(
        "{}: another user can change this; delete {}, and repeat `lictor cert issue` with -owner USER",
        .path.display(),
        .certificate.display()
    )]
    Certificate { path: PathBuf, certificate: PathBuf },
    #[error("{}: another user can change this; run `lictor cert trust -undo`, and then `lictor cert trust`", .0.display())]
    Trust(PathBuf),
}

const STICKY: u32 = 0o1000;

/// Checks that no other user can replace a part of the path to the directory of `lictor cert`.
pub fn check_directory(directory: &Path) -> Result<(), Changeable> {
    changeable_part(directory).map_or(Ok(()), |part| Err(Changeable::Directory(part)))
}

/// Checks the directories and the JSON files of one certificate. Its key may belong to another user.
pub fn check_certificate(certificate: &Path) -> Result<(), Changeable> {
    if !certificate.parent().is_some_and(is_of_root) {
        return Ok(());
    }
    // The two levels are the entries of the directory, and the files of each version in it.
    let found = changeable_below(certificate, 2);
    found.map_or(Ok(()), |path| Err(Changeable::Certificate { path, certificate: certificate.into() }))
}

/// Checks the record of the trusted roots.
pub fn check_trust(record: &Path) -> Result<(), Changeable> {
    if !record.parent().is_some_and(is_of_root) {
        return Ok(());
    }
    changeable_part(record).map_or(Ok(()), |part| Err(Changeable::Trust(part)))
}

/// Returns whether only root can change a directory. Root never uses any other one, so its files need no check.
fn is_of_root(directory: &Path) -> bool {
    check_directory(directory).is_ok()
}

/// Returns the first directory or JSON file that another user can change, down to `depth` levels below `path`. A directory
/// is checked before its entries, so that no other user can replace an entry after its check.
fn changeable_below(path: &Path, depth: usize) -> Option<PathBuf> {
    if let Some(part) = changeable_part(path) {
        return Some(part);
    }
    let depth = depth.checked_sub(1)?;
    let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    entries
        .filter(|entry| entry.is_dir() || entry.extension().is_some_and(|extension| extension == "json"))
        .find_map(|entry| changeable_below(&entry, depth))
}

/// Returns a part of the path, or of the target of its links, that another user can change.
fn changeable_part(path: &Path) -> Option<PathBuf> {
    let resolved = path.ancestors().find_map(|part| fs::canonicalize(part).ok()).unwrap_or_default();
    let is_changeable = |part: &&Path| {
        let Ok(found) = fs::symlink_metadata(part) else { return false };
        let is_writable = found.mode() & 0o002 != 0 || found.mode() & 0o020 != 0 && found.gid() != 0;
        // In a directory such as `/tmp`, only the owner of an entry can replace it.
        let is_shared = found.mode() & STICKY != 0 && found.is_dir() && *part != path;
        found.uid() != 0 || is_writable && !is_shared && !found.is_symlink()
    };
    path.ancestors().chain(resolved.ancestors()).find(is_changeable).map(PathBuf::from)
}

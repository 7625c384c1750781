//! Reads small files, and replaces them atomically: the new content is written to a temporary file, synced, and
//! renamed. Errors contain the path. Only this user can read the files.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, Read},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use crate::disk;

/// Maximum size of a file in bytes; larger ones are not read.
const BYTES_MAX: u64 = 64 << 20;

/// Returns the content of a file, or `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, String> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(with_path(path)(error)),
        Ok(_) if bytes.len() as u64 > BYTES_MAX => {
            Err(format!("{}: the file is larger than {BYTES_MAX} bytes", path.display()))
        }
        Ok(_) => Ok(Some(bytes)),
    }
}

/// Replaces a file, and returns once the new content is durable. Creates the directory if it does not exist.
/// After an error, the previous content is unchanged.
pub fn write(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let directory = path.parent().unwrap_or(path);
    create_directory(directory)?;
    prepare(path, bytes)?;
    replace(path)?;
    sync_directory(directory)
}

/// Replaces a file so that it survives the end of this process. A power failure may damage it.
pub fn write_without_sync(path: &Path, bytes: &[u8]) -> Result<(), String> {
    write_temporary(path, bytes, |_| Ok(()))?;
    replace(path)
}

/// Writes new content to the temporary file of `path`, and syncs it. [`replace`] or [`discard`] must follow.
pub fn prepare(path: &Path, bytes: &[u8]) -> Result<(), String> {
    write_temporary(path, bytes, disk::sync_all)
}

fn write_temporary(path: &Path, bytes: &[u8], finish: fn(&File) -> io::Result<()>) -> Result<(), String> {
    let temporary = with_suffix(path, "tmp");
    let written = || {
        // Root also writes into directories of the agent's user, who must not redirect that with a link.
        if temporary.is_symlink() {
            fs::remove_file(&temporary)?;
        }
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600).custom_flags(nix::libc::O_NOFOLLOW);
        let file = options.open(&temporary)?;
        disk::append(&file, bytes)?;
        finish(&file)
    };
    written().map_err(with_path(&temporary)).inspect_err(|_| discard(path))
}

/// Tests whether a file could get this content. It leaves the file as it is.
pub fn try_write(path: &Path, bytes: &[u8]) -> Result<(), String> {
    prepare(path, bytes).inspect(|()| discard(path))
}

/// Creates a file, or empties it, so that only this user can read what is written to it.
pub fn create_private(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // The mode above applies only to a new file. A pipe or a device such as `/dev/null` must keep its mode.
    if file.metadata()?.is_file() {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(file)
}

/// Replaces a file by its temporary file. This is durable after [`sync_directory`].
pub fn replace(path: &Path) -> Result<(), String> {
    fs::rename(with_suffix(path, "tmp"), path).map_err(with_path(path))
}

/// Removes a file if it exists. This is durable after [`sync_directory`].
pub fn remove(path: &Path) -> Result<(), String> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(with_path(path)(error)),
        _ => Ok(()),
    }
}

/// Removes the temporary file of `path`.
pub fn discard(path: &Path) {
    let _is_gone = fs::remove_file(with_suffix(path, "tmp"));
}

/// Creates a directory with its parents if it does not exist, and returns once that is durable.
pub fn create_directory(path: &Path) -> Result<(), String> {
    if path.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(with_path(path))?;
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), sync_directory)
}

/// Syncs which files a directory contains.
pub fn sync_directory(path: &Path) -> Result<(), String> {
    File::open(path).and_then(|directory| disk::sync_all(&directory)).map_err(with_path(path))
}

/// Renames an unreadable file so that operators can examine it, and returns its new path. A file that was
/// renamed earlier is overwritten.
pub fn set_aside(path: &Path) -> Result<PathBuf, String> {
    let aside = with_suffix(path, "unreadable");
    fs::rename(path, &aside).map_err(with_path(path))?;
    Ok(aside)
}

/// Adds a path to an I/O error.
pub fn with_path(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}

/// Reads a file that [`write_json`] has written. Returns `None` if it does not exist.
pub fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<T>, String> {
    let damaged = |_| format!("{}: the file is damaged; expected JSON from lictor", path.display());
    read(path)?.map(|bytes| serde_json::from_slice(&bytes).map_err(damaged)).transpose()
}

/// Works like [`write`], with a value as JSON.
pub fn write_json(path: &Path, value: &impl serde::Serialize) -> Result<(), String> {
    write(path, &serde_json::to_vec(value).map_err(|error| format!("{}: {error}", path.display()))?)
}

#[cfg(test)]
mod tests {
    use nix::{sys::stat::Mode, unistd::mkfifo};

    use super::*;

    #[test]
    fn link_in_place_of_the_file_or_its_temporary_file_is_not_followed() {
        let folder = tempfile::tempdir().unwrap();
        let [file, temporary, target] = ["file", "file.tmp", "target"].map(|name| folder.path().join(name));
        fs::write(&target, "kept").unwrap();
        for link in [&file, &temporary] {
            std::os::unix::fs::symlink(&target, link).unwrap();
        }
        write(&file, b"new").unwrap();
        assert_eq!([file, target].map(|path| fs::read_to_string(path).unwrap()), ["new", "kept"]);
    }

    #[test]
    fn private_output_changes_the_mode_only_of_a_regular_file() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("private");
        fs::create_dir(&folder).unwrap();
        let (file, pipe) = (folder.join("file"), folder.join("pipe"));
        fs::write(&file, "old").unwrap();
        mkfifo(&pipe, Mode::empty()).unwrap();
        for (path, expected) in [(&file, 0o600), (&pipe, 0o666)] {
            fs::set_permissions(path, Permissions::from_mode(0o666)).unwrap();
            // Opening a pipe waits until it has a reader.
            let _reader = OpenOptions::new().read(true).write(true).open(path).unwrap();
            let mode = create_private(path).unwrap().metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, expected, "{path:?}");
        }
    }
}

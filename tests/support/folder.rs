//! Temporary directories.

use std::{
    env,
    ffi::OsStr,
    fs,
    ops::Deref,
    path::{Path, PathBuf},
    process, thread,
};

/// A temporary directory. It is deleted when this is dropped, unless the test fails.
pub struct Folder(PathBuf);

impl Folder {
    pub fn new() -> Folder {
        // The path is short, because that of a Unix socket has at most 107 bytes.
        let name = || format!("lictor-test-{}-{}", process::id(), fastrand::u32(..));
        loop {
            let path = env::temp_dir().join(name());
            if !path.exists() {
                fs::create_dir(&path).unwrap();
                return Folder(path);
            }
        }
    }

    /// Writes a file, and creates the directories in its name.
    pub fn write(&self, name: &str, text: &str) {
        let path = self.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Returns the flag that makes this the data directory of an agent.
    pub fn data_flag(&self) -> String {
        format!("-data-dir={}", self.display())
    }
}

/// Copies the content of a directory into another one, which is created if it is missing. Files keep their times.
pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (metadata, copy) = (entry.metadata().unwrap(), to.join(entry.file_name()));
        if metadata.is_dir() {
            copy_folder(&entry.path(), &copy);
        } else {
            fs::copy(entry.path(), &copy).unwrap();
            fs::File::open(copy).and_then(|file| file.set_modified(metadata.modified()?)).unwrap();
        }
    }
}

impl Deref for Folder {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

// Only references can be passed as paths, because a function that takes the value would delete the directory.
impl AsRef<Path> for &Folder {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl AsRef<OsStr> for &Folder {
    fn as_ref(&self) -> &OsStr {
        self.0.as_os_str()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if !thread::panicking() {
            let _best_effort = fs::remove_dir_all(&self.0);
        }
    }
}

//! The files of a host, as a plan sees and changes them.

use std::path::PathBuf;

use lictor_agent::host::resolv_conf::MARKER;
use lictor_io::plain_text;

/// What is at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Missing,
    Folder,
    File(File),
    Link(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub text: String,
    /// Whether the file is not UTF-8. Each character of `text` is one of its bytes then, so that all are preserved.
    pub is_latin1: bool,
    pub mode: u32,
    /// IDs of the user and the group. `None` means those of this process.
    pub owner: Option<(u32, u32)>,
}

impl File {
    pub fn from_bytes(bytes: Vec<u8>, mode: u32, owner: Option<(u32, u32)>) -> File {
        let (text, is_latin1) = match String::from_utf8(bytes) {
            Ok(text) => (text, false),
            Err(error) => (error.as_bytes().iter().map(|byte| char::from(*byte)).collect(), true),
        };
        File { text, is_latin1, mode, owner }
    }

    pub fn bytes(&self) -> Vec<u8> {
        match self.is_latin1 {
            true => self.text.chars().map(|it| u8::try_from(it).unwrap_or(b'?')).collect(),
            false => self.text.clone().into_bytes(),
        }
    }
}

/// A path with its states before and after the change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub path: String,
    pub before: State,
    pub after: State,
}

/// Read access to the files of a host.
pub trait Files {
    fn state(&self, path: &str) -> Result<State, String>;
    /// Returns the content of a file and follows links. Returns `None` if the file does not exist.
    fn read_bytes(&self, path: &str) -> Result<Option<Vec<u8>>, String>;
    /// Returns the names in a directory, sorted. Returns none if the directory does not exist.
    fn list(&self, folder: &str) -> Result<Vec<String>, String>;

    /// Returns the text of a file for a search. Bytes that are not UTF-8 are replaced, so it must not be written.
    fn read(&self, path: &str) -> Result<Option<String>, String> {
        Ok(self.read_bytes(path)?.map(|bytes| String::from_utf8_lossy(&plain_text::normalize(&bytes)).into()))
    }
}

/// Returns whether lictor has written a whole file.
pub fn is_copy(state: &State) -> bool {
    matches!(state, State::File(file) if file.text.strip_prefix("# ").is_some_and(|text| text.starts_with(MARKER)))
}

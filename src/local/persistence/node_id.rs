//! ID of this node: generated once, and saved in the data directory.

use std::path::Path;

use uuid::Uuid;

use lictor_io::{atomic_file, random};

/// Returns the ID from the configuration, else the saved one, else a new one, which is saved if there is a
/// data directory.
///
/// # Errors
/// Returns an error if the saved ID is invalid, or the file cannot be read or written.
pub fn node_id(data_dir: Option<&Path>, given: Option<Uuid>) -> Result<Uuid, String> {
    let (None, Some(data_dir)) = (given, data_dir) else {
        return Ok(given.unwrap_or_else(random::id));
    };
    let path = data_dir.join("node-id");
    let read_or_create = || match atomic_file::read(&path)? {
        Some(bytes) => parse(&String::from_utf8_lossy(&bytes))
            .map_err(|reason| format!("NodeID in {} is invalid: {reason}", path.display())),
        None => {
            let id = random::id();
            atomic_file::write(&path, id.to_string().as_bytes()).map(|()| id)
        }
    };
    read_or_create().map_err(|error| format!("failed to setup node ID: {error}"))
}

fn parse(text: &str) -> Result<Uuid, &'static str> {
    let text = text.trim();
    if text.len() != uuid::fmt::Hyphenated::LENGTH {
        return Err("uuid string is wrong length");
    }
    Uuid::try_parse(text).map_err(|_| "uuid is improperly formatted")
}

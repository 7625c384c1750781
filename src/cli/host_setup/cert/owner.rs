//! The user or group that may read a private key.

use std::{fs, os::unix::fs::chown, path::Path};

use serde::{Deserialize, Serialize};

use crate::host_setup::init::permissions::set_mode;
use lictor_io::atomic_file::with_path;

/// Numeric IDs. Without any, only the user who runs `lictor cert` may read the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Owner {
    user: Option<u32>,
    group: Option<u32>,
}

impl Owner {
    /// Parses `USER`, `USER:GROUP` or `:GROUP`. Each is a name or a number.
    pub fn parse(text: &str) -> Result<Owner, String> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let owner = Owner { user: find_id(user, "/etc/passwd")?, group: find_id(group, "/etc/group")? };
        if owner == Owner::default() { Err("expected USER, USER:GROUP or :GROUP".into()) } else { Ok(owner) }
    }

    /// Lets the owner read a file that was private.
    pub fn apply(self, path: &Path) -> Result<(), String> {
        chown(path, self.user, self.group).map_err(with_path(path))?;
        set_mode(path, if self.group.is_some() { 0o440 } else { 0o400 })
    }
}

/// A static program cannot load other sources of users than these files.
fn find_id(name: &str, file: &str) -> Result<Option<u32>, String> {
    if name.is_empty() {
        return Ok(None);
    }
    let lines = fs::read_to_string(file).unwrap_or_default();
    let listed = lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.split(':').nth(1));
    let id = listed
        .unwrap_or(name)
        .parse()
        .map_err(|_| format!("{file} has no {name:?}; expected a name from it, or a number"))?;
    Ok(Some(id))
}

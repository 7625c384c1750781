//! Sets the owners and the modes of the files of a host, whatever the umask is. It follows no link, because the agent's
//! user could point one at any file of root.

use std::{
    fs::{self, File, Metadata, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, PermissionsExt, fchown},
    },
    path::Path,
};

use super::{
    layout::{
        ADMIN_TOKEN, AUTHORITY, CONFIG, HOST, HOST_KEY, HOST_TOKEN, KEYS, KNOWN, Layout, SECRETS,
        open_without_link,
    },
    user::User,
};
use lictor_io::atomic_file::{self, with_path};

/// Maximum depth of the directories in the data directory. Deeper ones keep their owner.
const DEPTH_MAX: u32 = 16;
const STICKY: u32 = 0o1000;

/// Gives the files their modes. If the agent has a user of its own, that gets its secrets and its data, and root gets
/// the rest.
pub fn apply(layout: &Layout, agent: Option<User>) -> Result<(), String> {
    let root = agent.map(|_| User::ROOT);
    atomic_file::create_directory(&layout.file(KNOWN))?;
    for (name, mode, owner) in [
        (KEYS, 0o755, root),
        (AUTHORITY, 0o644, root),
        (HOST, 0o600, root),
        (HOST_TOKEN, 0o600, root),
        (ADMIN_TOKEN, 0o600, root),
        (SECRETS, 0o600, agent),
        (HOST_KEY, 0o600, agent),
        (KNOWN, 0o700, agent),
    ] {
        change(&layout.file(name), |_| mode, owner)?;
    }

    // An operator may have hidden these from other users, which is right while the agent can read them.
    for (path, access) in [(layout.config.clone(), 0o5), (layout.file(CONFIG), 0o4)] {
        let mode = |found: &Metadata| {
            let needed = match agent {
                // A directory such as `/tmp` is shared on purpose.
                None if found.mode() & STICKY != 0 => return found.mode(),
                None => 0,
                Some(agent) if found.gid() == agent.group => access << 3,
                Some(_) => (access << 3) | access,
            };
            (found.mode() & 0o755) | needed
        };
        change(&path, mode, None)?;
    }

    // Only root can replace the data directory itself. It is a link if the unit has `DynamicUser=yes`.
    atomic_file::create_directory(&layout.data)?;
    let data = fs::canonicalize(&layout.data).map_err(with_path(&layout.data))?;
    change(&data, |_| 0o700, None)?;
    agent.map_or(Ok(()), |agent| give(&data, agent, DEPTH_MAX).map_err(with_path(&data)))
}

/// Lets only the agent read a file.
pub fn make_secret(path: &Path, agent: Option<User>) -> Result<(), String> {
    change(path, |_| 0o600, agent)
}

/// Sets the mode of a file or a directory, unless it is missing or a link.
pub fn set_mode(path: &Path, mode: u32) -> Result<(), String> {
    change(path, |_| mode, None)
}

fn change(path: &Path, mode: impl Fn(&Metadata) -> u32, owner: Option<User>) -> Result<(), String> {
    let changed = || {
        let Some(file) = open_without_link(path)? else { return Ok(()) };
        let found = file.metadata()?;
        owner.map(|owner| set_owner(&file, &found, owner)).transpose()?;
        file.set_permissions(Permissions::from_mode(mode(&found)))
    };
    changed().map_err(with_path(path))
}

/// Gives a file, or a directory with its content, to a user.
fn give(path: &Path, user: User, depth_max: u32) -> io::Result<()> {
    let Some(file) = open_without_link(path)? else { return Ok(()) };
    let found = file.metadata()?;
    set_owner(&file, &found, user)?;
    if !found.is_dir() || depth_max == 0 {
        return Ok(());
    }
    // The path of the descriptor stays right if the user replaces the directory by a link meanwhile.
    let mut entries = fs::read_dir(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    entries.try_for_each(|entry| give(&entry?.path(), user, depth_max - 1))
}

fn set_owner(file: &File, found: &Metadata, user: User) -> io::Result<()> {
    // A hard link may belong to a file elsewhere.
    let is_own = found.is_dir() || found.is_file() && found.nlink() == 1;
    if is_own && (found.uid(), found.gid()) != (user.id, user.group) {
        fchown(file, Some(user.id), Some(user.group))?;
    }
    Ok(())
}

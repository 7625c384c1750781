//! The user as which the unit runs the agent. It is read from `/etc/passwd`, because a static program cannot load the
//! other sources of users.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use nix::{
    errno::Errno,
    unistd::{AccessFlags, access},
};
use rustix::{
    process::{Gid, Uid},
    thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct User {
    pub id: u32,
    /// ID of its primary group.
    pub group: u32,
}

pub const NAME: &str = "lictor";

impl User {
    pub const ROOT: User = User { id: 0, group: 0 };

    /// Returns the user `lictor`, if it exists.
    pub fn find() -> Option<User> {
        let users = fs::read_to_string("/etc/passwd").ok()?;
        let mut fields =
            users.lines().find_map(|line| line.strip_prefix(NAME)?.strip_prefix(':'))?.split(':');
        Some(User { id: fields.nth(1)?.parse().ok()?, group: fields.next()?.parse().ok()? })
    }

    /// Returns the paths that the user may not use in these ways. Missing files are not among them.
    pub fn denied(self, uses: Vec<(PathBuf, AccessFlags)>) -> io::Result<BTreeSet<PathBuf>> {
        let find = move || {
            self.enter()?;
            let denied = uses.into_iter().filter(|(path, way)| access(path, *way) == Err(Errno::EACCES));
            Ok(denied.map(|(path, _)| path).collect())
        };
        // Only that thread loses the rights of root.
        lictor_io::threads::run_with_low_priority("rights", Box::new(find))?
    }

    /// Gives this thread the rights of the user, for good.
    pub fn enter(self) -> io::Result<()> {
        let all = fs::read_to_string("/etc/group")?;
        let groups = all.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let id = fields.nth(2)?.parse().ok()?;
            fields.next()?.split(',').any(|member| member == NAME).then(|| Gid::from_raw(id))
        });
        set_thread_groups(&groups.collect::<Vec<_>>())?;
        let group = Gid::from_raw(self.group);
        set_thread_res_gid(group, group, group)?;
        let id = Uid::from_raw(self.id);
        Ok(set_thread_res_uid(id, id, id)?)
    }
}

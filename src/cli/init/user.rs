//! The user as which the unit runs the agent. It is read from `/etc/passwd`, because a static program cannot load the
//! other sources of users.

use std::{fs, io};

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

//! The servers among the members of the gossip pool, found without reading all members after each change.

use std::sync::{Arc, Mutex};

use imbl::ordmap::DiffItem;
use tokio::sync::watch;

use lictor_gossip::{Member, Members};
use lictor_io::mutex::lock;

/// The members that are servers, in any status and of any datacenter.
pub struct ServerView {
    members: watch::Receiver<Members>,
    last: Mutex<Selection>,
}

/// A version of the members, and the servers among them.
#[derive(Default)]
struct Selection {
    members: Members,
    servers: Members,
}

impl ServerView {
    pub fn new(members: watch::Receiver<Members>) -> ServerView {
        ServerView { members, last: Mutex::default() }
    }

    /// Returns the current servers. It reads only the members that have changed since the last call.
    pub fn get(&self) -> Members {
        let mut last = lock(&self.last);
        let members = self.members.borrow().clone();
        last.update(members, Member::is_server);
        last.servers.clone()
    }
}

impl Selection {
    fn update(&mut self, members: Members, mut is_selected: impl FnMut(&Member) -> bool) {
        for change in self.members.diff(&members) {
            match change {
                DiffItem::Add(key, member) | DiffItem::Update { new: (key, member), .. }
                    if is_selected(member) =>
                {
                    self.servers.insert(key.clone(), Arc::clone(member));
                }
                DiffItem::Add(..) => {}
                DiffItem::Update { old: (key, _), .. } | DiffItem::Remove(key, _) => {
                    self.servers.remove(key);
                }
            }
        }
        self.members = members;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::Key;
    use lictor_gossip::Status;

    fn member(name: &str, role: &str, status: Status) -> (Key, Arc<Member>) {
        let (address, tags) = (([10, 0, 0, 1], 8301).into(), Arc::new([("role".into(), role.into())].into()));
        (name.into(), Arc::new(Member { name: name.into(), address, status, tags, generation: 1 }))
    }

    #[test]
    fn view_follows_the_role_and_status_of_members() {
        let members = watch::Sender::new(Members::new());
        let view = ServerView::new(members.subscribe());
        // A member and its new role and status, or none if it is removed; the servers after that.
        for (name, change, expected) in [
            ("ash", Some(("consul", Status::Alive)), "ash alive"),
            ("elm", Some(("node", Status::Alive)), "ash alive"),
            ("elm", Some(("consul", Status::Alive)), "ash alive, elm alive"),
            ("ash", Some(("consul", Status::Failed)), "ash failed, elm alive"),
            ("elm", Some(("node", Status::Alive)), "ash failed"),
            ("ash", None, ""),
        ] {
            members.send_modify(|members| match change {
                Some((role, status)) => members.extend([member(name, role, status)]),
                None => drop(members.remove(name)),
            });
            let found: Vec<_> = view.get().values().map(|it| format!("{} {}", it.name, it.status)).collect();
            assert_eq!(found.join(", "), expected, "after {name} became {change:?}");
        }
    }

    #[test]
    fn change_of_one_member_is_read_alone_among_50_and_500() {
        for count in [50, 500] {
            let clients = (0..count).map(|number| member(&format!("node-{number}"), "node", Status::Alive));
            let (mut members, mut selection): (Members, _) = (clients.collect(), Selection::default());
            selection.update(members.clone(), Member::is_server);
            members.extend([member("node-7", "consul", Status::Alive)]);
            let mut read = 0;
            selection.update(members, |member| {
                read += 1;
                member.is_server()
            });
            assert_eq!((read, selection.servers.len()), (1, 1), "{count} members");
        }
    }
}

//! Confirmed writes of a server that its own catalog lacks, for example because its disk is full. Without them, a
//! check that fails and recovers would seem unchanged, and would stay critical on the other servers.

use std::sync::Arc;

use lictor_catalog::{Catalog, Command};

#[derive(Default)]
pub struct OwnWrites {
    /// A catalog of this server with the writes, and the index from which the real catalog has all of them.
    ahead: Option<(Arc<Catalog>, u64)>,
}

impl OwnWrites {
    /// Returns the catalog with which registrations are compared. `current` is the catalog of this server.
    pub fn catalog(&mut self, current: Arc<Catalog>) -> Arc<Catalog> {
        self.ahead.take_if(|(_, index)| current.index() >= *index);
        self.ahead.as_ref().map_or(current, |(catalog, _)| catalog.clone())
    }

    /// Records that the leader has applied a command at `index`.
    pub fn add(&mut self, command: &Command, index: u64, current: Arc<Catalog>) {
        if current.index() < index {
            let mut catalog = Arc::unwrap_or_clone(self.catalog(current));
            // If this catalog rejects the command, the next comparison repeats it.
            let (_reply, _changes) = catalog.apply(command.clone());
            self.ahead = Some((Arc::new(catalog), index));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Node, Register};

    #[test]
    fn writes_are_added_until_the_catalog_has_them() {
        let register = |name: &str| {
            let node = Node { name: name.into(), ..Node::default() };
            Command::Register(Box::new(Register { node, ..Register::default() }))
        };
        let (mut writes, mut leader, lagging) = (OwnWrites::default(), Catalog::default(), Arc::default());
        for name in ["ash", "oak"] {
            let index = leader.apply(register(name)).0.unwrap().index;
            writes.add(&register(name), index, Arc::clone(&lagging));
        }
        let compared = writes.catalog(lagging);
        assert!(compared.node("ash").is_some() && compared.node("oak").is_some());
        let current = Arc::new(leader);
        assert!(Arc::ptr_eq(&writes.catalog(current.clone()), &current));
    }
}

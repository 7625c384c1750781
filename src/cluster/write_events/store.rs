//! The events that a server keeps. Frequent events replace each other, so that rare ones stay. It does no I/O.

use std::collections::BTreeMap;

use lictor_catalog::Text;
use lictor_rpc::WriteEvent;

#[derive(Default)]
pub struct Store {
    /// The events of each kind, in the order of their arrival.
    kinds: BTreeMap<Text, Vec<Stored>>,
    /// Number of events that this server has recorded itself.
    own_count: u64,
}

struct Stored {
    event: WriteEvent,
    /// Position among the events that this server has recorded, from 1. It is 0 for those of other servers.
    own_number: u64,
}

/// Maximum number of events of each kind on a server. Beyond it, the token and host with the most events lose their oldest one.
const EVENTS_MAX: usize = 100;
/// Maximum number of kinds, including those of later versions. Events of further ones are dropped.
const KINDS_MAX: usize = 16;

impl Store {
    pub fn add_own(&mut self, event: WriteEvent) {
        self.own_count += 1;
        self.add(Stored { event, own_number: self.own_count });
    }

    pub fn add_received(&mut self, event: WriteEvent) {
        if self.kinds.len() < KINDS_MAX || self.kinds.contains_key(&event.kind) {
            self.add(Stored { event, own_number: 0 });
        }
    }

    /// Returns all events, oldest first.
    pub fn all(&self) -> Vec<WriteEvent> {
        let mut events = Vec::from_iter(self.kinds.values().flatten().map(|stored| stored.event.clone()));
        events.sort_by_key(|event| event.unix_millis);
        events
    }

    /// Returns the events that this server has recorded after its first `count`, and the count for the next call.
    pub fn own_after(&self, count: u64) -> (Vec<WriteEvent>, u64) {
        let newer = self.kinds.values().flatten().filter(|stored| stored.own_number > count);
        (newer.map(|stored| stored.event.clone()).collect(), self.own_count)
    }

    fn add(&mut self, new: Stored) {
        let list = self.kinds.entry(new.event.kind.clone()).or_default();
        if list.iter().any(|stored| stored.event.id == new.event.id) {
            return;
        }
        list.push(new);
        if list.len() > EVENTS_MAX {
            let share =
                |at: &usize| list.iter().filter(|other| other.event.actor == list[*at].event.actor).count();
            // Of equal items, `max_by_key` returns the last one.
            let oldest = (0..list.len()).rev().max_by_key(share).unwrap_or_default();
            list.remove(oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_rpc::Actor;

    #[test]
    fn long_flood_replaces_only_its_own_events() {
        let event = |id, kind: &str, host: &str| {
            let actor = Actor { accessor: None, host: host.into() };
            WriteEvent { id, unix_millis: id as i64, kind: kind.into(), actor, ..WriteEvent::default() }
        };
        let mut store = Store::default();
        store.add_own(event(1, "restore", "job"));
        store.add_own(event(2, "deletion", "operator"));
        (3..300).for_each(|id| store.add_received(event(id, "deletion", "job")));
        let ids = Vec::from_iter(store.all().iter().map(|event| event.id));
        assert_eq!(ids, Vec::from_iter([1, 2].into_iter().chain(201..300)));
    }
}

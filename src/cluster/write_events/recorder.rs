//! Records and logs the events of a write once its result is known.

use std::{
    mem::take,
    sync::{Arc, Mutex},
};

use tokio::sync::watch;

use super::{describe, limit::Limit, store::Store};
use crate::requests::write_error::WriteError;
use lictor_catalog::{Catalog, Command, HostIdentity, Reply};
use lictor_io::{clock, mutex::lock, random};
use lictor_raft::ProposeError;
use lictor_rpc::{Actor, SharedEvents, WriteEvent};

/// The events of a server. Clones share them.
#[derive(Clone, Default)]
pub struct WriteEvents {
    limit: Arc<Mutex<Limit>>,
    store: Arc<Mutex<Store>>,
    /// Signals each event that this server has recorded itself.
    recorded: watch::Sender<()>,
}

/// The events of a write in progress. If this is dropped without a result, they are recorded as unconfirmed, because the
/// write continues after its client has gone away.
pub struct Expected<'a> {
    recorder: &'a WriteEvents,
    events: Vec<WriteEvent>,
    actor: Option<&'a Actor>,
}

impl WriteEvents {
    /// Returns all events, oldest first.
    pub fn all(&self) -> Vec<WriteEvent> {
        lock(&self.store).all()
    }

    pub(crate) fn record_restore(&self, actor: &Actor) {
        self.record(describe::restore(), Some(actor));
    }

    /// Follows the removal of a host. The deletion of a token for replication removes none.
    pub fn expect_removal<'a>(&'a self, host: &HostIdentity, actor: Option<&'a Actor>) -> Expected<'a> {
        let events = Vec::from_iter((!host.is_for_replication).then(|| describe::removal(host)));
        Expected { recorder: self, events, actor }
    }

    /// Follows a command that is about to be proposed. `actor` is `None` unless a client has requested it.
    pub(crate) fn expect<'a>(
        &'a self,
        catalog: &Catalog,
        command: &Command,
        actor: Option<&'a Actor>,
    ) -> Expected<'a> {
        Expected { recorder: self, events: describe::command(catalog, command, actor.is_some()), actor }
    }

    /// Stores the events of another server, and returns those that it has asked for.
    pub fn receive(&self, received: SharedEvents) -> SharedEvents {
        let mut store = lock(&self.store);
        received.events.into_iter().for_each(|event| store.add_received(event));
        SharedEvents { events: if received.wants_all { store.all() } else { Vec::new() }, wants_all: false }
    }

    /// Returns the events that this server has recorded after its first `count`, and the count for the next call.
    pub(crate) fn own_after(&self, count: u64) -> (Vec<WriteEvent>, u64) {
        lock(&self.store).own_after(count)
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.recorded.subscribe()
    }

    /// Records how many events the rate limit has left out.
    pub(crate) fn report_omissions(&self) {
        let omissions = lock(&self.limit).take_omissions(clock::now());
        omissions.into_iter().for_each(|(kind, count)| self.add(describe::omission(&kind, count)));
    }

    fn record(&self, mut event: WriteEvent, actor: Option<&Actor>) {
        if let Some(Actor { accessor, host }) = actor {
            event.actor = Actor { accessor: *accessor, host: describe::shorten(host) };
        }
        if lock(&self.limit).admit(&event, clock::now()) {
            self.add(event);
        }
    }

    fn add(&self, event: WriteEvent) {
        let accessor = event.actor.accessor.map(tracing::field::display);
        let via = Some(&*event.actor.host).filter(|host| !host.is_empty());
        tracing::info!(accessor, via, "{}", event.text);
        let (id, _) = random::id().as_u64_pair();
        lock(&self.store).add_own(WriteEvent { id, unix_millis: clock::utc().timestamp_millis(), ..event });
        self.recorded.send_replace(());
    }
}

impl Expected<'_> {
    /// Works like `finish`, for a write that can also fail before it reaches Raft.
    pub fn finish_write(mut self, result: &Result<Reply, WriteError>) {
        match result {
            Ok(reply) => self.finish(Ok(reply)),
            Err(WriteError::Raft(error)) => self.finish(Err(error)),
            Err(_) => self.events.clear(),
        }
    }

    /// Records the events, unless the write has certainly changed nothing.
    pub(crate) fn finish(mut self, result: Result<&Reply, &ProposeError>) {
        match result {
            Ok(Ok(applied)) if applied.changed => {
                take(&mut self.events).into_iter().for_each(|event| self.recorder.record(event, self.actor));
            }
            Err(ProposeError::Late | ProposeError::Unknown) => {}
            Ok(_) | Err(_) => self.events.clear(),
        }
    }
}

impl Drop for Expected<'_> {
    fn drop(&mut self) {
        for event in take(&mut self.events) {
            let text = format!("not confirmed: {}", event.text);
            self.recorder.record(WriteEvent { text, ..event }, self.actor);
        }
    }
}

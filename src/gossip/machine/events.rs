//! User events, and queries that every member answers.

use std::time::Instant;

use bytes::Bytes;

use super::{
    JournalEntry, Machine, PoolEvent, Query, TimerEvent, TooLarge, UserEvent, stream_requests::Purpose,
};
use crate::{
    identity::{Id, mix},
    recent_events::{EventStatus, hash},
    wire::{
        item::{ITEM_BYTES_MAX, Item},
        stream::{self, Request},
    },
};
use lictor_catalog::Text;

const QUERIES_MAX: usize = 64;
/// The saved clock is ahead of the current one by this much, so that it need not be saved for every event.
const CLOCK_MARGIN: u64 = 64;

impl Machine {
    /// Sends a user event to all members, including this one, and returns its Lamport time.
    pub fn fire(&mut self, name: Text, payload: Vec<u8>, now: Instant) -> Result<u64, TooLarge> {
        self.check_event_size(&name, &payload)?;
        let time = self.recent_events.next();
        self.on_event(time, &name, &payload);
        self.broadcast(&Item::Event { time, name, payload });
        self.schedule_push(now);
        self.finish(now);
        Ok(time)
    }

    /// Sends a query to all members, including this one. `id` is returned with each response.
    pub fn query(&mut self, id: u64, name: Text, payload: Vec<u8>, now: Instant) -> Result<(), TooLarge> {
        self.check_event_size(&name, &payload)?;
        if self.queries.len() >= QUERIES_MAX {
            return Err(TooLarge::Queries(QUERIES_MAX));
        }
        let me = self.me();
        let time = self.recent_events.next();
        let number = mix(me.key ^ mix(time ^ mix(me.generation)));
        self.queries.insert(number, id);
        self.timers.schedule(
            now + self.settings.timing.query_timeout(self.table.size()),
            TimerEvent::QueryTimeout(number),
        );
        self.on_query(time, number, me, &name, &payload);
        self.broadcast(&Item::Query { time, id: number, origin: me, name, payload });
        self.schedule_push(now);
        self.finish(now);
        Ok(())
    }

    /// Sends this node's response to a query.
    pub fn respond(&mut self, query: &Query, payload: Vec<u8>, now: Instant) {
        let from = self.settings.name.clone();
        if query.origin == self.me() {
            self.on_query_response(query.id, from, payload);
        } else {
            let request = Request::Answer { query: query.id, from, payload };
            let deadline = self.settings.timing.query_timeout(self.table.size());
            self.send_request(
                query.origin.address,
                Purpose::QueryResponse,
                stream::encode(&request),
                deadline,
                now,
            );
        }
        self.finish(now);
    }

    pub(super) fn on_query_response(&mut self, query: u64, from: Text, payload: Vec<u8>) {
        if let Some(id) = self.queries.get(&query) {
            let id = *id;
            self.emit(PoolEvent::Response { id, from, payload });
        }
    }

    pub(super) fn finish_query(&mut self, number: u64) {
        if let Some(id) = self.queries.remove(&number) {
            self.emit(PoolEvent::QueryFinished { id });
        }
    }

    pub(super) fn on_event(&mut self, time: u64, name: &Text, payload: &[u8]) -> bool {
        let new = self.is_new_event(time, hash(name, payload));
        if new {
            let payload = Bytes::copy_from_slice(payload);
            self.emit(PoolEvent::UserEvent(UserEvent { name: name.clone(), payload, time }));
            self.save_clock();
        }
        new
    }

    pub(super) fn on_query(&mut self, time: u64, id: u64, origin: Id, name: &Text, payload: &[u8]) -> bool {
        let new = self.is_new_event(time, id);
        if new {
            let payload = Bytes::copy_from_slice(payload);
            self.emit(PoolEvent::Query(Query { name: name.clone(), payload, id, origin }));
            self.save_clock();
        }
        new
    }

    /// Returns whether an event or query is received for the first time.
    fn is_new_event(&mut self, time: u64, hash: u64) -> bool {
        let status = self.recent_events.insert(time, hash);
        self.counters.over_limit.add((status == EventStatus::TooMany).into());
        status == EventStatus::New
    }

    /// Advances the Lamport clock to that of another member.
    pub(super) fn witness(&mut self, clock: u64) {
        self.recent_events.witness(clock);
        self.save_clock();
    }

    fn save_clock(&mut self) {
        if self.recent_events.clock() > self.saved_clock {
            self.saved_clock = self.recent_events.clock() + CLOCK_MARGIN;
            self.emit(PoolEvent::Save(JournalEntry::Clock(self.saved_clock)));
        }
    }

    fn check_event_size(&self, name: &Text, payload: &[u8]) -> Result<(), TooLarge> {
        let bytes = name.len() + payload.len();
        // An event must fit into one packet, even if the settings allow more.
        let max = self.settings.event_bytes_max.min(ITEM_BYTES_MAX - 64);
        if bytes > max { Err(TooLarge::Event(max)) } else { Ok(()) }
    }
}

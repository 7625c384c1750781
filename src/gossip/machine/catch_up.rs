//! Lets a node learn a large pool: it requests one table at a time, and verifies the rows in slices, between which it answers probes.
//!
//! A row that waits is not in the table, so it is neither published nor sent to other members.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use rand::RngExt;

use super::{
    Machine, RequestId, TimerEvent, join_leave::Stage, stream_requests::Purpose, sync::PARTIAL_ROWS,
};
use crate::{
    member::is_server,
    settings::Kind,
    wire::stream::{Row, State},
};
use lictor_catalog::HealthReport;

#[derive(Default)]
pub(super) struct CatchUp {
    /// The last request for all rows that differ, and the time at which it was sent.
    pub request: Option<(RequestId, Instant)>,
    /// Whether this node must request rows again, because it has received only some.
    pub lacks_rows: bool,
    /// Number of members that rows have added since `request`.
    pub added: usize,
    unverified: VecDeque<Row>,
}

/// Number of records that are verified without a pause. They take about 10 ms.
const SLICE_ROWS: usize = 32;
/// Time from the start of a slice to the next one. Any time lets the driver read its sockets in between.
const SLICE_INTERVAL: Duration = Duration::from_millis(1);
/// Time for which a request without a reply keeps this node from requesting another table.
const TABLE_WAIT: Duration = Duration::from_secs(2);

impl Machine {
    pub(super) fn has_unverified_rows(&self) -> bool {
        !self.catch_up.unverified.is_empty()
    }

    /// Returns whether this node is receiving or verifying rows. Further requests then ask only for a short reply.
    pub(super) fn awaits_rows(&self, now: Instant) -> bool {
        let is_pending =
            |(id, sent): (RequestId, Instant)| self.requests.contains_key(&id) && now < sent + TABLE_WAIT;
        self.settings.kind == Kind::Lan
            && (self.has_unverified_rows() || self.catch_up.request.is_some_and(is_pending))
    }

    /// Returns whether the awaited rows are those of a large pool. Other members must not send them again.
    pub(super) fn is_catching_up(&self, now: Instant) -> bool {
        self.awaits_rows(now)
            && (self.has_unverified_rows() || self.catch_up.lacks_rows || self.misses_large_pool())
    }

    /// Returns whether the previous run had many members, most of which are not in the table.
    pub(super) fn misses_large_pool(&self) -> bool {
        self.local.contacts.missing_count() > self.table.len().max(PARTIAL_ROWS)
    }

    /// Requests the rows that the last replies have left out. Call it every second.
    pub(super) fn request_remaining_rows(&mut self, now: Instant) {
        // After many new members there may be more, because the pool is growing, or its table needs several replies.
        let has_grown = self.table.len() > PARTIAL_ROWS && self.catch_up.added * 50 > self.table.len();
        if !(self.catch_up.lacks_rows || has_grown)
            || self.awaits_rows(now)
            || self.local.stage != Stage::Running
        {
            return;
        }
        // The servers come last, because all hosts may be starting.
        let me = self.me().key;
        let address = self
            .table
            .clients_from(self.random.random())
            .chain(self.table.listed_servers())
            .find(|entry| entry.state == State::Alive && entry.id.key != me)
            .map(|entry| entry.address());
        if let Some(address) = address
            && self.congestion.start_comparison(self.table.len(), now)
        {
            self.catch_up.lacks_rows = !self.request_sync(address, Purpose::Sync, now);
        }
    }

    /// Moves the new records beyond the first slice from `rows` to the queue, and returns their number. The queue has space for
    /// a full table with its tombstones. Further rows are dropped, and a later comparison brings them again.
    pub(super) fn defer_rows(&mut self, rows: &mut Vec<Row>, now: Instant) -> usize {
        // Between datacenters, a row is judged together with the others of its reply.
        if !self.is_controlled()
            || self.settings.kind == Kind::Wan
            || rows.iter().filter(|row| self.has_new_record(row)).count() <= SLICE_ROWS
        {
            return 0;
        }
        let mut new_rows = Vec::from_iter(rows.extract_if(.., |row| self.has_new_record(row)));
        new_rows.sort_by_cached_key(rank);
        rows.extend(new_rows.drain(..SLICE_ROWS));

        if !self.has_unverified_rows() {
            self.timers.schedule(now + SLICE_INTERVAL, TimerEvent::VerifyRows);
        }
        let count = new_rows.len();
        let space =
            self.settings.members_max.saturating_mul(2).saturating_sub(self.catch_up.unverified.len());
        self.counters.over_limit.add(count.saturating_sub(space) as u64);
        self.catch_up.unverified.extend(new_rows.into_iter().take(space));
        count
    }

    /// Verifies and stores the next slice of the queue.
    pub(super) fn verify_rows(&mut self, now: Instant) {
        let count = self.catch_up.unverified.len().min(SLICE_ROWS);
        let rows = self.catch_up.unverified.drain(..count).collect();
        let size = self.table.len();
        let new = self.apply_rows(rows, 0, now);
        self.catch_up.added += self.table.len().saturating_sub(size);
        self.counters.synced_rows.add(new as u64);
        if self.has_unverified_rows() {
            self.timers.schedule(now + SLICE_INTERVAL, TimerEvent::VerifyRows);
        } else {
            self.catch_up.unverified.shrink_to_fit();
        }
    }

    fn has_new_record(&self, row: &Row) -> bool {
        row.id.key != self.me().key
            && row.record.as_ref().is_some_and(|record| !self.has_record(&row.id, record.version))
    }
}

/// Returns the place of a row in the order of verification: servers, then the members that change DNS responses during an
/// outage, then the others.
fn rank(row: &Row) -> u8 {
    match &row.record {
        _ if row.state == State::Pruned => 4,
        Some(record) if is_server(&record.tags) => u8::from(!row.state.is_present()),
        Some(record) if row.state == State::Failed || record.tags.contains_key(HealthReport::TAG) => 2,
        _ => 3,
    }
}

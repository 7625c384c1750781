//! Exchange of many members at once, over streams. A new member receives the whole table. Other members
//! compare digests of their tables, and exchange what differs.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use foca::Member;
use rand::{
    RngExt,
    seq::{IteratorRandom, SliceRandom},
};

use super::{Machine, join_leave::Stage, stream_requests::Purpose};
use crate::{
    identity::Id,
    member_table::{Entry, bucket},
    wire::{
        item::{Item, are_of_tombstone},
        packet::{Body, Packet},
        stream::{self, Reply, Request, Row, State},
    },
};

/// Maximum number of comparisons at the same time.
const SYNCS_MAX: usize = 8;
/// Maximum number of members per second that get the whole table when they join. Further ones get only some
/// rows, and the rest when they compare tables.
const FULL_JOINS_PER_SEC_MAX: usize = 20;
/// Maximum number of rows per second in these tables, so that a large pool does not keep its servers busy. One table is always sent.
const JOIN_ROWS_PER_SEC_MAX: usize = 10_000;
/// Number of member rows that a joining member gets if it does not get the whole table.
pub(super) const PARTIAL_ROWS: usize = 256;
/// Number of rows besides the servers in a short reply. The receiver can ask one of these members for the table.
const SHORT_ROWS: usize = 16;
/// Size from which a reply gets no further bucket.
const PAGE_BYTES: usize = 16 << 20;
/// Rows received in a comparison are forwarded if there are fewer than this. Otherwise, all members are
/// probably comparing already.
const FORWARDED_ROWS_MAX: usize = 64;
/// Maximum number of rows in one request, because the receiver limits its size.
const PUSH_ROWS_MAX: usize = 3072;
/// Maximum number of members that get a down notice within a second.
const DOWN_NOTICES_MAX: usize = 4096;
/// Maximum number of members that wait to be verified.
const VERIFICATIONS_MAX: usize = 64;
/// Delay before a member that was reported as failed is probed.
const VERIFY_DELAY: Duration = Duration::from_secs(1);
/// Minimum interval between comparisons.
const COMPARISON_INTERVAL_MIN: Duration = Duration::from_secs(1);

impl Machine {
    /// Returns the reply to a member that joins or compares tables.
    pub(super) fn sync_reply(&mut self, sender: &Row, join: bool, sums: &[u8], now: Instant) -> Reply {
        let at = self.age(now);
        let clock = self.recent_events.clock();
        let second = at / 1000;
        if self.joins_this_second.0 != second {
            self.joins_this_second = (second, 0);
        }
        let is_catching_up = self.is_catching_up(now);
        let is_short = sums.len() % 4 == 1 || is_catching_up;
        self.joins_this_second.1 += u32::from(join && !is_short);
        let joins_max = (JOIN_ROWS_PER_SEC_MAX / self.table.len().max(1)).clamp(1, FULL_JOINS_PER_SEC_MAX);
        let is_busy = join && self.joins_this_second.1 as usize > joins_max;
        let is_partial = (is_short || is_busy) && self.table.len() > PARTIAL_ROWS;
        let (buckets, mut rows) = match is_partial {
            true => {
                (Vec::new(), self.servers_and_sample(if is_short { SHORT_ROWS } else { PARTIAL_ROWS }, at))
            }
            false => self.differing_rows(sums, at),
        };
        rows.retain(|row| row.id.key != sender.id.key);
        let me = self.me().key;
        if !rows.iter().any(|row| row.id.key == me) {
            rows.extend(self.table.get(me).map(|entry| entry.row(at)));
        }
        if let Some(known) =
            self.table.get(sender.id.key).filter(|it| it.id.generation >= sender.id.generation)
        {
            // The sender also gets its own row if this node has a newer one, so that it can correct it.
            rows.push(known.row(at));
        }
        // After a whole reply, the sender pushes all rows that this node lacks.
        Reply::Rows { clock, whole: !is_partial && !is_catching_up, buckets, rows }
    }

    /// Returns the rows of the servers, and of `count` other members that are present.
    fn servers_and_sample(&mut self, count: usize, at: i64) -> Vec<Row> {
        let servers = self.table.listed_servers().sample(&mut self.random, PARTIAL_ROWS);
        let others = self.table.clients_from(self.random.random()).take(count);
        servers.into_iter().chain(others).map(|entry| entry.row(at)).collect()
    }

    /// Returns as many of the buckets that differ as fit into a reply, and their rows. The servers are never left out.
    fn differing_rows(&mut self, sums: &[u8], at: i64) -> (Vec<u8>, Vec<Row>) {
        let mut buckets = self.table.differing(sums);
        if self.table.len() > PARTIAL_ROWS {
            // Buckets that keep changing must not displace the same others in each reply.
            buckets.shuffle(&mut self.random);
        }
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut left_out = Vec::new();
        for index in &buckets {
            if bytes >= PAGE_BYTES {
                left_out.push(*index);
                continue;
            }
            let bucket_rows = self.table.bucket(*index).map(|entry| entry.row(at));
            rows.extend(bucket_rows.inspect(|row| bytes += row.bytes_max()));
        }
        if !left_out.is_empty() {
            buckets.truncate(buckets.len() - left_out.len());
            let servers = self.servers_and_sample(0, at).into_iter();
            rows.extend(servers.filter(|row| left_out.contains(&(bucket(row.id.key) as u8))));
        }
        (buckets, rows)
    }

    /// Processes the rows of another member, and sends it those that it does not have.
    pub(super) fn on_sync_reply(
        &mut self,
        from: SocketAddr,
        clock: u64,
        whole: bool,
        buckets: &[u8],
        rows: Vec<Row>,
        now: Instant,
    ) {
        // An impostor at the address of a failed member must not learn the members.
        if self.is_from_impostor(from, &rows, now) {
            return;
        }
        self.witness(clock);
        self.set_admitted(true);
        let at = self.age(now);
        let push = if whole { self.rows_missing_at_peer(buckets, &rows, at) } else { Vec::new() };
        self.catch_up.lacks_rows |= !whole;
        self.merge_rows(rows, whole, now);
        for rows in push.chunks(PUSH_ROWS_MAX) {
            self.push_rows(from, rows.to_vec(), now);
        }
    }

    /// Returns whether the agent at `from` has sent these rows without a proof for its own one. Rows of former members with
    /// that address do not count.
    pub(super) fn is_from_impostor(&mut self, from: SocketAddr, rows: &[Row], now: Instant) -> bool {
        let there = rows.iter().filter(|row| row.id.address == from && row.state.is_present());
        there.max_by_key(|row| row.id.generation).is_some_and(|row| self.detect_impostor(row, now))
    }

    /// Sends at most `PUSH_ROWS_MAX` rows to another member.
    pub(super) fn push_rows(&mut self, to: SocketAddr, rows: Vec<Row>, now: Instant) {
        let request = Request::Push { clock: self.recent_events.clock(), rows };
        let deadline = self.settings.timing.stream_timeout;
        self.send_request(to, Purpose::Push, stream::encode(&request), deadline, now);
    }

    /// Returns this node's rows in `buckets` that are missing from `rows` or newer.
    fn rows_missing_at_peer(&self, buckets: &[u8], rows: &[Row], at: i64) -> Vec<Row> {
        let theirs: std::collections::BTreeMap<u64, &Row> =
            rows.iter().map(|row| (row.id.key, row)).collect();
        let version = |row: &Row| row.record.as_ref().map_or(0, |record| record.version);
        let known = |row: &Row| {
            theirs.get(&row.id.key).is_some_and(|it| {
                it.id.generation > row.id.generation
                    || (it.id == row.id && it.state == row.state && version(it) >= version(row))
            })
        };
        let mine = buckets.iter().flat_map(|bucket| self.table.bucket(*bucket)).map(|entry| entry.row(at));
        mine.filter(|row| row.id.key != self.me().key && !known(row)).collect()
    }

    /// Processes rows from a comparison. The more of them are new, the sooner the next comparison follows.
    pub(super) fn merge_rows(&mut self, mut rows: Vec<Row>, is_whole: bool, now: Instant) {
        self.counters.syncs.add(1);
        let size = self.table.len();
        self.shrink_rows(&mut rows);
        let deferred = self.defer_rows(&mut rows, now);
        // A part of a large table is no news for other members.
        let forwarded_max = if is_whole && deferred == 0 { FORWARDED_ROWS_MAX } else { 0 };
        let applied = self.apply_rows(rows, forwarded_max, now);
        self.counters.synced_rows.add(applied as u64);
        self.catch_up.added += self.table.len().saturating_sub(size);
        // If the first slice had no valid row, the others probably have none either.
        let new = if applied > 0 { applied + deferred } else { 0 };
        let longest = self.settings.timing.sync_interval;
        self.comparison_interval = match new {
            0 if !is_whole => self.comparison_interval,
            0 => self.comparison_interval * 2,
            _ if new * 50 > size => COMPARISON_INTERVAL_MIN,
            _ => self.comparison_interval / 2,
        }
        .clamp(COMPARISON_INTERVAL_MIN.min(longest), longest);
        if new * 50 > size {
            self.send_digest_soon(now);
        }
    }

    /// Stores the rows that are new, and returns their number. They are forwarded if that is below `forwarded_max`.
    pub(super) fn apply_rows(&mut self, rows: Vec<Row>, forwarded_max: usize, now: Instant) -> usize {
        let at = self.age(now);
        let mut updates = Vec::new();
        let mut new_rows = Vec::new();
        for row in &rows {
            if row.id.key == self.me().key {
                self.on_own_row(row, now);
            } else if let Some(update) = self.evaluate_row(row, &rows, now) {
                updates.extend(update);
                new_rows.push(row.clone());
            }
        }
        let new = new_rows.len();
        let forward = new < forwarded_max;
        if !updates.is_empty() {
            self.run_foca(now, |foca, out| foca.apply_many(updates.into_iter(), forward, out));
        }
        for row in new_rows {
            self.store_row(row, forward, at, now);
        }
        new
    }

    /// Decides whether a row is new. Returns `None` if it is not, otherwise the update that foca needs, if
    /// any.
    fn evaluate_row(&mut self, row: &Row, batch: &[Row], now: Instant) -> Option<Option<Member<Id>>> {
        let version = row.record.as_ref().map_or(0, |record| record.version);
        let foca = match row.state {
            State::Alive | State::Leaving => Member::alive(row.id),
            _ => Member::down(row.id),
        };
        if let Some(record) = &row.record
            && (!record.fits()
                || self.is_rejected(&row.id, record, row.state, batch)
                || self.is_unproved(row))
        {
            self.counters.rejected_members.add(1);
            return None;
        }
        let Some(known) = self.table.get(row.id.key) else {
            // This node has already forgotten the member, and the sender soon will.
            let forgotten = !row.state.is_present() && self.is_nearly_expired(row);
            if forgotten || !self.has_space_for(row) {
                return None;
            }
            return Some((row.state != State::Pruned).then_some(foca));
        };
        let newer = version > known.record.as_ref().map_or(0, |record| record.version);
        if row.id.generation != known.id.generation || row.id.address != known.id.address {
            let wins = foca::Identity::win_addr_conflict(&row.id, &known.id);
            return if wins { Some(Some(foca)) } else { None };
        }
        let (own, theirs) = (known.state, row.state);
        match (own, theirs) {
            (State::Failed, State::Alive | State::Leaving) => {
                // The member is alive, and will announce it itself with a new identity.
                self.send_down_notice(row.id, now);
                newer.then_some(None)
            }
            (State::Alive | State::Leaving, State::Failed) => {
                // The report is checked first. Otherwise, after a partition, one half would declare the other
                // half failed.
                self.verify_soon(row.id, now);
                newer.then_some(None)
            }
            _ if theirs > own => Some((!theirs.is_present() && own.is_present()).then_some(foca)),
            _ => newer.then_some(None),
        }
    }

    /// Stores a row, after foca has processed its update.
    fn store_row(&mut self, row: Row, forward: bool, at: i64, now: Instant) {
        let Row { id, state, age_secs, record } = row;
        let known = self.table.get(id.key).cloned();
        // foca may have received a newer identity in the meantime.
        if known.as_ref().is_some_and(|it| it.id.generation > id.generation) {
            return;
        }
        let same = known.as_ref().filter(|it| it.id == id);
        let keeps_state =
            same.is_some_and(|it| it.state >= state || (state == State::Failed && it.state.is_present()));
        let since = at - i64::from(age_secs) * 1000;
        let mut entry = match (&known, keeps_state) {
            (Some(known), true) => known.clone(),
            (known, _) => {
                Entry { id, state, since, record: known.as_ref().and_then(|known| known.record.clone()) }
            }
        };
        // A member that returns needs a whole record.
        entry.record.take_if(|stored| entry.state != State::Pruned && are_of_tombstone(&stored.tags));
        let version = entry.record.as_ref().map_or(0, |record| record.version);
        let record = record.filter(|record| record.version > version);
        if let Some(record) = record {
            if forward && !are_of_tombstone(&record.tags) {
                self.broadcast(&Item::Record { id, record: record.clone() });
                self.schedule_push(now);
            }
            entry.record = Some(self.stored(record));
        }
        if forward && known.is_none_or(|known| known.state != entry.state) {
            let (key, generation) = (id.key, id.generation);
            match entry.state {
                State::Leaving | State::Left => self.broadcast(&Item::Leave { key, generation }),
                State::Pruned => self.broadcast(&Item::Force { key, generation, prune: true }),
                State::Alive | State::Failed => {}
            }
        }
        self.update_member(entry, now);
    }

    /// Sends a digest of this node's table to a random member.
    pub(super) fn send_digest(&mut self, now: Instant) {
        if now < self.local.next_comparison {
            // An earlier comparison has replaced this timer.
            return;
        }
        let me = self.me();
        let peer =
            self.table.random_entry(&mut self.random, |it| it.state == State::Alive && it.id.key != me.key);
        let may_compare = self.local.stage == Stage::Running && !self.is_catching_up(now);
        if let Some(peer) = peer.map(|entry| entry.id).filter(|_| may_compare) {
            let packet = Packet::new(&peer, Body::Digest { from: me, digest: self.table.digest() });
            self.send(&peer, &packet);
        }
        // The interval grows until new information arrives. In a large pool it grows more slowly, because a member that has
        // just compared its table ignores the digest.
        let every = self.comparison_interval;
        let growth = if self.table.len() > PARTIAL_ROWS { every / 4 } else { every };
        self.comparison_interval = (every + growth).min(self.settings.timing.sync_interval);
        self.local.next_comparison = now + every;
        self.timers.schedule(now + every, super::TimerEvent::SendDigest);
    }

    fn send_digest_soon(&mut self, now: Instant) {
        let soon = now + COMPARISON_INTERVAL_MIN;
        if self.local.next_comparison > soon + COMPARISON_INTERVAL_MIN {
            self.local.next_comparison = soon;
            self.timers.schedule(soon, super::TimerEvent::SendDigest);
        }
    }

    pub(super) fn on_digest(&mut self, from: Id, digest: u64, now: Instant) {
        let known = self.table.get(from.key).is_some_and(|entry| entry.id == from);
        if digest != self.table.digest() && known {
            self.compare_if_allowed(from.address, now);
        }
    }

    /// Starts a comparison with a member, unless too many are running, or the last one is too recent.
    pub(super) fn compare_if_allowed(&mut self, member: SocketAddr, now: Instant) {
        if self.can_sync() && self.congestion.start_comparison(self.table.len(), now) {
            self.request_sync(member, Purpose::Sync, now);
        }
    }

    pub(super) fn can_sync(&self) -> bool {
        self.requests.values().filter(|request| request.purpose == Purpose::Sync).count() < SYNCS_MAX
    }

    /// Asks a member for its record, if none has arrived. Until then, the member is not in the list of
    /// members.
    pub(super) fn request_record(&mut self, key: u64, now: Instant) {
        let Some(entry) = self.table.get(key).filter(|it| it.record.is_none() && it.state.is_present())
        else {
            return;
        };
        let address = entry.id.address;
        if self.local.stage == Stage::Running {
            self.compare_if_allowed(address, now);
        }
        self.timers.schedule(now + self.settings.timing.sync_interval, super::TimerEvent::RequestRecord(key));
    }

    /// Informs a member that it is marked as failed here, so that it returns with a new identity.
    pub(super) fn send_down_notice(&mut self, id: Id, now: Instant) {
        let Some(known) = self.table.get(id.key) else { return };
        let generation = known.id.generation;
        let at = self.age(now);
        if self.down_notices.get(&id.key).is_some_and(|last| at - last < 1000)
            || self.down_notices.len() >= DOWN_NOTICES_MAX
        {
            return;
        }
        self.down_notices.insert(id.key, at);
        let packet = Packet::to_any(Body::Down { from: self.me(), key: id.key, generation });
        self.send(&id, &packet);
    }

    pub(super) fn verify_soon(&mut self, id: Id, now: Instant) {
        if self.to_verify.len() < VERIFICATIONS_MAX && !self.to_verify.iter().any(|(known, _)| *known == id) {
            self.to_verify.push_back((id, now + VERIFY_DELAY));
        }
    }

    pub(super) fn verify_members(&mut self, now: Instant) {
        while self.to_verify.front().is_some_and(|(_, at)| *at <= now) {
            let Some((id, _)) = self.to_verify.pop_front() else { return };
            if self.table.get(id.key).is_some_and(|entry| entry.id == id && entry.state.is_present()) {
                self.verify(id, now);
            }
        }
    }

    /// Pings a member that is probably gone: another member has declared it failed, or an agent asks for its name or
    /// node ID. If it does not respond, it has only a short time to refute the suspicion.
    pub(super) fn verify(&mut self, id: Id, now: Instant) {
        let purpose = Purpose::Verify { of: id };
        if id != self.me() && !self.requests.values().any(|request| request.purpose == purpose) {
            self.ping_by_request(id, purpose, now);
        }
    }
}

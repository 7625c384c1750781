//! Contacts the members of the previous run until each of them is in the table again. Finding some of them is not
//! enough, because the others may form a pool of their own that does not know this node's address.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{RngExt, seq::IteratorRandom};

use super::{Machine, PoolEvent, TimerEvent, join_leave::Stage, stream_requests::Purpose};
use crate::{
    identity::key,
    member_table::Entry,
    settings::{JournalEntry, Settings},
};
use lictor_catalog::Text;

/// Addresses through which this node can find the pool again.
pub(super) struct Contacts {
    /// Members of the previous run that are not in the table, by key.
    missing: BTreeMap<u64, (Text, SocketAddr)>,
    /// Addresses through which this node has joined. They are contacted while it is alone.
    seeds: BTreeSet<SocketAddr>,
}

/// Maximum number of addresses in [`Contacts::seeds`]. Further ones are not stored.
const SEEDS_MAX: usize = 64;
/// Number of seeds that are contacted in one round.
const SEEDS_PER_ROUND: usize = 3;
/// Number of requests that a missing member gets in one round from all members together.
const REQUESTS_PER_MISSING: f64 = 2.0;

impl Contacts {
    pub fn new(settings: &Settings) -> Contacts {
        let peers = settings.saved_state.peers.iter();
        let missing = peers.map(|(name, address)| (key(name), (name.clone(), *address))).collect();
        Contacts { missing, seeds: BTreeSet::new() }
    }

    pub fn missing_count(&self) -> usize {
        self.missing.len()
    }

    pub fn add_seed(&mut self, address: SocketAddr) {
        if self.seeds.len() < SEEDS_MAX {
            self.seeds.insert(address);
        }
    }
}

impl Machine {
    /// Runs one round of requests to missing members.
    pub(super) fn rejoin(&mut self, now: Instant) {
        let uptime = now.saturating_duration_since(self.started);
        let (interval, requests_max) = round(uptime);
        self.local.known_datacenters.set_uptime(uptime);
        self.timers.schedule(now + interval, TimerEvent::Rejoin);
        if self.local.stage != Stage::Running || self.check_datacenter().is_err() {
            return;
        }
        self.ask_for_admission(now);
        if self.has_unverified_rows() {
            // The missing members are probably among these rows.
            return;
        }
        // A member that is known to be alive gets the request for the table, if there is one.
        self.request_remaining_rows(now);
        // One reply is enough to find a large pool again.
        let requests_max = if uptime < interval && self.misses_large_pool() { 1 } else { requests_max };
        let is_alone = self.foca.num_members() == 0;
        self.update_missing(is_alone, now);
        let Contacts { missing, seeds } = &self.local.contacts;
        let mut addresses = BTreeSet::new();
        if !missing.is_empty() {
            let share = REQUESTS_PER_MISSING * missing.len() as f64 / self.table.present().max(1) as f64;
            let count = ((share + self.random.random::<f64>()) as usize).min(requests_max);
            addresses.extend(missing.values().map(|(_, address)| *address).sample(&mut self.random, count));
        }
        if is_alone {
            addresses.extend(seeds.iter().copied().sample(&mut self.random, SEEDS_PER_ROUND));
        }
        for address in addresses {
            self.request_sync(address, Purpose::Join { caller: None }, now);
        }
    }

    /// Removes the missing members that were found, and forgets those that cannot be found any more.
    fn update_missing(&mut self, is_alone: bool, now: Instant) {
        let (table, missing) = (&self.table, &mut self.local.contacts.missing);
        missing.retain(|key, _| {
            *key == self.foca.identity().key || table.get(*key).is_none_or(|it| it.record.is_none())
        });
        if missing.is_empty() {
            return;
        }
        let is_expired = !is_alone && now >= self.started + self.settings.timing.reconnect_timeout;
        let present = table.entries().filter(|it| it.state.is_present() && it.record.is_some());
        let in_use: BTreeSet<SocketAddr> = present.map(Entry::address).collect();
        let gone = missing.iter().filter(|(_, (_, address))| is_expired || in_use.contains(address));
        for key in gone.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.forget_missing(key);
        }
    }

    /// Stops contacting a member of the previous run. Returns whether it was missing.
    pub(super) fn forget_missing(&mut self, key: u64) -> bool {
        let Some((name, _)) = self.local.contacts.missing.remove(&key) else { return false };
        self.emit(PoolEvent::Save(JournalEntry::Gone { name }));
        true
    }
}

/// Returns the time until the next round, and the maximum number of missing members to contact in this one.
fn round(uptime: Duration) -> (Duration, usize) {
    match uptime.as_secs() {
        // Other members may be starting, too.
        ..10 => (Duration::from_secs(1), 3),
        // Each attempt contacts many saved members, because most of them may be dead.
        10..300 => (Duration::from_secs(5), 16),
        _ => (Duration::from_secs(5), 3),
    }
}

//! Registrations that the servers refuse, because the token of the write lacks a right. Each write is repeated, at
//! first after two seconds and later once a minute.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::write_token::TokenOrigin;
use lictor_catalog::{Key, Text};
use lictor_io::backoff::Backoff;

/// What one command of this agent writes or removes. IDs are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    /// The record of the node.
    Node,
    /// A service, possibly with checks.
    Service(Key),
    Check(Key),
}

/// A write that was refused, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// ID of the service; empty for the node and its checks.
    pub service: Text,
    /// ID of the check; empty for a service and for the node.
    pub check: Text,
    pub is_removal: bool,
    pub token: TokenOrigin,
    /// The missing right, as the server described it.
    pub error: String,
}

/// All refused writes that are still needed.
#[derive(Clone, Debug, Default)]
pub struct Refusals {
    pending: BTreeMap<Item, Pending>,
    /// Times of the latest log messages, by the ID of the service.
    logged: BTreeMap<Text, Instant>,
}

#[derive(Clone, Debug)]
struct Pending {
    refusal: Refusal,
    /// Number of refusals after the first one.
    retries: u32,
    /// Time of the next attempt.
    due: Instant,
}

/// Pauses between the attempts of a write.
const RETRY: Backoff = Backoff::doubling(Duration::from_secs(2), Duration::from_secs(60));
/// Minimum time between two log messages about a service.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of writes that are repeated together. Clients that register something may wait for them.
const REPEATED_MAX: usize = 16;

impl Refusal {
    /// Describes what was refused, such as `check c1 of service web`.
    pub fn subject(&self) -> String {
        let of_service =
            if self.service.is_empty() { String::new() } else { format!("service {}", self.service) };
        let subject = match (&*self.check, &*of_service) {
            ("", "") => "node".into(),
            ("", _) => of_service,
            (check, "") => format!("check {check}"),
            (check, _) => format!("check {check} of {of_service}"),
        };
        if self.is_removal { format!("removal of {subject}") } else { subject }
    }
}

impl Refusals {
    /// Records that a write was refused. Returns whether to log it.
    pub fn add(&mut self, item: Item, refusal: Refusal, now: Instant) -> bool {
        let retries = self.pending.get(&item).map_or(0, |pending| pending.retries.saturating_add(1));
        self.logged.retain(|_, logged| now.saturating_duration_since(*logged) < LOG_INTERVAL);
        let is_logged = !self.logged.contains_key(&refusal.service);
        if is_logged {
            self.logged.insert(refusal.service.clone(), now);
        }
        self.pending.insert(item, Pending { refusal, retries, due: now + RETRY.pause(retries) });
        is_logged
    }

    /// Removes the record of a refused write, because the write has succeeded, is not needed any more, or must be tried
    /// at once. Returns whether there was a record.
    pub fn remove(&mut self, item: &Item) -> bool {
        self.pending.remove(item).is_some()
    }

    /// Makes all writes due, because their tokens may have changed.
    pub fn repeat_all(&mut self, now: Instant) {
        self.pending.values_mut().for_each(|pending| pending.due = now);
    }

    /// Makes a write due, if it was refused.
    pub fn repeat(&mut self, item: &Item, now: Instant) {
        self.pending.get_mut(item).into_iter().for_each(|pending| pending.due = now);
    }

    /// Returns writes that are due, and sets the time of their next attempt.
    pub fn take_due(&mut self, now: Instant) -> BTreeSet<Item> {
        let due = self.pending.iter_mut().filter(|(_, pending)| pending.due <= now).take(REPEATED_MAX);
        let taken = due.map(|(item, pending)| {
            pending.due = now + RETRY.pause(pending.retries);
            item.clone()
        });
        taken.collect()
    }

    /// Returns the number of writes that are due at this time.
    pub fn count_due(&self, time: Instant) -> usize {
        self.pending.values().filter(|pending| pending.due <= time).count()
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.pending.values().map(|pending| pending.due).min()
    }

    pub fn contains(&self, item: &Item) -> bool {
        self.pending.contains_key(item)
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Refusal> {
        self.pending.values().map(|pending| &pending.refusal)
    }
}

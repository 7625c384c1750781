//! The feeds of an agent, and the limits for their number and size. No token can keep others out.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use ahash::AHashMap;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::Instant};
use uuid::Uuid;

use super::{Kind, MeshError, Subject, Value, feed::Feed};
use lictor_catalog::{Secret, config_entry::FREE_BYTES, msgpack};

/// Identifies a feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FeedKey {
    pub subject: Subject,
    /// Digest of the token's secret. `None` if no token is needed.
    pub token: Option<Uuid>,
}

/// A feed that requests and its task share.
pub(super) type SharedFeed = Arc<watch::Sender<Feed>>;

#[derive(Default)]
pub(super) struct Table {
    slots: AHashMap<FeedKey, Slot>,
    total: Usage,
    /// The usage of each [`Slot::owner`].
    owners: AHashMap<Option<Uuid>, Usage>,
}

struct Slot {
    feed: SharedFeed,
    /// Digest of the token that has opened the feed. `None` if no token is needed, or if it is not known.
    owner: Option<Uuid>,
    used_at: Instant,
    /// Whether a task keeps the feed current. A loaded feed has none until a request brings its token.
    has_task: bool,
    /// Whether a server has accepted the token. Other feeds never displace such a one.
    is_admitted: bool,
    /// See [`chain_bytes`].
    bytes: usize,
}

/// What some feeds count towards the limits.
#[derive(Default, PartialEq)]
struct Usage {
    /// Number of feeds that wait for their first response.
    new: usize,
    /// Number of admitted feeds of each kind.
    admitted: [usize; Kind::ALL.len()],
    bytes: usize,
}

/// Maximum number of feeds of each kind. A further one replaces one of the token that has the most, or it is rejected.
pub(super) const KIND_MAX: usize = 1024;
/// Maximum number of feeds of each kind on a server. It is higher, because proxies without an agent connect to it.
pub(super) const SERVER_KIND_MAX: usize = 16_384;
/// Maximum size of the chains that an agent follows for one token. Unused ones are replaced, and further ones rejected.
const OWNER_BYTES_MAX: usize = 64 << 20;
/// Maximum number of feeds of one token that wait for their first response. Further requests fail. All tokens together
/// may have twice as many.
const NEW_MAX: usize = 1024;
/// Time without a request after which any token may replace a feed. It is longer than a blocking query.
pub(super) const REPLACEABLE_AFTER: Duration = Duration::from_secs(15 * 60);
/// Time without a request after which a feed is removed.
pub(super) const UNUSED_MAX: Duration = Duration::from_secs(72 * 60 * 60);

impl FeedKey {
    pub fn new(subject: Subject, token: Option<&Secret>) -> FeedKey {
        FeedKey { subject, token: token.map(|token| short_digest(token.0.as_bytes())) }
    }
}

impl Table {
    /// Adds a feed from a file.
    pub fn load(&mut self, key: FeedKey, feed: Feed, now: Instant) {
        let bytes = feed.content().map_or(0, |content| chain_bytes(&content.value));
        let (feed, owner) = (Arc::new(watch::Sender::new(feed)), key.token);
        self.insert(key, Slot { feed, owner, used_at: now, has_task: false, is_admitted: true, bytes });
    }

    /// Returns the feed for a request, and whether the caller must start its task. `new` creates a missing feed.
    pub fn open(
        &mut self,
        (key, token): (&FeedKey, &Secret),
        now: Instant,
        new: impl FnOnce() -> Feed,
    ) -> Result<(SharedFeed, bool), MeshError> {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.used_at = now;
            return Ok((slot.feed.clone(), !std::mem::replace(&mut slot.has_task, true)));
        }
        let owner = key.token.or_else(|| key.subject.scope.map(|_| short_digest(token.0.as_bytes())));
        if self.total.new >= 2 * NEW_MAX || self.owners.get(&owner).is_some_and(|own| own.new >= NEW_MAX) {
            let text = format!("{NEW_MAX} requests about the mesh wait for a server; try again later");
            return Err(MeshError::Unavailable(text));
        }
        let feed = Arc::new(watch::Sender::new(new()));
        let slot =
            Slot { feed: feed.clone(), owner, used_at: now, has_task: true, is_admitted: false, bytes: 0 };
        self.insert(key.clone(), slot);
        Ok((feed, true))
    }

    /// Counts a feed that has got a value with these [`chain_bytes`] from a server. Removes other feeds for it if
    /// necessary, and returns them.
    ///
    /// # Errors
    /// If no feed gives way.
    pub fn admit(
        &mut self,
        key: &FeedKey,
        bytes: usize,
        kind_max: usize,
        now: Instant,
    ) -> Result<Vec<(FeedKey, SharedFeed)>, MeshError> {
        let Some(slot) = self.slots.get(key).filter(|slot| !slot.is_admitted || slot.bytes != bytes) else {
            return Ok(Vec::new());
        };
        let (kind, mut replaced) = (key.subject.kind, self.replaced_for_bytes(key, slot, bytes)?);
        let is_full = self.total.admitted[kind as usize] >= kind_max;
        if !slot.is_admitted && is_full && replaced.iter().all(|other| other.subject.kind != kind) {
            replaced.push(self.replaced_for_count(kind, slot.owner, now).ok_or_else(|| {
                MeshError::Unavailable(format!(
                    "this agent follows {kind_max} items of the kind {:?}, which is the limit, and all are in use",
                    kind.as_str()
                ))
            })?);
        }
        if let Some(slot) = self.take(key) {
            self.insert(key.clone(), Slot { is_admitted: true, bytes, ..slot });
        }
        Ok(replaced.into_iter().filter_map(|key| self.remove(&key).map(|feed| (key, feed))).collect())
    }

    pub fn get(&self, key: &FeedKey) -> Option<&SharedFeed> {
        self.slots.get(key).map(|slot| &slot.feed)
    }

    pub fn remove(&mut self, key: &FeedKey) -> Option<SharedFeed> {
        self.take(key).map(|slot| slot.feed)
    }

    /// Removes and returns the feeds that no request has used for [`UNUSED_MAX`]. Those with a reader count as used now.
    /// Of the replaceable feeds of each kind, only the newest [`KIND_MAX`] stay, also on a server.
    pub fn remove_unused(&mut self, now: Instant) -> Vec<(FeedKey, SharedFeed)> {
        self.slots.values_mut().filter(|slot| slot.has_readers()).for_each(|slot| slot.used_at = now);
        let ages = self.slots.iter().map(|(key, slot)| (now - slot.used_at, key));
        let mut replaceable: Vec<_> = ages.filter(|(age, _)| *age >= REPLACEABLE_AFTER).collect();
        replaceable.sort_unstable_by_key(|(age, _)| *age);
        let (mut counts, mut unused) = ([0; Kind::ALL.len()], Vec::new());
        for (age, key) in replaceable {
            counts[key.subject.kind as usize] += 1;
            if age >= UNUSED_MAX || counts[key.subject.kind as usize] > KIND_MAX {
                unused.push(key.clone());
            }
        }
        unused.into_iter().filter_map(|key| self.remove(&key).map(|feed| (key, feed))).collect()
    }

    /// Returns the feeds of a kind that a task keeps current.
    pub fn followed(&self, kind: Kind) -> impl Iterator<Item = (&Subject, &SharedFeed)> {
        let all = self.slots.iter().filter(move |(key, slot)| key.subject.kind == kind && slot.has_task);
        all.filter(|(_, slot)| slot.is_admitted).map(|(key, slot)| (&key.subject, &slot.feed))
    }

    /// Returns the unused feeds of the same owner that must be removed, so that a feed can have this size.
    fn replaced_for_bytes(
        &self,
        key: &FeedKey,
        slot: &Slot,
        bytes: usize,
    ) -> Result<Vec<FeedKey>, MeshError> {
        let mut sum = self.owners.get(&slot.owner).map_or(0, |own| own.bytes) - slot.bytes + bytes;
        if sum <= OWNER_BYTES_MAX || bytes <= slot.bytes {
            return Ok(Vec::new());
        }
        let own = self.slots.iter().filter(|(other, it)| it.owner == slot.owner && *other != key);
        let mut unused: Vec<_> = own.filter(|(_, it)| it.bytes > 0 && !it.has_readers()).collect();
        unused.sort_unstable_by_key(|(_, it)| it.used_at);
        let mut replaced = Vec::new();
        for (other, it) in unused {
            replaced.push(other.clone());
            sum -= it.bytes;
            if sum <= OWNER_BYTES_MAX {
                return Ok(replaced);
            }
        }
        Err(MeshError::Unavailable(format!(
            "the discovery chains that this agent follows for one token may have {OWNER_BYTES_MAX} bytes, and all are in use"
        )))
    }

    /// Returns the feed that gives way to a new one of `owner`. First comes one that was unused for long, then an unused
    /// one of the token that has the most, and then one that this token uses.
    fn replaced_for_count(&self, kind: Kind, owner: Option<Uuid>, now: Instant) -> Option<FeedKey> {
        let count_of = |owner| self.owners.get(&owner).map_or(0, |usage| usage.admitted[kind as usize]);
        // One request can use thousands of the other kinds. A running proxy must never miss a new intention.
        let (own, stays_if_used) =
            (count_of(owner), matches!(kind, Kind::Leaf | Kind::Intentions | Kind::Proxy));
        let others = self.slots.iter().filter(|(key, slot)| key.subject.kind == kind && slot.is_admitted);
        let ranked = others.filter_map(|(key, slot)| {
            let (is_unused, count) = (!slot.has_readers(), count_of(slot.owner));
            let is_old = is_unused && now - slot.used_at >= REPLACEABLE_AFTER;
            let gives_way =
                is_old || if is_unused { count >= own } else { count > own + 1 && !stays_if_used };
            gives_way.then_some(((is_old, is_unused, count, Reverse(slot.used_at)), key))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, key)| key.clone())
    }

    fn insert(&mut self, key: FeedKey, slot: Slot) {
        for usage in [&mut self.total, self.owners.entry(slot.owner).or_default()] {
            *usage.count_of(key.subject.kind, &slot) += 1;
            usage.bytes += slot.bytes;
        }
        self.slots.insert(key, slot);
    }

    fn take(&mut self, key: &FeedKey) -> Option<Slot> {
        let slot = self.slots.remove(key)?;
        let own = self.owners.entry(slot.owner).or_default();
        for usage in [&mut self.total, &mut *own] {
            *usage.count_of(key.subject.kind, &slot) -= 1;
            usage.bytes -= slot.bytes;
        }
        if *own == Usage::default() {
            self.owners.remove(&slot.owner);
        }
        Some(slot)
    }
}

impl Usage {
    fn count_of(&mut self, kind: Kind, slot: &Slot) -> &mut usize {
        if slot.is_admitted { &mut self.admitted[kind as usize] } else { &mut self.new }
    }
}

impl Slot {
    /// Returns whether a request or a stream reads the feed. Its task has one receiver.
    fn has_readers(&self) -> bool {
        self.feed.receiver_count() > 1
    }
}

/// Returns the size of a chain beyond that of a usual one, and 0 for other values. A token can request the same chain with
/// many options.
pub(super) fn chain_bytes(value: &Value) -> usize {
    match value {
        Value::Chain(_) | Value::Routes(_) => msgpack::bytes_of(value).saturating_sub(FREE_BYTES),
        _ => 0,
    }
}

/// Returns the first half of a SHA-256 digest.
pub(super) fn short_digest(bytes: &[u8]) -> Uuid {
    let mut half = [0; 16];
    half.copy_from_slice(&digest(&SHA256, bytes).as_ref()[..16]);
    Uuid::from_bytes(half)
}

//! The feeds of an agent, and the limits for their number.

use std::{sync::Arc, time::Duration};

use ahash::AHashMap;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::Instant};
use uuid::Uuid;

use super::{Kind, MeshError, Subject, feed::Feed};
use lictor_catalog::Secret;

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
    /// Number of admitted feeds of each kind.
    admitted: [usize; Kind::ALL.len()],
}

struct Slot {
    feed: SharedFeed,
    used_at: Instant,
    /// Whether a task keeps the feed current. A loaded feed has none until a request brings its token.
    has_task: bool,
    /// Whether a server has accepted the token. Other feeds never displace such a one.
    is_admitted: bool,
}

/// Maximum number of feeds of each kind. A further one replaces the feed that was unused longest, or it is rejected.
pub(super) const KIND_MAX: usize = 1024;
/// Maximum number of feeds of each kind on a server. It is higher, because proxies without an agent connect to it.
pub(super) const SERVER_KIND_MAX: usize = 16_384;
/// Maximum number of feeds that wait for their first response. Further requests fail.
const NEW_MAX: usize = 1024;
/// Time without a request after which a feed may be replaced. It is longer than a blocking query.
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
        let feed = Arc::new(watch::Sender::new(feed));
        self.admitted[key.subject.kind as usize] += 1;
        self.slots.insert(key, Slot { feed, used_at: now, has_task: false, is_admitted: true });
    }

    /// Returns the feed for a request, and whether the caller must start its task. `new` creates a missing feed.
    pub fn open(
        &mut self,
        key: &FeedKey,
        now: Instant,
        new: impl FnOnce() -> Feed,
    ) -> Result<(SharedFeed, bool), MeshError> {
        if let Some(slot) = self.slots.get_mut(key) {
            slot.used_at = now;
            return Ok((slot.feed.clone(), !std::mem::replace(&mut slot.has_task, true)));
        }
        if self.slots.len() - self.admitted.iter().sum::<usize>() >= NEW_MAX {
            let text = format!("{NEW_MAX} requests about the mesh wait for a server; try again later");
            return Err(MeshError::Unavailable(text));
        }
        let feed = Arc::new(watch::Sender::new(new()));
        self.slots.insert(
            key.clone(),
            Slot { feed: feed.clone(), used_at: now, has_task: true, is_admitted: false },
        );
        Ok((feed, true))
    }

    /// Counts a feed whose token a server has accepted. Returns the feed that the caller must remove for it.
    ///
    /// # Errors
    /// If there are too many feeds of this kind, and all of them are in use.
    pub fn admit(
        &mut self,
        key: &FeedKey,
        kind_max: usize,
        now: Instant,
    ) -> Result<Option<FeedKey>, MeshError> {
        if self.slots.get(key).is_none_or(|slot| slot.is_admitted) {
            return Ok(None);
        }
        let (kind, mut replaced) = (key.subject.kind, None);
        if self.admitted[kind as usize] >= kind_max {
            let others =
                self.slots.iter().filter(|(other, slot)| other.subject.kind == kind && slot.is_admitted);
            let unused =
                others.filter(|(_, slot)| !slot.has_readers() && now - slot.used_at >= REPLACEABLE_AFTER);
            let Some((oldest, _)) = unused.min_by_key(|(_, slot)| slot.used_at) else {
                return Err(MeshError::Unavailable(format!(
                    "this agent follows {kind_max} items of the kind {:?}, which is the limit, and all are in use",
                    kind.as_str()
                )));
            };
            replaced = Some(oldest.clone());
        }
        self.slots.entry(key.clone()).and_modify(|slot| slot.is_admitted = true);
        self.admitted[kind as usize] += 1;
        Ok(replaced)
    }

    pub fn get(&self, key: &FeedKey) -> Option<&SharedFeed> {
        self.slots.get(key).map(|slot| &slot.feed)
    }

    pub fn remove(&mut self, key: &FeedKey) -> Option<SharedFeed> {
        let slot = self.slots.remove(key)?;
        self.admitted[key.subject.kind as usize] -= usize::from(slot.is_admitted);
        Some(slot.feed)
    }

    /// Returns the feeds that no request has used for [`UNUSED_MAX`]. Those with a reader count as used now.
    pub fn unused(&mut self, now: Instant) -> Vec<FeedKey> {
        self.slots.values_mut().filter(|slot| slot.has_readers()).for_each(|slot| slot.used_at = now);
        self.slots
            .iter()
            .filter(|(_, slot)| now - slot.used_at >= UNUSED_MAX)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Returns the feeds of a kind that a task keeps current.
    pub fn followed(&self, kind: Kind) -> impl Iterator<Item = (&Subject, &SharedFeed)> {
        let all = self.slots.iter().filter(move |(key, slot)| key.subject.kind == kind && slot.has_task);
        all.filter(|(_, slot)| slot.is_admitted).map(|(key, slot)| (&key.subject, &slot.feed))
    }
}

impl Slot {
    /// Returns whether a request or a stream reads the feed. Its task has one receiver.
    fn has_readers(&self) -> bool {
        self.feed.receiver_count() > 1
    }
}

/// Returns the first half of a SHA-256 digest.
pub(super) fn short_digest(bytes: &[u8]) -> Uuid {
    let mut half = [0; 16];
    half.copy_from_slice(&digest(&SHA256, bytes).as_ref()[..16]);
    Uuid::from_bytes(half)
}

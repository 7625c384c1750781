//! Readers that wait for changes to certain topics.
//!
//! A change looks up only its own topics, so its cost does not depend on the number of other waiters. A
//! reader may be woken without a relevant change, so it must read the catalog again and compare.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::sync::Notify;

use lictor_catalog::{Blob, Topic, WakeReason};
use lictor_io::{mutex::lock, telemetry::Counter};

#[derive(Default)]
pub struct Waiters {
    shards: [Mutex<Shard>; SHARDS],
    hasher: ahash::RandomState,
    next: AtomicU64,
    /// Number of waiters for key prefixes, by length of the prefix. A changed key is looked up once for each
    /// length.
    prefixes: Mutex<BTreeMap<usize, usize>>,
    /// Number of times that the whole catalog was replaced.
    replaced: AtomicU64,
    dropped: Counter,
    woken: Counter,
}

/// Waits for a change to certain topics. To miss no change, register first, then read the catalog, then wait.
/// Dropping it ends the registration.
pub struct Waiter {
    waiters: Arc<Waiters>,
    topics: Vec<Topic>,
    /// Identifies this waiter among those with the same topic.
    id: u64,
    notify: Arc<Notify>,
    replaced: u64,
}

type Shard = HashMap<Topic, HashMap<u64, Arc<Notify>, ahash::RandomState>, ahash::RandomState>;

const SHARDS: usize = 16;
/// If waiters have prefixes of more different lengths, no topic counts as unwatched.
const QUICK_PREFIX_LENGTHS_MAX: usize = 32;

impl Waiters {
    pub fn register(self: &Arc<Self>, topics: Vec<Topic>) -> Waiter {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let notify = Arc::new(Notify::new());
        let replaced = self.replaced.load(Ordering::Acquire);
        for topic in &topics {
            self.shard(topic).entry(topic.clone()).or_default().insert(id, notify.clone());
            if let Topic::KvTree(prefix) = topic {
                *lock(&self.prefixes).entry(prefix.len()).or_default() += 1;
            }
        }
        Waiter { waiters: self.clone(), topics, id, notify, replaced }
    }

    /// Wakes all waiters for these topics. Returns their number.
    pub(super) fn wake<'a>(&self, topics: impl IntoIterator<Item = &'a Topic>) -> usize {
        let mut woken = 0;
        for topic in topics {
            woken += self.wake_one(topic);
            woken += self.prefixes_of(topic).iter().map(|prefix| self.wake_one(prefix)).sum::<usize>();
        }
        self.woken.add(woken as u64);
        woken
    }

    /// Returns whether waking the waiters for these topics is little work: there are none, and few prefixes to look up.
    pub(super) fn is_unwatched<'a>(&self, topics: impl IntoIterator<Item = &'a Topic>) -> bool {
        let is_free = |topic: &Topic| !self.shard(topic).contains_key(topic);
        let has_few_prefixes = lock(&self.prefixes).len() <= QUICK_PREFIX_LENGTHS_MAX;
        has_few_prefixes
            && topics.into_iter().all(|topic| is_free(topic) && self.prefixes_of(topic).iter().all(is_free))
    }

    /// Returns the prefixes of a changed key that may have waiters.
    fn prefixes_of(&self, topic: &Topic) -> Vec<Topic> {
        let Topic::Kv(key) = topic else { return Vec::new() };
        let lengths: Vec<usize> =
            lock(&self.prefixes).keys().copied().take_while(|length| *length <= key.len()).collect();
        lengths.into_iter().map(|length| Topic::KvTree(Blob::from(&key[..length]))).collect()
    }

    fn wake_one(&self, topic: &Topic) -> usize {
        // Remove the waiters first, so that the shard is not locked while they are woken.
        let waiting = self.shard(topic).remove(topic).unwrap_or_default();
        // In the order of their registration, the memory of many waiters is read much faster than in a random one.
        let mut waiting: Vec<(u64, Arc<Notify>)> = waiting.into_iter().collect();
        waiting.sort_unstable_by_key(|(id, _)| *id);
        waiting.iter().for_each(|(_, notify)| notify.notify_one());
        waiting.len()
    }

    /// Returns the number of registered waiters.
    pub fn waiting(&self) -> u64 {
        let dropped = self.dropped.get();
        self.next.load(Ordering::Relaxed).saturating_sub(dropped)
    }

    /// Returns how often waiters were woken. A waiter counts once for each of its topics that changed.
    pub fn woken(&self) -> u64 {
        self.woken.get()
    }

    /// Wakes all waiters, because the whole catalog was replaced.
    pub(super) fn wake_all(&self) {
        self.replaced.fetch_add(1, Ordering::AcqRel);
        for shard in &self.shards {
            let shard = lock(shard);
            self.woken.add(shard.values().map(HashMap::len).sum::<usize>() as u64);
            shard.values().flat_map(HashMap::values).for_each(|notify| notify.notify_one());
        }
    }

    /// Returns the number of topics that have waiters.
    #[cfg(test)]
    pub(crate) fn topics(&self) -> usize {
        self.shards.iter().map(|shard| lock(shard).len()).sum()
    }

    fn shard(&self, topic: &Topic) -> MutexGuard<'_, Shard> {
        lock(&self.shards[self.hasher.hash_one(topic) as usize % SHARDS])
    }
}

impl Waiter {
    /// Waits for a change to one of the topics since the registration.
    pub async fn changed(self) -> WakeReason {
        self.notify.notified().await;
        match self.waiters.replaced.load(Ordering::Acquire) == self.replaced {
            true => WakeReason::Change,
            false => WakeReason::Replacement,
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        for topic in &self.topics {
            let mut shard = self.waiters.shard(topic);
            if let Some(waiting) = shard.get_mut(topic) {
                waiting.remove(&self.id);
                if waiting.is_empty() {
                    shard.remove(topic);
                }
            }
            if let Topic::KvTree(prefix) = topic {
                let mut prefixes = lock(&self.waiters.prefixes);
                if let Some(count) = prefixes.get_mut(&prefix.len()) {
                    *count -= 1;
                    if *count == 0 {
                        prefixes.remove(&prefix.len());
                    }
                }
            }
        }
        self.waiters.dropped.add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_waiters_for_changed_topics_are_woken() {
        let waiters = Arc::new(Waiters::default());
        let web = waiters.register(vec![Topic::Service("web".into()), Topic::ServiceGone]);
        let web_too = waiters.register(vec![Topic::Service("web".into())]);
        let db = waiters.register(vec![Topic::Service("db".into())]);
        assert_eq!(
            waiters.wake(&[Topic::Nodes, Topic::Service("other".into())]),
            0,
            "changes to other topics wake no waiters"
        );
        assert_eq!(waiters.topics(), 3);
        let web_three = waiters.register(vec![Topic::Service("web".into())]);
        drop(web_three);
        assert_eq!(
            waiters.wake(&[Topic::Service("web".into())]),
            2,
            "dropping a waiter does not affect others with the same topic"
        );
        assert_eq!(waiters.wake(&[Topic::Service("web".into())]), 0, "each waiter is woken only once");
        assert_eq!(waiters.topics(), 2, "only the waiters' other topics are left");
        assert_eq!((web.changed().await, web_too.changed().await), (WakeReason::Change, WakeReason::Change));
        assert_eq!(waiters.topics(), 1, "a completed waiter is removed from its other topics");
        waiters.wake_all();
        assert_eq!((waiters.waiting(), waiters.woken()), (1, 3));
        assert_eq!(db.changed().await, WakeReason::Replacement);
        assert_eq!((waiters.topics(), waiters.waiting()), (0, 0));
    }

    #[tokio::test]
    async fn changed_key_wakes_waiters_for_its_prefixes() {
        let waiters = Arc::new(Waiters::default());
        let wait = |topic| waiters.register(vec![topic]);
        let tree = |prefix: &str| wait(Topic::KvTree(prefix.into()));
        let (root, own, other, key) = (tree(""), tree("a/"), tree("b/"), wait(Topic::Kv("a/x".into())));
        assert_eq!(waiters.wake(&[Topic::Kv("a/x".into())]), 3);
        let root_again = tree("");
        let shorter = waiters.wake(&[Topic::Kv("b".into())]);
        assert_eq!(shorter, 1, "a key shorter than the other prefixes wakes only the waiter for all keys");
        drop(own);
        let (last_root, last_key) = (tree(""), wait(Topic::Kv("a/x".into())));
        assert_eq!(waiters.wake(&[Topic::Kv("a/x".into())]), 2);
        drop((root, root_again, other, key, last_root, last_key));
        assert!(waiters.topics() == 0 && lock(&waiters.prefixes).is_empty());
    }
}

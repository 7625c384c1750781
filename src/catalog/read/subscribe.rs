//! Interface for modules that wait for changes to a catalog, whether it belongs to a server or is a replica.

use std::{pin::Pin, sync::Arc};

use crate::{Catalog, Topic};

/// A source of catalogs that reports changes. [`Watcher`] and [`wait_until`] use it so that no change is missed. A caller
/// whose topics depend on the catalog must itself subscribe first, and then read the catalog.
pub trait Subscribe: Send + Sync + 'static {
    /// Returns the last published catalog. It is empty until the first command is applied.
    fn catalog(&self) -> Arc<Catalog>;

    /// Returns whether the catalog has been read from its source. Until then, what it lacks may still exist.
    fn is_loaded(&self) -> bool {
        true
    }

    /// Starts to watch for changes to these topics.
    fn subscribe(&self, topics: Vec<Topic>) -> Subscription;
}

/// A future that completes after a change to one of the topics since the call to `subscribe`. It may also
/// complete without a change, so read the catalog again and compare. Dropping it ends the subscription.
pub type Subscription = Pin<Box<dyn Future<Output = WakeReason> + Send>>;

/// Reason why a subscription completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReason {
    Change,
    /// The whole catalog was replaced. Its indexes may be lower than before, so a blocking query must return
    /// now.
    Replacement,
}

/// Reports the changes of some topics. It is always subscribed, so its owner may read the catalog at any time.
pub struct Watcher<'a> {
    source: &'a dyn Subscribe,
    topics: Vec<Topic>,
    next: Subscription,
}

impl<'a> Watcher<'a> {
    pub fn new(source: &'a dyn Subscribe, topics: Vec<Topic>) -> Watcher<'a> {
        Watcher { source, next: source.subscribe(topics.clone()), topics }
    }

    /// Waits for a change since the last one that it has returned. If the future is dropped, no change is lost.
    pub async fn changed(&mut self) -> WakeReason {
        let reason = (&mut self.next).await;
        self.next = self.source.subscribe(self.topics.clone());
        reason
    }
}

/// Returns a function that subscribes to these topics, for the driver of background work.
pub fn changes_of<S: Subscribe + Clone>(
    source: &S,
    topics: Vec<Topic>,
) -> impl Fn() -> Subscription + use<S> {
    let source = source.clone();
    move || source.subscribe(topics.clone())
}

/// Waits until the catalog meets a condition, which only changes of these topics affect. Returns what it has found.
pub async fn wait_until<T>(
    source: &dyn Subscribe,
    topics: Vec<Topic>,
    condition: impl Fn(Arc<Catalog>) -> Option<T>,
) -> T {
    let mut watcher = Watcher::new(source, topics);
    loop {
        if let Some(found) = condition(source.catalog()) {
            return found;
        }
        watcher.changed().await;
    }
}

//! Publishes versions of a catalog, and wakes the readers that wait for their changes. Servers, replicas and the parts
//! of a catalog that tokens may read all use it.

mod waiters;

use std::sync::Arc;

use ahash::AHashSet;
use arc_swap::ArcSwapOption;

use lictor_catalog::{Catalog, Topic};
use lictor_io::task::spawn_blocking;

pub use waiters::{Waiter, Waiters};

/// The newest version of a catalog, or `None` if there is none yet. Readers never wait.
pub type Published = Arc<ArcSwapOption<Catalog>>;

/// Publishes new catalogs, and frees the old ones itself when their last reader is done. So readers never
/// spend time on freeing memory.
pub struct Publisher {
    published: Published,
    waiters: Arc<Waiters>,
    retired: Vec<Retired>,
}

/// An earlier catalog, which readers may still use.
struct Retired {
    catalog: Arc<Catalog>,
    /// Whether it shares little memory with newer catalogs. Then freeing it takes long.
    is_large: bool,
}

impl Retired {
    fn is_unused(&self) -> bool {
        Arc::strong_count(&self.catalog) == 1
    }
}

impl Publisher {
    pub fn new(published: Published, waiters: Arc<Waiters>) -> Publisher {
        Publisher { published, waiters, retired: Vec::new() }
    }

    /// Publishes a catalog that differs little from the published one, unless there are readers to wake or earlier
    /// catalogs to free, which can take long. Returns whether it was published.
    pub(crate) fn publish_if_quick(&mut self, catalog: &Catalog, topics: &AHashSet<Topic>) -> bool {
        if self.retired.iter().any(Retired::is_unused) || !self.waiters.is_unwatched(topics) {
            return false;
        }
        let previous = self.published.swap(Some(Arc::new(catalog.clone())));
        let previous = previous.map(|catalog| Retired { catalog, is_large: false });
        self.retired.extend(previous.filter(|previous| !previous.is_unused()));
        // A reader may have begun to wait in the meantime.
        self.waiters.wake(topics);
        true
    }

    /// Publishes a catalog, and wakes the readers that wait for these topics.
    pub fn publish(&mut self, catalog: Catalog, topics: &AHashSet<Topic>) {
        let is_replaced = topics.contains(&Topic::Everything);
        let previous = self.published.swap(Some(Arc::new(catalog)));
        self.retired.extend(previous.map(|catalog| Retired { catalog, is_large: false }));
        if is_replaced {
            self.retired.iter_mut().for_each(|old| old.is_large = true);
            self.waiters.wake_all();
        } else {
            self.waiters.wake(topics);
        }
        for old in self.retired.extract_if(.., |old| old.is_unused()) {
            if old.is_large {
                drop(spawn_blocking(|| drop(old)));
            }
        }
    }
}

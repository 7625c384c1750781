//! Publishes versions of a catalog, and wakes the readers that wait for their changes. Servers, replicas and the parts
//! of a catalog that tokens may read all use it.

mod token_gate;
mod waiters;

use std::sync::Arc;

use ahash::AHashSet;
use arc_swap::ArcSwapOption;

use crate::{
    catalog::{Catalog, Topic},
    task::spawn_blocking,
};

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

impl Publisher {
    pub fn new(published: Published, waiters: Arc<Waiters>) -> Publisher {
        Publisher { published, waiters, retired: Vec::new() }
    }

    /// Publishes a catalog, and wakes the readers that wait for these topics.
    pub fn publish(&mut self, catalog: Catalog, topics: &AHashSet<Topic>) {
        let is_replaced = topics.contains(&Topic::Everything);
        let swap = |catalog| self.published.swap(Some(Arc::new(catalog)));
        let Some(previous) = self.waiters.token_gate.pass(catalog, swap) else { return };
        self.retired.extend(previous.map(|catalog| Retired { catalog, is_large: false }));
        if is_replaced {
            self.retired.iter_mut().for_each(|old| old.is_large = true);
            self.waiters.wake_all();
        } else {
            self.waiters.wake(topics);
        }
        for old in self.retired.extract_if(.., |old| Arc::strong_count(&old.catalog) == 1) {
            if old.is_large {
                drop(spawn_blocking(|| drop(old)));
            }
        }
    }
}

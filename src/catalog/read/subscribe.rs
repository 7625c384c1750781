//! Interface for modules that wait for changes to a catalog, whether it belongs to a server or is a replica.

use std::{pin::Pin, sync::Arc};

use crate::{Catalog, Topic};

/// A source of catalogs that reports changes. To miss no change, subscribe first and then read the catalog.
pub trait Subscribe: Send + Sync + 'static {
    /// Returns the last published catalog. It is empty until the first command is applied.
    fn catalog(&self) -> Arc<Catalog>;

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

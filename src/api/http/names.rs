//! What the servers know about the names that programs use, as the HTTP API asks for it.

use futures_util::future::BoxFuture;

use lictor_catalog::{ServiceName, View};
use lictor_client::routes::{NameOutage, ServiceUsers};

/// The lookups that the hosts of a datacenter have reported.
pub trait NamesInUse: Send + Sync {
    /// Tests whether the failing names still have no answer.
    fn examine(&self) -> BoxFuture<'_, ()>;

    /// Returns the outages of the services that the reader may read, as of the last test.
    fn outages(&self, reader: &View) -> Vec<NameOutage>;

    /// Returns the users of a service on the nodes that the reader may read.
    fn users(&self, service: &ServiceName, reader: &View) -> ServiceUsers;
}

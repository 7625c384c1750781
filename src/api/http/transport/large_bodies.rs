//! Limits the memory of large request bodies. A request waits for a permit while most of its body is still unread.
//!
//! The backlog of a program therefore stays in that program, and neither fills the servers nor the connection to them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use crate::http::response::HttpError;
use lictor_io::mutex::lock;
use lictor_rpc::ErrorKind;

/// A [`BodyBudget`] for each datacenter, so that an unreachable one delays no writes to the others.
pub struct BodyBudgets {
    pub own: BodyBudget,
    /// The budgets of other datacenters. Each exists only while a request uses it.
    remote: Mutex<BTreeMap<String, Weak<BodyBudget>>>,
    create: fn() -> BodyBudget,
}

/// The memory for a group of large bodies.
pub struct BodyBudget {
    bytes: Semaphore,
    wait: Duration,
}

/// Size up to which the body of a write never waits for larger ones.
pub const SMALL_BYTES_MAX: usize = 16 << 10;
/// A larger body counts as this size, so that the limits grow with `kv_max_value_size`.
const COUNTED_BYTES_MAX: usize = 512 << 10;

/// Maximum size of the larger bodies that an agent handles for its clients at once. Each counts as 512 KiB at most.
const CLIENT_BYTES_MAX: usize = 3 << 20;
/// Time for which further ones wait. They then get the status 500.
const CLIENT_WAIT: Duration = Duration::from_secs(20);

/// Maximum size of the larger bodies that a server handles for other agents at once.
const FORWARDED_BYTES_MAX: usize = 12 << 20;
/// Time for which further bodies of other agents wait.
const FORWARDED_WAIT: Duration = Duration::from_secs(8);

impl BodyBudgets {
    pub fn new(create: fn() -> BodyBudget) -> BodyBudgets {
        BodyBudgets { own: create(), remote: Mutex::default(), create }
    }

    pub fn remote(&self, datacenter: &str) -> Arc<BodyBudget> {
        let mut budgets = lock(&self.remote);
        budgets.get(datacenter).and_then(Weak::upgrade).unwrap_or_else(|| {
            let budget = Arc::new((self.create)());
            budgets.retain(|_, budget| budget.strong_count() > 0);
            budgets.insert(datacenter.into(), Arc::downgrade(&budget));
            budget
        })
    }
}

impl BodyBudget {
    pub fn for_clients() -> BodyBudget {
        BodyBudget { bytes: Semaphore::new(CLIENT_BYTES_MAX), wait: CLIENT_WAIT }
    }

    pub fn for_agents() -> BodyBudget {
        BodyBudget { bytes: Semaphore::new(FORWARDED_BYTES_MAX), wait: FORWARDED_WAIT }
    }

    /// Waits until a body of this size fits.
    ///
    /// # Errors
    /// If that takes too long.
    pub async fn reserve(&self, bytes: usize) -> Result<SemaphorePermit<'_>, HttpError> {
        match timeout(self.wait, self.bytes.acquire_many(bytes.min(COUNTED_BYTES_MAX) as u32)).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(HttpError::failed("Too many large writes at once, try again later")
                .with_kind(ErrorKind::RateLimited)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stuck_writes_delay_only_their_own_datacenter() {
        let budgets = BodyBudgets::new(BodyBudget::for_clients);
        let frozen = budgets.remote("frozen");
        let _stuck = frozen.bytes.acquire_many(CLIENT_BYTES_MAX as u32).await;
        assert!(budgets.remote("frozen").reserve(1).await.is_err());
        assert!(budgets.remote("healthy").reserve(1).await.is_ok());
        assert!(budgets.own.reserve(1).await.is_ok());
    }
}

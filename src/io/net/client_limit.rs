//! Limits concurrent connections or queries, in total and for each client address.

use crate::mutex::lock;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Mutex},
};

/// Maximum number of concurrent operations, in total and for each client address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    pub all: usize,
    pub per_client: usize,
}

/// Counts the permits that are in use.
#[derive(Default)]
pub struct ClientLimiter(Mutex<Usage>);

#[derive(Default)]
struct Usage {
    total: usize,
    by_client: HashMap<IpAddr, usize>,
}

/// Allows a client one operation. Dropping it ends the operation.
pub struct Permit {
    client: Option<IpAddr>,
    limiter: Arc<ClientLimiter>,
}

/// The limit that a further operation would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitReached {
    All,
    Client,
}

impl ClientLimiter {
    /// Returns a permit. Clients without an address, as on a Unix socket, only count towards the total.
    ///
    /// # Errors
    /// Returns the limit that is reached.
    pub fn acquire(
        self: &Arc<Self>,
        client: Option<IpAddr>,
        limits: ClientLimits,
    ) -> Result<Permit, LimitReached> {
        let client = client.map(|client| client.to_canonical());
        let mut usage = lock(&self.0);
        if usage.total >= limits.all {
            return Err(LimitReached::All);
        }
        if let Some(client) = client {
            let by_client = usage.by_client.get(&client).copied().unwrap_or(0);
            if by_client >= limits.per_client {
                return Err(LimitReached::Client);
            }
            usage.by_client.insert(client, by_client + 1);
        }
        usage.total += 1;
        Ok(Permit { client, limiter: self.clone() })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut usage = lock(&self.limiter.0);
        usage.total -= 1;
        let Some(client) = self.client else { return };
        if let Some(by_client) = usage.by_client.get_mut(&client) {
            *by_client -= 1;
            if *by_client == 0 {
                usage.by_client.remove(&client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_limited_in_total_and_for_each_client() {
        let (limiter, limits) = (Arc::<ClientLimiter>::default(), ClientLimits { all: 3, per_client: 2 });
        let client = |last: u8| Some(IpAddr::from([10, 0, 0, last]));
        let first = limiter.acquire(client(1), limits).unwrap();
        let mapped = Some("::ffff:10.0.0.1".parse().unwrap());
        let _second = limiter.acquire(mapped, limits).unwrap();
        assert_eq!(limiter.acquire(client(1), limits).map(drop), Err(LimitReached::Client));
        let _third = limiter.acquire(None, limits).unwrap();
        assert_eq!(limiter.acquire(client(2), limits).map(drop), Err(LimitReached::All));
        drop(first);
        let _fourth = limiter.acquire(client(1), limits).unwrap();
    }
}

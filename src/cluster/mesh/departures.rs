//! Decides when the streams of proxies must leave a server that may be cut off from the leader.
//!
//! Such a server cannot tell a partition from the death of the others. So it accepts new streams, with which a proxy can
//! start, and ends them later. A client that returns has found no better server, and may stay twice as long each time.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use ahash::AHashMap;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use lictor_io::mutex::lock;

/// Whether this server may be cut off. Clones share the state.
#[derive(Clone, Default)]
pub struct Departures {
    is_cut_off: watch::Sender<bool>,
    /// The time of each client's first stream since this server is cut off.
    first_seen: Arc<Mutex<AHashMap<Option<IpAddr>, Instant>>>,
}

/// Shortest time for which a server that may be cut off from the leader keeps a new stream.
const STAY_MIN: Duration = Duration::from_secs(10);
/// Longest time for which such a server keeps the stream of a client that has returned to it.
const STAY_MAX: Duration = Duration::from_secs(5 * 60);
/// Maximum number of remembered clients. The streams of further ones are kept for the shortest time.
const CLIENTS_MAX: usize = 16_384;

impl Departures {
    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        if *self.is_cut_off.borrow() == is_cut_off {
            return;
        }
        if is_cut_off {
            tracing::warn!("this server has no leader, but others may have one; asking its proxies to move");
        }
        *lock(&self.first_seen) = AHashMap::new();
        self.is_cut_off.send_replace(is_cut_off);
    }

    /// Returns a future for a new stream of `client`. It completes with the reason when the stream must end.
    pub fn due(&self, client: Option<IpAddr>) -> impl Future<Output = &'static str> + Send + use<> {
        let (this, mut state) = (self.clone(), self.is_cut_off.subscribe());
        let stay = (*state.borrow_and_update()).then(|| self.stay(client));
        async move {
            // `this` has the sender, so the waits do not fail.
            let is_over = match stay {
                Some(stay) => timeout(stay, state.changed()).await.is_err(),
                None => false,
            };
            if !is_over {
                drop(state.wait_for(|is_cut_off| *is_cut_off).await);
                this.stay(client);
            }
            "this server has no leader, but other servers may have one; please try another"
        }
    }

    /// Records a stream of a client, and returns for how long it is kept.
    fn stay(&self, client: Option<IpAddr>) -> Duration {
        let (mut first_seen, now) = (lock(&self.first_seen), Instant::now());
        if first_seen.len() < CLIENTS_MAX {
            first_seen.entry(client).or_insert(now);
        }
        first_seen.get(&client).map_or(STAY_MIN, |first| (now - *first).clamp(STAY_MIN, STAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of seconds until a stream ends. `None` if it stays for an hour.
    async fn life_secs(due: impl Future<Output = &'static str>) -> Option<u64> {
        let start = Instant::now();
        timeout(Duration::from_secs(3600), due).await.ok().map(|_| start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn streams_leave_at_once_and_returning_clients_stay_longer_each_time() {
        let (departures, [old, new]) = (Departures::default(), [1, 2].map(|it| Some([10, 0, 0, it].into())));
        assert_eq!(life_secs(departures.due(old)).await, None);
        let open = departures.due(old);
        departures.set_cut_off(true);
        assert_eq!(life_secs(open).await, Some(0));
        for expected in [10, 10, 20, 40, 80, 160, 300, 300] {
            assert_eq!(life_secs(departures.due(old)).await, Some(expected));
        }
        assert_eq!(life_secs(departures.due(new)).await, Some(10));

        let open = departures.due(old);
        departures.set_cut_off(false);
        assert_eq!(life_secs(open).await, None);
        departures.set_cut_off(true);
        assert_eq!(life_secs(departures.due(old)).await, Some(10));
    }
}

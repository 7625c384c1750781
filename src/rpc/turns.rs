//! Gives the TLS handshakes of clients a lower priority than the other work of a server.
//!
//! Only a few handshakes begin each time that the worker threads have run all ready tasks. An idle server therefore begins them at
//! once, and a busy one finishes its requests and its open handshakes first. No turn waits for the network, so a slow client
//! cannot hold up others.

use std::time::Duration;

use tokio::{sync::Semaphore, task::yield_now, time::timeout};

pub struct Turns(Semaphore);

/// Number of handshakes that begin together.
const TURNS: usize = 4;
/// Longest time for which a handshake waits for a busy server. The server then asks the agent to come back later.
const TURN_WAIT: Duration = Duration::from_millis(500);

impl Default for Turns {
    fn default() -> Turns {
        Turns(Semaphore::new(TURNS))
    }
}

impl Turns {
    /// Waits until a handshake may begin. Returns `false` if the server is too busy.
    pub async fn wait(&self) -> bool {
        let Ok(_turn) = timeout(TURN_WAIT, self.0.acquire()).await else { return false };
        yield_now().await;
        true
    }

    /// Returns the state of a server that never has time.
    #[cfg(test)]
    pub fn none() -> Turns {
        Turns(Semaphore::new(0))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Returns how many of 1,000 handshakes begin, if each round of the other tasks takes this time.
    async fn begun(round: Duration) -> usize {
        let turns = Arc::new(Turns::default());
        let mut handshakes = tokio::task::JoinSet::new();
        for turns in std::iter::repeat_n(turns, 1000) {
            handshakes.spawn(async move { turns.wait().await });
        }
        let other_work = tokio::spawn(async move {
            loop {
                tokio::time::advance(round).await;
            }
        });
        let results = handshakes.join_all().await;
        other_work.abort();
        results.into_iter().filter(|has_begun| *has_begun).count()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_server_postpones_handshakes() {
        assert_eq!(begun(Duration::ZERO).await, 1000);
        let when_busy = begun(Duration::from_millis(50)).await;
        assert!((TURNS..200).contains(&when_busy), "{when_busy}");
    }
}

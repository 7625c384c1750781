//! Limits the work and the memory for the configurations of proxies. This file does no I/O.

use std::time::Duration;

use ahash::AHashMap;
use tokio::time::Instant;
use uuid::Uuid;

/// Decides when a stream computes its configuration again.
///
/// Each pass handles all upstreams, and their values arrive one by one. A pass for each value would be quadratic, so
/// passes for upstreams take a fifth of the time at most.
pub(super) struct Pace {
    /// Time of the next pass. `None` while the configuration is current.
    due_at: Option<Instant>,
    pause_ends_at: Instant,
}

/// The cost of the chains that the streams of each token have, by the digest of the token.
#[derive(Default)]
pub(super) struct TokenCosts(AHashMap<Uuid, usize>);

/// Length of the pause after a pass, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Maximum size of the chains of one Envoy. The first 4 KiB of each are free. Upstreams beyond it are left out.
const PROXY_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the chains of all Envoys with one token at one agent. Upstreams beyond it are left out.
const TOKEN_BYTES_MAX: usize = 128 << 20;

impl Pace {
    pub fn new(now: Instant) -> Pace {
        Pace { due_at: None, pause_ends_at: now }
    }

    pub fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    /// Requests a pass without a pause, as intentions and certificates need it.
    pub fn request_now(&mut self, now: Instant) {
        self.due_at = Some(now);
    }

    /// Requests a pass for a change of an upstream.
    pub fn request_after_pause(&mut self) {
        self.due_at.get_or_insert(self.pause_ends_at);
    }

    pub fn record_pass(&mut self, start: Instant, end: Instant) {
        (self.due_at, self.pause_ends_at) = (None, end + ((end - start) * PAUSE_FACTOR).min(PAUSE_MAX));
    }
}

impl TokenCosts {
    /// Returns what the chains of a stream may cost. `own` is what they cost now. Without access control, `token` is `None`.
    pub fn available(&self, token: Option<Uuid>, own: usize) -> usize {
        let others = token.and_then(|token| self.0.get(&token)).map_or(0, |all| all - own);
        PROXY_BYTES_MAX.min(TOKEN_BYTES_MAX.saturating_sub(others))
    }

    /// Replaces the cost of a stream.
    pub fn set(&mut self, token: Option<Uuid>, own: &mut usize, new: usize) {
        let Some(token) = token else { return };
        match self.0.get(&token).map_or(0, |all| all - *own) + new {
            0 => self.0.remove(&token),
            all => self.0.insert(token, all),
        };
        *own = new;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_linear_in_the_number_of_upstreams() {
        // One value arrives each millisecond. A pass takes 50 µs for each upstream that has its value.
        let work = |upstreams: u32| {
            let (start, mut handled, mut work) = (Instant::now(), 0, 0);
            let (mut pace, mut now) = (Pace::new(start), start);
            while handled < upstreams {
                now += Duration::from_millis(1);
                pace.request_after_pause();
                if pace.due_at().is_some_and(|at| at <= now) {
                    handled = upstreams.min((now - start).as_millis() as u32);
                    let end = now + Duration::from_micros(50) * handled;
                    pace.record_pass(now, end);
                    (now, work) = (end, work + handled);
                }
            }
            work
        };
        assert!(work(1000) < 15 * work(100), "{} and {}", work(1000), work(100));
    }

    #[test]
    fn urgent_change_ends_the_pause() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut pace = Pace::new(start);
        pace.record_pass(start, start + second);
        pace.request_after_pause();
        assert_eq!(pace.due_at(), Some(start + second + PAUSE_MAX));
        pace.request_now(start + second);
        pace.request_after_pause();
        assert_eq!(pace.due_at(), Some(start + second));
    }

    #[test]
    fn streams_of_one_token_share_a_budget() {
        let (mut costs, mut streams) = (TokenCosts::default(), [0; 10]);
        let [web, mail] = [1, 2].map(|id| Some(Uuid::from_u128(id)));
        for own in &mut streams {
            let available = costs.available(web, *own);
            costs.set(web, own, available);
        }
        assert_eq!((streams.iter().sum::<usize>(), streams[9]), (TOKEN_BYTES_MAX, 0));
        assert_eq!([costs.available(web, streams[0]), costs.available(mail, 0)], [PROXY_BYTES_MAX; 2]);
        streams.iter_mut().for_each(|own| costs.set(web, own, 0));
        assert!(costs.0.is_empty());
    }
}

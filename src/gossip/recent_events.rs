//! Remembers recent events, so that each is delivered only once. Their times are Lamport times: an event is
//! later than all that its sender had received.

use std::collections::VecDeque;

use super::identity::mix;
use lictor_catalog::Text;

/// Events that are this much older than the clock are ignored.
const WINDOW: u64 = 512;
/// Maximum number of events remembered. Further events are dropped.
const EVENTS_MAX: usize = 1 << 14;
/// Times that are this far ahead of the clock are invalid and ignored.
const AHEAD_MAX: u64 = 1 << 32;

#[derive(Debug, Default)]
pub(crate) struct RecentEvents {
    clock: u64,
    times: VecDeque<(u64, Vec<u64>)>,
    /// Number of events in `times`.
    count: usize,
}

/// Result of [`RecentEvents::insert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventStatus {
    New,
    /// The event was delivered already, or is too old to tell.
    Known,
    /// The limit of remembered events is reached, so the event must be dropped.
    TooMany,
}

impl RecentEvents {
    pub fn new(clock: u64) -> RecentEvents {
        RecentEvents { clock, times: VecDeque::new(), count: 0 }
    }

    pub fn clock(&self) -> u64 {
        self.clock
    }

    /// Returns the time for an event of this member.
    pub fn next(&mut self) -> u64 {
        self.clock + 1
    }

    /// Advances the clock to another member's time.
    pub fn witness(&mut self, time: u64) {
        if time < self.clock.saturating_add(AHEAD_MAX) {
            self.clock = self.clock.max(time);
        }
    }

    pub fn insert(&mut self, time: u64, hash: u64) -> EventStatus {
        if time.saturating_add(WINDOW) < self.clock || time >= self.clock.saturating_add(AHEAD_MAX) {
            return EventStatus::Known;
        }
        self.witness(time);
        while let Some((_, old)) =
            self.times.pop_front_if(|(time, _)| time.saturating_add(WINDOW) < self.clock)
        {
            self.count -= old.len();
        }
        let at = match self.times.binary_search_by_key(&time, |(time, _)| *time) {
            Ok(at) => at,
            Err(at) => {
                self.times.insert(at, (time, Vec::new()));
                at
            }
        };
        let hashes = &mut self.times[at].1;
        if hashes.contains(&hash) {
            return EventStatus::Known;
        }
        if self.count >= EVENTS_MAX {
            return EventStatus::TooMany;
        }
        hashes.push(hash);
        self.count += 1;
        EventStatus::New
    }
}

/// Returns a hash of an event's name and payload, which identifies the event.
pub(crate) fn hash(name: &Text, payload: &[u8]) -> u64 {
    let bytes = name.bytes().chain([0]).chain(payload.iter().copied());
    bytes.fold(0, |hash, byte| mix(hash ^ u64::from(byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new(recent: &mut RecentEvents, time: u64, hash: u64) -> bool {
        recent.insert(time, hash) == EventStatus::New
    }

    #[test]
    fn event_is_new_only_once() {
        let mut recent = RecentEvents::new(0);
        assert!(new(&mut recent, 5, 1) && new(&mut recent, 5, 2) && new(&mut recent, 3, 1));
        assert_eq!((recent.insert(5, 1), recent.insert(3, 1)), (EventStatus::Known, EventStatus::Known));
        assert_eq!((recent.clock(), recent.next()), (5, 6));
        assert!(new(&mut recent, 5 + WINDOW, 1) && new(&mut recent, 6, 1));
        assert!(new(&mut recent, 5 + WINDOW + 1, 1) && !new(&mut recent, 5, 9), "the event is too old");
        assert!(!new(&mut recent, u64::MAX, 1) && recent.clock() < 1000, "the time is too far ahead");
    }

    #[test]
    fn number_of_remembered_events_is_limited() {
        let mut recent = RecentEvents::new(0);
        let results: Vec<EventStatus> = (0..EVENTS_MAX as u64 + 100).map(|n| recent.insert(7, n)).collect();
        assert_eq!(results.iter().filter(|results| **results == EventStatus::New).count(), EVENTS_MAX);
        assert_eq!(results.last(), Some(&EventStatus::TooMany));
        assert_eq!(recent.insert(8, 0), EventStatus::TooMany, "the limit applies to all times together");
        assert_eq!(recent.insert(7 + WINDOW + 1, 0), EventStatus::New, "the earlier events have expired");
        assert_eq!(recent.count, 1);
        assert_eq!((0..100_000).filter(|n| new(&mut recent, 1_000 + n / 10, *n)).count(), 100_000);
        assert!(recent.times.len() <= WINDOW as usize + 1 && recent.count <= (WINDOW as usize + 1) * 10);
    }
}

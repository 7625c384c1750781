//! Records the latest queries, but only while a client reads them.
//!
//! Without a reader, a query costs one relaxed atomic load. Each read permits a limited number of further records, so
//! a flood of queries costs hardly more while it is watched.

use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use chrono::{DateTime, Utc};

use lictor_io::mutex::lock;

/// Maximum number of queries in the list. A further one replaces the oldest.
const QUERIES_MAX: usize = 200;
/// Maximum number of queries that are recorded between two reads of the list. Further ones are left out.
const QUERIES_PER_READ: u32 = 1_000;
/// Shortest time between two reads that each permit further records.
const READ_PAUSE: Duration = Duration::from_secs(1);
/// Time after the last read at which recording ends. The next read starts with an empty list.
const RECORDING_TIME: Duration = Duration::from_secs(300);

/// The latest queries of an agent.
#[derive(Default)]
pub struct Latest {
    is_on: AtomicBool,
    recording: Mutex<Option<Recording>>,
}

struct Recording {
    since: DateTime<Utc>,
    last_read: Instant,
    /// Number of queries that may be recorded before the next read.
    permits: u32,
    /// Whether the permits were used up at any time since the oldest query in the list.
    gap: Option<Gap>,
    /// The newest query is first.
    queries: VecDeque<Arc<Recorded>>,
}

/// A time in which no queries were recorded.
struct Gap {
    /// Number of queries that were recorded after it.
    newer: usize,
}

/// A query and its response.
#[derive(Debug)]
pub struct Recorded {
    pub time: DateTime<Utc>,
    pub client: IpAddr,
    /// `udp`, `tcp`, `tls` or `https`.
    pub transport: &'static str,
    /// Name in wire form and lower case, including the root.
    pub name: Vec<u8>,
    pub record_type: String,
    /// Name of the response code.
    pub status: &'static str,
    /// Number of records in the answer section.
    pub answers: u16,
    /// Beginning of the response.
    pub response: Vec<u8>,
    /// Time for which the query has waited for recursors or servers.
    pub waited: Option<Duration>,
}

/// The list at one time.
pub struct Listed {
    /// Start of the recording.
    pub since: DateTime<Utc>,
    /// Whether queries may be missing that are newer than the oldest in the list.
    pub has_gaps: bool,
    /// The newest query is first.
    pub queries: Vec<Arc<Recorded>>,
}

impl Latest {
    /// Returns whether queries should be passed to [`Latest::add`].
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub fn add(&self, query: Recorded, now: Instant) {
        let mut recording = lock(&self.recording);
        recording.take_if(|recording| recording.has_ended(now));
        if let Some(recording) = recording.as_mut().filter(|recording| recording.permits > 0) {
            recording.add(query);
        }
        self.is_on.store(recording.as_ref().is_some_and(|recording| recording.permits > 0), Relaxed);
    }

    /// Returns the list, and starts or continues the recording. `time` is `now` on the wall clock.
    pub fn read(&self, now: Instant, time: DateTime<Utc>) -> Listed {
        let mut recording = lock(&self.recording);
        recording.take_if(|recording| recording.has_ended(now));
        let recording = recording.get_or_insert_with(|| Recording {
            since: time,
            last_read: now,
            permits: QUERIES_PER_READ,
            gap: None,
            queries: VecDeque::new(),
        });
        if now >= recording.last_read + READ_PAUSE {
            (recording.last_read, recording.permits) = (now, QUERIES_PER_READ);
        }
        self.is_on.store(recording.permits > 0, Relaxed);
        let queries = recording.queries.iter().cloned().collect();
        Listed { since: recording.since, has_gaps: recording.gap.is_some(), queries }
    }
}

impl Recording {
    fn has_ended(&self, now: Instant) -> bool {
        now >= self.last_read + RECORDING_TIME
    }

    fn add(&mut self, query: Recorded) {
        self.queries.truncate(QUERIES_MAX - 1);
        self.queries.push_front(Arc::new(query));
        self.permits -= 1;
        self.gap = match &self.gap {
            _ if self.permits == 0 => Some(Gap { newer: 0 }),
            Some(Gap { newer }) if newer + 1 < QUERIES_MAX => Some(Gap { newer: newer + 1 }),
            _ => None,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers queries as the listeners do. Returns how many of them were passed on.
    fn offer(latest: &Latest, numbers: impl Iterator<Item = u16>, now: Instant) -> usize {
        let query = |answers| Recorded {
            time: DateTime::default(),
            client: [127, 0, 0, 1].into(),
            transport: "udp",
            name: vec![0],
            record_type: "A".into(),
            status: "NOERROR",
            answers,
            response: Vec::new(),
            waited: None,
        };
        numbers.filter(|_| latest.is_on()).map(|number| latest.add(query(number), now)).count()
    }

    /// Returns the length of the list, the number of its newest query, and whether it has gaps.
    fn read(latest: &Latest, now: Instant) -> (usize, Option<u16>, bool) {
        let listed = latest.read(now, DateTime::default());
        (listed.queries.len(), listed.queries.first().map(|query| query.answers), listed.has_gaps)
    }

    #[test]
    fn queries_are_recorded_only_while_they_are_read() {
        let (latest, start) = (Latest::default(), lictor_io::clock::now());
        assert_eq!(offer(&latest, 0..5, start), 0);
        assert_eq!(read(&latest, start), (0, None, false));
        offer(&latest, 0..5, start);
        let later = start + RECORDING_TIME - READ_PAUSE;
        assert_eq!(read(&latest, later), (5, Some(4), false));
        assert_eq!(offer(&latest, 0..5, later + RECORDING_TIME), 1, "the first query ends the recording");
        assert_eq!(read(&latest, later + RECORDING_TIME), (0, None, false));
        offer(&latest, 0..5, later + RECORDING_TIME);
        assert_eq!(read(&latest, later + 2 * RECORDING_TIME), (0, None, false));
    }

    #[test]
    fn flood_is_recorded_in_part_and_the_list_says_so() {
        let (latest, start) = (Latest::default(), lictor_io::clock::now());
        read(&latest, start);
        assert_eq!(offer(&latest, 0..5_000, start), 1_000);
        assert_eq!(read(&latest, start), (200, Some(999), true));
        assert_eq!(offer(&latest, 0..5_000, start), 0, "frequent reads permit no more records");
        read(&latest, start + READ_PAUSE);
        offer(&latest, 0..199, start + READ_PAUSE);
        assert_eq!(read(&latest, start + READ_PAUSE), (200, Some(198), true));
        offer(&latest, 199..200, start + READ_PAUSE);
        assert_eq!(read(&latest, start + READ_PAUSE), (200, Some(199), false));
    }
}

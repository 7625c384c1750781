//! Cache for the responses of recursors, limited in size.
//!
//! Expired responses are kept for the case that no recursor responds (RFC 8767). Failures are cached for a
//! short time, so that the same query is not repeated at once (RFC 9520).
//!
//! The cache has two generations instead of an exact order of use. Entries that are used move to the young
//! generation. When it has half of the maximum size, it replaces the old generation.

use std::{
    collections::HashMap,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    codec::Key,
    extended_error::ReportedError,
    response::{Age, Response},
};

#[derive(Default)]
pub struct Cache {
    young: Generation,
    old: Generation,
}

#[derive(Default)]
struct Generation {
    entries: HashMap<Key, Entry, ahash::RandomState>,
    bytes: usize,
}

#[derive(Default)]
struct Entry {
    response: Option<(Arc<Response>, Instant)>,
    /// The query failed and must not be repeated before this time.
    failed: Option<(Instant, Failure)>,
}

/// Reason why a query to recursors failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No recursor responded in time.
    NoResponse,
    /// Some recursors responded, but none of them with a usable response. Has the first extended error among them.
    Refused(Option<ReportedError>),
}

/// Result of a query to recursors.
#[derive(Clone, Debug, PartialEq)]
pub enum LookupResult {
    Response(Arc<Response>, Age),
    Failed(Failure),
}

/// Maximum time for which an expired response is used (RFC 8767 §5).
const STALE_MAX: Duration = Duration::from_secs(86_400);
/// Time before a failed query is repeated if there is an expired response (RFC 8767 §5).
const PAUSE_WITH_STALE: Duration = Duration::from_secs(30);
/// Time before a failed query is repeated if there is no expired response (RFC 9520 §3.2).
const PAUSE: Duration = Duration::from_secs(1);
/// Minimum space for failures. They are cached even if responses are not, because a query that has failed must not be
/// repeated at once (RFC 9520 §3.2).
const FAILURES_BYTES: usize = 256 << 10;
/// Approximate size of an entry without its key and its response.
const ENTRY_BYTES: usize = 160;

impl Cache {
    /// Returns the cached result of a query, if recursors need not be asked.
    pub fn get(&mut self, key: &[u8], now: Instant) -> Option<LookupResult> {
        let found = self.find(key)?;
        if let Some((response, since)) = &found.response {
            let age = secs(*since, now);
            if age < response.ttl_secs {
                return Some(LookupResult::Response(response.clone(), Age::Secs(age)));
            }
        }
        let (_, failure) = found.failed.as_ref().filter(|(until, _)| now < *until)?;
        Some(found.stale(now).unwrap_or_else(|| LookupResult::Failed(failure.clone())))
    }

    /// Returns the expired response to a query for which `get` has no result.
    pub fn stale(&mut self, key: &[u8], now: Instant) -> Option<LookupResult> {
        self.find(key)?.stale(now)
    }

    /// Stores a response that was just received. If it must not be cached, the former entry is removed
    /// nevertheless.
    pub fn put(&mut self, key: Key, response: Arc<Response>, now: Instant, bytes_max: usize) {
        if response.ttl_secs > 0 {
            self.insert(key, Entry { response: Some((response, now)), failed: None }, bytes_max);
        } else {
            self.take(&key);
        }
    }

    /// Stores the failure of a query. Returns the expired response if there is one, or the failure.
    pub fn fail(&mut self, key: Key, failure: Failure, now: Instant, bytes_max: usize) -> LookupResult {
        let mut entry = self.take(&key).unwrap_or_default();
        let stale = entry.stale(now);
        let pause = if stale.is_some() { PAUSE_WITH_STALE } else { PAUSE };
        entry.failed = Some((now + pause, failure.clone()));
        self.insert(key, entry, bytes_max.max(FAILURES_BYTES));
        stale.unwrap_or(LookupResult::Failed(failure))
    }

    /// Removes the entries for a name in wire form and for the names below it. Returns their number.
    pub fn flush(&mut self, name: &[u8]) -> usize {
        let (name, mut count) = (name.to_ascii_lowercase(), 0);
        for generation in [&mut self.young, &mut self.old] {
            for (key, entry) in generation.entries.extract_if(|key, _| is_within(key, &name)) {
                generation.bytes -= entry.bytes(&key);
                count += 1;
            }
        }
        count
    }

    pub fn entries(&self) -> usize {
        self.young.entries.len() + self.old.entries.len()
    }

    pub fn bytes(&self) -> usize {
        self.young.bytes + self.old.bytes
    }

    /// Finds an entry and moves it to the young generation, which may exceed its size until the next
    /// insertion.
    fn find(&mut self, key: &[u8]) -> Option<&Entry> {
        if let Some((key, entry)) = self.old.remove(key) {
            self.young.insert(key, entry);
        }
        self.young.entries.get(key)
    }

    fn take(&mut self, key: &[u8]) -> Option<Entry> {
        let (young, old) = (self.young.remove(key), self.old.remove(key));
        young.or(old).map(|(_, entry)| entry)
    }

    fn insert(&mut self, key: Key, entry: Entry, bytes_max: usize) {
        self.take(&key);
        let bytes = entry.bytes(&key);
        if bytes > bytes_max / 2 {
            return;
        }
        if self.young.bytes + bytes > bytes_max / 2 {
            self.old = mem::take(&mut self.young);
        }
        self.young.insert(key, entry);
        // The young generation may be too large, because `find` moves entries to it.
        if self.bytes() > bytes_max {
            self.old = Generation::default();
        }
    }
}

impl Generation {
    fn insert(&mut self, key: Key, entry: Entry) {
        self.bytes += entry.bytes(&key);
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &[u8]) -> Option<(Key, Entry)> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.bytes -= entry.bytes(&key);
        Some((key, entry))
    }
}

impl Entry {
    fn bytes(&self, key: &[u8]) -> usize {
        let error_bytes = match &self.failed {
            Some((_, Failure::Refused(Some(error)))) => error.bytes(),
            _ => 0,
        };
        ENTRY_BYTES
            + key.len()
            + error_bytes
            + self.response.as_ref().map_or(0, |(response, _)| response.bytes())
    }

    fn stale(&self, now: Instant) -> Option<LookupResult> {
        let (response, since) = self.response.as_ref()?;
        let held = Duration::from_secs(response.ttl_secs.into());
        (now < *since + held + STALE_MAX).then(|| LookupResult::Response(response.clone(), Age::Stale))
    }
}

/// Returns whether the name at the start of a key is `domain` or below it. Both are in wire form and lower case.
fn is_within(mut key: &[u8], domain: &[u8]) -> bool {
    while !key.starts_with(domain) {
        match key.split_first() {
            Some((length @ 1.., rest)) => key = rest.get(usize::from(*length)..).unwrap_or_default(),
            _ => return false,
        }
    }
    true
}

fn secs(since: Instant, now: Instant) -> u32 {
    u32::try_from(now.saturating_duration_since(since).as_secs()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::{
        super::codec::{ParsedResponse, Question},
        *,
    };

    const BYTES_MAX: usize = 64 * 1024;

    fn start() -> Instant {
        #[expect(clippy::disallowed_methods, reason = "any moment will do")]
        Instant::now()
    }

    fn key(number: u32) -> Key {
        format!("name-{number}").into_bytes().into()
    }

    /// Returns a response with an A record that has this TTL.
    fn response(ttl_secs: u32) -> Arc<Response> {
        let mut packet = vec![0, 7, 0x84, 0x80, 0, 1, 0, 1, 0, 0, 0, 0, 1, b'a', 0, 0, 1, 0, 1];
        packet.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1]);
        packet.extend_from_slice(&ttl_secs.to_be_bytes());
        packet.extend_from_slice(&[0, 4, 192, 0, 2, 1]);
        let name = Box::from(&b"\x01a\0"[..]);
        let question = Question { name, qtype: 1, qclass: 1, dnssec_ok: false, cd: false };
        let ParsedResponse::Usable(response) = question.parse_response(7, &packet) else {
            panic!("the response is usable")
        };
        Arc::new(response)
    }

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn response_is_used_until_it_expires() {
        let (mut cache, start) = (Cache::default(), start());
        cache.put(key(1), response(10), start, BYTES_MAX);
        assert_eq!(
            cache.get(&key(1), start + secs(9)),
            Some(LookupResult::Response(response(10), Age::Secs(9)))
        );
        assert_eq!(cache.get(&key(1), start + secs(10)), None);
        assert_eq!(cache.get(&key(2), start), None);
        cache.put(key(2), response(0), start, BYTES_MAX);
        assert_eq!(cache.get(&key(2), start), None, "TTL 0 must not be cached");
    }

    #[test]
    fn newer_response_that_is_not_cacheable_removes_the_older_one() {
        let (mut cache, start) = (Cache::default(), start());
        cache.put(key(1), response(10), start, BYTES_MAX);
        cache.put(key(1), response(0), start + secs(11), BYTES_MAX);
        let none = LookupResult::Failed(Failure::NoResponse);
        assert_eq!(cache.fail(key(1), Failure::NoResponse, start + secs(12), BYTES_MAX), none);
    }

    #[test]
    fn expired_response_is_used_for_a_day_if_recursors_fail() {
        let (mut cache, start) = (Cache::default(), start());
        cache.put(key(1), response(10), start, BYTES_MAX);
        let stale = LookupResult::Response(response(10), Age::Stale);
        let failed = start + secs(11);
        assert_eq!(cache.fail(key(1), Failure::NoResponse, failed, BYTES_MAX), stale);
        assert_eq!(cache.get(&key(1), failed + PAUSE_WITH_STALE / 2), Some(stale));
        assert_eq!(cache.get(&key(1), failed + PAUSE_WITH_STALE), None, "the query must be repeated");
        let last = start + secs(10) + STALE_MAX;
        let none = LookupResult::Failed(Failure::NoResponse);
        assert_eq!(cache.fail(key(1), Failure::NoResponse, last, BYTES_MAX), none);
    }

    #[test]
    fn failure_is_cached_until_a_pause_or_a_response() {
        let (mut cache, start) = (Cache::default(), start());
        let failed = LookupResult::Failed(Failure::Refused(None));
        assert_eq!(cache.fail(key(1), Failure::Refused(None), start, BYTES_MAX), failed);
        assert_eq!(cache.get(&key(1), start + PAUSE / 2), Some(failed.clone()));
        assert_eq!(cache.get(&key(1), start + PAUSE), None);
        cache.put(key(1), response(10), start, BYTES_MAX);
        assert_eq!(cache.get(&key(1), start), Some(LookupResult::Response(response(10), Age::Secs(0))));
    }

    #[test]
    fn cache_has_a_maximum_size_and_keeps_entries_in_use() {
        let (mut cache, start) = (Cache::default(), start());
        for number in 0..10_000 {
            cache.put(key(number), response(300), start, BYTES_MAX);
            assert!(cache.bytes() <= BYTES_MAX, "{} after {number}", cache.bytes());
            assert!(cache.get(&key(0), start).is_some(), "an entry in use was removed after {number}");
        }
        assert!(cache.get(&key(9_999), start).is_some() && cache.get(&key(1), start).is_none());
        assert!(cache.bytes() > BYTES_MAX / 4);
        let entries = cache.young.entries.iter().chain(&cache.old.entries);
        assert_eq!(cache.bytes(), entries.map(|(key, entry)| entry.bytes(key)).sum::<usize>());
    }

    #[test]
    fn flush_removes_a_name_and_the_names_below_it() {
        let (mut cache, start) = (Cache::default(), start());
        let keys = [&b"\x01a\0"[..], b"\x01b\x01a\0", b"\x03b\x01a\0", b"\x01a\x01b\0"]
            .map(|name| Key::from([name, &[0, 1, 0, 1, 0]].concat()));
        keys.iter().for_each(|key| cache.put(key.clone(), response(10), start, BYTES_MAX));
        assert_eq!(cache.flush(b"\x01A\0"), 2);
        assert_eq!(keys.each_ref().map(|key| cache.get(key, start).is_some()), [false, false, true, true]);
        assert_eq!((cache.flush(&[0]), cache.bytes()), (2, 0));
    }

    #[test]
    fn cache_without_space_stores_only_failures() {
        let (mut cache, start) = (Cache::default(), start());
        cache.put(key(1), response(10), start, 0);
        assert_eq!((cache.get(&key(1), start), cache.bytes()), (None, 0));
        let failed = cache.fail(key(1), Failure::NoResponse, start, 0);
        assert_eq!(cache.get(&key(1), start + PAUSE / 2), Some(failed));
        cache.put(key(1), response(10), start, 0);
        assert_eq!((cache.get(&key(1), start), cache.bytes()), (None, 0));
    }
}

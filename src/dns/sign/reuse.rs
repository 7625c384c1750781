//! Decides when a response repeats the subset of a large service that an earlier one had, so that its signature is cached.
//!
//! The responder repeats a subset by drawing it again with the same seed. The response is therefore always that of the
//! current catalog. How long a seed is used is decided before the first draw. Otherwise the subsets that need a new
//! signature would get more than their share of a traffic split.

use std::time::{Duration, Instant};

use ahash::AHashMap;

/// The seeds for the queries that recently needed new signatures for subsets.
#[derive(Default)]
pub struct Reuse {
    queries: AHashMap<u64, Seed>,
}

/// How to draw the instances of a response.
#[derive(Clone, Copy)]
pub struct Draw {
    pub seed: u64,
    /// Whether an earlier response had this seed, so that the order of the records must be changed.
    pub is_repeated: bool,
}

struct Seed {
    value: u64,
    expires: Instant,
    uses_left: usize,
    /// Number of uses of the next seed.
    uses_max: usize,
    /// Number of further seeds. After them, subsets are repeated only if one has needed a new signature.
    successors: u32,
}

/// Maximum number of responses with the same subset.
const USES_MAX: usize = 64;
/// Maximum number of responses for each record of the subset, so that small subsets still spread the load evenly.
const USES_PER_RECORD_MAX: usize = 3;
/// Maximum time for which a subset is repeated.
const LIFETIME: Duration = Duration::from_millis(10);
const SUCCESSORS: u32 = 16;
/// Maximum number of queries with a seed. When it is reached, all are removed.
const QUERIES_MAX: usize = 4096;

impl Reuse {
    /// Returns the seed for the next response to a query. `None` if its subsets are not repeated.
    pub fn next(&mut self, query: u64, now: Instant, random: &mut fastrand::Rng) -> Option<Draw> {
        let seed = self.queries.get_mut(&query)?;
        let is_repeated = seed.uses_left > 0 && now < seed.expires;
        if !is_repeated {
            let Some(successors) = seed.successors.checked_sub(1) else {
                self.queries.remove(&query);
                return None;
            };
            let (value, expires, uses_left) = (random.u64(..), now + LIFETIME, seed.uses_max);
            *seed = Seed { value, expires, uses_left, successors, ..*seed };
        }
        seed.uses_left -= 1;
        Some(Draw { seed: seed.value, is_repeated })
    }

    /// Notes that a subset with this many records has needed a new signature.
    pub fn add(&mut self, query: u64, records: usize, now: Instant) {
        if self.queries.len() >= QUERIES_MAX {
            self.queries.clear();
        }
        let unused = Seed { value: 0, expires: now, uses_left: 0, uses_max: 0, successors: 0 };
        let seed = self.queries.entry(query).or_insert(unused);
        seed.uses_max = (records * USES_PER_RECORD_MAX).clamp(1, USES_MAX);
        seed.successors = SUCCESSORS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_is_limited_in_uses_and_time() {
        let (mut reuse, mut random) = (Reuse::default(), fastrand::Rng::with_seed(1));
        let now = crate::sign::now().instant;
        assert!(reuse.next(7, now, &mut random).is_none());
        for (query, records, uses) in [(7, 70, 64), (8, 3, 9)] {
            reuse.add(query, records, now);
            let draws = std::iter::from_fn(|| reuse.next(query, now, &mut random));
            let seeds: Vec<u64> = draws.map(|draw| draw.seed).collect();
            let lengths: Vec<usize> = seeds.chunk_by(|a, b| a == b).map(<[u64]>::len).collect();
            assert_eq!(lengths, [uses; SUCCESSORS as usize]);
        }
        reuse.add(7, 70, now);
        let draws = [0, 9, 10].map(|ms| reuse.next(7, now + Duration::from_millis(ms), &mut random).unwrap());
        assert_eq!(draws.map(|draw| draw.is_repeated), [false, true, false]);
    }
}

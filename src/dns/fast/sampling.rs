//! Draws candidates in random order, at a cost that does not depend on how many there are.
//!
//! A candidate is an instance or address that a response may contain. Candidates are grouped by chunk.
//! Without weights every order is equally likely. With weights each draw picks among the remaining candidates
//! in proportion to their weights; candidates of weight 0 come last.

use std::ops::Range;

/// One candidate: a chunk, and a position in the chunk's list of candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub chunk: u32,
    pub at: u32,
}

/// Weights of one chunk's candidates.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Weights<'a> {
    Equal(u16),
    /// Running sums: entry `n` is the total weight of the candidates 0 to `n`.
    Sums(&'a [u32]),
}

/// Draws candidates one by one. Reused for all queries of a thread, so that it does not allocate.
#[derive(Default)]
pub struct Sampler {
    counts: Vec<u32>,
    total: usize,
    /// Weight of all candidates, unless their weights differ.
    equal: Option<u16>,
    /// Whether the weights of the candidates differ.
    differ: bool,
    /// For each chunk, the total weight of the candidates up to its end. If all weights are equal, the number
    /// of these candidates.
    sums: Vec<u64>,
    state: State,
    order: Vec<Candidate>,
    keyed: Vec<(f64, Candidate)>,
}

#[derive(Clone, Copy)]
enum State {
    /// Draws with replacement, this many times at most. It may return a candidate again.
    Replacing { draws: usize },
    /// `order` is shuffled as far as it was read.
    Shuffling { next: usize },
    /// `keyed` is in order up to `sorted`.
    Sorting { next: usize, sorted: usize },
    /// Returns `order` as it is, and then continues with `Replacing`. `draws` is `None` if `order` has all candidates.
    Listing { next: usize, draws: Option<usize> },
}

impl Default for State {
    fn default() -> Self {
        State::Sorting { next: 0, sorted: 0 }
    }
}

impl Sampler {
    pub fn clear(&mut self) {
        self.counts.clear();
        self.total = 0;
        self.equal = None;
        self.differ = false;
    }

    /// Adds a chunk with `count` candidates. `equal` is the weight that they share, if they do.
    pub fn push(&mut self, count: usize, equal: Option<u16>) {
        self.counts.push(count as u32);
        self.total += count;
        if count > 0 {
            self.differ |= equal.is_none() || self.equal.is_some_and(|known| Some(known) != equal);
            self.equal = equal;
        }
    }

    /// Number of candidates in all chunks.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Starts a new random order, of which the caller expects to use `wanted` candidates. `weights` returns
    /// those of a chunk.
    pub fn start<'a>(&mut self, wanted: usize, weights: impl Fn(u32) -> Weights<'a>) {
        // Drawing with replacement is cheapest as long as most draws return a new candidate.
        let draw_few = 2 * wanted < self.total;
        if !self.differ && !draw_few {
            self.list_all();
            self.state = State::Shuffling { next: 0 };
            return;
        }
        self.sums.clear();
        let mut sum = 0;
        for (chunk, count) in self.counts.iter().enumerate() {
            sum += if self.differ { weights(chunk as u32).total(*count) } else { u64::from(*count) };
            self.sums.push(sum);
        }
        // If a few candidates have nearly all the weight, most draws return them again.
        let draws_max = if self.differ { 4 * wanted + 64 } else { self.total };
        self.state = State::Replacing { draws: if draw_few && sum > 0 { draws_max } else { 0 } };
    }

    /// Starts an order that begins with the candidates `first` of the last chunk. Those in each range of `ties` are
    /// shuffled. Unless `has_all` is set, all candidates follow in random order, so `next` may return one twice. All
    /// weights must be equal.
    pub fn start_with(
        &mut self,
        first: &[u32],
        ties: &[Range<u32>],
        has_all: bool,
        wanted: usize,
        random: &mut fastrand::Rng,
    ) {
        let chunk = self.counts.len() as u32 - 1;
        let ties = ties.iter().map(|tie| tie.start as usize..tie.end as usize);
        let ties = ties.take_while(|tie| tie.start < wanted);
        let end = ties.clone().fold(wanted.min(first.len()), |end, tie| end.max(tie.end));
        self.order.clear();
        self.order.extend(first[..end].iter().map(|at| Candidate { chunk, at: *at }));
        for tie in ties {
            (tie.start..tie.end.min(wanted)).for_each(|at| self.order.swap(at, random.usize(at..tie.end)));
        }
        self.sums.clear();
        self.sums.resize(chunk as usize, 0);
        self.sums.push(self.total as u64);
        let draws = if 2 * wanted < self.total { self.total } else { 0 };
        self.state = match end {
            0 => State::Replacing { draws },
            _ => State::Listing { next: 0, draws: (!has_all || end < first.len()).then_some(draws) },
        };
    }

    /// Returns whether `next` may return a candidate twice. The caller must skip it then.
    pub fn repeats(&self) -> bool {
        matches!(self.state, State::Replacing { .. } | State::Listing { .. })
    }

    /// Returns the next candidate in the random order, or `None` after the last one. `weights` must return
    /// the same weights as the function passed to `start`.
    #[inline(always)]
    pub fn next<'a>(
        &mut self,
        weights: impl Fn(u32) -> Weights<'a>,
        random: &mut fastrand::Rng,
    ) -> Option<Candidate> {
        if let State::Replacing { draws: 0 } = self.state {
            self.order_all(&weights, random);
        }
        match &mut self.state {
            State::Replacing { draws } => {
                *draws -= 1;
                let point = random.u64(..self.sums.last().copied()?);
                let chunk =
                    if let [_] = self.sums[..] { 0 } else { self.sums.partition_point(|sum| *sum <= point) };
                let rest = point - chunk.checked_sub(1).map_or(0, |before| self.sums[before]);
                let at = if self.differ { weights(chunk as u32).find(rest) } else { rest as u32 };
                Some(Candidate { chunk: chunk as u32, at })
            }
            State::Shuffling { next } => {
                let at = *next;
                let left = self.order.len().checked_sub(at).filter(|left| *left > 0)?;
                *next += 1;
                self.order.swap(at, at + random.usize(..left));
                Some(self.order[at])
            }
            State::Sorting { next, sorted } => {
                if next == sorted {
                    *sorted = sort_some(&mut self.keyed, *next);
                }
                *next += 1;
                self.keyed.get(*next - 1).map(|(_, candidate)| *candidate)
            }
            State::Listing { next, draws } => {
                let candidate = *self.order.get(*next)?;
                *next += 1;
                if let Some(draws) = draws.filter(|_| *next == self.order.len()) {
                    self.state = State::Replacing { draws };
                }
                Some(candidate)
            }
        }
    }

    /// Puts all candidates in order, because the caller saw most of them or a few have nearly all the weight.
    #[cold]
    fn order_all<'a>(&mut self, weights: impl Fn(u32) -> Weights<'a>, random: &mut fastrand::Rng) {
        if self.differ {
            self.assign_keys(weights, random);
            self.state = State::Sorting { next: 0, sorted: 0 };
        } else {
            self.list_all();
            self.state = State::Shuffling { next: 0 };
        }
    }

    fn list_all(&mut self) {
        self.order.clear();
        for (chunk, count) in self.counts.iter().enumerate() {
            self.order.extend((0..*count).map(|at| Candidate { chunk: chunk as u32, at }));
        }
    }

    fn assign_keys<'a>(&mut self, weights: impl Fn(u32) -> Weights<'a>, random: &mut fastrand::Rng) {
        self.keyed.clear();
        for (chunk, count) in self.counts.iter().enumerate() {
            let weights = weights(chunk as u32);
            let candidates = (0..*count).map(|at| Candidate { chunk: chunk as u32, at });
            self.keyed.extend(candidates.map(|it| (sort_key(weights.at(it.at), random), it)));
        }
    }
}

/// Sorts the smallest keys after the first `sorted` ones, because few responses need all of them. Returns how
/// many are sorted then.
pub fn sort_some<T>(keyed: &mut [(f64, T)], sorted: usize) -> usize {
    const SORTED_MIN: usize = 128;
    let end = keyed.len().min((2 * sorted).max(SORTED_MIN));
    let (rest, by_key) = (&mut keyed[sorted..], |a: &(f64, T), b: &(f64, T)| a.0.total_cmp(&b.0));
    if end - sorted < rest.len() {
        rest.select_nth_unstable_by(end - sorted, by_key);
    }
    rest[..end - sorted].sort_unstable_by(by_key);
    end
}

/// Returns a random number for a weight. Sorting by it gives the order that repeated weighted draws would
/// give (Efraimidis and Spirakis, 2006). Weight 0 sorts last.
pub fn sort_key(weight: u32, random: &mut fastrand::Rng) -> f64 {
    /// Sort key for the weight 0. It is larger than all other keys.
    const LAST: f64 = 1e3;
    let chance = random.f64();
    if weight == 0 { LAST + chance } else { -(1.0 - chance).ln() / f64::from(weight) }
}

impl Weights<'_> {
    fn total(self, count: u32) -> u64 {
        match self {
            Weights::Equal(weight) => u64::from(weight) * u64::from(count),
            Weights::Sums(sums) => sums.last().copied().unwrap_or(0).into(),
        }
    }

    /// Returns the candidate whose share of the total weight contains `point`.
    fn find(self, point: u64) -> u32 {
        match self {
            Weights::Equal(weight) => (point / u64::from(weight)) as u32,
            Weights::Sums(sums) => sums.partition_point(|sum| u64::from(*sum) <= point) as u32,
        }
    }

    /// Returns the weight of one candidate.
    fn at(self, at: u32) -> u32 {
        match self {
            Weights::Equal(weight) => weight.into(),
            Weights::Sums(sums) => {
                let at = at as usize;
                sums[at] - at.checked_sub(1).map_or(0, |before| sums[before])
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Draws until `take` different candidates are found, or none is left.
    fn draw<'a>(
        sampler: &mut Sampler,
        wanted: usize,
        take: usize,
        weights: impl Fn(u32) -> Weights<'a> + Copy,
        random: &mut fastrand::Rng,
    ) -> Vec<Candidate> {
        let (mut seen, mut drawn) = (BTreeSet::new(), Vec::new());
        sampler.start(wanted, weights);
        while drawn.len() < take {
            let Some(candidate) = sampler.next(weights, random) else { break };
            if seen.insert((candidate.chunk, candidate.at)) {
                drawn.push(candidate);
            }
        }
        drawn
    }

    fn draw_equal(
        counts: &[usize],
        wanted: usize,
        take: usize,
        random: &mut fastrand::Rng,
    ) -> Vec<Candidate> {
        let mut sampler = Sampler::default();
        counts.iter().for_each(|count| sampler.push(*count, Some(1)));
        draw(&mut sampler, wanted, take, |_| Weights::Equal(1), random)
    }

    /// Draws all candidates with these weights. Returns their weights in the order of the draws.
    fn draw_weighted(chunks: &[&[u16]], wanted: usize, random: &mut fastrand::Rng) -> Vec<u16> {
        let running_sums = |chunk: &&[u16]| {
            let mut sum = 0;
            let sums = chunk.iter().map(|weight| {
                sum += u32::from(*weight);
                sum
            });
            sums.collect::<Vec<u32>>()
        };
        let sums: Vec<Vec<u32>> = chunks.iter().map(running_sums).collect();
        let mut sampler = Sampler::default();
        sums.iter().for_each(|sums| sampler.push(sums.len(), None));
        let weights = |chunk: u32| Weights::Sums(&sums[chunk as usize]);
        let drawn = draw(&mut sampler, wanted, usize::MAX, weights, random);
        drawn.into_iter().map(|candidate| chunks[candidate.chunk as usize][candidate.at as usize]).collect()
    }

    #[test]
    fn weighted_order_has_each_candidate_once_and_weight_zero_last() {
        let mut random = fastrand::Rng::with_seed(5);
        let many: Vec<u16> = (0..600).map(|at| [0, 1, 65_535][at % 3]).collect();
        let shapes: [&[&[u16]]; 5] =
            [&[&[1, 2]], &[&[0, 0, 5]], &[&[0], &[], &[7, 7, 65_535]], &[&[0, 0]], &[&many, &[1], &many]];
        for chunks in shapes {
            for wanted in [0, 1, 3, 5000] {
                let drawn = draw_weighted(chunks, wanted, &mut random);
                let first_zero = drawn.iter().position(|weight| *weight == 0).unwrap_or(drawn.len());
                assert!(drawn[first_zero..].iter().all(|weight| *weight == 0), "{chunks:?}");
                let sorted = |mut weights: Vec<u16>| {
                    weights.sort_unstable();
                    weights
                };
                assert_eq!(sorted(drawn), sorted(chunks.concat()), "{chunks:?} {wanted}");
            }
        }
    }

    /// The first candidate is drawn by weight, and so is the second among the remaining ones.
    #[test]
    fn draws_follow_weights() {
        let mut random = fastrand::Rng::with_seed(6);
        let chunks: &[&[u16]] = &[&[1, 2], &[4, 13]];
        for wanted in [1, 4] {
            let (mut first, mut second, rounds) = ([0u32; 14], 0u32, 40_000);
            for _ in 0..rounds {
                let drawn = draw_weighted(chunks, wanted, &mut random);
                first[usize::from(drawn[0])] += 1;
                second += u32::from(drawn[..2] == [13, 4]);
            }
            for (weight, expected) in [(1, 0.05), (2, 0.1), (4, 0.2), (13, 0.65)] {
                let share = f64::from(first[weight]) / f64::from(rounds);
                assert!((share - expected).abs() < 0.01, "{weight}: {share} for {wanted}");
            }
            let share = f64::from(second) / f64::from(rounds);
            assert!((share - 0.65 * 4.0 / 7.0).abs() < 0.01, "{share}");
        }
    }

    #[test]
    fn every_candidate_is_drawn_once() {
        let mut random = fastrand::Rng::with_seed(3);
        for counts in [&[0][..], &[1], &[3], &[200, 56], &[200, 57], &[512, 0, 300], &[0, 0, 700, 1]] {
            for wanted in [0, 1, 3, 73, 5000] {
                let mut all = draw_equal(counts, wanted, usize::MAX, &mut random);
                all.sort_by_key(|candidate| (candidate.chunk, candidate.at));
                let chunk = |chunk: usize| {
                    (0..counts[chunk]).map(move |at| Candidate { chunk: chunk as u32, at: at as u32 })
                };
                let expected: Vec<Candidate> = (0..counts.len()).flat_map(chunk).collect();
                assert_eq!(all, expected, "{counts:?} {wanted}");
            }
        }
    }

    /// Each candidate is as often first as any other, and the second does not depend on the first.
    #[test]
    fn draws_are_uniform_and_independent() {
        let mut random = fastrand::Rng::with_seed(4);
        for counts in [&[5, 2][..], &[2, 0, 9, 1]] {
            let total: usize = counts.iter().sum();
            let place = |candidate: Candidate| {
                counts[..candidate.chunk as usize].iter().sum::<usize>() + candidate.at as usize
            };
            for wanted in [2, total] {
                let mut pairs = vec![0u32; total * total];
                let expected = 3_000;
                for _ in 0..expected * total * (total - 1) {
                    let drawn = draw_equal(counts, wanted, 2, &mut random);
                    pairs[place(drawn[0]) * total + place(drawn[1])] += 1;
                }
                for (pair, count) in pairs.iter().enumerate().filter(|(pair, _)| pair % (total + 1) != 0) {
                    let off = f64::from(*count) / expected as f64 - 1.0;
                    assert!(off.abs() < 0.1, "{counts:?}: pair {pair} is off by {off}");
                }
            }
        }
    }
}

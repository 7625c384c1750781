//! Draws different positions of a list, with the first steps of a Fisher-Yates shuffle.
//!
//! Each sequence of positions is equally likely. The steps are undone afterwards, so the cost does not depend on the length of
//! the list.

/// Buffers that are reused for all queries of a thread.
#[derive(Default)]
pub struct Shuffle {
    /// Has each number at its own position, except during a draw. It is as long as the longest list.
    positions: Vec<u32>,
    /// The positions that the current draw has changed.
    changed: Vec<u32>,
}

impl Shuffle {
    /// Calls `take` with each of the `places` and another position below `total`. `places` must not have more items.
    #[inline]
    pub fn draw<P>(
        &mut self,
        total: usize,
        places: impl ExactSizeIterator<Item = P>,
        random: &mut fastrand::Rng,
        mut take: impl FnMut(P, usize),
    ) {
        if self.positions.len() < total {
            self.positions.extend(self.positions.len() as u32..total as u32);
        }
        self.changed.resize(places.len(), 0);
        let positions = &mut self.positions[..total];
        for (step, (place, changed)) in places.zip(&mut self.changed).enumerate() {
            let at = step + random.u32(..(total - step) as u32) as usize;
            take(place, positions[at] as usize);
            (positions[at], *changed) = (positions[step], at as u32);
        }
        self.changed.iter().for_each(|at| positions[*at as usize] = *at);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn each_sequence_of_different_positions_is_equally_likely() {
        const EXPECTED: usize = 2_000;
        let (mut shuffle, mut random) = (Shuffle::default(), fastrand::Rng::with_seed(1));
        for (total, wanted, sequences) in [(4, 4, 24), (1, 1, 1), (7, 2, 42), (3, 0, 1), (4, 3, 24)] {
            let mut counts = HashMap::new();
            for _ in 0..EXPECTED * sequences {
                let mut drawn = Vec::new();
                shuffle.draw(total, 0..wanted, &mut random, |_, at| {
                    assert!(at < total && !drawn.contains(&at), "{at} after {drawn:?}");
                    drawn.push(at);
                });
                *counts.entry(drawn).or_insert(0) += 1;
            }
            assert_eq!(counts.len(), sequences);
            assert!(counts.values().all(|count| EXPECTED.abs_diff(*count) < EXPECTED / 10), "{counts:?}");
            assert!(shuffle.positions.iter().copied().eq(0..shuffle.positions.len() as u32));
        }
    }
}

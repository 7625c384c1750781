//! Network coordinates of this member, computed from the round trips of probes with the Vivaldi algorithm.
//! Each round trip moves the member closer to the peer that responded, or further away. The parameters are
//! those of Consul.

use std::{collections::HashMap, sync::Arc, time::Duration};

use lictor_catalog::Coordinate;

/// Coordinates of this member in one pool.
pub struct Coordinates {
    own: Coordinate,
    /// Differences between the last measured and estimated round trips.
    differences: [f64; WINDOW],
    /// Index in `differences` that is overwritten next.
    next_difference: usize,
    /// The last round trips to each peer. Their median is used, so that one slow response has no effect.
    round_trips: HashMap<u64, RoundTrips>,
    rng: fastrand::Rng,
    resets: u64,
}

/// Error returned if a round trip cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinateError {
    #[error("the peer's coordinates are invalid: a number is not finite, or their number is wrong")]
    Peer,
    #[error("the round trip is longer than {} s", ROUND_TRIP_MAX.as_secs())]
    RoundTrip,
}

/// The last round trips to a peer, in seconds.
#[derive(Clone, Copy, Default)]
struct RoundTrips {
    last: [f64; ROUND_TRIPS],
    count: usize,
}

const ERROR_MAX: f64 = 1.5;
/// Maximum share of one measurement in the new error estimate.
const ERROR_SHARE: f64 = 0.25;
/// Maximum share of the difference between measured and estimated round trip by which one measurement moves
/// this member.
const FORCE_SHARE: f64 = 0.25;
const HEIGHT_MIN: f64 = 10e-6;
const WINDOW: usize = 20;
const ROUND_TRIPS: usize = 3;
/// Pulls all members back to the origin, so that they do not drift away together. The force grows with the
/// distance.
const GRAVITY: f64 = 150.0;
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);
/// Two positions closer than this are treated as the same. Also the shortest round trip, in seconds.
const DISTANCE_MIN: f64 = 1e-6;
/// Maximum number of peers remembered. Beyond it, all are forgotten and measured again.
const PEERS_MAX: usize = 1 << 14;

impl Coordinates {
    pub fn new(seed: u64) -> Coordinates {
        Coordinates {
            own: Coordinate::origin(),
            differences: [0.0; WINDOW],
            next_difference: 0,
            round_trips: HashMap::new(),
            rng: fastrand::Rng::with_seed(seed),
            resets: 0,
        }
    }

    pub fn coordinate(&self) -> &Coordinate {
        &self.own
    }

    /// Returns how often the coordinates were reset because they became invalid.
    pub fn resets(&self) -> u64 {
        self.resets
    }

    /// Updates the coordinates with a round trip to `peer`, which reported its own coordinates as `place`.
    ///
    /// # Errors
    /// If the round trip or the peer's coordinates are invalid. Nothing changes then.
    pub fn update(
        &mut self,
        peer: u64,
        place: &Coordinate,
        round_trip: Duration,
    ) -> Result<(), CoordinateError> {
        if !place.is_valid() {
            return Err(CoordinateError::Peer);
        }
        if round_trip > ROUND_TRIP_MAX {
            return Err(CoordinateError::RoundTrip);
        }
        if self.round_trips.len() >= PEERS_MAX && !self.round_trips.contains_key(&peer) {
            self.round_trips.clear();
        }
        // A round trip of zero would lead to a division by zero.
        let round_trip =
            self.round_trips.entry(peer).or_default().add(round_trip.as_secs_f64()).max(DISTANCE_MIN);
        self.update_position(place, round_trip);
        self.update_adjustment(place, round_trip);
        self.apply_gravity();
        if !self.own.is_valid() {
            (self.own, self.differences, self.resets) =
                (Coordinate::origin(), [0.0; WINDOW], self.resets + 1);
        }
        Ok(())
    }

    /// Forgets a peer that has left the pool.
    pub fn forget(&mut self, peer: u64) {
        self.round_trips.remove(&peer);
    }

    /// Moves this member. Of two members, the one with the larger error moves more.
    fn update_position(&mut self, place: &Coordinate, round_trip: f64) {
        let estimated = self.own.distance(place);
        let errors = (self.own.error + place.error).max(DISTANCE_MIN);
        let weight = self.own.error / errors;
        let relative_error = (estimated - round_trip).abs() / round_trip;
        let part = ERROR_SHARE * weight;
        self.own.error = (part * relative_error + self.own.error * (1.0 - part)).min(ERROR_MAX);
        let force = FORCE_SHARE * weight * (round_trip - estimated);
        let (direction, distance) = self.direction_from(&place.vec);
        self.move_by(&direction, force);
        if distance > DISTANCE_MIN {
            let height = (self.own.height + place.height) * force / distance + self.own.height;
            self.own.height = height.max(HEIGHT_MIN);
        }
    }

    /// Updates the adjustment: the part of the round trips that the position does not explain.
    fn update_adjustment(&mut self, place: &Coordinate, round_trip: f64) {
        let bare = Coordinate { adjustment: 0.0, ..self.own.clone() };
        self.differences[self.next_difference] =
            round_trip - bare.distance(&Coordinate { adjustment: 0.0, ..place.clone() });
        self.next_difference = (self.next_difference + 1) % WINDOW;
        self.own.adjustment = self.differences.iter().sum::<f64>() / (2.0 * WINDOW as f64);
    }

    fn apply_gravity(&mut self) {
        let (direction, distance) = self.direction_from(&[0.0; Coordinate::DIMENSIONS]);
        if distance > DISTANCE_MIN {
            self.move_by(&direction, -(distance / GRAVITY).powi(2));
        }
    }

    fn move_by(&mut self, direction: &[f64; Coordinate::DIMENSIONS], force: f64) {
        let moved: Vec<f64> =
            self.own.vec.iter().zip(direction).map(|(at, part)| at + part * force).collect();
        self.own.vec = Arc::from(moved);
    }

    /// Returns the unit vector from `place` to this member, and their distance. If both are at the same
    /// position, the direction is random.
    fn direction_from(&mut self, place: &[f64]) -> ([f64; Coordinate::DIMENSIONS], f64) {
        let length = |vec: &[f64]| vec.iter().map(|part| part * part).sum::<f64>().sqrt();
        let mut away: [f64; Coordinate::DIMENSIONS] = std::array::from_fn(|at| self.own.vec[at] - place[at]);
        let distance = length(&away);
        if distance > DISTANCE_MIN {
            return (away.map(|part| part / distance), distance);
        }
        loop {
            away = std::array::from_fn(|_| self.rng.f64() - 0.5);
            let chance = length(&away);
            if chance > DISTANCE_MIN {
                return (away.map(|part| part / chance), 0.0);
            }
        }
    }
}

impl RoundTrips {
    /// Adds a round trip, and returns the median of the last ones.
    fn add(&mut self, round_trip: f64) -> f64 {
        self.last[self.count % ROUND_TRIPS] = round_trip;
        self.count += 1;
        let mut sorted = self.last;
        let sorted = &mut sorted[..self.count.min(ROUND_TRIPS)];
        sorted.sort_by(f64::total_cmp);
        sorted[sorted.len() / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: f64 = 1e-3;

    /// Simulates members in a plane that probe each other at random. Returns the median relative error of the
    /// estimated round trips.
    fn median_error(seed: u64, members: usize, rounds: usize, jitter: f64) -> f64 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let places: Vec<(f64, f64, f64)> =
            (0..members).map(|_| (rng.f64() * 50.0, rng.f64() * 50.0, rng.f64() * 5.0 + 0.1)).collect();
        let round_trip = |a: usize, b: usize| {
            let (one, other) = (places[a], places[b]);
            ((one.0 - other.0).hypot(one.1 - other.1) + one.2 + other.2) * MS
        };
        let mut all: Vec<Coordinates> = (0..members as u64).map(|at| Coordinates::new(seed + at)).collect();
        for _ in 0..rounds {
            for at in 0..members {
                let peer = (at + rng.usize(1..members)) % members;
                let place = all[peer].coordinate().clone();
                let took = round_trip(at, peer) * (1.0 + jitter * rng.f64());
                all[at].update(peer as u64, &place, Duration::from_secs_f64(took)).unwrap();
            }
        }
        let mut off = Vec::new();
        for a in 0..members {
            for b in 0..a {
                let estimated = all[a].coordinate().distance(all[b].coordinate());
                off.push((estimated - round_trip(a, b)).abs() / round_trip(a, b));
            }
        }
        off.sort_by(f64::total_cmp);
        off[off.len() / 2]
    }

    #[test]
    fn coordinates_converge_to_the_round_trips() {
        for seed in 0..3 {
            let exact = median_error(seed, 30, 600, 0.0);
            assert!(exact < 0.05, "seed {seed}: relative error {exact}");
            let noisy = median_error(seed, 30, 600, 0.3);
            assert!(noisy < 0.25, "seed {seed}: relative error {noisy} with jitter");
            let early = median_error(seed, 30, 5, 0.0);
            assert!(early > exact, "seed {seed}: {early} before, {exact} after");
        }
    }

    #[test]
    fn single_slow_response_has_no_effect() {
        let mut own = Coordinates::new(1);
        let peer = Coordinate::origin();
        for _ in 0..100 {
            own.update(1, &peer, Duration::from_millis(10)).unwrap();
        }
        let before = own.coordinate().distance(&peer);
        own.update(1, &peer, Duration::from_secs(5)).unwrap();
        let after = own.coordinate().distance(&peer);
        assert!((before - after).abs() < MS && (before - 10.0 * MS).abs() < MS, "{before} {after}");
    }

    #[test]
    fn invalid_coordinates_are_rejected() {
        let mut own = Coordinates::new(1);
        let before = own.coordinate().clone();
        let nan = Coordinate { height: f64::NAN, ..Coordinate::origin() };
        let short = Coordinate { vec: Arc::new([0.0; 3]), ..Coordinate::origin() };
        assert_eq!(own.update(1, &nan, Duration::from_millis(1)), Err(CoordinateError::Peer));
        assert_eq!(own.update(1, &short, Duration::from_millis(1)), Err(CoordinateError::Peer));
        assert_eq!(own.update(1, &before, Duration::from_secs(11)), Err(CoordinateError::RoundTrip));
        assert_eq!(*own.coordinate(), before);
        own.update(1, &before, Duration::ZERO).unwrap();
        assert!(own.coordinate().is_valid());
    }

    /// Coordinates that overflow are reset, and a peer that reports such numbers does no lasting damage.
    #[test]
    fn coordinates_that_overflow_are_reset() {
        let mut own = Coordinates::new(1);
        let far = Coordinate { vec: Arc::new([f64::MAX; 8]), height: f64::MAX, ..Coordinate::origin() };
        own.update(1, &far, Duration::from_millis(1)).unwrap();
        assert!(own.coordinate().is_valid());
        assert_eq!((own.resets(), own.coordinate()), (1, &Coordinate::origin()));
        own.update(2, &Coordinate::origin(), Duration::from_millis(1)).unwrap();
        assert_ne!(own.coordinate(), &Coordinate::origin());
    }

    #[test]
    fn number_of_remembered_peers_is_limited() {
        let mut own = Coordinates::new(1);
        let place = Coordinate::origin();
        for peer in 0..PEERS_MAX as u64 + 10 {
            own.update(peer, &place, Duration::from_millis(1)).unwrap();
        }
        assert!(own.round_trips.len() <= PEERS_MAX);
        own.forget(PEERS_MAX as u64);
        assert_eq!(own.round_trips.len(), 9);
    }
}

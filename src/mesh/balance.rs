//! Chooses the endpoints that a connection of the built-in proxy tries, without I/O.

use std::time::Duration;

use ahash::AHashMap;
use tokio::time::Instant;

use crate::{Endpoint, Upstream, UpstreamTarget};
use lictor_catalog::Text;

/// The time of the last attempt at each endpoint, if it failed.
#[derive(Default)]
pub struct Failures(AHashMap<(Text, u16), Instant>);

/// How long an endpoint that has failed is tried only after all others.
const PENALTY: Duration = Duration::from_secs(10);
/// Maximum number of endpoints of one target that a connection tries. It then fails over to the next target.
const ATTEMPTS_PER_TARGET_MAX: usize = 8;

impl Failures {
    pub fn record(&mut self, endpoint: &Endpoint, is_success: bool, now: Instant) {
        let key = (endpoint.address.clone(), endpoint.port);
        if is_success {
            self.0.remove(&key);
            return;
        }
        self.0.retain(|_, failed| now < *failed + PENALTY);
        self.0.insert(key, now);
    }

    fn contains(&self, endpoint: &Endpoint, now: Instant) -> bool {
        let failed = || self.0.get(&(endpoint.address.clone(), endpoint.port));
        !self.0.is_empty() && failed().is_some_and(|failed| now < *failed + PENALTY)
    }
}

/// Draws a split, and returns its endpoints in the order of the attempts: the targets in the order of failover, and the
/// endpoints of each by their weights. Endpoints that have failed recently come last.
pub fn attempts<'a>(
    upstream: &'a Upstream,
    failures: &Failures,
    now: Instant,
    random: &mut fastrand::Rng,
) -> Vec<(&'a UpstreamTarget, &'a Endpoint)> {
    // The chance of having the lowest number is proportional to the weight. A weight of 0 gives infinity.
    let mut draw = |weight: f64| -random.f64().max(f64::MIN_POSITIVE).ln() / weight;
    let splits = upstream.splits.iter().map(|split| (draw(split.weight), split));
    let Some((_, split)) = splits.min_by(|a, b| a.0.total_cmp(&b.0)) else { return Vec::new() };
    let mut attempts = Vec::new();
    for target in &split.targets {
        let rank = |endpoint: &'a Endpoint| {
            (failures.contains(endpoint, now), draw(endpoint.weight.into()), endpoint)
        };
        let mut ranked: Vec<_> = target.endpoints.iter().map(rank).collect();
        let order = |a: &(bool, f64, _), b: &(bool, f64, _)| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1));
        if ranked.len() > ATTEMPTS_PER_TARGET_MAX {
            ranked.select_nth_unstable_by(ATTEMPTS_PER_TARGET_MAX, order);
            ranked.truncate(ATTEMPTS_PER_TARGET_MAX);
        }
        ranked.sort_by(order);
        attempts.extend(ranked.into_iter().map(|(has_failed, _, endpoint)| (has_failed, target, endpoint)));
    }
    attempts.sort_by_key(|(has_failed, ..)| *has_failed);
    attempts.into_iter().map(|(_, target, endpoint)| (target, endpoint)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns a target whose endpoints have these ports and weights.
    fn target(endpoints: &[(u16, u32)]) -> Value {
        let endpoint =
            |(port, weight): &(u16, u32)| json!({ "Address": "10.0.0.1", "Port": port, "Weight": weight });
        let endpoints: Vec<Value> = endpoints.iter().map(endpoint).collect();
        json!({ "Service": "db", "Datacenter": "dc1", "ServiceURI": "", "SNI": "", "ConnectTimeoutMs": 1, "Endpoints": endpoints })
    }

    #[test]
    fn splits_and_endpoints_are_drawn_by_weight() {
        let split = |weight: f64, endpoints| json!({ "Weight": weight, "Targets": [target(endpoints)] });
        let splits = [split(90.0, &[(0, 2), (1, 1)]), split(10.0, &[(2, 1)]), split(0.0, &[(3, 1)])];
        let upstream: Upstream = serde_json::from_value(json!({ "Splits": splits })).unwrap();
        let (mut random, mut counts) = (fastrand::Rng::with_seed(1), [0_u32; 4]);
        for _ in 0..10_000 {
            let attempts = attempts(&upstream, &Failures::default(), Instant::now(), &mut random);
            counts[usize::from(attempts[0].1.port)] += 1;
        }
        assert_eq!(counts.map(|count| (count + 500) / 1000), [6, 3, 1, 0], "{counts:?}");
        assert_eq!(counts[3], 0);
    }

    #[test]
    fn failed_endpoint_is_tried_last_for_some_time() {
        let targets = [target(&[]), target(&[(1, 1)]), target(&[(2, 1)])];
        let upstream: Upstream =
            serde_json::from_value(json!({ "Splits": [{ "Weight": 100.0, "Targets": targets }] })).unwrap();
        let (mut failures, now) = (Failures::default(), Instant::now());
        let ports = |failures: &Failures, now| -> Vec<u16> {
            let attempts = attempts(&upstream, failures, now, &mut fastrand::Rng::with_seed(1));
            attempts.iter().map(|(_, endpoint)| endpoint.port).collect()
        };
        assert_eq!(ports(&failures, now), [1, 2]);
        let first = &upstream.splits[0].targets[1].endpoints[0];
        failures.record(first, false, now);
        assert_eq!((ports(&failures, now), ports(&failures, now + PENALTY)), (vec![2, 1], vec![1, 2]));
        failures.record(first, true, now);
        assert_eq!(ports(&failures, now), [1, 2]);
    }
}

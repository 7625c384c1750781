//! Decides how long an agent waits before it costs the servers another handshake. It does no I/O.
//!
//! The pauses grow with the number of members, so that the retries of all agents together have the same rate in a datacenter of
//! any size. In a small one, they are shorter than the pauses of the callers, and have no effect.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use tokio::time::Instant;

use lictor_io::backoff::Backoff;

#[derive(Default)]
pub struct Redial {
    /// Number of agents in the datacenter.
    pub members: usize,
    /// Time until which the servers count as overloaded.
    pub slow_until: Option<Instant>,
    /// The servers that have postponed the last handshake.
    postponed: BTreeMap<SocketAddr, Postponement>,
}

struct Postponement {
    until: Instant,
    retries: u32,
}

/// Pauses between two rounds of handshakes, for each member. With 5,000 members, they grow from 7.5 s to a minute.
const PAUSES_PER_MEMBER: Backoff =
    Backoff::doubling(Duration::from_micros(1500), Duration::from_millis(12)).with_jitter(0.5, 1.5);
/// Number of members up to which all agents may connect at the same moment.
const SMALL_DATACENTER: usize = 100;
/// Time over which agents spread their reaction to the same event, for each further member.
const SPREAD_PER_MEMBER: Duration = Duration::from_millis(2);
/// With overloaded servers, a smaller datacenter gets the pauses for this number of members.
const OVERLOAD_MEMBERS: usize = 1000;
/// Time for which the servers count as overloaded after one has postponed a handshake.
const OVERLOAD_TIME: Duration = Duration::from_secs(30);

impl Redial {
    /// Returns the pause after a round of handshakes without success. `random` is between 0 and 1.
    pub fn pause(&self, retries: u32, now: Instant, random: f64) -> Duration {
        let members = if self.is_overloaded(now) { self.members.max(OVERLOAD_MEMBERS) } else { self.members };
        PAUSES_PER_MEMBER.random_pause(retries, random).mul_f64(members as f64)
    }

    /// Returns the delay of the first handshake after an event that many agents notice together.
    pub fn spread(&self, random: f64) -> Duration {
        SPREAD_PER_MEMBER.mul_f64(self.members.saturating_sub(SMALL_DATACENTER) as f64 * random)
    }

    pub fn is_overloaded(&self, now: Instant) -> bool {
        Some(now) < self.slow_until
    }

    /// Returns whether this server gets no handshake now.
    pub fn is_postponed(&self, server: SocketAddr, now: Instant) -> bool {
        self.postponed.get(&server).is_some_and(|postponement| now < postponement.until)
    }

    /// Records that a server has answered a handshake with "later".
    pub fn postpone(&mut self, server: SocketAddr, now: Instant, random: f64) {
        // Handshakes that were open together count once.
        if self.is_postponed(server, now) {
            return;
        }
        self.slow_until = Some(now + OVERLOAD_TIME);
        self.postponed.retain(|_, postponement| now < postponement.until + OVERLOAD_TIME);
        let retries = self.postponed.get(&server).map_or(0, |former| former.retries.saturating_add(1));
        let until = now + self.pause(retries, now, random);
        self.postponed.insert(server, Postponement { until, retries });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_with_the_retries_and_the_members() {
        let cases =
            [(10, [15, 30, 120], 0), (100, [150, 300, 1200], 0), (5000, [7500, 15_000, 60_000], 4900)];
        for (members, pauses, spread) in cases {
            let redial = Redial { members, ..Redial::default() };
            assert_eq!(
                [0, 1, 99].map(|retries| redial.pause(retries, Instant::now(), 0.5).as_millis()),
                pauses
            );
            assert_eq!(redial.spread(0.5).as_millis(), spread);
        }
    }

    #[test]
    fn overloaded_server_gets_growing_pauses_until_it_has_recovered() {
        let [busy, other] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let mut redial = Redial::default();
        let mut now = Instant::now();
        for (quiet_secs, pause_millis) in
            [(0, 1500), (0, 3000), (0, 6000), (0, 12_000), (0, 12_000), (30, 1500)]
        {
            now += Duration::from_secs(quiet_secs);
            redial.postpone(busy, now, 0.5);
            redial.postpone(busy, now, 0.5);
            assert!(!redial.is_postponed(other, now));
            now += Duration::from_millis(pause_millis);
            assert!(
                redial.is_postponed(busy, now - Duration::from_millis(1)) && !redial.is_postponed(busy, now)
            );
        }
    }
}

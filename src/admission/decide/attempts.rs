//! Limits how often one address can try invitations that are refused.

use std::{collections::BTreeMap, net::IpAddr, time::Instant};

use lictor_io::rate::{Bucket, Rate};

/// The remaining attempts of the addresses whose invitations were refused.
#[derive(Default)]
pub struct Attempts {
    remaining: BTreeMap<IpAddr, Bucket>,
}

/// Error if an address has no attempt left.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("too many invitations from {0} were refused; try again in a minute")]
pub struct TooManyRefusals(IpAddr);

/// Rate of refused invitations from one address. Further attempts are rejected.
const REFUSALS: Rate = Rate { per_sec: 0.1, burst: 10.0 };
/// Maximum number of addresses whose refusals are counted. Beyond it, one is forgotten.
const ADDRESSES_MAX: usize = 4096;

impl Attempts {
    /// Checks that an address may try an invitation.
    pub fn check(&self, address: IpAddr, now: Instant) -> Result<(), TooManyRefusals> {
        match self.remaining.get(&address) {
            Some(bucket) if !bucket.wait(1.0, REFUSALS, now).is_zero() => Err(TooManyRefusals(address)),
            _ => Ok(()),
        }
    }

    /// Counts a refused invitation.
    pub fn count_refusal(&mut self, address: IpAddr, now: Instant) {
        if self.remaining.len() >= ADDRESSES_MAX && !self.remaining.contains_key(&address) {
            self.remaining.pop_first();
        }
        self.remaining.entry(address).or_default().take(1.0, REFUSALS, now);
    }
}

#[cfg(test)]
mod tests {
    use std::{net::Ipv4Addr, time::Duration};

    use super::*;

    #[test]
    fn address_gets_ten_refusals_and_then_one_in_ten_seconds() {
        let address = IpAddr::from([10, 0, 0, 1]);
        let start = Instant::now();
        for (refusals, later_secs, is_allowed) in
            [(0, 0, true), (9, 0, true), (10, 0, false), (10, 9, false), (10, 11, true), (11, 11, false)]
        {
            let mut attempts = Attempts::default();
            for _ in 0..refusals {
                attempts.count_refusal(address, start);
            }
            let now = start + Duration::from_secs(later_secs);
            assert_eq!(attempts.check(address, now).is_ok(), is_allowed, "{refusals} {later_secs}");
            assert_eq!(attempts.check([10, 0, 0, 2].into(), now), Ok(()));
        }
    }

    #[test]
    fn number_of_counted_addresses_is_limited() {
        let mut attempts = Attempts::default();
        for number in 0..ADDRESSES_MAX as u32 + 10 {
            attempts.count_refusal(Ipv4Addr::from(number).into(), Instant::now());
        }
        assert_eq!(attempts.remaining.len(), ADDRESSES_MAX);
    }
}

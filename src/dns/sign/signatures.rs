//! Creates the signatures of record sets, and caches them (RFC 4034 §3).
//!
//! The key of the cache is a hash of everything that is signed, so nothing is ever invalidated. It does not depend on
//! the order of the records. The hash function has a random key, so that clients cannot cause collisions.

use std::{
    mem,
    time::{Duration, Instant},
};

use ahash::{AHashMap, RandomState};
use hickory_proto::{
    dnssec::rdata::SigInput,
    rr::{self, SerialNumber},
    serialize::binary::{BinDecodable, BinEncodable},
};

use super::{
    budget::Budget,
    keys::{ALGORITHM, ZoneKeys},
};
use crate::{
    protocol::{message::kind, wire},
    respond::Name,
    stats::Stopwatch,
};

/// The current time.
#[derive(Clone, Copy)]
pub struct Time {
    /// Seconds since 1970, modulo 2³².
    pub unix_secs: u32,
    pub instant: Instant,
}

/// A cache of signatures, and the budget for new ones.
pub struct Signatures {
    hasher: RandomState,
    /// The signatures that were used since the cache was last full.
    recent: AHashMap<u64, Signature>,
    /// The signatures that `recent` had then. Those that are not used again are dropped the next time.
    older: AHashMap<u64, Signature>,
    recent_max: usize,
    budget: Budget,
}

/// What all signatures of one response have in common.
pub struct Signing<'a> {
    pub keys: &'a ZoneKeys,
    /// Name of the zone in canonical form.
    pub apex: &'a [u8],
    pub now: Time,
    /// Whether new signatures are allowed whatever the budget is. It is set by the first one, so that the response can
    /// be completed.
    pub is_admitted: bool,
    /// Number of new signatures.
    pub created: u32,
}

/// A record set without its data.
pub struct RecordSet<'a> {
    /// The owner in canonical form.
    pub owner: &'a [u8],
    pub kind: u16,
    pub ttl_secs: u32,
    /// Wrapping sum of [`Signatures::hash`] over the canonical data of all records.
    pub sum: u64,
}

/// Why a response was not signed.
pub enum SignError {
    /// The next signature is allowed after this time.
    OverBudget(Duration),
    /// The response is malformed, or the system provides no random numbers.
    Failed,
}

struct Signature {
    created_secs: u32,
    /// Data of the RRSIG record.
    data: Box<[u8]>,
}

/// A signature is valid since this time, because the clock of a validator may be behind.
const BACKDATING_SECS: u32 = 3600;
const VALIDITY_SECS: u32 = 86_400;
/// Age at which a signature is replaced.
const RENEWAL_SECS: u32 = 43_200;

impl Signatures {
    /// The cache has at most twice `recent_max` signatures.
    pub fn new(recent_max: usize, budget: Budget) -> Signatures {
        let (recent, older) = (AHashMap::new(), AHashMap::new());
        Signatures { hasher: RandomState::new(), recent, older, recent_max, budget }
    }

    #[inline]
    pub fn hash(&self, data: &[u8]) -> u64 {
        self.hasher.hash_one(data)
    }

    /// Returns the data of a set's RRSIG record. `records` returns the canonical data of its records.
    pub fn get(
        &mut self,
        signing: &mut Signing,
        set: &RecordSet,
        records: &mut dyn FnMut() -> Vec<Vec<u8>>,
    ) -> Result<&[u8], SignError> {
        let Signing { keys, apex, now, .. } = *signing;
        let key = (keys.signing_key().bytes(), apex.len(), set.owner, set.kind, set.ttl_secs, set.sum);
        let key = self.hasher.hash_one(key);
        // If the clock was set back, the age wraps to a large number.
        let is_fresh = |it: &Signature| now.unix_secs.wrapping_sub(it.created_secs) < RENEWAL_SECS;
        if !self.recent.get(&key).is_some_and(is_fresh) {
            let signature = match self.older.remove(&key).filter(is_fresh) {
                Some(signature) => signature,
                None => self.create(signing, set, records)?,
            };
            if self.recent.len() >= self.recent_max {
                self.older = mem::take(&mut self.recent);
            }
            self.recent.insert(key, signature);
        }
        Ok(&self.recent[&key].data)
    }

    fn create(
        &mut self,
        signing: &mut Signing,
        set: &RecordSet,
        records: &mut dyn FnMut() -> Vec<Vec<u8>>,
    ) -> Result<Signature, SignError> {
        if let Some(wait) = self.budget.wait(signing.now.instant).filter(|_| !signing.is_admitted) {
            return Err(SignError::OverBudget(wait));
        }
        let stopwatch = Stopwatch::start();
        let data = sign(signing, set, records()).ok_or(SignError::Failed)?;
        self.budget.spend(Duration::from_nanos(stopwatch.nanos()), signing.now.instant);
        signing.is_admitted = true;
        signing.created += 1;
        Ok(Signature { created_secs: signing.now.unix_secs, data: data.into() })
    }
}

/// Returns the data of a new RRSIG record (RFC 4034 §3.1.8.1).
fn sign(signing: &Signing, set: &RecordSet, mut records: Vec<Vec<u8>>) -> Option<Vec<u8>> {
    let is_wildcard = set.owner.starts_with(b"\x01*");
    // The zone has no wildcards. Only the denial of a name with the maximum length needs such an owner.
    if is_wildcard && set.kind != kind::NSEC {
        return None;
    }
    let input = SigInput {
        type_covered: set.kind.into(),
        algorithm: ALGORITHM,
        num_labels: (Name::new(set.owner).count() - usize::from(is_wildcard)) as u8,
        original_ttl: set.ttl_secs,
        sig_expiration: SerialNumber::new(signing.now.unix_secs.wrapping_add(VALIDITY_SECS)),
        sig_inception: SerialNumber::new(signing.now.unix_secs.wrapping_sub(BACKDATING_SECS)),
        key_tag: signing.keys.tag(),
        signer_name: rr::Name::from_bytes(signing.apex).ok()?,
    };
    let mut data = input.to_bytes().ok()?;
    // hickory would sort the records before it converts their names to lower case, and would keep duplicates.
    records.sort_unstable();
    records.dedup();
    let mut signed = data.clone();
    for record in records {
        signed.extend_from_slice(set.owner);
        wire::put_head(&mut signed, set.kind, set.ttl_secs, record.len());
        signed.extend_from_slice(&record);
    }
    data.extend(signing.keys.sign(&signed)?);
    Some(data)
}

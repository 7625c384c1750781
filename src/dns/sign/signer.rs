//! Adds signatures and NSEC records to an encoded response (RFC 4035 §3.1).

use std::time::Duration;

use ahash::RandomState;

use super::{
    budget::Budget,
    canonical,
    denial::Nsec,
    keys::{SIGNATURE_BYTES, ZoneKeys},
    reuse::Reuse,
    sections::{Answer, Sections, put_owner},
    signatures::{RecordSet, SignError, Signatures, Signing, Time},
};
use crate::{
    protocol::{
        AA, AD, Ede, HEAD_BYTES, POINTER_END, Query, Rcode, TC,
        message::kind,
        response_writer::{put_refusal, put_servfail},
        wire,
    },
    respond::{Name, ResponseLimits},
    settings::Settings,
};

/// Signs the responses of one thread.
pub struct Signer {
    /// Signatures for names that exist.
    existing: Signatures,
    /// Signatures for missing names. They are separate, so that a flood of random names does not affect other queries.
    missing: Signatures,
    pub reuse: Reuse,
    hasher: RandomState,
    sections: Sections,
    /// The signed response while it is written.
    message: Vec<u8>,
    /// Canonical data of one record.
    data: Vec<u8>,
}

/// A query with DO for a name in the zone.
pub struct Request<'a> {
    pub keys: &'a ZoneKeys,
    pub settings: &'a Settings,
    pub query: &'a Query<'a>,
    pub name: &'a Name<'a>,
    /// Name of the zone in wire form and lower case.
    pub apex: &'a [u8],
    pub limits: &'a ResponseLimits,
    pub now: Time,
    /// The answer section is rotated by this number of records, modulo their count. The data of the records must not
    /// contain compression pointers, unless this is 0.
    pub rotation: usize,
    /// Whether names below the queried one may exist, although the response is NXDOMAIN. It then becomes NODATA, because
    /// validators would deny those names, too (RFC 8020).
    pub is_parent: bool,
    /// Whether the query has already waited for the budget.
    pub has_waited: bool,
}

/// Result of signing a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The response can be sent. This many signatures were not cached.
    Done { created: u32 },
    /// The response is unchanged, because the next signature is allowed only after this time.
    OverBudget(Duration),
}

/// The signed response while it is written.
struct Writer<'a> {
    request: &'a Request<'a>,
    signing: Signing<'a>,
    signatures: &'a mut Signatures,
    sections: &'a Sections,
    unsigned: &'a [u8],
    out: &'a mut Vec<u8>,
}

/// The caches of a thread have at most twice these numbers of signatures. Beyond that, unused ones are dropped.
const EXISTING_MAX: usize = 28_000;
const MISSING_MAX: usize = 3_500;
/// Size of the data of an RRSIG record before the name of the signer.
const RRSIG_FIXED_BYTES: usize = 18;
/// Position of the flag CO in an OPT record, and its bit (RFC 9824 §5.1).
const COMPACT_OK: (usize, u8) = (7, 0x40);
const NOT_SIGNED: Ede = Ede { code: 0, text: "the response could not be signed" };

impl Default for Signer {
    fn default() -> Signer {
        Signer {
            // Clients can invent existing names, too, such as those of addresses.
            existing: Signatures::new(EXISTING_MAX, Budget::new(2, Duration::from_millis(100))),
            missing: Signatures::new(MISSING_MAX, Budget::new(4, Duration::from_millis(5))),
            reuse: Reuse::default(),
            hasher: RandomState::new(),
            sections: Sections::default(),
            message: Vec::new(),
            data: Vec::new(),
        }
    }
}

impl Signer {
    /// Returns what identifies a query in `reuse`.
    pub fn query_key(&self, name: &Name, qtype: u16, limits: &ResponseLimits) -> u64 {
        self.hasher.hash_one((name.from(0), qtype, limits.bytes_max))
    }

    /// Replaces a response by the signed one. Errors such as SERVFAIL are not signed.
    pub fn sign(&mut self, request: &Request, response: &mut Vec<u8>) -> Outcome {
        let Request { keys, query, apex, limits, now, .. } = *request;
        let is_missing = match response.get(3).map(|flags| flags & 0xf) {
            Some(code) if code == Rcode::NoError as u8 => false,
            Some(code) if code == Rcode::NxDomain as u8 => true,
            _ => return Outcome::Done { created: 0 },
        };
        if self.sections.read(response, request.name, apex).is_none() {
            put_servfail(response, query, limits, NOT_SIGNED);
            return Outcome::Done { created: 0 };
        }
        let mut writer = Writer {
            request,
            signing: Signing { keys, apex, now, is_admitted: request.has_waited, created: 0 },
            signatures: if is_missing { &mut self.missing } else { &mut self.existing },
            sections: &self.sections,
            unsigned: response,
            out: &mut self.message,
        };
        let (fits, created) = (writer.write(is_missing, &mut self.data), writer.signing.created);
        match fits {
            Ok(true) => response.clone_from(&self.message),
            Ok(false) => request.put_truncated(response),
            Err(SignError::Failed) => put_servfail(response, query, limits, NOT_SIGNED),
            Err(SignError::OverBudget(wait)) => return Outcome::OverBudget(wait),
        }
        Outcome::Done { created }
    }
}

impl Outcome {
    /// Returns the number of new signatures. `None` if the response was not signed because of the budget.
    pub fn created(self) -> Option<u32> {
        match self {
            Outcome::Done { created } => Some(created),
            Outcome::OverBudget(_) => None,
        }
    }
}

impl Request<'_> {
    /// Replaces `out` by a response without records, which makes the client repeat its query over TCP.
    pub fn put_truncated(&self, out: &mut Vec<u8>) {
        out.clear();
        put_refusal(out, self.query, self.limits, Rcode::NoError, AA | TC, None);
    }
}

impl Writer<'_> {
    /// Writes the signed response. Returns whether it fits.
    fn write(&mut self, is_missing: bool, data: &mut Vec<u8>) -> Result<bool, SignError> {
        let (sections, unsigned) = (self.sections, self.unsigned);
        // A part of any other set must not be signed, because it could be replayed as the whole.
        if unsigned[2] & TC != 0 && (sections.answers.is_empty() || !sections.answers.iter().all(is_choice)) {
            return Ok(false);
        }
        self.out.clear();
        self.out.extend_from_slice(&unsigned[..sections.question_end]);
        self.out[3] &= !AD;
        let counts = match sections.answers.is_empty() {
            true => Some(self.put_denial(is_missing, data)?),
            false => self.put_answers(data)?,
        };
        let Some([answers, authorities, additional]) = counts else { return Ok(false) };
        let opt_at = self.out.len();
        self.out.extend_from_slice(&unsigned[sections.opt.clone()]);
        if self.accepts_compact() {
            self.out[opt_at + COMPACT_OK.0] |= COMPACT_OK.1;
        }
        wire::put_count(self.out, 1, answers);
        wire::put_count(self.out, 2, authorities);
        wire::put_count(self.out, 3, additional + 1);
        Ok(self.out.len() <= self.request.limits.bytes_max)
    }

    /// Writes the answer section with its signatures, and the unsigned additional section. Returns the number of records
    /// in each section, or `None` if they do not fit.
    fn put_answers(&mut self, data: &mut Vec<u8>) -> Result<Option<[u16; 3]>, SignError> {
        let (request, sections, unsigned) = (self.request, self.sections, self.unsigned);
        let bytes_max = request.limits.bytes_max.saturating_sub(sections.opt.len());
        let owners = sections.sets.iter().map(|set| set.owner.as_deref());
        let signature_bytes: usize = owners
            .map(|owner| {
                rrsig_bytes(request.settings, request.name, request.apex) + owner.map_or(0, <[u8]>::len)
            })
            .sum();
        // Other agents leave no space for signatures, so their choice of instances may have to be smaller.
        let mut count = sections.answers.len();
        while sections.end_of_answers(count) + signature_bytes > bytes_max {
            count -= 1;
            if count == 0 || !is_choice(&sections.answers[count]) {
                return Ok(None);
            }
        }
        let (answers, end) = (&sections.answers[..count], sections.end_of_answers(count));
        let is_cut = count < sections.answers.len();
        if is_cut && request.settings.enable_truncate {
            self.out[2] |= TC;
        }
        let may_rotate = matches!(&sections.sets[..], [set] if set.owner.is_none()) && end < POINTER_END;
        let first_at = sections.end_of_answers(if may_rotate { request.rotation % count } else { 0 });
        self.out.extend_from_slice(&unsigned[first_at..end]);
        self.out.extend_from_slice(&unsigned[sections.question_end..first_at]);
        for (index, set) in sections.sets.iter().enumerate() {
            let records = || answers.iter().filter(|it| it.set == Some(index)).map(|it| &it.record);
            if records().next().is_none() {
                continue;
            }
            let mut sum = 0_u64;
            for record in records() {
                let data = canonical::data(unsigned, record, data).ok_or(SignError::Failed)?;
                sum = sum.wrapping_add(self.signatures.hash(data));
            }
            let owner = set.owner.as_deref().unwrap_or(request.name.from(0));
            let set = RecordSet { owner, kind: set.kind, ttl_secs: set.ttl_secs, sum };
            let mut all = || {
                let all = records().filter_map(|it| canonical::data(unsigned, it, data).map(<[u8]>::to_vec));
                all.collect::<Vec<_>>()
            };
            self.put_signature(&set, &mut all)?;
            count += 1;
        }
        let additional =
            if is_cut { 0 } else { sections.put_additional(self.out, unsigned, first_at, bytes_max) };
        Ok(Some([count as u16, 0, additional]))
    }

    /// Writes the records of a negative response. Returns their number in each section.
    fn put_denial(&mut self, is_missing: bool, data: &mut Vec<u8>) -> Result<[u16; 3], SignError> {
        let Request { query, name, apex, .. } = *self.request;
        let name = name.from(0);
        let is_missing = is_missing && name != apex && !self.request.is_parent;
        // In the compact form, the record of `*` would be that of a wildcard.
        let is_compact = self.accepts_compact() && !name.starts_with(b"\x01*");
        let around = if is_missing && !is_compact { Nsec::around(name) } else { None };
        let is_nxdomain = around.is_some() || is_missing && self.accepts_compact();
        if !is_nxdomain {
            self.out[3] &= 0xf0;
        }
        let own = || match is_missing {
            true => Nsec::of_missing(name, apex),
            false => Nsec::of_existing(name, apex, query.qtype),
        };
        let (mut ttl_secs, mut soa) = (0, None);
        if let Some(record) = &self.sections.soa {
            let data = canonical::data(self.unsigned, record, data).ok_or(SignError::Failed)?;
            let minimum = u32::from_be_bytes(*data.last_chunk().ok_or(SignError::Failed)?);
            (ttl_secs, soa) = (record.ttl_secs(self.unsigned).min(minimum), Some(data));
        }
        // A name with an NSEC record has these two types, so they cannot be denied.
        if !is_nxdomain && matches!(query.qtype, kind::NSEC | kind::RRSIG) {
            let (nsec, is_queried) = (own(), query.qtype == kind::NSEC);
            if is_queried {
                self.put_record(&nsec.owner, kind::NSEC, ttl_secs, &nsec.data);
            }
            self.put_signature_of_one(&nsec.owner, kind::NSEC, ttl_secs, &nsec.data)?;
            return Ok([1 + u16::from(is_queried), 0, 0]);
        }
        let nsecs = around.unwrap_or_else(|| vec![own()]);
        // The fallback may have used the name of another zone as the owner.
        let soa = soa.map(|data| (apex, kind::SOA, data));
        let mut count = 0;
        for (owner, kind, data) in
            soa.into_iter().chain(nsecs.iter().map(|it| (&*it.owner, kind::NSEC, &*it.data)))
        {
            self.put_record(owner, kind, ttl_secs, data);
            self.put_signature_of_one(owner, kind, ttl_secs, data)?;
            count += 2;
        }
        Ok([0, count, 0])
    }

    fn accepts_compact(&self) -> bool {
        self.request.query.edns.is_some_and(|edns| edns.compact_ok)
    }

    fn put_record(&mut self, owner: &[u8], kind: u16, ttl_secs: u32, data: &[u8]) {
        put_record(self.out, self.request, (owner, kind, ttl_secs), data);
    }

    /// Writes the signature of a set that has one record.
    fn put_signature_of_one(
        &mut self,
        owner: &[u8],
        kind: u16,
        ttl_secs: u32,
        data: &[u8],
    ) -> Result<(), SignError> {
        let set = RecordSet { owner, kind, ttl_secs, sum: self.signatures.hash(data) };
        self.put_signature(&set, &mut || vec![data.to_vec()])
    }

    fn put_signature(
        &mut self,
        set: &RecordSet,
        records: &mut dyn FnMut() -> Vec<Vec<u8>>,
    ) -> Result<(), SignError> {
        let data = self.signatures.get(&mut self.signing, set, records)?;
        put_record(self.out, self.request, (set.owner, kind::RRSIG, set.ttl_secs), data);
        Ok(())
    }
}

/// Returns the size of an RRSIG record of the queried name.
pub fn rrsig_bytes(settings: &Settings, name: &Name, apex: &[u8]) -> usize {
    let longer_owner = if settings.disable_compression { name.wire.len() - 2 } else { 0 };
    HEAD_BYTES + longer_owner + RRSIG_FIXED_BYTES + apex.len() + SIGNATURE_BYTES
}

/// Returns whether a record is of a type of which any subset is a complete response.
fn is_choice(answer: &Answer) -> bool {
    matches!(answer.record.kind, kind::A | kind::AAAA | kind::SRV)
}

fn put_record(out: &mut Vec<u8>, request: &Request, (owner, kind, ttl_secs): (&[u8], u16, u32), data: &[u8]) {
    put_owner(out, owner, request.name, !request.settings.disable_compression);
    wire::put_head(out, kind, ttl_secs, data.len());
    out.extend_from_slice(data);
}

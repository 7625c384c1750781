//! Stores the response of a recursor, and writes it for a client: with lower TTLs, with rotated addresses, and within
//! the client's limit.

use std::{collections::BTreeMap, net::IpAddr};

use super::extended_error::ReportedError;
use crate::{
    protocol::{
        AA, AD, CD, Data, Ede, HEADER_BYTES, Owner, QR, QUESTION_AT, Query, RA, RD, RawRecord, Rcode, Record,
        TC,
        message::{class, kind},
        raw_record::{name_at, records},
        wire,
    },
    respond::ResponseLimits,
};

/// Response of a recursor that can be cached and sent to clients.
#[derive(Debug, PartialEq)]
pub struct Response {
    /// The message without its OPT record and the records after it.
    bytes: Box<[u8]>,
    /// Position of the additional section.
    additional_at: usize,
    /// Time for which all records are valid. 0 if the response must not be cached.
    pub ttl_secs: u32,
    /// Whether the response lacks records of the queried type.
    is_negative: bool,
    error: Option<ReportedError>,
    address_sets: Box<[AddressSet]>,
    /// Name in wire form to which the CNAMEs lead, if its records were removed.
    target: Option<Box<[u8]>>,
}

/// The A or AAAA records of one name, if it has several.
#[derive(Debug, PartialEq)]
struct AddressSet {
    address_bytes: usize,
    /// Positions of the addresses in the message.
    positions: Box<[usize]>,
}

/// Age of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// Just received.
    New,
    /// Received this many seconds ago, and still valid.
    Secs(u32),
    /// Expired, but used because no recursor responds (RFC 8767).
    Stale,
}

/// Maximum time for which responses are cached (RFC 8767 §4). Clients get this TTL instead of a longer one.
pub const TTL_SECS_MAX: u32 = 86_400;
/// TTL of records in stale responses (RFC 8767 §4).
const STALE_TTL_SECS: u32 = 30;
pub const STALE: Ede = Ede { code: 3, text: "expired response, because no recursor responds" };

impl Response {
    pub fn new(
        mut bytes: Box<[u8]>,
        additional_at: usize,
        ttl_secs: u32,
        is_negative: bool,
        error: Option<ReportedError>,
    ) -> Self {
        limit_ttls(&mut bytes, 0, TTL_SECS_MAX);
        let address_sets = address_sets(&bytes);
        Response { bytes, additional_at, ttl_secs, is_negative, error, address_sets, target: None }
    }

    /// Limits the time for which this agent and its clients cache a negative response. Clients take that time from the
    /// authority section (RFC 2308 §5).
    pub fn limit_negative_ttl(&mut self, secs_max: u32) {
        if self.is_negative && self.target.is_none() {
            self.ttl_secs = self.ttl_secs.min(secs_max);
            limit_ttls(&mut self.bytes, 1, secs_max);
        }
    }

    pub fn is_negative(&self) -> bool {
        self.is_negative
    }

    /// Returns whether the response only names other servers to ask, which stub resolvers take for NODATA (RFC 2308 §2.2).
    pub fn is_referral(&self) -> bool {
        let has_authority =
            |kind| records(&self.bytes).iter().any(|(section, _, it)| (*section, it.kind) == (1, kind));
        let has_result = self.bytes[2] & AA != 0 || self.is_name_error() || self.bytes[6..8] != [0, 0];
        !has_result && has_authority(kind::NS) && !has_authority(kind::SOA)
    }

    /// Marks the response as one that has only the CNAMEs which lead to `target`. It is valid as long as they are.
    pub fn leading_to(self, target: Box<[u8]>) -> Self {
        let ttls = records(&self.bytes).into_iter().map(|(.., record)| record.ttl_secs(&self.bytes));
        Response { ttl_secs: ttls.fold(TTL_SECS_MAX, u32::min), target: Some(target), ..self }
    }

    /// Returns the name whose records must be added before the response is complete.
    pub fn target(&self) -> Option<&[u8]> {
        self.target.as_deref()
    }

    pub fn message(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the approximate size in memory.
    pub fn bytes(&self) -> usize {
        let sets = self.address_sets.iter().map(|set| size_of::<AddressSet>() + size_of_val(&*set.positions));
        let texts =
            self.error.as_ref().map_or(0, ReportedError::bytes) + self.target().map_or(0, <[u8]>::len);
        size_of::<Response>() + self.bytes.len() + sets.sum::<usize>() + texts
    }

    pub fn is_name_error(&self) -> bool {
        self.bytes[3] & 0xf == Rcode::NxDomain as u8
    }

    /// Returns whether the response has records of this type, or says that there are none.
    pub fn is_complete(&self, qtype: u16) -> bool {
        let is_result = |(section, _, record): &(usize, usize, RawRecord)| {
            [(0, qtype), (1, kind::SOA)].contains(&(*section, record.kind))
        };
        self.is_name_error() || records(&self.bytes).iter().any(is_result)
    }

    /// Writes the response for a client that sent the same question. The addresses of each name are rotated by `turn`.
    ///
    /// If the response does not fit, the additional section is left out first. If that is not enough, TC is set, and the
    /// answers that fit remain, because some clients never repeat a query over TCP.
    pub fn write(&self, out: &mut Vec<u8>, query: &Query, limits: &ResponseLimits, age: Age, turn: usize) {
        let ede = (age == Age::Stale).then_some(STALE);
        let opt_bytes = limits.opt.map_or(0, |opt| opt.bytes() + ede.map_or(0, |ede| ede.bytes()));
        let (question_end, bytes_max) = (HEADER_BYTES + query.question.len(), limits.bytes_max - opt_bytes);
        self.copy_rotated(out, turn);
        let is_cut = self.additional_at > bytes_max;
        if is_cut {
            keep_answers(out, question_end, bytes_max);
        } else if out.len() > bytes_max {
            out.truncate(self.additional_at);
            wire::put_count(out, 3, 0);
        }
        out[..2].copy_from_slice(&query.id.to_be_bytes());
        let bits = |set: bool, bit: u8| if set { bit } else { 0 };
        let wants_ad = query.ad || query.edns.is_some_and(|edns| edns.dnssec_ok);
        let [own, other] = [self.bytes[2], self.bytes[3]];
        out[2] = QR | own & bits(age == Age::New, AA) | bits(is_cut, TC) | bits(query.rd, RD);
        // An authoritative server sets no RA, and without it, `nslookup` asks its next name server. A response from the cache
        // has no AA. If it also lacked RA, glibc would take NODATA for a failure.
        let is_available = limits.allows_recursion() || age != Age::New;
        out[3] = recursor_flags(other, wants_ad) | bits(is_available, RA) | bits(query.cd, CD);
        out[QUESTION_AT..question_end].copy_from_slice(query.question);
        self.age(out, question_end, age);
        if let Some(opt) = &limits.opt {
            let (count, opt_at) = (u16::from_be_bytes([out[10], out[11]]), out.len());
            wire::put_opt(out, opt, Rcode::NoError, ede);
            wire::put_count(out, 3, count.saturating_add(1));
            // Records are more important than the recursor's error (RFC 8914 §3).
            if let (None, Some(error)) = (ede, &self.error)
                && out.len() + error.bytes() <= limits.bytes_max
            {
                error.append(out, opt_at);
            }
        }
    }

    /// Replaces `out` by the message. Only the data of records change places, so compression pointers stay valid.
    fn copy_rotated(&self, out: &mut Vec<u8>, turn: usize) {
        out.clear();
        out.extend_from_slice(&self.bytes);
        for AddressSet { address_bytes, positions } in &self.address_sets {
            let (last, first) = positions.split_at(turn % positions.len());
            for (to, from) in positions.iter().zip(first.iter().chain(last)) {
                out[*to..to + address_bytes].copy_from_slice(&self.bytes[*from..from + address_bytes]);
            }
        }
    }

    /// Reduces the TTLs by the age of the response.
    fn age(&self, out: &mut [u8], mut at: usize, age: Age) {
        if age == Age::New {
            return;
        }
        while at < out.len()
            && let Some(record) = RawRecord::at(out, at)
        {
            let ttl_secs = match age {
                Age::Secs(secs) => record.ttl_secs(out).saturating_sub(secs),
                _ => STALE_TTL_SECS,
            };
            out[record.ttl_at..record.ttl_at + 4].copy_from_slice(&ttl_secs.to_be_bytes());
            at = record.end;
        }
    }

    /// Returns the records of the answer section that are CNAMEs or have this type, in their order. The addresses of each
    /// name are rotated by `turn`.
    pub fn records(&self, age: Age, qtype: u16, turn: usize) -> Vec<Record> {
        let (mut records, mut rotated) = (Vec::new(), Vec::new());
        self.copy_rotated(&mut rotated, turn);
        let Some(mut at) = wire::skip_name(&self.bytes, QUESTION_AT).map(|end| end + 4) else {
            return records;
        };
        for _ in 0..u16::from_be_bytes([self.bytes[6], self.bytes[7]]) {
            let Some(raw) = RawRecord::at(&self.bytes, at) else { break };
            let ttl_secs = match age {
                Age::New => raw.ttl_secs(&self.bytes),
                Age::Secs(secs) => raw.ttl_secs(&self.bytes).saturating_sub(secs),
                Age::Stale => STALE_TTL_SECS,
            };
            let is_wanted = raw.class == class::IN && (raw.kind == qtype || raw.kind == kind::CNAME);
            let owner = name_at(&self.bytes, at).map(Owner::Elsewhere);
            if let (true, Some(owner), Some(data)) = (is_wanted, owner, Response::data(&rotated, &raw)) {
                records.push(Record { owner, ttl_secs, data });
            }
            at = raw.end;
        }
        records
    }

    /// Returns the data of a record. `None` if they are malformed.
    fn data(message: &[u8], raw: &RawRecord) -> Option<Data> {
        let bytes = &message[raw.data.clone()];
        match raw.kind {
            kind::CNAME => Some(Data::Cname(Owner::Elsewhere(name_at(message, raw.data.start)?))),
            kind::A => Some(Data::Address(IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?))),
            kind::AAAA => Some(Data::Address(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?))),
            // The host name may be compressed (RFC 1035 §3.3.9).
            kind::MX => {
                let host = name_at(message, raw.data.start + 2)?;
                Some(Data::Whole { kind: kind::MX, wire: [bytes.get(..2)?, &host, &[0]].concat() })
            }
            kind => Some(Data::Whole { kind, wire: bytes.to_vec() }),
        }
    }
}

/// Returns the flags RA and AD and the response code. AD is only for clients that asked for it (RFC 6840
/// §5.8).
fn recursor_flags(flags: u8, wants_ad: bool) -> u8 {
    flags & (RA | 0xf | if wants_ad { AD } else { 0 })
}

/// Lowers the TTLs in a section and in the later ones. The answer section is 0.
fn limit_ttls(message: &mut [u8], first_section: usize, secs_max: u32) {
    for (.., record) in records(message).into_iter().filter(|(section, ..)| *section >= first_section) {
        let ttl_secs = record.ttl_secs(message).min(secs_max);
        message[record.ttl_at..record.ttl_at + 4].copy_from_slice(&ttl_secs.to_be_bytes());
    }
}

/// Removes all records of a message except the first answers that fit.
fn keep_answers(out: &mut Vec<u8>, question_end: usize, bytes_max: usize) {
    let (mut end, mut count, answers) = (question_end, 0, u16::from_be_bytes([out[6], out[7]]));
    while count < answers
        && let Some(record) = RawRecord::at(out, end).filter(|record| record.end <= bytes_max)
    {
        (end, count) = (record.end, count + 1);
    }
    out.truncate(end);
    for (section, count) in [(1, count), (2, 0), (3, 0)] {
        wire::put_count(out, section, count);
    }
}

fn address_sets(message: &[u8]) -> Box<[AddressSet]> {
    let mut sets = BTreeMap::<_, Vec<usize>>::new();
    for (section, start, record) in records(message) {
        if record.class == class::IN
            && matches!((record.kind, record.data.len()), (kind::A, 4) | (kind::AAAA, 16))
            && let Some(mut owner) = name_at(message, start)
        {
            owner.make_ascii_lowercase();
            sets.entry((section, owner, record.data.len())).or_default().push(record.data.start);
        }
    }
    let several = sets.into_iter().filter(|(_, positions)| positions.len() > 1);
    several.map(|((.., address_bytes), at)| AddressSet { address_bytes, positions: at.into() }).collect()
}

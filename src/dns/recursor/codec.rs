//! Encodes queries for recursors, and parses their responses (RFC 1035 §4, RFC 2308, RFC 6891).
//!
//! A response is stored without its OPT record, which concerns only one connection. Only the
//! TTLs are parsed, and the records that this agent needs itself.

use super::{
    extended_error::ReportedError,
    response::{Response, TTL_SECS_MAX},
};
use crate::protocol::{
    AD, CD, HEADER_BYTES, PLAIN_UDP_BYTES, QR, Query, RD, RawRecord, Rcode, TC,
    message::{class, kind},
    wire,
};

/// Question for recursors, and the flags that affect the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// Name in wire form, in the letter case of the first client that asked.
    pub name: Box<[u8]>,
    pub qtype: u16,
    pub qclass: u16,
    pub dnssec_ok: bool,
    pub cd: bool,
}

/// Cache key of a question: name in lower case, type, class, DO and CD.
pub type Key = Box<[u8]>;

/// Result of parsing a packet from a recursor.
#[derive(Debug, PartialEq)]
pub enum ParsedResponse {
    /// Not a response to this question. It may be late, or forged.
    Unrelated,
    Usable(Response),
    /// The query must be repeated over TCP.
    Truncated,
    /// The recursor does not understand the query. It may understand it without an OPT record.
    NotUnderstood,
    /// The recursor refused the query or referred to other servers, or its response is malformed.
    Unusable(Option<ReportedError>),
}

/// Maximum size of UDP responses that we request. It avoids fragments in nearly all networks.
const UDP_BYTES: u16 = 1232;
/// Numbers of our own EDNS options, from the range for local use (RFC 6891 §9).
const MARKER_OPTION: u16 = 65_001;
const FALLBACK_OPTION: u16 = 65_002;

/// Random EDNS option in all queries to recursors. It shows whether a recursor sends our queries back to us. Queries to
/// a fallback have another number, so that other agents do not send them to their own fallback.
#[derive(Clone, Copy, Debug)]
pub struct LoopMarker([u8; 12]);

impl LoopMarker {
    pub fn for_recursors(random: u64) -> Self {
        LoopMarker::with_option(MARKER_OPTION, random)
    }

    pub fn for_fallback(random: u64) -> Self {
        LoopMarker::with_option(FALLBACK_OPTION, random)
    }

    fn with_option(option: u16, random: u64) -> Self {
        let mut bytes = [0; 12];
        bytes[..2].copy_from_slice(&option.to_be_bytes());
        bytes[3] = 8;
        bytes[4..].copy_from_slice(&random.to_be_bytes());
        LoopMarker(bytes)
    }

    /// Returns how the log names the servers that receive this option.
    pub fn receiver(&self) -> &'static str {
        if self.0[..2] == FALLBACK_OPTION.to_be_bytes() { "DNS fallback" } else { "recursor" }
    }

    /// Returns whether a packet contains this option. Other packets do not contain the same 12 bytes by
    /// chance, because 8 of them are random.
    pub fn is_in(&self, packet: &[u8]) -> bool {
        packet.windows(self.0.len()).any(|window| window == self.0)
    }
}

/// Returns whether an agent has sent this query to its fallback.
pub fn is_from_fallback(packet: &[u8]) -> bool {
    let [high, low] = FALLBACK_OPTION.to_be_bytes();
    packet.get(HEADER_BYTES..).is_some_and(|body| body.windows(4).any(|window| window == [high, low, 0, 8]))
}

impl Question {
    /// Returns a question that a name server can answer without asking another one.
    pub fn for_probe() -> Question {
        Question {
            name: (*b"\x09localhost\0").into(),
            qtype: kind::A,
            qclass: class::IN,
            dnssec_ok: false,
            cd: false,
        }
    }

    pub fn new(query: &Query) -> Self {
        Question {
            name: query.name.into(),
            qtype: query.qtype,
            qclass: query.qclass,
            dnssec_ok: query.edns.is_some_and(|edns| edns.dnssec_ok),
            cd: query.cd,
        }
    }

    pub fn key(&self) -> Key {
        let mut key = self.name.to_ascii_lowercase();
        key.extend_from_slice(&self.qtype.to_be_bytes());
        key.extend_from_slice(&self.qclass.to_be_bytes());
        key.push(u8::from(self.dnssec_ok) | u8::from(self.cd) << 1);
        key.into()
    }

    /// Encodes the query. It always asks for recursion. With a marker, it has an OPT record and asks for the AD flag
    /// (RFC 6840 §5.7). Some old servers drop queries with either.
    pub fn packet(&self, id: u16, marker: Option<&LoopMarker>) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES + self.name.len() + 27);
        let authentic = if marker.is_some() { AD } else { 0 };
        wire::put_header(&mut out, id, [RD, authentic | if self.cd { CD } else { 0 }]);
        out.extend_from_slice(&self.name);
        wire::put_u16(&mut out, self.qtype);
        wire::put_u16(&mut out, self.qclass);
        wire::put_count(&mut out, 0, 1);
        if let Some(LoopMarker(marker)) = marker {
            out.extend_from_slice(&[0, 0, kind::OPT as u8]);
            wire::put_u16(&mut out, UDP_BYTES);
            out.extend_from_slice(&[0, 0, if self.dnssec_ok { 0x80 } else { 0 }, 0]);
            wire::put_u16(&mut out, marker.len() as u16);
            out.extend_from_slice(marker);
            wire::put_count(&mut out, 3, 1);
        }
        out
    }

    /// Parses a packet from the recursor to which this question was sent with `id`.
    pub fn parse_response(&self, id: u16, packet: &[u8]) -> ParsedResponse {
        let Some((header, body)) = packet.split_first_chunk::<HEADER_BYTES>() else {
            return ParsedResponse::Unrelated;
        };
        let is_response = header[2] & QR != 0 && header[2] >> 3 & 0xf == 0;
        if !is_response || header[..2] != id.to_be_bytes() {
            return ParsedResponse::Unrelated;
        }
        let rcode = header[3] & 0xf;
        let is_not_understood = [Rcode::FormErr, Rcode::NotImp].iter().any(|code| *code as u8 == rcode);
        let refusal = || match is_not_understood {
            true => ParsedResponse::NotUnderstood,
            false => ParsedResponse::Unusable(ReportedError::read(packet)),
        };
        if header[4..6] != [0, 1] {
            // A server that could not parse the query does not repeat the question.
            return if header[4..6] == [0, 0] && rcode != 0 { refusal() } else { ParsedResponse::Unrelated };
        }
        if !body.get(..self.name.len() + 4).is_some_and(|question| self.matches(question)) {
            return ParsedResponse::Unrelated;
        }
        if header[2] & TC != 0 {
            return ParsedResponse::Truncated;
        }
        let response = self.read_message(packet).filter(|response| !response.is_referral());
        response.map_or_else(refusal, ParsedResponse::Usable)
    }

    /// Returns the time for which a complete response to this question may be cached. 0 if it must not be cached.
    pub fn cache_secs(&self, response: &[u8]) -> u32 {
        if response.get(2).is_some_and(|flags| flags & TC != 0) {
            return 0;
        }
        self.read_message(response).map_or(0, |response| response.ttl_secs)
    }

    fn matches(&self, question: &[u8]) -> bool {
        let (name, rest) = question.split_at(self.name.len());
        let kinds = [self.qtype.to_be_bytes(), self.qclass.to_be_bytes()].concat();
        name.eq_ignore_ascii_case(&self.name) && rest == kinds
    }

    /// Parses a response. Returns `None` if the message is malformed, or if its code is neither NOERROR nor
    /// NXDOMAIN.
    pub fn read_message(&self, packet: &[u8]) -> Option<Response> {
        if packet.len() < HEADER_BYTES + self.name.len() + 4 {
            return None;
        }
        let counts = [6, 8, 10].map(|at| u16::from_be_bytes([packet[at], packet[at + 1]]));
        let mut rcode = u16::from(packet[3] & 0xf);
        let mut end = HEADER_BYTES + self.name.len() + 4;
        let mut additional_at = end;
        let mut additional_count = 0;
        let mut lifetime = Lifetime::default();
        let (mut opt, mut error) = (None, None);
        for (section, count) in counts.into_iter().enumerate() {
            for _ in 0..count {
                let record = RawRecord::at(packet, end)?;
                if record.kind == kind::OPT {
                    rcode |= u16::from(packet[record.ttl_at]) << 4;
                    opt.get_or_insert(end);
                    error = error.or_else(|| ReportedError::in_options(&packet[record.data.clone()]));
                } else {
                    lifetime.add_record(packet, &record, section, self.qtype);
                }
                end = record.end;
                additional_count += u16::from(section == 2 && opt.is_none());
            }
            if section < 2 {
                additional_at = end;
            }
        }
        let is_name_error = rcode == Rcode::NxDomain as u16;
        if !is_name_error && rcode != Rcode::NoError as u16 || opt.is_some_and(|opt| opt < additional_at) {
            return None;
        }
        // Records after the OPT record are removed, too. Their compression pointers may refer to positions
        // that would change if only the OPT record were removed.
        let mut bytes: Box<[u8]> = packet[..opt.unwrap_or(end)].into();
        wire::put_count(&mut bytes, 3, additional_count);
        let is_negative = is_name_error || !lifetime.is_answered;
        Some(Response::new(bytes, additional_at, lifetime.secs(is_name_error), is_negative, error))
    }
}

/// Computes how long a response can be cached.
#[derive(Default)]
struct Lifetime {
    shortest: Option<u32>,
    is_answered: bool,
    negative: Option<u32>,
}

impl Lifetime {
    fn add_record(&mut self, packet: &[u8], record: &RawRecord, section: usize, qtype: u16) {
        let ttl_secs = record.ttl_secs(packet);
        self.shortest = Some(self.shortest.map_or(ttl_secs, |shortest| shortest.min(ttl_secs)));
        self.is_answered |= section == 0 && (record.kind == qtype || qtype == kind::ANY);
        if section == 1 && record.kind == kind::SOA {
            let minimum =
                packet[record.data.clone()].last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
            self.negative = Some(minimum);
        }
    }

    /// Returns the number of seconds. Negative responses are cached only if they have an SOA record (RFC 2308
    /// §5).
    fn secs(&self, is_name_error: bool) -> u32 {
        let shortest = self.shortest.unwrap_or(0).min(TTL_SECS_MAX);
        if self.is_answered && !is_name_error { shortest } else { shortest.min(self.negative.unwrap_or(0)) }
    }
}

/// Maximum size of UDP responses that are read. Some recursors send more than we request.
pub const UDP_READ_BYTES: usize = 4096;
const _: () = assert!(UDP_READ_BYTES > UDP_BYTES as usize && UDP_BYTES as usize > PLAIN_UDP_BYTES);

//! Finds the parts of the records in an encoded message (RFC 1035 §4.1.3).

use std::{iter, ops::Range};

use super::{
    Ede, HEADER_BYTES, NAME_BYTES_MAX, POINTER_END, QUESTION_AT,
    message::{kind, option},
    wire,
};

/// Positions of a record's parts.
pub struct RawRecord {
    pub kind: u16,
    pub class: u16,
    pub ttl_at: usize,
    pub data: Range<usize>,
    pub end: usize,
}

impl RawRecord {
    /// Reads the record at a position. `None` if it is malformed.
    pub fn at(packet: &[u8], start: usize) -> Option<RawRecord> {
        let at = wire::skip_name(packet, start)?;
        let fixed: [u8; 10] = packet.get(at..at + 10)?.try_into().ok()?;
        let data = at + 10..at + 10 + usize::from(u16::from_be_bytes([fixed[8], fixed[9]]));
        let is_whole = data.end <= packet.len();
        let [kind, class] = [0, 2].map(|at| u16::from_be_bytes([fixed[at], fixed[at + 1]]));
        is_whole.then(|| RawRecord { kind, class, ttl_at: at + 4, end: data.end, data })
    }

    /// Returns the TTL. Values with the highest bit set count as 0 (RFC 2181 §8).
    pub fn ttl_secs(&self, packet: &[u8]) -> u32 {
        let bytes = packet[self.ttl_at..].first_chunk().copied().unwrap_or_default();
        let secs = u32::from_be_bytes(bytes);
        if secs > i32::MAX as u32 { 0 } else { secs }
    }
}

/// Returns the records of a response with their section (0 is the answer section) and position. Records after a
/// malformed one are left out.
pub fn records(message: &[u8]) -> Vec<(usize, usize, RawRecord)> {
    let mut records = Vec::new();
    let count =
        |at: usize| message.get(at..at + 2).map_or(0, |bytes| u16::from_be_bytes([bytes[0], bytes[1]]));
    let question_end = || Some(wire::skip_name(message, QUESTION_AT)? + 4);
    let start = if count(4) == 0 { Some(QUESTION_AT) } else { question_end() };
    let Some(mut at) = start else { return records };
    for section in 0..3 {
        for _ in 0..count(6 + 2 * section) {
            let Some(record) = RawRecord::at(message, at) else { return records };
            let end = record.end;
            records.push((section, at, record));
            at = end;
        }
    }
    records
}

/// Returns the code and the text of each extended error (RFC 8914) among the options of an OPT record.
pub fn extended_errors(mut options: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    let all = iter::from_fn(move || {
        let (&[c0, c1, l0, l1], rest) = options.split_first_chunk()?;
        let (data, rest) = rest.split_at_checked(u16::from_be_bytes([l0, l1]).into())?;
        options = rest;
        Some((u16::from_be_bytes([c0, c1]), data))
    });
    let errors = all.filter(|(code, _)| *code == option::EDE);
    errors.filter_map(|(_, data)| {
        data.split_first_chunk().map(|(code, text)| (u16::from_be_bytes(*code), text))
    })
}

/// Returns whether a response has one of these extended errors.
pub fn has_extended_error(response: &[u8], any_of: &[Ede]) -> bool {
    let opt = records(response).into_iter().find(|(.., record)| record.kind == kind::OPT);
    let is_wanted = |found| any_of.iter().any(|ede| (ede.code, ede.text.as_bytes()) == found);
    opt.is_some_and(|(.., opt)| extended_errors(&response[opt.data]).any(is_wanted))
}

/// Returns the complete name at a position, without its root. Each pointer must lead further back, so that
/// there are no loops.
pub fn name_at(packet: &[u8], start: usize) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let (mut at, mut barrier) = (start, start.min(POINTER_END));
    loop {
        match *packet.get(at)? {
            0 => return Some(labels),
            length @ 1..=63 => {
                labels.extend_from_slice(packet.get(at..at + 1 + usize::from(length))?);
                if labels.len() >= NAME_BYTES_MAX {
                    return None;
                }
                at += 1 + usize::from(length);
            }
            high @ 0xc0.. => {
                let to = usize::from(high & 0x3f) << 8 | usize::from(*packet.get(at + 1)?);
                if to >= barrier || to < HEADER_BYTES {
                    return None;
                }
                (at, barrier) = (to, to);
            }
            _ => return None,
        }
    }
}

//! Encodes responses, and leaves out records that do not fit.

use ahash::AHashSet;

use super::{
    AA, Answer, CD, Ede, HEADER_BYTES, QR, Query, RA, RD, Rcode, Record, TC, record_writer::RecordWriter,
    wire,
};
use crate::{
    respond::{ResponseLimits, request::RecursionPolicy},
    settings::Settings,
};

/// A response that is being encoded.
pub struct ResponseWriter<'a> {
    pub query: &'a Query<'a>,
    pub settings: &'a Settings,
    pub limits: &'a ResponseLimits,
    /// Position of the zone's name in the message. It is part of the queried name.
    pub zone_at: usize,
    pub answer: &'a Answer,
}

impl<'a> ResponseWriter<'a> {
    /// Writes as many items as fit, each with the addresses of its target. TXT records of nodes are written
    /// only if all of them fit. If not even the authority section fits, only the question and the response
    /// code remain.
    pub fn write(&self, out: &mut Vec<u8>) {
        let all = self.answer.items.len();
        let fits = |out: &mut Vec<u8>, items, texts, cut| {
            out.clear();
            self.write_items(out, items, texts, cut);
            out.len() <= self.limits.bytes_max
        };
        let has_texts =
            !self.answer.texts.is_empty() || self.answer.items.iter().any(|item| !item.texts.is_empty());
        if has_texts && fits(out, all, true, false) || fits(out, all, false, false) {
            return;
        }
        let (mut low, mut high) = (0, all);
        while low + 1 < high {
            let middle = low.midpoint(high);
            if fits(out, middle, false, true) {
                low = middle;
            } else {
                high = middle;
            }
        }
        if !fits(out, low, false, true) {
            let (rcode, ede) = (self.answer.rcode, self.answer.ede);
            out.clear();
            ResponseWriter { answer: &Answer { rcode, ede, ..Answer::default() }, ..*self }
                .write_items(out, 0, false, true);
        }
    }

    fn write_items(&self, out: &mut Vec<u8>, items: usize, texts: bool, cut_by_size: bool) {
        let answer = self.answer;
        // Resolvers would cache an incomplete record set as if it were complete. A choice of instances is
        // always complete.
        let truncated = if answer.is_choice && items > 0 {
            self.settings.enable_truncate && (cut_by_size || answer.size_limited)
        } else {
            cut_by_size
        };
        put_question(
            out,
            self.query,
            self.limits,
            answer.rcode.unwrap_or(Rcode::NoError),
            AA | if truncated { TC } else { 0 },
        );
        let mut writer = RecordWriter::new(!self.settings.disable_compression, self.zone_at);
        let items = &answer.items[..items];
        let mut counts = [0usize; 3];
        let mut additional = AHashSet::new();
        let mut put = |section: usize, record: &'a Record, out: &mut Vec<u8>| {
            // Several SRV targets may have the same addresses or nodes.
            if section == 2 && !additional.insert((&record.owner, &record.data)) {
                return;
            }
            writer.put_record(out, record);
            counts[section] += 1;
        };
        for item in items {
            // The message is too long already, and `write` will try again with fewer items.
            if out.len() > self.limits.bytes_max {
                return;
            }
            put(0, &item.record, out);
        }
        answer.authority.iter().for_each(|record| put(1, record, out));
        items.iter().flat_map(|item| &item.glue).for_each(|record| put(2, record, out));
        answer.additional.iter().for_each(|record| put(2, record, out));
        if texts {
            let all = items.iter().flat_map(|item| &item.texts).chain(&answer.texts);
            all.for_each(|record| put(2, record, out));
        }
        if let Some(opt) = &self.limits.opt {
            wire::put_opt(out, opt, answer.rcode.unwrap_or(Rcode::NoError), answer.ede);
            counts[2] += 1;
        }
        for (section, count) in counts.into_iter().enumerate() {
            // A message with more records than the field can hold is too long in any case.
            wire::put_count(out, section + 1, u16::try_from(count).unwrap_or(u16::MAX));
        }
    }
}

/// Writes a response that has only a header, and the question if there is one. `opcode` is shifted as in the
/// header.
pub fn put_header_response(
    out: &mut Vec<u8>,
    packet: &[u8],
    opcode: u8,
    rcode: Rcode,
    question: Option<&[u8]>,
) {
    let id = u16::from_be_bytes([packet[0], packet[1]]);
    // Copies the flags of the query except AA and the reserved bit Z.
    let flags = [QR | opcode | packet[2] & (TC | RD), packet[3] & 0xb0 | rcode as u8];
    wire::put_header(
        out,
        id,
        if rcode == Rcode::Refused { [flags[0] & !TC, flags[1] & 0x1f] } else { flags },
    );
    if let Some(question) = question {
        out.extend_from_slice(question);
        wire::put_count(out, 0, 1);
    }
}

/// Replaces `out` by a SERVFAIL response.
pub fn put_servfail(out: &mut Vec<u8>, query: &Query, limits: &ResponseLimits, ede: Ede) {
    out.clear();
    put_refusal(out, query, limits, Rcode::ServFail, 0, Some(ede));
}

/// Writes a response without records. `flags` is added to the first byte of the flags, for example AA.
pub fn put_refusal(
    out: &mut Vec<u8>,
    query: &Query,
    limits: &ResponseLimits,
    rcode: Rcode,
    flags: u8,
    ede: Option<Ede>,
) {
    put_question(out, query, limits, rcode, flags);
    if let Some(opt) = &limits.opt {
        wire::put_opt(out, opt, rcode, ede);
        wire::put_count(out, 3, 1);
    }
}

/// Writes the header and the question of a response. The record counts are 0 except that of the question.
pub fn put_question(out: &mut Vec<u8>, query: &Query, limits: &ResponseLimits, rcode: Rcode, flags: u8) {
    let bits = |set: bool, bit: u8| if set { bit } else { 0 };
    let available = bits(limits.recursion == RecursionPolicy::Allowed, RA);
    let flags = [QR | flags | bits(query.rd, RD), available | bits(query.cd, CD) | rcode as u8 & 0xf];
    wire::put_header(out, query.id, flags);
    out.extend_from_slice(query.question);
    // If the query ended before the type or class, they are written as 0.
    out.resize(HEADER_BYTES + query.name.len() + 4, 0);
    wire::put_count(out, 0, 1);
}

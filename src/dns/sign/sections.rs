//! Finds the record sets of an encoded response, and copies its sections into the signed one.

use std::ops::Range;

use super::canonical;
use crate::{
    protocol::{POINTER_END, QUESTION_AT, RawRecord, message::kind, wire},
    respond::Name,
};

/// Positions of the records in a response. Its buffers are reused.
#[derive(Default)]
pub struct Sections {
    pub question_end: usize,
    pub answers: Vec<Answer>,
    /// The record sets of the answer section that are in the zone.
    pub sets: Vec<Set>,
    /// The SOA record of the authority section.
    pub soa: Option<RawRecord>,
    /// The additional section without the OPT record. Empty if it cannot be copied.
    additional: Range<usize>,
    additional_count: u16,
    /// Positions of the compression pointers in `additional`.
    pointers: Vec<usize>,
    pub opt: Range<usize>,
}

/// A record of the answer section.
pub struct Answer {
    pub record: RawRecord,
    /// Index of its set. `None` if it is outside the zone.
    pub set: Option<usize>,
}

pub struct Set {
    /// The owner in canonical form. `None` for the queried name.
    pub owner: Option<Vec<u8>>,
    pub kind: u16,
    pub ttl_secs: u32,
}

/// Maximum number of record sets in the answer section. A response with more cannot be signed.
const SETS_MAX: usize = 16;
const POINTER_TO_QUESTION: [u8; 2] = [0xc0, QUESTION_AT as u8];

impl Sections {
    /// Reads the response to a query for `name`. `apex` is the name of the zone. `None` if it is malformed.
    pub fn read(&mut self, message: &[u8], name: &Name, apex: &[u8]) -> Option<()> {
        let count = |at: usize| Some(u16::from_be_bytes(*message.get(at..)?.first_chunk()?));
        let [answers, authorities, additional] = [count(6)?, count(8)?, count(10)?];
        self.question_end = QUESTION_AT + name.wire.len() + 4;
        let mut at = message.get(..self.question_end)?.len();
        self.answers.clear();
        self.sets.clear();
        for _ in 0..answers {
            let record = RawRecord::at(message, at)?;
            let set = match self.sets.last() {
                Some(Set { owner: None, kind, .. })
                    if *kind == record.kind && message[at..].starts_with(&POINTER_TO_QUESTION) =>
                {
                    Some(self.sets.len() - 1)
                }
                _ => self.find_set(message, at, &record, name, apex)?,
            };
            at = record.end;
            self.answers.push(Answer { record, set });
        }
        self.soa = None;
        for _ in 0..authorities {
            let record = RawRecord::at(message, at)?;
            at = record.end;
            if record.kind == kind::SOA {
                self.soa = Some(record);
            }
        }
        // The authority section is not copied, and the additional section may point into it.
        self.read_additional(message, at, additional, authorities == 0)
    }

    /// Returns the index of a record's set, or `Some(None)` if the record is not signed.
    fn find_set(
        &mut self,
        message: &[u8],
        start: usize,
        record: &RawRecord,
        name: &Name,
        apex: &[u8],
    ) -> Option<Option<usize>> {
        let mut owner = None;
        if !message[start..].starts_with(&POINTER_TO_QUESTION) {
            let mut wire = Vec::new();
            canonical::put_name(&mut wire, message, start)?;
            let other = Name::new(&wire);
            if !(0..=other.count()).any(|label| other.from(label) == apex) {
                return Some(None);
            }
            owner = Some(wire).filter(|wire| wire != name.from(0));
        }
        if record.kind == kind::RRSIG {
            return Some(None);
        }
        let known = self.sets.iter().position(|set| set.kind == record.kind && set.owner == owner);
        if known.is_none() {
            self.sets.push(Set { owner, kind: record.kind, ttl_secs: record.ttl_secs(message) });
        }
        (self.sets.len() <= SETS_MAX).then(|| known.or(Some(self.sets.len() - 1)))
    }

    fn read_additional(
        &mut self,
        message: &[u8],
        start: usize,
        count: u16,
        mut is_copied: bool,
    ) -> Option<()> {
        let mut at = start;
        self.pointers.clear();
        for before in 0..count {
            let record = RawRecord::at(message, at)?;
            if record.kind == kind::OPT {
                (self.additional, self.additional_count) = (start..at, before);
                if !is_copied {
                    (self.additional, self.additional_count) = (at..at, 0);
                    self.pointers.clear();
                }
                self.opt = at..record.end;
                return (message[at] == 0).then_some(());
            }
            // The data of other types may contain pointers.
            is_copied &= matches!(record.kind, kind::A | kind::AAAA | kind::TXT);
            while let length @ 1..=63 = message[at] {
                at += 1 + usize::from(length);
            }
            if message[at] != 0 {
                self.pointers.push(at);
            }
            at = record.end;
        }
        // The response to a query with DO has an OPT record.
        None
    }

    /// Returns the position after the first `count` answer records.
    pub fn end_of_answers(&self, count: usize) -> usize {
        count.checked_sub(1).map_or(self.question_end, |last| self.answers[last].record.end)
    }

    /// Appends the additional section to `out` if it fits, and returns the number of its records. `out` has all answer
    /// records, but it starts with the one that is at `first_at` in `message`.
    pub fn put_additional(
        &self,
        out: &mut Vec<u8>,
        message: &[u8],
        first_at: usize,
        bytes_max: usize,
    ) -> u16 {
        let (start, answers_end) = (out.len(), self.end_of_answers(self.answers.len()));
        if start + self.additional.len() > bytes_max {
            return 0;
        }
        out.extend_from_slice(&message[self.additional.clone()]);
        for at in &self.pointers {
            let target = usize::from(u16::from_be_bytes([message[*at], message[at + 1]])) % POINTER_END;
            let target = match target {
                _ if target < self.question_end => target,
                _ if target < first_at => target + answers_end - first_at,
                _ if target < answers_end => target - first_at + self.question_end,
                _ => target - answers_end + start,
            };
            if target >= POINTER_END {
                out.truncate(start);
                return 0;
            }
            let at = at - self.additional.start + start;
            out[at..at + 2].copy_from_slice(&(0xc000 | target as u16).to_be_bytes());
        }
        self.additional_count
    }
}

/// Writes a name that is in canonical form. If `compress` is set, it points at the queried name where they are equal.
pub fn put_owner(out: &mut Vec<u8>, owner: &[u8], name: &Name, compress: bool) {
    let mut at = 0;
    while compress && owner[at] != 0 {
        if let Some(label) = (0..name.count()).find(|label| name.from(*label) == &owner[at..]) {
            out.extend_from_slice(&owner[..at]);
            return wire::put_pointer(out, QUESTION_AT + name.offset(label));
        }
        at += 1 + usize::from(owner[at]);
    }
    out.extend_from_slice(owner);
}

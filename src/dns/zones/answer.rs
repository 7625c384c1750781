//! Answers queries from a zone (RFC 1034 §4.3.2) and writes the records directly into the response. Owners
//! are compression pointers. Data are copied, because they are stored in wire form.

use super::{
    static_zones::StaticZones,
    zone::{Data, EmbeddedName, Found, RecordSet, Zone},
};
use crate::{
    protocol::{POINTER_END, QUESTION_AT, Rcode, message::kind, wire},
    respond::Name,
};

/// Maximum number of CNAME and DNAME records that are followed.
const HOPS_MAX: usize = 16;

/// Limits for the records that are written.
#[derive(Clone, Copy)]
pub struct WriteOptions {
    /// Maximum size of the message.
    pub bytes_max: usize,
    pub compress: bool,
}

/// Result of writing an answer.
pub struct ZoneAnswer {
    pub rcode: Rcode,
    pub authoritative: bool,
    /// Records that the response needs did not fit, so TC must be set.
    pub is_truncated: bool,
    /// Number of records in the answer, authority and additional sections.
    pub counts: [u16; 3],
    pub end: End,
}

/// Where the aliases of an answer end.
pub enum End {
    /// The answer is complete.
    Inside,
    /// No static zone contains this name. It is at the position `at` of the message.
    Outside { name: Vec<u8>, at: usize },
    /// This name is delegated. Its referral begins at the position `referral_at`.
    Delegated { name: Vec<u8>, referral_at: usize },
    /// They lead into a zone whose file has errors.
    InvalidZone,
    /// They are a loop, or there are too many.
    Loop,
}

/// Appends the records of an answer to `out`, which already contains the question. `name` is in `zone`.
pub fn write_answer(
    zones: &StaticZones,
    zone: &Zone,
    name: &Name,
    qtype: u16,
    options: WriteOptions,
    random: &mut fastrand::Rng,
    out: &mut Vec<u8>,
) -> ZoneAnswer {
    let zone_at = QUESTION_AT + name.offset(zone.depth_of(name));
    let current = CurrentName { zone, name, at: QUESTION_AT, written: usize::MAX, rest_at: 0, zone_at };
    let response = ZoneAnswer {
        rcode: Rcode::NoError,
        authoritative: true,
        is_truncated: false,
        counts: [0; 3],
        end: End::Inside,
    };
    let (followed, additional) = ([None; HOPS_MAX], Vec::new());
    let mut writer = Writer { zones, qtype, options, random, out, response, followed, additional };
    writer.answer(&current, 0);
    writer.put_additional();
    writer.response
}

const ANSWER: usize = 0;
const AUTHORITY: usize = 1;
const ADDITIONAL: usize = 2;

/// The queried name or the target of a CNAME, and its position in the message.
struct CurrentName<'z, 'n> {
    zone: &'z Zone,
    name: &'n Name<'n>,
    at: usize,
    /// Number of bytes of the name that are written at `at`. A pointer to the rest of the name, which is at
    /// `rest_at`, follows them.
    written: usize,
    rest_at: usize,
    zone_at: usize,
}

impl CurrentName<'_, '_> {
    fn position_of(&self, label: usize) -> usize {
        let offset = self.name.offset(label);
        // In a query for DS records, the parent zone begins in the rest of the name.
        if offset < self.written { self.at + offset } else { self.rest_at + offset - self.written }
    }
}

struct Writer<'z, 'o> {
    zones: &'z StaticZones,
    qtype: u16,
    options: WriteOptions,
    random: &'o mut fastrand::Rng,
    out: &'o mut Vec<u8>,
    response: ZoneAnswer,
    /// CNAME records that were followed. If one of them occurs again, the CNAMEs form a loop.
    followed: [Option<&'z RecordSet>; HOPS_MAX],
    additional: Vec<AdditionalSet<'z>>,
}

/// Addresses for the additional section, and the position of their owner in the message.
struct AdditionalSet<'z> {
    set: &'z RecordSet,
    owner_at: usize,
    /// Whether clients need these addresses to follow a referral (RFC 9471 §3).
    is_required: bool,
}

impl<'z> Writer<'z, '_> {
    fn answer(&mut self, current: &CurrentName<'z, '_>, hop: usize) {
        match current.zone.find(current.name, self.qtype) {
            Found::NoSuchName => {
                self.response.rcode = Rcode::NxDomain;
                self.put_negative(current);
            }
            Found::Delegated(servers, label) => {
                self.response.authoritative = hop > 0;
                self.response.end =
                    End::Delegated { name: current.name.wire.to_vec(), referral_at: self.out.len() };
                let cut = current.name.between(label, current.zone.depth_of(current.name));
                self.put_set(AUTHORITY, servers, current.position_of(label), current, Some(cut));
            }
            Found::BelowDname(dname, label) => self.follow_dname(current, dname, label, hop),
            Found::Cname(alias) => self.follow_cname(current, alias, hop),
            Found::Name(node) => {
                let qtype = self.qtype;
                let wanted = |set: &&RecordSet| qtype == kind::ANY || set.kind == qtype;
                let mut found = node.sets.iter().filter(wanted).peekable();
                if found.peek().is_none() {
                    self.put_negative(current);
                }
                found.all(|set| self.put_set(ANSWER, set, current.position_of(0), current, None));
            }
        }
    }

    fn follow_cname(&mut self, current: &CurrentName<'z, '_>, alias: &'z RecordSet, hop: usize) {
        let Some(data) = alias.data.first() else { return };
        if self.followed.iter().flatten().any(|followed| std::ptr::eq(*followed, alias)) {
            self.response.end = End::Loop;
            return;
        }
        self.followed[hop] = Some(alias);
        let Some(data_at) = self.put(ANSWER, current.position_of(0), alias, data, current.zone_at) else {
            return self.mark_truncated();
        };
        let Some(target) = data.names.first() else { return };
        let written = match target.zone_start {
            Some(start) if self.can_be_pointer(target, current.zone_at) => start,
            _ => usize::MAX,
        };
        let name = Name::new(&data.wire[target.start..target.end]);
        self.follow(&name, data_at, written, current.zone_at, hop);
    }

    /// Follows a DNAME record, which creates a CNAME record for each name below it (RFC 6672 §3.1).
    fn follow_dname(
        &mut self,
        current: &CurrentName<'z, '_>,
        dname: &'z RecordSet,
        label: usize,
        hop: usize,
    ) {
        let Some(data) = dname.data.first() else { return };
        if self.put(ANSWER, current.position_of(label), dname, data, current.zone_at).is_none() {
            return self.mark_truncated();
        }
        let Some(target) = dname.substitute(current.name, label) else {
            self.response.rcode = Rcode::YxDomain;
            return;
        };
        let alias = Data { wire: target.as_slice().into(), names: [].into() };
        let set = RecordSet { kind: kind::CNAME, ttl_secs: dname.ttl_secs, data: vec![] };
        match self.put(ANSWER, current.position_of(0), &set, &alias, current.zone_at) {
            None => self.mark_truncated(),
            // The client asked for the CNAME itself.
            Some(_) if matches!(self.qtype, kind::CNAME | kind::ANY) => {}
            Some(data_at) => self.follow(&Name::new(&target), data_at, usize::MAX, 0, hop),
        }
    }

    /// Answers the query for the target of a CNAME, if it is in a static zone.
    fn follow(&mut self, name: &Name, at: usize, written: usize, rest_at: usize, hop: usize) {
        match self.zones.find(name, self.qtype) {
            Some(Some(zone)) if hop + 1 < HOPS_MAX => {
                let mut current = CurrentName { zone, name, at, written, rest_at, zone_at: rest_at };
                current.zone_at = current.position_of(zone.depth_of(name));
                self.answer(&current, hop + 1);
            }
            Some(Some(_)) => self.response.end = End::Loop,
            Some(None) => self.response.end = End::InvalidZone,
            None => self.response.end = End::Outside { name: name.wire.to_vec(), at },
        }
    }

    fn put_negative(&mut self, current: &CurrentName) {
        let negative = &current.zone.negative;
        for data in &negative.data {
            if self.put(AUTHORITY, current.zone_at, negative, data, current.zone_at).is_none() {
                self.mark_truncated();
            }
        }
    }

    /// Writes the records of a set, starting with a random one, and collects addresses for the additional
    /// section. Returns `false` if a record did not fit. `cut` is the name of the delegated zone if the
    /// records are its name servers.
    fn put_set(
        &mut self,
        section: usize,
        set: &'z RecordSet,
        owner_at: usize,
        current: &CurrentName<'z, '_>,
        cut: Option<&[u8]>,
    ) -> bool {
        let start = if set.data.len() > 1 { self.random.usize(..set.data.len()) } else { 0 };
        let (before, after) = set.data.split_at(start);
        for data in after.iter().chain(before) {
            let Some(data_at) = self.put(section, owner_at, set, data, current.zone_at) else {
                self.mark_truncated();
                return false;
            };
            if let (kind::NS | kind::MX | kind::SRV, Some(name)) = (set.kind, data.names.first())
                && name.zone_start.is_some()
            {
                let is_required = cut.is_some_and(|cut| name.key.ends_with(cut));
                for set in current.zone.addresses(&name.key, set.kind == kind::NS) {
                    self.additional.push(AdditionalSet { set, owner_at: data_at + name.start, is_required });
                }
            }
        }
        true
    }

    /// Writes the additional section. A record set that does not fit is left out completely.
    fn put_additional(&mut self) {
        if self.response.is_truncated {
            return;
        }
        let additional = std::mem::take(&mut self.additional);
        for (at, AdditionalSet { set, owner_at, is_required }) in additional.iter().enumerate() {
            if additional[..at].iter().any(|other| std::ptr::eq(other.set, *set)) {
                continue;
            }
            let (length, count) = (self.out.len(), self.response.counts[ADDITIONAL]);
            if !set.data.iter().all(|data| self.put(ADDITIONAL, *owner_at, set, data, 0).is_some()) {
                self.out.truncate(length);
                self.response.counts[ADDITIONAL] = count;
                self.response.is_truncated |= is_required;
            }
        }
    }

    /// Writes one record, and returns the position of its data. `None` if it does not fit.
    fn put(
        &mut self,
        section: usize,
        owner_at: usize,
        set: &RecordSet,
        data: &Data,
        zone_at: usize,
    ) -> Option<usize> {
        let start = self.out.len();
        self.put_owner(owner_at);
        wire::put_head(self.out, set.kind, set.ttl_secs, 0);
        let (data_at, mut copied) = (self.out.len(), 0);
        for name in &data.names {
            if let Some(zone_start) = name.zone_start.filter(|_| self.can_be_pointer(name, zone_at)) {
                self.out.extend_from_slice(&data.wire[copied..name.start + zone_start]);
                wire::put_pointer(self.out, zone_at);
                copied = name.end;
            }
        }
        self.out.extend_from_slice(&data.wire[copied..]);
        let length = (self.out.len() - data_at) as u16;
        self.out[data_at - 2..data_at].copy_from_slice(&length.to_be_bytes());
        if self.out.len() > self.options.bytes_max {
            self.out.truncate(start);
            return None;
        }
        self.response.counts[section] += 1;
        Some(data_at)
    }

    /// Returns whether a name in record data can end with a pointer to the zone.
    fn can_be_pointer(&self, name: &EmbeddedName, zone_at: usize) -> bool {
        self.options.compress && name.compress && zone_at < POINTER_END
    }

    /// Writes the name at a position of the message again, as a pointer if possible.
    fn put_owner(&mut self, at: usize) {
        if self.out[at] == 0 {
            return self.out.push(0);
        }
        if self.options.compress && at < POINTER_END {
            return wire::put_pointer(self.out, at);
        }
        let mut end = at;
        while let length @ 1..=63 = self.out[end] {
            end += 1 + usize::from(length);
        }
        let last = if self.out[end] == 0 { 1 } else { 2 };
        self.out.extend_from_within(at..end + last);
    }

    fn mark_truncated(&mut self) {
        self.response.is_truncated = true;
    }
}

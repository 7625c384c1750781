//! Encodes records. Names are compressed: they point at an earlier occurrence in the message if there is one.

use std::net::IpAddr;

use ahash::AHashMap;

use super::{Data, HEAD_BYTES, Owner, POINTER_END, QUESTION_AT, Record, message::kind, txt, wire};

/// Encoder for the records of one message. It remembers which names the message contains.
pub struct RecordWriter {
    compress: bool,
    /// Position of the zone's name, which is part of the queried name.
    zone_at: usize,
    positions: AHashMap<Owner, usize>,
}

impl RecordWriter {
    pub fn new(compress: bool, zone_at: usize) -> Self {
        RecordWriter { compress, zone_at, positions: AHashMap::new() }
    }

    /// Adds a name that the message already contains, so that later names can point at it.
    pub fn add_known_name(&mut self, owner: Owner, at: usize) {
        if at < POINTER_END {
            self.positions.entry(owner).or_insert(at);
        }
    }

    /// Writes a record. Its owner and the names in its data are added to the known names.
    pub fn put_record(&mut self, out: &mut Vec<u8>, record: &Record) {
        self.put_name(out, &record.owner);
        let data_at = out.len() + HEAD_BYTES - 2;
        match &record.data {
            Data::Address(IpAddr::V4(ip)) => return wire::put_v4(out, record.ttl_secs, *ip),
            Data::Address(IpAddr::V6(ip)) => return wire::put_v6(out, record.ttl_secs, *ip),
            Data::Meta { key, value } => return txt::put_meta(out, record.ttl_secs, key, value),
            Data::Srv { weight, port, target } => {
                wire::put_head(out, kind::SRV, record.ttl_secs, 0);
                [PRIORITY, *weight, *port].into_iter().for_each(|number| wire::put_u16(out, number));
                self.put_uncompressed(out, target);
            }
            Data::Cname(target) => {
                wire::put_head(out, kind::CNAME, record.ttl_secs, 0);
                self.put_uncompressed(out, target);
            }
            Data::Ns(target) => {
                wire::put_head(out, kind::NS, record.ttl_secs, 0);
                self.put_uncompressed(out, target);
            }
            Data::Ptr(target) => {
                wire::put_head(out, kind::PTR, record.ttl_secs, 0);
                self.put_name(out, target);
            }
            Data::Whole { kind, wire } => {
                wire::put_head(out, *kind, record.ttl_secs, 0);
                out.extend_from_slice(wire);
            }
            Data::Soa { servers, numbers } => {
                wire::put_head(out, kind::SOA, record.ttl_secs, 0);
                for label in [&b"\x02ns"[..], b"\x0ahostmaster"] {
                    out.extend_from_slice(label);
                    self.put_name(out, servers);
                }
                numbers.iter().for_each(|number| out.extend_from_slice(&number.to_be_bytes()));
            }
        }
        let length = (out.len() - data_at) as u16;
        out[data_at - 2..data_at].copy_from_slice(&length.to_be_bytes());
    }

    /// Writes a name in as few bytes as possible.
    fn put_name(&mut self, out: &mut Vec<u8>, owner: &Owner) {
        if !self.compress {
            return self.put_uncompressed(out, owner);
        }
        let position = self.positions.get(owner).copied();
        match (owner, position) {
            (Owner::Question, _) => wire::put_pointer(out, QUESTION_AT),
            (Owner::Zone, _) => wire::put_pointer(out, self.zone_at),
            (_, Some(at)) => wire::put_pointer(out, at),
            (Owner::InZone(labels), None) => {
                out.extend_from_slice(labels);
                wire::put_pointer(out, self.zone_at);
            }
            (Owner::Elsewhere(_), None) => self.put_uncompressed(out, owner),
        }
    }

    /// Writes a name without compression, as RFC 2782 requires for SRV targets.
    fn put_uncompressed(&mut self, out: &mut Vec<u8>, owner: &Owner) {
        let at = out.len();
        match owner {
            Owner::Question => copy_query_name(out, QUESTION_AT),
            Owner::Zone => copy_query_name(out, self.zone_at),
            Owner::InZone(labels) => {
                out.extend_from_slice(labels);
                copy_query_name(out, self.zone_at);
            }
            Owner::Elsewhere(labels) => {
                out.extend_from_slice(labels);
                out.push(0);
            }
        }
        if at < POINTER_END {
            self.positions.entry(owner.clone()).or_insert(at);
        }
    }
}

/// Copies the queried name, or the part of it that starts at `from`.
fn copy_query_name(out: &mut Vec<u8>, from: usize) {
    let mut end = from;
    while out[end] != 0 {
        end += 1 + usize::from(out[end]);
    }
    out.extend_from_within(from..=end);
}

/// Priority of all SRV records.
pub const PRIORITY: u16 = 1;

//! Writes the records of a drawn instance from its precomputed data.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{request::Request, table::Record};
use crate::protocol::{
    HEAD_BYTES, NAME_BYTES_MAX, POINTER_END, PRIORITY, QUESTION_AT,
    message::{class, kind},
    txt, wire,
};
use lictor_catalog::{Chunk, Instance};

pub const SRV_NUMBER_BYTES: usize = 6;
pub const ADDRESS_V4_BYTES: usize = 4;
const ADDRESS_V6_BYTES: usize = 16;

/// A drawn instance and its precomputed record.
pub struct Found<'a> {
    pub chunk: &'a Chunk,
    pub position: u16,
    pub record: &'a Record,
    pub node_labels: &'a [u8],
}

impl<'a> Found<'a> {
    pub fn instance(&self) -> &'a Instance {
        &self.chunk.instances()[usize::from(self.position)]
    }

    pub fn push_srv(&self, request: &Request, target_bytes: usize, out: &mut Vec<u8>) {
        wire::put_pointer(out, QUESTION_AT);
        wire::put_head(out, kind::SRV, request.ttl_secs, SRV_NUMBER_BYTES + target_bytes);
        for number in [PRIORITY, self.record.weight, self.record.port] {
            wire::put_u16(out, number);
        }
        self.push_target(request, out);
        out.extend_from_slice(request.zone);
    }

    /// Writes the target's name without the name of the zone at its end.
    fn push_target(&self, request: &Request, out: &mut Vec<u8>) {
        match self.record.target {
            None => {
                out.extend_from_slice(self.node_labels);
                out.extend_from_slice(request.node_tail);
            }
            Some(address) => {
                put_address_label(out, address);
                out.extend_from_slice(request.address_tail);
            }
        }
    }

    /// Returns the size of the target's whole name.
    pub fn target_bytes(&self, request: &Request) -> usize {
        request.zone.len()
            + match self.record.target {
                None => self.node_labels.len() + request.node_tail.len(),
                Some(IpAddr::V4(_)) => 9 + request.address_tail.len(),
                Some(IpAddr::V6(_)) => 33 + request.address_tail.len(),
            }
    }

    /// Returns the size of the target's address records. `at` is the position of the target's name.
    pub fn glue_bytes(&self, request: &Request, at: usize) -> usize {
        let owner = if at < POINTER_END { 2 } else { self.target_bytes(request) - request.zone.len() + 2 };
        let record = |data_bytes: usize| owner + HEAD_BYTES - 2 + data_bytes;
        let (v4, v6) = self.glue();
        v4.map_or(0, |_| record(ADDRESS_V4_BYTES)) + v6.map_or(0, |_| record(ADDRESS_V6_BYTES))
    }

    /// Returns the addresses of the target: those of the node, or the one that the name contains.
    fn glue(&self) -> (Option<Ipv4Addr>, Option<Ipv6Addr>) {
        match self.record.target {
            None => (self.record.v4, self.record.v6),
            Some(IpAddr::V4(address)) => (Some(address), None),
            Some(IpAddr::V6(address)) => (None, Some(address)),
        }
    }

    /// Writes the target's address records, and returns their number.
    pub fn push_glue(&self, request: &Request, at: usize, out: &mut Vec<u8>) -> u16 {
        let (v4, v6) = self.glue();
        if let Some(address) = v4 {
            self.push_owner(request, at, out);
            wire::put_v4(out, request.ttl_secs, address);
        }
        if let Some(address) = v6 {
            self.push_owner(request, at, out);
            wire::put_v6(out, request.ttl_secs, address);
        }
        u16::from(v4.is_some()) + u16::from(v6.is_some())
    }

    /// Writes the target's name as short as possible: a pointer to its first occurrence, if a pointer can
    /// reach it.
    fn push_owner(&self, request: &Request, at: usize, out: &mut Vec<u8>) {
        if at < POINTER_END {
            wire::put_pointer(out, at);
        } else {
            self.push_target(request, out);
            wire::put_pointer(out, request.zone_at);
        }
    }

    /// Writes the node's TXT records, and returns their number.
    pub fn push_meta(&self, request: &Request, at: usize, out: &mut Vec<u8>) -> u16 {
        let name_bytes = self.node_labels.len() + request.node_tail.len() + request.zone.len();
        let Some(meta) = self.instance().node.meta.as_ref().filter(|_| name_bytes <= NAME_BYTES_MAX) else {
            return 0;
        };
        let mut count = 0;
        for (key, value) in meta.iter() {
            // The caller removes all of them if they do not fit.
            if out.len() > request.bytes_max {
                break;
            }
            count += 1;
            if self.record.target.is_none() {
                self.push_owner(request, at, out);
            } else {
                out.extend_from_slice(self.node_labels);
                out.extend_from_slice(request.node_tail);
                wire::put_pointer(out, request.zone_at);
            }
            txt::put_meta(out, request.ttl_secs, key, value);
        }
        count
    }
}

/// Returns an address record of the queried name, without the address.
pub fn address_head(kind: u16, ttl_secs: u32, address_bytes: usize) -> [u8; HEAD_BYTES] {
    let mut record = [0; HEAD_BYTES];
    record[..2].copy_from_slice(&(0xc000 | QUESTION_AT as u16).to_be_bytes());
    record[2..4].copy_from_slice(&kind.to_be_bytes());
    record[4..6].copy_from_slice(&class::IN.to_be_bytes());
    record[6..10].copy_from_slice(&ttl_secs.to_be_bytes());
    record[10..HEAD_BYTES].copy_from_slice(&(address_bytes as u16).to_be_bytes());
    record
}

/// Writes the first label of an address's name: its digits in hexadecimal.
fn put_address_label(out: &mut Vec<u8>, address: IpAddr) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut put = |octets: &[u8]| {
        out.push(2 * octets.len() as u8);
        for octet in octets {
            out.push(DIGITS[usize::from(octet >> 4)]);
            out.push(DIGITS[usize::from(octet & 15)]);
        }
    };
    match address {
        IpAddr::V4(address) => put(&address.octets()),
        IpAddr::V6(address) => put(&address.octets()),
    }
}

/// Returns the typical size of an SRV record together with the address of its target.
pub fn srv_bytes(request: &Request) -> usize {
    const NODE_LABEL_BYTES: usize = 8;
    let target_bytes = NODE_LABEL_BYTES + request.node_tail.len() + request.zone.len();
    HEAD_BYTES + SRV_NUMBER_BYTES + target_bytes + HEAD_BYTES + ADDRESS_V4_BYTES
}

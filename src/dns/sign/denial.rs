//! Creates the NSEC records that deny a name or a type. Each covers as little as possible, because validators use it for
//! later queries, too (RFC 4470, RFC 8198, RFC 9824).
//!
//! All names are in wire form and lower case, and include the root.

use crate::{
    protocol::{NAME_BYTES_MAX, message::kind},
    respond::context::HOST_TYPES,
};

/// An NSEC record.
pub struct Nsec {
    pub owner: Vec<u8>,
    pub data: Vec<u8>,
}

const LABEL_BYTES_MAX: usize = 63;
/// The type that marks a name as missing (RFC 9824 §2).
const NXNAME: u16 = 128;

impl Nsec {
    /// Returns the records that cover a missing name and the wildcard beside it. `None` if the name has no close
    /// neighbours that could not be the name of a service or node.
    pub fn around(name: &[u8]) -> Option<Vec<Nsec>> {
        let (label, parent) = split(name);
        let is_plain = label.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
        let (last, start) = label.split_last()?;
        let cover = |start: &[u8], last: u8| {
            let next = with_label(&[start, &[last, 0]].concat(), parent);
            Nsec::new(with_label(&[start, &[last - 1, 255]].concat(), parent), next, [])
        };
        match label {
            _ if !has_space(name) => None,
            b"*" => Some(vec![cover(&[], b'*')]),
            _ => is_plain.then(|| vec![cover(start, *last), cover(&[], b'*')]),
        }
    }

    /// Returns the record of a missing name in the compact form.
    pub fn of_missing(name: &[u8], apex: &[u8]) -> Nsec {
        Nsec::new(name.into(), successor(name, apex), [NXNAME])
    }

    /// Returns the record of a name that lacks one type. It lists all other types that such a name can have. It does not
    /// list CNAME, because that would contradict the response.
    pub fn of_existing(name: &[u8], apex: &[u8], qtype: u16) -> Nsec {
        let of_apex = [kind::NS, kind::SOA, kind::DNSKEY].into_iter().filter(|_| name == apex);
        let of_others = HOST_TYPES.into_iter().chain([kind::SRV]).filter(|_| name != apex);
        let types = of_apex.chain(of_others).filter(|it| ![qtype, kind::CNAME, kind::ANY].contains(it));
        Nsec::new(name.into(), successor(name, apex), types)
    }

    /// All `types` are below 256, so that the bitmap has one window (RFC 4034 §4.1.2).
    fn new(owner: Vec<u8>, next: Vec<u8>, types: impl IntoIterator<Item = u16>) -> Nsec {
        let (mut bitmap, mut length, mut data) = ([0; 32], 0, next);
        for number in types.into_iter().chain([kind::RRSIG, kind::NSEC]).map(usize::from) {
            bitmap[number / 8] |= 0x80 >> (number % 8);
            length = length.max(number / 8 + 1);
        }
        data.extend_from_slice(&[0, length as u8]);
        data.extend_from_slice(&bitmap[..length]);
        Nsec { owner, data }
    }
}

/// Returns the next possible name in the canonical order of the zone (RFC 4471 §3.1.2).
fn successor(mut name: &[u8], apex: &[u8]) -> Vec<u8> {
    if name.len() + 2 <= NAME_BYTES_MAX {
        return with_label(&[0], name);
    }
    while name.len() > apex.len() {
        let (label, parent) = split(name);
        if has_space(name) {
            return with_label(&[label, &[0]].concat(), parent);
        }
        if let Some(at) = label.iter().rposition(|byte| *byte != 255) {
            // Capital letters are sorted like small ones.
            let next = if label[at] == b'@' { b'[' } else { label[at] + 1 };
            return with_label(&[&label[..at], &[next]].concat(), parent);
        }
        name = parent;
    }
    apex.into()
}

/// Returns whether the first label of a name can have one more byte.
fn has_space(name: &[u8]) -> bool {
    usize::from(name[0]) < LABEL_BYTES_MAX && name.len() < NAME_BYTES_MAX
}

/// Returns the first label of a name, and its parent.
fn split(name: &[u8]) -> (&[u8], &[u8]) {
    name[1..].split_at(name[0].into())
}

fn with_label(label: &[u8], parent: &[u8]) -> Vec<u8> {
    [&[label.len() as u8], label, parent].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_names_have_a_successor() {
        let apex = b"\x01z\0";
        let parent = (0..3).fold(apex.to_vec(), |name, _| with_label(&[b'a'; 63], &name));
        let name = |filler: u8, bytes: usize, end: &[u8]| {
            with_label(&[&vec![filler; bytes][..], end].concat(), &parent)
        };
        assert_eq!(name(b'b', 59, b"").len(), NAME_BYTES_MAX);
        for (name, next) in [
            (name(b'b', 57, b""), with_label(&[0], &name(b'b', 57, b""))),
            (name(b'b', 58, b""), name(b'b', 58, b"\0")),
            (name(b'b', 59, b""), name(b'b', 58, b"c")),
            (name(b'b', 57, b"@\xff"), name(b'b', 57, b"[")),
            (name(255, 59, b""), with_label(&[&[b'a'; 62][..], b"b"].concat(), split(&parent).1)),
        ] {
            assert_eq!(successor(&name, apex), next);
        }
        let last = [63, 63, 63, 59].iter().fold(apex.to_vec(), |name, it| with_label(&vec![255; *it], &name));
        assert_eq!(successor(&last, apex), apex);
    }
}

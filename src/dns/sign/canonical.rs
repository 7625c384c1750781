//! Converts records to the canonical form in which they are signed (RFC 4034 §6.2).

use crate::protocol::{RawRecord, message::kind, raw_record::name_at, wire};

/// Returns the data of a record, with all names uncompressed and in lower case. `None` if the data are malformed.
#[inline]
pub fn data<'a>(message: &'a [u8], record: &RawRecord, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    // The zone has no other types with names that must be converted.
    let (bytes_before, names) = match record.kind {
        kind::NS | kind::CNAME | kind::PTR => (0, 1),
        kind::SOA => (0, 2),
        kind::MX => (2, 1),
        kind::SRV => (6, 1),
        _ => return message.get(record.data.clone()),
    };
    let (message, mut at) = (message.get(..record.end)?, record.data.start + bytes_before);
    buffer.clear();
    buffer.extend_from_slice(message.get(record.data.start..at)?);
    for _ in 0..names {
        at = put_name(buffer, message, at)?;
    }
    buffer.extend_from_slice(message.get(at..)?);
    Some(buffer)
}

/// Appends the name at a position, uncompressed and in lower case. Returns the position after it.
pub fn put_name(out: &mut Vec<u8>, message: &[u8], at: usize) -> Option<usize> {
    // The length of a label is never a letter.
    if let Some(length) = wire::labels_end(message.get(at..)?) {
        out.extend(message[at..at + length].iter().map(u8::to_ascii_lowercase));
        return Some(at + length);
    }
    out.extend(name_at(message, at)?.iter().map(u8::to_ascii_lowercase));
    out.push(0);
    wire::skip_name(message, at)
}

//! Hides the size of encrypted messages, from which others could guess the queried name (RFC 7830, RFC 8467).

use std::ops::Range;

use super::{
    HEADER_BYTES,
    message::{kind, option},
    wire,
};

/// Queries are padded to a multiple of this size (RFC 8467 §4.1).
pub const QUERY_BLOCK_BYTES: usize = 128;
/// Responses are padded to a multiple of this size.
pub const RESPONSE_BLOCK_BYTES: usize = 468;
/// Size of an option without its data.
const OPTION_HEAD_BYTES: usize = 4;

/// Returns whether a query has the padding option. Its response must then have it, too.
pub fn is_requested(query: &[u8]) -> bool {
    let Some(mut options) = opt_data(query).map(|data| &query[data]) else { return false };
    while let Some((&[c0, c1, l0, l1], rest)) = options.split_first_chunk() {
        if u16::from_be_bytes([c0, c1]) == option::PADDING {
            return true;
        }
        options = rest.get(u16::from_be_bytes([l0, l1]).into()..).unwrap_or_default();
    }
    false
}

/// Adds a padding option to a message, so that its size is a multiple of `block_bytes`. Messages without an OPT record
/// stay unchanged, and so do those that would become too large.
pub fn pad(message: &mut Vec<u8>, block_bytes: usize) {
    let Some(data) = opt_data(message).filter(|data| data.end == message.len()) else { return };
    let bytes = (message.len() + OPTION_HEAD_BYTES).next_multiple_of(block_bytes);
    let padding_bytes = bytes - message.len() - OPTION_HEAD_BYTES;
    let (Ok(data_bytes), true) = (u16::try_from(bytes - data.start), bytes <= u16::MAX.into()) else {
        return;
    };
    message[data.start - 2..data.start].copy_from_slice(&data_bytes.to_be_bytes());
    wire::put_u16(message, option::PADDING);
    wire::put_u16(message, padding_bytes as u16);
    message.resize(bytes, 0);
}

/// Returns the position of the options in the OPT record.
fn opt_data(message: &[u8]) -> Option<Range<usize>> {
    let header: &[u8; HEADER_BYTES] = message.first_chunk()?;
    let [questions, records @ ..] =
        [4, 6, 8, 10].map(|at| u16::from_be_bytes([header[at], header[at + 1]]).into());
    let mut at = HEADER_BYTES;
    for _ in 0..questions {
        at = wire::skip_name(message, at)? + 4;
    }
    for _ in 0..records.iter().sum::<usize>() {
        let fixed_at = wire::skip_name(message, at)?;
        let [k0, k1, .., l0, l1] = *message.get(fixed_at..)?.first_chunk::<10>()?;
        let data = fixed_at + 10..fixed_at + 10 + usize::from(u16::from_be_bytes([l0, l1]));
        if u16::from_be_bytes([k0, k1]) == kind::OPT {
            return (data.end <= message.len()).then_some(data);
        }
        at = data.end;
    }
    None
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::{Edns, Message, MessageType, OpCode, Query},
        rr::{
            Name, RecordType,
            rdata::opt::{EdnsCode, EdnsOption},
        },
    };

    use super::*;

    /// Returns a query with an EDNS option of this size.
    fn query(option_bytes: usize) -> Vec<u8> {
        let mut message = Message::new(1, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(Name::from_ascii("web.service.consul.").unwrap(), RecordType::A));
        let mut edns = Edns::new();
        edns.options_mut().insert(EdnsOption::Unknown(65_001, vec![7; option_bytes]));
        message.set_edns(edns);
        message.to_vec().unwrap()
    }

    #[test]
    fn padded_message_has_the_size_of_a_block() {
        for option_bytes in 0..2 * QUERY_BLOCK_BYTES {
            let mut message = query(option_bytes);
            assert!(!is_requested(&message));
            pad(&mut message, QUERY_BLOCK_BYTES);
            assert_eq!(message.len() % QUERY_BLOCK_BYTES, 0, "{option_bytes}");
            assert!(is_requested(&message));
            let edns = Message::from_vec(&message).unwrap().edns.unwrap();
            assert!(edns.option(EdnsCode::Padding).is_some());
            assert_eq!(edns.options().as_ref().len(), 2);
        }
    }

    #[test]
    fn malformed_and_plain_messages_are_not_padded() {
        let whole = query(8);
        for length in 0..whole.len() {
            let mut part = whole[..length].to_vec();
            pad(&mut part, QUERY_BLOCK_BYTES);
            assert!(!is_requested(&part));
            assert_eq!(part, whole[..length]);
        }
    }
}

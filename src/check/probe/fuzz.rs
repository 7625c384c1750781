//! Fuzz target for the responses to gRPC health checks.

use super::grpc::decode_status;

/// Decodes a message. A status that follows valid fields must count.
pub fn grpc_status(message: &[u8]) -> bool {
    let decode =
        |message: &[u8]| decode_status(&[&[0], &(message.len() as u32).to_be_bytes()[..], message].concat());
    let is_valid = decode(message).is_some();
    assert!(!is_valid || decode(&[message, &[8, 3]].concat()) == Some(3));
    is_valid | decode_status(message).is_some()
}

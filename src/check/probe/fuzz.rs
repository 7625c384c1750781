//! Fuzz targets for the responses to health checks, and for their URLs.

use super::{
    grpc::decode_status,
    target::{parse_url, request_target, without_userinfo},
};
use lictor_io::net::http1::with_standard_status_line;

/// Decodes a message. A status that follows valid fields must count.
pub fn grpc_status(message: &[u8]) -> bool {
    let decode =
        |message: &[u8]| decode_status(&[&[0], &(message.len() as u32).to_be_bytes()[..], message].concat());
    let is_valid = decode(message).is_some();
    assert!(!is_valid || decode(&[message, &[8, 3]].concat()) == Some(3));
    is_valid | decode_status(message).is_some()
}

/// Reads a text as the URL of a check and as a status line. A corrected status line is still one.
pub fn http_check(text: &str) -> bool {
    let line = with_standard_status_line(format!("{text}\n").as_bytes());
    if let Some(line) = &line {
        assert!(line.starts_with(b"HTTP/1.1 ") && with_standard_status_line(line).is_some());
    }
    let shown = without_userinfo(text);
    assert!(shown == text || shown.contains("***@"));
    let url = parse_url(text).inspect(|url| assert!(request_target(url).len() >= url.path().len()));
    url.is_ok() || line.is_some()
}

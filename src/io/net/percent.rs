//! Percent-encoding of paths (RFC 3986 §2.1), with the same exceptions as in Go.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_decode_str, utf8_percent_encode};

/// The characters that are escaped in a segment of a path.
#[rustfmt::skip]
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'$')
    .remove(b'&').remove(b'+').remove(b',').remove(b':').remove(b';').remove(b'=').remove(b'@');
const PATH: &AsciiSet = &SEGMENT.remove(b'/');

/// Escapes the special characters of a path, except slashes.
pub fn encode_path(path: &str) -> PercentEncode<'_> {
    utf8_percent_encode(path, PATH)
}

pub fn encode_segment(segment: &str) -> PercentEncode<'_> {
    utf8_percent_encode(segment, SEGMENT)
}

/// Returns the bytes that a text encodes, or `None` if it has an invalid escape.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(is_escape).then(|| percent_decode_str(text).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_are_escaped_and_invalid_escapes_are_rejected() {
        assert_eq!(encode_path("/v1/kv/a b/%?#é+c").to_string(), "/v1/kv/a%20b/%25%3F%23%C3%A9+c");
        assert_eq!(encode_segment("a/b;c").to_string(), "a%2Fb;c");
        assert_eq!(decode("a%2fb%FF+").as_deref(), Some(&b"a/b\xff+"[..]));
        assert_eq!(["%", "%4", "%4g", "%%41"].map(decode), [None, None, None, None]);
    }
}

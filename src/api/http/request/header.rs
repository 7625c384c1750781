//! Reads a header of a request as text.

use std::borrow::Cow;

use hyper::{
    HeaderMap,
    header::{AsHeaderName, HeaderValue},
};

/// Returns the value of a header. Empty if there is none. Bytes that are not UTF-8 become U+FFFD, so that a damaged value
/// does not count as a missing one.
pub fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> Cow<'_, str> {
    String::from_utf8_lossy(headers.get(name).map_or(&[], HeaderValue::as_bytes))
}

//! Converts timeouts, errors and percent codes into the texts that probes send or report.

use std::time::Duration;

/// Formats a timeout for a message, such as `30s`.
pub(super) fn display_timeout(timeout: Duration) -> String {
    lictor_catalog::syntax::format_duration(i64::try_from(timeout.as_nanos()).unwrap_or(i64::MAX))
}

/// Returns the innermost cause of an error, in Go's wording. The outer errors only repeat the request.
pub(super) fn error_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    match innermost.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
        Some(std::io::ErrorKind::ConnectionRefused) => "connect: connection refused".into(),
        Some(std::io::ErrorKind::HostUnreachable) => "connect: no route to host".into(),
        Some(std::io::ErrorKind::NetworkUnreachable) => "connect: network is unreachable".into(),
        Some(std::io::ErrorKind::ConnectionReset) => "read: connection reset by peer".into(),
        _ => innermost.to_string(),
    }
}

pub(super) fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_percent_codes_are_left_as_they_are() {
        for (sent, read) in [("a%20b%", "a b%"), ("%C3%A9", "é"), ("%zz%4", "%zz%4"), ("", "")] {
            assert_eq!(percent_decoded(sent), read);
        }
    }
}

//! Expressions for the ways in which a client can write a character in a path: as itself, or percent-encoded.
//!
//! Envoy has already decoded letters and digits, and encoded the bytes beyond ASCII.

use regex_syntax::utf8::Utf8Sequences;

/// Estimated number of RE2's instructions for one escape.
pub(super) const ESCAPE_SIZE: usize = 5;
/// Matches every encoded character beyond ASCII, and the bytes that a service replaces because they are no UTF-8.
const BEYOND_ASCII: &str = "%[89a-f][0-9a-f](?:%[89ab][0-9a-f])*";

/// Returns expressions that together match the encoded forms of a set of characters. They must ignore case.
pub(super) fn of_characters(ranges: &[(char, char)]) -> Vec<String> {
    let is_broad = ranges.iter().any(|(start, end)| (start..=end).contains(&&char::REPLACEMENT_CHARACTER));
    let mut all = Vec::from_iter(is_broad.then(|| BEYOND_ASCII.to_string()));
    for &(start, end) in ranges {
        let end = if is_broad { end.min('\x7f') } else { end };
        // An encoded slash makes a path ambiguous, which has a condition of its own.
        if (start..=end).any(|it| !it.is_ascii_alphanumeric() && it != '/') {
            all.extend(Utf8Sequences::new(start, end).map(|sequence| {
                sequence.as_slice().iter().map(|range| of_bytes(range.start, range.end)).collect::<String>()
            }));
        }
    }
    all
}

/// Returns an expression for the escapes of a range of bytes. It must ignore case.
pub(super) fn of_bytes(start: u8, end: u8) -> String {
    let digits = |from: u8, to: u8| match (from, to) {
        _ if from == to => format!("{from:x}"),
        (..10, 10..) => format!("[{from}-9a-{to:x}]"),
        _ => format!("[{from:x}-{to:x}]"),
    };
    let (first, last) = (start >> 4, end >> 4);
    if first == last || start & 15 == 0 && end & 15 == 15 {
        return format!("%{}{}", digits(first, last), digits(start & 15, end & 15));
    }
    let split = if start & 15 == 0 { end & !15 } else { (start | 15) + 1 };
    format!("(?:{}|{})", of_bytes(start, split - 1), of_bytes(split, end))
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn escapes_of_a_range_match_exactly_its_bytes() {
        for (start, end) in
            [(0, 255), (9, 10), (0x1b, 0x1b), (0x20, 0x7e), (0x3a, 0x40), (0x81, 0xbf), (15, 0xf0)]
        {
            let regex = Regex::new(&format!("^{}$", of_bytes(start, end))).unwrap();
            let matching: Vec<u8> =
                (0..=255).filter(|byte| regex.is_match(&format!("%{byte:02x}"))).collect();
            assert_eq!(matching, Vec::from_iter(start..=end));
        }
    }
}

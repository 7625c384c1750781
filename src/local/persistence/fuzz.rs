//! Fuzz target for the saved registrations and the journal of TTL checks.

use super::{
    file_format,
    ttl_journal::{self, TtlStates},
};
use crate::registry::Local;
use lictor_io::journal;

/// Returns the file with valid checksums, so that the code behind them runs, too.
pub fn signed(bytes: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(bytes);
    let (head, rest) = text.split_once('\n').unwrap_or((&text, ""));
    if head.starts_with("lictor states") || head.starts_with("lictor members") {
        let line = |line: &str| {
            let json = line.get(17..).unwrap_or_default().to_string() + "\n";
            format!("{} {json}", journal::checksum(json.as_bytes()))
        };
        return format!("{head}\n{}", rest.lines().map(line).collect::<String>()).into_bytes();
    }
    let head = head.rsplit_once(' ').map_or(head, |(head, _)| head);
    file_format::with_checksum(head, rest)
}

/// Returns whether the file could be read. What was read must survive another write.
pub fn file(bytes: &[u8]) -> bool {
    let (mut states, mut again) = (TtlStates::new(), TtlStates::new());
    let _damaged = ttl_journal::read(bytes, &mut states);
    let encoded = format!("lictor states 1\n{}", ttl_journal::encode(&states));
    let outcome = ttl_journal::read(encoded.as_bytes(), &mut again);
    assert_eq!((&again, outcome), (&states, Ok(())), "{:?}", String::from_utf8_lossy(bytes));
    let Ok((sequence, entry)) = file_format::decode(bytes) else { return !states.is_empty() };
    let again = file_format::decode(&file_format::encode(&entry, sequence));
    assert_eq!(again, Ok((sequence, entry.clone())), "{:?}", String::from_utf8_lossy(bytes));
    Local::default().restore(vec![entry]);
    true
}

//! Chooses the origin of a zone file for which neither the configuration nor `$ORIGIN` states one.
//!
//! The name of the file is the origin. Names such as `db.corp.example` have further parts, which are removed only if the
//! names in the file show it, because `db.corp.example` may also be a zone.

use ahash::AHashSet;

use super::{
    lex::{Position, Token},
    text,
    zone::{Record, key_in},
};

/// Words that names of zone files often have before or after the name of the zone.
const WORDS: [&str; 18] = [
    "db", "zone", "zones", "named", "hosts", "dns", "bind", "txt", "conf", "master", "primary", "pri", "fwd",
    "forward", "rev", "reverse", "signed", "axfr",
];
const SEPARATORS: [char; 3] = ['.', '-', '_'];
/// An origin that no file contains. If a file is parsed with it, the names below it are the relative ones.
pub const PLACEHOLDER: &[u8] = b"\x01\0\0";

/// Parses the name of a zone, with or without the dot at its end.
pub fn parse(name: &str) -> Option<Vec<u8>> {
    let raw = format!("{}.", name.trim_end_matches('.'));
    text::name(&Token { raw: raw.as_bytes(), quoted: false, at: Position::default() }, None).ok()
}

/// Returns the zone that a file name denotes: `example.org.zone` contains `example.org.`
pub fn of_file(file_name: &str) -> Option<Vec<u8>> {
    parse(stem(file_name))
}

/// Returns whether a file name has parts that probably do not belong to the name of the zone.
pub fn is_doubtful(file_name: &str) -> bool {
    is_word(stem(file_name)) || !shorter(file_name).is_empty()
}

/// Returns the origins that remain without such parts, the longest first.
pub fn shorter(file_name: &str) -> Vec<Vec<u8>> {
    let without_first = |name: &&str| name.find(SEPARATORS).filter(|at| is_word(&name[..*at]));
    let without_last = |name: &&str| name.rfind(SEPARATORS).filter(|at| is_word(&name[at + 1..]));
    let starts = std::iter::successors(Some(stem(file_name)), |name| Some(&name[without_first(name)? + 1..]));
    let all =
        starts.flat_map(|name| std::iter::successors(Some(name), |name| Some(&name[..without_last(name)?])));
    let mut names: Vec<&str> = all.skip(1).filter(|name| !name.is_empty()).collect();
    names.sort_by_key(|name| std::cmp::Reverse(name.len()));
    names.into_iter().filter_map(parse).collect()
}

/// Returns the origin to which most of the absolute names in a file point, or the first one of several. `records` were
/// parsed with [`PLACEHOLDER`].
///
/// An owner points to each origin that contains it. A name in the data points to an origin if it then has records in the
/// file: `NS ns1.corp.example.` beside `ns1 A 192.0.2.1`.
pub fn shown_by<'a>(records: &[Record], origins: &'a [Vec<u8>]) -> Option<&'a Vec<u8>> {
    let relative: AHashSet<Box<[u8]>> =
        records.iter().filter_map(|record| key_in(&record.owner, PLACEHOLDER)).collect();
    let count = |origin: &[u8]| {
        let owners = records.iter().filter(|record| key_in(&record.owner, origin).is_some());
        let names = records.iter().flat_map(|Record { data, .. }| {
            data.names.iter().map(move |(start, end)| &data.wire[*start..*end])
        });
        owners.count()
            + names.filter_map(|name| key_in(name, origin)).filter(|key| relative.contains(key)).count()
    };
    let counted = origins.iter().rev().map(|origin| (count(origin), origin));
    counted.filter(|(count, _)| *count > 0).max_by_key(|(count, _)| *count).map(|(_, origin)| origin)
}

fn stem(file_name: &str) -> &str {
    file_name.strip_suffix(".zone").unwrap_or(file_name)
}

fn is_word(text: &str) -> bool {
    WORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
}

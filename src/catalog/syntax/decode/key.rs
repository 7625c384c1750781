//! Decides which keys of an object belong to a field. The parent module describes the names of fields.

use super::Decoder;
use crate::syntax::{Kind, Value};

/// A key as it is spelled in the input, and its value.
pub(super) type Pair<'a> = (&'a str, &'a Value);

/// The keys of one field.
pub(super) struct Key {
    /// The name that serde knows.
    pub field: &'static str,
    /// The keys in a body, separated by `|`.
    in_body: &'static str,
    /// The key in a file. It is empty if the field has none, or if the source is a body.
    pub in_file: String,
}

const ENTERPRISE: &str = "$enterprise";
const ENTERPRISE_KEYS: &str = "Namespace|Partition|DestinationNamespace|DestinationPartition|destination_namespace|destination_partition";

impl Key {
    pub(super) fn new(field: &'static str, decoder: &Decoder) -> Key {
        let names = field.trim_end_matches('*');
        let (in_body, in_file) =
            names.split_once(';').map_or((names, None), |(body, file)| (body, Some(file)));
        let mut key = Key { field, in_body, in_file: String::new() };
        if decoder.is_file() && field != ENTERPRISE {
            key.in_file = in_file.map_or_else(|| snake_case(key.name()), String::from);
        }
        key
    }

    /// Returns the name of the field in errors about a body.
    pub(super) fn name(&self) -> &'static str {
        self.in_body.split('|').next().unwrap_or_default()
    }

    pub(super) fn matches(&self, (key, value): Pair, decoder: &Decoder) -> bool {
        let is_in = |names: &str| names.split('|').any(|name| is_same(name, key, decoder.is_weak));
        if self.field != ENTERPRISE {
            return is_in(if decoder.is_file() { &self.in_file } else { self.in_body });
        }
        let is_default = match &value.kind {
            Kind::Text(name) => name.is_empty() || name.eq_ignore_ascii_case("default"),
            other => *other == Kind::Null,
        };
        is_default && !decoder.is_file() && is_in(ENTERPRISE_KEYS)
    }
}

pub(super) fn is_same(name: &str, key: &str, ignores_underscores: bool) -> bool {
    fn letters(text: &str) -> impl Iterator<Item = u8> {
        text.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    !name.is_empty()
        && (name.eq_ignore_ascii_case(key) || ignores_underscores && letters(name).eq(letters(key)))
}

/// Returns `tcp_use_tls` for `TCPUseTLS`.
fn snake_case(name: &str) -> String {
    let (bytes, mut snake) = (name.as_bytes(), String::new());
    for (at, letter) in name.char_indices() {
        let before = at.checked_sub(1).map_or(0, |before| bytes[before]);
        let ends_acronym =
            before.is_ascii_uppercase() && bytes.get(at + 1).is_some_and(u8::is_ascii_lowercase);
        if letter.is_ascii_uppercase() && (before.is_ascii_lowercase() || ends_acronym) {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

//! Escapes the characters with which a text could forge lines of the log, or control a terminal.

use std::{borrow::Cow, fmt::Write};

/// Returns a text in which control characters are escaped as in JSON, such as `\n` and `\u001b`. JSON on one line keeps its
/// value.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ if is_control(character) => {
                let _never_fails = write!(escaped, "\\u{:04x}", u32::from(character));
            }
            _ => escaped.push(character),
        }
    }
    escaped.into()
}

/// Returns whether a character controls a terminal, ends a line, or changes the direction of the text after it.
pub(super) fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

//! Rewrites the regular expressions of config entries for RE2, which Envoy uses.
//!
//! Entries may have syntax that RE2 rejects or reads differently. So an expression is parsed, and printed with only
//! literals, ranges and repetitions.

use regex_syntax::{
    ParserBuilder,
    hir::{Class, Hir, HirKind, Look},
};

use lictor_catalog::pattern::translate;

/// Maximum count of a repetition in RE2. The counts of nested ones are multiplied.
const REPEATS_MAX: u32 = 1000;
/// Maximum estimated number of instructions of an expression. RE2 rejects about ten times as many.
const SIZE_MAX: usize = 50_000;
/// Estimated number of instructions for a range of characters beyond ASCII.
const RANGE_SIZE: usize = 8;

#[derive(Default)]
struct Printer {
    text: String,
    size: usize,
}

/// Returns an equivalent expression for RE2. It can be placed next to others without parentheses.
///
/// # Errors
/// Returns why RE2 cannot run the expression.
pub(super) fn for_re2(pattern: &str) -> Result<String, String> {
    let (mut printer, parsed) = (Printer::default(), ParserBuilder::new().build().parse(&translate(pattern)));
    let printed = parsed.map_err(|_| "is invalid").and_then(|parsed| printer.print(&parsed, 1));
    printed.map_err(|reason| format!("the expression {pattern:?} {reason}"))?;
    Ok(printer.text)
}

/// Returns an expression that matches exactly this text.
///
/// # Errors
/// If the text is too long for RE2.
pub(super) fn literal(text: &str) -> Result<String, String> {
    check_length(text)?;
    Ok(text.chars().map(escape).collect())
}

/// Checks that an expression with a few instructions for each byte of a text is not too large.
pub(super) fn check_length(text: &str) -> Result<(), String> {
    match text.len() {
        ..=SIZE_MAX => Ok(()),
        bytes => Err(format!("a text has {bytes} bytes; at most {SIZE_MAX} are allowed")),
    }
}

pub(super) fn escape(character: char) -> String {
    match character {
        '/' | '_' | 'a'..='z' | 'A'..='Z' | '0'..='9' => character.into(),
        _ if character.is_ascii_punctuation() => format!("\\{character}"),
        _ => format!("\\x{{{:x}}}", u32::from(character)),
    }
}

impl Printer {
    /// Prints a part that the repetitions around it copy `repeats` times. The parser limits the depth.
    fn print(&mut self, part: &Hir, repeats: u32) -> Result<(), &'static str> {
        let mut size = 1;
        match part.kind() {
            HirKind::Empty => self.text += "(?:)",
            HirKind::Literal(bytes) => {
                self.text.extend(String::from_utf8_lossy(&bytes.0).chars().map(escape));
                size = bytes.0.len();
            }
            HirKind::Class(Class::Unicode(class)) => {
                size = self.class(class.iter().map(|range| (range.start(), range.end())).collect());
            }
            HirKind::Class(Class::Bytes(class)) => {
                size = self
                    .class(class.iter().map(|range| (range.start().into(), range.end().into())).collect());
            }
            HirKind::Look(look) => {
                self.text += match look {
                    Look::Start | Look::StartLF => r"\A",
                    Look::End | Look::EndLF => r"\z",
                    Look::WordAscii => r"\b",
                    Look::WordAsciiNegate => r"\B",
                    _ => return Err("has an assertion that Envoy does not support"),
                };
            }
            HirKind::Repetition(repetition) => {
                let repeats = repeats.saturating_mul(repetition.max.unwrap_or(repetition.min).max(1));
                if repeats > REPEATS_MAX {
                    return Err("repeats a part more than 1000 times");
                }
                self.group([&*repetition.sub], repeats)?;
                self.text += &match (repetition.min, repetition.max) {
                    (0, None) => "*".into(),
                    (1, None) => "+".into(),
                    (min, None) => format!("{{{min},}}"),
                    (min, Some(max)) => format!("{{{min},{max}}}"),
                };
            }
            HirKind::Capture(capture) => self.print(&capture.sub, repeats)?,
            HirKind::Concat(parts) => parts.iter().try_for_each(|part| self.print(part, repeats))?,
            HirKind::Alternation(parts) => self.group(parts, repeats)?,
        }
        self.size += size * repeats as usize;
        if self.size > SIZE_MAX { Err("is too large for Envoy") } else { Ok(()) }
    }

    fn group<'a>(
        &mut self,
        parts: impl IntoIterator<Item = &'a Hir>,
        repeats: u32,
    ) -> Result<(), &'static str> {
        for (at, part) in parts.into_iter().enumerate() {
            self.text += if at == 0 { "(?:" } else { "|" };
            self.print(part, repeats)?;
        }
        self.text.push(')');
        Ok(())
    }

    /// Prints a class, and returns its estimated size.
    fn class(&mut self, ranges: Vec<(char, char)>) -> usize {
        let range = |&(start, end): &(char, char)| match start == end {
            true => escape(start),
            false => format!("{}-{}", escape(start), escape(end)),
        };
        self.text += &match ranges[..] {
            [] => r"[^\x{0}-\x{10ffff}]".into(),
            [('\0', '\t'), ('\x0b', char::MAX)] => ".".into(),
            _ => format!("[{}]", ranges.iter().map(range).collect::<String>()),
        };
        ranges.iter().map(|(_, end)| if end.is_ascii() { 1 } else { RANGE_SIZE }).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_are_printed_in_the_syntax_of_re2() {
        for (pattern, expected) in [
            (r"^/v\d+/.*$", r"\A/v(?:[0-9])+/(?:.)*\z"),
            (r"ab|cd", "(?:ab|cd)"),
            (r"(?x) a\ b", r"a\x{20}b"),
            (r"\Q/a.b", r"/a\.b"),
            (r"(?i)a[b-d&&[^c]]{2}", "[Aa](?:[BDbd]){2,2}"),
        ] {
            assert_eq!(for_re2(pattern).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn expressions_beyond_the_limits_of_re2_are_errors() {
        for pattern in ["a{1001}", "(a{40}){40}", r"\pL{100}", r"\b{start}a", r"\p{Unknown}"] {
            assert!(for_re2(pattern).is_err(), "{pattern}");
        }
    }
}

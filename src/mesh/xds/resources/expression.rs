//! Rewrites the regular expressions of config entries for RE2, which Envoy uses.
//!
//! Entries may have syntax that RE2 rejects or reads differently. So an expression is parsed, and printed with only
//! literals, ranges and repetitions.

use std::slice;

use regex_syntax::{
    ParserBuilder,
    hir::{Class, Hir, HirKind, Look},
};

use super::spellings::{self, ESCAPE_SIZE};
use lictor_catalog::pattern::translate;

/// Maximum count of a repetition in RE2. The counts of nested ones are multiplied.
const REPEATS_MAX: u32 = 1000;
/// Maximum estimated number of instructions of an expression. RE2 rejects about ten times as many.
const SIZE_MAX: usize = 50_000;
/// Estimated number of instructions for a range of characters beyond ASCII.
const RANGE_SIZE: usize = 8;

/// A parsed expression of a config entry.
pub(super) struct Expression<'a> {
    pattern: &'a str,
    parsed: Hir,
}

/// What a printed expression matches. Each form matches at least what the expression does.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Form {
    Same,
    /// One value among others. `^` and `$` are left out, because they would refer to the whole list.
    AmongValues,
    /// A path in which each character may be percent-encoded or not.
    Spellings,
    /// The spellings of a path without `\b` and the like, which would look at the digits of an escape.
    SpellingsWithoutBoundaries,
}

struct Printer {
    form: Form,
    text: String,
    size: usize,
}

/// An item of a sequence: one character of a set, or something else.
enum Atom<'a> {
    Character(Vec<(char, char)>),
    Other(&'a Hir),
}

/// Returns an equivalent expression for RE2. It can be placed next to others without parentheses.
///
/// # Errors
/// Returns why RE2 cannot run the expression.
pub(super) fn for_re2(pattern: &str) -> Result<String, String> {
    Expression::parse(pattern)?.print(Form::Same)
}

impl<'a> Expression<'a> {
    pub fn parse(pattern: &'a str) -> Result<Expression<'a>, String> {
        let parsed = ParserBuilder::new().build().parse(&translate(pattern));
        Ok(Expression {
            pattern,
            parsed: parsed.map_err(|_| format!("the expression {pattern:?} is invalid"))?,
        })
    }

    /// Returns an expression for RE2, which can be placed next to others without parentheses.
    ///
    /// # Errors
    /// Returns why RE2 cannot run the expression.
    pub fn print(&self, form: Form) -> Result<String, String> {
        let mut printer = Printer { form, text: String::new(), size: 0 };
        printer
            .print(&self.parsed, 1)
            .map_err(|reason| format!("the expression {:?} {reason}", self.pattern))?;
        Ok(printer.text)
    }

    /// Returns whether a matching text can start with this character. If in doubt, it can.
    pub fn may_start_with(&self, first: char) -> bool {
        may_start_with(&self.parsed, first)
    }

    /// Returns whether each matching text has one of some characters. If in doubt, it has not.
    pub fn requires(&self, is_among: fn(char) -> bool) -> bool {
        requires(&self.parsed, is_among)
    }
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

/// Returns an expression for a byte of a path, which may be percent-encoded or not.
pub(super) fn spelled_byte(byte: u8) -> String {
    match byte {
        _ if byte == b'/' || byte.is_ascii_alphanumeric() => escape(byte.into()),
        ..0x80 => format!("(?:{}|(?i:{}))", escape(byte.into()), spellings::of_bytes(byte, byte)),
        _ => format!("(?i:{})", spellings::of_bytes(byte, byte)),
    }
}

impl Printer {
    /// Prints a part that the repetitions around it copy `repeats` times. The parser limits the depth.
    fn print(&mut self, part: &Hir, repeats: u32) -> Result<(), &'static str> {
        let (mut size, is_path) =
            (1, matches!(self.form, Form::Spellings | Form::SpellingsWithoutBoundaries));
        match part.kind() {
            HirKind::Empty => self.text += "(?:)",
            HirKind::Literal(_) | HirKind::Class(_) if is_path => {
                return self.spelled(slice::from_ref(part), repeats);
            }
            HirKind::Concat(parts) if is_path => self.spelled(parts, repeats)?,
            HirKind::Literal(bytes) => {
                self.text.extend(String::from_utf8_lossy(&bytes.0).chars().map(escape));
                size = bytes.0.len();
            }
            HirKind::Class(class) => size = self.class(&ranges(class)),
            HirKind::Look(look) => {
                let assertion = match look {
                    Look::Start | Look::StartLF => r"\A",
                    Look::End | Look::EndLF => r"\z",
                    Look::WordAscii => r"\b",
                    Look::WordAsciiNegate => r"\B",
                    _ => return Err("has an assertion that Envoy does not support"),
                };
                let is_left_out = match self.form {
                    Form::AmongValues => matches!(assertion, r"\A" | r"\z"),
                    Form::SpellingsWithoutBoundaries => !matches!(look, Look::Start | Look::End),
                    Form::Same | Form::Spellings => false,
                };
                self.text += if is_left_out { "(?:)" } else { assertion };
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
        self.grow(size, repeats)
    }

    fn grow(&mut self, size: usize, repeats: u32) -> Result<(), &'static str> {
        self.size += size * repeats as usize;
        if self.size > SIZE_MAX { Err("is too large for Envoy") } else { Ok(()) }
    }

    /// Prints a sequence for all spellings of a path. An escape in it, such as `%3A`, means the byte that it encodes.
    fn spelled(&mut self, parts: &[Hir], repeats: u32) -> Result<(), &'static str> {
        let atoms: Vec<Atom> = parts.iter().flat_map(atoms).collect();
        let mut rest = &atoms[..];
        while let [first, after @ ..] = rest {
            let start = self.text.len();
            let size = match (escaped_byte(rest), first) {
                (Some(byte), _) => {
                    self.text += &spelled_byte(byte);
                    rest = &after[2..];
                    self.grow(ESCAPE_SIZE, repeats)?;
                    continue;
                }
                (None, Atom::Character(ranges)) => {
                    let (size, encoded) = (self.class(ranges), spellings::of_characters(ranges).join("|"));
                    if !encoded.is_empty() {
                        self.text.insert_str(start, "(?:");
                        self.text += &format!("|(?i:{encoded}))");
                    }
                    size + encoded.matches('%').count() * ESCAPE_SIZE
                }
                (None, Atom::Other(part)) => self.print(part, repeats).map(|()| 0)?,
            };
            self.grow(size, repeats)?;
            rest = after;
        }
        Ok(())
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
    fn class(&mut self, ranges: &[(char, char)]) -> usize {
        let range = |&(start, end): &(char, char)| match start == end {
            true => escape(start),
            false => format!("{}-{}", escape(start), escape(end)),
        };
        self.text += &match ranges[..] {
            [] => r"[^\x{0}-\x{10ffff}]".into(),
            [(start, end)] if start == end => escape(start),
            [('\0', '\t'), ('\x0b', char::MAX)] => ".".into(),
            _ => format!("[{}]", ranges.iter().map(range).collect::<String>()),
        };
        ranges.iter().map(|(_, end)| if end.is_ascii() { 1 } else { RANGE_SIZE }).sum()
    }
}

fn ranges(class: &Class) -> Vec<(char, char)> {
    match class {
        Class::Unicode(class) => class.iter().map(|range| (range.start(), range.end())).collect(),
        Class::Bytes(class) => class.iter().map(|range| (range.start().into(), range.end().into())).collect(),
    }
}

fn atoms(part: &Hir) -> Vec<Atom<'_>> {
    match part.kind() {
        HirKind::Literal(bytes) => {
            String::from_utf8_lossy(&bytes.0).chars().map(|it| Atom::Character(vec![(it, it)])).collect()
        }
        HirKind::Class(class) => vec![Atom::Character(ranges(class))],
        _ => vec![Atom::Other(part)],
    }
}

/// Returns the byte of the escape with which a sequence starts. `%2F` is left as it is, because it is not a separator.
fn escaped_byte(atoms: &[Atom]) -> Option<u8> {
    let [Atom::Character(percent), Atom::Character(high), Atom::Character(low), ..] = atoms else {
        return None;
    };
    let digit = |ranges: &[(char, char)]| {
        let value = ranges.first()?.0.to_digit(16)?;
        ranges
            .iter()
            .all(|(start, end)| start == end && start.to_digit(16) == Some(value))
            .then_some(value as u8)
    };
    Some(digit(high)? << 4 | digit(low)?).filter(|byte| percent[..] == [('%', '%')] && *byte != b'/')
}

fn may_start_with(part: &Hir, first: char) -> bool {
    match part.kind() {
        HirKind::Empty | HirKind::Look(_) => false,
        HirKind::Literal(bytes) => String::from_utf8_lossy(&bytes.0).starts_with(first),
        HirKind::Class(class) => ranges(class).into_iter().any(|(start, end)| (start..=end).contains(&first)),
        HirKind::Concat(parts) => {
            let is_required = |part: &Hir| part.properties().minimum_len().is_some_and(|length| length > 0);
            let count = parts.iter().position(is_required).map_or(parts.len(), |at| at + 1);
            parts[..count].iter().any(|part| may_start_with(part, first))
        }
        other => other.subs().iter().any(|part| may_start_with(part, first)),
    }
}

fn requires(part: &Hir, is_among: fn(char) -> bool) -> bool {
    match part.kind() {
        HirKind::Literal(bytes) => String::from_utf8_lossy(&bytes.0).contains(is_among),
        HirKind::Repetition(repetition) if repetition.min == 0 => false,
        HirKind::Alternation(parts) => parts.iter().all(|part| requires(part, is_among)),
        other => other.subs().iter().any(|part| requires(part, is_among)),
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

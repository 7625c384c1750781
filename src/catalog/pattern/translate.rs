//! Translates regular expressions from the syntax of Go (RE2) to that of the `regex` crate.
//!
//! In Go, `\d`, `\s`, `\w` and `\b` know only ASCII, and more characters are literals. Invalid parts are copied, so that
//! the crate reports them. Earlier versions accepted the syntax of the crate. An expression that clearly uses it, for
//! example with `(?x)` or `[a-z&&[^b]]`, therefore stays unchanged.

use std::fmt::Write;

use regex_syntax::{ast::parse::Parser, is_meta_character};

/// Returns the expression in the syntax of the `regex` crate. The time for this is proportional to its length.
pub fn translate(pattern: &str) -> String {
    let mut translator = Translator { rest: pattern, output: String::new(), has_crate_syntax: false };
    while let Some(character) = translator.take() {
        translator.item(character);
    }
    match translator.has_crate_syntax && Parser::new().parse(pattern).is_ok() {
        true => pattern.into(),
        false => translator.output,
    }
}

struct Translator<'a> {
    rest: &'a str,
    output: String,
    /// Whether a part of the expression is invalid or pointless in Go, but has a meaning for the crate.
    has_crate_syntax: bool,
}

impl<'a> Translator<'a> {
    /// Translates what begins with this character outside of brackets.
    fn item(&mut self, character: char) {
        match character {
            '\\' if self.skip("Q") => {
                let (quoted, rest) = self.rest.split_once("\\E").unwrap_or((self.rest, ""));
                quoted.chars().for_each(|character| self.literal(character));
                self.rest = rest;
            }
            '\\' if self.skip("b") => {
                self.has_crate_syntax |= self.rest.starts_with("{start") || self.rest.starts_with("{end");
                self.output.push_str(r"(?-u:\b)");
            }
            '\\' if self.skip("B") => self.output.push_str(r"(?-u:\B)"),
            '\\' => {
                if !self.named_class() {
                    self.escape();
                }
            }
            '[' => self.brackets(),
            '(' => self.group(),
            '{' => self.repetition(),
            _ => self.output.push(character),
        }
    }

    /// Translates the start of a group. Its name is dropped, because Go allows more names, and only numbers are used.
    fn group(&mut self) {
        self.output.push('(');
        let name = self.rest.strip_prefix("?P<").or_else(|| self.rest.strip_prefix("?<"));
        if let Some(rest) =
            name.filter(|name| !name.starts_with('>')).map(|name| name.trim_start_matches(is_word))
            && let Some(rest) = rest.strip_prefix('>')
        {
            self.rest = rest;
        } else if let Some(flags) = self.rest.strip_prefix('?') {
            // A group has another name than Go allows, or a flag that Go lacks.
            self.has_crate_syntax |=
                !flags.trim_start_matches(['i', 'm', 's', 'U', '-']).starts_with([':', ')']);
        }
    }

    /// Translates what follows a `{`. It is a literal unless it begins `{2}`, `{2,}` or `{2,3}`.
    fn repetition(&mut self) {
        let length =
            self.rest.find(|next: char| !matches!(next, '0'..='9' | ',' | ' ')).unwrap_or(self.rest.len());
        let (counts, rest) = self.rest.split_at(length);
        let is_closed = rest.starts_with('}');
        self.has_crate_syntax |= is_closed && counts.contains(' ');
        let has_counts =
            counts.starts_with(|first: char| first.is_ascii_digit()) && counts.matches(',').count() < 2;
        self.output.push_str(if is_closed && has_counts && !counts.contains(' ') { "{" } else { r"\{" });
    }

    /// Translates a class after its `[`. A `-` is a literal wherever it does not join two characters.
    fn brackets(&mut self) {
        self.output.push('[');
        if self.skip("^") {
            self.output.push('^');
        }
        let mut is_first = true;
        while let Some(character) = self.take() {
            match character {
                ']' if !is_first => return self.output.push(']'),
                '[' if self.posix_class() => {}
                '\\' if self.named_class() => {}
                _ => {
                    self.class_character(character);
                    if !self.rest.starts_with("-]") && self.skip("-") {
                        self.has_crate_syntax |= character == '-' && self.rest.starts_with(['\\', '[']);
                        self.output.push('-');
                        if let Some(end) = self.take() {
                            self.class_character(end);
                        }
                    }
                }
            }
            is_first = false;
        }
    }

    fn class_character(&mut self, character: char) {
        self.has_crate_syntax |=
            character == '[' || (matches!(character, '&' | '~') && self.rest.starts_with(character));
        if character == '\\' { self.escape() } else { self.literal(character) }
    }

    /// Copies a class such as `[:alpha:]` after its `[`. Returns whether there is one.
    fn posix_class(&mut self) -> bool {
        let after_name = self
            .rest
            .strip_prefix(':')
            .map(|name| name.trim_start_matches(|next| next == '^' || is_word(next)));
        let Some(rest) = after_name.and_then(|rest| rest.strip_prefix(":]")) else { return false };
        self.output.push('[');
        self.copy_until(rest);
        true
    }

    /// Translates a class such as `\d` or `\p{Greek}` after its backslash. Returns whether there is one.
    fn named_class(&mut self) -> bool {
        let Some(letter) = self.rest.chars().next().filter(|letter| "dDsSwWpP".contains(*letter)) else {
            return false;
        };
        self.take();
        let mut is_negated = letter.is_ascii_uppercase();
        let members = match letter.to_ascii_lowercase() {
            'd' => "0-9",
            's' => r"\t\n\f\r ",
            'w' => "0-9A-Z_a-z",
            _ => {
                let has_caret = self.skip("{^");
                is_negated ^= has_caret;
                self.output.push_str(if is_negated { r"\P" } else { r"\p" });
                if has_caret || self.skip("{") {
                    self.copy_braces();
                } else {
                    let name = self.take();
                    self.output.extend(name);
                }
                return true;
            }
        };
        self.output.extend([if is_negated { "[^" } else { "[" }, members, "]"]);
        true
    }

    /// Translates what follows a backslash, unless it is a class.
    fn escape(&mut self) {
        let digits = self.rest.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
        // Other single digits would be back references.
        if digits > 1 || self.rest.starts_with('0') {
            let (octal, rest) = self.rest.split_at(digits);
            let code = octal.bytes().fold(0, |code, digit| code * 8 + u32::from(digit - b'0'));
            let _never_fails = write!(self.output, r"\x{{{code:x}}}");
            self.rest = rest;
            return;
        }
        match self.take() {
            Some(character) if character.is_ascii() && !character.is_ascii_alphanumeric() => {
                self.literal(character)
            }
            letter => {
                self.has_crate_syntax |= matches!(letter, Some('u' | 'U'));
                self.output.push('\\');
                self.output.extend(letter);
                if letter == Some('x') && self.skip("{") {
                    self.copy_braces();
                } else if letter == Some('x') {
                    self.copy_until(self.rest.get(2..).unwrap_or(self.rest));
                }
            }
        }
    }

    fn literal(&mut self, character: char) {
        self.output.extend(is_meta_character(character).then_some('\\'));
        self.output.push(character);
    }

    /// Copies a pair of braces with its content, after the `{`.
    fn copy_braces(&mut self) {
        self.output.push('{');
        self.copy_until(self.rest.split_once('}').map_or("", |(_, rest)| rest));
    }

    /// Copies the input before `rest`, which is a suffix of the input.
    fn copy_until(&mut self, rest: &'a str) {
        self.output.push_str(&self.rest[..self.rest.len() - rest.len()]);
        self.rest = rest;
    }

    fn take(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let first = characters.next();
        self.rest = characters.as_str();
        first
    }

    /// Skips a text if the input continues with it. Returns whether it does.
    fn skip(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }
}

fn is_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    /// Each row has an expression, a text that it matches, and one that it does not match.
    fn assert_matches(table: &[(&str, &str, &str)]) {
        for (pattern, matching, other) in table {
            let regex = Regex::new(&translate(pattern)).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert_eq!(
                [regex.is_match(matching), regex.is_match(other)],
                [true, false],
                "{pattern} as {regex}"
            );
        }
    }

    #[test]
    fn expressions_have_the_meaning_of_go() {
        assert_matches(&[
            (r"^\w{6}$", "web_01", "wéb_01"),
            (r"^\d\s\D\S\W$", "1 ٣\u{a0}é", "٣ aa."),
            (r"\bweb\B", "éwebs", "awebs"),
            (r"^[\w-.]+$", "a-b.c", "a/b"),
            (r"^[^\W\d]$", "a", "1"),
            (r"^[a-c-e]+$", "b-e", "d"),
            (r"^[]a-]+[^]]$", "]-b", "]]"),
            (r"^[[(]+[+--]$", "[(,", "[(."),
            (r"^[[:alpha:][:^ascii:]]+$", "aé", "1"),
            (r"^\pL\p{Greek}\p{^Greek}\P{^Nd}[\pN-]$", "éλa1-", "éλλ1-"),
            (r"^\Qa.[\w\E+\Q*", r"a.[\ww*", r"ab[\ww*"),
            (r"^a{b}{,2}x{2}y{1,}{$", "a{b}{,2}xxy{", "ab"),
            (r"^\101\0\x41\x{e9}[\x41-\x43\11]$", "A\0Aé\t", "A\0AéD"),
            (r"^\<\_\>\ $", "<_> ", "_ "),
            (r"(?i)^(?P<1st>a)(?<b>b)(?-i:c)$", "ABc", "ABC"),
        ]);
    }

    #[test]
    fn syntax_of_earlier_versions_keeps_its_meaning() {
        assert_matches(&[
            ("(?x) ^ a b $ # [comment", "ab", "a b"),
            (r"^[a-z&&[^b]]$", "a", "b"),
            (r"^[\w--\d]$", "a", "1"),
            (r"^[[a-c][0-9]]$", "1", "a1]"),
            (r"^\u{e9}\u00e9$", "éé", "ee"),
            (r"\b{start}web", "a web", "aweb"),
            (r"^a{1, 2}$", "aa", "aaa"),
            (r"^(?P<a.b[0]>a)$", "a", "b"),
        ]);
    }

    #[test]
    fn invalid_expressions_stay_invalid() {
        for pattern in [
            "[", "[a-", "[]", "(", r"\", r"\1", r"[+-\d]", r"\p{", r"\p", r"\xé", "[b-a]", "(?P<>a)", "(?=a)",
        ] {
            assert!(Regex::new(&translate(pattern)).is_err(), "{pattern}");
        }
    }
}

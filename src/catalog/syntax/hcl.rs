//! Parses HCL 1, the format of Consul's configuration files and access rules. It has no expressions.
//!
//! Existing crates read HCL 2 and reject valid HCL 1, for example quoted keys, several keys on one line and
//! repeated blocks.

use std::sync::Arc;

use ahash::AHashMap;

use super::{
    json,
    tree::{Cursor, DEPTH_MAX, Diagnostic, Kind, Member, Value},
};

/// Parses access rules. If a key is repeated, all its values are returned. As in Consul, a text that begins with `{` is
/// parsed as JSON.
///
/// Servers of all versions must agree on which rules are valid, so the former syntax decides that. The current one
/// decides what they mean, if it can read them.
///
/// # Errors
/// Returns the first syntax error.
pub fn parse(file: &Arc<str>, text: &str) -> Result<Value, Diagnostic> {
    let former = parse_with(file, text, Syntax { has_placeholders: false, is_former: true })?;
    if !["<<", "/*/", "\\"].iter().any(|part| text.contains(part)) {
        return Ok(former);
    }
    Ok(parse_with(file, text, Syntax { has_placeholders: false, is_former: false }).unwrap_or(former))
}

/// Parses a configuration file or a config entry. Unlike in access rules, `${…}` in a string may contain quotes, as in
/// `"${X:-"a"}"`.
pub fn parse_config(file: &Arc<str>, text: &str) -> Result<Value, Diagnostic> {
    parse_with(file, text, Syntax { has_placeholders: true, is_former: false })
}

fn parse_with(file: &Arc<str>, text: &str, syntax: Syntax) -> Result<Value, Diagnostic> {
    let mut reader = Reader { cursor: Cursor::new(file, text), syntax };
    if reader.cursor.rest().trim_start().starts_with('{') {
        return json::parse(file, text);
    }
    let location = reader.cursor.location();
    let members = reader.members(None, 0)?;
    Ok(Value { kind: Kind::Object(members), location })
}

struct Reader<'a> {
    cursor: Cursor<'a>,
    syntax: Syntax,
}

#[derive(Clone, Copy)]
struct Syntax {
    /// Whether quotes in `${…}` belong to the string.
    has_placeholders: bool,
    /// Whether the text is read as by earlier versions. There, an indented marker does not end `<<END`, `/*/` is a whole
    /// comment, `\xc3` is a character, repeated lists are not joined, and `.5` and `[,1]` are errors.
    is_former: bool,
}

/// Maximum length of a `${…}` with quotes. In a longer one, the first quote ends the string.
const PLACEHOLDER_BYTES_MAX: usize = 256;

type Read<T> = Result<T, Diagnostic>;

impl Reader<'_> {
    /// Parses keys with their values, up to `end` or to the end of the file.
    fn members(&mut self, end: Option<char>, depth: usize) -> Read<Vec<Member>> {
        if depth > DEPTH_MAX {
            return Err(self.cursor.error(format!("nested deeper than {DEPTH_MAX} levels")));
        }
        let (mut members, is_former) = (Vec::new(), self.syntax.is_former);
        let complete = |members| if is_former { members } else { join_lists(members) };
        loop {
            self.skip_blank()?;
            match (self.cursor.peek(), end) {
                (None, None) => return Ok(complete(members)),
                (None, Some(end)) => {
                    return Err(self
                        .cursor
                        .error(format!("object expected closing RBRACE got: EOF; expected {end:?}")));
                }
                (Some(letter), Some(end)) if letter == end => {
                    self.cursor.next();
                    return Ok(complete(members));
                }
                (Some(','), _) => drop(self.cursor.next()),
                _ => members.extend(self.member(depth)?),
            }
        }
    }

    /// Parses `key = value`, `key { … }` or `key "label" { … }`. A label becomes a nested object. Returns
    /// `None` for a last line without a value.
    fn member(&mut self, depth: usize) -> Read<Option<Member>> {
        let location = self.cursor.location();
        let mut keys = vec![self.key()?];
        loop {
            self.skip_blank()?;
            match self.cursor.peek() {
                Some('=') => {
                    self.cursor.next();
                    self.skip_blank()?;
                    if self.cursor.peek().is_none() {
                        return Ok(None);
                    }
                    let value = self.value(depth + keys.len())?;
                    return Ok(Some(nest(keys, value)));
                }
                Some('{') => {
                    self.cursor.next();
                    let kind = Kind::Object(self.members(Some('}'), depth + keys.len())?);
                    return Ok(Some(nest(keys, Value { kind, location })));
                }
                Some(letter) if keys.len() <= DEPTH_MAX && (letter == '"' || is_key(letter)) => {
                    keys.push(self.key()?)
                }
                _ => {
                    let (found, key) = (self.cursor.display_next(), keys.concat());
                    return Err(self
                        .cursor
                        .error(format!("expected '=' or '{{' after the key {key:?}, found {found}")));
                }
            }
        }
    }

    fn key(&mut self) -> Read<String> {
        if self.cursor.peek() == Some('"') {
            return self.string();
        }
        let key = self.cursor.take_while(is_key);
        if key.is_empty() {
            return Err(self.cursor.error(format!("expected a key, found {}", self.cursor.display_next())));
        }
        Ok(key.to_string())
    }

    fn value(&mut self, depth: usize) -> Read<Value> {
        let location = self.cursor.location();
        let kind = match self.cursor.peek() {
            Some('"') => Kind::Text(self.string()?),
            Some('{') => {
                self.cursor.next();
                Kind::Object(self.members(Some('}'), depth)?)
            }
            Some('[') => self.list(depth)?,
            Some('<') => Kind::Text(self.heredoc()?),
            _ => self.literal()?,
        };
        Ok(Value { kind, location })
    }

    fn list(&mut self, depth: usize) -> Read<Kind> {
        if depth > DEPTH_MAX {
            return Err(self.cursor.error(format!("nested deeper than {DEPTH_MAX} levels")));
        }
        self.cursor.next();
        let mut values = Vec::new();
        loop {
            self.skip_blank()?;
            match self.cursor.peek() {
                Some(']') => {
                    self.cursor.next();
                    return Ok(Kind::List(values));
                }
                Some(',') if !values.is_empty() || !self.syntax.is_former => drop(self.cursor.next()),
                None => {
                    return Err(self.cursor.error("expected ']' at the end of a list, found end of file"));
                }
                _ => values.push(self.value(depth + 1)?),
            }
        }
    }

    /// Parses a number, `true` or `false`.
    fn literal(&mut self) -> Read<Kind> {
        let start = self.cursor.location();
        let word = self
            .cursor
            .take_while(|letter| letter.is_alphanumeric() || matches!(letter, '.' | '-' | '+' | '_'));
        let kind = match word {
            "true" => Some(Kind::Bool(true)),
            "false" => Some(Kind::Bool(false)),
            _ if word.starts_with('.') && !self.syntax.is_former => word.parse().ok().and_then(float),
            _ => number(word),
        };
        kind.ok_or_else(|| {
            let found = if word.is_empty() { self.cursor.display_next() } else { format!("{word:?}") };
            Diagnostic {
                location: start,
                text: format!(
                    "expected a value (string, number, true, false, list or object), found {found}"
                ),
            }
        })
    }

    fn string(&mut self) -> Read<String> {
        let start = self.cursor.location();
        self.cursor.next();
        let mut text = String::new();
        loop {
            match self.cursor.next() {
                Some('"') => return Ok(text),
                Some('\\') if !self.syntax.is_former && starts_byte(self.cursor.rest()) => {
                    text += &self.bytes()?
                }
                Some('\\') => text.push(self.cursor.escape()?),
                Some('$') if self.syntax.has_placeholders => {
                    text.push('$');
                    let placeholder = quoting_placeholder(self.cursor.rest()).unwrap_or_default();
                    text.extend(placeholder.chars().filter_map(|_| self.cursor.next()));
                }
                Some('\n') | None => {
                    return Err(Diagnostic {
                        location: start,
                        text: "the string is not closed on its line".into(),
                    });
                }
                Some(letter) => text.push(letter),
            }
        }
    }

    /// Reads consecutive escapes such as `\xc3\xa9`, after the first backslash. They are bytes of UTF-8 if that is valid,
    /// and otherwise characters.
    fn bytes(&mut self) -> Read<String> {
        let mut characters = String::from(self.cursor.escape()?);
        while self.cursor.rest().strip_prefix('\\').is_some_and(starts_byte) {
            self.cursor.next();
            characters.push(self.cursor.escape()?);
        }
        let bytes: Option<Vec<u8>> = characters.chars().map(|it| it.try_into().ok()).collect();
        Ok(bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or(characters))
    }

    /// Parses a heredoc: the lines between `<<END` and a line with only `END`, which may be indented.
    ///
    /// As in Consul, that indentation is the end of the text. After `<<-END` it is not, and it is removed from the lines
    /// if all have it.
    fn heredoc(&mut self) -> Read<String> {
        let start = self.cursor.location();
        let error = |text: &str| Diagnostic { location: start.clone(), text: text.into() };
        if !self.cursor.rest().starts_with("<<") {
            return Err(error("expected a value, found '<'"));
        }
        self.cursor.next();
        self.cursor.next();
        let indented = self.cursor.eat('-');
        let end = self.cursor.take_while(|letter| letter != '\n').trim();
        if end.is_empty() || !self.cursor.eat('\n') {
            return Err(error("expected an identifier and a line break after <<"));
        }
        let mut lines = Vec::new();
        let mut shared = loop {
            let line = self.cursor.take_while(|letter| letter != '\n');
            let closing = match (indented, self.syntax.is_former) {
                (true, _) => line.trim(),
                (false, true) => line.trim_end(),
                (false, false) => line.trim_end().trim_start_matches([' ', '\t', '\r', '\x0b', '\x0c']),
            };
            if closing == end {
                break &line[..line.len() - line.trim_start().len()];
            }
            if !self.cursor.eat('\n') {
                return Err(error("the heredoc is not closed"));
            }
            lines.push(line.strip_suffix('\r').unwrap_or(line));
        };
        if !indented {
            return Ok(lines.iter().flat_map(|line| [*line, "\n"]).chain([shared]).collect());
        }
        if !lines.iter().all(|line| line.starts_with(shared)) {
            shared = "";
        }
        Ok(lines.iter().map(|line| format!("{}\n", line.strip_prefix(shared).unwrap_or(line))).collect())
    }

    /// Skips white space and comments.
    fn skip_blank(&mut self) -> Read<()> {
        loop {
            self.cursor.take_while(char::is_whitespace);
            let rest = self.cursor.rest();
            if rest.starts_with('#') || rest.starts_with("//") {
                self.cursor.take_while(|letter| letter != '\n');
            } else if rest.starts_with("/*") {
                let start = self.cursor.location();
                let from = if self.syntax.is_former { 0 } else { 2 };
                let Some(length) = rest[from..].find("*/") else {
                    return Err(Diagnostic { location: start, text: "the comment is not closed".into() });
                };
                for _ in rest[..from + length + 2].chars() {
                    self.cursor.next();
                }
            } else {
                return Ok(());
            }
        }
    }
}

/// Returns the `{…}` with which a text begins, if it ends on its line and contains pairs of quotes.
fn quoting_placeholder(text: &str) -> Option<&str> {
    let (mut depth, mut quotes, mut is_escaped) = (0, 0_u32, false);
    for (at, byte) in text.bytes().enumerate().take(PLACEHOLDER_BYTES_MAX) {
        match byte {
            b'{' => depth += 1,
            _ if depth == 0 || byte == b'\n' => return None,
            b'}' if depth == 1 => return (quotes > 0 && quotes.is_multiple_of(2)).then(|| &text[..=at]),
            b'}' => depth -= 1,
            b'"' if !is_escaped => quotes += 1,
            _ => {}
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    None
}

/// Returns whether the text after a backslash is a hexadecimal or an octal escape.
fn starts_byte(text: &str) -> bool {
    text.starts_with(|first| matches!(first, 'x' | '0'..='7'))
}

/// Appends each list to the one before it, if the same key has several lists in a row.
fn join_lists(members: Vec<Member>) -> Vec<Member> {
    let (mut joined, mut lists) =
        (Vec::<Member>::with_capacity(members.len()), AHashMap::<String, usize>::new());
    for mut member in members {
        let earlier = lists.get(&member.key).map(|at| &mut joined[*at].value.kind);
        match (earlier, &mut member.value.kind) {
            (Some(Kind::List(earlier)), Kind::List(items)) => {
                earlier.append(items);
                continue;
            }
            (_, Kind::List(_)) => lists.insert(member.key.clone(), joined.len()),
            _ => lists.remove(&member.key),
        };
        joined.push(member);
    }
    joined
}

fn is_key(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '-' | '.')
}

/// Returns the member for a value with several keys. `a b { }` means `a { b { } }`.
fn nest(keys: Vec<String>, value: Value) -> Member {
    let mut keys = keys.into_iter().rev();
    let innermost = Member { key: keys.next().unwrap_or_default(), value };
    keys.fold(innermost, |inner, key| {
        let location = inner.value.location.clone();
        Member { key, value: Value { kind: Kind::Object(vec![inner]), location } }
    })
}

fn number(word: &str) -> Option<Kind> {
    let (sign, digits) = word.strip_prefix('-').map_or((1, word), |digits| (-1, digits));
    let hex = digits.strip_prefix("0x").or(digits.strip_prefix("0X"));
    if let Some(hex) = hex {
        if !hex.starts_with(|first: char| first.is_ascii_hexdigit()) {
            return None;
        }
        return i64::from_str_radix(hex, 16).ok().map(|value| Kind::Int(sign * value));
    }
    if !digits.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    if digits.len() > 1 && digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return i64::from_str_radix(digits, 8).ok().map(|value| Kind::Int(sign * value));
    }
    if let Ok(value) = word.parse::<i64>() {
        return Some(Kind::Int(value));
    }
    word.parse().ok().and_then(float)
}

fn float(value: f64) -> Option<Kind> {
    value.is_finite().then_some(Kind::Float(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(parse: fn(&Arc<str>, &str) -> Read<Value>, text: &str) -> Option<String> {
        let Kind::Object(members) = parse(&Arc::default(), text).ok()?.kind else { return None };
        Some(members.iter().map(|member| &*member.key).collect())
    }

    #[test]
    fn access_rules_lose_no_key_and_stay_valid_or_invalid() {
        for (text, of_rules, of_config) in [
            ("a = <<E\n  E\nb = 1\nc = <<E\nE\n", Some("abc"), Some("abc")),
            ("/*/ a = 1 /*/ b = 1", Some("b"), Some("b")),
            ("a = <<E\n  E\nE\n", Some("a"), None),
            ("a = <<E\n  E\n", None, Some("a")),
            ("a = .5", None, Some("a")),
        ] {
            assert_eq!(keys(parse, text).as_deref(), of_rules, "{text}");
            assert_eq!(keys(parse_config, text).as_deref(), of_config, "{text}");
        }
    }
}

//! Splits a zone file (RFC 1035 §5.1) into entries and tokens, and removes comments.

use lictor_io::plain_text::INVALID_UTF16;

/// Position in a file. Lines and columns start at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub line: u32,
    pub column: u32,
}

/// A syntax error and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    pub at: Position,
    pub text: String,
}

/// A token without the quotes around it. Its escape sequences are not decoded.
#[derive(Clone, Copy, Debug)]
pub struct Token<'a> {
    pub raw: &'a [u8],
    pub quoted: bool,
    pub at: Position,
}

/// One line, or several lines that are joined by parentheses.
#[derive(Debug, Default)]
pub struct Entry<'a> {
    pub tokens: Vec<Token<'a>>,
    /// The entry starts with a space or tab, so it has the same owner as the previous one.
    pub indented: bool,
    /// Position after the last token.
    pub end: Position,
}

pub struct Lexer<'a> {
    text: &'a [u8],
    next: usize,
    line: u32,
    line_start: usize,
}

impl<'a> Lexer<'a> {
    pub fn new(text: &'a [u8]) -> Self {
        let next = if text.starts_with(b"\xef\xbb\xbf") { 3 } else { 0 };
        Lexer { text, next, line: 1, line_start: next }
    }

    /// Returns the next entry that is not empty, or `None` at the end. After an error, the next call
    /// continues with the next line.
    pub fn entry(&mut self) -> Option<Result<Entry<'a>, SyntaxError>> {
        match self.read_entry() {
            Ok(entry) if entry.tokens.is_empty() => None,
            Ok(entry) => Some(Ok(entry)),
            Err(syntax_error) => {
                while self.text.get(self.next).is_some_and(|byte| *byte != b'\n') {
                    self.next += 1;
                }
                Some(Err(syntax_error))
            }
        }
    }

    fn read_entry(&mut self) -> Result<Entry<'a>, SyntaxError> {
        let mut entry = Entry::default();
        let mut open: Vec<Position> = Vec::new();
        while let Some(byte) = self.text.get(self.next) {
            let at = self.at();
            match byte {
                b'\n' if open.is_empty() && !entry.tokens.is_empty() => break,
                b'\n' => {
                    self.next += 1;
                    self.line += 1;
                    self.line_start = self.next;
                    entry.indented &= !entry.tokens.is_empty();
                }
                b' ' | b'\t' | b'\r' => {
                    entry.indented |= entry.tokens.is_empty() && self.next == self.line_start;
                    self.next += 1;
                }
                b';' => self.skip_comment(),
                b'(' if open.len() == DEPTH_MAX => return syntax_error(at, "parentheses nested too deep"),
                b'(' => {
                    open.push(at);
                    self.next += 1;
                }
                b')' if open.pop().is_none() => {
                    return syntax_error(at, "this ) closes nothing; expected ( before it");
                }
                b')' => self.next += 1,
                b'"' => entry.tokens.push(self.read_quoted()?),
                _ => entry.tokens.push(self.read_word()?),
            }
        }
        entry.end = self.at();
        match open.first() {
            Some(at) => syntax_error(*at, "this ( is never closed; expected ) before the end of the file"),
            None => Ok(entry),
        }
    }

    fn at(&self) -> Position {
        let column = self.next - self.line_start + 1;
        Position { line: self.line, column: u32::try_from(column).unwrap_or(u32::MAX) }
    }

    fn skip_comment(&mut self) {
        while self.text.get(self.next).is_some_and(|byte| *byte != b'\n') {
            self.next += 1;
        }
    }

    fn read_quoted(&mut self) -> Result<Token<'a>, SyntaxError> {
        let (at, start) = (self.at(), self.next + 1);
        self.skip_quoted()?;
        Ok(Token { raw: &self.text[start..self.next - 1], quoted: true, at })
    }

    /// Reads a token without quotes around it. It may have a quoted part: `alpn="h2,h3"`.
    fn read_word(&mut self) -> Result<Token<'a>, SyntaxError> {
        let (at, start) = (self.at(), self.next);
        loop {
            match self.text.get(self.next) {
                None | Some(b' ' | b'\t' | b'\r' | b'\n' | b';' | b'(' | b')') => break,
                Some(b'"') => self.skip_quoted()?,
                Some(b'\\') => self.skip_escape()?,
                Some(_) => self.next += 1,
            }
        }
        Ok(Token { raw: &self.text[start..self.next], quoted: false, at })
    }

    fn skip_quoted(&mut self) -> Result<(), SyntaxError> {
        let at = self.at();
        self.next += 1;
        loop {
            match self.text.get(self.next) {
                None | Some(b'\n') => {
                    return syntax_error(at, "this \" is not closed; expected another before the line ends");
                }
                Some(b'"') => {
                    self.next += 1;
                    return Ok(());
                }
                Some(b'\\') => self.skip_escape()?,
                Some(_) => self.next += 1,
            }
        }
    }

    fn skip_escape(&mut self) -> Result<(), SyntaxError> {
        match self.text.get(self.next + 1) {
            None | Some(b'\n' | b'\r') => syntax_error(
                self.at(),
                "a \\ at the end of a line; expected a letter or three digits after it",
            ),
            Some(_) => {
                self.next += 2;
                Ok(())
            }
        }
    }
}

const DEPTH_MAX: usize = 16;

pub fn syntax_error<T>(at: Position, text: impl Into<String>) -> Result<T, SyntaxError> {
    Err(SyntaxError { at, text: text.into() })
}

impl Token<'_> {
    /// Returns the token for an error message, shortened if it is long.
    pub fn quoted(&self) -> String {
        const SHOWN_MAX: usize = 60;
        let text = String::from_utf8_lossy(self.raw);
        let cut = if text.chars().count() > SHOWN_MAX { "…" } else { "" };
        let text: String = text.chars().take(SHOWN_MAX).flat_map(char::escape_debug).collect();
        format!("\"{text}{cut}\"")
    }

    /// Returns the error "found …; expected …" for this token.
    pub fn not<T>(&self, expected: &str) -> Result<T, SyntaxError> {
        syntax_error(self.at, format!("found {}; expected {expected}", self.quoted()))
    }

    /// Returns an error if the token has a byte that is not UTF-8. Such bytes must be written as escape sequences.
    pub fn check_encoding(&self) -> Result<(), SyntaxError> {
        let Err(error) = std::str::from_utf8(self.raw) else { return Ok(()) };
        let offset = u32::try_from(error.valid_up_to() + usize::from(self.quoted)).unwrap_or(u32::MAX);
        let at = Position { column: self.at.column.saturating_add(offset), ..self.at };
        let text = match &self.raw[error.valid_up_to()..] {
            rest if rest.starts_with(INVALID_UTF16) => "found invalid UTF-16; expected UTF-8 text".into(),
            rest => {
                format!("found the byte {0:#04x}; expected UTF-8 text, or \\{0:03} for this byte", rest[0])
            }
        };
        syntax_error(at, text)
    }

    /// Returns the token as text. `None` if it is quoted or not UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        if self.quoted { None } else { std::str::from_utf8(self.raw).ok() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<String> {
        let mut lexer = Lexer::new(text.as_bytes());
        let display_name = |entry: Entry| {
            let words = entry.tokens.iter().map(|token| {
                let quote = if token.quoted { "\"" } else { "" };
                let raw = String::from_utf8_lossy(token.raw);
                format!("{quote}{raw}{quote}@{}:{}", token.at.line, token.at.column)
            });
            format!("{}{}", if entry.indented { "> " } else { "" }, words.collect::<Vec<_>>().join(" "))
        };
        std::iter::from_fn(|| lexer.entry())
            .map(|entry| entry.map_or_else(|error| format!("{:?} {}", error.at, error.text), display_name))
            .collect()
    }

    #[test]
    fn entries_and_tokens_have_positions() {
        let table: &[(&str, &[&str])] = &[
            ("a b\n  c ; d\n\n;e\n\tf", &["a@1:1 b@1:3", "> c@2:3", "> f@5:2"]),
            ("a ( b ; x )\n c\n) d\r\ne", &["a@1:1 b@1:5 c@2:2 d@3:3", "e@4:1"]),
            ("  \na", &["a@2:1"]),
            ("t \"a;(b\" \"\" c\\;d", &["t@1:1 \"a;(b\"@1:3 \"\"@1:10 c\\;d@1:13"]),
            ("k=\"a b\" \"x\\\"y\"", &["k=\"a b\"@1:1 \"x\\\"y\"@1:9"]),
            ("", &[]),
        ];
        for (text, expected) in table {
            assert_eq!(read(text), *expected, "{text:?}");
        }
    }

    #[test]
    fn invalid_utf16_is_not_reported_as_a_byte_to_escape() {
        let raw = lictor_io::plain_text::normalize(b"\xff\xfea\0\0\xd8b\0");
        let token = Token { raw: &raw, quoted: false, at: Position { line: 1, column: 1 } };
        assert_eq!(token.check_encoding().unwrap_err().text, "found invalid UTF-16; expected UTF-8 text");
    }

    #[test]
    fn lexer_continues_after_an_error() {
        let at = |line, column| format!("{:?} ", Position { line, column });
        for (text, place, then) in [
            ("a )\nb", at(1, 3), "b@2:1"),
            ("a \"b\nc", at(1, 3), "c@2:1"),
            ("a \\\nc", at(1, 3), "c@2:1"),
            (&format!("{}\nc", "(".repeat(20)), at(1, 17), "c@2:1"),
        ] {
            let found = read(text);
            assert!(found[0].starts_with(&place) && found[1] == then, "{text:?}: {found:?}");
        }
        assert!(read("a (\nb\n")[0].starts_with(&at(1, 3)), "where it was opened");
    }
}

//! The syntax tree of a text, shared by HCL and JSON. Each value has its position, for error
//! messages.

use std::{fmt, sync::Arc};

/// A value and its position.
#[derive(Clone, Debug, PartialEq)]
pub struct Value {
    pub kind: Kind,
    pub location: SourceLocation,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// Members in the order of the file. In HCL, a key may be repeated.
    Object(Vec<Member>),
    List(Vec<Value>),
    Text(String),
    Int(i64),
    /// An integer above `i64::MAX`. Only the body of a request can contain one.
    Large(u64),
    Float(f64),
    Bool(bool),
    Null,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    pub key: String,
    pub value: Value,
}

/// Position of a value: a file, or the name of a flag. Line and column count from 1, and 0 means unknown.
///
/// The default is for problems without a position, such as a missing key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceLocation {
    pub file: Arc<str>,
    pub line: u32,
    pub column: u32,
}

/// An error or a warning about a text, with its position.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Diagnostic {
    pub location: SourceLocation,
    pub text: String,
}

/// Maximum number of characters of a string that an error message shows.
const ERROR_CHARS_MAX: usize = 80;

/// Maximum nesting depth; deeper values are errors.
pub const DEPTH_MAX: usize = 64;

impl Value {
    /// Returns the items of a list of objects, or else the value itself. Programs that convert HCL to JSON write all
    /// blocks as such lists.
    pub fn blocks(&self) -> &[Value] {
        let is_object = |item: &Value| matches!(item.kind, Kind::Object(_));
        match &self.kind {
            Kind::List(items) if !items.is_empty() && items.iter().all(is_object) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// Returns the object in a list of one object, or else the value itself.
    pub fn block(&self) -> &Value {
        if let [only] = self.blocks() { only } else { self }
    }

    pub fn type_name(&self) -> &'static str {
        match self.kind {
            Kind::Object(_) => "map",
            Kind::List(_) => "list",
            Kind::Text(_) => "string",
            Kind::Int(_) | Kind::Large(_) => "int",
            Kind::Float(_) => "float64",
            Kind::Bool(_) => "bool",
            Kind::Null => "null",
        }
    }

    /// Returns the name of the type in errors about the body of a request.
    pub fn json_type_name(&self) -> &'static str {
        match self.kind {
            Kind::Object(_) => "object",
            Kind::List(_) => "array",
            Kind::Int(_) | Kind::Large(_) | Kind::Float(_) => "number",
            _ => self.type_name(),
        }
    }

    /// Returns the error for a value in a file that does not have the expected type.
    pub fn wrong_type(&self, path: &str, expected: &str) -> String {
        let (type_name, shown) = (self.type_name(), self.display_short());
        match expected {
            "list" => format!("'{path}': source data must be an array or slice, got {type_name}"),
            _ => format!(
                "'{path}' expected type '{expected}', got unconvertible type '{type_name}', value: '{shown}'"
            ),
        }
    }

    /// Formats the value for an error message. Long strings are cut.
    pub fn display_short(&self) -> String {
        match &self.kind {
            Kind::Text(text) => text.escape_debug().take(ERROR_CHARS_MAX).collect(),
            Kind::Int(number) => number.to_string(),
            Kind::Large(number) => number.to_string(),
            Kind::Float(number) => number.to_string(),
            Kind::Bool(value) => value.to_string(),
            _ => self.type_name().to_string(),
        }
    }
}

/// Makes a value without a position.
impl From<Kind> for Value {
    fn from(kind: Kind) -> Value {
        Value { kind, location: SourceLocation::default() }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.location.file.is_empty() {
            true => f.write_str(&self.text),
            false => write!(f, "{}: {}", self.location, self.text),
        }
    }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}", self.file),
            _ => write!(f, "{}:{}:{}", self.file, self.line, self.column),
        }
    }
}

/// Reads a text character by character, and keeps track of the position.
pub struct Cursor<'a> {
    text: &'a str,
    offset: usize,
    line: u32,
    line_start: usize,
    file: Arc<str>,
}

impl<'a> Cursor<'a> {
    pub fn new(file: &Arc<str>, text: &'a str) -> Self {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        Cursor { text, offset: 0, line: 1, line_start: 0, file: file.clone() }
    }

    pub fn peek(&self) -> Option<char> {
        self.text[self.offset..].chars().next()
    }

    pub fn rest(&self) -> &'a str {
        &self.text[self.offset..]
    }

    pub fn next(&mut self) -> Option<char> {
        let c = self.peek()?;
        self.offset += c.len_utf8();
        if c == '\n' {
            self.line += 1;
            self.line_start = self.offset;
        }
        Some(c)
    }

    pub fn eat(&mut self, c: char) -> bool {
        let is_next = self.peek() == Some(c);
        if is_next {
            self.next();
        }
        is_next
    }

    pub fn take_while(&mut self, keep: impl Fn(char) -> bool) -> &'a str {
        let start = self.offset;
        while self.peek().is_some_and(&keep) {
            self.next();
        }
        &self.text[start..self.offset]
    }

    pub fn location(&self) -> SourceLocation {
        let column = self.offset.saturating_sub(self.line_start) as u32 + 1;
        SourceLocation { file: self.file.clone(), line: self.line, column }
    }

    pub fn error(&self, text: impl Into<String>) -> Diagnostic {
        Diagnostic { location: self.location(), text: text.into() }
    }

    /// Returns the next character for an error message.
    pub fn display_next(&self) -> String {
        self.peek().map_or("end of file".into(), |c| format!("{c:?}"))
    }

    /// Reads the rest of an escape sequence after the backslash. The sequences of both syntaxes are accepted.
    pub fn escape(&mut self) -> Result<char, Diagnostic> {
        Ok(match self.next() {
            Some('n') => '\n',
            Some('t') => '\t',
            Some('r') => '\r',
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('a') => '\u{7}',
            Some('v') => '\u{b}',
            Some(c @ ('"' | '\\' | '/' | '\'')) => c,
            Some('x') => self.code(2)?,
            Some('U') => self.code(8)?,
            Some(first @ '0'..='7') => self.octal(first)?,
            Some('u') => self.utf16()?,
            _ => return Err(self.error("unknown escape sequence in a string")),
        })
    }

    /// Reads `\u` escapes: 4 hexadecimal digits, or two such groups for a surrogate pair. An incomplete pair
    /// becomes a replacement character.
    fn utf16(&mut self) -> Result<char, Diagnostic> {
        let code = self.hex(4)?;
        let is_low = |rest: &str| {
            let low = rest.strip_prefix("\\u").and_then(|rest| rest.get(..4));
            low.is_some_and(|low| matches!(u32::from_str_radix(low, 16), Ok(0xdc00..0xe000)))
        };
        if !(0xd800..0xdc00).contains(&code) || !is_low(self.rest()) {
            return Ok(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER));
        }
        self.next();
        self.next();
        let low = self.hex(4)?;
        Ok(char::from_u32(0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00))
            .unwrap_or(char::REPLACEMENT_CHARACTER))
    }

    /// Reads the last two of 3 octal digits.
    fn octal(&mut self, first: char) -> Result<char, Diagnostic> {
        let mut code = first.to_digit(8).unwrap_or(0);
        for _ in 0..2 {
            let digit = self.next().and_then(|c| c.to_digit(8));
            code = code << 3 | digit.ok_or_else(|| self.error("expected an octal digit"))?;
        }
        char::from_u32(code).ok_or_else(|| self.error("the escape sequence is not a character"))
    }

    fn code(&mut self, digits: usize) -> Result<char, Diagnostic> {
        let code = self.hex(digits)?;
        char::from_u32(code).ok_or_else(|| self.error("the escape sequence is not a character"))
    }

    fn hex(&mut self, digits: usize) -> Result<u32, Diagnostic> {
        let mut value = 0u32;
        for _ in 0..digits {
            let digit = self.next().and_then(|c| c.to_digit(16));
            value = value << 4 | digit.ok_or_else(|| self.error("expected a hexadecimal digit"))?;
        }
        Ok(value)
    }
}

//! Parses a zone file (RFC 1035 §5, RFC 2308 §4) and the files that it includes. The caller opens the files.

use std::{fmt, sync::Arc};

use super::{
    generate::{Range, Template},
    lex::{Entry, Lexer, Position, SyntaxError, Token, syntax_error},
    rdata, text,
    zone::{Record, Zone},
};
use crate::protocol::message::kind;

/// Maximum number of records in a zone, including those of included files.
pub const RECORDS_MAX: usize = 500_000;
/// Maximum size of the records of a zone, with each name complete. It limits what a long `$ORIGIN` adds to short lines.
const RECORD_BYTES_MAX: usize = 128 << 20;
/// Maximum depth of nested `$INCLUDE` entries.
const DEPTH_MAX: usize = 8;
/// Maximum number of `$INCLUDE` entries that are followed for a zone.
const INCLUDES_MAX: usize = 4096;
/// Maximum size of a zone file including the files that it includes. The text that `$GENERATE` produces has the same
/// limit.
pub const BYTES_MAX: u64 = 64 << 20;
/// Maximum number of errors that are reported for a zone, and of warnings.
const ERRORS_MAX: usize = 20;
/// Types that only a DNS server with DNSSEC can use. Their records are left out.
const SIGNATURE_TYPES: [&str; 4] = ["RRSIG", "NSEC", "NSEC3", "NSEC3PARAM"];

/// A file, and a position in it.
pub type Location = (Arc<str>, Position);

/// Result of parsing a zone file.
pub struct ParsedFile {
    pub zone: Result<Zone, Vec<ZoneFileError>>,
    /// Name of the zone in lower case, and where the file defines it. Most files with errors have one, too.
    pub name: Option<(Vec<u8>, Location)>,
    pub warnings: Vec<ZoneFileError>,
}

/// The records of a zone file, before the rules of a zone are checked.
#[derive(Default)]
pub struct Records {
    file: Arc<str>,
    pub records: Vec<Record>,
    /// Location of each record.
    locations: Vec<Location>,
    name: Option<(Vec<u8>, Location)>,
    /// Whether the file states an origin before its SOA record.
    has_origin: bool,
    errors: Vec<ZoneFileError>,
    warnings: Vec<ZoneFileError>,
}

/// An error in a zone file, or a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneFileError {
    pub file: Arc<str>,
    pub at: Position,
    pub text: String,
}

/// Text of a file, and its name for error messages.
pub struct SourceFile {
    pub file: Arc<str>,
    pub text: Vec<u8>,
}

/// Opens an included file. The arguments are the name of the including file and the path after `$INCLUDE`.
pub type Open<'a> = &'a mut dyn FnMut(&str, &str) -> Result<SourceFile, String>;

/// Parses a file and the files that it includes, and builds their zone.
pub fn read(file: Arc<str>, text: &[u8], origin: Option<Vec<u8>>, open: Open) -> ParsedFile {
    parse(file, text, origin, open).build()
}

/// Parses a file and the files that it includes. Names before the first `$ORIGIN` are relative to `origin`.
pub fn parse(file: Arc<str>, text: &[u8], origin: Option<Vec<u8>>, open: Open) -> Records {
    let mut parser = Parser {
        open,
        origin,
        owner: None,
        has_invalid_owner: false,
        default_secs: None,
        last_secs: None,
        includes: 0,
        generated_bytes: 0,
        record_bytes: 0,
        is_over_limit: false,
        read: Records { file: file.clone(), ..Records::default() },
    };
    parser.read_file(&file, text, 0);
    parser.read
}

impl Records {
    /// Returns the name of the zone in lower case, unless the file states an origin before its SOA record.
    pub fn zone_without_origin(&self) -> Option<&[u8]> {
        self.name.as_ref().filter(|_| !self.has_origin).map(|(name, _)| &name[..])
    }

    pub fn build(self) -> ParsedFile {
        let Records { file, records, locations, name, mut errors, mut warnings, .. } = self;
        // After syntax errors, the zone is incomplete, so errors in its records are not reported.
        if !errors.is_empty() {
            errors.truncate(ERRORS_MAX);
            return ParsedFile { zone: Err(errors), name, warnings: Vec::new() };
        }
        let locate = |(location, text): (usize, String)| match locations.get(location) {
            Some((file, at)) => ZoneFileError { file: file.clone(), at: *at, text },
            None => ZoneFileError { file: file.clone(), at: Position { line: 1, column: 1 }, text },
        };
        let mut found = Vec::new();
        let zone = Zone::build(records, &mut found)
            .map_err(|errors| errors.into_iter().take(ERRORS_MAX).map(locate).collect());
        let further = found.len().saturating_sub(ERRORS_MAX);
        warnings.extend(found.into_iter().take(ERRORS_MAX).map(locate));
        if further > 0 {
            let text = format!("{further} further warnings are not shown");
            warnings.push(ZoneFileError { file: file.clone(), at: Position::default(), text });
        }
        ParsedFile { zone, name, warnings }
    }
}

struct Parser<'a> {
    open: Open<'a>,
    origin: Option<Vec<u8>>,
    owner: Option<Vec<u8>>,
    has_invalid_owner: bool,
    /// TTL set by `$TTL`, or by an SOA record without a TTL.
    default_secs: Option<u32>,
    /// TTL of the last record that has one.
    last_secs: Option<u32>,
    /// Number of `$INCLUDE` entries so far.
    includes: usize,
    /// Size of the text that `$GENERATE` has produced so far.
    generated_bytes: u64,
    /// Size of the owners and data of all records so far.
    record_bytes: usize,
    /// Whether the zone is too large, so that the rest is not read.
    is_over_limit: bool,
    read: Records,
}

impl Parser<'_> {
    fn read_file(&mut self, file: &Arc<str>, text: &[u8], depth: usize) {
        let mut lexer = Lexer::new(text);
        while let Some(entry) = lexer.entry() {
            let read = entry.and_then(|entry| self.read_entry(file, &entry, depth));
            if let Err(SyntaxError { at, text }) = read {
                self.read.errors.push(ZoneFileError { file: file.clone(), at, text });
            }
            if self.read.errors.len() >= ERRORS_MAX || self.is_over_limit {
                return;
            }
        }
    }

    fn read_entry(&mut self, file: &Arc<str>, entry: &Entry, depth: usize) -> Result<(), SyntaxError> {
        entry.tokens.iter().try_for_each(Token::check_encoding)?;
        let [first, rest @ ..] = &entry.tokens[..] else { return Ok(()) };
        let directive = first.as_str().filter(|token| token.starts_with('$') && !entry.indented);
        match directive.map(str::to_ascii_uppercase).as_deref() {
            Some("$ORIGIN") => {
                let [name] = rest else { return one_token(rest, entry, "a name") };
                self.origin = Some(text::name(name, self.origin.as_deref())?);
                self.read.has_origin |= self.read.name.is_none() && text::name(name, None).is_ok();
                Ok(())
            }
            Some("$TTL") => {
                let [secs] = rest else { return one_token(rest, entry, "seconds") };
                self.default_secs = Some(text::span(secs)?);
                Ok(())
            }
            Some("$INCLUDE") => self.include(file, rest, entry, depth),
            Some("$GENERATE") => self.generate(file, first.at, rest, entry.end),
            // BIND writes the time into the files that it dumps.
            Some("$DATE") => Ok(()),
            Some(_) => first.not("$ORIGIN, $TTL, $INCLUDE or $GENERATE"),
            None => self.read_record(file, entry),
        }
    }

    /// Handles `$INCLUDE file [origin]`. The origin and the owner do not change for the entries after it.
    fn include(
        &mut self,
        file: &Arc<str>,
        tokens: &[Token],
        entry: &Entry,
        depth: usize,
    ) -> Result<(), SyntaxError> {
        let (path, origin) = match tokens {
            [path] => (path, self.origin.clone()),
            [path, origin] => (path, Some(text::name(origin, self.origin.as_deref())?)),
            [_, _, more, ..] => return more.not("nothing after the origin"),
            [] => return syntax_error(entry.end, "nothing after $INCLUDE; expected a file"),
        };
        if depth == DEPTH_MAX {
            return path.not(&format!("files at most {DEPTH_MAX} deep within one another"));
        }
        self.includes += 1;
        if self.includes > INCLUDES_MAX {
            return self
                .over_limit(path.at, format!("more than {INCLUDES_MAX} files are included in a zone"));
        }
        let token =
            String::from_utf8(text::bytes(path)?).or_else(|_| path.not("a file whose name is UTF-8"))?;
        let opened = (self.open)(file, &token);
        let opened = opened
            .or_else(|error| syntax_error(path.at, format!("cannot include {}: {error}", path.quoted())))?;
        let before = (std::mem::replace(&mut self.origin, origin), self.owner.clone());
        self.read_file(&opened.file, &opened.text, depth + 1);
        (self.origin, self.owner) = before;
        Ok(())
    }

    /// Handles `$GENERATE range owner [TTL] [class] type data`. Data of several words are within quotes.
    fn generate(
        &mut self,
        file: &Arc<str>,
        at: Position,
        tokens: &[Token],
        end: Position,
    ) -> Result<(), SyntaxError> {
        let [range, owner, middle @ .., data] = tokens else {
            return syntax_error(end, "$GENERATE ends here; expected a range, an owner, a type and data");
        };
        let (range, owners, datas) = (Range::read(range)?, Template::read(owner)?, Template::read(data)?);
        let head = read_head(middle, data.at)?;
        if let Some(more) = head.data.first() {
            return more.not("one word as the data of $GENERATE, or several within quotes");
        }
        if range.count() > RECORDS_MAX - self.read.records.len() {
            return self.over_limit(at, format!("more than {RECORDS_MAX} records in a zone"));
        }
        self.generated_bytes +=
            range.count() as u64 * (owners.bytes_max(range) + datas.bytes_max(range)) as u64;
        if self.generated_bytes > BYTES_MAX {
            return self.over_limit(at, format!("$GENERATE produces more than {BYTES_MAX} bytes in a zone"));
        }
        let bytes_before = self.record_bytes;
        for (done, counter) in range.values().enumerate() {
            if done == 1 {
                // The other records have about the size of the first.
                self.check_record_bytes(
                    (self.record_bytes - bytes_before).saturating_mul(range.count() - 1),
                    at,
                )?;
            }
            let name = Token { raw: &owners.text(counter), quoted: false, at: owner.at };
            let name = text::name(&name, self.origin.as_deref())?;
            let text = datas.text(counter);
            let entry = Lexer::new(&text).entry().transpose();
            let entry = entry.map_err(|error| SyntaxError { at: data.at, ..error })?.unwrap_or_default();
            let words: Vec<Token> = entry.tokens.iter().map(|word| Token { at: data.at, ..*word }).collect();
            self.add_record(name, &Head { data: &words, ..head }, (file.clone(), at), end)?;
        }
        Ok(())
    }

    /// Returns an error if the records so far and further ones with this size exceed the limit.
    fn check_record_bytes(&mut self, further_bytes: usize, at: Position) -> Result<(), SyntaxError> {
        if self.record_bytes.saturating_add(further_bytes) <= RECORD_BYTES_MAX {
            return Ok(());
        }
        self.over_limit(
            at,
            format!("the names and data of the records have more than {RECORD_BYTES_MAX} bytes in a zone"),
        )
    }

    fn over_limit(&mut self, at: Position, text: String) -> Result<(), SyntaxError> {
        self.is_over_limit = true;
        syntax_error(at, text)
    }

    /// Parses `[owner] [TTL] [class] type data`. TTL and class may be in any order.
    fn read_record(&mut self, file: &Arc<str>, entry: &Entry) -> Result<(), SyntaxError> {
        let mut tokens = &entry.tokens[..];
        let start = tokens.first().map_or(entry.end, |token| token.at);
        if !entry.indented
            && let Some((owner, rest)) = tokens.split_first()
        {
            let read = text::name(&Token { quoted: false, ..*owner }, self.origin.as_deref());
            self.has_invalid_owner = read.is_err();
            self.owner = Some(read?);
            tokens = rest;
        }
        if self.has_invalid_owner {
            return Ok(()); // the error in the owner was already reported
        }
        let Some(owner) = self.owner.clone() else {
            return syntax_error(
                start,
                "the record has no owner; expected a name at the beginning of the line",
            );
        };
        self.add_record(owner, &read_head(tokens, entry.end)?, (file.clone(), start), entry.end)
    }

    /// Parses the data of a record, which end at `end`, and adds it.
    fn add_record(
        &mut self,
        owner: Vec<u8>,
        head: &Head,
        location: Location,
        end: Position,
    ) -> Result<(), SyntaxError> {
        self.last_secs = head.ttl_secs.or(self.last_secs);
        let Some(kind) = head.kind else {
            if self.read.warnings.is_empty() {
                let text =
                    "the signatures of DNSSEC are left out, so validating resolvers must not expect them";
                self.read.warnings.push(ZoneFileError {
                    file: location.0,
                    at: location.1,
                    text: text.into(),
                });
            }
            return Ok(());
        };
        if kind == kind::SOA && self.read.name.is_none() {
            self.read.name = Some((owner.to_ascii_lowercase(), location.clone()));
        }
        let data = rdata::read(kind, head.data, self.origin.as_deref(), end)?;
        if kind == kind::SOA && self.default_secs.or(self.last_secs).is_none() {
            // As in BIND, the last number of the SOA record then has the effect of `$TTL`.
            let minimum = data.wire.last_chunk().map(|bytes| u32::from_be_bytes(*bytes));
            self.default_secs = minimum.map(|secs| if u64::from(secs) > text::SECS_MAX { 0 } else { secs });
        }
        let Some(ttl_secs) = head.ttl_secs.or(self.default_secs).or(self.last_secs) else {
            return syntax_error(location.1, "the record has no TTL; expected one here, or $TTL before it");
        };
        if self.read.records.len() == RECORDS_MAX {
            return self.over_limit(location.1, format!("more than {RECORDS_MAX} records in a zone"));
        }
        self.record_bytes += owner.len() + data.wire.len();
        self.check_record_bytes(0, location.1)?;
        self.read.records.push(Record { owner, kind, ttl_secs, data, location: self.read.locations.len() });
        self.read.locations.push(location);
        Ok(())
    }
}

/// The part of a record after its owner.
#[derive(Clone, Copy)]
struct Head<'a> {
    ttl_secs: Option<u32>,
    /// `None` for one of [`SIGNATURE_TYPES`].
    kind: Option<u16>,
    data: &'a [Token<'a>],
}

/// Parses `[TTL] [class] type`. `end` is the position after the tokens.
fn read_head<'a>(mut tokens: &'a [Token<'a>], end: Position) -> Result<Head<'a>, SyntaxError> {
    let (mut ttl_secs, mut has_class) = (None, false);
    loop {
        let Some((token, rest)) = tokens.split_first() else {
            return syntax_error(end, "the record ends here; expected a type");
        };
        tokens = rest;
        match token.as_str() {
            Some(digits) if ttl_secs.is_none() && digits.starts_with(|c: char| c.is_ascii_digit()) => {
                ttl_secs = Some(text::span(token)?);
            }
            Some(class) if !has_class && is_class(class) => {
                if !class.eq_ignore_ascii_case("IN") && !class.eq_ignore_ascii_case("CLASS1") {
                    return token.not("class IN");
                }
                has_class = true;
            }
            Some(name) if SIGNATURE_TYPES.iter().any(|known| known.eq_ignore_ascii_case(name)) => {
                return Ok(Head { ttl_secs, kind: None, data: rest });
            }
            other => {
                return match other.and_then(rdata::type_number) {
                    Some(kind) if rdata::is_meta(kind) => token.not("a type that a zone may hold"),
                    Some(kind) => Ok(Head { ttl_secs, kind: Some(kind), data: rest }),
                    None => token.not("a type, such as A or TYPE65280"),
                };
            }
        }
    }
}

impl fmt::Display for ZoneFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at.line {
            0 => write!(f, "{}: {}", self.file, self.text),
            line => write!(f, "{}:{line}:{}: {}", self.file, self.at.column, self.text),
        }
    }
}

fn one_token<T>(tokens: &[Token], entry: &Entry, expected: &str) -> Result<T, SyntaxError> {
    match tokens {
        [_, more, ..] => more.not("nothing more on this line"),
        _ => syntax_error(entry.end, format!("the line ends here; expected {expected}")),
    }
}

fn is_class(token: &str) -> bool {
    let numbered = token.get(..5).is_some_and(|head| head.eq_ignore_ascii_case("CLASS"))
        && token[5..].bytes().all(|byte| byte.is_ascii_digit());
    numbered || ["IN", "CH", "HS", "CS"].iter().any(|class| class.eq_ignore_ascii_case(token))
}

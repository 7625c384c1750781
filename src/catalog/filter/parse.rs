//! Parses filter expressions in one pass. A syntax error lists what was expected at the furthest position that was
//! reached.
//!
//! ```text
//! any   := all { "or" all }          all := not { "and" not }          not := "not" not | "(" any ")" | match
//! match := Sel "==" V | Sel "is empty" | V "in" Sel | Sel "contains" V | Sel "matches" V, each also negated
//! ```

use std::{collections::BTreeSet, str::Chars};

/// A parsed expression. Its selectors are not checked yet.
#[derive(Clone, Debug, PartialEq)]
pub enum Tree {
    Any(Vec<Tree>),
    All(Vec<Tree>),
    Not(Box<Tree>),
    Match(Comparison),
}

/// One comparison.
#[derive(Clone, Debug, PartialEq)]
pub struct Comparison {
    pub selector: Vec<String>,
    pub operator: Operator,
    pub negated: bool,
    /// The value without its quotes. Empty for `is empty`.
    pub value: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Equal,
    In,
    Empty,
    Matches,
}

/// Maximum length of an expression. Longer ones are rejected.
pub const EXPRESSION_BYTES_MAX: usize = 16 * 1024;
/// Maximum depth of nested parentheses and `not`. Deeper expressions are rejected.
pub const DEPTH_MAX: usize = 64;

/// Parses an expression.
///
/// # Errors
/// Returns the line, column and offset of a syntax error, and what was expected there.
pub fn parse(text: &str) -> Result<Tree, String> {
    if text.len() > EXPRESSION_BYTES_MAX {
        return Err(format!("the expression is longer than {EXPRESSION_BYTES_MAX} bytes"));
    }
    let mut parser = Parser { text, at: 0, depth: 0, furthest: 0, expected: BTreeSet::new() };
    parser.whole().map_err(|stop| match stop {
        Stop::Invalid(fault) => fault,
        Stop::NoMatch => parser.no_match(),
    })
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
    /// The furthest position at which the text did not match.
    furthest: usize,
    /// What was expected at the furthest position.
    expected: BTreeSet<&'static str>,
}

enum Stop {
    /// The text does not match this rule. Another one may match.
    NoMatch,
    /// The text is invalid, whichever rule is tried.
    Invalid(String),
}

type Parsed<T> = Result<T, Stop>;

const BLANKS: &str = r"[ \t\r\n]";
const LETTER: &str = "[a-zA-Z]";
const END: &str = "EOF";
/// Operators that are words. Each may follow `not`.
const COMPARED: [(Operator, &str); 2] = [(Operator::In, "contains"), (Operator::Matches, "matches")];

impl Parser<'_> {
    fn whole(&mut self) -> Parsed<Tree> {
        self.blanks();
        let tree = self.any()?;
        self.blanks();
        if self.at == self.text.len() { Ok(tree) } else { self.no_match_for(END) }
    }

    fn any(&mut self) -> Parsed<Tree> {
        let mut trees = vec![self.all()?];
        while self.words(&["or"]) {
            trees.push(self.all()?);
        }
        Ok(if trees.len() == 1 { trees.remove(0) } else { Tree::Any(trees) })
    }

    fn all(&mut self) -> Parsed<Tree> {
        let mut trees = vec![self.not()?];
        while self.words(&["and"]) {
            trees.push(self.not()?);
        }
        Ok(if trees.len() == 1 { trees.remove(0) } else { Tree::All(trees) })
    }

    /// Parses an expression that may begin with `not`. This word may also be a value, as in `not in Tags`.
    fn not(&mut self) -> Parsed<Tree> {
        let start = self.at;
        if self.token("not") && self.blanks() {
            match self.nested(Self::not) {
                Ok(tree) => return Ok(Tree::Not(tree.into())),
                Err(Stop::NoMatch) => {}
                fault => return fault,
            }
        }
        self.at = start;
        self.group()
    }

    fn group(&mut self) -> Parsed<Tree> {
        if !self.token("(") {
            return self.comparison().map(Tree::Match);
        }
        self.blanks();
        let tree = self.nested(Self::any)?;
        self.blanks();
        if self.token(")") { Ok(tree) } else { self.fault("grouping", "Unmatched parentheses") }
    }

    /// Parses an inner expression and limits the depth.
    fn nested(&mut self, read: impl FnOnce(&mut Self) -> Parsed<Tree>) -> Parsed<Tree> {
        if self.depth == DEPTH_MAX {
            return Err(Stop::Invalid(format!("the expression is nested deeper than {DEPTH_MAX}")));
        }
        self.depth += 1;
        let tree = read(self);
        self.depth -= 1;
        tree
    }

    fn comparison(&mut self) -> Parsed<Comparison> {
        let start = self.at;
        match self.selector_first() {
            Err(Stop::NoMatch) => self.at = start,
            done => return done,
        }
        let value = self.value()?;
        let negated = self.words(&["not", "in"]);
        if !negated && !self.words(&["in"]) {
            return Err(Stop::NoMatch);
        }
        match self.selector() {
            Err(Stop::NoMatch) => self.fault("match", "Invalid selector"),
            selector => Ok(Comparison { selector: selector?, operator: Operator::In, negated, value }),
        }
    }

    fn selector_first(&mut self) -> Parsed<Comparison> {
        let selector = self.selector()?;
        for (negated, words) in [(false, &["is", "empty"][..]), (true, &["is", "not", "empty"])] {
            if self.words_without_blank(words) {
                return Ok(Comparison { selector, operator: Operator::Empty, negated, value: String::new() });
            }
        }
        let (operator, negated) = self.operator()?;
        Ok(Comparison { selector, operator, negated, value: self.value()? })
    }

    /// Parses an operator that is followed by a value.
    fn operator(&mut self) -> Parsed<(Operator, bool)> {
        let start = self.at;
        for (token, negated) in [("==", false), ("!=", true)] {
            self.blanks();
            if self.token(token) {
                self.blanks();
                return Ok((Operator::Equal, negated));
            }
            self.at = start;
        }
        for (operator, word) in COMPARED {
            let negated = self.words(&["not", word]);
            if negated || self.words(&[word]) {
                return Ok((operator, negated));
            }
        }
        Err(Stop::NoMatch)
    }

    fn selector(&mut self) -> Parsed<Vec<String>> {
        let mut path = vec![self.word()?];
        loop {
            let start = self.at;
            if self.token(".") {
                match self.word() {
                    Ok(word) => path.push(word),
                    Err(_) => {
                        self.at = start;
                        return Ok(path);
                    }
                }
            } else if self.token("[") {
                path.push(self.index()?);
            } else {
                return Ok(path);
            }
        }
    }

    fn index(&mut self) -> Parsed<String> {
        self.blanks();
        let Some(key) = self.quoted()? else { return self.fault("index", "Invalid index") };
        self.blanks();
        if self.token("]") { Ok(key) } else { self.fault("index", "Unclosed index expression") }
    }

    fn value(&mut self) -> Parsed<String> {
        let start = self.at;
        if self.word().is_ok() {
            loop {
                let end = self.at;
                if !self.token(".") || self.word().is_err() {
                    self.at = end;
                    return Ok(self.text[start..end].into());
                }
            }
        }
        if let Some(number) = self.number()? {
            return Ok(number);
        }
        match self.quoted()? {
            Some(text) => Ok(text),
            None => self.no_match_for("\""),
        }
    }

    fn word(&mut self) -> Parsed<String> {
        let rest = self.rest();
        if !rest.starts_with(|c: char| c.is_ascii_alphabetic()) {
            return self.no_match_for(LETTER);
        }
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let word = &rest[..rest.find(|c| !is_part(c)).unwrap_or(rest.len())];
        let word = word.to_string();
        self.at += word.len();
        Ok(word)
    }

    fn number(&mut self) -> Parsed<Option<String>> {
        let rest = self.rest();
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        let sign = usize::from(rest.starts_with('-'));
        let mut end = sign
            + match rest.as_bytes().get(sign) {
                Some(b'0') => 1,
                _ => digits(&rest[sign..]),
            };
        if end == sign {
            self.expect("[0-9]");
            return Ok(None);
        }
        if rest[end..].starts_with('.') {
            let fraction = digits(&rest[end + 1..]);
            end += if fraction > 0 { fraction + 1 } else { 0 };
        }
        let number = rest[..end].to_string();
        self.at += end;
        let ends = |c: char| c == ')' || is_blank(c);
        match self.rest().chars().next().is_none_or(ends) {
            true => Ok(Some(number)),
            false => self.fault("number", "Invalid number literal"),
        }
    }

    fn quoted(&mut self) -> Parsed<Option<String>> {
        let Some(quote) = self.rest().chars().next().filter(|c| matches!(c, '"' | '`')) else {
            self.expect("`");
            return Ok(None);
        };
        let Some(length) = self.rest()[1..].find(quote) else {
            self.at = self.text.len();
            return self.fault("string", "Unterminated string literal");
        };
        let inside = &self.rest()[1..=length];
        let text = if quote == '`' { Some(inside.replace('\r', "")) } else { unescape(inside) };
        let Some(text) = text else { return self.fault("string", "invalid syntax") };
        self.at += length + 2;
        Ok(Some(text))
    }

    /// Parses these words in this order, each between blanks. If one is missing, the position does not change.
    fn words(&mut self, words: &[&'static str]) -> bool {
        let start = self.at;
        let found = self.words_without_blank(words) && self.blanks();
        if !found {
            self.at = start;
        }
        found
    }

    /// Parses these words in this order, as [`words`](Self::words) does. No blank must follow the last word.
    fn words_without_blank(&mut self, words: &[&'static str]) -> bool {
        let start = self.at;
        let found = words.iter().all(|word| self.blanks() && self.token(word));
        if !found {
            self.at = start;
        }
        found
    }

    fn token(&mut self, token: &'static str) -> bool {
        let found = self.rest().starts_with(token);
        if found {
            self.at += token.len();
        } else {
            self.expect(token);
        }
        found
    }

    /// Skips blanks. Returns whether there were any.
    fn blanks(&mut self) -> bool {
        let rest = self.rest();
        let length = rest.find(|c| !is_blank(c)).unwrap_or(rest.len());
        self.at += length;
        self.expect(BLANKS);
        length > 0
    }

    fn rest(&self) -> &str {
        &self.text[self.at..]
    }

    fn expect(&mut self, label: &'static str) {
        if self.at > self.furthest {
            self.furthest = self.at;
            self.expected.clear();
        }
        if self.at == self.furthest {
            self.expected.insert(label);
        }
    }

    fn no_match_for<T>(&mut self, label: &'static str) -> Parsed<T> {
        self.expect(label);
        Err(Stop::NoMatch)
    }

    fn fault<T>(&self, rule: &str, fault: &str) -> Parsed<T> {
        Err(Stop::Invalid(format!("{}: rule {rule:?}: {fault}", self.position(self.at))))
    }

    fn no_match(&self) -> String {
        let is_class = |label: &str| label.len() > 1 && label.starts_with('[');
        let display = |label: &&str| match *label {
            label if label == END || is_class(label) => label.to_string(),
            token => format!("{token:?}"),
        };
        let mut expected: Vec<String> = self.expected.iter().map(display).collect();
        expected.sort();
        let last = expected.pop().unwrap_or_default();
        let list = if expected.is_empty() { last } else { format!("{} or {last}", expected.join(", ")) };
        format!("{}: no match found, expected: {list}", self.position(self.furthest))
    }

    /// Formats a position as line, column and byte offset. Line and column begin at 1, and columns count characters.
    fn position(&self, at: usize) -> String {
        let before = &self.text[..at];
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        format!("{line}:{column} ({at})")
    }
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\r' | '\n')
}

/// Decodes the escapes of a Go string literal. Bytes that are not UTF-8 become U+FFFD.
fn unescape(text: &str) -> Option<String> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.chars());
    while let Some(c) = rest.next() {
        match c {
            '\n' => return None,
            '\\' => escape(&mut rest, &mut bytes)?,
            c => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Decodes the part of an escape after the backslash.
fn escape(rest: &mut Chars, bytes: &mut Vec<u8>) -> Option<()> {
    let kind = rest.next()?;
    let mut number = |first: u32, digits: u32, radix: u32| {
        (0..digits).try_fold(first, |number, _| Some(number * radix + rest.next()?.to_digit(radix)?))
    };
    match kind {
        '0'..='7' => bytes.push(u8::try_from(number(kind.to_digit(8)?, 2, 8)?).ok()?),
        'x' => bytes.push(number(0, 2, 16)? as u8),
        'u' | 'U' => {
            let c = char::from_u32(number(0, if kind == 'u' { 4 } else { 8 }, 16)?)?;
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
        kind => bytes.push(*b"\x07\x08\x0c\n\r\t\x0b\\\"".get("abfnrtv\\\"".find(kind)?)?),
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn comparison(selector: &str, operator: Operator, negated: bool, value: &str) -> Tree {
        let selector = selector.split('|').map(String::from).collect();
        Tree::Match(Comparison { selector, operator, negated, value: value.into() })
    }

    #[test]
    fn comparisons_are_parsed() {
        use Operator::*;
        let table = [
            ("a==b", "a", Equal, false, "b"),
            (" a != \"b c\"\n", "a", Equal, true, "b c"),
            ("a == `b\"\\n`", "a", Equal, false, "b\"\\n"),
            ("a == \"\\x41\\u00e9\\t\\\\\\101\\U0001F600\"", "a", Equal, false, "Aé\t\\A😀"),
            ("a.b_1 == -12.50", "a|b_1", Equal, false, "-12.50"),
            ("a[\"b-c\"][ `d` ].e == b.c.d", "a|b-c|d|e", Equal, false, "b.c.d"),
            ("a is empty", "a", Empty, false, ""),
            ("a is\tnot\r\nempty", "a", Empty, true, ""),
            ("a contains b", "a", In, false, "b"),
            ("a not contains 1", "a", In, true, "1"),
            ("b in a", "a", In, false, "b"),
            ("\"b\" not in a", "a", In, true, "b"),
            ("a matches `^b`", "a", Matches, false, "^b"),
            ("a not matches b", "a", Matches, true, "b"),
            // The words of the grammar are also valid as values and selectors.
            ("not in a", "a", In, false, "not"),
            ("not == not", "not", Equal, false, "not"),
            ("in in in", "in", In, false, "in"),
            ("or.and contains is", "or|and", In, false, "is"),
        ];
        for (text, selector, operator, negated, value) in table {
            assert_eq!(parse(text), Ok(comparison(selector, operator, negated, value)), "{text}");
        }
    }

    #[test]
    fn and_binds_tighter_than_or() {
        let [a, b, c] = ["a", "b", "c"].map(|name| comparison(name, Operator::Empty, false, ""));
        let not = |tree: &Tree| Tree::Not(tree.clone().into());
        let table = [
            (
                "a is empty or b is empty and c is empty",
                Tree::Any(vec![a.clone(), Tree::All(vec![b.clone(), c.clone()])]),
            ),
            (
                "(a is empty or b is empty )\tand (c is empty)",
                Tree::All(vec![Tree::Any(vec![a.clone(), b.clone()]), c.clone()]),
            ),
            ("not a is empty and b is empty", Tree::All(vec![not(&a), b.clone()])),
            ("not ( a is empty and b is empty)", not(&Tree::All(vec![a.clone(), b.clone()]))),
            ("not not a is empty", not(&not(&a))),
            ("a is empty or b is empty or c is empty", Tree::Any(vec![a, b, c])),
        ];
        for (text, tree) in table {
            assert_eq!(parse(text), Ok(tree), "{text}");
        }
    }

    #[test]
    fn errors_contain_their_position() {
        let operators = r#""!=", "==", "contains", "in", "is", "matches", "not" or [ \t\r\n]"#;
        let table = [
            ("ServiceName web", format!("1:13 (12): no match found, expected: {operators}")),
            (
                "a is empty and\nbö",
                r#"2:2 (16): no match found, expected: "!=", ".", "==", "[" or [ \t\r\n]"#.into(),
            ),
            ("", "1:1 (0): no match found, expected: \"(\", \"\\\"\", \"`\", \"not\", [ \\t\\r\\n], [0-9] or [a-zA-Z]".into()),
            ("(a is empty", "1:12 (11): rule \"grouping\": Unmatched parentheses".into()),
            ("(a is empty)and b is empty", "1:13 (12): no match found, expected: EOF or [ \\t\\r\\n]".into()),
            ("not(a is empty)", "1:4 (3): no match found, expected: \"!=\", \".\", \"==\", \"[\" or [ \\t\\r\\n]".into()),
            ("a == 1x", "1:7 (6): rule \"number\": Invalid number literal".into()),
            ("a == 01", "1:7 (6): rule \"number\": Invalid number literal".into()),
            ("a in 7", "1:6 (5): rule \"match\": Invalid selector".into()),
            ("a == \"\\'\"", "1:6 (5): rule \"string\": invalid syntax".into()),
            ("a == \"\\\"\"", "1:6 (5): rule \"string\": invalid syntax".into()),
            ("a == \"x\ny\"", "1:6 (5): rule \"string\": invalid syntax".into()),
            ("a == `x", "1:8 (7): rule \"string\": Unterminated string literal".into()),
            ("a[b] == x", "1:3 (2): rule \"index\": Invalid index".into()),
            ("a[\"b\" == x", "1:7 (6): rule \"index\": Unclosed index expression".into()),
            ("a == 'x'", "1:6 (5): no match found, expected: \"\\\"\", \"`\", [ \\t\\r\\n], [0-9] or [a-zA-Z]".into()),
        ];
        for (text, fault) in table {
            assert_eq!(parse(text), Err(fault), "{text}");
        }
    }

    #[test]
    fn expressions_are_limited_in_length_and_depth() {
        let nested = |depth| format!("{}a is empty{}", "(".repeat(depth), ")".repeat(depth));
        assert!(parse(&nested(DEPTH_MAX)).is_ok());
        assert_eq!(parse(&nested(DEPTH_MAX + 1)), Err("the expression is nested deeper than 64".into()));
        assert!(parse(&format!("{}a is empty", "not ".repeat(DEPTH_MAX))).is_ok());
        assert!(parse(&format!("{}a is empty", "not ".repeat(4000))).is_err());
        assert!(parse(&"(".repeat(EXPRESSION_BYTES_MAX)).is_err());
        assert!(parse(&format!("a == {}", "x".repeat(EXPRESSION_BYTES_MAX - 5))).is_ok());
        let long = parse(&format!("a == {}", "x".repeat(EXPRESSION_BYTES_MAX - 4)));
        assert_eq!(long, Err("the expression is longer than 16384 bytes".into()));
        // The number of comparisons is limited only by the length.
        assert!(parse(&["a is empty"; 1000].join(" or ")).is_ok());
    }
}

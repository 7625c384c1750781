//! Filter expressions, which select records from a list. An expression is parsed and checked once, and then evaluated
//! on each record without encoding it. The module of a record defines its fields by implementing [`Shape`].

mod field;
pub mod parse;

use std::sync::{LazyLock, OnceLock};

use regex::Regex;

use crate::{
    pattern::{Budget, Cache, PatternError, describe},
    syntax::parse_flag,
};
use parse::{Comparison, Operator, Tree};

pub use field::{Field, Found, Kind, Predicate, Shape};

/// A filter for one kind of record. Without an expression it matches all records.
pub struct Filter<S: Shape>(Option<Matcher<S::Record>>);

/// Why an expression is rejected, with Consul's text.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("Failed to create boolean expression evaluator: {0}")]
pub struct Invalid(String);

enum Matcher<T> {
    Any(Vec<Matcher<T>>),
    All(Vec<Matcher<T>>),
    Not(Box<Matcher<T>>),
    Match { field: Field<T>, test: Test, negated: bool },
}

enum Test {
    Text(String),
    Flag(bool),
    Number(i128),
    In(String),
    Empty,
    /// A regular expression and its compiled form, which is `None` if it is too large.
    Matches(String, OnceLock<Option<Regex>>),
}

/// How the regular expressions of a filter are limited and compiled.
struct Patterns {
    /// `None` if the filter is stored.
    budget: Option<Budget>,
    /// Whether an expression is compiled only when a record needs it.
    is_deferred: bool,
}

/// Maximum size of a compiled regular expression. Larger ones are rejected.
const REGEX_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of all compiled expressions that are kept for later requests. It is enough for 512 usual ones.
const CACHE_BYTES_MAX: usize = 16 << 20;

static CACHE: LazyLock<Cache> = LazyLock::new(|| Cache::new(REGEX_BYTES_MAX, CACHE_BYTES_MAX));

impl<S: Shape> Filter<S> {
    /// Parses an expression for the fields of `S`.
    ///
    /// # Errors
    /// Fails if the syntax is invalid, a field does not exist, an operator does not suit a field, or the expression is
    /// too large.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        Self::parse_with(text, Patterns { budget: Some(Budget::default()), is_deferred: false })
    }

    /// Parses an expression of a caller that may read no record. Its regular expressions are checked, but not compiled
    /// unless the caller gets rights while its request waits.
    pub fn parse_deferred(text: &str) -> Result<Self, Invalid> {
        Self::parse_with(text, Patterns { budget: Some(Budget::default()), is_deferred: true })
    }

    /// Parses a stored expression. It may exceed the limits for new ones, because an earlier version may have stored it.
    pub fn parse_stored(text: &str) -> Result<Self, Invalid> {
        Self::parse_with(text, Patterns { budget: None, is_deferred: false })
    }

    fn parse_with(text: &str, mut patterns: Patterns) -> Result<Self, Invalid> {
        let tree = parse::parse(text).map_err(Invalid)?;
        Ok(Filter(Some(compile::<S>(tree, &mut patterns).map_err(Invalid)?)))
    }

    pub fn everything() -> Self {
        Filter(None)
    }

    pub fn matches(&self, record: &S::Record) -> bool {
        self.0.as_ref().is_none_or(|matcher| matcher.holds(record))
    }
}

fn compile<S: Shape>(tree: Tree, patterns: &mut Patterns) -> Result<Matcher<S::Record>, String> {
    let mut each = |trees: Vec<Tree>| -> Result<Vec<_>, String> {
        trees.into_iter().map(|tree| compile::<S>(tree, patterns)).collect()
    };
    Ok(match tree {
        Tree::Any(trees) => Matcher::Any(each(trees)?),
        Tree::All(trees) => Matcher::All(each(trees)?),
        Tree::Not(tree) => Matcher::Not(compile::<S>(*tree, patterns)?.into()),
        Tree::Match(comparison) => {
            let selector = comparison.selector.join(".");
            let path: Vec<&str> = comparison.selector.iter().map(String::as_str).collect();
            let field = S::field(&path).ok_or_else(|| format!("Selector {selector:?} is not valid"))?;
            let test = test(field.kind, &comparison, &selector, patterns)?;
            Matcher::Match { field, test, negated: comparison.negated }
        }
    })
}

/// Returns the test for a field of this kind. Fails if the operator or the value does not suit it.
fn test(
    kind: Kind,
    comparison: &Comparison,
    selector: &str,
    patterns: &mut Patterns,
) -> Result<Test, String> {
    let Comparison { value, negated, .. } = comparison;
    let wrong = |type_name: &str, fault: &str| {
        let value = format!("{value:?}");
        format!(
            "Failed to coerce value {value} for selector {selector:?}: strconv.Parse{type_name}: parsing {value}: {fault}"
        )
    };
    Ok(match (comparison.operator, kind) {
        (Operator::Equal, Kind::Text) => Test::Text(value.clone()),
        (Operator::Equal, Kind::Flag) => {
            Test::Flag(parse_flag(value).ok_or_else(|| wrong("Bool", "invalid syntax"))?)
        }
        (Operator::Equal, Kind::Number) => Test::Number(number(value).map_err(|fault| wrong("Int", fault))?),
        (Operator::In, Kind::Text | Kind::Texts | Kind::Keys) => Test::In(value.clone()),
        (Operator::Empty, Kind::Texts | Kind::Keys | Kind::List) => Test::Empty,
        (Operator::Matches, Kind::Text) => patterns.test(value)?,
        (operator, _) => {
            let name = match (operator, negated) {
                (Operator::Equal, false) => "Equal",
                (Operator::Equal, true) => "Not Equal",
                (Operator::In, false) => "In",
                (Operator::In, true) => "Not In",
                (Operator::Empty, false) => "Is Empty",
                (Operator::Empty, true) => "Is Not Empty",
                (Operator::Matches, false) => "Matches",
                (Operator::Matches, true) => "Not Matches",
            };
            return Err(format!("Invalid match operator {name:?} for selector {selector:?}"));
        }
    })
}

/// Parses an integer as Go's `strconv.ParseInt` does with base 0: a prefix such as `0x` sets the base.
fn number(text: &str) -> Result<i128, &'static str> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let prefixed = |prefix: &str| digits.get(..2).filter(|start| start.eq_ignore_ascii_case(prefix));
    let (radix, digits) = match () {
        () if prefixed("0x").is_some() => (16, &digits[2..]),
        () if prefixed("0b").is_some() => (2, &digits[2..]),
        () if prefixed("0o").is_some() => (8, &digits[2..]),
        () if digits.len() > 1 && digits.starts_with('0') => (8, &digits[1..]),
        () => (10, digits),
    };
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err("invalid syntax");
    }
    let number = i128::from_str_radix(digits, radix).ok().map(|number| sign * number);
    number.filter(|number| i64::try_from(*number).is_ok()).ok_or("value out of range")
}

impl Patterns {
    fn test(&mut self, text: &str) -> Result<Test, String> {
        let failed = |fault: String| format!("Failed to compile regular expression {text:?}: {fault}");
        self.budget.as_mut().map_or(Ok(()), |budget| budget.spend(text)).map_err(|error| match error {
            PatternError::TooMany => error.to_string(),
            _ => failed(describe(error)),
        })?;
        if self.is_deferred {
            return Ok(Test::Matches(text.into(), OnceLock::new()));
        }
        let regex = CACHE.compile(text).map_err(|error| failed(describe(error)))?;
        Ok(Test::Matches(text.into(), Some(regex).into()))
    }
}

/// Returns the regular expressions of a filter without compiling them. An invalid filter has none.
pub fn patterns(text: &str) -> Vec<String> {
    let (mut trees, mut found) = (Vec::from_iter(parse::parse(text).ok()), Vec::new());
    while let Some(tree) = trees.pop() {
        match tree {
            Tree::Any(inner) | Tree::All(inner) => trees.extend(inner),
            Tree::Not(inner) => trees.push(*inner),
            Tree::Match(it) => found.extend((it.operator == Operator::Matches).then_some(it.value)),
        }
    }
    found
}

/// Compiles a regular expression from a client, with limits for its size and its cost.
///
/// # Errors
/// Returns Go's prefix and the reason.
pub fn pattern(text: &str) -> Result<Regex, String> {
    Budget::default().spend(text).map_err(describe)?;
    CACHE.compile(text).map_err(describe)
}

impl<T: 'static> Matcher<T> {
    fn holds(&self, record: &T) -> bool {
        match self {
            Matcher::Any(matcher) => matcher.iter().any(|matcher| matcher.holds(record)),
            Matcher::All(matcher) => matcher.iter().all(|matcher| matcher.holds(record)),
            Matcher::Not(matcher) => !matcher.holds(record),
            Matcher::Match { field, test, negated } => {
                field.any(record, &|found| test.holds(&found, *negated))
            }
        }
    }
}

impl Test {
    fn holds(&self, found: &Found, negated: bool) -> bool {
        let holds = match (self, found) {
            // As in Consul, a missing key satisfies both `matches` and `not matches`.
            (Test::Matches(..), Found::Missing) => return true,
            (Test::Text(wanted), Found::Text(text)) => wanted == text,
            (Test::Flag(wanted), Found::Flag(flag)) => wanted == flag,
            (Test::Number(wanted), Found::Number(number)) => wanted == number,
            (Test::In(part), Found::Text(text)) => text.contains(part.as_str()),
            (Test::In(item), Found::Texts(texts)) => texts.iter().any(|text| **text == **item),
            (Test::In(key), Found::Keys { has, .. }) => has(key),
            (Test::Empty, Found::Texts(texts)) => texts.is_empty(),
            (Test::Empty, Found::Keys { is_empty, .. } | Found::List { is_empty }) => *is_empty,
            (Test::Matches(pattern, compiled), Found::Text(text)) => {
                let regex = compiled.get_or_init(|| CACHE.compile(pattern).ok());
                regex.as_ref().is_some_and(|regex| regex.is_match(text))
            }
            _ => false,
        };
        holds != negated
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pattern::PATTERNS_MAX;

    /// A record that consists of a name.
    struct NodeRecord;

    impl Shape for NodeRecord {
        type Record = String;

        fn field(path: &[&str]) -> Option<Field<String>> {
            Field::text(String::as_str).filter(|_| path == ["Node"])
        }
    }

    fn invalid<S: Shape>(text: &str) -> String {
        let fault = Filter::<S>::parse(text).err().expect(text).to_string();
        fault
            .strip_prefix("Failed to create boolean expression evaluator: ")
            .expect("the error begins with the prefix")
            .into()
    }

    #[test]
    fn regular_expressions_are_limited_in_size_and_number() {
        let large = invalid::<NodeRecord>("Node matches `(a{1000}){1000}`");
        assert!(large.contains("Compiled regex exceeds size limit"), "{large}");
        let many = |count| vec!["Node matches a"; count].join(" or ");
        assert!(Filter::<NodeRecord>::parse(&many(PATTERNS_MAX)).is_ok());
        assert_eq!(invalid::<NodeRecord>(&many(PATTERNS_MAX + 1)), "more than 32 regular expressions");
        let costly = invalid::<NodeRecord>(&format!("Node matches `(?i){}`", r"[\s\S]".repeat(200)));
        assert!(costly.contains("too many large character classes"), "{costly}");
    }

    #[test]
    fn regular_expressions_have_the_syntax_of_go() {
        let filter = Filter::<NodeRecord>::parse(r"Node matches `^\w{6}[\w-.]{1,63}\pL\Q+\Ea{b}$`").unwrap();
        assert!(filter.matches(&"web_01-.é+a{b}".into()) && !filter.matches(&"wéb_01-.é+a{b}".into()));
    }

    #[test]
    fn stored_filter_may_exceed_the_limits() {
        let text = format!("Node matches `{}`", "(a)".repeat(100));
        assert!(invalid::<NodeRecord>(&text).contains("more than 64 capture groups"));
        assert!(Filter::<NodeRecord>::parse_stored(&text).unwrap().matches(&"a".repeat(100)));
    }

    #[test]
    fn deferred_filter_is_checked_at_once_and_compiled_for_its_first_record() {
        assert!(Filter::<NodeRecord>::parse_deferred("Node matches `[`").is_err());
        let filter = Filter::<NodeRecord>::parse_deferred("Node matches `^o`").unwrap();
        let Some(Matcher::Match { test: Test::Matches(_, compiled), .. }) = &filter.0 else { panic!() };
        assert!(compiled.get().is_none());
        assert!(filter.matches(&"oak".into()) && !filter.matches(&"elm".into()));
    }

    #[test]
    fn numbers_are_parsed_as_in_go() {
        let table = [
            ("80", Ok(80)),
            ("-1", Ok(-1)),
            ("0x1f41", Ok(8001)),
            ("0b11", Ok(3)),
            ("0o17", Ok(15)),
            ("017", Ok(15)),
            ("0", Ok(0)),
            ("-9223372036854775808", Ok(i128::from(i64::MIN))),
            ("-9223372036854775809", Err("value out of range")),
            (&"9".repeat(60), Err("value out of range")),
            ("0x", Err("invalid syntax")),
            ("08", Err("invalid syntax")),
            ("", Err("invalid syntax")),
            ("+-1", Err("invalid syntax")),
            ("é1", Err("invalid syntax")),
        ];
        for (text, wanted) in table {
            assert_eq!(number(text), wanted, "{text}");
        }
    }
}

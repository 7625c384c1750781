//! The regular expressions that clients send: their syntax, their limits, and a cache of compiled ones.
//!
//! The `regex` crate limits the size of a compiled expression, but it expands character classes before it knows that
//! size. `(?i)[\s\S]` has ten bytes, and its expansion visits a million characters. So the cost of the classes is
//! estimated from the syntax first.

mod cache;
mod translate;

use std::{convert::Infallible, fmt::Display};

use regex_syntax::ast::{self, Ast, ClassPerl, ClassPerlKind, ClassSetBinaryOp, ClassSetItem, Flag, Flags};

pub use cache::Cache;
pub use translate::translate;

/// What the regular expressions of one request may still cost.
pub struct Budget {
    patterns: usize,
    /// A step is about the work for one character of a class that ignores case.
    steps: u64,
}

/// Reason why a regular expression is rejected before it is compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The text has several lines. The last one contains the reason.
    #[error("{0}")]
    Syntax(String),
    #[error("more than {PATTERNS_MAX} regular expressions")]
    TooMany,
    #[error("the expression has {0} bytes; at most {PATTERN_BYTES_MAX} are allowed")]
    TooLong(usize),
    #[error("the expression has more than {GROUPS_MAX} capture groups; write (?:...) instead of (...)")]
    TooManyGroups,
    #[error(
        "the request has too many large character classes; use fewer of them, use ranges such as [a-z0-9], or leave out (?i)"
    )]
    TooCostly,
}

/// Maximum number of regular expressions in a request. A request with more is rejected.
pub const PATTERNS_MAX: usize = 32;
/// Maximum length of a regular expression. Longer ones are rejected.
const PATTERN_BYTES_MAX: usize = 16 << 10;
/// Maximum number of capture groups in an expression, because a search needs memory for each group in each state.
const GROUPS_MAX: usize = 64;
/// Maximum number of steps for the classes in a request. It allows four classes of all characters that ignore case, or
/// 500 classes such as `\pL`.
const STEPS_MAX: u64 = 5_000_000;
/// Number of steps to copy and sort the ranges of a class such as `\pL`.
const TABLE_STEPS: u64 = 10_000;
/// Number of ranges in the largest predefined class, rounded up.
const TABLE_RANGES: u64 = 800;
const ALL_CHARACTERS: u64 = char::MAX as u64 + 1;

impl Default for Budget {
    fn default() -> Self {
        Budget::with_patterns(PATTERNS_MAX)
    }
}

impl Budget {
    /// Returns a budget for another number of expressions.
    pub(crate) fn with_patterns(patterns: usize) -> Budget {
        Budget { patterns, steps: STEPS_MAX }
    }

    /// Checks the syntax of an expression, and subtracts its cost. The time for this is proportional to its length.
    ///
    /// # Errors
    /// If the syntax is invalid or a limit is exceeded.
    pub fn spend(&mut self, pattern: &str) -> Result<(), PatternError> {
        self.count_pattern()?;
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(PatternError::TooLong(pattern.len()));
        }
        let parsed = ast::parse::Parser::new().parse(&translate(pattern));
        let parsed = parsed.map_err(|error| PatternError::Syntax(error.to_string()))?;
        let Ok(Cost { steps, groups, .. }) = ast::visit(&parsed, Cost::default());
        if groups > GROUPS_MAX {
            return Err(PatternError::TooManyGroups);
        }
        self.spend_steps(steps)
    }

    pub(crate) fn count_pattern(&mut self) -> Result<(), PatternError> {
        self.patterns = self.patterns.checked_sub(1).ok_or(PatternError::TooMany)?;
        Ok(())
    }

    pub(crate) fn spend_steps(&mut self, steps: u64) -> Result<(), PatternError> {
        self.steps = self.steps.checked_sub(steps).ok_or(PatternError::TooCostly)?;
        Ok(())
    }
}

/// Returns the steps that an expression costs. They are 0 if a budget rejects it by itself, because it is never compiled.
pub(crate) fn steps(pattern: &str) -> u64 {
    let mut budget = Budget::default();
    if pattern.is_empty() || budget.spend(pattern).is_err() { 0 } else { STEPS_MAX - budget.steps }
}

/// Returns Go's prefix and the reason why a regular expression is rejected.
pub fn describe(error: impl Display) -> String {
    let text = error.to_string();
    // The error has several lines that show the position in the translated expression. The last one contains the reason.
    let fault = text.lines().last().unwrap_or_default();
    format!("error parsing regexp: {}", fault.strip_prefix("error: ").unwrap_or(fault))
}

/// An upper limit for the work to expand the classes of an expression.
#[derive(Default)]
struct Cost {
    steps: u64,
    groups: usize,
    /// Whether `(?i)` has occurred. It counts as set until the end of the expression.
    ignores_case: bool,
    /// The classes in brackets that contain the current position, the innermost last.
    open: Vec<Class>,
}

/// Upper limits for the size of a class.
#[derive(Clone, Copy, Default)]
struct Class {
    characters: u64,
    ranges: u64,
}

impl Cost {
    fn set_flags(&mut self, flags: Option<&Flags>) {
        self.ignores_case |= flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive)) == Some(true);
    }

    /// Counts the search for the other case of each character in a class.
    fn fold(&mut self, class: Class) {
        if self.ignores_case {
            self.steps += class.characters.min(ALL_CHARACTERS);
        }
    }

    fn table(&mut self, characters: u64) -> Class {
        self.steps += TABLE_STEPS;
        Class { characters, ranges: TABLE_RANGES }
    }

    fn perl_class(&mut self, class: &ClassPerl) -> Class {
        self.table(match class.kind {
            _ if class.negated => ALL_CHARACTERS,
            ClassPerlKind::Word => 150_000,
            ClassPerlKind::Digit | ClassPerlKind::Space => 1_000,
        })
    }

    /// Returns a class such as `\p{Nd}`, whose size is not known.
    fn named_class(&mut self) -> Class {
        let class = self.table(ALL_CHARACTERS);
        self.fold(class);
        class
    }

    /// Ends the innermost class in brackets. It is negated after the search for other cases.
    fn close(&mut self, is_negated: bool) -> Class {
        let class = self.open.pop().unwrap_or_default();
        self.fold(class);
        if is_negated { Class { characters: ALL_CHARACTERS, ..class } } else { class }
    }
}

impl ast::Visitor for Cost {
    type Output = Cost;
    type Err = Infallible;

    fn finish(self) -> Result<Cost, Infallible> {
        Ok(self)
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Infallible> {
        match node {
            Ast::Flags(set) => self.set_flags(Some(&set.flags)),
            Ast::Group(group) => {
                self.groups += usize::from(group.is_capturing());
                self.set_flags(group.flags());
            }
            Ast::ClassBracketed(_) => self.open.push(Class::default()),
            _ => {}
        }
        Ok(())
    }

    fn visit_post(&mut self, node: &Ast) -> Result<(), Infallible> {
        let _class = match node {
            Ast::ClassBracketed(class) => self.close(class.negated),
            Ast::ClassPerl(class) => self.perl_class(class),
            Ast::ClassUnicode(_) => self.named_class(),
            _ => return Ok(()),
        };
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        if let ClassSetItem::Bracketed(_) = item {
            self.open.push(Class::default());
        }
        Ok(())
    }

    fn visit_class_set_item_post(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        let range = |characters| Class { characters, ranges: 1 };
        let added = match item {
            ClassSetItem::Empty(_) | ClassSetItem::Union(_) => return Ok(()),
            ClassSetItem::Literal(_) => range(1),
            ClassSetItem::Range(ends) => range(u64::from(ends.end.c).abs_diff(ends.start.c.into()) + 1),
            ClassSetItem::Ascii(class) => range(if class.negated { ALL_CHARACTERS } else { 128 }),
            ClassSetItem::Perl(class) => self.perl_class(class),
            ClassSetItem::Unicode(_) => self.named_class(),
            ClassSetItem::Bracketed(class) => self.close(class.negated),
        };
        if let Some(class) = self.open.last_mut() {
            class.characters += added.characters;
            class.ranges += added.ranges;
            // The ranges are sorted again after each item.
            self.steps += class.ranges;
        }
        Ok(())
    }

    fn visit_class_set_binary_op_post(&mut self, _: &ClassSetBinaryOp) -> Result<(), Infallible> {
        let class = self.open.last().copied().unwrap_or_default();
        self.steps += class.ranges;
        // Each of the two operands is searched for other cases.
        self.fold(class);
        self.fold(class);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(pattern: &str) -> Result<(), PatternError> {
        Budget::default().spend(pattern)
    }

    #[test]
    fn usual_expressions_are_accepted() {
        let names: Vec<String> = (0..1000).map(|number| format!("web-{number}")).collect();
        for pattern in [
            r"^geo-db-(.*?)-([^\-]+?)$",
            r"(?i)^[\w.-]+@[\w.-]+\.[a-z]{2,}$",
            r"(?i)[\s\S]*error[\s\S]*",
            r"(?i)^[^.]+\.[^.]+\.[^.]+\.[^.]+\.[^.]+\.[^.]+$",
            &r"\d".repeat(400),
            &format!("(?i){}", r"[\w.-]".repeat(200)),
            &r"[\s\S]".repeat(200),
            &"(a)".repeat(GROUPS_MAX),
            &names.join("|"),
        ] {
            assert_eq!(check(pattern), Ok(()), "{pattern}");
        }
    }

    #[test]
    fn classes_whose_expansion_takes_long_are_rejected() {
        let many_characters: String = ('\u{100}'..).step_by(2).take(4000).collect();
        for pattern in [
            format!("(?i){}", r"[\s\S]".repeat(200)),
            format!("(?i:{})", r"[\x00-\x{10ffff}]".repeat(5)),
            format!("(?si){}", r"[\D]".repeat(5)),
            format!("(?i){}", "[a[^b]]".repeat(5)),
            format!("(?i){}", "[[:^alpha:]]".repeat(5)),
            format!("(?i){}", r"\P{Nd}".repeat(5)),
            format!("(?iu){}", r"[\w]".repeat(50)),
            format!(r"(?i)[\S{}]", "&&a".repeat(5)),
            format!(r"(?i){}\S{}", "[a".repeat(5), "]".repeat(5)),
            r"\pL{0}".repeat(501),
            format!("[{many_characters}]"),
        ] {
            assert_eq!(check(&pattern), Err(PatternError::TooCostly), "{pattern}");
        }
    }

    #[test]
    fn length_and_groups_are_limited() {
        assert_eq!(check(&r"\w".repeat(160_000)), Err(PatternError::TooLong(320_000)));
        assert_eq!(check(&"()".repeat(GROUPS_MAX + 1)), Err(PatternError::TooManyGroups));
        assert_eq!(check(&"(?:a)".repeat(1000)), Ok(()));
    }

    #[test]
    fn expressions_of_a_request_share_one_budget() {
        let mut budget = Budget::default();
        let results: Vec<bool> = (0..5).map(|_| budget.spend(r"(?i)[\s\S]").is_ok()).collect();
        assert_eq!(results, [true, true, true, true, false]);
    }
}

//! Translates the conditions of one permission of an intention.
//!
//! A service may read a request differently than Envoy does. Such a request counts as a match for a permission that
//! denies, and as no match for one that allows.

use envoy_types::pb::envoy::{
    config::rbac::v3::{
        Permission,
        permission::{Rule, Set},
    },
    r#type::matcher::v3::{PathMatcher, path_matcher, string_matcher::MatchPattern},
};

use super::{
    expression::{Expression, Form, check_length, literal, spelled_byte},
    proto::{header_matcher, regex, text_matcher},
};
use lictor_catalog::config_entry::{HeaderCondition, RequestMatch, is_header_name};
use lictor_io::message;

/// Matches the paths that some servers divide differently: with an empty segment, a parameter, or an escaped slash,
/// backslash or semicolon. Envoy has already removed dot segments, and decoded letters and digits.
const AMBIGUOUS_PATH: &str = r"\C*(?://|;|\\|%(?i:2f|5c|3b))\C*";
/// The headers that Envoy has for the first line of a request.
const PSEUDO_HEADERS: [&str; 4] = [":authority", ":method", ":path", ":scheme"];

/// Returns the condition that a request meets all conditions of a permission.
///
/// # Errors
/// Returns why Envoy cannot check one of them, or why no request can meet it.
pub(super) fn request(http: &RequestMatch, denies: bool) -> Result<Permission, String> {
    check_path("PathExact", &http.path_exact, true)?;
    check_path("PathPrefix", &http.path_prefix, false)?;
    let mut rules = Vec::from_iter(if denies { denied_path(http) } else { allowed_path(http) }?);
    for condition in &http.header {
        rules.push(header(condition, denies)?);
    }
    if !http.methods.is_empty() {
        let case = if denies { "i" } else { "" };
        rules.push(header_rule(":method", expression(format!("(?{case}:{})", http.methods.join("|"))))?);
    }
    Ok(all_of(rules))
}

pub(super) fn all_of(mut rules: Vec<Permission>) -> Permission {
    match rules.len() {
        0 => rule(Rule::Any(true)),
        1 => rules.remove(0),
        _ => rule(Rule::AndRules(message!(Set { rules }))),
    }
}

pub(super) fn any_of(mut rules: Vec<Permission>) -> Permission {
    match rules.len() {
        0 => not(rule(Rule::Any(true))),
        1 => rules.remove(0),
        _ => rule(Rule::OrRules(message!(Set { rules }))),
    }
}

pub(super) fn not(inner: Permission) -> Permission {
    rule(Rule::NotRule(Box::new(inner)))
}

fn allowed_path(http: &RequestMatch) -> Result<Option<Permission>, String> {
    let pattern = match (&*http.path_exact, &*http.path_prefix, &*http.path_regex) {
        ("", "" | "/", "") => return Ok(None),
        ("", "", pattern) => MatchPattern::SafeRegex(regex(path_expression(pattern)?.print(Form::Same)?)),
        ("", prefix, _) => MatchPattern::Prefix(prefix.into()),
        (exact, ..) => return Ok(Some(path_rule(MatchPattern::Exact(exact.into())))),
    };
    Ok(Some(all_of(vec![path_rule(pattern), not(ambiguous_path())])))
}

fn denied_path(http: &RequestMatch) -> Result<Option<Permission>, String> {
    let (matches, mut rules) = (|pattern| path_rule(MatchPattern::SafeRegex(regex(pattern))), Vec::new());
    let pattern = match (&*http.path_exact, &*http.path_prefix, &*http.path_regex) {
        ("", "" | "/", "") => return Ok(None),
        ("", "", pattern) => {
            let parsed = path_expression(pattern)?;
            let (pattern, wider) =
                (parsed.print(Form::Spellings)?, parsed.print(Form::SpellingsWithoutBoundaries)?);
            if wider != pattern {
                rules.push(all_of(vec![matches(r"\C*%\C*".into()), matches(wider)]));
            }
            pattern
        }
        ("", prefix, _) => spellings(prefix)? + r"\C*",
        (exact, ..) => spellings(exact)?,
    };
    rules.extend([matches(pattern), ambiguous_path()]);
    Ok(Some(any_of(rules)))
}

/// Rejects a path that no request has after Envoy has normalized it. The last segment of a prefix may continue.
fn check_path(key: &str, path: &str, is_exact: bool) -> Result<(), String> {
    let mut segments = path.rsplit('/').skip(usize::from(!is_exact));
    let is_dots = |segment: &str| matches!(&*segment.to_ascii_lowercase().replace("%2e", "."), "." | "..");
    let expected = match path {
        _ if path.contains(ends_path) || path.ends_with(' ') => "no query, control character or final space",
        _ if segments.any(is_dots) => "no segment . or ..",
        _ => return Ok(()),
    };
    Err(format!("{key} is {path:?}; expected {expected}"))
}

/// Parses the expression for a path, and rejects one that was evidently not written for a whole path.
fn path_expression(pattern: &str) -> Result<Expression<'_>, String> {
    let parsed = Expression::parse(pattern)?;
    match parsed.may_start_with('/') && !parsed.requires(ends_path) {
        true => Ok(parsed),
        false => Err(format!(
            "PathRegex is {pattern:?}; expected an expression for the whole path, from its first / and without its query"
        )),
    }
}

fn ends_path(character: char) -> bool {
    character.is_control() || matches!(character, '?' | '#')
}

/// Returns an expression for a path in which each special character may be percent-encoded or not.
fn spellings(path: &str) -> Result<String, String> {
    check_length(path)?;
    let (mut rest, mut pattern) = (path.as_bytes(), String::new());
    while let [first, after @ ..] = rest {
        let digit = |at: usize| char::from(*after.get(at)?).to_digit(16);
        let byte;
        (byte, rest) = match (first, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => ((high * 16 + low) as u8, &after[2..]),
            _ => (*first, after),
        };
        pattern += &spelled_byte(byte);
    }
    Ok(pattern)
}

/// Returns the condition for a header. Envoy joins the values of a repeated header with commas.
fn header(condition: &HeaderCondition, denies: bool) -> Result<Permission, String> {
    check_header(condition)?;
    let HeaderCondition { name, exact, prefix, suffix, invert, .. } = condition;
    let (is_present, matches) = (header_rule(name, None)?, |pattern| header_rule(name, expression(pattern)));
    let same = |pattern: String| (pattern.clone(), pattern);
    let (value, among_values) = match (&**exact, &**prefix, &**suffix, &*condition.regex) {
        ("", "", "", "") => return Ok(if *invert { not(is_present) } else { is_present }),
        ("", "", "", pattern) => {
            let parsed = Expression::parse(pattern)?;
            if parsed.requires(is_never_in_header) {
                return Err(format!(
                    "the expression {pattern:?} needs a control character, which no header has"
                ));
            }
            (parsed.print(Form::Same)?, parsed.print(Form::AmongValues)?)
        }
        ("", "", suffix, _) => same(format!(r"\C*{}", literal(suffix)?)),
        ("", prefix, ..) => same(format!(r"{}\C*", literal(prefix)?)),
        (exact, ..) => same(literal(exact)?),
    };
    let has_several = matches(r"\C*,\C*".into())?;
    let in_list =
        |value: &str| matches(format!(r"(?:\C*,[ \t]*)?{}(?:[ \t]*,\C*)?", equivalents(name, value)));
    let mut any_value = vec![in_list(&value)?];
    if among_values != value {
        // The port and the final dot of a host also follow the end of the expression.
        let has_neighbours =
            if is_host(name) { matches(r"\C*(?:[,:]\C*|\.)".into())? } else { has_several.clone() };
        any_value.push(all_of(vec![has_neighbours, in_list(&among_values)?]));
    }
    if !condition.regex.is_empty() {
        // No class matches a byte that is invalid in UTF-8.
        any_value.push(all_of(vec![is_present.clone(), not(matches("(?s).*".into())?)]));
    }
    let whole = matches(value.clone())?;
    Ok(match (denies, invert) {
        (true, false) => any_of(any_value),
        (true, true) if !exact.is_empty() => not(whole),
        // One value that does not match is enough, and a wildcard could hide it.
        (true, true) => any_of(vec![not(whole), has_several]),
        (false, false) => whole,
        (false, true) => all_of(vec![is_present, not(any_of(any_value))]),
    })
}

/// Extends the expression for the value of a header to the spellings that HTTP defines as equal.
fn equivalents(name: &str, value: &str) -> String {
    match &*name.to_ascii_lowercase() {
        _ if is_host(name) => format!(r"(?i:{value})\.?(?::[0-9]*)?"),
        "upgrade" | ":method" | ":scheme" => format!("(?i:{value})"),
        _ => value.into(),
    }
}

fn is_host(name: &str) -> bool {
    name.eq_ignore_ascii_case("host") || name.eq_ignore_ascii_case(":authority")
}

/// Rejects a name or a text that no header has. Envoy removes the white space around a value.
fn check_header(HeaderCondition { name, exact, prefix, suffix, .. }: &HeaderCondition) -> Result<(), String> {
    if !is_header_name(name) && !PSEUDO_HEADERS.iter().any(|it| it.eq_ignore_ascii_case(name)) {
        return Err(format!("{name:?} is not a valid name of a header"));
    }
    let is_padded = [exact, prefix].iter().any(|text| text.starts_with([' ', '\t']))
        || [exact, suffix].iter().any(|text| text.ends_with([' ', '\t']));
    let text = format!("{exact}{prefix}{suffix}");
    match is_padded || text.contains(is_never_in_header) {
        true => Err(format!(
            "the header {name:?} is compared with {text:?}; expected no control character, and no space around the value"
        )),
        false => Ok(()),
    }
}

fn is_never_in_header(character: char) -> bool {
    character.is_ascii_control() && character != '\t'
}

fn expression(pattern: String) -> Option<MatchPattern> {
    Some(MatchPattern::SafeRegex(regex(pattern)))
}

fn header_rule(name: &str, pattern: Option<MatchPattern>) -> Result<Permission, String> {
    Ok(rule(Rule::Header(header_matcher(name, pattern)?)))
}

fn ambiguous_path() -> Permission {
    path_rule(MatchPattern::SafeRegex(regex(AMBIGUOUS_PATH.into())))
}

/// Returns a condition for the path without its query.
fn path_rule(pattern: MatchPattern) -> Permission {
    rule(Rule::UrlPath(message!(PathMatcher { rule: Some(path_matcher::Rule::Path(text_matcher(pattern))) })))
}

fn rule(rule: Rule) -> Permission {
    message!(Permission { rule: Some(rule) })
}

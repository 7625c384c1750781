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
    expression::{check_length, escape, for_re2, literal},
    proto::{header_matcher, regex, text_matcher},
};
use lictor_catalog::config_entry::{HeaderCondition, RequestMatch};

/// Matches the paths that some servers divide differently: with an empty segment, a parameter, or an escaped slash,
/// backslash or semicolon. Envoy has already removed dot segments, and decoded letters and digits.
const AMBIGUOUS_PATH: &str = r"\C*(?://|;|\\|%(?i:2f|5c|3b))\C*";

/// Returns the condition that a request meets all conditions of a permission.
///
/// # Errors
/// Returns why Envoy cannot check one of them.
pub(super) fn request(http: &RequestMatch, denies: bool) -> Result<Permission, String> {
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
        _ => rule(Rule::AndRules(Set { rules })),
    }
}

pub(super) fn any_of(mut rules: Vec<Permission>) -> Permission {
    match rules.len() {
        0 => not(rule(Rule::Any(true))),
        1 => rules.remove(0),
        _ => rule(Rule::OrRules(Set { rules })),
    }
}

pub(super) fn not(inner: Permission) -> Permission {
    rule(Rule::NotRule(Box::new(inner)))
}

fn allowed_path(http: &RequestMatch) -> Result<Option<Permission>, String> {
    let pattern = match (&*http.path_exact, &*http.path_prefix, &*http.path_regex) {
        ("", "" | "/", "") => return Ok(None),
        ("", "", pattern) => MatchPattern::SafeRegex(regex(for_re2(pattern)?)),
        ("", prefix, _) => MatchPattern::Prefix(prefix.into()),
        (exact, ..) => return Ok(Some(path_rule(MatchPattern::Exact(exact.into())))),
    };
    Ok(Some(all_of(vec![path_rule(pattern), not(ambiguous_path())])))
}

fn denied_path(http: &RequestMatch) -> Result<Option<Permission>, String> {
    let pattern = match (&*http.path_exact, &*http.path_prefix, &*http.path_regex) {
        ("", "" | "/", "") => return Ok(None),
        ("", "", pattern) => for_re2(pattern)?,
        ("", prefix, _) => spellings(prefix)? + r"\C*",
        (exact, ..) => spellings(exact)?,
    };
    Ok(Some(any_of(vec![path_rule(MatchPattern::SafeRegex(regex(pattern))), ambiguous_path()])))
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
        pattern += &match byte {
            _ if byte == b'/' || byte.is_ascii_alphanumeric() => escape(byte.into()),
            ..0x80 => format!("(?:{}|%(?i:{byte:02x}))", escape(byte.into())),
            // Envoy encodes these bytes when it normalizes a path.
            _ => format!("%(?i:{byte:02x})"),
        };
    }
    Ok(pattern)
}

/// Returns the condition for a header. Envoy joins the values of a repeated header with commas.
fn header(condition: &HeaderCondition, denies: bool) -> Result<Permission, String> {
    let HeaderCondition { name, exact, prefix, suffix, invert, .. } = condition;
    let is_present = header_rule(name, None)?;
    let value = match (&**exact, &**prefix, &**suffix, &*condition.regex) {
        ("", "", "", "") => return Ok(if *invert { not(is_present) } else { is_present }),
        ("", "", "", pattern) => for_re2(pattern)?,
        ("", "", suffix, _) => format!(r"\C*{}", literal(suffix)?),
        ("", prefix, ..) => format!(r"{}\C*", literal(prefix)?),
        (exact, ..) => literal(exact)?,
    };
    // Each value is compared without its neighbours, so `^` and `$` apply to it.
    let alone = value.strip_prefix(r"\A").unwrap_or(&value);
    let alone = alone.strip_suffix(r"\z").filter(|rest| !rest.ends_with('\\')).unwrap_or(alone);
    let mut any_value = header_rule(name, expression(format!(r"(?:\C*,[ \t]*)?{alone}(?:[ \t]*,\C*)?")))?;
    if !condition.regex.is_empty() {
        // No class matches a byte that is invalid in UTF-8.
        let is_text = header_rule(name, expression("(?s).*".into()))?;
        any_value = any_of(vec![any_value, all_of(vec![is_present.clone(), not(is_text)])]);
    }
    let whole = header_rule(name, expression(value))?;
    Ok(match (denies, invert) {
        (true, false) => any_value,
        (true, true) => not(whole),
        (false, false) => whole,
        (false, true) => all_of(vec![is_present, not(any_value)]),
    })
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
    rule(Rule::UrlPath(PathMatcher { rule: Some(path_matcher::Rule::Path(text_matcher(pattern))) }))
}

fn rule(rule: Rule) -> Permission {
    Permission { rule: Some(rule) }
}

//! Sets of services, and the conditions by which Envoy finds them in the certificate of a client.
//!
//! The authority writes each URI in one spelling, with its segments percent-encoded. So a name is exactly the text after
//! the last `/svc/`. As in the built-in proxy, an intention applies to its source in every datacenter.

use std::collections::{BTreeMap, BTreeSet};

use envoy_types::pb::envoy::{
    config::rbac::v3::{
        Principal,
        principal::{Authenticated, Identifier, Set},
    },
    r#type::matcher::v3::string_matcher::MatchPattern,
};

use super::{
    expression::escape,
    proto::{regex, text_matcher},
};
use lictor_cluster::pki::SpiffeId;
use lictor_io::message;

/// Some services of the own trust domain. Client agents and other trust domains are never among them.
pub(super) enum Services<'a> {
    Only(Vec<&'a str>),
    Except(Vec<&'a str>),
}

/// Number of names in one expression. It keeps the size below the limit of RE2, also for the longest names.
const NAMES_PER_EXPRESSION: usize = 16;

impl Services<'_> {
    /// Returns the condition for a filter that checks access.
    pub fn principal(&self, trust_domain: &str) -> Principal {
        let of = |identifier| message!(Principal { identifier: Some(identifier) });
        let uri = |pattern| {
            of(Identifier::Authenticated(message!(Authenticated {
                principal_name: Some(text_matcher(pattern))
            })))
        };
        let named = |names: &[&str]| {
            let ids =
                encoded(names).into_iter().map(|name| uri(MatchPattern::Suffix(format!("/svc/{name}"))));
            of(Identifier::OrIds(message!(Set { ids: ids.collect() })))
        };
        let not = |principal| of(Identifier::NotId(Box::new(principal)));
        let is_service = uri(MatchPattern::Prefix(prefix(trust_domain)));
        let condition = match self {
            Services::Only(names) if names.is_empty() => return not(of(Identifier::Any(true))),
            Services::Except(names) if names.is_empty() => return is_service,
            Services::Only(names) => named(names),
            Services::Except(names) => not(named(names)),
        };
        of(Identifier::AndIds(message!(Set { ids: vec![is_service, condition] })))
    }

    /// Returns patterns for the TLS handshake, one of which a URI must match. There is at least one, because Envoy
    /// otherwise accepts every certificate.
    pub fn uri_patterns(&self, trust_domain: &str) -> Vec<MatchPattern> {
        let alternatives = match self {
            Services::Only(names) if names.is_empty() => return vec![MatchPattern::Exact("none".into())],
            Services::Except(names) if names.is_empty() => {
                return vec![MatchPattern::Prefix(prefix(trust_domain))];
            }
            Services::Only(names) => encoded(names).iter().map(|name| escaped(name)).collect(),
            Services::Except(names) => complement(&encoded(names)),
        };
        let start = escaped(&prefix(trust_domain));
        let expression = |some: &[String]| format!("{start}[^/]+/svc/(?:{})", some.join("|"));
        alternatives
            .chunks(NAMES_PER_EXPRESSION)
            .map(|some| MatchPattern::SafeRegex(regex(expression(some))))
            .collect()
    }
}

/// Returns the URI in the certificates of a service.
pub(super) fn service_uri(trust_domain: &str, datacenter: &str, name: &str) -> String {
    SpiffeId::Service { trust_domain: trust_domain.into(), datacenter: datacenter.into(), name: name.into() }
        .to_string()
}

/// Returns the start of the URIs of all services.
fn prefix(trust_domain: &str) -> String {
    format!("spiffe://{trust_domain}/ns/default/dc/")
}

/// Returns names as they appear in URIs, where they have only ASCII characters.
fn encoded(names: &[&str]) -> BTreeSet<String> {
    let last_segment = |uri: String| uri.rsplit('/').next().unwrap_or_default().to_string();
    names.iter().map(|name| last_segment(service_uri("", "", name))).collect()
}

fn escaped(text: &str) -> String {
    text.chars().map(escape).collect()
}

/// Returns expressions that together match every text except these ASCII names. RE2 has no negation.
///
/// The names form a tree of prefixes. Another text either ends at a prefix that is no name, or leaves the tree after a
/// prefix. The expression of a name covers those of its prefixes that no earlier name has.
fn complement(names: &BTreeSet<String>) -> Vec<String> {
    let mut following = BTreeMap::<&str, BTreeSet<char>>::new();
    for name in names {
        name.char_indices().for_each(|(at, next)| _ = following.entry(&name[..at]).or_default().insert(next));
    }
    let leaving = |prefix: &str| {
        let end = if names.contains(prefix) { "" } else { "|" };
        match following.get(prefix) {
            Some(next) => format!("{end}[^{}].*", next.iter().copied().map(escape).collect::<String>()),
            None => ".+".into(),
        }
    };
    let mut covered = BTreeSet::new();
    let expression = |name| {
        let name: &String = name;
        let ends: Vec<usize> = (0..=name.len()).filter(|end| covered.insert(&name[..*end])).collect();
        let mut text = escaped(&name[..ends.first().copied().unwrap_or_default()]);
        for &end in &ends {
            text += &format!("(?:{}", leaving(&name[..end]));
            text.extend(name[end..].chars().next().map(|next| format!("|{}", escape(next))));
        }
        text + &")".repeat(ends.len())
    };
    names.iter().map(expression).collect()
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn patterns_match_exactly_the_services_of_the_set() {
        let names = ["a", "ab", "abc", "aba", "b", "ba", "A", "a.b", "a-b", "a/svc/b", "é", "a%2Fsvc%2Fb"];
        let matches = |services: Services| {
            let to_regex = |pattern| match pattern {
                MatchPattern::SafeRegex(it) => it.regex,
                MatchPattern::Prefix(start) => escaped(&start) + ".*",
                _ => "none".into(),
            };
            let all: Vec<String> = services.uri_patterns("td.consul").into_iter().map(to_regex).collect();
            let regex = Regex::new(&format!("^(?:{})$", all.join("|"))).unwrap();
            assert!(!regex.is_match(&service_uri("td-consul", "dc1", "a")));
            assert!(!regex.is_match("spiffe://td.consul/agent/client/dc/svc/id/a"));
            names
                .into_iter()
                .filter(|name| regex.is_match(&service_uri("td.consul", "a", name)))
                .collect::<Vec<_>>()
        };
        for set in (0..1 << names.len()).step_by(195) {
            let (some, others): (Vec<_>, Vec<_>) = (0..names.len()).partition(|at| set >> at & 1 == 1);
            let [some, others] =
                [some, others].map(|all| all.into_iter().map(|at| names[at]).collect::<Vec<_>>());
            assert_eq!(matches(Services::Only(some.clone())), some);
            assert_eq!(matches(Services::Except(some)), others);
        }
    }
}

//! Reads `lictor.dns.forward`: domains with their own recursors.

use std::{collections::BTreeMap, net::SocketAddr, slice};

use super::recursors::{self, ConfiguredRecursor};
use crate::input::reader::{Diagnostics, Fields};
use lictor_catalog::syntax::{Kind, Member, SourceLocation};
use lictor_dns::DomainRecursors;

/// Each domain in lower case and without a final dot, with its position and its recursors.
pub type ConfiguredDomains = BTreeMap<String, (SourceLocation, Vec<ConfiguredRecursor>)>;

const PATH: &str = "lictor.dns.forward";
/// Maximum number of domains. More are an error, because client agents send them with each query that a server answers.
const DOMAINS_MAX: usize = 1000;
/// Maximum length of a name as text, without the final dot (RFC 1035 §2.3.4).
const NAME_BYTES_MAX: usize = 253;
const EXPECTED: &str = r#"expected a domain and its recursors, such as "corp.example" = ["10.0.0.53"]"#;

/// Reads the domains. A domain has one text or a list. If it is repeated, the lists are appended.
pub fn read(dns: &mut Fields) -> ConfiguredDomains {
    let (mut domains, diagnostics) = (ConfiguredDomains::new(), dns.diagnostics);
    for map in dns.take_all("forward") {
        let Kind::Object(members) = &map.kind else {
            diagnostics.wrong_type::<()>(PATH, "map", map);
            continue;
        };
        for Member { key, value } in members {
            let Some(domain) = parse_domain(key) else {
                let text = format!("{PATH}: {key:?} is not the name of a domain; {EXPECTED}");
                diagnostics.error(value.location.clone(), text);
                continue;
            };
            let path = format!("{PATH}[{key}]");
            let values = match &value.kind {
                Kind::List(values) => &values[..],
                Kind::Null => &[],
                _ => slice::from_ref(value),
            };
            let texts =
                values.iter().filter_map(|it| Some((diagnostics.decode(&path, it)?, it.location.clone())));
            let recursors = recursors::parse_all(&path, texts.collect(), diagnostics);
            domains.entry(domain).or_insert_with(|| (value.location.clone(), Vec::new())).1.extend(recursors);
        }
    }
    domains
}

/// Checks the domains of the merged configuration, and resolves the host names of their recursors. `own` has the domains
/// of the catalog.
pub fn resolve(
    domains: ConfiguredDomains,
    own: &[&str],
    listeners: &[SocketAddr],
    diagnostics: &Diagnostics,
) -> DomainRecursors {
    if let Some((location, _)) = domains.values().nth(DOMAINS_MAX) {
        let text = format!("{PATH}: found {} domains; expected at most {DOMAINS_MAX}", domains.len());
        diagnostics.error(location.clone(), text);
        return DomainRecursors::default();
    }
    let resolved = domains.iter().map(|(domain, (location, configured))| {
        let (path, dotted) = (format!("{PATH}[{domain}]"), format!(".{domain}."));
        if let Some(own) = own.iter().find(|own| dotted.ends_with(&format!(".{own}"))) {
            let text = format!(
                "{path}: this agent answers all names in {own} itself; expected another domain, or lictor.dns.fallback for the names that the catalog lacks"
            );
            diagnostics.error(location.clone(), text);
        } else if configured.is_empty() {
            // Its names would go to `recursors`, which must not see them.
            diagnostics.error(location.clone(), format!("{path}: found no recursor; {EXPECTED}"));
        }
        (&**domain, recursors::resolve(&path, configured.clone(), listeners, diagnostics))
    });
    DomainRecursors::new(resolved)
}

/// Returns a domain in lower case and without a final dot. A slash occurs in reverse zones (RFC 2317).
fn parse_domain(text: &str) -> Option<String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_/".contains(&it))
    };
    (name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label)).then(|| name.to_ascii_lowercase())
}

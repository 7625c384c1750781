//! Replaces the address templates in the tree of a configuration by their results, before its keys are read.

use std::{cell::LazyCell, net::IpAddr};

use super::{flags::Flags, reader::Diagnostics};
use crate::template::{self, Interface, is_template};
use lictor_catalog::syntax::{Kind, Member, Value};

/// Evaluates templates. The interfaces are read at most once, and only if there is a template.
pub(crate) struct Expander {
    interfaces: LazyCell<Result<Vec<Interface>, String>>,
    /// Whether the configuration may be for another host, which has other interfaces.
    is_for_any_host: bool,
    /// The result of `GetAgentIP`. Only a running invited agent has it.
    own_address: Option<IpAddr>,
}

/// Keys that take addresses. `*` means every key of a block.
const KEYS: &[&str] = &[
    "bind_addr",
    "client_addr",
    "addresses.*",
    "advertise_addr",
    "advertise_addr_ipv4",
    "advertise_addr_ipv6",
    "advertise_addr_wan",
    "advertise_addr_wan_ipv4",
    "advertise_addr_wan_ipv6",
    "serf_lan",
    "serf_wan",
    "retry_join",
    "retry_join_wan",
    "start_join",
    "start_join_wan",
    "recursors",
    "telemetry.statsd_address",
    "telemetry.dogstatsd_addr",
    "lictor.dns.listen",
    "lictor.dns.fallback",
    "lictor.dns.forward.*",
    "lictor.dns.tls.listen",
];
/// Keys of a check that take an address.
const CHECK_KEYS: [&str; 5] = ["http", "tcp", "udp", "grpc", "h2ping"];

impl Expander {
    pub(crate) fn new(interfaces: fn() -> Result<Vec<Interface>, String>, flags: &Flags) -> Expander {
        Expander {
            interfaces: LazyCell::new(interfaces),
            is_for_any_host: flags.validate,
            own_address: flags.own_address,
        }
    }

    /// Replaces the templates in the settings of the agent. A key whose template finds no address counts as unset.
    pub(crate) fn expand_settings(&self, tree: &mut [Member], diagnostics: &Diagnostics) {
        for key in KEYS {
            visit(tree, "", key, &mut |path, value| {
                replace(value, &|text, value| {
                    let location = value.location.clone();
                    let result = self.evaluate(text).map_err(|error| {
                        let text = format!("{path}: invalid address template: {error}");
                        // Earlier versions started with any text in these keys.
                        match path.contains("_ipv") || path.contains("dogstatsd") || path.contains("grpc") {
                            true => diagnostics.warn(location.clone(), text),
                            false => diagnostics.error(location.clone(), text),
                        }
                    });
                    let result = result.ok()?;
                    if !result.is_empty() {
                        return Some(result);
                    }
                    if self.needs_agent(text) {
                        return None;
                    }
                    let text = format!("{path}: the template {text:?} finds no address on this host");
                    // Without this key, the agent would listen on all addresses.
                    match path {
                        "bind_addr" if self.is_for_any_host => {
                            diagnostics.warn(location, format!("{text}, so an agent would not start here"))
                        }
                        "bind_addr" => {
                            diagnostics.error(location, format!("{text}, which has {}", self.describe_host()))
                        }
                        _ => diagnostics.warn(location, format!("{text}, and is ignored")),
                    }
                    None
                });
            });
        }
    }

    /// Replaces the templates in definitions of services and checks. Consul does not evaluate them, so one that fails
    /// causes only a warning, and its text stays.
    pub(crate) fn expand_definitions(&self, tree: &mut [Member], diagnostics: &Diagnostics) {
        let mut expand = |path: &str, value: &mut Value| {
            let Kind::Text(text) = &mut value.kind else { return };
            match is_template(text).then(|| self.evaluate(text)) {
                None => {}
                Some(Ok(result)) if !result.is_empty() => *text = result,
                Some(Ok(_)) if self.needs_agent(text) => {}
                Some(failed) => {
                    let reason = failed.err().unwrap_or_else(|| "it finds no address on this host".into());
                    let text = format!("{path}: the address template is not replaced: {reason}");
                    diagnostics.warn(value.location.clone(), text);
                }
            }
        };
        let of_checks =
            ["check", "checks"].map(|block| CHECK_KEYS.map(|key| format!("{block}.{key}"))).concat();
        for key in &of_checks {
            visit(tree, "", key, &mut expand);
        }
        for key in of_checks.iter().map(String::as_str).chain(["address", "tagged_addresses.*.address"]) {
            for block in ["service", "services"] {
                visit(tree, "", &format!("{block}.{key}"), &mut expand);
            }
        }
    }

    fn evaluate(&self, text: &str) -> Result<String, String> {
        let interfaces = self.interfaces.as_ref().map_err(Clone::clone)?;
        Ok(template::evaluate(text, interfaces, self.own_address)?.trim().into())
    }

    /// Returns whether a template has a result only in the running agent, so that `lictor validate` must not warn about it.
    fn needs_agent(&self, template: &str) -> bool {
        self.is_for_any_host && template.contains("GetAgentIP")
    }

    fn describe_host(&self) -> String {
        const SHOWN_MAX: usize = 16;
        let interfaces = self.interfaces.iter().flatten().take(SHOWN_MAX);
        interfaces.map(|it| format!("{} on {}", it.with_prefix(), it.name)).collect::<Vec<_>>().join(", ")
    }
}

/// Removes the templates from the settings of one source. They are evaluated only if no later source overrides them.
pub(crate) fn remove_templates(tree: &mut [Member]) {
    for key in KEYS {
        visit(tree, "", key, &mut |_, value| replace(value, &|_, _| None));
    }
}

/// Replaces the templates in a text or a list of texts. In a list, each word of a result becomes an item.
fn replace(value: &mut Value, result: &dyn Fn(&str, &Value) -> Option<String>) {
    let result = |value: &Value| match &value.kind {
        // The arguments of a command may be templates of another program.
        Kind::Text(text) if is_template(text) && !text.trim_start().starts_with("exec=") => {
            Some(result(text, value))
        }
        _ => None,
    };
    if let Some(text) = result(value) {
        value.kind = text.map_or(Kind::Null, Kind::Text);
    } else if let Kind::List(items) = &mut value.kind {
        for item in std::mem::take(items) {
            let Some(text) = result(&item) else {
                items.push(item);
                continue;
            };
            let words = text.iter().flat_map(|text| text.split_whitespace());
            items.extend(
                words.map(|word| Value { kind: Kind::Text(word.into()), location: item.location.clone() }),
            );
        }
    }
}

/// Calls `found` with the path and the value of each member that `key` selects. Blocks may be in lists.
fn visit(members: &mut [Member], parent: &str, key: &str, found: &mut dyn FnMut(&str, &mut Value)) {
    let (first, rest) = key.split_once('.').unwrap_or((key, ""));
    for member in members.iter_mut().filter(|member| first == "*" || member.key.eq_ignore_ascii_case(first)) {
        let path = format!("{parent}{}", member.key.to_lowercase());
        if rest.is_empty() {
            found(&path, &mut member.value);
            continue;
        }
        let blocks = match &mut member.value {
            Value { kind: Kind::List(blocks), .. } => &mut blocks[..],
            block => std::slice::from_mut(block),
        };
        for block in blocks {
            if let Kind::Object(members) = &mut block.kind {
                visit(members, &format!("{path}."), rest, found);
            }
        }
    }
}

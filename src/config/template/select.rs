//! Filters and sorts addresses for the functions `include`, `exclude` and `sort` of templates.

use std::cmp::Ordering;

use ahash::AHashMap;
use regex::Regex;

use super::address::{Interface, networks_of_rfc};
use lictor_catalog::{Network, pattern};

/// Creates filters. Each regular expression of a template is compiled once.
#[derive(Default)]
pub struct Filters {
    budget: pattern::Budget,
    compiled: AHashMap<String, Regex>,
}

type Filter = Box<dyn Fn(&Interface) -> bool>;
type Test = fn(&Interface) -> bool;
type Comparison = fn(&Interface, &Interface) -> Ordering;

/// Maximum size of a compiled regular expression. Larger ones are errors.
const REGEX_BYTES_MAX: usize = 256 << 10;
const INTERFACE_FLAGS: [&str; 5] = ["up", "broadcast", "loopback", "point-to-point", "multicast"];

impl Filters {
    pub fn filter(&mut self, selector: &str, operand: &str) -> Result<Filter, String> {
        let lower = operand.to_ascii_lowercase();
        let words = lower.split('|').map(str::trim);
        let unexpected = |word: &str, expected: &str| format!("found {word:?}; expected {expected}");
        Ok(match selector.to_ascii_lowercase().as_str() {
            "name" => {
                let regex = self.regex(operand)?;
                Box::new(move |it| regex.is_match(&it.name))
            }
            "address" => {
                let regex = self.regex(operand)?;
                Box::new(move |it| regex.is_match(&it.with_prefix()))
            }
            "port" => {
                // The addresses of interfaces have no port.
                let matches = self.regex(operand)?.is_match("0");
                Box::new(move |_| matches)
            }
            "network" => {
                let parse =
                    |word: &str| word.parse().map_err(|_| unexpected(word, "a network such as 10.0.0.0/8"));
                let networks: Vec<Network> = words.map(parse).collect::<Result<_, _>>()?;
                Box::new(move |it| it.is_in(&networks))
            }
            "rfc" | "rfcs" => {
                let networks = words.map(networks_of_rfc).collect::<Result<Vec<_>, _>>()?.concat();
                Box::new(move |it| it.is_in(&networks))
            }
            "size" => {
                let parse = |word: &str| word.parse().map_err(|_| unexpected(word, "the length of a prefix"));
                let prefixes: Vec<u32> = words.map(parse).collect::<Result<_, _>>()?;
                Box::new(move |it| prefixes.contains(&it.prefix))
            }
            "type" => {
                let (mut v4, mut v6) = (false, false);
                for word in words {
                    match word {
                        "ip" => (v4, v6) = (true, true),
                        "ipv4" => v4 = true,
                        "ipv6" => v6 = true,
                        "unix" => {}
                        _ => return Err(unexpected(word, "IP, IPv4, IPv6 or unix")),
                    }
                }
                Box::new(move |it| if it.ip.is_ipv4() { v4 } else { v6 })
            }
            "flag" | "flags" => flag_filter(&lower)?,
            _ => return Err(unexpected(selector, "address, flags, name, network, port, rfc, size or type")),
        })
    }

    fn regex(&mut self, text: &str) -> Result<Regex, String> {
        if let Some(regex) = self.compiled.get(text) {
            return Ok(regex.clone());
        }
        let invalid = |error: String| format!("found {text:?}; {}", pattern::describe(error));
        self.budget.spend(text).map_err(|error| invalid(error.to_string()))?;
        let regex = pattern::Cache::new(REGEX_BYTES_MAX, REGEX_BYTES_MAX).compile(text);
        let regex = regex.map_err(|error| invalid(error.to_string()))?;
        self.compiled.insert(text.into(), regex.clone());
        Ok(regex)
    }
}

/// As in Consul, an address matches if its interface has all named flags, or if it has one of the named properties.
fn flag_filter(names: &str) -> Result<Filter, String> {
    let (mut flags, mut properties): (Vec<(&str, bool)>, Vec<Test>) = (Vec::new(), Vec::new());
    for name in names.split('|').map(str::trim) {
        match name {
            "down" => flags.push(("up", false)),
            "forwardable" => properties.push(Interface::is_forwardable),
            "global unicast" => properties.push(|it| !it.ip.is_loopback() && !it.is_link_local()),
            "link-local unicast" => properties.push(Interface::is_link_local),
            "unspecified" => properties.push(|it| it.ip.is_unspecified()),
            // Interfaces have only unicast addresses.
            "interface-local multicast" | "link-local multicast" => {}
            _ => {
                let flag = INTERFACE_FLAGS.into_iter().find(|flag| *flag == name);
                let unknown =
                    || format!("unknown flag {name:?}; expected one such as up, loopback or forwardable");
                flags.push((flag.ok_or_else(unknown)?, true));
            }
        }
    }
    Ok(Box::new(move |it| {
        let has_flags = flags.iter().all(|(flag, is_set)| it.flags.contains(flag) == *is_set);
        (has_flags && !flags.is_empty()) || properties.iter().any(|has| has(it))
    }))
}

/// Sorts by criteria such as `default,-type,size`. Equal addresses keep their order.
pub fn sort(interfaces: &mut [Interface], criteria: &str) -> Result<(), String> {
    let mut comparisons = Vec::new();
    for criterion in criteria.to_ascii_lowercase().split(',').map(str::trim) {
        let compare: Comparison = match criterion.strip_prefix(['+', '-']).unwrap_or(criterion) {
            "address" => |a, b| a.ip.cmp(&b.ip),
            "default" => |a, b| b.has_default_route.cmp(&a.has_default_route),
            "name" => |a, b| a.name.cmp(&b.name),
            "port" => |_, _| Ordering::Equal,
            "private" => |a, b| a.is_public().cmp(&b.is_public()),
            "size" => |a, b| (a.ip.is_ipv6(), a.prefix).cmp(&(b.ip.is_ipv6(), b.prefix)),
            "type" => |a, b| a.ip.is_ipv6().cmp(&b.ip.is_ipv6()),
            _ => {
                let expected = "expected address, default, name, port, private, size or type";
                return Err(format!("found {criterion:?}; {expected}"));
            }
        };
        comparisons.push((compare, criterion.starts_with('-')));
    }
    interfaces.sort_by(|a, b| {
        let mut orders = comparisons
            .iter()
            .map(|(compare, descends)| if *descends { compare(b, a) } else { compare(a, b) });
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    });
    Ok(())
}

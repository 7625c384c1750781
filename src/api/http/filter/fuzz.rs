//! Fuzz target for filters. It also writes random expressions as text, parses them and compares the selected records
//! with those that a simple evaluation of the JSON response selects.

use std::sync::Arc;

use fastrand::Rng;
use serde_json::Value;

use crate::http::response::{Json, encode};
use lictor_catalog::{
    self as catalog, CatalogService, Check, HealthService, Map, Node, NodeRecord, Service, ServiceAddress,
    Text,
    filter::{
        Filter, Kind, Shape,
        parse::{self, Comparison, Operator, Tree},
    },
};

/// Parses an expression for several kinds of records, and evaluates it.
pub fn expression(input: &[u8]) -> bool {
    let (text, mut random) = (String::from_utf8_lossy(input), Rng::with_seed(crc32fast::hash(input).into()));
    if random.u8(..32) == 0 {
        test_random_filters(&mut random);
    }
    let instance = instance(&mut random);
    check::<CatalogService>(&text, &instance)
        | check::<HealthService>(&text, &instance)
        | check::<NodeRecord>(&text, &instance.node)
}

/// Returns whether an expression is valid. If so, it must select the same when it is stored, and the opposite after `not`.
fn check<S: Shape>(text: &str, record: &S::Record) -> bool {
    let Ok(matches) = Filter::<S>::parse(text).map(|filter| filter.matches(record)) else { return false };
    assert_eq!(Filter::<S>::parse_stored(text).map(|filter| filter.matches(record)), Ok(matches));
    // The longer expression may exceed a limit.
    if let Ok(opposite) = Filter::<S>::parse_deferred(&format!("not ({text})")) {
        assert_ne!(opposite.matches(record), matches);
    }
    true
}

#[test]
fn filters_select_the_same_records_as_an_evaluation_of_the_json() {
    let mut random = Rng::with_seed(1);
    let matched = (0..700).flat_map(|_| test_random_filters(&mut random)).filter(|matches| *matches).count();
    assert!((210..1890).contains(&matched), "some records match and some do not: {matched} of 2100");
}

fn test_random_filters(random: &mut Rng) -> [bool; 3] {
    let instance = instance(random);
    [
        test_filter::<CatalogService>(random, CATALOG, &instance, |json, instance| {
            encode::service_node(json, &instance.node, &instance.service);
        }),
        test_filter::<HealthService>(random, HEALTH, &instance, encode::instance),
        test_filter::<NodeRecord>(random, NODE, &instance.node, encode::node),
    ]
}

/// Paths in a JSON response with the kind of their value. `*` is any key of a map, present or not.
type Fields = &'static [(&'static str, Kind)];

const NODE: Fields = &[
    ("ID", Kind::Text),
    ("Node", Kind::Text),
    ("Address", Kind::Text),
    ("PeerName", Kind::Text),
    ("TaggedAddresses", Kind::Keys),
    ("TaggedAddresses.*", Kind::Text),
    ("Meta", Kind::Keys),
    ("Meta.*", Kind::Text),
];
const CATALOG: Fields = &[
    ("Node", Kind::Text),
    ("NodeMeta.*", Kind::Text),
    ("ServiceID", Kind::Text),
    ("ServiceName", Kind::Text),
    ("ServiceTags", Kind::Texts),
    ("ServiceMeta", Kind::Keys),
    ("ServiceMeta.*", Kind::Text),
    ("ServicePort", Kind::Number),
    ("ServiceTaggedAddresses", Kind::Keys),
    ("ServiceTaggedAddresses.*.Port", Kind::Number),
    ("ServiceTaggedAddresses.*.Address", Kind::Text),
    ("ServiceWeights.Passing", Kind::Number),
    ("ServiceEnableTagOverride", Kind::Flag),
    ("ServiceProxy.Mode", Kind::Text),
];
const HEALTH: Fields = &[
    ("Node.Node", Kind::Text),
    ("Node.Meta.*", Kind::Text),
    ("Service.Kind", Kind::Text),
    ("Service.Tags", Kind::Texts),
    ("Service.Port", Kind::Number),
    ("Service.Meta", Kind::Keys),
    ("Service.SocketPath", Kind::Text),
    ("Service.TaggedAddresses.*.Port", Kind::Number),
    ("Service.Proxy.Upstreams", Kind::List),
    ("Service.Proxy.Upstreams.DestinationName", Kind::Text),
    ("Service.Connect.Native", Kind::Flag),
    ("Checks", Kind::List),
    ("Checks.Status", Kind::Text),
    ("Checks.ServiceTags", Kind::Texts),
    ("Checks.ExposedPort", Kind::Number),
];
/// There are only a few words, so that expressions often match.
const WORDS: &[&str] = &["a", "b", "ab", "a-b", "", "1", "0", "7", "true", "é \"x\\"];

/// Tests a random expression on one record. Returns whether the record matches.
fn test_filter<S: Shape>(
    random: &mut Rng,
    paths: Fields,
    record: &S::Record,
    write: impl Fn(&mut Json, &S::Record),
) -> bool {
    let tree = tree(random, paths, 3);
    let text = to_text(random, &tree);
    assert_eq!(parse::parse(&text).as_ref(), Ok(&tree), "{text}");
    let filter = Filter::<S>::parse(&text).unwrap_or_else(|invalid| panic!("{text}: {invalid}"));
    let mut json = Json::default();
    write(&mut json, record);
    let json = serde_json::from_slice(&json.into_bytes()).expect("the encoder writes valid JSON");
    let matched = filter.matches(record);
    assert_eq!(matched, evaluate(&tree, &json), "{text} of {json}");
    matched
}

fn tree(random: &mut Rng, paths: Fields, depth: usize) -> Tree {
    let some = |random: &mut Rng| (0..random.usize(2..4)).map(|_| tree(random, paths, depth - 1)).collect();
    // An `or` in an `or` is written in parentheses, so that it is parsed as a separate node. The same applies to `and`.
    match random.u8(..8) {
        0 if depth > 0 => Tree::Any(some(random)),
        1 if depth > 0 => Tree::All(some(random)),
        2 if depth > 0 => Tree::Not(tree(random, paths, depth - 1).into()),
        _ => {
            let (path, kind) = paths[random.usize(..paths.len())];
            let word = |random: &mut Rng| WORDS[random.usize(..WORDS.len())];
            let selector = path.split('.').map(|part| if part == "*" { word(random) } else { part }.into());
            let selector = selector.collect();
            let operator = match kind {
                Kind::Text => [Operator::Equal, Operator::In, Operator::Matches][random.usize(..3)],
                Kind::Texts | Kind::Keys => [Operator::In, Operator::Empty][random.usize(..2)],
                Kind::List => Operator::Empty,
                _ => Operator::Equal,
            };
            let value = match (operator, kind) {
                (Operator::Empty, _) => "",
                (Operator::Matches, _) => [".", "^a", "b$", "^$", "a|7"][random.usize(..5)],
                (_, Kind::Number) => ["0", "1", "7", "0x7"][random.usize(..4)],
                (_, Kind::Flag) => ["true", "0", "F", "1"][random.usize(..4)],
                _ => word(random),
            };
            Tree::Match(Comparison { selector, operator, negated: random.bool(), value: value.into() })
        }
    }
}

fn to_text(random: &mut Rng, tree: &Tree) -> String {
    let blank = [" ", "\t", "  ", "\n"][random.usize(..4)];
    let mut within = |tree: &Tree| match tree {
        Tree::Any(_) | Tree::All(_) => format!("({})", to_text(random, tree)),
        tree => to_text(random, tree),
    };
    match tree {
        Tree::Any(trees) => trees.iter().map(within).collect::<Vec<_>>().join(&format!("{blank}or ")),
        Tree::All(trees) => trees.iter().map(within).collect::<Vec<_>>().join(&format!(" and{blank}")),
        Tree::Not(tree) => format!("not{blank}{}", within(tree)),
        Tree::Match(Comparison { selector, operator, negated, value }) => {
            let mut parts = selector.iter();
            let first = parts.next().cloned().unwrap_or_default();
            let is_word =
                |part: &str| part.starts_with(char::is_alphabetic) && part.is_ascii() && !part.contains('-');
            let selector = parts.fold(first, |before, part| match is_word(part) {
                true => format!("{before}.{part}"),
                false => format!("{before}[`{part}`]"),
            });
            let value = match value.as_str() {
                "0" | "1" | "7" if random.bool() => value.clone(),
                "a" | "true" if random.bool() => value.clone(),
                value => format!("`{value}`"),
            };
            match (operator, negated) {
                (Operator::Equal, false) => format!("{selector}=={value}"),
                (Operator::Equal, true) => format!("{selector}{blank}!= {value}"),
                (Operator::Empty, false) => format!("{selector}{blank}is empty"),
                (Operator::Empty, true) => format!("{selector} is{blank}not empty"),
                (Operator::In, false) if random.bool() => format!("{selector} contains{blank}{value}"),
                (Operator::In, true) if random.bool() => format!("{selector} not{blank}contains {value}"),
                (Operator::In, false) => format!("{value} in{blank}{selector}"),
                (Operator::In, true) => format!("{value}{blank}not in {selector}"),
                (Operator::Matches, false) => format!("{selector} matches{blank}{value}"),
                (Operator::Matches, true) => format!("{selector} not matches {value}"),
            }
        }
    }
}

/// Evaluates an expression on a JSON response, in the simplest way.
fn evaluate(tree: &Tree, json: &Value) -> bool {
    match tree {
        Tree::Any(trees) => trees.iter().any(|tree| evaluate(tree, json)),
        Tree::All(trees) => trees.iter().all(|tree| evaluate(tree, json)),
        Tree::Not(tree) => !evaluate(tree, json),
        Tree::Match(comparison) => matches(comparison, &comparison.selector, json, false),
    }
}

/// Evaluates a comparison for the value at `path` in `json`. `in_map`: `json` is a map, so a key that it does
/// not have is missing. A key that another object does not have counts as empty.
fn matches(comparison: &Comparison, path: &[String], json: &Value, in_map: bool) -> bool {
    let Some((first, rest)) = path.split_first() else { return compare(comparison, json, in_map) };
    let is_map = in_map || first.ends_with("Meta") || first.ends_with("TaggedAddresses");
    match json {
        Value::Array(items) => items.iter().any(|item| matches(comparison, path, item, false)),
        Value::Null if in_map => missing(comparison),
        json => match json.get(first) {
            Some(value) => matches(comparison, rest, value, is_map && !in_map),
            None if in_map => missing(comparison),
            None if first == "Upstreams" && !rest.is_empty() => false,
            None => matches(comparison, rest, &Value::Null, is_map),
        },
    }
}

fn missing(comparison: &Comparison) -> bool {
    comparison.negated || comparison.operator == Operator::Matches
}

fn compare(comparison: &Comparison, json: &Value, is_map: bool) -> bool {
    let value = comparison.value.as_str();
    let compare = match (comparison.operator, json) {
        (Operator::Equal, Value::Number(number)) => {
            let wanted = value.strip_prefix("0x").unwrap_or(value);
            number.to_string() == wanted
        }
        (Operator::Equal, Value::Bool(flag)) => *flag == matches!(value, "true" | "1"),
        (Operator::Equal, Value::String(text)) => text == value,
        (Operator::Equal, _) => match comparison.selector.last().map(String::as_str) {
            Some("Port" | "Native") => matches!(value, "0" | "F"),
            _ => value.is_empty(),
        },
        (Operator::In, Value::String(text)) => text.contains(value),
        (Operator::In, Value::Array(items)) => items.contains(&value.into()),
        (Operator::In, Value::Object(map)) => map.contains_key(value),
        (Operator::In, _) => value.is_empty() && !is_map,
        (Operator::Empty, Value::Array(items)) => items.is_empty(),
        (Operator::Empty, Value::Object(map)) => map.is_empty(),
        (Operator::Empty, _) => true,
        (Operator::Matches, json) => match (value, json.as_str().unwrap_or_default()) {
            (".", text) => !text.is_empty(),
            ("^a", text) => text.starts_with('a'),
            ("b$", text) => text.ends_with('b'),
            ("^$", text) => text.is_empty(),
            (_, text) => text.contains(['a', '7']),
        },
    };
    compare != comparison.negated
}

fn instance(random: &mut Rng) -> catalog::Instance {
    let word = |random: &mut Rng| Text::from(WORDS[random.usize(..WORDS.len())]);
    let number = |random: &mut Rng| [0, 1, 7][random.usize(..3)];
    let texts = |random: &mut Rng| -> Arc<[Text]> { (0..random.usize(..3)).map(|_| word(random)).collect() };
    let map = |random: &mut Rng| -> Option<Map<Text>> {
        let map = (0..random.usize(..4)).map(|_| (word(random), word(random))).collect();
        random.bool().then_some(map)
    };
    let addresses: Map<ServiceAddress> = (0..random.usize(..4))
        .map(|_| (word(random), ServiceAddress { address: word(random), port: number(random) as u16 }))
        .collect();
    let node = Node {
        id: random.bool().then(|| uuid::Uuid::from_u128(random.u128(..))),
        name: word(random),
        address: word(random),
        tagged_addresses: map(random),
        meta: map(random),
        ..Node::default()
    };
    let service = Service {
        id: word(random),
        name: word(random),
        kind: word(random),
        tags: texts(random),
        tagged_addresses: random.bool().then_some(addresses),
        port: number(random) as u16,
        socket_path: word(random),
        meta: map(random),
        weights: catalog::Weights { passing: number(random), warning: 1 },
        enable_tag_override: random.bool(),
        ..Service::default()
    };
    let checks = |random: &mut Rng| -> Arc<[Arc<Check>]> {
        let check = |random: &mut Rng| Check {
            status: (&*word(random)).into(),
            service_tags: texts(random),
            exposed_port: number(random) as u16,
            ..Check::default()
        };
        (0..random.usize(..3)).map(|_| Arc::new(check(random))).collect()
    };
    catalog::Instance {
        node: node.into(),
        node_checks: checks(random),
        service: service.into(),
        checks: checks(random),
        health: catalog::Health::Passing,
    }
}

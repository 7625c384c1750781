//! Compares `docs/settings.md` with the keys of the block `lictor` that the agent accepts: their types, their defaults,
//! and whether a reload applies them.

use std::{collections::BTreeMap, fs, sync::Arc};

use super::{Config, load, parse_flags, reader::Diagnostics, settings};
use crate::syntax::{Kind, hcl};

/// These keys only work together with files, so that the test cannot change them.
const NEED_FILES: &[&str] = &[
    "dns.dnssec.key_file",
    "dns.dnssec.publish",
    "dns.tls.listen",
    "dns.tls.recursor_ca_file",
    "dns.transfer.key_file",
    "dns.transfer.from",
    "dns.transfer.notify",
    "dns.transfer.records_max",
];
/// Values for keys whose type is a text or a list. Each key accepts one of them.
const TEXTS: [&str; 5] = ["127.0.0.1:9053", "10.0.0.0/8", "south", "/", "datacenter"];

#[test]
fn page_describes_all_keys_as_they_are() {
    let page = fs::read_to_string("docs/settings.md").unwrap();
    let rows: BTreeMap<&str, Vec<&str>> = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once("` | "))
        .map(|(key, rest)| (key, rest.trim_end_matches(" |").split(" | ").collect()))
        .collect();
    let types = types_of_keys();
    let missing: Vec<&String> = types.keys().filter(|key| !rows.contains_key(key.as_str())).collect();
    assert!(missing.is_empty(), "docs/settings.md lacks the keys {missing:?}");
    let unchanged = try_load("", "{}").unwrap();
    for (key, row) in rows {
        let [type_name, default, _, applied_by] = row[..] else { panic!("{key}: the row has other columns") };
        let found = types.get(key).unwrap_or_else(|| panic!("docs/settings.md has {key}, which is no key"));
        assert_eq!(type_name, *found, "{key}: its type");
        let default = default.strip_prefix('`').and_then(|text| text.strip_suffix('`'));
        if let Some(default) = default {
            let config = try_load(key, default).unwrap_or_else(|error| panic!("{key}: {error}"));
            assert!(format!("{config:?}") == format!("{unchanged:?}"), "{key}: {default} is not the default");
        }
        let config = changed(key, type_name, default, &unchanged);
        let Some(config) = config else {
            assert!(NEED_FILES.contains(&key), "{key}: no value changes the configuration");
            continue;
        };
        let needs_restart = !unchanged.keys_changed_until_restart(&config).is_empty();
        assert_eq!(applied_by, if needs_restart { "restart" } else { "reload" }, "{key}: how it is applied");
    }
}

/// Returns a configuration in which this key has another effect than its default. `None` if no known value has one.
fn changed(key: &str, type_name: &str, default: Option<&str>, unchanged: &Config) -> Option<Config> {
    let values: Vec<String> = match type_name {
        "boolean" => vec!["true".into(), "false".into()],
        "number" => vec![(default?.parse::<i64>().ok()? + 1).to_string()],
        "size" => vec!["\"1KiB\"".into()],
        "duration" => vec!["\"1h\"".into()],
        "list" => TEXTS.map(|text| format!("[{text:?}]")).into(),
        // The address is first, because `forward` would look up other values as host names.
        "map" => ["127.0.0.1:9053", "Cargo.toml", "node"].map(|text| format!("{{ name = {text:?} }}")).into(),
        _ => TEXTS.map(|text| format!("{text:?}")).into(),
    };
    let mut configs = values.iter().filter_map(|value| try_load(key, value).ok());
    configs.find(|config| format!("{config:?}") != format!("{unchanged:?}"))
}

/// Returns all keys of the block `lictor`, with their types.
fn types_of_keys() -> BTreeMap<String, &'static str> {
    let (mut types, mut blocks) = (BTreeMap::new(), vec![String::new()]);
    while let Some(block) = blocks.pop() {
        for key in keys_of_block(&block) {
            match type_of(&key) {
                Some(type_name) => drop(types.insert(key, type_name)),
                None => blocks.push(key),
            }
        }
    }
    types
}

/// Reads a configuration in which this block is empty. Returns the keys that were looked for in the block.
fn keys_of_block(block: &str) -> Vec<String> {
    let text = hcl_text(block, "{}");
    let tree = hcl::parse(&Arc::from("test.hcl"), &text).unwrap();
    let Kind::Object(members) = tree.kind else { panic!("{text} is no object") };
    let diagnostics = Diagnostics::default();
    settings::read(&members, &parse_flags(&["-dev".into()]).unwrap(), &diagnostics);
    let keys = diagnostics.requested.into_inner().into_iter();
    let keys = keys.filter_map(|path| path.strip_prefix("lictor.").map(String::from));
    keys.filter(|key| key.rsplit_once('.').map_or("", |(block, _)| block) == block).collect()
}

/// Returns the type of a key, which the errors about wrong values contain. `None` for a block.
fn type_of(key: &str) -> Option<&'static str> {
    let errors = ["{}", "\"?\""].map(|value| try_load(key, value).err().unwrap_or_default());
    let has = |text: &str| errors.iter().any(|error| error.contains(text));
    if try_load(key, "{ name = [] }").is_err_and(|error| error.contains(&format!("{key}[name]"))) {
        return Some("map");
    }
    let names = [
        ("expected type 'bool'", "boolean"),
        ("expected type 'int'", "number"),
        ("must be an array or slice", "list"),
        ("expected a number of bytes", "size"),
        ("invalid duration", "duration"),
        ("expected type 'string'", "text"),
    ];
    names.into_iter().find(|(error, _)| has(error)).map(|(_, name)| name)
}

/// Loads a configuration with one key of the block `lictor`. The empty key means the block itself.
fn try_load(key: &str, value: &str) -> Result<Config, String> {
    let flags = parse_flags(&["-dev".into(), format!("-hcl={}", hcl_text(key, value))]).unwrap();
    load(&flags).map_err(|errors| errors.to_string())
}

/// Returns `lictor { dns { listen = [] } }` for the key `dns.listen` and the value `[]`.
fn hcl_text(key: &str, value: &str) -> String {
    let path = format!("lictor.{key}");
    let mut parts = path.trim_end_matches('.').rsplit('.');
    let last = parts.next().unwrap_or_default();
    parts.fold(format!("{last} = {value}"), |text, part| format!("{part} {{ {text} }}"))
}

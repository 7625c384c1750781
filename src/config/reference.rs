//! Generates `docs/reference/configuration.md` from the keys that the readers request and the descriptions in `keys.txt`.
//! It loads configurations to check each default, and to find out whether a key has an effect and a reload applies it.

#[path = "../../tests/cases/reference/page.rs"]
mod page;

use std::{collections::BTreeMap, fs, sync::Arc};

use tempfile::TempDir;

use super::{
    Config,
    input::reader::Diagnostics,
    load, parse_flags,
    services::{config_entries, connect},
    settings,
    unsupported_keys::{TOP_LEVEL, ValueType},
};
use lictor_catalog::syntax::{Kind, hcl};
use lictor_dns::PrivateKey;
use page::table;

const DESCRIPTIONS: &str = "src/config/keys.txt";

/// The keys that an agent accepts.
#[derive(Default)]
struct Keys {
    /// Keys that have an effect, with their types. The type is empty if the reader takes any value.
    effective: BTreeMap<String, &'static str>,
    /// Older names, and the keys that replace them.
    old: BTreeMap<String, String>,
    without_effect: BTreeMap<String, &'static str>,
}

#[test]
fn page_has_all_keys() {
    let (mut keys, folder) = (Keys::default(), TempDir::new().unwrap());
    keys.add_block("");
    keys.effective.insert(config_entries::KEY.into(), "");
    keys.without_effect.extend(connect::IGNORED.map(|key| (format!("connect.{key}"), "")));
    fs::write(folder.path().join("zone.pem"), PrivateKey::generate_pem().unwrap()).unwrap();
    fs::write(folder.path().join("other.pem"), PrivateKey::generate_pem().unwrap()).unwrap();
    for name in ["one", "two"] {
        let key = format!("key \"{name}\" {{ algorithm hmac-sha256; secret \"{}\"; }};", "abcd".repeat(11));
        fs::write(folder.path().join(format!("{name}.key")), key).unwrap();
    }
    let in_folder = |text: &String| text.replace("$FOLDER", folder.path().to_str().unwrap());
    let (mut text, mut faults, mut described) = (String::new(), Vec::new(), Vec::new());
    for section in page::sections(DESCRIPTIONS) {
        let (mut rows, mut context) = (Vec::new(), String::new());
        text += &format!("\n## {}\n", section.title);
        for row in &section.rows {
            match &row[..] {
                [paragraph] => text += &format!("\n{paragraph}\n"),
                [word, hcl] if word == "with" => context = in_folder(hcl),
                [name, default, about, other @ ..] => {
                    let (key, given_type) = name.split_once(": ").unwrap_or((name, ""));
                    let other = other.first().map(in_folder);
                    match keys.check(key, given_type, default, &context, other) {
                        Ok([type_name, applied_by]) => {
                            rows.push([
                                format!("`{key}`"),
                                type_name,
                                default.clone(),
                                applied_by,
                                about.clone(),
                            ]);
                        }
                        Err(fault) => faults.push(format!("{key}: {fault}")),
                    }
                    described.push(key.to_string());
                }
                _ => faults.push(format!("{row:?} has too few cells")),
            }
        }
        text += &table(["Key", "Type", "Default", "Applied by", "Meaning"], &rows);
    }
    for (key, _) in keys.effective.iter().filter(|(key, kind)| **kind != "block" && !described.contains(key))
    {
        // These blocks have the keys of `tls.defaults`.
        let name =
            ["tls.https.", "tls.grpc.", "tls.internal_rpc."].iter().find_map(|block| key.strip_prefix(block));
        if !name.is_some_and(|name| described.contains(&format!("tls.defaults.{name}"))) {
            faults.push(format!("{DESCRIPTIONS} lacks the key {key}"));
        }
    }
    let rows: Vec<_> = keys.old.iter().map(|(old, new)| [format!("`{old}`"), format!("`{new}`")]).collect();
    text += "\n## Older names\n\nThese keys work, but cause a warning.\n";
    text += &table(["Key", "Use instead"], &rows);
    let row = |(key, kind): (&String, &&str)| {
        [format!("`{key}`"), if kind.is_empty() { "any" } else { *kind }.into()]
    };
    text += "\n## Keys without effect\n\nThese keys are accepted, so that Consul's files work. See [which of them cause a \
        warning or prevent the start](../setup/configure.md#keys-that-are-not-supported-yet).\n";
    text += &table(["Key", "Type"], &keys.without_effect.iter().map(row).collect::<Vec<_>>());
    page::check("configuration", &text, &faults);
}

impl Keys {
    /// Adds the keys of a block, and of the blocks in it. The empty text means the top level.
    fn add_block(&mut self, block: &str) {
        let requested = read(&hcl_text(block, "{}")).requested.into_inner().into_keys();
        for key in requested.filter(|key| key.rsplit_once('.').map_or("", |(parent, _)| parent) == block) {
            // Some keys are only read if they are set.
            let type_name = type_name(read(&hcl_text(&key, "{}")).requested.borrow()[&key]);
            let messages = samples(type_name).into_iter().flat_map(|value| {
                let Diagnostics { errors, warnings, .. } = read(&hcl_text(&key, value));
                errors.into_inner().into_iter().chain(warnings.into_inner()).map(|message| message.text)
            });
            let messages: String = messages.collect();
            let says = |texts: &[&str]| texts.iter().any(|text| messages.contains(text));
            let is_fixed =
                TOP_LEVEL.iter().any(|(name, kind)| *name == key && matches!(kind, ValueType::Fixed));
            if is_fixed || says(&["no effect", "will be ignored", "should be removed"]) {
                self.without_effect.insert(key, type_name);
            } else if let Some(new) =
                messages.split("Use the '").nth(1).and_then(|rest| rest.split('\'').next())
            {
                self.old.insert(key, new.into());
            } else if !says(&["is only valid in", "is not valid in", "not supported in this version"]) {
                if type_name.contains("block") {
                    self.add_block(&key);
                }
                self.effective.insert(key, type_name);
            }
        }
    }

    /// Checks the description of a key. Returns its type, and whether a reload or a restart applies it. `context` has
    /// the settings that the key needs, and `other` is a value that differs from the default.
    fn check(
        &self,
        key: &str,
        given_type: &str,
        default: &str,
        context: &str,
        other: Option<String>,
    ) -> Result<[String; 2], String> {
        let type_name = match *self.effective.get(key).ok_or("there is no such key with an effect")? {
            "" if given_type.is_empty() => return Err("the reader takes any value; write `KEY: TYPE`".into()),
            "" => given_type,
            found => found,
        };
        // The key of one watch or cluster cannot be set alone.
        let lists = [
            ("watches", r#"[{ type = "nodes", args = ["true"] }]"#),
            ("lictor.kubernetes", r#"{ name = "a" }"#),
        ];
        let list = lists.into_iter().find(|(list, _)| key.starts_with(list));
        let (key, other) = list.map_or((key, other), |(list, value)| (list, Some(value.into())));
        let unchanged = try_load(context, "")?;
        let value = default.strip_prefix('`').and_then(|text| text.strip_suffix('`'));
        if let Some(value) = value.filter(|value| !value.contains('`') && list.is_none())
            && state(&try_load(context, &hcl_text(key, value))?) != state(&unchanged)
        {
            return Err(format!("{value} is not the default"));
        }
        let values = other.as_deref().map_or_else(|| samples(type_name), |value| vec![value]);
        let configs = values.into_iter().map(|value| try_load(context, &hcl_text(key, value)));
        let changed = configs.flatten().find(|config| state(config) != state(&unchanged));
        let changed = changed.ok_or("no known value changes the configuration; add one as the last cell")?;
        let applied_by = match unchanged.keys_changed_until_restart(&changed).is_empty() {
            false => "restart",
            true if reloaded_state(&changed) != reloaded_state(&unchanged) => "reload",
            true => return Err("a reload neither applies it nor reports that it needs a restart".into()),
        };
        Ok([type_name.into(), applied_by.into()])
    }
}

/// Returns the name in the manual for a type that a reader has requested.
fn type_name(requested: &'static str) -> &'static str {
    match requested.rsplit("::").next().unwrap_or_default() {
        "bool" => "boolean",
        "i64" | "f64" => "number",
        "String" => "text",
        "DurationText" => "duration",
        _ => requested,
    }
}

/// Returns values of a type. At least one of them changes most keys.
fn samples(type_name: &str) -> Vec<&'static str> {
    match type_name {
        "boolean" => vec!["true", "false"],
        "number" | "size" => vec!["7", "1007"],
        "duration" => vec![r#""7s""#],
        "list" => vec![r#"["127.0.0.1:9053"]"#, r#"["10.0.0.0/8"]"#, r#"["south"]"#],
        "map" | "block" => vec![r#"{ name = "7s" }"#],
        _ => vec![r#""127.0.0.7""#, r#""south""#],
    }
}

/// Returns a text that differs if configurations do.
fn state(config: &Config) -> String {
    // `Debug` hides the secrets.
    let management = config.agent.acls.as_ref().map(|acls| &acls.initial_management.0);
    format!("{config:?} {management:?} {}", reloaded_state(config))
}

/// Returns a text for the parts of a configuration that a reload passes on.
fn reloaded_state(config: &Config) -> String {
    let reloadable = &config.agent.reloadable;
    let tokens = reloadable.tokens.each_ref().map(|token| &token.0);
    format!("{reloadable:?} {tokens:?} {:?} {:?} {:?}", config.log.level, config.watches, config.scripts)
}

/// Reads the keys of one source, without the rules that involve several keys.
fn read(text: &str) -> Diagnostics {
    let tree = hcl::parse(&Arc::from("test.hcl"), text).unwrap();
    let Kind::Object(members) = tree.kind else { panic!("{text} is no object") };
    let diagnostics = Diagnostics::default();
    settings::read(&members, &parse_flags(&[]).unwrap(), &diagnostics);
    diagnostics
}

/// Loads a configuration as `lictor validate` does, so that it does not depend on the interfaces of this host.
fn try_load(context: &str, text: &str) -> Result<Config, String> {
    let sources = ["log_json = false", context, text].into_iter().filter(|text| !text.is_empty());
    let mut flags = parse_flags(&sources.map(|text| format!("-hcl={text}")).collect::<Vec<_>>()).unwrap();
    flags.validate = true;
    flags.insecure = !context.contains("insecure");
    let config = load(&flags).map_err(|errors| errors.to_string())?;
    Ok(Config { warnings: Vec::new(), ..config })
}

/// Returns `ports { dns = 53 }` for the key `ports.dns` and the value `53`.
fn hcl_text(key: &str, value: &str) -> String {
    let mut parts = key.rsplit('.');
    match parts.next().filter(|last| !last.is_empty()) {
        Some(last) => parts.fold(format!("{last} = {value}"), |text, part| format!("{part} {{ {text} }}")),
        None => String::new(),
    }
}

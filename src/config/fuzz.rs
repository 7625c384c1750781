//! Fuzz target for HCL, JSON and the configuration that is read from them.

use std::sync::Arc;

use super::{
    Flags,
    input::{expand::Expander, reader::Diagnostics, sources},
    services::definitions::Definitions,
    settings, template,
};
use lictor_catalog::syntax::{Kind, Member, Value, hcl, json};

/// Runs both parsers, and reads the configuration from their results. The JSON parser must agree with serde_json.
pub fn file(input: &[u8]) -> bool {
    let (file, text): (Arc<str>, _) = ("fuzz".into(), &*String::from_utf8_lossy(input));
    let _any_result = lictor_io::plain_text::decode(input);
    let mut is_valid = false;
    for parsed in [hcl::parse(&file, text), hcl::parse_config(&file, text), json::parse(&file, text)] {
        is_valid |= parsed.is_ok();
        match parsed {
            Ok(mut value) => {
                remove_host_keys(&mut value);
                let Kind::Object(members) = value.kind else { continue };
                read_config(members);
            }
            Err(error) => {
                let lines = 1..=text.split('\n').count();
                assert!(
                    lines.contains(&(error.location.line as usize)) && !error.text.is_empty(),
                    "{error:?}"
                );
            }
        }
    }
    let (ours, theirs) = (json::parse(&file, text), serde_json::from_str::<serde_json::Value>(text));
    match (ours, theirs) {
        (Ok(ours), Ok(theirs)) => assert!(same(&ours, &theirs), "{text:?}\n{ours:?}\n{theirs:?}"),
        (Err(error), Ok(_)) => assert!(error.text.starts_with("nested deeper"), "{text:?}\n{error:?}"),
        // As in Go, half of a surrogate pair becomes a replacement character, and a byte order mark is
        // skipped.
        (Ok(_), Err(error)) => {
            assert!(text.contains("\\u") || text.starts_with('\u{feff}'), "{text:?}\n{error}")
        }
        (Err(_), Err(_)) => {}
    }
    is_valid
}

/// Removes the keys whose values are looked up in the files of the host.
fn remove_host_keys(value: &mut Value) {
    match &mut value.kind {
        Kind::List(values) => values.iter_mut().for_each(remove_host_keys),
        Kind::Object(members) => {
            members.retain(|member| !["zones", "user", "group"].contains(&&*member.key.to_lowercase()));
            members.iter_mut().for_each(|member| remove_host_keys(&mut member.value));
        }
        _ => {}
    }
}

fn read_config(members: Vec<Member>) {
    let diagnostics = Diagnostics { ignored_security: vec!["auto_config".into()], ..Diagnostics::default() };
    let mut trees = [members];
    let expander = Expander::new(|| Ok(template::examples()), &Default::default());
    Definitions::take(&mut trees, &expander, &diagnostics);
    let [mut members] = trees;
    sources::unwrap_blocks(&mut members);
    expander.expand_settings(&mut members, &diagnostics);
    settings::read(&members, &Flags::default(), &diagnostics);
    let mut merged = members.clone();
    sources::merge(&mut merged, members);
    settings::read(&merged, &Flags::default(), &diagnostics);
}

fn same(ours: &Value, theirs: &serde_json::Value) -> bool {
    use serde_json::Value as Json;
    match (&ours.kind, theirs) {
        (Kind::Null, Json::Null) => true,
        (Kind::Bool(ours), Json::Bool(theirs)) => ours == theirs,
        (Kind::Text(ours), Json::String(theirs)) => ours == theirs,
        (Kind::Int(ours), Json::Number(theirs)) => theirs.as_f64() == Some(*ours as f64),
        // serde_json may differ in the last bit.
        (Kind::Float(ours), Json::Number(theirs)) => {
            theirs.as_f64().is_some_and(|theirs| (ours - theirs).abs() <= theirs.abs() * 1e-15)
        }
        (Kind::List(ours), Json::Array(theirs)) => {
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(ours, theirs)| same(ours, theirs))
        }
        (Kind::Object(ours), Json::Object(theirs)) => {
            let found =
                |member: &Member| theirs.get(&member.key).is_some_and(|theirs| same(&member.value, theirs));
            ours.len() == theirs.len() && ours.iter().all(found)
        }
        _ => false,
    }
}

#[test]
fn corpus_files_are_valid() {
    let files = std::fs::read_dir("../../tests/corpus/config").unwrap().map(|entry| entry.unwrap().path());
    for path in files {
        let text = std::fs::read_to_string(&path).unwrap();
        let is_json = path.extension().is_some_and(|extension| extension == "json");
        let read = if is_json { json::parse } else { hcl::parse_config };
        read(&"corpus".into(), &text).unwrap_or_else(|error| panic!("{}: {error:?}", path.display()));
    }
}

#[test]
fn too_deep_nesting_is_an_error() {
    for (open, close) in
        [("a = [", "]"), ("a {", "}"), ("a = { b = [", "]}"), ("a a a a a a a a {", "}"), ("a ", "")]
    {
        for text in [open.repeat(100_000), open.repeat(100_000) + &close.repeat(100_000)] {
            assert!(hcl::parse(&"deep".into(), &text).is_err(), "{open}");
        }
    }
    for open in ["[", "{\"a\":", "[{\"a\":"] {
        assert!(json::parse(&"deep".into(), &open.repeat(100_000)).is_err(), "{open}");
    }
}

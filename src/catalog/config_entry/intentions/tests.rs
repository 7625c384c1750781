//! Tests of the validation of intentions, and of decisions with them.

use super::*;
use crate::{Command, msgpack, syntax::decode::from_body};

fn parse(destination: &str, sources: &str) -> Result<ServiceIntentions, String> {
    let body = format!(r#"{{"Sources": [{sources}]}}"#);
    let mut intentions: ServiceIntentions = from_body(body.as_bytes()).map_err(|error| error.to_string())?;
    intentions.normalize(destination).map(|()| intentions)
}

/// Applies the command for a rule such as `web db allow`.
fn put(catalog: &mut Catalog, rule: &str) -> Result<(), String> {
    let [source, destination, action] = rule.split(' ').collect::<Vec<_>>()[..] else { panic!("{rule}") };
    let mut entry = parse(destination, &format!(r#"{{"Name": "{source}", "Action": "{action}"}}"#))?;
    let change = SourceChange::Put(entry.sources.remove(0).into());
    let write = IntentionWrite { datacenter: "north".into(), destination: destination.into(), change };
    let command = msgpack::decode(&msgpack::encode(&Command::Intention(write))?)?;
    catalog.apply(command).0.map(drop).map_err(|refusal| refusal.to_string())
}

#[test]
fn intention_with_the_highest_precedence_decides() {
    let mut catalog = Catalog::default();
    for (rule, expected) in [
        ("mail db deny", (true, None)),
        ("* * deny", (false, Some(5))),
        ("web * allow", (true, Some(6))),
        ("* db deny", (false, Some(8))),
        ("WEB db allow", (false, Some(8))),
        ("web DB allow", (true, Some(9))),
    ] {
        put(&mut catalog, rule).unwrap();
        let list = IntentionList::new(true, catalog.intentions_to("db"));
        let json: IntentionList = serde_json::from_str(&serde_json::to_string(&list).unwrap()).unwrap();
        let stored: IntentionList = msgpack::decode(&msgpack::encode(&list).unwrap()).unwrap();
        assert!(json == list && stored == list, "{rule}");
        let verdict = list.decide("web");
        assert_eq!((verdict.is_allowed, verdict.intention.map(|it| it.precedence)), expected, "{rule}");
    }
    assert!(!IntentionList::new(false, Vec::new()).decide("web").is_allowed);
    assert!(serde_json::from_str::<IntentionList>("{}").is_err());
}

#[test]
fn invalid_sources_are_rejected() {
    let permission = |http: &str| format!(r#"{{"Name":"a","Permissions":[{{"Action":"deny",{http}}}]}}"#);
    let source = |field: &str| format!(r#"{{"Name":"a","Action":"deny",{field}}}"#);
    let table = [
        (r#"{"Action":"allow"}"#.into(), "Sources[0].Name is required"),
        (source(r#""Type":"x""#), "Sources[0].Type must be set to 'consul'"),
        (source(r#""Peer":"x""#), "Peer"),
        (source(r#""Namespace":"x""#), "only \"default\" exists"),
        (source(r#""LegacyID":"x""#), "expected a UUID"),
        (source(r#""LegacyCreateTime":"2030-01-31 12:00:00Z""#), "expected a time"),
        (source(&format!(r#""Name":"{}""#, "a".repeat(257))), "at most 256"),
        (source(&format!(r#""Description":"{}""#, "a".repeat(513))), "maximum length 512"),
        (permission(r#""HTTP":null"#), "Sources[0].Permissions[0].HTTP is required"),
        (permission(r#""JWT":{"Providers":[{"Name":"a"}]}"#), "JWT"),
        (permission(r#""HTTP":{"PathExact":"x"}"#), "HTTP.PathExact doesn't start with '/': \"x\""),
        (permission(r#""HTTP":{"PathExact":"/","PathRegex":"a"}"#), "at most one of PathExact"),
        (permission(r#""HTTP":{"PathRegex":"("}"#), "HTTP.PathRegex is not a valid expression"),
        (permission(r#""HTTP":{"Methods":["get","GET"]}"#), "\"GET\" more than once"),
        (permission(r#""HTTP":{"Header":[{"Name":"a"}]}"#), "HTTP.Header[0] should only contain one of"),
    ];
    for (sources, expected) in table {
        let error = parse("db", &sources).unwrap_err();
        assert!(error.contains(expected), "{sources}: {error}");
    }
    let valid = permission(r#""HTTP":{"PathPrefix":"/","Header":[{"Name":"a","Present":true}]}"#);
    assert!(parse("*", &valid).unwrap_err().contains("wildcarded destinations"));
    let stored = parse("db", &valid).unwrap();
    assert_eq!(msgpack::decode(&msgpack::encode(&stored).unwrap()), Ok(stored));
}

#[test]
fn sources_of_one_destination_are_limited() {
    let sources = |count: usize, description: &str| {
        let source = |at| IntentionSource {
            name: format!("s{at}").into(),
            action: Action::Deny,
            description: description.into(),
            ..IntentionSource::default()
        };
        let mut intentions =
            ServiceIntentions { sources: (0..count).map(source).collect(), ..Default::default() };
        intentions.normalize("db").map(|()| intentions)
    };
    assert!(sources(4000, &"a".repeat(512)).unwrap_err().contains("bytes; at most 2097152"));
    let (mut catalog, full) = (Catalog::default(), EntryBody::Intentions(sources(16_384, "").unwrap()));
    let changes = vec![crate::config_entry::EntryChange::put(ConfigEntry::new("db".into(), full))];
    let write = crate::config_entry::EntryWrite { datacenter: "north".into(), changes };
    catalog.apply(Command::ConfigEntries(write)).0.unwrap();
    assert_eq!(put(&mut catalog, "s7 db allow"), Ok(()));
    assert!(put(&mut catalog, "web db allow").unwrap_err().contains("16385 sources; at most 16384"));
}

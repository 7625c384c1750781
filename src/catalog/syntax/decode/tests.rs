//! Tests of the rules for bodies and for files.

use std::cell::RefCell;

use serde_json::json;

use super::*;
use crate::syntax::{Diagnostic, DurationText, hcl};

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    #[default]
    Deny,
    Allow,
}

keys! {
    #[derive(Debug)]
    struct Sample {
        port: Option<i64>,
        tags: Option<Vec<String>>,
        meta: Pairs<String> = "Meta*",
        addresses: Pairs<String> = "TaggedAddresses|tagged_addresses",
        durations: Vec<DurationText>,
        routes: Vec<Route> = "Routes*",
        config: Settings,
        _unsupported: Unsupported = "Proxy|Connect",
        _enterprise: Ignored = "$enterprise",
    }

    #[derive(Debug, PartialEq)]
    struct Route { action: Action, rest: Target = ".." }

    #[derive(Debug, PartialEq)]
    struct Target { service_id: String = "ServiceID", local_port: u16, use_tls: bool = "UseTLS" }
}

fn body(text: &str) -> Sample {
    from_body(text.as_bytes()).unwrap()
}

fn fault(text: &str) -> String {
    from_body::<Sample>(text.as_bytes()).unwrap_err().to_string()
}

/// Decodes HCL. Also returns the errors.
fn file(text: &str, is_weak: bool) -> (Option<Sample>, Vec<String>) {
    let (tree, errors) = (hcl::parse(&"a.hcl".into(), text).unwrap(), RefCell::default());
    let sample = Decoder { source: Source::File(&errors), is_weak }.decode("", &tree).ok();
    (sample, errors.into_inner().iter().map(Diagnostic::to_string).collect())
}

#[test]
fn case_of_keys_is_ignored_and_the_last_value_counts() {
    let sample = body(r#"{"port":1,"PORT":3,"Port":null,"tagged_addresses":{"a":"b"}} tail"#);
    assert_eq!(sample.port, Some(3));
    assert_eq!(sample.addresses.0, [("a".into(), "b".into())]);
    assert_eq!(fault(r#"{"Port":"1","Port":2}"#), fault(r#"{"Port":"1"}"#));
}

#[test]
fn null_means_that_the_key_is_missing() {
    let sample = body(r#"{"Tags":null,"Meta":{"a":null},"Routes":[null]}"#);
    assert_eq!(sample.tags, None);
    assert_eq!(sample.meta.0, [("a".into(), String::new())]);
    assert_eq!(sample.routes, [Route::default()]);
    assert!(Object::parse(b"null").unwrap().is_empty());
}

#[test]
fn errors_name_the_key_and_the_expected_type() {
    let table = [
        (" \n", "EOF"),
        (r#"{"a":"#, "unexpected EOF"),
        ("[]", "json: cannot unmarshal array into field the body of type struct"),
        (r#"{"Port":"80"}"#, "json: cannot unmarshal string into field Port of type int"),
        (r#"{"Port":80.5}"#, "json: cannot unmarshal number into field Port of type int"),
        (r#"{"Tags":""}"#, "json: cannot unmarshal string into field Tags of type []"),
        (r#"{"Durations":["5"]}"#, "time: missing unit in duration \"5\""),
        (r#"{"Prot":80,"P":1}"#, "json: unknown field \"Prot\""),
        (r#"{"Routes":[{"local_port":1}]}"#, "json: unknown field \"local_port\""),
        (
            r#"{"Routes":[{"localport":-1}]}"#,
            "json: cannot unmarshal number -1 into field LocalPort of type uint16",
        ),
    ];
    for (text, error) in table {
        assert_eq!(fault(text), error);
    }
}

#[test]
fn durations_are_strings_or_nanoseconds() {
    let durations = body(r#"{"Durations":["60s",1500000000,1e9,""]}"#).durations;
    assert_eq!(durations.iter().map(|it| &it.text).collect::<Vec<_>>(), ["1m0s", "1.5s", "1s", "0s"]);
}

#[test]
fn unsupported_keys_are_rejected_only_if_they_have_a_value() {
    let both = r#"{"Proxy":{"Mode":"","Expose":{}},"Connect":{"Native":true}}"#;
    assert_eq!(fault(both), "json: field \"Connect\" is not supported by this agent");
    assert_eq!(fault(r#"{"Namespace":"default","Partition":"team"}"#), "json: unknown field \"Partition\"");
}

#[test]
fn too_deep_nesting_is_an_error() {
    assert!(Object::parse("[".repeat(100_000).as_bytes()).is_err());
}

#[test]
fn repeated_blocks_of_a_file_become_lists() {
    let text = r#"routes { service_id = "a", action = "allow" }, routes = [{ use_tls = true }]
        tags = ["x"], tags = ["y"], meta { a = "1" }, meta { b = "2" }, config { c { d = 1 }, c { d = 2 } }"#;
    let (Some(sample), errors) = file(text, false) else { panic!("the file is rejected") };
    assert_eq!(errors, [""; 0]);
    assert_eq!(
        sample.routes,
        body(r#"{"Routes":[{"ServiceID":"a","Action":"allow"},{"UseTLS":true}]}"#).routes
    );
    assert_eq!((sample.tags, sample.meta.0.len()), (Some(vec!["y".into()]), 2));
    assert_eq!(sample.config.0, json!({"c": [{"d": 1}, {"d": 2}]}));
}

#[test]
fn block_of_a_file_may_be_a_list_of_one_object() {
    let (Some(sample), errors) =
        file(r#"config = [{ a = 1, a = 2 }], meta = [{ a = "1" }, { b = "2" }]"#, false)
    else {
        panic!("the file is rejected")
    };
    assert_eq!((sample.config.0, sample.meta.0.len(), errors), (json!({"a": 2}), 2, vec![]));
    assert_eq!(file("config = [{}, {}]", false).1.len(), 1);
}

#[test]
fn errors_of_a_file_have_positions_and_paths() {
    let (_, errors) = file("port = \"1\"\nroutes { acton = 1, local_port = 70000 }", false);
    let expected = [
        "a.hcl:1:8: 'port' expected type 'int', got unconvertible type 'string', value: '1'",
        "a.hcl:2:18: invalid config key routes.acton; did you mean action?",
        "a.hcl:2:34: routes.local_port cannot be 70000; expected at most 65535",
    ];
    assert_eq!(errors, expected);
    let (_, errors) = file("routes = [{}, { action = \"x\" }]", false);
    assert_eq!(errors, ["a.hcl:1:26: routes[1].action: unknown variant `x`, expected `deny` or `allow`"]);
}

#[test]
fn weak_decoding_accepts_both_spellings_and_numbers_as_text() {
    let expected = body(r#"{"Routes":[{"ServiceID":"7","LocalPort":80,"UseTLS":true}]}"#).routes;
    let (sample, errors) = file(r#"Routes { ServiceID = 7, LocalPort = "80", use_tls = "true" }"#, true);
    assert_eq!((&sample.unwrap().routes, errors), (&expected, vec![]));
    let tree = object::parse(br#"{"routes":[{"service_id":7,"local_port":"80","UseTLS":"true"}]}"#).unwrap();
    let sample: Sample = Decoder { is_weak: true, ..Decoder::BODY }.decode("entry", &tree).unwrap();
    assert_eq!(sample.routes, expected);
}

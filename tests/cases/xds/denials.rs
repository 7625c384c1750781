//! Sends generated spellings of denied requests through a real Envoy.

use std::fs;

use fastrand::Rng;
use serde_json::{Value, json};

use super::Case;
use crate::support::{ENVOY, require};

const SEED: u64 = 40;
const RULES: usize = 120;
const SPELLINGS: usize = 6;

/// Parts of expressions for paths, each with a text that it matches. No text makes a path ambiguous.
#[rustfmt::skip]
const PATH_PARTS: &[(&str, &str)] = &[
    ("/users", "/users"), (":delete", ":delete"), ("%3Aa", ":a"), ("(?i:%3a)", ":"), ("café", "café"), ("%C3%A9", "é"),
    ("(?i:É)", "é"), ("😀", "😀"), (" a", " a"), (r"\.json", ".json"), ("~_-", "~_-"), (r"\$\(\+\)", "$(+)"), ("%25", "%"),
    (".", "€"), (".{2}", "@é"), (".*", "a&b=\"c\""), ("[^/]", "|"), ("[!-,]+", "!*,"), (r"\W", "^"), (r"\d{2}", "42"),
    (r"\p{Greek}", "λ"), ("[à-ü]", "ö"), ("(?:@|::)", "::"), (r"\s", "\t"), (r".\badmin\b.", ":admin@"), (r"\[.\]", "[{]"),
];
/// Expressions for the value of a header, each with a value that it matches.
#[rustfmt::skip]
const VALUES: &[(&str, &str)] = &[
    ("admin", "admin"), ("^root$", "root"), (r"\Aops\z", "ops"), ("(^a|^b)+c$", "bc"), ("(?i)^Dev", "DEV"), ("(?m)^x.*$", "x y"),
    (".*(^|-)su($|-).*", "su"), (r"\bid\d+\b", "id7"), ("^$|^é$", "é"), ("^a, b$", "a, b"), (r"^\$$", "$"),
];

struct Request {
    rule: usize,
    path: String,
    /// The values of the header `x-role`.
    values: Vec<String>,
    is_denied: bool,
}

/// Returns a spelling of a path. Characters that cannot be sent are always encoded.
fn spell(rng: &mut Rng, path: &str) -> String {
    let spell = |byte: u8| match rng.usize(..4) {
        _ if byte == b'/' => "/".to_string(),
        0 | 1 if byte.is_ascii_graphic() && byte != b'%' => char::from(byte).into(),
        0 | 2 => format!("%{byte:02x}"),
        _ => format!("%{byte:02X}"),
    };
    path.bytes().map(spell).collect()
}

/// Returns a condition for a path, spellings of a path that meets it, and one that does not.
fn path_rule(rng: &mut Rng, rule: usize) -> (Value, Vec<Request>) {
    let parts = (0..rng.usize(1..4)).map(|_| PATH_PARTS[rng.usize(..PATH_PARTS.len())]);
    let (pattern, text): (String, String) = parts.unzip();
    let path = format!("/a{text}z");
    let condition = match rng.usize(..5) {
        0 => json!({ "PathExact": spell(rng, &path) }),
        1 => json!({ "PathPrefix": spell(rng, &path) }),
        2 => json!({ "PathRegex": format!("^/b$|^/a{pattern}z$") }),
        _ => json!({ "PathRegex": format!("/a{pattern}z") }),
    };
    let request = |at| {
        let detour = ["", "", "/.", "/x/.."][rng.usize(..4)];
        let path = if at == 0 {
            spell(rng, &format!("/a{text}y"))
        } else {
            format!("{detour}{}", spell(rng, &path))
        };
        Request { rule, path: path + ["", "?a=b"][at % 2], values: Vec::new(), is_denied: at > 0 }
    };
    (condition, (0..=SPELLINGS).map(request).collect())
}

/// Returns a condition for a header, requests that have a denied value among others, and one that has only the others.
fn header_rule(rng: &mut Rng, rule: usize) -> (Value, Vec<Request>) {
    let [(first, value), (second, _)] = [(); 2].map(|()| VALUES[rng.usize(..VALUES.len())]);
    let mut header = match rng.usize(..7) {
        0 => json!({ "Exact": value }),
        1 => json!({ "Prefix": value }),
        2 => json!({ "Suffix": value }),
        3 => json!({ "Prefix": "guest", "Invert": true }),
        4 => json!({ "Regex": first }),
        _ => json!({ "Regex": format!("(?:{second})|(?:{first})") }),
    };
    header["Name"] = json!("X-Role");
    let request = |at| {
        let mut values = vec!["guest".to_string(); if at == 0 { 1 } else { rng.usize(..3) }];
        values.extend((at > 0).then(|| value.into()));
        rng.shuffle(&mut values);
        let values = if rng.bool() { values } else { vec![values.join([",", " ,\t"][at % 2])] };
        Request { rule, path: "/".into(), values, is_denied: at > 0 }
    };
    let requests = (0..=SPELLINGS).map(request).collect();
    (json!({ "Header": [header] }), requests)
}

#[test]
fn generated_denials_hold_for_generated_spellings() {
    require!(ENVOY, "curl", "jq", "openssl");
    let (mut rng, mut permissions, mut requests) = (Rng::with_seed(SEED), Vec::new(), Vec::new());
    for rule in 0..RULES {
        let (mut http, some) =
            if rule % 3 == 0 { header_rule(&mut rng, rule) } else { path_rule(&mut rng, rule) };
        // A header selects the rule for a request, so that one intention has all rules.
        let selector = json!({ "Name": "x-rule", "Exact": rule.to_string() });
        http["Header"] = [selector].into_iter().chain(http["Header"].get(0).cloned()).collect();
        permissions.push(json!({ "Action": "deny", "HTTP": http }));
        requests.extend(some);
    }
    let mut case = Case::start("");
    case.agent.put_ok("/v1/config", r#"{"Kind": "service-defaults", "Name": "api", "Protocol": "http"}"#);
    let intention = json!({ "Permissions": permissions });
    case.agent.put_ok("/v1/connect/intentions/exact?source=web&destination=api", &intention.to_string());
    for line in ["service api", "envoy -sidecar-for api", "$ cp $(leaf web) web.pem", "$ warnings =>"] {
        assert_eq!(case.step(line), Ok(()), "{line}");
    }
    let options = |Request { rule, path, values, .. }: &Request| {
        let headers: String =
            values.iter().map(|value| format!("header {}\n", json!(format!("x-role: {value}")))).collect();
        let (url, target) = (format!("https://{}:21000", case.agent.address), json!(path));
        let common = "insecure\ncert web.pem\noutput body\nwrite-out \"%{http_code} \"";
        format!("{common}\nurl {url}\nrequest-target {target}\nheader \"x-rule: {rule}\"\n{headers}")
    };
    fs::write(case.folder.join("requests"), requests.iter().map(options).collect::<Vec<_>>().join("next\n"))
        .unwrap();
    let (_, output) = case.shell("curl -s --config requests");
    let statuses: Vec<&str> = output.split_whitespace().collect();
    assert_eq!(statuses.len(), requests.len(), "{output}");
    let wrong = requests
        .iter()
        .zip(statuses)
        .filter(|(it, status)| *status != if it.is_denied { "403" } else { "200" });
    let wrong = wrong.map(|(it, status)| {
        format!("{status} for {} {:?} with {}", it.path, it.values, permissions[it.rule])
    });
    let wrong: Vec<String> = wrong.collect();
    assert!(wrong.is_empty(), "seed {SEED}, {} of {}:\n{}", wrong.len(), requests.len(), wrong.join("\n"));
    case.envoys[0].assert_accepted_all();
}

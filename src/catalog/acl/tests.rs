//! Tests of rules and decisions. A naive evaluator is the reference for random rules.

use std::{sync::Arc, time::Instant};

use fastrand::Rng;

use super::*;

/// Policies of a token, and what it may do: `+` before what is allowed and `-` before what is denied.
struct Case {
    title: &'static str,
    policies: &'static [&'static str],
    rights: &'static [&'static str],
}

const fn case(
    title: &'static str,
    policies: &'static [&'static str],
    rights: &'static [&'static str],
) -> Case {
    Case { title, policies, rights }
}

const TREE: &[&str] = &[r#"key_prefix "a/" { policy = "write" } key "a/x" { policy = "deny" }
                           key_prefix "a/y/" { policy = "read" }"#];

#[rustfmt::skip]
const CASES: &[Case] = &[
    case("a write rule permits reading the service and its intentions", &[r#"service "web" { policy = "write" }"#],
        &["+service:read web", "+service:write web", "-service:read webx", "+intention:read web", "-intention:write web"]),
    case("a prefix also matches itself", &[r#"service_prefix "web" { policy = "read" }"#],
        &["+service:read web", "+service:read webx", "-service:read we", "-service:write web"]),
    case("an exact rule comes first, then the longest prefix",
        &[r#"service_prefix "" { policy = "read" } service_prefix "we" { policy = "deny" } service "web" { policy = "write" }"#],
        &["+service:read a", "-service:read wex", "-service:read web2", "+service:write web"]),
    case("keys are matched by segment", TREE,
        &["-key:write a", "+key:write a/", "+key:write a/b", "-key:write a/x", "+key:write a/xx", "-key:write a/y/z"]),
    case("a tree may be written only if all rules below permit it", TREE,
        &["-key:write-prefix a/", "+key:write-prefix a/b", "-key:write-prefix a/y/", "-key:write-prefix"]),
    case("an exact rule does not permit writing a tree", &[r#"key "kv/" { policy = "write" }"#],
        &["+key:write kv/", "-key:write-prefix kv/"]),
    case("list includes read", &[r#"key_prefix "k" { policy = "list" }"#],
        &["+key:read k1", "+key:list k1", "-key:write k1"]),
    case("read does not include list", &[r#"key_prefix "k" { policy = "read" }"#], &["+key:read k1", "-key:list k1"]),
    case("intentions have their own level", &[r#"service "a" { policy = "write" intentions = "write" }
        service "b" { policy = "write" intentions = "deny" }"#],
        &["+intention:read a", "+intention:write a", "-intention:read b", "-intention:write b",
          "+intention:read *", "-intention:write *"]),
    case("all intentions may be written if no rule forbids one",
        &[r#"service_prefix "" { policy = "read" intentions = "write" } service "a" { policy = "read" intentions = "write" }"#],
        &["+intention:write *"]),
    case("mesh and peering follow the operator", &[r#"operator = "write""#],
        &["+mesh:read", "+mesh:write", "+peering:read", "+peering:write", "-acl:read", "-keyring:read"]),
    case("own rules of mesh and peering come first", &[r#"operator = "write" mesh = "read" peering = "deny""#],
        &["+mesh:read", "-mesh:write", "-peering:read", "-peering:write"]),
    case("names are compared by case", &[r#"service "Web" { policy = "write" } node "N" { policy = "write" }"#],
        &["+service:read Web", "+service:write Web", "-service:write web", "+node:write N", "-node:write n"]),
    case("another spelling does not evade a rule",
        &[r#"service_prefix "" { policy = "write" } service "pay" { policy = "deny" } service "Db" { policy = "deny" }"#],
        &["-service:write PAY", "-service:write pay", "-service:write DB", "-service:write db", "+service:write WEB"]),
    case("an empty name is a name", &[r#"service "" { policy = "write" }"#], &["-service:write a"]),
    case("there are no wildcards", &[r#"service "*" { policy = "write" }"#], &["-service:write a"]),
    case("no rules permit nothing", &[""], &["-service:read a", "-key:read a", "-acl:read", "-operator:read"]),
    case("rules may be JSON",
        &[r#"{"service":{"a":{"policy":"write"}},"key_prefix":{"":{"policy":"read"}},"acl":"read"}"#],
        &["+service:write a", "+key:read x", "+acl:read", "-acl:write"]),
    case("JSON may have lists of blocks", &[r#"{"service":[{"a":[{"policy":"write"}]},{"b":{"policy":"read"}}]}"#],
        &["+service:write a", "+service:read b", "-service:write b"]),
    case("repeated keys in JSON are merged",
        &[r#"{"service":{"a":{"policy":"deny"},"a":{"policy":"write"}},"service":{"b":{"policy":"read"}}}"#],
        &["-service:read a", "+service:read b"]),
    case("comments are ignored", &["# a\n// b\n/* c */ service \"a\" { policy = \"read\" } service \"b\" { policy = \"read\" }"],
        &["+service:read a", "+service:read b"]),
    case("repeated names are merged", &[r#"service "a" { policy = "read" } service "a" { policy = "write" }
        service "b" { policy = "write" } service "b" { policy = "deny" }"#],
        &["+service:write a", "-service:read b"]),
    case("the last of repeated resources counts", &["acl = \"write\"\nacl = \"read\""], &["+acl:read", "-acl:write"]),
    case("resources of several policies are merged", &[r#"acl = "write""#, r#"acl = "read""#], &["+acl:write"]),
    case("deny comes before write, list and read",
        &[r#"key "a" { policy = "read" } key "b" { policy = "write" } key "c" { policy = "list" }"#,
          r#"key "a" { policy = "write" } key "b" { policy = "deny" } key "c" { policy = "read" }"#],
        &["+key:read a", "+key:list a", "+key:write a", "-key:read b", "-key:list b", "-key:write b",
          "+key:read c", "+key:list c", "-key:write c"]),
    case("precedence applies to the rules of all policies",
        &[r#"service "web" { policy = "write" }"#, r#"service_prefix "" { policy = "deny" }"#],
        &["+service:write web", "-service:read a"]),
    case("levels in capital letters are equal", &[r#"SERVICE "x" { Policy = "DENY" }"#, r#"service "x" { policy = "write" }"#],
        &["-service:read x"]),
    case("resources of other editions are ignored",
        &[r#"namespace "a" { policy = "write" } identity_prefix "" { policy = "read" } partition "b" { acl = "read" } acl = "read""#],
        &["+acl:read"]),
];

fn authorizer(policies: &[&str], default_policy: DefaultPolicy) -> Authorizer {
    let policies = policies.iter().enumerate().map(|(at, text)| NamedRules {
        policy: format!("p{at}").into(),
        rules: Arc::new(Rules::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))),
    });
    Authorizer::new(&policies.collect::<Vec<_>>(), default_policy)
}

/// Checks rights such as `+service:read web`.
fn check(title: &str, authorizer: &Authorizer, rights: &[&str]) {
    for line in rights {
        let (expected, right) = line.split_at(1);
        let (words, name) = right.split_once(' ').unwrap_or((right, ""));
        let (resource, operation) = words.split_once(':').unwrap();
        let right = Right::parse(resource, operation, name).unwrap();
        let decision = authorizer.may(&right);
        assert_eq!(decision.allowed, expected == "+", "{title}: {line}, decided by {:?}", decision.rule);
    }
}

#[test]
fn rules_determine_the_rights() {
    for Case { title, policies, rights } in CASES {
        check(title, &authorizer(policies, DefaultPolicy::Deny), rights);
        let reversed: Vec<&str> = policies.iter().rev().copied().collect();
        check(title, &authorizer(&reversed, DefaultPolicy::Deny), rights);
    }
}

#[test]
fn default_policy_allow_never_permits_acl_rights() {
    let denied = authorizer(&[r#"key_prefix "a" { policy = "deny" }"#], DefaultPolicy::Allow);
    let rights = ["-key:write a1", "+key:write b", "-key:write-prefix", "+key:write-prefix b"];
    check("default policy allow", &denied, &rights);
    check("default policy allow", &denied, &["+operator:write", "+mesh:write", "-acl:read", "-acl:write"]);
    check(
        "default policy allow",
        &denied,
        &["+intention:read *", "+intention:write *", "+service:write Web"],
    );
}

#[test]
fn builtin_policies_and_identities_have_their_rules() {
    let [management, read_only] = Builtin::ALL.map(Builtin::rules);
    assert!(
        management
            .starts_with("\nacl = \"write\"\nagent_prefix \"\" {\n\tpolicy = \"write\"\n}\nevent_prefix")
    );
    assert!(management.ends_with("}\nsession_prefix \"\" {\n\tpolicy = \"write\"\n}"));
    let all = ["+acl:write", "+keyring:write", "+key:write-prefix", "+intention:write *", "+service:write A"];
    check("global-management", &authorizer(&[&management], DefaultPolicy::Deny), &all);
    let denied = [&*management, r#"service "web" { policy = "deny" }"#];
    let rights = ["-service:read web", "+service:write a"];
    check("global-management is no exception", &authorizer(&denied, DefaultPolicy::Deny), &rights);
    let rights =
        ["+key:read a", "-key:write a", "+acl:read", "+operator:read", "+node:read n", "+intention:read a"];
    check("read only", &authorizer(&[&read_only], DefaultPolicy::Deny), &rights);
    let rights = [
        "+service:write web",
        "+service:write web-sidecar-proxy",
        "+service:read db",
        "+node:read n",
        "-key:read a",
        "-node:write n",
        "-service:write db",
    ];
    check("service identity", &authorizer(&[&service_identity_rules("web")], DefaultPolicy::Deny), &rights);
    let rights = ["+node:write n", "+service:read a", "-node:read m", "-session:write n", "-agent:read n"];
    check("node identity", &authorizer(&[&node_identity_rules("n")], DefaultPolicy::Deny), &rights);
    assert!(
        is_identity_name("a-b_1")
            && !is_identity_name("Web")
            && !is_identity_name("")
            && !is_identity_name("a.b")
    );
}

#[test]
fn decision_names_the_rule_and_its_policy() {
    let policies = [r#"service_prefix "" { policy = "read" }"#, r#"service_prefix "" { policy = "deny" }"#];
    let authorizer = authorizer(&policies, DefaultPolicy::Deny);
    let rule = |resource, name| {
        let decision = authorizer.may(&Right::new(resource, Operation::Read, name));
        decision.rule.map(|(rule, policy)| format!("{policy}: {rule}"))
    };
    assert_eq!(rule(Resource::Service, "web").unwrap(), r#"p1: service_prefix "" { policy = "deny" }"#);
    assert_eq!(rule(Resource::Node, "oak"), None);
}

#[test]
fn invalid_rules_are_rejected() {
    let errors = [
        (
            r#"service "a" { policy = "read""#,
            "Failed to parse ACL rules: At 1:31: object expected closing RBRACE got: EOF",
        ),
        (
            "acl = \"read\"\nservices \"a\" { policy = \"read\" }",
            "Failed to parse ACL rules: At 2:1: unknown resource \"services\"",
        ),
        (
            r#"service "a" { policy = "read" polcy = "x" }"#,
            "Failed to parse ACL rules: At 1:39: unknown key \"polcy\" in the rule service \"a\"",
        ),
        (
            r#"service { policy = "read" }"#,
            "Failed to parse ACL rules: At 1:20: expected service \"NAME\" { policy = \"LEVEL\" }, found a string",
        ),
        (
            r#"key "a" { intentions = "read" }"#,
            "Failed to parse ACL rules: At 1:24: unknown key \"intentions\"",
        ),
        (r#"service "a" { }"#, "Failed to parse ACL rules: At 1:1: the rule service \"a\" has no policy"),
        (r#"{"acl": "read""#, "Failed to parse ACL rules: At 1:"),
        (
            r#"service "a" { policy = "bad" }"#,
            "Invalid service policy: \"bad\" of \"a\" at 1:24; expected read, write or deny",
        ),
        (r#"service "a" { policy = "list" }"#, "Invalid service policy: \"list\""),
        (r#"service "a" { policy = "read" intentions = "x" }"#, "Invalid service intentions policy: \"x\""),
        (
            r#"key_prefix "a" { policy = "x" }"#,
            "Invalid key_prefix policy: \"x\" of \"a\" at 1:27; expected read, list, write or deny",
        ),
        (r#"acl = "list""#, "Invalid acl policy: \"list\""),
        (r#"keyring = "x""#, "Invalid keyring policy: \"x\""),
        ("acl = 1", "Failed to parse ACL rules: At 1:7: expected acl = \"LEVEL\", found a int"),
    ];
    for (text, expected) in errors {
        let error = Rules::parse(text).expect_err(text).to_string();
        assert!(error.starts_with(expected), "{text}\n{error}\n{expected}");
    }
}

#[test]
fn rights_are_parsed_and_formatted_like_in_consul() {
    let error = |resource, operation| Right::parse(resource, operation, "").unwrap_err().to_string();
    assert_eq!(error("foo", "read"), "Invalid ACL resource requested: \"foo\"");
    assert_eq!(error("service", "list"), "Invalid access level for service resource: list");
    let text = |resource, operation, name| Right::parse(resource, operation, name).unwrap().to_string();
    assert_eq!(text("service", "write", "web"), "'service:write' on \"web\"");
    assert_eq!(text("key", "write-prefix", "kv/"), "'key:write' on \"kv/\"");
    assert_eq!(text("key", "list", ""), "'key:list'");
    assert_eq!(text("acl", "read", ""), "'acl:read'");
}

/// Decides like [`Authorizer::may`], but searches all rules each time.
fn naive_may(rules: &[Rule], default_policy: DefaultPolicy, right: &Right<'_>) -> bool {
    let as_written = naive_decide(rules, default_policy, right, |name| name.to_vec());
    as_written
        && (!right.resource.ignores_case()
            || naive_decide(rules, default_policy, right, <[u8]>::to_ascii_lowercase))
}

fn naive_decide(
    rules: &[Rule],
    default: DefaultPolicy,
    right: &Right<'_>,
    spell: fn(&[u8]) -> Vec<u8>,
) -> bool {
    let mut resource = right.resource;
    let has_rules = |resource| rules.iter().any(|rule| rule.resource == resource);
    if matches!(resource, Resource::Mesh | Resource::Peering) && !has_rules(resource) {
        resource = Resource::Operator;
    }
    let default = default == DefaultPolicy::Allow && resource != Resource::Acl;
    let source = if resource == Resource::Intention { Resource::Service } else { resource };
    let rules: Vec<(&Rule, Vec<u8>)> = rules
        .iter()
        .filter(|rule| rule.resource == source)
        .map(|rule| (rule, spell(rule.name.as_bytes())))
        .collect();
    let name = if resource.has_names() { spell(right.name) } else { vec![] };
    let level = |matches: Match, name: &[u8]| {
        let same = || {
            rules.iter().filter(|(rule, own)| rule.matches == matches && own == name).map(|(rule, _)| rule)
        };
        let level = same().map(|rule| rule.level).max()?;
        if resource != Resource::Intention {
            return Some(level);
        }
        let derived = if level == Level::Deny { Level::Deny } else { Level::Read };
        Some(same().filter_map(|rule| rule.intentions).max().unwrap_or(derived))
    };
    let longest_prefix =
        |name: &[u8]| (0..=name.len()).rev().find_map(|end| level(Match::Prefix, &name[..end]));
    let mut all_levels = rules.iter().map(|(rule, own)| (own, level(rule.matches, own).unwrap()));
    let is_any = resource == Resource::Intention && right.name == b"*";
    if right.operation == Operation::WritePrefix || is_any && right.operation == Operation::Write {
        let prefix = if is_any { vec![] } else { name };
        return longest_prefix(&prefix).map_or(default, |level| level == Level::Write)
            && all_levels.all(|(own, level)| !own.starts_with(&prefix) || level == Level::Write);
    }
    if is_any {
        return all_levels.any(|(_, level)| level != Level::Deny)
            || level(Match::Prefix, b"").is_none() && default;
    }
    match level(Match::Exact, &name).or_else(|| longest_prefix(&name)) {
        None => default,
        Some(Level::Deny) => false,
        Some(Level::Read) => right.operation == Operation::Read,
        Some(Level::List) => matches!(right.operation, Operation::Read | Operation::List),
        Some(Level::Write) => true,
    }
}

fn random_name(rng: &mut Rng) -> String {
    (0..rng.usize(..5)).map(|_| rng.choice(['a', 'a', 'b', 'A', '/']).unwrap()).collect()
}

fn random_rules(rng: &mut Rng) -> String {
    let named = ["agent", "event", "key", "node", "query", "service", "session"];
    let rule = |rng: &mut Rng| {
        let level = rng.choice(["read", "write", "write", "deny"]).unwrap();
        if rng.u8(..10) == 0 {
            let resource = rng.choice(["acl", "keyring", "operator", "mesh", "peering"]).unwrap();
            return format!("{resource} = \"{level}\"\n");
        }
        let (resource, suffix) = (rng.choice(named).unwrap(), rng.choice(["", "_prefix"]).unwrap());
        let level = if resource == "key" && rng.bool() { "list" } else { level };
        let intentions = match resource == "service" && rng.bool() {
            true => format!(" intentions = \"{}\"", rng.choice(["read", "write", "deny"]).unwrap()),
            false => String::new(),
        };
        format!("{resource}{suffix} \"{}\" {{ policy = \"{level}\"{intentions} }}\n", random_name(rng))
    };
    (0..rng.usize(..30)).map(|_| rule(rng)).collect()
}

#[test]
fn damaged_rules_cause_no_panic() {
    let mut rng = Rng::with_seed(7);
    for _ in 0..3000 {
        let mut text: Vec<char> = random_rules(&mut rng).chars().collect();
        for _ in 0..rng.usize(1..4) {
            let at = rng.usize(..=text.len());
            let inserted = rng.choice(['{', '}', '"', '=', '[', '\n', '<', 'é']);
            text.splice(at..(at + rng.usize(..3)).min(text.len()), inserted);
        }
        let text: String = text.into_iter().collect();
        if let Err(error) = Rules::parse(&text) {
            assert!(error.to_string().contains("nvalid") || error.to_string().contains(" At "), "{error}");
        }
    }
}

/// The variable `LICTOR_ACL_SEED` repeats a run.
#[test]
fn compiled_rules_decide_like_a_naive_evaluator() {
    let seed = std::env::var("LICTOR_ACL_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(|| fastrand::u64(..));
    println!("LICTOR_ACL_SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    for _ in 0..1000 {
        let texts: Vec<String> = (0..rng.usize(1..4)).map(|_| random_rules(&mut rng)).collect();
        let texts: Vec<&str> = texts.iter().map(|text| &**text).collect();
        let default_policy = if rng.bool() { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
        let authorizer = authorizer(&texts, default_policy);
        let rules: Vec<Rule> = texts.iter().flat_map(|text| Rules::parse(text).unwrap().0).collect();
        for _ in 0..50 {
            let resource = rng.choice(Resource::ALL).unwrap();
            let mut operations = vec![Operation::Read, Operation::Write];
            if resource == Resource::Key {
                operations.extend([Operation::List, Operation::WritePrefix]);
            }
            let operation = rng.choice(operations).unwrap();
            let name = if rng.u8(..10) == 0 { "*".into() } else { random_name(&mut rng) };
            let right = Right::new(resource, operation, &name);
            let (decision, expected) = (authorizer.may(&right), naive_may(&rules, default_policy, &right));
            assert_eq!(
                decision.allowed,
                expected,
                "{right} {default_policy:?} {:?}\n{}",
                decision.rule,
                texts.concat()
            );
            if matches!(operation, Operation::Read | Operation::Write)
                && authorizer.may_all(resource, operation)
            {
                assert!(decision.allowed, "may_all permits {right} {default_policy:?}\n{}", texts.concat());
            }
        }
    }
}

#[test]
fn equal_read_rules_permit_the_same_reads() {
    let read_rules = |text: &str| {
        let authorizer = authorizer(&[text], DefaultPolicy::Deny);
        authorizer.read_rules(Resource::Service).len()
    };
    assert_eq!(read_rules(r#"service_prefix "" { policy = "read" } service "web" { policy = "write" }"#), 2);
    let mut rng = Rng::with_seed(3);
    for _ in 0..1000 {
        let text = random_rules(&mut rng);
        let original = authorizer(&[&text], DefaultPolicy::Deny);
        for resource in [Resource::Node, Resource::Service] {
            let name = if resource == Resource::Node { "node" } else { "service" };
            let rule = |(own, matches, is_allowed): (&str, Match, bool)| {
                let suffix = if matches == Match::Prefix { "_prefix" } else { "" };
                let level = if is_allowed { "read" } else { "deny" };
                format!("{name}{suffix} \"{own}\" {{ policy = \"{level}\" }}\n")
            };
            // The first one is the default policy.
            let rules: String = original.read_rules(resource).into_iter().skip(1).map(rule).collect();
            let copy = authorizer(&[&rules], DefaultPolicy::Deny);
            for _ in 0..20 {
                let name = random_name(&mut rng);
                let [original, copy] = [&original, &copy]
                    .map(|authorizer| authorizer.may(&Right::new(resource, Operation::Read, &name)).allowed);
                assert_eq!(original, copy, "{resource:?} {name:?}\n{text}\n{rules}");
            }
        }
    }
}

/// Prints how long a decision takes. Run it with `--release --ignored --nocapture`.
#[test]
#[ignore = "it measures and checks nothing"]
#[allow(clippy::disallowed_methods, reason = "it measures time")]
fn time_of_a_decision() {
    let rule = |at: usize| format!("service_prefix \"team{at}-\" {{ policy = \"write\" }}\n");
    for count in [1, 20, 1000] {
        let rules: String = (0..count).map(rule).collect();
        let authorizer = authorizer(&[&rules, &service_identity_rules("web")], DefaultPolicy::Deny);
        let names: Vec<String> = (0..1000).map(|at| format!("team{at}-service")).collect();
        let start = Instant::now();
        let rights =
            (0..1000).flat_map(|_| &names).map(|name| Right::new(Resource::Service, Operation::Read, name));
        let allowed = rights.filter(|right| authorizer.may(std::hint::black_box(right)).allowed).count();
        println!("{count} rules: {} ns, {allowed} allowed", start.elapsed().as_nanos() / 1_000_000);
    }
}

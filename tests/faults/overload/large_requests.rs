//! Tests that a single large request is either rejected or cheap, with access control.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use crate::support::{Agent, fresh_address, spawn, wait_for};

const ACLS: &str = r#"acl { enabled = true default_policy = "deny"
    tokens { initial_management = "root-secret" agent = "root-secret" } }"#;

fn server() -> Agent {
    let agent = Agent::start(&["-dev", "-hcl", ACLS]);
    wait_for(
        "access control",
        || (send(&agent, "PUT", "/v1/kv/ready", "").0 == 200).then_some(()),
        || agent.log(),
    );
    agent
}

/// Sends a request with all rights.
fn send(agent: &Agent, method: &str, path: &str, body: impl ToString) -> (u16, String) {
    let separator = if path.contains('?') { '&' } else { '?' };
    agent.request(method, &format!("{path}{separator}token=root-secret"), &body.to_string())
}

#[track_caller]
fn assert_response((status, body): (u16, String), expected_status: u16, text: &str) {
    let end = &body[body.floor_char_boundary(body.len().saturating_sub(300))..];
    assert!(status == expected_status && body.contains(text), "{status} {end}");
}

#[test]
fn costly_patterns_are_rejected_after_the_rights_are_checked() {
    let (agent, costly) = (server(), "too many large character classes");
    let pattern = format!("(?i){}", r"[\s\S]".repeat(200));
    let encoded: String = pattern.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let filter = format!("/v1/catalog/nodes?filter=Node+matches+%60{encoded}%60");
    assert_response(agent.request("GET", &filter, ""), 403, "node:read");
    assert_response(send(&agent, "GET", &filter, ""), 500, costly);
    assert_response(send(&agent, "GET", "/v1/catalog/nodes?filter=Node+matches+test", ""), 200, "test-1");
    let event = format!("/v1/event/fire/e?node={}", &encoded[..3 * (4 + 6 * 20)]);
    assert_response(send(&agent, "PUT", &event, ""), 500, costly);
    let rule = json!({ "AuthMethod": "m", "Selector": format!("value.name matches `{pattern}`") });
    assert_response(send(&agent, "PUT", "/v1/acl/binding-rule", rule), 500, costly);
    for (regexp, service, text) in [
        (pattern, "web".into(), costly),
        (r"\w".repeat(160_000), "web".into(), "at most 16384 are allowed"),
        (String::new(), "${name.full}".repeat(257), "more than 256 variables"),
    ] {
        let template = json!({ "Type": "name_prefix_match", "Regexp": regexp });
        let query = json!({ "Name": "q", "Template": template, "Service": { "Service": service } });
        assert_response(agent.request("POST", "/v1/query", &query.to_string()), 403, "query:write");
        assert_response(send(&agent, "POST", "/v1/query", query), 500, text);
    }
}

#[test]
fn transaction_with_too_large_results_is_rejected_and_writes_nothing() {
    let agent = server();
    for number in 0..10 {
        assert_response(
            send(&agent, "PUT", &format!("/v1/kv/big/{number}"), "x".repeat(500_000)),
            200,
            "true",
        );
    }
    // Only with its escapes is this output large enough.
    let check = json!({ "CheckID": "c", "Output": "x".repeat(300_000) + &"<".repeat(45_000) });
    let node = json!({ "Node": "oak", "Address": "10.0.0.1", "Check": check });
    assert_response(send(&agent, "PUT", "/v1/catalog/register", node), 200, "true");
    let key = |verb: &str, key: &str| json!({ "KV": { "Verb": verb, "Key": key } });
    let check = json!({ "Check": { "Verb": "get", "Check": { "Node": "oak", "CheckID": "c" } } });
    let txn = |ops: Vec<Value>| send(&agent, "PUT", "/v1/txn", Value::from(ops));
    let too_large = "results are too large (more than 67108864 bytes)";
    for read in [key("get-tree", "big/"), key("get", "big/0"), key("get-or-empty", "big/0")] {
        assert_response(txn(vec![read.clone(); 128]), 413, too_large);
        assert_response(txn([vec![key("set", "new")], vec![read; 127]].concat()), 413, too_large);
    }
    assert_response(txn([vec![key("set", "new")], vec![check; 127]].concat()), 413, too_large);
    assert_response(send(&agent, "GET", "/v1/kv/new", ""), 404, "");
    let hidden = Value::from(vec![key("get-tree", "big/"); 128]).to_string();
    assert_response(agent.request("PUT", "/v1/txn", &hidden), 200, "Results");
    assert_response(txn(vec![key("set", "new"), key("get-tree", "big/")]), 200, "big/9");
}

#[test]
fn registration_whose_checks_would_copy_too_many_tags_is_rejected() {
    let (agent, tags, text) = (server(), vec!["tag"; 20_000], "too many checks for the size");
    let register = |service: Value, count: usize| {
        let checks = (0..count).map(|at| json!({ "CheckID": at.to_string(), "ServiceID": "web" }));
        let body = json!({ "Node": "oak", "Address": "10.0.0.1", "Service": service, "Checks": Value::from_iter(checks) });
        send(&agent, "PUT", "/v1/catalog/register", body)
    };
    let service = json!({ "Service": "web", "Tags": tags });
    assert_response(register(service.clone(), 1000), 413, text);
    assert_response(register(service, 1), 200, "true");
    assert_response(register(Value::Null, 1000), 413, text);
    let service = json!({ "Name": "web", "Tags": tags, "Checks": vec![json!({ "TTL": "1h" }); 1000] });
    assert_response(send(&agent, "PUT", "/v1/agent/service/register", service), 413, text);
}

/// Prints the CPU time of a server and of a client agent with a replica, for requests to the client agent.
#[test]
#[ignore = "a measurement: cargo test --release --test faults linear -- --ignored --nocapture"]
fn registrations_at_a_client_agent_take_linear_time() {
    let [small, large] = [1_000, 10_000].map(|count| {
        let server = server();
        let join = format!("-retry-join={}", server.address);
        let arguments = ["-server=false", "-bootstrap=false", "-log-level=info", &join, "-hcl", ACLS];
        let client = spawn(fresh_address(), "elm", &arguments);
        client.wait_for_log("found a server");
        let measure = |path: &str, body: Value, checks_path: &str, text: &str, expected: usize| {
            let start = cpu_time(&server) + cpu_time(&client);
            assert_response(send(&client, "PUT", path, body), 200, "");
            let found = || send(&server, "GET", checks_path, "").1.matches(text).count();
            wait_for(text, || (found() == expected).then_some(()), || found().to_string());
            cpu_time(&server) + cpu_time(&client) - start
        };
        let checks = Value::from_iter((0..count).map(|at| json!({ "CheckID": at.to_string() })));
        let node = json!({ "Node": "oak", "Address": "10.0.0.1", "Checks": checks });
        let service =
            |notes| json!({ "Name": "web", "Checks": vec![json!({ "TTL": "1h", "Notes": notes }); count] });
        let (register, web) = ("/v1/agent/service/register", "/v1/health/checks/web");
        [
            ("catalog", measure("/v1/catalog/register", node, "/v1/health/node/oak", "critical", count)),
            ("agent", measure(register, service("first"), web, "first", count)),
            ("agent, changed", measure(register, service("second"), web, "second", count)),
            ("agent, removed", measure("/v1/agent/service/deregister/web", Value::Null, web, "second", 0)),
        ]
    });
    let ratios = small.into_iter().zip(large).map(|((name, small), (_, large))| {
        let ratio = large.as_secs_f64() / small.as_secs_f64();
        println!("{name:<15} {small:>10.2?} {large:>10.2?} {ratio:>6.1}");
        ratio
    });
    assert!(ratios.fold(0., f64::max) < 35., "ten times the size costs too much");
}

/// Returns the time for which the threads of an agent have run, in steps of 10 ms.
fn cpu_time(agent: &Agent) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{}/stat", agent.id())).unwrap();
    let ticks = stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u64>().unwrap());
    Duration::from_millis(10 * ticks.sum::<u64>())
}

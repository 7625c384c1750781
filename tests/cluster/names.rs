//! Tests of names with white space or control characters.

use serde_json::json;

use crate::support::{Agent, run_cli, wait_for};

/// Files are only warned about, so they store what the HTTP API refuses.
const STORED: &str = r#"
    services = [{ name = "x\r" }, { name = "a", id = "a//b" }]
    check { id = "c\n", ttl = "1h" }
    config_entries { bootstrap = [
      { kind = "service-intentions", name = "pay\r", sources { name = "web", action = "deny" } },
      { kind = "service-intentions", name = "db", sources = [{ name = "shop ", action = "deny" }, { name = "\t", action = "deny" }] },
    ] }"#;

#[test]
fn invisible_characters_are_refused_in_new_names_and_stored_names_can_be_deleted() {
    let agent = Agent::start_with(&["-dev"], &[("stored.hcl", STORED)]);
    agent.wait_for_log("expected only printable characters");
    let intentions = || agent.request("GET", "/v1/connect/intentions", "").1.matches("SourceName").count();
    wait_for("the stored intentions", || (intentions() == 3).then_some(()), || agent.log());
    for name in ["shop ", " shop", "pay\r", "a\tb", "\u{feff}web", "web\u{a0}"] {
        let encoded: String = name.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let (deny, exact) = (json!({"Action": "deny"}), "/v1/connect/intentions/exact");
        let (agent_path, entry) = ("/v1/agent/service/register", "/v1/config");
        let upstream = json!({"SidecarService": {"Proxy": {"Upstreams": [{"DestinationName": name}]}}});
        for (method, path, body) in [
            ("PUT", &*format!("{exact}?source={encoded}&destination=db"), deny.clone()),
            ("PUT", &*format!("{exact}?source=web&destination={encoded}"), deny.clone()),
            (
                "POST",
                "/v1/connect/intentions",
                json!({"SourceName": name, "DestinationName": "a", "Action": "deny"}),
            ),
            (
                "PUT",
                entry,
                json!({"Kind": "service-intentions", "Name": "a", "Sources": [{"Name": name, "Action": "deny"}]}),
            ),
            ("PUT", entry, json!([{"Kind": "service-defaults", "Name": name}])),
            ("PUT", entry, json!({"Kind": "service-resolver", "Name": "a", "Redirect": {"Service": name}})),
            ("PUT", agent_path, json!({"Name": name})),
            ("PUT", agent_path, json!({"Name": "a", "ID": name})),
            ("PUT", agent_path, json!({"Name": "a", "Port": 1, "Connect": upstream})),
            (
                "PUT",
                "/v1/catalog/register",
                json!({"Node": "n", "Address": "10.0.0.1", "Service": {"Service": name}}),
            ),
            (
                "PUT",
                "/v1/txn",
                json!([{"Service": {"Verb": "set", "Node": "n", "Service": {"Service": name}}}]),
            ),
        ] {
            let (status, text) = agent.request(method, path, &body.to_string());
            assert!(
                status >= 400 && text.contains("expected only printable characters"),
                "{path} {body}: {text}"
            );
        }
    }

    for words in [
        &["services", "deregister", "-id", "x\r"][..],
        &["config", "delete", "-kind", "service-intentions", "-name", "pay\r"],
        &["intention", "delete", "shop ", "db"],
        &["intention", "delete", "\t", "db"],
    ] {
        let (_, errors, code) = run_cli(&agent, words);
        assert_eq!(code, 0, "{words:?}: {errors}");
    }
    agent.put_ok("/v1/agent/service/deregister/a%2F%2Fb", "");
    agent.put_ok("/v1/agent/check/deregister/c%0A", "");
    assert_eq!(
        (agent.get("/v1/agent/services"), agent.get("/v1/agent/checks"), intentions()),
        (json!({}), json!({}), 0)
    );
}

//! Tests `/v1/agent/dns/history` with real agents: what it counts, and which names a token may see.

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::support::{ask, ask_tcp, exchange, host::Host};

const READER: &str = "22222222-0000-4000-8000-000000000000";
const NODE_ID: &str = "4ad1f9c0-1111-2222-3333-444455556666";

/// Returns the history, and whether names were left out.
fn history(host: &Host, token: &str) -> (Value, bool) {
    let (head, body) =
        exchange(host.http(), "GET", &format!("/v1/agent/dns/history?token={token}"), "").unwrap();
    let history = serde_json::from_str(&body).unwrap_or_else(|_| panic!("{head}\n{body}"));
    (history, head.contains("x-consul-results-filtered-by-acls: true"))
}

fn responses(history: &Value, code: &str) -> u64 {
    let intervals = history["Intervals"].as_array().unwrap();
    intervals.iter().filter_map(|interval| interval["Responses"][code].as_u64()).sum()
}

fn names(list: &Value) -> Vec<String> {
    let text = |entry: &Value| format!("{} {}", entry["Count"], entry["Name"].as_str().unwrap());
    list.as_array().unwrap().iter().map(text).collect()
}

#[test]
fn client_agent_counts_its_queries_and_shows_the_names_that_a_token_may_read() {
    let [mut server, mut client] = ["oak", "ash"].map(Host::new);
    server.start(&[], &["-server", "-bootstrap-expect=1"]);
    // Every query for the catalog is deferred, because a server must answer it.
    client.start(&[server.address], &["-hcl=dns_config { allow_stale = false }"]);
    for host in [&server, &client] {
        host.wait_for_log("agent running!");
    }
    client.wait_for_write("ready");
    for (node, id, service) in [("elm", NODE_ID, "web"), ("fir", "", "vault")] {
        let body = json!({"Node": node, "ID": id, "Address": "10.0.0.1", "Service": {"Service": service}});
        server.put_ok("/v1/catalog/register", &body.to_string());
    }
    let rules = r#"agent_prefix "" { policy = "read" } node "elm" { policy = "read" }
        service_prefix "w" { policy = "read" }"#;
    server.run(&["acl", "policy", "create", "-name=reader", "-rules", rules]);
    server.run(&["acl", "token", "create", "-policy-name=reader", "-secret", READER]);
    server.wait_for_answers("vault.service.consul", RecordType::A, &["A 10.0.0.1"]);

    for host in [&client, &server] {
        // The history of the server has the queries of the wait above, also those that came too early.
        let (before, _) = history(host, "");
        for name in ["web.service.consul", "WEB.service.consul", "vault.service.consul", "wbe.service.consul"]
        {
            ask(host.dns(), name, RecordType::A);
            ask_tcp(host.dns(), name, RecordType::SRV);
        }
        ask(host.dns(), "4ad1f9c0.node.consul", RecordType::A);
        ask(host.dns(), "vault.service.consul.example.com", RecordType::A);
        let (all, is_filtered) = history(host, "");
        let counts =
            ["NOERROR", "NXDOMAIN", "REFUSED"].map(|code| responses(&all, code) - responses(&before, code));
        assert_eq!((counts, is_filtered), ([7, 2, 1], false), "{all}");
        assert_eq!((&all["IntervalSeconds"], &all["Intervals"][0]["Responses"]), (&json!(60), &json!({})));
        assert!(all["Intervals"][59]["Start"].as_str().unwrap().ends_with(":00Z"), "{all}");
        let mut missing = names(&all["MissingNames"]);
        missing.retain(|name| !names(&before["MissingNames"]).contains(name));
        assert_eq!(missing, ["2 wbe.service.consul."]);
    }
    let expected = [
        "4 web.service.consul.",
        "2 vault.service.consul.",
        "1 vault.service.consul.example.com.",
        "1 4ad1f9c0.node.consul.",
    ];
    assert_eq!(names(&history(&client, "").0["Names"]), expected);
    let (readable, is_filtered) = history(&server, READER);
    assert_eq!(names(&readable["Names"]), [expected[0], expected[3]]);
    assert!(is_filtered && names(&readable["MissingNames"]).len() == 1, "{readable}");
    let readable = history(&client, READER).0.to_string();
    assert!(readable.contains("web") && !readable.contains("vault"), "{readable}");
}

//! Sends a request for each route with a token without rights, and with each single right. `rights.txt` contains the
//! requests and what they need. A unit test checks that it contains all routes.

use std::sync::atomic::Ordering;

use lictor_catalog::{
    Command, NodeCoordinate, Query, QueryWrite, ServiceQuery, Session, SessionWrite, acl::DefaultPolicy,
};

use super::client::{Answer, ask};
use super::{
    access_control::{FILTERED, Secured},
    backend::strict_acls,
    client_agents::start_client,
};

const SESSION: &str = "11111111-0000-4000-8000-000000000000";
const QUERY: &str = "22222222-0000-4000-8000-000000000000";
const UNKNOWN: &str = "99999999-0000-4000-8000-000000000000";

/// Resources with names, whose rules are for all names in this test.
const NAMED: [&str; 7] = ["agent", "event", "key", "node", "query", "service", "session"];
const UNNAMED: [&str; 5] = ["acl", "keyring", "mesh", "operator", "peering"];

/// Creates everything that the requests refer to, after they may have changed it.
async fn set_up(secured: &Secured) {
    let cluster = &secured.api.backend.cluster;
    let root = secured.secret("root");
    let register = "/v1/catalog/register";
    let ash = r#"{"Node":"ash","Address":"10.0.0.9","Service":{"Service":"web","Tags":["a"],"Connect":{"Native":true}},
        "Checks":[{"CheckID":"alive","Status":"passing"},{"CheckID":"c-web","ServiceID":"web","Status":"passing"}]}"#;
    let service = r#"{"Name":"web","Check":{"CheckID":"c-web","TTL":"1h","Status":"passing"}}"#;
    let requests = [
        (register, ash),
        (register, r#"{"Node":"oak","Address":"10.0.0.1"}"#),
        ("/v1/agent/service/register", service),
        ("/v1/agent/check/register", r#"{"Name":"c-node","TTL":"1h"}"#),
        ("/v1/kv/a", "1"),
    ];
    for (path, body) in requests {
        let answer = ask(secured.agent().addr, "PUT", path, &token_header(&root), body).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    }
    let (session, query) = (SESSION.parse().unwrap(), QUERY.parse().unwrap());
    if cluster.read_source().catalog().session(session).is_none() {
        let session = Session { id: session, node: "oak".into(), ..Session::default() };
        let create = Command::Session(SessionWrite::Create(session.into()));
        cluster.server().unwrap().propose_unchecked(create, None).await.unwrap().unwrap();
    }
    let service = ServiceQuery { service: "web".into(), ..ServiceQuery::default() };
    let query = Query { id: query, name: "find".into(), service, ..Query::default() };
    cluster
        .server()
        .unwrap()
        .propose_unchecked(Command::Query(QueryWrite::Create(query.into())), None)
        .await
        .unwrap()
        .unwrap();
    let coordinate = NodeCoordinate { node: "ash".into(), ..NodeCoordinate::default() };
    cluster
        .server()
        .unwrap()
        .propose_unchecked(Command::Coordinates(vec![coordinate]), None)
        .await
        .unwrap()
        .unwrap();
}

fn token_header(secret: &str) -> String {
    format!("X-Consul-Token: {secret}\r\n")
}

/// Returns whether a right is enough for another one: writing includes reading, and rules for the operator apply to the
/// mesh.
fn includes(given: &str, needed: &str) -> bool {
    let split = |right: &str| right.split_once(':').map(|(a, b)| (a.to_string(), b.to_string())).unwrap();
    let ((resource, operation), (needed_resource, needed_operation)) = (split(given), split(needed));
    let is_resource = resource == needed_resource
        || resource == "operator" && ["mesh", "peering"].contains(&&*needed_resource);
    is_resource && (operation == "write" || operation == needed_operation)
}

/// Returns whether the response is an error or incomplete because of missing rights.
fn is_denied(answer: &Answer) -> bool {
    let text = String::from_utf8_lossy(&answer.body);
    text.contains("lacks permission") || answer.header(FILTERED).is_some()
}

#[tokio::test]
async fn each_route_needs_exactly_its_rights() {
    if !super::checks_parameters() {
        return;
    }
    check_routes(Secured::start(DefaultPolicy::Deny).await, "").await;
}

#[tokio::test]
async fn each_route_of_an_agent_needs_exactly_its_rights_on_client_agents() {
    let (secured, server) = start_client(strict_acls("north")).await;
    // Servers answer the other requests.
    check_routes(secured, "/v1/agent/").await;
    server.kill();
}

/// Sends the requests whose paths have this prefix.
async fn check_routes(mut secured: Secured, prefix: &str) {
    // Otherwise, the response of `/v1/agent/monitor` never ends.
    secured.agent().backend.agent.fails.store(true, Ordering::SeqCst);
    let (mut rights, mut pairs) = (Vec::new(), Vec::new());
    secured.create_token("none", "").await;
    for operation in ["read", "write"] {
        for resource in NAMED {
            let rule = format!("{resource}_prefix \"\" {{ policy = \"{operation}\" }}\n");
            rights.push((format!("{resource}:{operation}"), rule));
        }
        for resource in UNNAMED {
            rights.push((format!("{resource}:{operation}"), format!("{resource} = \"{operation}\"\n")));
        }
    }
    for (name, rules) in &rights {
        secured.create_token(&name.replace(':', "-"), rules).await;
    }
    set_up(&secured).await;
    let root = token_header(&secured.secret("root"));
    assert_eq!(ask(secured.agent().addr, "PUT", "/v1/event/fire/deploy", &root, "").await.status, 200);

    let mut faults = Vec::new();
    let lines = include_str!("../../http/rights.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (needed, request) = line.split_once(' ').expect("a line has rights and a request");
        let request = request.trim().replace("$session", SESSION).replace("$query", QUERY);
        let mut parts = request.splitn(3, ' ');
        let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
        if !path.starts_with(prefix) {
            continue;
        }
        if path == "/v1/agent/dns/history" {
            secured.agent().backend.look_up("web.service.consul").await;
        }
        let is_free = ["any", "token"].contains(&needed);
        let together: Vec<&str> = needed.split('+').collect();
        let mut cases = vec![("none".to_string(), is_free), ("root".to_string(), true)];
        for (right, _) in &rights {
            let is_enough =
                is_free || together.len() == 1 && needed.split('|').any(|one| includes(right, one));
            cases.push((right.replace(':', "-"), is_enough));
        }
        if together.len() > 1 {
            let name = needed.replace([':', '+'], "-");
            if !pairs.contains(&name) {
                let rules = rights.iter().filter(|(right, _)| together.contains(&&**right));
                secured.create_token(&name, &rules.map(|(_, rule)| &**rule).collect::<String>()).await;
                pairs.push(name.clone());
            }
            cases.push((name, true));
        }
        let unknown = ask(secured.agent().addr, method, path, &token_header(UNKNOWN), body).await;
        let text = String::from_utf8_lossy(&unknown.body);
        let text = text.strip_prefix("rpc error making call: ").unwrap_or(&text);
        if (text == "ACL not found") != (needed != "any") {
            faults.push(format!("{line}: an unknown token gets {} {}", unknown.status, unknown.text()));
        }
        for (token, is_enough) in cases {
            let headers = token_header(&secured.secret(&token));
            let answer = ask(secured.agent().addr, method, path, &headers, body).await;
            if is_denied(&answer) == is_enough {
                let text = String::from_utf8_lossy(&answer.body);
                faults.push(format!("{line}: {token} gets {} {text:.200}", answer.status));
            }
            if method != "GET" && !is_denied(&answer) {
                set_up(&secured).await;
            }
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
    secured.api.stop().await;
}

//! Tests that cached lists of services and instances follow changes, restores and the rights of the caller.

use std::io::Read;

use lictor_catalog::{AclWrite, Policy, acl::DefaultPolicy};
use tokio::time::timeout;

use super::{
    access_control::{FILTERED, Secured},
    client::{Answer, DEADLINE, ask, get, put, put_bytes},
    index, json, response_of, wait_for_with,
};

const WEB_ON_OAK: &str = r#"service "web" { policy = "read" } node "oak" { policy = "read" }"#;

async fn start() -> Secured {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured.create_token("reader", WEB_ON_OAK).await;
    register(&secured, "ash", "web", &["green"], "passing").await;
    register(&secured, "elm", "web", &["blue", "green"], "critical").await;
    register(&secured, "oak", "web", &["blue"], "passing").await;
    secured
}

/// Registers an instance with the ID `main`. Its node has its own name as metadata.
async fn register(secured: &Secured, node: &str, service: &str, tags: &[&str], status: &str) {
    let body = serde_json::json!({
        "Node": node, "Address": "10.0.0.1", "NodeMeta": {"name": node},
        "Service": {"ID": "main", "Service": service, "Tags": tags},
        "Check": {"CheckID": "c", "Name": "c", "ServiceID": "main", "Status": status},
    });
    let path = with_token(secured, "root", "/v1/catalog/register?");
    assert_eq!(put(secured.api.addr, &path, &body.to_string()).await.text(), "true");
}

fn with_token(secured: &Secured, name: &str, path: &str) -> String {
    format!("{path}&token={}", secured.secret(name))
}

async fn read(secured: &Secured, token: &str, path: &str) -> Answer {
    get(secured.api.addr, &with_token(secured, token, path)).await
}

/// Returns the nodes in a list of instances. Also checks that the list equals that of a request which is not cached.
async fn nodes(secured: &Secured, token: &str, path: &str) -> String {
    let answer = read(secured, token, path).await;
    let encoded = read(secured, token, &format!("{path}&merge-central-config")).await;
    assert_eq!(
        (answer.text(), answer.header(FILTERED)),
        (encoded.text(), encoded.header(FILTERED)),
        "{path}"
    );
    let list = json(&answer);
    let nodes = list.as_array().unwrap().iter().map(|instance| &instance["Node"]);
    nodes.map(|node| node.as_str().or(node["Node"].as_str()).unwrap()).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn list_of_services_follows_changes_and_tokens() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured.run(include_str!("../../http/cached_lists.txt")).await;
    secured.api.stop().await;
}

#[tokio::test]
async fn selected_instances_follow_a_change_and_a_restore() {
    let table = [
        // The token and the path; the nodes before and after the change.
        ("root", "health/service/web?stale&tag=BLUE", "elm oak", "ash elm"),
        ("root", "health/service/web?tag=blue&tag=green", "elm", "ash elm"),
        ("root", "health/service/web?passing", "ash oak", "ash elm"),
        ("root", "health/service/web?passing&tag=blue", "oak", "ash elm"),
        ("root", "health/service/web?node-meta=name:oak&tag=green", "", "oak"),
        ("root", "health/service/web?filter=Checks.Status==critical", "elm", "oak"),
        ("root", "health/service/web?peer=other", "", ""),
        ("root", "catalog/service/web?tag=blue", "elm oak", "ash elm"),
        ("root", "catalog/service/web?node-meta=name:elm", "elm", "elm"),
        ("reader", "health/service/web?tag=blue", "oak", ""),
        ("reader", "catalog/service/web?tag=green", "", "oak"),
    ];
    let secured = start().await;
    let check = async |is_changed: bool| {
        for (token, path, before, after) in table {
            let expected = if is_changed { after } else { before };
            assert_eq!(nodes(&secured, token, &format!("/v1/{path}")).await, expected, "{path} as {token}");
        }
        let expected = serde_json::json!({"web": if is_changed { vec!["blue", "green", "red"] } else { vec!["blue", "green"] }});
        assert_eq!(json(&read(&secured, "root", "/v1/catalog/services?").await), expected);
    };
    check(false).await;
    let saved = read(&secured, "root", "/v1/snapshot?").await;
    register(&secured, "ash", "web", &["blue", "green"], "passing").await;
    register(&secured, "elm", "web", &["blue", "green"], "passing").await;
    register(&secured, "oak", "web", &["green", "red"], "critical").await;
    check(true).await;
    let restored =
        put_bytes(secured.api.addr, &with_token(&secured, "root", "/v1/snapshot?"), &saved.body).await;
    assert_eq!(restored.status, 200);
    check(false).await;
    secured.api.stop().await;
}

#[tokio::test]
async fn node_meta_selects_only_readable_nodes() {
    let table = [
        // The token and the parameters; the services and the nodes.
        ("root", "node-meta=name:elm", r#"{"web":["blue","green"]}"#, "elm"),
        ("root", "node-meta=name:Fir", r#"{"db":[]}"#, "Fir"),
        ("root", "node-meta=", r#"{"db":[],"web":["blue","green"]}"#, "ash elm Fir oak"),
        ("reader", "node-meta=name:oak", r#"{"web":["blue"]}"#, "oak"),
        ("reader", "node-meta=name:elm", "{}", ""),
        ("reader", "node-meta=&node-meta=name:elm", "{}", ""),
    ];
    let secured = start().await;
    register(&secured, "Fir", "db", &[], "passing").await;
    for (token, parameters, services, expected) in table {
        let answer = read(&secured, token, &format!("/v1/catalog/services?{parameters}")).await;
        assert_eq!(answer.text(), services, "{parameters} as {token}");
        let listed = json(&read(&secured, token, &format!("/v1/catalog/nodes?{parameters}")).await);
        let names =
            Vec::from_iter(listed.as_array().unwrap().iter().map(|node| node["Node"].as_str().unwrap()));
        assert_eq!(names.join(" "), expected, "{parameters} as {token}");
    }
    secured.api.stop().await;
}

#[tokio::test]
async fn lists_follow_a_changed_policy() {
    let table = [
        // The rules; the services, whether their list is filtered, and the nodes with the tag.
        (WEB_ON_OAK, r#"{"web":["blue","green"]}"#, true, "oak"),
        (
            r#"service_prefix "" { policy = "read" } node "elm" { policy = "read" }"#,
            r#"{"db":[],"web":["blue","green"]}"#,
            false,
            "elm",
        ),
        (r#"service "db" { policy = "read" } node_prefix "" { policy = "read" }"#, r#"{"db":[]}"#, true, ""),
        ("", "{}", true, ""),
    ];
    let secured = start().await;
    register(&secured, "fir", "db", &[], "passing").await;
    for (rules, services, is_filtered, expected) in table {
        let id = secured.accessor("reader");
        let policy = Policy { id, name: "reader".into(), rules: rules.into(), ..Policy::default() };
        secured.write(AclWrite::UpdatePolicy(Box::new(policy))).await;
        let answer = read(&secured, "reader", "/v1/catalog/services?").await;
        assert_eq!((answer.text(), answer.header(FILTERED).is_some()), (services, is_filtered), "{rules}");
        assert_eq!(nodes(&secured, "reader", "/v1/health/service/web?tag=blue").await, expected, "{rules}");
    }
    secured.api.stop().await;
}

#[tokio::test]
async fn hidden_changes_do_not_end_the_wait_for_a_cached_list() {
    for (path, hidden_service) in
        [("/v1/catalog/services?", "db"), ("/v1/health/service/web?tag=blue", "web")]
    {
        let secured = start().await;
        register(&secured, "fir", hidden_service, &["blue"], "passing").await;
        let (first, backend) = (read(&secured, "reader", path).await, &secured.api.backend);
        let pending =
            wait_for_with(&secured.api, &with_token(&secured, "reader", path), index(&first), "").await;
        let woken = backend.woken();
        register(&secured, "fir", hidden_service, &["blue", "hidden"], "passing").await;
        let waits_again = async {
            while backend.woken() == woken || backend.waiting() == 0 {
                tokio::task::yield_now().await;
            }
        };
        timeout(DEADLINE, waits_again).await.expect("the query continues to wait");
        register(&secured, "oak", "web", &["blue", "visible"], "passing").await;
        let answer = response_of(pending).await;
        assert!(answer.text().contains("visible") && !answer.text().contains("hidden"), "{}", answer.text());
        secured.api.stop().await;
    }
}

#[tokio::test]
async fn compressed_lists_follow_changes() {
    let secured = start().await;
    for letter in ["a", "b"] {
        register(&secured, "oak", "web", &["blue", &letter.repeat(2_000)], "passing").await;
        for path in ["/v1/catalog/services?", "/v1/health/service/web?tag=blue"].repeat(2) {
            let path = with_token(&secured, "root", path);
            let zipped = ask(secured.api.addr, "GET", &path, "Accept-Encoding: gzip\r\n", "").await;
            let mut text = String::new();
            flate2::read::GzDecoder::new(&*zipped.body).read_to_string(&mut text).unwrap();
            assert_eq!(text, get(secured.api.addr, &path).await.text());
            assert!(text.contains(&letter.repeat(2_000)), "{path}");
        }
    }
    secured.api.stop().await;
}

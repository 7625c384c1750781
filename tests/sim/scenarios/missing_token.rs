//! A client without a token gets an error instead of a list of which it may read nothing.

use serde_json::json;

use crate::{
    site::{Site, sleep},
    support::{exchange, index_in, system::thread},
};

scenarios![
    list_is_refused_only_if_all_of_it_is_hidden,
    waiting_client_gets_no_empty_list,
    outage_empties_no_list
];

const NODES: &str = r#"node_prefix "" { policy = "read" }"#;
const WEB: &str = r#"node_prefix "" { policy = "read" } service "web" { policy = "read" }"#;

/// The rules of the anonymous token, the paths that it may read then, and those that it may not.
const CASES: [(&str, &str, &str); 6] = [
    (
        "",
        "status/leader catalog/datacenters catalog/overview agent/status",
        "catalog/nodes catalog/services catalog/service/web catalog/connect/web catalog/node/oak catalog/node-services/oak \
         health/service/web health/service/web?cached health/service/web?index=1 health/checks/web health/node/oak \
         health/state/any agent/members agent/services agent/checks coordinate/nodes session/list event/list \
         query connect/intentions config/service-defaults config/service-intentions \
         query/nearest/execute kv/?keys kv/?recurse kv/app/?recurse&stale",
    ),
    (
        NODES,
        "catalog/nodes agent/members agent/checks health/state/any",
        "catalog/services health/service/web",
    ),
    (
        r#"service "web" { policy = "read" }"#,
        "catalog/services health/checks/web agent/checks",
        "health/service/web",
    ),
    (
        WEB,
        "health/service/web health/service/WEB connect/intentions config/service-defaults query/nearest/execute",
        "health/service/web2 health/checks/db",
    ),
    (r#"key_prefix "app/a" { policy = "read" }"#, "kv/?keys kv/app/?keys kv/app/a1?recurse", "kv/app/b?keys"),
    (
        r#"key_prefix "" { policy = "read" } key "app/" { policy = "deny" } key_prefix "app/b" { policy = "deny" }"#,
        "kv/app/?recurse",
        "kv/app/b1?recurse",
    ),
];

/// Replaces the rules of the anonymous token.
pub fn grant(first: &Site, rules: &str) {
    let policy = first
        .administer("/v1/acl/policy", &json!({"Name": format!("p{}", fastrand::u32(..)), "Rules": rules}));
    let token = json!({"Policies": [{"ID": policy["ID"]}]});
    first.administer("/v1/acl/token/00000000-0000-0000-0000-000000000002", &token);
}

fn list_is_refused_only_if_all_of_it_is_hidden() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    ["app/a1", "app/b1"].iter().for_each(|key| drop(oak.administer(&format!("/v1/kv/{key}"), &json!(1))));
    let query = json!({"Name": "nearest", "Service": {"Service": "web"}}).to_string();
    assert_eq!(oak.request(&oak.token("admin"), "POST", "/v1/query", &query).0, 200);

    for (rules, readable, hidden) in CASES {
        grant(&oak, rules);
        // The client agent caches the rights.
        sleep(35);
        for site in [&oak, &ash] {
            let get = |path: &str| site.request("", "GET", &format!("/v1/{path}"), "");
            for path in readable.split_whitespace() {
                assert_eq!(get(path).0, 200, "{path} at {} with {rules}: {}", site.name, get(path).1);
            }
            for path in hidden.split_whitespace() {
                let (status, text) = get(path);
                assert!(
                    status == 403 && text.contains("token create -for"),
                    "{path} with {rules}: {status} {text}"
                );
            }
        }
    }

    let (head, _) = exchange((oak.address, 8500).into(), "GET", "/v1/kv/?keys", "").unwrap();
    assert!(
        head.contains(" 200 ") && !head.to_lowercase().contains("filtered"),
        "strangers do not learn of hidden keys: {head}"
    );

    let token = oak.token_with(NODES);
    assert_eq!(ash.request(&token, "GET", "/v1/health/service/web", ""), (200, "[]".into()));
    assert_eq!(ash.request(&token, "GET", "/v1/kv/?recurse", "").0, 404);
}

fn waiting_client_gets_no_empty_list() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    grant(&oak, WEB);
    sleep(35);
    let waiting = [oak.address, ash.address].map(|address| {
        let get = move |path: &str| exchange((address, 8500).into(), "GET", path, "").unwrap();
        let index = index_in(&get("/v1/health/service/web").0);
        thread::spawn(move || get(&format!("/v1/health/service/web?index={index}&wait=8s")))
    });
    sleep(1);
    grant(&oak, NODES);
    for request in waiting {
        let (head, body) = request.join().unwrap();
        assert!(head.contains(" 403 "), "{head}\n{body}");
    }
}

/// The client agent has not cached the token, so only the default policy is known.
fn outage_empties_no_list() {
    let mut oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let token = oak.token_with(WEB);
    oak.agent = None;
    sleep(10);
    for token in ["", &token] {
        let (status, text) = ash.request(token, "GET", "/v1/health/service/web?stale", "");
        assert_ne!(status, 200, "{text}");
    }
}

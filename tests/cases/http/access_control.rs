//! Tests of access control. A script may contain these lines in addition to those of `script`:
//!
//! ```text
//! token web service "web" { policy = "write" }     creates a token with these rules, before all requests
//! GET /v1/catalog/nodes
//! as web                                           sends this token. The token `root` has all rights
//! lacks node:read on "oak"                         status 403, and the error text for this right
//! filtered                                         the header for incomplete lists is present;   complete   it is absent
//! ```
//!
//! `<web>` is the secret of a token, and `<web id>` its accessor ID.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use lictor_api::http::Settings;
use lictor_catalog::{
    AclWrite, Bootstrap, COMMAND_VERSION, Catalog, Command, Link, Policy, Secret, TokenWrite,
    acl::DefaultPolicy,
};
use lictor_cluster::{AclSettings, RemoteServer, TokenPurpose};
use lictor_rpc::{Address, ReplicaRequest};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::client::{DEADLINE, ask};
use super::{
    Running,
    backend::{Backend, strict_acls},
    index, response_of, script,
    servers::RpcServer,
    wait_for_with,
};

/// A server with access control, and the names of its tokens.
pub struct Secured {
    pub api: Running,
    /// A client agent, which receives the requests instead.
    pub client: Option<Running>,
    names: Vec<String>,
}

pub const FILTERED: &str = "X-Consul-Results-Filtered-By-ACLs";

impl Secured {
    pub async fn start(default_policy: DefaultPolicy) -> Secured {
        Secured::start_with(AclSettings { default_policy, ..strict_acls("north") }).await
    }

    pub async fn start_with(acls: AclSettings) -> Secured {
        Secured::of(start_server(acls).await).await
    }

    /// Creates the token `root` on a server with access control.
    pub async fn of(api: Running) -> Secured {
        api.backend.cluster.raft().unwrap().set_command_version(COMMAND_VERSION);
        let mut secured = Secured { api, client: None, names: Vec::new() };
        secured.write(AclWrite::prepare(1)).await;
        secured.names.push("root".into());
        let (accessor, secret) = (secured.accessor("root"), secured.secret("root"));
        let bootstrap =
            Bootstrap { accessor, secret: Secret(secret.as_str().into()), now: 1, ..Bootstrap::default() };
        secured.write(AclWrite::Bootstrap(Box::new(bootstrap))).await;
        secured
    }

    /// Returns the agent that receives the requests.
    pub fn agent(&self) -> &Running {
        self.client.as_ref().unwrap_or(&self.api)
    }

    pub async fn write(&self, write: AclWrite) {
        self.api
            .backend
            .cluster
            .server()
            .unwrap()
            .propose_unchecked(Command::Acl(write), None)
            .await
            .unwrap()
            .unwrap();
    }

    /// Creates a token with these rules.
    pub async fn create_token(&mut self, name: &str, rules: &str) {
        self.create_token_for(name, rules, false).await;
    }

    /// Creates a token with these rules. If `is_local` is true, it is valid only in this datacenter.
    pub async fn create_token_for(&mut self, name: &str, rules: &str, is_local: bool) {
        self.names.push(name.into());
        let (accessor, secret) = (self.accessor(name), self.secret(name));
        let policy = Policy { id: accessor, name: name.into(), rules: rules.into(), ..Policy::default() };
        self.write(AclWrite::CreatePolicy(Box::new(policy))).await;
        let token = TokenWrite {
            accessor,
            secret: Secret(secret.as_str().into()),
            policies: vec![Link::Id(accessor)],
            is_local,
            ..TokenWrite::default()
        };
        self.write(AclWrite::CreateToken(Box::new(token))).await;
    }

    pub fn accessor(&self, name: &str) -> Uuid {
        let at = self.names.iter().position(|other| other == name);
        Uuid::from_u128((at.unwrap_or_else(|| panic!("there is no token {name:?}")) as u128 + 1) << 64)
    }

    pub fn secret(&self, name: &str) -> String {
        Uuid::from_u128(self.accessor(name).as_u128() | 1 << 100).to_string()
    }

    /// Runs a script, after creating its tokens.
    pub async fn run(&mut self, text: &str) {
        for line in text.lines() {
            if let Some(token) = line.strip_prefix("token ") {
                let (name, rules) = token.split_once(' ').unwrap_or((token, ""));
                self.create_token(name, rules).await;
            }
        }
        let (mut lines, mut sender) = (Vec::new(), None);
        for line in text.lines() {
            let is_request = line.split_once(' ').is_some_and(|(method, rest)| {
                rest.starts_with('/') && method.bytes().all(|byte| byte.is_ascii_uppercase())
            });
            if is_request {
                sender = None;
            }
            lines.push(match line.split_once(' ') {
                Some(("token", _)) => String::new(),
                Some(("as", name)) => {
                    sender = Some(name);
                    format!("+ X-Consul-Token: {}", self.secret(name))
                }
                Some(("lacks", right)) => {
                    let text = self.denied(sender, right);
                    format!("403\n{}", serde_json::to_string(&text).unwrap())
                }
                _ if line == "filtered" => format!("{FILTERED}: true"),
                _ if line == "complete" => format!("! {FILTERED}"),
                _ => line.into(),
            });
        }
        let mut text = lines.join("\n");
        for name in &self.names {
            text = text.replace(&format!("<{name}>"), &self.secret(name));
            text = text.replace(&format!("<{name} id>"), &self.accessor(name).to_string());
        }
        script::run(self.agent().addr, &text).await;
    }

    /// Returns the error for a missing right, such as `node:read on "oak"`.
    fn denied(&self, sender: Option<&str>, right: &str) -> String {
        let right = match right.split_once(' ') {
            Some((right, object)) => format!("'{right}' {object}"),
            None => format!("'{right}'"),
        };
        match sender {
            Some(name) => {
                let accessor = self.accessor(name);
                format!("Permission denied: token with AccessorID '{accessor}' lacks permission {right}")
            }
            None => format!(
                "Permission denied: anonymous token lacks permission {right}. The anonymous token is used implicitly when a request does not specify a token."
            ),
        }
    }
}

#[tokio::test]
async fn requests_need_rights() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured.run(include_str!("../../http/access_control.txt")).await;
    secured.api.stop().await;
}

#[tokio::test]
async fn errors_have_kinds() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured.run(include_str!("../../http/error_kinds.txt")).await;
    secured.api.stop().await;
}

#[tokio::test]
async fn default_policy_applies_without_a_rule() {
    let mut secured = Secured::start(DefaultPolicy::Allow).await;
    secured.run(include_str!("../../http/allowed_by_default.txt")).await;
    secured.api.stop().await;
}

#[tokio::test]
async fn lists_of_keys_can_need_their_own_right() {
    let mut secured =
        Secured::start_with(AclSettings { key_list_policy: true, ..strict_acls("north") }).await;
    secured.run(include_str!("../../http/key_lists.txt")).await;
    secured.api.stop().await;
}

#[tokio::test]
async fn expired_tokens_are_rejected() {
    let secured = Secured::start(DefaultPolicy::Allow).await;
    let secret = "12345678-0000-4000-8000-000000000000";
    let token = TokenWrite {
        accessor: Uuid::from_u128(1 << 90),
        secret: Secret(secret.into()),
        expires_at: Some(1_000),
        ..TokenWrite::default()
    };
    secured.write(AclWrite::CreateToken(Box::new(token))).await;
    let answer = ask(secured.api.addr, "GET", &format!("/v1/catalog/nodes?token={secret}"), "", "").await;
    assert_eq!((answer.status, answer.text()), (403, "ACL not found"));
    secured.api.stop().await;
}

/// A server may lack a token because its catalog is outdated, so the leader decides whether the token exists.
#[tokio::test]
async fn unknown_tokens_are_checked_by_the_leader() {
    let secured = Secured::start(DefaultPolicy::Deny).await;
    secured.api.backend.stop_raft().await;
    let status = async |token: &str| {
        let answer =
            ask(secured.api.addr, "GET", &format!("/v1/catalog/nodes?stale&token={token}"), "", "").await;
        (answer.status, answer.text().to_string())
    };
    assert_eq!(status(&secured.secret("root")).await, (200, "[]".into()));
    assert_eq!(status("x").await, (500, "No cluster leader".into()));
    secured.api.stop().await;
}

/// The wait for a prepared query ends with an error if the caller may not read its new name.
#[tokio::test]
async fn renamed_query_needs_the_right_to_its_new_name() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured.create_token("reader", r#"query "open" { policy = "read" }"#).await;
    let root = format!("X-Consul-Token: {}\r\n", secured.secret("root"));
    let reader = format!("X-Consul-Token: {}\r\n", secured.secret("reader"));
    let addr = secured.api.addr;
    let body = |name: &str| format!(r#"{{"Name":"{name}","Service":{{"Service":"web"}}}}"#);
    let created = ask(addr, "POST", "/v1/query", &root, &body("open")).await;
    let created: serde_json::Value = serde_json::from_slice(&created.body).unwrap();
    let path = format!("/v1/query/{}", created["ID"].as_str().unwrap());
    let first = ask(addr, "GET", &path, &reader, "").await;
    assert_eq!(first.status, 200);
    let pending = wait_for_with(&secured.api, &path, index(&first), &reader).await;
    assert_eq!(ask(addr, "PUT", &path, &root, &body("secret")).await.status, 200);
    assert_eq!(response_of(pending).await.status, 403);
    secured.api.stop().await;
}

/// Before the bootstrap, only requests without a token succeed.
#[tokio::test]
async fn unknown_tokens_are_rejected_before_the_bootstrap() {
    let api = start_server(strict_acls("north")).await;
    let unknown = ask(api.addr, "GET", "/v1/catalog/nodes?token=x", "", "").await;
    let text = "ACL system must be bootstrapped before making any requests that require authorization: ACL not found";
    assert_eq!((unknown.status, unknown.text()), (403, text));
    assert_eq!(ask(api.addr, "GET", "/v1/catalog/overview", "", "").await.status, 200);
    api.stop().await;
}

/// If hidden changes ended the wait, the caller could observe when other clients change something.
#[tokio::test]
async fn hidden_changes_do_not_end_a_wait() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured.create_token("reader", r#"key_prefix "open/" { policy = "read" }"#).await;
    let root = format!("X-Consul-Token: {}\r\n", secured.secret("root"));
    let reader = format!("X-Consul-Token: {}\r\n", secured.secret("reader"));
    let addr = secured.api.addr;
    ask(addr, "PUT", "/v1/kv/secret", &root, "1").await;
    let first = ask(addr, "GET", "/v1/kv/?keys", &reader, "").await;
    assert_eq!(first.text(), "[]");
    let pending = wait_for_with(&secured.api, "/v1/kv/?keys", index(&first), &reader).await;
    let woken = secured.api.backend.woken();
    ask(addr, "PUT", "/v1/kv/secret2", &root, "2").await;
    let waits_again = async {
        while secured.api.backend.woken() == woken || secured.api.backend.waiting() == 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, waits_again).await.expect("the query continues to wait");
    assert!(!pending.is_finished());
    ask(addr, "PUT", "/v1/kv/open/a", &root, "3").await;
    assert_eq!(response_of(pending).await.text(), r#"["open/a"]"#);
    secured.api.stop().await;
}

#[tokio::test]
async fn filtered_lists_wake_only_for_changes_of_readable_instances() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    let rules = r#"node "oak" { policy = "read" } service "web" { policy = "read" }"#;
    secured.create_token("proxy", rules).await;
    let root = format!("X-Consul-Token: {}\r\n", secured.secret("root"));
    let proxy = format!("X-Consul-Token: {}\r\n", secured.secret("proxy"));
    let api = &secured.api;
    let register = async |node, name, port| {
        let service = format!(r#"{{"Service":"{name}","Port":{port}}}"#);
        let check = format!(r#"{{"CheckID":"{name}","ServiceID":"{name}","Status":"passing"}}"#);
        let body = format!(r#"{{"Node":"{node}","Address":"10.0.0.1","Service":{service},"Check":{check}}}"#);
        assert_eq!(ask(api.addr, "PUT", "/v1/catalog/register", &root, &body).await.text(), "true");
    };
    register("oak", "web", 80).await;
    // Nothing is hidden before the first case.
    let cases = [
        (81, "health/node/oak", "oak", "db"),
        (82, "health/state/any", "oak", "db"),
        (83, "health/checks/web", "elm", "web"),
        (84, "catalog/services", "elm", "web"),
    ];
    for (port, route, node, hidden) in cases {
        let path = format!("/v1/{route}");
        let first = ask(api.addr, "GET", &path, &proxy, "").await;
        let pending = wait_for_with(api, &path, index(&first), &proxy).await;
        let woken = api.backend.woken();
        register(node, hidden, port).await;
        let waits_again = async || api.backend.woken() > woken && api.backend.waiting() > 0;
        crate::support::until(&format!("{route} continues to wait"), waits_again).await;
        assert!(!pending.is_finished(), "{route} reveals a hidden change");
        register("oak", "web", port).await;
        assert!(index(&response_of(pending).await) > index(&first), "{route} misses the new port");
    }
    secured.api.stop().await;
}

#[tokio::test]
async fn list_of_failures_wakes_only_for_changes_of_readable_instances() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured
        .create_token("proxy", r#"node "oak" { policy = "read" } service "web" { policy = "read" }"#)
        .await;
    let [root, proxy] = ["root", "proxy"].map(|name| format!("X-Consul-Token: {}\r\n", secured.secret(name)));
    let (api, path) = (&secured.api, "/v1/health/state/critical");
    let register = async |node, name, port, status| {
        let service = format!(r#"{{"Service":"{name}","Port":{port}}}"#);
        let check = format!(r#"{{"CheckID":"{name}","ServiceID":"{name}","Status":"{status}"}}"#);
        let body = format!(r#"{{"Node":"{node}","Address":"10.0.0.1","Service":{service},"Check":{check}}}"#);
        assert_eq!(ask(api.addr, "PUT", "/v1/catalog/register", &root, &body).await.text(), "true");
    };
    register("oak", "web", 80, "critical").await;
    // Nothing is hidden before the first case.
    let cases = [(81, "oak", "db", "passing"), (82, "oak", "db", "critical"), (83, "elm", "web", "critical")];
    for (port, node, hidden, status) in cases {
        let first = ask(api.addr, "GET", path, &proxy, "").await;
        let pending = wait_for_with(api, path, index(&first), &proxy).await;
        let woken = api.backend.woken();
        register(node, hidden, port, status).await;
        let waits_again = async || api.backend.woken() > woken && api.backend.waiting() > 0;
        crate::support::until(&format!("the query waits after {status} {hidden} on {node}"), waits_again)
            .await;
        register("oak", "web", port, "critical").await;
        let response = response_of(pending).await;
        assert!(index(&response) > index(&first) && response.text() == first.text(), "{response:?}");
    }
    secured.api.stop().await;
}

/// Spring Cloud Consul waits for one prefix after the other, so a wait for an empty one must not hide changes of others.
#[tokio::test]
async fn readable_keys_end_the_wait_for_an_empty_prefix() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured
        .create_token("reader", r#"key_prefix "open/" { policy = "read" } key "open/no" { policy = "deny" }"#)
        .await;
    let [root, reader] =
        ["root", "reader"].map(|name| format!("X-Consul-Token: {}\r\n", secured.secret(name)));
    let (addr, path) = (secured.api.addr, "/v1/kv/open/empty/?recurse");
    ask(addr, "PUT", "/v1/kv/open/a", &root, "0").await;
    let first = index(&ask(addr, "GET", path, &reader, "").await);
    let pending = wait_for_with(&secured.api, path, first, &reader).await;
    let of_root = wait_for_with(&secured.api, path, first, &root).await;
    for key in ["secret", "open/no"] {
        ask(addr, "PUT", &format!("/v1/kv/{key}"), &root, "1").await;
    }
    let of_root = response_of(of_root).await;
    assert!(of_root.status == 404 && index(&of_root) > first, "{of_root:?}");
    // A client that is behind gets its response after the same pause, so the first pause of the reader is over then.
    ask(addr, "GET", &format!("{path}&index={first}"), &root, "").await;
    assert!(!pending.is_finished(), "hidden keys do not end the wait");
    ask(addr, "PUT", "/v1/kv/open/a", &root, "2").await;
    let second = index(&response_of(pending).await);

    // Keys outside of the prefixes that the token may read do not even wake the query.
    let pending = wait_for_with(&secured.api, path, second, &reader).await;
    let woken = secured.api.backend.woken();
    ask(addr, "PUT", "/v1/kv/secret", &root, "3").await;
    assert_eq!(secured.api.backend.woken(), woken);
    ask(addr, "PUT", "/v1/kv/open/empty/a", &root, "4").await;
    assert_eq!(response_of(pending).await.status, 200);
    secured.api.stop().await;
}

/// Rights are checked again after a wait, so a caller that has lost them receives no new data.
#[tokio::test]
async fn revoked_rights_have_no_effect_after_a_wait() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured
        .create_token("reader", r#"key_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#)
        .await;
    let root = format!("X-Consul-Token: {}\r\n", secured.secret("root"));
    let reader = format!("X-Consul-Token: {}\r\n", secured.secret("reader"));
    let addr = secured.api.addr;
    ask(addr, "PUT", "/v1/kv/a", &root, "1").await;
    let first = ask(addr, "GET", "/v1/kv/a", &reader, "").await;
    assert_eq!(first.status, 200);
    let key = wait_for_with(&secured.api, "/v1/kv/a", index(&first), &reader).await;
    let rules = r#"node_prefix "" { policy = "read" }"#;
    let id = secured.accessor("reader");
    let policy = Policy { id, name: "reader".into(), rules: rules.into(), ..Policy::default() };
    secured.write(AclWrite::UpdatePolicy(Box::new(policy))).await;
    ask(addr, "PUT", "/v1/kv/a", &root, "2").await;
    let answer = response_of(key).await;
    assert_eq!(answer.status, 403);
    assert!(answer.text().ends_with("lacks permission 'key:read' on \"a\""), "{}", answer.text());

    let first = ask(addr, "GET", "/v1/catalog/nodes", &reader, "").await;
    let nodes = wait_for_with(&secured.api, "/v1/catalog/nodes", index(&first), &reader).await;
    secured.write(AclWrite::DeleteToken { accessor: id, caller: None }).await;
    ask(addr, "PUT", "/v1/catalog/register", &root, r#"{"Node":"ash","Address":"10.0.0.2"}"#).await;
    let answer = response_of(nodes).await;
    assert_eq!((answer.status, answer.text()), (403, "ACL not found"));
    secured.api.stop().await;
}

/// DNS queries have no token. They are answered from the part of the catalog that the default token may read.
#[tokio::test]
async fn default_token_determines_the_catalog_for_dns() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    let rules = r#"node_prefix "" { policy = "read" } service "web" { policy = "read" }"#;
    secured.create_token("dns", rules).await;
    let (addr, cluster) = (secured.api.addr, secured.api.backend.cluster.clone());
    let root = format!("X-Consul-Token: {}\r\n", secured.secret("root"));
    let register = async |service: &str| {
        let body = format!(r#"{{"Node":"ash","Address":"10.0.0.9","Service":{{"Service":"{service}"}}}}"#);
        assert_eq!(ask(addr, "PUT", "/v1/catalog/register", &root, &body).await.status, 200);
    };
    register("db").await;
    let (published, stop) = (Arc::new(ArcSwapOption::<Catalog>::empty()), CancellationToken::new());
    let task =
        tokio::spawn(cluster.server().unwrap().clone().publish_permitted(published.clone(), stop.clone()));
    let becomes = async |expected| wait_for_services(&published, expected).await;
    becomes(Some("")).await;
    let set_default = |secret: &str| cluster.tokens().set(TokenPurpose::Default, Secret(secret.into()));
    set_default(&secured.secret("root"));
    becomes(Some("db")).await;
    set_default(&secured.secret("dns"));
    becomes(Some("")).await;
    register("web").await;
    becomes(Some("web")).await;
    let id = secured.accessor("dns");
    let rules = r#"node_prefix "" { policy = "read" } service "db" { policy = "read" }"#;
    let policy = Policy { id, name: "dns".into(), rules: rules.into(), ..Policy::default() };
    secured.write(AclWrite::UpdatePolicy(Box::new(policy))).await;
    becomes(Some("db")).await;
    secured.write(AclWrite::DeleteToken { accessor: id, caller: None }).await;
    becomes(None).await;
    stop.cancel();
    task.await.unwrap();
    secured.api.stop().await;
}

/// Waits until a catalog has these services. `None` waits until there is no catalog.
async fn wait_for_services(published: &ArcSwapOption<Catalog>, expected: Option<&str>) {
    let names = |catalog: Arc<Catalog>| {
        catalog.services().map(|service| service.name().to_string()).collect::<Vec<_>>().join(" ")
    };
    let wait = async {
        while published.load_full().map(names).as_deref() != expected {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("the services do not become {expected:?}"));
}

/// A client agent has a replica of what its default token may read, and follows changes of the token and its rights.
#[tokio::test]
async fn default_token_determines_the_replica_of_a_client_agent() {
    let (mut north, rpc) = start_site("north").await;
    north
        .create_token("dns", r#"node_prefix "" { policy = "read" } service "web" { policy = "read" }"#)
        .await;
    let root = format!("X-Consul-Token: {}\r\n", north.secret("root"));
    for service in ["db", "web"] {
        let body = format!(r#"{{"Node":"ash","Address":"10.0.0.9","Service":{{"Service":"{service}"}}}}"#);
        assert_eq!(ask(north.api.addr, "PUT", "/v1/catalog/register", &root, &body).await.status, 200);
    }
    let server = &north.api.backend.cluster;
    server
        .server()
        .unwrap()
        .propose_unchecked(Command::SetDatacenterId(Uuid::from_u128(7)), None)
        .await
        .unwrap()
        .unwrap();
    let client = Backend::client(rpc.address, Some(strict_acls("north"))).await;
    let (replica, stop) = (client.cluster.replica().unwrap().clone(), CancellationToken::new());
    let task = tokio::spawn(replica.clone().run(Default::default(), stop.clone()));
    let becomes = async |services| wait_for_services(replica.published(), services).await;
    becomes(Some("")).await;
    let set_default =
        |secret: &str| client.cluster.tokens().set(TokenPurpose::Default, Secret(secret.into()));
    set_default(&north.secret("dns"));
    becomes(Some("web")).await;
    assert!(replica.state().borrow().is_filtered);
    set_default(&north.secret("root"));
    becomes(Some("db web")).await;
    let is_complete = replica.state().wait_for(|state| !state.is_filtered).await.is_ok();
    assert!(is_complete && !replica.state().borrow().is_filtered);
    set_default(&north.secret("dns"));
    becomes(Some("web")).await;
    let id = north.accessor("dns");
    let rules = r#"node_prefix "" { policy = "read" } service "db" { policy = "read" }"#;
    let policy = Policy { id, name: "dns".into(), rules: rules.into(), ..Policy::default() };
    north.write(AclWrite::UpdatePolicy(Box::new(policy))).await;
    becomes(Some("db")).await;
    north.write(AclWrite::DeleteToken { accessor: id, caller: None }).await;
    becomes(None).await;
    set_default("");
    becomes(Some("")).await;
    stop.cancel();
    task.await.unwrap();
    north.api.stop().await;
}

/// A server receives replicas of other datacenters with its own token, and does not know what other tokens may read
/// there.
#[tokio::test]
async fn replicas_of_other_datacenters_need_the_token_of_the_server() {
    let secured = Secured::start(DefaultPolicy::Deny).await;
    let cluster = &secured.api.backend.cluster;
    let address = Address { name: "elm.south".into(), address: ([127, 0, 0, 1], 1).into() };
    let (is_alive, round_trip) = (true, None);
    let server = RemoteServer { datacenter: "south".into(), address, is_alive, round_trip };
    cluster.datacenters().unwrap().update(&[server], &Default::default());
    cluster.tokens().set(TokenPurpose::Default, Secret("own".into()));
    for (token, is_accepted) in [("own", true), ("other", false), ("", false)] {
        let (datacenter, token) = ("south".into(), Secret(token.into()));
        let request = ReplicaRequest { datacenter, token, ..ReplicaRequest::default() };
        let parts = cluster.server().unwrap().feed_replica(request.clone());
        assert_eq!(parts.is_ok(), is_accepted, "{request:?}");
    }
    secured.api.stop().await;
}

async fn start_server(acls: AclSettings) -> Running {
    Running::with_backend(Settings::default(), Backend::start_in("north", Some(acls)).await)
}

/// Starts a server of a datacenter with its RPC port.
pub async fn start_site(datacenter: &str) -> (Secured, RpcServer) {
    let backend = Backend::start_in(datacenter, Some(strict_acls(datacenter))).await;
    let rpc = RpcServer::start(RpcServer::bind(), &backend, Settings::default());
    (Secured::of(Running::with_backend(Settings::default(), backend)).await, rpc)
}

/// Tokens are sent with forwarded requests, and the server that answers checks them.
#[tokio::test]
async fn tokens_are_forwarded_with_requests() {
    let ((mut north, north_rpc), (mut south, south_rpc)) =
        (start_site("north").await, start_site("south").await);
    let address = Address { name: "oak.south".into(), address: south_rpc.address };
    let (is_alive, round_trip) = (true, None);
    let server = RemoteServer { datacenter: "south".into(), address, is_alive, round_trip };
    north.api.backend.cluster.datacenters().unwrap().update(&[server], &Default::default());
    let client = Running::with_backend(
        north.api.settings.load().as_ref().clone(),
        Backend::client(north_rpc.address, Some(strict_acls("north"))).await,
    );
    let rules = r#"key_prefix "" { policy = "write" }"#;
    for site in [&mut north, &mut south] {
        site.create_token("global", rules).await;
    }
    north.create_token_for("local", rules, true).await;
    let (global, local) = (north.secret("global"), north.secret("local"));
    let anonymous = "Permission denied: anonymous token lacks permission 'key:write' on \"a\"";
    let lost = "ACL not found";
    let cases = [
        ("", &*global, 200, "true"),
        ("", &*local, 200, "true"),
        ("", "", 403, anonymous),
        ("", "99999999-0000-4000-8000-000000000000", 403, lost),
        ("dc=south", &*global, 200, "true"),
        ("dc=south", &*local, 403, anonymous),
        ("dc=south", "99999999-0000-4000-8000-000000000000", 403, lost),
    ];
    for (agent, addr) in [("server", north.api.addr), ("client agent", client.addr)] {
        for (query, token, status, text) in cases {
            let headers =
                [format!("X-Consul-Token: {token}\r\n"), format!("Authorization: Bearer {token}\r\n")];
            let by_header = headers.map(|header| (format!("/v1/kv/a?{query}"), header));
            let by_parameter = (format!("/v1/kv/a?{query}&token={token}"), String::new());
            for (path, headers) in by_header.into_iter().chain([by_parameter]) {
                let answer = ask(addr, "PUT", &path, &headers, "1").await;
                let is_expected = answer.status == status && answer.text().contains(text);
                assert!(is_expected, "{path} {headers} at the {agent}: {answer:?}");
                let has_prefix = answer.text().starts_with("rpc error making call: ");
                let is_forwarded = agent == "client agent" || !query.is_empty();
                assert_eq!(has_prefix, is_forwarded && status != 200, "{path} at the {agent}: {answer:?}");
            }
        }
    }
    // Tokens can be managed through each agent.
    for addr in [north.api.addr, client.addr] {
        let header = format!("X-Consul-Token: {}\r\n", north.secret("root"));
        let created = ask(addr, "PUT", "/v1/acl/token", &header, "{}").await;
        let created: serde_json::Value = serde_json::from_slice(&created.body).unwrap();
        let header = format!("X-Consul-Token: {}\r\n", created["SecretID"].as_str().unwrap());
        let own = ask(addr, "GET", "/v1/acl/token/self", &header, "").await;
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&own.body).unwrap(), created);
    }
    client.stop().await;
    north.api.stop().await;
    south.api.stop().await;
}

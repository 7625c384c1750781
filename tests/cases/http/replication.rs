//! Tests of datacenters that copy their ACLs from a primary one. `north` is the primary datacenter of `south`. Each has
//! one server in this process.

use lictor_catalog::{Catalog, Secret};
use lictor_cluster::{AclSettings, RemoteServer, TokenPurpose};
use lictor_rpc::Address;
use serde_json::{Value, json};

use super::{
    access_control::{Secured, start_site},
    backend::strict_acls,
    servers::RpcServer,
    *,
};

struct Sites {
    north: Secured,
    north_rpc: RpcServer,
    south: Running,
}

impl Sites {
    /// Starts both datacenters. The tokens `root`, `copier` and `reader` exist in `north`.
    async fn start(replicates_tokens: bool) -> Sites {
        let (mut north, north_rpc) = start_site("north").await;
        north.create_token("copier", r#"acl = "write""#).await;
        north.create_token("reader", r#"acl = "read" key_prefix "" { policy = "read" }"#).await;
        let acls =
            AclSettings { primary_datacenter: "north".into(), replicates_tokens, ..strict_acls("south") };
        let backend = Backend::start_in("south", Some(acls)).await.start_duties().await;
        Sites { north, north_rpc, south: Running::with_backend(Settings::default(), backend) }
    }

    /// Makes `north` known to `south`, and sets the token for the replication.
    fn connect(&self, secret: &str) {
        let address = Address { name: "oak.north".into(), address: self.north_rpc.address };
        let (datacenter, is_alive, round_trip) = ("north".into(), true, None);
        let server = RemoteServer { datacenter, address, is_alive, round_trip };
        let cluster = &self.south.backend.cluster;
        cluster.tokens().set(TokenPurpose::Replication, Secret(secret.into()));
        cluster.datacenters().unwrap().update(&[server], &Default::default());
    }

    /// Waits until the catalog of `south` meets a condition.
    async fn south_has(&self, what: &str, mut condition: impl FnMut(&Catalog) -> bool) {
        let cluster = &self.south.backend.cluster;
        let wait = async {
            while !condition(&cluster.read_source().catalog()) {
                tokio::task::yield_now().await;
            }
        };
        let status = || cluster.server().unwrap().acl_replication();
        timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("south never has {what}: {:?}", status()));
    }

    /// Waits until `south` reports an error of the replication that contains this text.
    async fn south_reports(&self, text: &str) {
        let has_error = || {
            let status = self.south.backend.cluster.server().unwrap().acl_replication().unwrap();
            status.last_error.is_some_and(|(_, error)| error.contains(text))
        };
        self.south_has(text, |_| has_error()).await;
    }

    async fn send(
        &self,
        datacenter: &str,
        token: &str,
        method: &str,
        path: &str,
        body: &str,
    ) -> (u16, String) {
        let addr = if datacenter == "north" { self.north.api.addr } else { self.south.addr };
        let header = if token.is_empty() { String::new() } else { format!("X-Consul-Token: {token}\r\n") };
        let answer = ask(addr, method, path, &header, body).await;
        (answer.status, answer.text().to_string())
    }

    async fn stop(self) {
        self.south.stop().await;
        self.north.api.stop().await;
    }
}

fn parse((status, text): (u16, String)) -> Value {
    assert_eq!(status, 200, "{text}");
    serde_json::from_str(&text).unwrap()
}

#[tokio::test]
async fn missing_rights_of_the_replication_token_are_reported() {
    let sites = Sites::start(true).await;
    let unknown = "99999999-0000-4000-8000-000000000000";
    // Before the first replication, only requests without a token succeed.
    let answer = sites.send("south", unknown, "GET", "/v1/catalog/nodes", "").await;
    assert_eq!(answer, (403, "ACL not found".into()));
    assert_eq!(sites.send("south", "", "GET", "/v1/config/proxy-defaults", "").await, (200, "[]".into()));
    sites.south_reports("No path to datacenter").await;
    sites.connect("");
    sites.south_reports("acl.tokens.replication is not set: Permission denied").await;
    let tokens = sites.south.backend.cluster.tokens();
    tokens.set(TokenPurpose::Replication, Secret(sites.north.secret("reader").as_str().into()));
    sites.south_reports("lacks permission 'acl:write'").await;
    sites.south_has("the policies", |catalog| catalog.policy_by_name("copier").is_some()).await;
    let accessor = sites.north.accessor("reader");
    assert!(sites.south.backend.cluster.read_source().catalog().token(accessor).is_none());

    tokens.set(TokenPurpose::Replication, Secret(sites.north.secret("copier").as_str().into()));
    sites.south_has("the tokens", |catalog| catalog.token(accessor).is_some()).await;
    let (reader, path) = (sites.north.secret("reader"), "/v1/acl/replication");
    assert_eq!(sites.send("south", &reader, "GET", "/v1/kv/a", "").await.0, 404);
    assert_eq!(sites.send("south", unknown, "GET", "/v1/kv/a", "").await, (403, "ACL not found".into()));
    let status = parse(sites.send("south", "", "GET", path, "").await);
    let state = ["Enabled", "Running", "SourceDatacenter", "ReplicationType"].map(|key| status[key].clone());
    assert_eq!(state, [json!(true), json!(true), json!("north"), json!("tokens")]);
    assert!(status["LastErrorMessage"].as_str().unwrap().contains("acl:write"), "{status}");
    sites.stop().await;
}

#[tokio::test]
async fn shared_objects_are_written_in_the_primary_datacenter() {
    let sites = Sites::start(true).await;
    sites.connect(&sites.north.secret("copier"));
    let root = sites.north.secret("root");
    sites.south_has("the tokens", |catalog| catalog.token_by_secret(&root).is_some()).await;
    let policy = r#"{"Name":"new","Rules":"key \"a\" { policy = \"read\" }"}"#;
    let policy = parse(sites.send("south", &root, "PUT", "/v1/acl/policy?dc=south", policy).await);
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    assert_eq!(parse(sites.send("north", &root, "GET", &path, "").await), policy);
    sites.south_has("the new policy", |catalog| catalog.policy_by_name("new").is_some()).await;

    // A global token.
    let body = r#"{"Policies":[{"Name":"new"}]}"#;
    let token = parse(sites.send("south", &root, "PUT", "/v1/acl/token", body).await);
    let (secret, id) = (token["SecretID"].as_str().unwrap(), token["AccessorID"].as_str().unwrap());
    assert_eq!(sites.send("north", secret, "GET", "/v1/kv/a", "").await.0, 404);
    sites.south_has("the global token", |catalog| catalog.token_by_secret(secret).is_some()).await;
    let path = format!("/v1/acl/token/{id}");
    let changed = parse(sites.send("south", &root, "PUT", &path, r#"{"Description":"x"}"#).await);
    assert_eq!(parse(sites.send("north", &root, "GET", &path, "").await), changed);
    assert_eq!(sites.send("south", &root, "DELETE", &path, "").await, (200, "true".into()));
    assert_eq!(sites.send("north", secret, "GET", "/v1/kv/a", "").await.0, 403);
    sites.south_has("no deleted token", |catalog| catalog.token_by_secret(secret).is_none()).await;

    // A local token.
    let body = r#"{"Local":true,"Policies":[{"Name":"global-management"}]}"#;
    let token = parse(sites.send("south", &root, "PUT", "/v1/acl/token", body).await);
    let (secret, id) = (token["SecretID"].as_str().unwrap(), token["AccessorID"].as_str().unwrap());
    assert_eq!(sites.send("south", secret, "GET", "/v1/kv/a", "").await.0, 404);
    assert_eq!(sites.send("north", secret, "GET", "/v1/kv/a", "").await, (403, "ACL not found".into()));
    let (status, text) = sites.send("south", secret, "GET", "/v1/kv/a?dc=north", "").await;
    assert!(status == 403 && text.contains("anonymous token lacks"), "{text}");
    let path = format!("/v1/acl/token/{id}");
    let clone = parse(sites.send("south", &root, "PUT", &format!("{path}/clone"), "{}").await);
    assert_eq!(clone["Local"], true);
    assert_eq!(sites.send("south", &root, "DELETE", &path, "").await, (200, "true".into()));
    let (status, text) = sites.send("south", &root, "DELETE", &path, "").await;
    assert_eq!((status, &*text), (404, "Cannot find token to delete"));

    // The datacenter of the token handles a logout.
    let text = "Permission denied: token wasn't created via login";
    let logout = async |token: &str| sites.send("south", token, "POST", "/v1/acl/logout", "").await;
    assert_eq!(logout(&root).await, (403, format!("rpc error making call: {text}")));
    assert_eq!(logout(clone["SecretID"].as_str().unwrap()).await, (403, text.into()));

    let (status, text) = sites.send("south", "", "PUT", "/v1/acl/bootstrap", "").await;
    assert!(status == 500 && text.contains("ACLs of north"), "{text}");
    let method = r#"{"Name":"m","Type":"jwt","TokenLocality":"global"}"#;
    let (status, text) = sites.send("south", &root, "PUT", "/v1/acl/auth-method", method).await;
    assert!(status == 500 && text.contains("only possible in the primary datacenter north"), "{text}");
    sites.stop().await;
}

#[tokio::test]
async fn copied_tokens_work_without_the_primary_datacenter() {
    let sites = Sites::start(true).await;
    sites.connect(&sites.north.secret("copier"));
    let [root, reader] = ["root", "reader"].map(|name| sites.north.secret(name));
    sites.south_has("the tokens", |catalog| catalog.token_by_secret(&reader).is_some()).await;
    sites.north_rpc.kill();
    sites.south_reports("rpc error").await;
    assert_eq!(sites.send("south", &reader, "GET", "/v1/kv/a", "").await.0, 404);
    let local = sites.send("south", &root, "PUT", "/v1/acl/token", r#"{"Local":true}"#).await;
    assert_eq!(local.0, 200);
    for (path, body) in [("/v1/acl/policy", r#"{"Name":"a"}"#), ("/v1/acl/token", "{}")] {
        let (status, text) = sites.send("south", &root, "PUT", path, body).await;
        assert_eq!(status, 500, "{text}");
        assert!(text.starts_with("rpc error getting client: failed to get conn: "), "{text}");
    }
    sites.stop().await;
}

/// `north` would reject the token, and the query would find nothing.
#[tokio::test]
async fn local_token_of_a_prepared_query_is_not_sent_to_other_datacenters() {
    let sites = Sites::start(true).await;
    sites.connect(&sites.north.secret("copier"));
    let root = sites.north.secret("root");
    sites.south_has("the tokens", |catalog| catalog.token_by_secret(&root).is_some()).await;
    let web = r#"{"Node":"ash","Address":"10.0.0.9","Service":{"Service":"web"}}"#;
    assert_eq!(sites.send("north", &root, "PUT", "/v1/catalog/register", web).await.0, 200);
    let body = r#"{"Local":true,"Policies":[{"Name":"global-management"}]}"#;
    let token = parse(sites.send("south", &root, "PUT", "/v1/acl/token", body).await);
    let failover = json!({"Service": "web", "Failover": {"Datacenters": ["north"]}});
    let query = json!({"Name": "web", "Token": token["SecretID"], "Service": failover}).to_string();
    assert_eq!(sites.send("south", &root, "POST", "/v1/query", &query).await.0, 200);
    let found = parse(sites.send("south", &root, "GET", "/v1/query/web/execute", "").await);
    assert_eq!(found["Nodes"][0]["Node"]["Node"], "ash", "{found}");
    sites.stop().await;
}

/// Other servers may lack the newest local tokens, so they must not send a request for an unknown token to `north`.
#[tokio::test]
async fn only_the_leader_knows_that_a_token_is_not_local() {
    let sites = Sites::start(true).await;
    sites.connect(&sites.north.secret("copier"));
    let root = sites.north.secret("root");
    sites.south_has("the tokens", |catalog| catalog.token_by_secret(&root).is_some()).await;
    let delete = async |accessor: &str| {
        sites.send("south", &root, "DELETE", &format!("/v1/acl/token/{accessor}"), "").await
    };
    let unknown = "99999999-0000-4000-8000-000000000000";
    assert_eq!(delete(unknown).await, (404, "Cannot find token to delete".into()));
    sites.south.backend.stop_raft().await;
    assert_eq!(delete(unknown).await, (500, "No cluster leader".into()));
    let read = sites.send("south", unknown, "GET", "/v1/kv/a?dc=north", "").await;
    assert_eq!(read, (500, "No cluster leader".into()), "the token is not sent to north");
    // This request would reach `north` if the connections of this server had not been closed with Raft.
    let (status, text) = delete(&sites.north.accessor("reader").to_string()).await;
    assert!(status == 500 && text.starts_with("rpc error"), "{text}");
    sites.stop().await;
}

/// Without token replication, `south` has only the policies, the roles and the anonymous token. In this test, the
/// anonymous token has all rights for ACLs.
#[tokio::test]
async fn datacenter_without_tokens_has_no_local_ones() {
    let sites = Sites::start(false).await;
    let (root, anonymous) =
        (sites.north.secret("root"), "/v1/acl/token/00000000-0000-0000-0000-000000000002");
    let links = r#"{"Policies":[{"Name":"copier"}]}"#;
    assert_eq!(sites.send("north", &root, "PUT", anonymous, links).await.0, 200);
    sites.connect(&sites.north.secret("reader"));
    let has_policies = |catalog: &Catalog| {
        catalog.tokens().next().is_some_and(|anonymous| !anonymous.links.policies.is_empty())
    };
    sites.south_has("the anonymous token", has_policies).await;
    assert_eq!(sites.south.backend.cluster.read_source().catalog().tokens().count(), 1);
    let status = parse(sites.send("south", "", "GET", "/v1/acl/replication", "").await);
    assert_eq!((&status["ReplicationType"], &status["Running"]), (&json!("policies"), &json!(true)));
    let needed = "Token replication is required for auth methods to function";
    for (method, path, body, text) in [
        ("PUT", "/v1/acl/token", r#"{"Local":true}"#, "Local tokens are disabled"),
        ("GET", "/v1/acl/auth-methods", "", needed),
        ("PUT", "/v1/acl/binding-rule", "{}", needed),
        ("POST", "/v1/acl/login", "{}", needed),
    ] {
        assert_eq!(sites.send("south", "", method, path, body).await, (500, text.into()), "{path}");
    }
    let tokens = parse(sites.send("south", "", "GET", "/v1/acl/tokens", "").await);
    assert_eq!(tokens.as_array().unwrap().len(), 4, "the primary datacenter lists its tokens");
    sites.stop().await;
}

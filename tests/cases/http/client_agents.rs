//! Tests of access control on agents that do not have the tokens: client agents, and servers of a datacenter that does
//! not copy the tokens of the primary one.

use std::{net::SocketAddr, sync::atomic::Ordering, time::Duration};

use lictor_api::http::Settings;
use lictor_catalog::{AclWrite, Policy, Secret, acl::DefaultPolicy};
use lictor_cluster::{AclSettings, DownPolicy, RemoteServer, TokenPurpose};
use lictor_rpc::{Address, Failure, TokenRequest};
use tokio::{task::JoinHandle, time::timeout};

use super::client::{Answer, DEADLINE, ask};
use super::{
    Running,
    access_control::{Secured, start_site},
    backend::{Backend, strict_acls},
    index, response_of,
    servers::RpcServer,
};
use crate::support::until;

const UNKNOWN: &str = "99999999-0000-4000-8000-000000000000";
const NOT_FOUND: &str = "ACL not found";
/// Identifies the sender in errors if no server says which rights it has.
const NO_SERVER: &str = "AccessorID 'primary-dc-down' lacks permission";
const READS_AGENTS: &str = r#"agent_prefix "" { policy = "read" }"#;

/// Starts a client agent with its server. The server has a strict default policy.
pub async fn start_client(acls: AclSettings) -> (Secured, RpcServer) {
    let (mut secured, server) = start_site("north").await;
    let backend = Backend::client(server.address, Some(acls)).await;
    secured.client = Some(Running::with_backend(Settings::default(), backend));
    (secured, server)
}

/// Replaces the servers that an agent knows. Without one, all its requests to servers fail at once.
fn set_server(agent: &Running, server: Option<&RpcServer>) {
    let address = |server: &RpcServer| Address { name: "oak".into(), address: server.address };
    agent.backend.cluster.rpc().update(&server.map(address).into_iter().collect::<Vec<_>>(), 2);
}

async fn get(agent: &Running, path: &str, secret: &str) -> Answer {
    ask(agent.addr, "GET", path, &format!("X-Consul-Token: {secret}\r\n"), "").await
}

#[track_caller]
fn assert_answer(answer: &Answer, (status, text): (u16, &str)) {
    assert!(answer.status == status && answer.text().contains(text), "wanted {status} {text}: {answer:?}");
}

#[tokio::test]
async fn kinds_of_errors_pass_through_a_client_agent() {
    let (mut secured, _server) = start_client(strict_acls("north")).await;
    secured.run(include_str!("../../http/error_kinds.txt")).await;
}

#[tokio::test]
async fn damaged_header_does_not_count_as_a_missing_one() {
    let (secured, _server) = start_client(strict_acls("north")).await;
    for agent in [&secured.api, secured.agent()] {
        agent
            .backend
            .cluster
            .tokens()
            .set(TokenPurpose::Default, Secret(secured.secret("root").as_str().into()));
        for (header, status) in [
            ("X-Other: é".to_string(), 200),
            (format!("X-Consul-Token: {UNKNOWN}\u{200b}"), 403),
            (format!("Authorization: Bearer “{UNKNOWN}”"), 403),
            (format!("Authorization: Bearer\u{a0}{UNKNOWN}"), 403),
            ("X-Consul-Namespace: équipe".into(), 400),
        ] {
            for (method, path) in [("PUT", "/v1/kv/a"), ("GET", "/v1/kv/a")] {
                let answer = ask(agent.addr, method, path, &format!("{header}\r\n"), "").await;
                assert_eq!(answer.status, status, "{method} with {header}: {answer:?}");
            }
        }
    }
}

#[tokio::test]
async fn client_agent_checks_the_rights_to_its_own_functions() {
    let (mut secured, _server) = start_client(strict_acls("north")).await;
    let script = include_str!("../../http/access_control.txt");
    let tokens = script.lines().filter(|line| line.starts_with("token ")).collect::<Vec<_>>().join("\n");
    let (_, requests) = script.split_once("# Functions of the agent").unwrap();
    let (requests, _) = requests.split_once("# The catalog").unwrap();
    let requests = requests.lines().filter(|line| !line.starts_with("token ")).collect::<Vec<_>>().join("\n");
    secured.run(&format!("{tokens}\n{requests}")).await;

    let client = secured.agent();
    let unknown = get(client, "/v1/agent/self", UNKNOWN).await;
    assert_eq!((unknown.status, unknown.text()), (403, NOT_FOUND));
    let forwarded = get(client, "/v1/kv/a", UNKNOWN).await;
    assert_eq!((forwarded.status, forwarded.text()), (403, "rpc error making call: ACL not found"));
    assert_eq!(get(client, "/v1/agent/version", UNKNOWN).await.status, 200);
}

#[tokio::test]
async fn recovery_token_is_valid_only_on_its_agent() {
    let (secured, _server) = start_client(strict_acls("north")).await;
    let (client, recovery) = (secured.agent(), "recovery");
    client.backend.cluster.tokens().set(TokenPurpose::AgentRecovery, Secret(recovery.into()));
    let forwarded = get(client, "/v1/kv/a", recovery).await;
    assert_eq!((forwarded.status, forwarded.text()), (403, "rpc error making call: ACL not found"));
    set_server(client, None);
    assert_eq!(get(client, "/v1/agent/self", recovery).await.status, 200);
    assert_answer(&get(client, "/v1/agent/host", recovery).await, (403, "AccessorID 'agent-recovery:oak'"));
}

#[tokio::test]
async fn changed_rights_apply_on_client_agents_when_their_ttl_ends() {
    for token_ttl in [Duration::ZERO, Duration::from_secs(3600)] {
        let (mut secured, _server) = start_client(AclSettings { token_ttl, ..strict_acls("north") }).await;
        secured.create_token("reader", READS_AGENTS).await;
        let (id, secret) = (secured.accessor("reader"), secured.secret("reader"));
        assert_eq!(get(secured.agent(), "/v1/agent/self", &secret).await.status, 200);
        let policy = Policy { id, name: "reader".into(), ..Policy::default() };
        secured.write(AclWrite::UpdatePolicy(Box::new(policy))).await;
        let status = async || get(secured.agent(), "/v1/agent/self", &secret).await.status;
        if !token_ttl.is_zero() {
            assert_eq!(status().await, 200);
            continue;
        }
        let is_denied = async { while status().await != 403 {} };
        timeout(DEADLINE, is_denied).await.expect("the server is asked again");
    }
}

#[tokio::test]
async fn down_policy_applies_while_no_server_responds() {
    use DefaultPolicy::{Allow, Deny};
    let (allowed, denied) = ((200, ""), (403, NO_SERVER));
    for (down_policy, default_policy, used, unused) in [
        (DownPolicy::ExtendCache, Deny, allowed, denied),
        (DownPolicy::ExtendCache, Allow, allowed, allowed),
        (DownPolicy::AsyncCache, Deny, allowed, denied),
        (DownPolicy::Deny, Allow, denied, denied),
        (DownPolicy::Allow, Deny, allowed, allowed),
    ] {
        let settings =
            AclSettings { down_policy, default_policy, token_ttl: Duration::ZERO, ..strict_acls("north") };
        let (mut secured, server) = start_client(settings).await;
        for name in ["used", "unused"] {
            secured.create_token(name, READS_AGENTS).await;
        }
        let client = secured.agent();
        let own = async |secret: &str| get(client, "/v1/agent/self", secret).await;
        assert_answer(&own(&secured.secret("used")).await, allowed);
        set_server(client, None);
        for _ in 0..2 {
            assert_answer(&own(&secured.secret("used")).await, used);
            assert_answer(&own(&secured.secret("unused")).await, unused);
            assert_answer(&own(UNKNOWN).await, unused);
        }
        set_server(client, Some(&server));
        assert_answer(&own(&secured.secret("unused")).await, allowed);
        assert_answer(&own(UNKNOWN).await, (403, NOT_FOUND));
    }
}

/// Clients can overload a server on purpose, so an overload must not activate the down policy.
#[tokio::test]
async fn overloaded_server_does_not_count_as_an_outage() {
    for down_policy in [DownPolicy::ExtendCache, DownPolicy::Allow] {
        let settings = AclSettings { down_policy, token_ttl: Duration::ZERO, ..strict_acls("north") };
        let (mut secured, server) = start_client(settings).await;
        secured.create_token("used", READS_AGENTS).await;
        let own = async |secret: &str| get(secured.agent(), "/v1/agent/self", secret).await;
        let used = secured.secret("used");
        assert_answer(&own(&used).await, (200, ""));
        server.handler.rejects_tokens.store(true, Ordering::Relaxed);
        for secret in [&*used, UNKNOWN] {
            assert_answer(&own(secret).await, (500, "overloaded"));
        }
        server.handler.rejects_tokens.store(false, Ordering::Relaxed);
        assert_answer(&own(&used).await, (200, ""));
    }
}

/// A server may lack a token because its catalog is outdated. Without a leader, it cannot determine whether the token
/// exists.
#[tokio::test]
async fn only_the_leader_says_that_a_token_is_unknown() {
    let (secured, _server) = start_site("north").await;
    let describe = async |secret: &str| {
        let request = TokenRequest {
            secret: Secret(secret.into()),
            datacenter: "north".into(),
            ..TokenRequest::default()
        };
        let response = secured.api.backend.cluster.token_resolver().describe(request).await;
        response.map(|response| response.refusal.map(|refusal| refusal.to_string()))
    };
    assert_eq!(describe(UNKNOWN).await, Ok(Some(NOT_FOUND.into())));
    secured.api.backend.stop_raft().await;
    assert_eq!(describe(UNKNOWN).await, Err(Failure::NoLeader));
    assert_eq!(describe(&secured.secret("root")).await, Ok(None));
}

/// Consul removes the least recently used policies from its cache, and then treats them as deleted.
#[tokio::test]
async fn many_other_tokens_do_not_displace_a_token() {
    let (mut secured, _server) =
        start_client(AclSettings { token_ttl: Duration::ZERO, ..strict_acls("north") }).await;
    let names: Vec<String> = (0..140).map(|number| format!("token-{number}")).collect();
    for name in &names {
        secured.create_token(name, READS_AGENTS).await;
        assert_eq!(get(secured.agent(), "/v1/agent/self", &secured.secret(name)).await.status, 200);
    }
    set_server(secured.agent(), None);
    assert_eq!(get(secured.agent(), "/v1/agent/self", &secured.secret(&names[0])).await.status, 200);
}

/// Starts a client agent that also has a replica of the catalog.
async fn start_client_with_replica() -> (Secured, RpcServer) {
    let backend = Backend::with_acls().await;
    let server = RpcServer::start(RpcServer::bind(), &backend, Settings::default());
    let mut secured = Secured::of(Running::with_backend(Settings::default(), backend)).await;
    let root = secured.secret("root");
    let backend = Backend::client_with_replica(server.address, strict_acls("north"), &root).await;
    secured.client = Some(Running::with_backend(Settings::default(), backend));
    (secured, server)
}

async fn register(secured: &Secured, service: &str) -> u64 {
    let body = format!(r#"{{"Node":"ash","Address":"10.0.0.9","Service":{{"Service":"{service}"}}}}"#);
    let root = format!("X-Consul-Token: {}\r\n", secured.secret("root"));
    let answer = ask(secured.api.addr, "PUT", "/v1/catalog/register", &root, &body).await;
    assert_eq!(answer.status, 200);
    secured.api.backend.cluster.read_source().catalog().index()
}

#[tokio::test]
async fn stale_reads_without_a_server_contain_what_the_caller_may_read() {
    let (mut secured, server) = start_client_with_replica().await;
    let rules = r#"node_prefix "" { policy = "read" } service "web" { policy = "read" }"#;
    secured.create_token("reader", rules).await;
    register(&secured, "db").await;
    let index = register(&secured, "web").await;
    let (client, reader) = (secured.agent(), secured.secret("reader"));
    let cluster = &client.backend.cluster;
    until("the replica is current", async || cluster.read_source().catalog().index() >= index).await;
    let services = async |secret: &str| get(client, "/v1/catalog/services?stale", secret).await;
    assert_eq!(services(&reader).await.text(), r#"{"web":[]}"#);
    server.kill();
    set_server(client, None);
    until("the server is lost", async || !cluster.client().unwrap().follows_server()).await;
    let answer = services(&reader).await;
    assert_eq!((answer.status, answer.text()), (200, r#"{"web":[]}"#), "{answer:?}");
    let answer = services(UNKNOWN).await;
    assert_eq!((answer.status, answer.text()), (500, "No known Consul servers"), "the list is not empty");
}

/// The replica may lack the requested objects, so it cannot say when they change.
#[tokio::test]
async fn blocking_queries_with_access_control_wait_at_a_server() {
    let (secured, server) = start_client_with_replica().await;
    register(&secured, "web").await;
    let (client, root) = (secured.agent(), secured.secret("root"));
    let cluster = &client.backend.cluster;
    cluster.tokens().set(TokenPurpose::Default, Secret::default());
    until("the replica lacks objects", async || cluster.replica().unwrap().state().borrow().is_filtered)
        .await;
    let first = get(client, "/v1/catalog/services", &root).await;
    let (addr, path) = (client.addr, format!("/v1/catalog/services?index={}", index(&first)));
    let headers = format!("X-Consul-Token: {root}\r\n");
    let received = *server.handler.received.borrow();
    let pending: JoinHandle<Answer> =
        tokio::spawn(async move { ask(addr, "GET", &path, &headers, "").await });
    until("the query is sent to the server", async || *server.handler.received.borrow() > received).await;
    register(&secured, "db").await;
    assert_eq!(response_of(pending).await.text(), r#"{"consul":[],"db":[],"web":[]}"#);
}

#[tokio::test]
async fn servers_without_the_tokens_ask_the_primary_datacenter() {
    let (mut north, north_rpc) = start_site("north").await;
    let acls =
        AclSettings { primary_datacenter: "north".into(), token_ttl: Duration::ZERO, ..strict_acls("south") };
    let backend = Backend::start_in("south", Some(acls.clone())).await;
    let south_rpc = RpcServer::start(RpcServer::bind(), &backend, Settings::default());
    let south = Running::with_backend(Settings::default(), backend);
    let client = Backend::client_in("south", south_rpc.address, Some(acls)).await;
    let client = Running::with_backend(Settings::default(), client);
    let connect = |address: SocketAddr, is_alive: bool| {
        let address = Address { name: "oak.north".into(), address };
        let server = RemoteServer { datacenter: "north".into(), address, is_alive, round_trip: None };
        south.backend.cluster.datacenters().unwrap().update(&[server], &Default::default());
    };
    connect(north_rpc.address, true);
    let rules = r#"key_prefix "" { policy = "write" } agent_prefix "" { policy = "read" }"#;
    for (name, is_local) in [("global", false), ("unused", false), ("local", true)] {
        north.create_token_for(name, rules, is_local).await;
    }
    let [global, unused, local] = ["global", "unused", "local"].map(|name| north.secret(name));
    for agent in [&south, &client] {
        let own = async |secret: &str| get(agent, "/v1/agent/self", secret).await;
        assert_answer(&own(&global).await, (200, ""));
        assert_answer(&own(&local).await, (403, NOT_FOUND));
        assert_answer(&own(UNKNOWN).await, (403, NOT_FOUND));
        let written = ask(agent.addr, "PUT", &format!("/v1/kv/a?token={global}"), "", "1").await;
        assert_answer(&written, (200, "true"));
        assert_answer(&get(agent, "/v1/kv/a?stale&raw", &global).await, (200, "1"));
    }
    // The primary datacenter also decides what requests without a token may do.
    assert_answer(&get(&south, "/v1/kv/a", "").await, (403, "anonymous token lacks permission"));
    connect(north_rpc.address, false);
    for agent in [&south, &client] {
        assert_answer(&get(agent, "/v1/agent/self", &global).await, (200, ""));
        assert_answer(&get(agent, "/v1/agent/self", &unused).await, (403, NO_SERVER));
    }
}

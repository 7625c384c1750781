//! Requests of other agents on port 8300 need the rights of their token, as those of the HTTP API do.

use std::time::Duration;

use lictor_catalog::{Command, Coordinate, Node, NodeCoordinate, Register, Secret, Service, Target};
use lictor_rpc::{
    Address, Attribution, Body, CallError, Client, HttpRequest, ReplicaRequest, Settings, TokenRequest,
    unpack_rows,
};
use tokio_util::sync::CancellationToken;

use crate::support::Agent;

const ROOT: &str = "5c3a7ae2-1f34-4e0c-9a54-0d8f3b1c2e77";
const UNKNOWN: &str = "0d2f2a53-8c1b-4f1e-a7c4-2b6f0e9d7c35";
const TIME_LIMIT: Duration = Duration::from_secs(60);

fn register(node: &str, service: &str) -> Command {
    let node = Node { name: node.into(), address: "10.0.0.9".into(), ..Node::default() };
    let service = Service { name: service.into(), ..Service::default() };
    Command::Register(Box::new(Register { node, service: Some(service), ..Register::default() }))
}

/// Returns for each kind of request whether it succeeds and returns data.
async fn permitted(client: &Client, secret: &str) -> Vec<&'static str> {
    let secret = Secret(secret.into());
    let mut permitted = Vec::new();
    let mut add = |name, result: Result<bool, CallError>| match result {
        Ok(true) => permitted.push(name),
        Ok(false) | Err(CallError::Forbidden(_)) => {}
        Err(error) => panic!("{name}: {error}"),
    };
    let target = Target::Service("none".into());
    let deregister = Command::Deregister { node: "ash".into(), target };
    for (name, command) in [("register", register("ash", "db")), ("deregister", deregister)] {
        // An unknown service is an error only for callers without the right to its node.
        let reply = client.propose(&command, &secret, Attribution::default()).await;
        add(name, if matches!(reply, Err(CallError::Refused(_))) { Ok(false) } else { reply.map(|_| true) });
    }
    let coordinate = Coordinate { vec: [0.0; 8].into(), ..Coordinate::default() };
    let coordinate = NodeCoordinate { node: "ash".into(), segment: "".into(), coordinate };
    add("coordinate", client.coordinate(&coordinate, &secret).await.map(|()| true));
    let rows = client.node(&"ash".into(), &Default::default(), secret.clone()).await;
    add("node", rows.map(|rows| rows.is_some_and(|rows| rows.node.is_some())));
    let token = TokenRequest { secret: secret.clone(), ..TokenRequest::default() };
    add("token", client.token(&token, TIME_LIMIT).await.map(|response| !response.rows.is_empty()));
    let headers = vec![("x-consul-token".into(), secret.0.to_string())];
    let request =
        HttpRequest { method: "GET".into(), uri: "/v1/kv/a".into(), headers, ..HttpRequest::default() };
    let response = client.http(request, Body::Whole(Default::default()), true, TIME_LIMIT).await;
    add("http", response.map(|(head, _)| head.status != 403));
    let replica = async {
        let mut parts =
            client.replica(ReplicaRequest { token: secret, ..ReplicaRequest::default() }, &[]).await?;
        let mut text = String::new();
        loop {
            let part = parts.next().await?;
            text += &format!("{:?}", unpack_rows(&part.rows).unwrap());
            if part.end.is_some() {
                return Ok(text.contains("10.0.0.9"));
            }
        }
    };
    add("replica", replica.await);
    permitted
}

#[test]
fn requests_between_agents_need_rights() {
    let config = format!(
        r#"-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}" }} }}"#
    );
    let agent = Agent::start(&["-dev", &config]);
    agent.wait_for_log("agent running!");
    let create = |path: &str, body: &str| {
        let (status, text) = agent.request("PUT", &format!("{path}?token={ROOT}"), body);
        assert_eq!(status, 200, "{text}");
        text
    };
    let token = |rules: &str| {
        let name = rules.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
        let policy = serde_json::json!({ "Name": name, "Rules": rules });
        create("/v1/acl/policy", &policy.to_string());
        let token = create("/v1/acl/token", &format!(r#"{{"Policies":[{{"Name":"{name}"}}]}}"#));
        let token: serde_json::Value = serde_json::from_str(&token).unwrap();
        token["SecretID"].as_str().unwrap().to_string()
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let stop = CancellationToken::new();
        let client = Client::new(Settings::default(), stop.clone());
        client.update(&[Address { name: "oak".into(), address: (agent.address, 8300).into() }], 2);
        client
            .propose(&register("ash", "db"), &Secret(ROOT.into()), Attribution::default())
            .await
            .unwrap()
            .unwrap();
        for (secret, expected) in [
            (
                ROOT.to_string(),
                &["register", "deregister", "coordinate", "node", "token", "http", "replica"][..],
            ),
            (UNKNOWN.into(), &[]),
            // The anonymous token exists, but has no rights. An unchanged registration needs none for its node.
            (String::new(), &["token"]),
            (token(r#"service "web" { policy = "write" }"#), &["token"]),
            (token(r#"node "ash" { policy = "read" }"#), &["node", "token", "replica"]),
            (
                token(r#"node "ash" { policy = "write" }"#),
                &["deregister", "coordinate", "node", "token", "replica"],
            ),
            (token(r#"service "db" { policy = "write" }"#), &["register", "token"]),
            (token(r#"key_prefix "" { policy = "read" }"#), &["token", "http"]),
        ] {
            assert_eq!(permitted(&client, &secret).await, expected, "{secret}");
        }
        // Commands that only servers write are rejected even with all rights.
        let other = client
            .propose(&Command::ForgetTombstones { upto: 1 }, &Secret(ROOT.into()), Attribution::default())
            .await;
        assert!(matches!(other, Err(CallError::Refused(_))), "{other:?}");
        stop.cancel();
    });
}

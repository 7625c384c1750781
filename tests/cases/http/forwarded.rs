//! Tests of requests that client agents forward to servers.

use lictor_api::http::{Mode, Rates};
use lictor_rpc::{Failure, Handler, HttpRequest};
use tokio_stream::StreamExt;

use super::{servers::RpcServer, *};
use crate::support::until;

/// A server that receives requests from other agents.
struct ForwardingServer {
    backend: Backend,
    rpc: RpcServer,
}

impl ForwardingServer {
    async fn start(settings: Settings) -> ForwardingServer {
        let backend = Backend::start().await;
        let rpc = RpcServer::start(RpcServer::bind(), &backend, settings);
        ForwardingServer { backend, rpc }
    }

    async fn ask(
        &self,
        method: &str,
        uri: &str,
        body: &'static str,
    ) -> (u16, Vec<(String, String)>, Vec<u8>) {
        let request = HttpRequest { method: method.into(), uri: uri.into(), ..HttpRequest::default() };
        let pieces = Box::pin(tokio_stream::once(Ok(body.into())));
        let (response, mut pieces) = self.rpc.handler.clone().http(request, pieces).await.unwrap();
        let mut body = Vec::new();
        while let Some(piece) = timeout(DEADLINE, pieces.next()).await.unwrap() {
            body.extend_from_slice(&piece.unwrap());
        }
        (response.status, response.headers, body)
    }

    /// Starts a client agent that forwards requests to this server.
    async fn client(&self) -> Running {
        Running::with_backend(Settings::default(), Backend::client(self.rpc.address, None).await)
    }
}

/// Agents can reach the RPC port without the right to write to this agent's own HTTP API.
#[tokio::test]
async fn servers_reject_forwarded_requests_for_agent_routes() {
    let server = ForwardingServer::start(Settings::default()).await;
    let check = r#"{"Name": "x", "Interval": "10s", "Args": ["/bin/true"]}"#;
    let own = [
        ("PUT", "/v1/agent/leave", ""),
        ("PUT", "/v1/agent/check/register", check),
        ("PUT", "/v1/agent/service/register", r#"{"Name": "web"}"#),
        ("PUT", "/v1/agent/service/deregister/web", ""),
        ("PUT", "/v1/agent/maintenance?enable=true", ""),
        ("PUT", "/v1/agent/reload", ""),
        ("PUT", "/v1/agent/join/10.0.0.9", ""),
        ("PUT", "/v1/agent/force-leave/elm", ""),
        ("GET", "/v1/agent/self", ""),
        ("GET", "/v1/agent/host", ""),
        ("GET", "/v1/agent/monitor", ""),
        ("GET", "/v1/agent/metrics", ""),
        ("GET", "/v1/agent/metrics/stream", ""),
        ("GET", "/v1/agent/health/service/name/web", ""),
        ("GET", "/v1/event/list", ""),
        ("OPTIONS", "/v1/agent/self", ""),
        ("PUT", "/v1/agent/token/default", ""),
    ];
    for (method, uri, body) in own {
        assert_eq!(server.ask(method, uri, body).await.0, 403, "{method} {uri}");
    }
    assert!(!server.backend.agent.left.load(Ordering::SeqCst));
    assert_eq!(
        server.ask("PUT", "/v1/kv/a", "x").await.0,
        200,
        "servers answer forwarded requests about the datacenter"
    );
}

/// The client agent rejects these requests itself, so it needs no server.
#[tokio::test]
async fn client_agents_reject_requests_about_tokens_without_access_control() {
    let no_server = Backend::client(([127, 0, 0, 1], 1).into(), None).await;
    let client = Running::with_backend(Settings::default(), no_server);
    let answer = get(client.addr, "/v1/acl/tokens?dc=unknown").await;
    assert_eq!((answer.status, answer.text()), (401, "ACL support disabled"));
    client.stop().await;
}

#[tokio::test]
async fn forwarded_responses_have_common_headers_only_once() {
    // The limit rejects the third request before its handler runs.
    let rates = Rates { mode: Mode::Enforcing, reads_per_sec: Some(0.1), writes_per_sec: None };
    let server = ForwardingServer::start(Settings { rates, ..Settings::default() }).await;
    let client = server.client().await;
    for (path, status) in [("/v1/kv/none", 404), ("/v1/kv/none?ns=x", 400), ("/v1/kv/none", 429)] {
        let answer = get(client.addr, path).await;
        assert_eq!(answer.status, status, "{path}");
        for name in ["vary", "x-consul-default-acl-policy"] {
            let count = answer.headers.iter().filter(|(other, _)| other.eq_ignore_ascii_case(name)).count();
            assert_eq!(count, 1, "{name} of {path}: {answer:?}");
        }
    }
    client.stop().await;
}

#[tokio::test]
async fn long_errors_of_servers_are_not_compressed() {
    let server = ForwardingServer::start(Settings::default()).await;
    let client = server.client().await;
    let path = format!("/v1/catalog/nodes?filter={}==1", "x".repeat(3_000));
    let plain = get(client.addr, &path).await;
    assert_eq!(plain.status, 500);
    assert!(plain.text().starts_with("rpc error making call: ") && plain.body.len() > 1_400, "{plain:?}");
    let zipped = ask(client.addr, "GET", &path, "Accept-Encoding: gzip\r\n", "").await;
    assert_eq!((zipped.header("content-encoding"), &zipped.body), (None, &plain.body));
    client.stop().await;
}

/// Blocking queries also respond with the current data if the client agent stops, not only if the server stops.
#[tokio::test]
async fn forwarded_blocking_queries_return_when_the_agent_stops() {
    let server = ForwardingServer::start(Settings::default()).await;
    let client = server.client().await;
    server.ask("PUT", "/v1/kv/a", "x").await;
    let path = format!("/v1/kv/a?raw&wait=10m&index={}", index(&get(client.addr, "/v1/kv/a").await));
    let addr = client.addr;
    let pending = tokio::spawn(async move { get(addr, &path).await });
    until("the query to wait on the server", async || server.backend.waiting() > 0).await;
    client.shutdown.cancel();
    let answer = timeout(DEADLINE, pending).await.unwrap().unwrap();
    assert_eq!((answer.status, answer.text()), (200, "x"), "{answer:?}");
    client.stop().await;
}

#[tokio::test]
async fn stopping_server_leaves_only_a_wait_for_checks_by_state_to_another_server() {
    let backend = Backend::start().await;
    let stop = CancellationToken::new();
    let api = backend.api(Arc::new(ArcSwap::from_pointee(Settings::default())), stop.clone());
    let handler = Server::bind(&[], Vec::new()).unwrap().forward_handler(api);
    stop.cancel();
    for (uri, expected) in [
        ("/v1/health/state/any?index=99", Err(Failure::NoLeader)),
        ("/v1/health/state/any", Ok(200)),
        ("/v1/catalog/nodes?index=99", Ok(200)),
    ] {
        let request = HttpRequest { method: "GET".into(), uri: uri.into(), ..HttpRequest::default() };
        let result = handler.answer(None, request, Box::pin(tokio_stream::empty())).await;
        assert_eq!(result.map(|(response, _)| response.status), expected, "{uri}");
    }
}

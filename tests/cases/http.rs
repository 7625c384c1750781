//! Tests of the HTTP API over real sockets, with an agent in memory. `tests/http/*.txt` contains requests and their
//! expected responses. The Rust tests cover malformed requests, limits, blocking queries and the shutdown.

mod access_control;
pub mod backend;
mod blocking;
mod cached_lists;
pub mod client;
mod client_agents;
mod config_entries;
mod datacenters;
mod forwarded;
mod history;
mod intentions;
mod kubernetes_login;
mod limits;
mod registrations;
mod replication;
mod rights;
mod script;
mod servers;

use std::{
    io::Read,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use backend::Backend;
use client::{Answer, DEADLINE, ask, connect, get, put, put_bytes, send};
use lictor_api::http::{Counters, Limits, Server, Settings, response_header};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::support::{self, Folder};

/// A running HTTP server with its agent.
struct Running {
    addr: SocketAddr,
    backend: Backend,
    settings: Arc<ArcSwap<Settings>>,
    counters: Arc<Counters>,
    shutdown: CancellationToken,
    task: JoinHandle<std::io::Result<()>>,
}

impl Running {
    async fn start(settings: Settings) -> Running {
        Running::with_backend(settings, Backend::start().await)
    }

    fn with_backend(settings: Settings, backend: Backend) -> Running {
        let server = Server::bind(&[([127, 0, 0, 1], 0).into()], Vec::new()).unwrap();
        let counters = server.counters().clone();
        let (addr, shutdown) = (server.addrs()[0], CancellationToken::new());
        let settings = Arc::new(ArcSwap::from_pointee(settings));
        let api = backend.api(settings.clone(), shutdown.clone());
        tokio::spawn(api.clone().follow_mesh());
        let task = tokio::spawn(server.run(api));
        Running { addr, backend, settings, counters, shutdown, task }
    }

    async fn stop(self) {
        self.shutdown.cancel();
        timeout(DEADLINE, self.task).await.expect("the server stops in time").unwrap().unwrap();
    }
}

/// Returns `true` in a process where a handler panics if it reads a parameter that its route is described without.
/// Elsewhere it runs the calling test in such a process, so that other tests are not affected.
fn checks_parameters() -> bool {
    let descriptions = std::fs::canonicalize("src/api/http/v1/routes.txt").unwrap();
    support::is_own_process(&[("LICTOR_DOCUMENTED_ROUTES", descriptions.display().to_string())])
}

async fn run_script(script: &str) {
    if !checks_parameters() {
        return;
    }
    let api = Running::start(Settings::default()).await;
    script::run(api.addr, script).await;
    api.stop().await;
}

macro_rules! scripts {
    ($($name:ident)*) => {$(
        #[tokio::test]
        async fn $name() {
            run_script(include_str!(concat!("../http/", stringify!($name), ".txt"))).await;
        }
    )*};
}

scripts! { agent catalog compatibility confirm_failed coordinate decoding event explain fields filter health kv metrics overview parameters ports proxy query register service_list session status transport txn unsupported }

#[tokio::test]
async fn operator() {
    if !checks_parameters() {
        return;
    }
    let api = Running::with_backend(Settings::default(), Backend::with_duties().await);
    script::run(api.addr, include_str!("../http/operator.txt")).await;
    api.stop().await;
}

/// Sends the requests in `acl.txt` to a server with access control.
#[tokio::test]
async fn acl() {
    if !checks_parameters() {
        return;
    }
    let api = Running::with_backend(Settings::default(), Backend::with_acls().await);
    script::run(api.addr, include_str!("../http/acl.txt")).await;
    api.stop().await;
}

#[tokio::test]
async fn templated_policies() {
    let api = Running::with_backend(Settings::default(), Backend::with_acls().await);
    script::run(api.addr, include_str!("../http/templated_policies.txt")).await;
    api.stop().await;
}

#[tokio::test]
async fn acls_can_be_bootstrapped_again_with_a_file() {
    let api = Running::with_backend(Settings::default(), Backend::with_acls().await);
    let folder = Folder::new();
    *api.backend.agent.data_dir.lock().unwrap() = Some(folder.to_path_buf());
    let file = folder.join("acl-bootstrap-reset");
    assert_eq!(put(api.addr, "/v1/acl/bootstrap", "").await.status, 200);
    let refused = put(api.addr, "/v1/acl/bootstrap", "").await;
    assert_eq!(refused.status, 403);
    let (_, index) = refused.text().split_once("(reset index: ").unwrap();
    let index = index.split(')').next().unwrap();
    std::fs::write(&file, "1").unwrap();
    let refused = put(api.addr, "/v1/acl/bootstrap", "").await;
    let expected = format!("Invalid bootstrap reset index (specified 1, reset index: {index})");
    assert_eq!((refused.status, refused.text()), (500, &*expected));
    std::fs::write(&file, format!("{index}\n")).unwrap();
    assert_eq!(put(api.addr, "/v1/acl/bootstrap", "").await.status, 200);
    assert!(!file.exists(), "the file permits only one bootstrap");
    api.stop().await;
}

#[tokio::test]
async fn login() {
    let api = Running::with_backend(Settings::default(), Backend::with_acls().await);
    let issuer = support::jwt::Issuer::new();
    let (provider, fetches) = serve_keys(issuer.key_set()).await;
    let mut script =
        include_str!("../http/login.txt").replace("$KEY", &issuer.public_key_pem().replace('\n', "\\n"));
    for (name, claims) in [
        ("bob", json!({ "sub": "Bob", "groups": ["ops"] })),
        ("none", json!({ "sub": "Bob", "groups": ["sales"] })),
        ("issuer", json!({ "iss": "other" })),
        ("audience", json!({ "aud": "other" })),
        ("expired", json!({ "exp": 1 })),
        ("space", json!({ "sub": "a b", "groups": ["ops"] })),
        ("eve", json!({ "sub": "eve", "groups": "dev" })),
        ("zoe", json!({ "sub": "zoe", "groups": "dev" })),
        ("node1", json!({ "sub": "node1" })),
        ("provider", json!({ "iss": provider })),
        ("forged", json!({ "sub": "bob" })),
    ] {
        let signer = if name == "forged" { &support::jwt::Issuer::new() } else { &issuer };
        script = script.replace(&format!("$jwt-{name}\""), &format!("{}\"", signer.sign(&claims)));
    }
    script::run(api.addr, &script.replace("$PROVIDER", &provider)).await;
    let fetches = fetches.load(Ordering::SeqCst);
    assert_eq!(fetches, 4, "keys are fetched when an auth method is written, and once for its logins");
    api.stop().await;
}

/// Starts an OpenID provider with these keys. Returns its URL, and how often the keys were fetched.
async fn serve_keys(keys: serde_json::Value) -> (String, Arc<AtomicUsize>) {
    let fetches = Arc::new(AtomicUsize::new(0));
    let counter = fetches.clone();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let discovery = json!({ "issuer": url, "jwks_uri": format!("{url}/keys") });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = vec![0; 4096];
            let length = stream.read(&mut head).await.unwrap();
            let head = String::from_utf8_lossy(&head[..length]).into_owned();
            let (status, body) = match head.split(' ').nth(1) {
                Some("/keys") => {
                    counter.fetch_add(1, Ordering::SeqCst);
                    ("200 OK", keys.to_string())
                }
                Some("/.well-known/openid-configuration") => ("200 OK", discovery.to_string()),
                _ => ("404 Not Found", String::new()),
            };
            let reply = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(reply.as_bytes()).await.unwrap();
        }
    });
    (url, fetches)
}

const WEB: &str = r#"{"Node":"oak","Address":"10.0.0.1","Service":{"Service":"web","Port":80}}"#;
const DB: &str = r#"{"Node":"oak","Address":"10.0.0.1","Service":{"Service":"db","Port":5432}}"#;

#[tokio::test]
async fn malformed_requests_are_rejected_and_close_the_connection() {
    let api = Running::start(Settings::default()).await;
    let long = format!("GET /v1/status/leader HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n", "x".repeat(20_000));
    let cases = [
        ("nonsense\r\n\r\n", 400),
        ("GET /v1/kv/%zz HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        ("GET /v1/status/leader HTTP/1.1\r\n\r\n", 400),
        ("GET /v1/status/leader HTTP/1.1\r\nHost a\r\n\r\n", 400),
        (&long, 431),
    ];
    for (request, status) in cases {
        let mut stream = connect(api.addr).await;
        stream.write_all(request.as_bytes()).await.unwrap();
        assert_eq!(Answer::read(&mut stream).await.status, status, "{request:.40}");
        let ended = timeout(DEADLINE, stream.read(&mut [0; 16])).await.expect("the connection ends");
        assert!(matches!(ended, Ok(0) | Err(_)), "{request:.40}");
    }
    let no_host = send(api.addr, "GET /v1/status/leader HTTP/1.1\r\n\r\n").await;
    assert_eq!(no_host.text(), "400 Bad Request: missing required Host header");
    let old = send(api.addr, "GET /v1/status/leader HTTP/1.0\r\n\r\n").await;
    assert_eq!((old.status, old.text()), (200, "\"10.0.0.1:8300\""));
    api.stop().await;
}

#[tokio::test]
async fn random_bytes_do_not_stop_the_server() {
    let api = Running::start(Settings::default()).await;
    let mut random = fastrand::Rng::with_seed(7);
    let model = b"PUT /v1/catalog/register?x=%41 HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\n{\"}";
    for _ in 0..300 {
        let mut bytes = model.to_vec();
        for _ in 0..random.usize(1..6) {
            let at = random.usize(0..bytes.len());
            bytes[at] = random.u8(..);
        }
        let mut stream = connect(api.addr).await;
        stream.write_all(&bytes).await.unwrap();
        let _ = stream.shutdown().await;
        let _ =
            timeout(DEADLINE, stream.read_to_end(&mut Vec::new())).await.expect("the connection is closed");
    }
    assert_eq!(get(api.addr, "/v1/status/leader").await.status, 200);
    api.stop().await;
}

#[tokio::test]
async fn connections_are_reused_for_several_requests() {
    let api = Running::start(Settings::default()).await;
    let mut stream = connect(api.addr).await;
    for _ in 0..3 {
        stream.write_all(b"GET /v1/status/peers HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        assert_eq!(Answer::read(&mut stream).await.text(), "[\"10.0.0.1:8300\"]");
    }
    // A body in chunks, with `Expect: 100-continue`.
    let head = "PUT /v1/catalog/register HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    assert_eq!(Answer::read(&mut stream).await.status, 100);
    let (one, two) = WEB.split_at(20);
    let chunks = format!("{:x}\r\n{one}\r\n{:x}\r\n{two}\r\n0\r\n\r\n", one.len(), two.len());
    stream.write_all(chunks.as_bytes()).await.unwrap();
    assert_eq!(Answer::read(&mut stream).await.text(), "true");
    api.stop().await;
}

#[tokio::test]
async fn header_names_are_written_as_consul_writes_them() {
    let api = Running::start(Settings::default()).await;
    let answer = get(api.addr, "/v1/catalog/nodes").await;
    for name in
        ["X-Consul-Index", "X-Consul-Default-Acl-Policy", "X-Consul-Knownleader", "X-Consul-Lastcontact"]
    {
        assert!(answer.headers.iter().any(|(other, _)| other == name), "{name} in {:?}", answer.headers);
    }
    api.stop().await;
}

#[tokio::test]
async fn cached_responses_have_cache_headers_and_need_no_leader() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let cache = |answer: &Answer| {
        (answer.header("x-cache").map(String::from), answer.header("age").map(String::from))
    };
    let hit = (Some("HIT".to_string()), Some("0".to_string()));
    for path in ["/v1/health/service/web", "/v1/catalog/service/web", "/v1/catalog/services"] {
        assert_eq!(cache(&get(api.addr, path).await), (None, None), "{path}");
        assert_eq!(cache(&get(api.addr, &format!("{path}?cached")).await), hit, "{path}");
    }
    let control = |value: &str| format!("Cache-Control: {value}\r\n");
    let header = control("max-age=30, must-revalidate");
    let pending = ask(api.addr, "GET", "/v1/health/service/web?cached", &header, "").await;
    assert_eq!(cache(&pending), hit);
    for path in ["/v1/health/service/web?cached", "/v1/catalog/nodes"] {
        let bad = ask(api.addr, "GET", path, &control("max-age=soon"), "").await;
        assert_eq!((bad.status, bad.text()), (400, "Invalid Cache-Control header."), "{path}");
    }
    assert_eq!(
        cache(&get(api.addr, "/v1/catalog/nodes?cached").await),
        (None, None),
        "Consul caches no nodes"
    );
    api.backend.stop_raft().await;
    assert_eq!(get(api.addr, "/v1/health/service/web").await.status, 500);
    let answer = get(api.addr, "/v1/health/service/web?cached").await;
    assert_eq!((answer.status, answer.header("x-consul-knownleader")), (200, Some("false")));
    let settings = Settings { use_cache: false, ..Settings::default() };
    api.settings.store(Arc::new(settings));
    assert_eq!(get(api.addr, "/v1/health/service/web?cached").await.status, 500, "`?cached` has no effect");
    api.stop().await;
}

#[tokio::test]
async fn long_responses_are_compressed_on_request() {
    let api = Running::start(Settings::default()).await;
    for node in 0..400 {
        let body = format!(r#"{{"Node":"n{node}","Address":"10.0.0.1"}}"#);
        assert_eq!(put(api.addr, "/v1/catalog/register", &body).await.text(), "true");
    }
    let plain = get(api.addr, "/v1/catalog/nodes").await;
    let zipped = ask(api.addr, "GET", "/v1/catalog/nodes", "Accept-Encoding: gzip\r\n", "").await;
    assert_eq!(zipped.header("content-encoding"), Some("gzip"));
    assert_eq!(zipped.header("vary"), Some("Accept-Encoding"));
    let mut unzipped = Vec::new();
    flate2::read::GzDecoder::new(&*zipped.body).read_to_end(&mut unzipped).unwrap();
    assert_eq!(unzipped, plain.body);
    let short = ask(api.addr, "GET", "/v1/status/leader", "Accept-Encoding: gzip\r\n", "").await;
    assert_eq!(short.header("content-encoding"), None);
    api.stop().await;
}

#[tokio::test]
async fn changed_settings_apply_to_the_next_request() {
    let api = Running::start(Settings::default()).await;
    assert_eq!(get(api.addr, "/v1/status/peers").await.text(), "[\"10.0.0.1:8300\"]");
    let response_headers = vec![response_header("X-Team", "oak").unwrap()];
    api.settings.store(Arc::new(Settings { pretty: true, response_headers, ..Settings::default() }));
    let pretty = get(api.addr, "/v1/status/peers").await;
    assert_eq!(pretty.text(), "[\n    \"10.0.0.1:8300\"\n]\n");
    assert_eq!(pretty.header("x-team"), Some("oak"));
    assert_eq!(get(api.addr, "/nowhere").await.header("x-team"), Some("oak"));
    assert!(response_header("no good", "x").is_err() && response_header("x", "a\nb").is_err());
    assert_eq!(response_header("X-Team", "équipe").unwrap().1.as_bytes(), "équipe".as_bytes());
    api.stop().await;
}

/// Sends a blocking query, and returns once the server waits for a change.
async fn wait_for(api: &Running, path: &str, index: u64) -> JoinHandle<Answer> {
    wait_for_with(api, path, index, "").await
}

/// Works like `wait_for`, with these headers in the request.
async fn wait_for_with(api: &Running, path: &str, index: u64, headers: &str) -> JoinHandle<Answer> {
    let (addr, before, headers) = (api.addr, api.backend.waiting(), headers.to_string());
    let path = format!("{path}{}index={index}", if path.contains('?') { "&" } else { "?" });
    let pending = tokio::spawn(async move { ask(addr, "GET", &path, &headers, "").await });
    settle(api, before + 1).await;
    pending
}

async fn settle(api: &Running, waiting: usize) {
    let settled = async {
        while api.backend.waiting() != waiting {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, settled).await.unwrap_or_else(|_| panic!("{} wait", api.backend.waiting()));
}

/// Sends the coordinate of a node, and returns once the catalog contains it.
async fn put_coordinate(api: &Running, node: &str, x: u64) {
    let before = index(&get(api.addr, "/v1/coordinate/nodes").await);
    let body = format!(r#"{{"Node":"{node}","Coord":{{"Vec":[{x},0,0,0,0,0,0,0]}}}}"#);
    put(api.addr, "/v1/coordinate/update", &body).await;
    get(api.addr, &format!("/v1/coordinate/nodes?index={before}")).await;
}

async fn response_of(pending: JoinHandle<Answer>) -> Answer {
    timeout(DEADLINE, pending).await.expect("the query returns").unwrap()
}

fn index(answer: &Answer) -> u64 {
    answer.header("x-consul-index").expect("the response has an index").parse().unwrap()
}

#[tokio::test]
async fn transactions_are_limited_in_size() {
    let api = Running::start(Settings::default()).await;
    let ops = |count: usize| vec![r#"{"KV":{"Verb":"get-or-empty","Key":"a"}}"#; count].join(",");
    assert_eq!(put(api.addr, "/v1/txn", &format!("[{}]", ops(128))).await.status, 200);
    let refused = put(api.addr, "/v1/txn", &format!("[{}]", ops(129))).await;
    assert_eq!(
        (refused.status, refused.text()),
        (413, "Transaction contains too many operations (129 > 128)")
    );
    let mut settings = Settings::default();
    settings.limits.kv_value_bytes_max = 4;
    api.settings.store(Arc::new(settings));
    let refused = put(api.addr, "/v1/txn", r#"[{"KV":{"Verb":"set","Key":"k","Value":"MTIzNDU="}}]"#).await;
    assert_eq!((refused.status, refused.text()), (413, "Value for key \"k\" is too large (5 > 4 bytes)"));
    api.stop().await;
}

/// Requests that only the leader may answer fail after the hold time.
#[tokio::test]
async fn requests_for_the_leader_fail_without_one() {
    let api = Running::with_backend(Settings::default(), Backend::without_leader().await);
    let refused = |answer: &Answer| (answer.status, answer.text()) == (500, "No cluster leader");
    assert!(refused(&get(api.addr, "/v1/catalog/nodes?stale").await), "the agent has no data yet");
    api.backend.lead().await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    api.backend.stop_raft().await;
    assert!(refused(&get(api.addr, "/v1/catalog/nodes").await));
    assert!(refused(&get(api.addr, "/v1/catalog/nodes?consistent").await));
    assert!(refused(&put(api.addr, "/v1/catalog/register", WEB).await));
    assert!(refused(&put(api.addr, "/v1/kv/a?cas=0", "x").await));
    assert!(refused(&put(api.addr, "/v1/session/create", "").await));
    let get_key = r#"[{"KV":{"Verb":"get-or-empty","Key":"a"}}]"#;
    assert!(refused(&put(api.addr, "/v1/txn", get_key).await));
    for (path, text) in [
        ("/v1/status/leader", "\"\""),
        ("/v1/status/peers", "[\"10.0.0.1:8300\"]"),
        ("/v1/catalog/datacenters", "[\"north\"]"),
        ("/v1/agent/services", "{}"),
        ("/v1/event/list", "[]"),
    ] {
        let answer = get(api.addr, path).await;
        assert_eq!((answer.status, answer.text()), (200, text), "{path}");
    }
    for path in ["agent/self", "agent/members", "catalog/nodes?stale", "operator/raft/configuration?stale"] {
        assert_eq!(get(api.addr, &format!("/v1/{path}")).await.status, 200, "{path}");
    }
    assert_eq!(put(api.addr, "/v1/txn?stale", get_key).await.status, 200, "it only reads");
    assert!(refused(&put(api.addr, "/v1/txn?stale", r#"[{"KV":{"Verb":"delete","Key":"a"}}]"#).await));
    api.backend.agent.fails.store(true, Ordering::SeqCst);
    let reload = put(api.addr, "/v1/agent/reload", "").await;
    assert_eq!((reload.status, reload.text()), (500, "a.hcl:3: unknown key"));
    api.stop().await;
}

#[tokio::test]
async fn responses_say_how_up_to_date_the_server_is() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    put(api.addr, "/v1/kv/a", "x").await;
    let paths = ["/v1/catalog/nodes?stale", "/v1/kv/a?stale", "/v1/health/service/web?cached"];
    let contact = async |path| {
        let answer = get(api.addr, path).await;
        assert_eq!(answer.status, 200, "{path}");
        let known = answer.header("x-consul-knownleader").unwrap() == "true";
        (known, answer.header("x-consul-lastcontact").unwrap().parse::<u64>().unwrap())
    };
    for path in paths {
        assert_eq!(contact(path).await, (true, 0), "{path}");
    }
    api.backend.stop_raft().await;
    for path in paths {
        assert!(!contact(path).await.0, "{path}");
    }
    api.stop().await;
}

/// A starting server does not answer from an old catalog. It holds requests until there is a leader.
#[tokio::test]
async fn requests_wait_for_a_leader() {
    let api = Running::with_backend(Settings::default(), Backend::starting().await);
    let addr = api.addr;
    let write = tokio::spawn(async move { put(addr, "/v1/kv/a", "x").await });
    let read = tokio::spawn(async move { get(addr, "/v1/catalog/nodes?consistent").await });
    let stale = tokio::spawn(async move { get(addr, "/v1/catalog/nodes?stale").await });
    assert_eq!(get(addr, "/v1/status/leader").await.text(), "\"\"");
    assert!(!write.is_finished() && !read.is_finished() && !stale.is_finished());
    api.backend.lead().await;
    assert_eq!(response_of(write).await.text(), "true");
    assert_eq!(response_of(read).await.status, 200);
    assert_eq!(response_of(stale).await.status, 200);
    api.stop().await;
}

#[test]
fn bind_error_names_the_port_and_its_setting() {
    let first = Server::bind(&[([127, 0, 0, 1], 0).into()], Vec::new()).unwrap();
    let taken = first.addrs()[0];
    let error = Server::bind(&[taken], Vec::new()).map(drop).unwrap_err().to_string();
    for part in [taken.to_string().as_str(), "ports.http", "-http-port"] {
        assert!(error.contains(part), "{error}");
    }
}

#[tokio::test]
async fn coordinates_can_be_turned_off() {
    let api = Running::start(Settings { coordinates: false, ..Settings::default() }).await;
    for path in ["datacenters", "nodes", "node/oak"] {
        let answer = get(api.addr, &format!("/v1/coordinate/{path}")).await;
        assert_eq!((answer.status, answer.text()), (401, "Coordinate support disabled"));
    }
    assert_eq!(put(api.addr, "/v1/coordinate/update", "{}").await.status, 401);
    api.stop().await;
}

#[tokio::test]
async fn state_of_the_servers_is_unknown_without_a_leader() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    api.backend.stop_raft().await;
    // Only the leader knows the health of the servers.
    for path in ["raft/configuration", "autopilot/configuration", "autopilot/health?stale", "usage"] {
        let answer = get(api.addr, &format!("/v1/operator/{path}")).await;
        assert_eq!((answer.status, answer.text()), (500, "No cluster leader"), "{path}");
    }
    api.stop().await;
}

#[tokio::test]
async fn snapshots_can_be_saved_and_restored() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let saved = get(api.addr, "/v1/snapshot").await;
    assert_eq!((saved.status, saved.header("content-type")), (200, Some("application/x-gzip")));
    let headers = ["x-consul-index", "x-consul-knownleader", "x-consul-lastcontact", "content-encoding"];
    assert_eq!(headers.map(|name| saved.header(name)), [Some("1"), Some("true"), Some("0"), None]);
    put(api.addr, "/v1/catalog/deregister", r#"{"Node":"oak"}"#).await;
    let pending = wait_for(&api, "/v1/health/service/web", 2).await;
    let restored = put_bytes(api.addr, "/v1/snapshot", &saved.body).await;
    assert_eq!((restored.status, restored.text()), (200, ""));
    let answer = response_of(pending).await;
    assert_eq!(
        answer.header("x-consul-index"),
        Some("1"),
        "a restore wakes queries, even if the index is lower"
    );
    assert!(answer.text().contains("\"web\""));
    // An invalid archive changes nothing, and the error says why.
    for (bytes, text) in [
        (&b""[..], "failed to decompress snapshot: EOF"),
        (b"no gzip", "failed to decompress snapshot: unexpected EOF"),
        (&saved.body[..saved.body.len() / 2], "failed to decompress snapshot: unexpected EOF"),
    ] {
        let refused = put_bytes(api.addr, "/v1/snapshot", bytes).await;
        assert_eq!((refused.status, refused.text()), (500, text));
        assert_eq!(get(api.addr, "/v1/health/service/web").await.body, answer.body);
    }
    for method in ["GET", "PUT"] {
        let other = ask(api.addr, method, "/v1/snapshot?dc=south", "", "").await;
        assert_eq!((other.status, other.text()), (500, "No path to datacenter"), "{method}");
    }
    api.backend.stop_raft().await;
    assert_eq!(get(api.addr, "/v1/snapshot").await.text(), "No cluster leader");
    assert_eq!(put_bytes(api.addr, "/v1/snapshot", &saved.body).await.text(), "No cluster leader");
    let stale = get(api.addr, "/v1/snapshot?stale").await;
    assert_eq!((stale.status, stale.header("x-consul-knownleader")), (200, Some("false")));
    api.stop().await;
}

/// Archives that are too large or incomplete are rejected.
#[tokio::test]
async fn snapshots_are_limited_in_size_and_time() {
    let limits = Limits { archive_bytes_max: 100, body_wait: Duration::from_millis(20), ..Limits::default() };
    let api = Running::start(Settings { limits, ..Settings::default() }).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let saved = get(api.addr, "/v1/snapshot").await;
    let refused = put_bytes(api.addr, "/v1/snapshot", &saved.body).await;
    assert_eq!(refused.text(), "failed to decompress snapshot: it contains more than 100 bytes");
    let never = "PUT /v1/snapshot HTTP/1.1\r\nHost: a\r\nContent-Length: 900\r\n\r\n";
    assert_eq!(send(api.addr, never).await.text(), "failed to decompress snapshot: EOF");
    api.stop().await;
}

fn json(answer: &Answer) -> serde_json::Value {
    serde_json::from_slice(&answer.body).unwrap_or_else(|error| panic!("{error}: {}", answer.text()))
}

const GEO: &str = r#"{"Name":"geo","Service":{"Service":"web"},"DNS":{"TTL":"10s"}}"#;

/// Creates, changes and deletes a prepared query. Blocking queries are woken by each write.
#[tokio::test]
async fn prepared_queries_can_be_created_updated_and_deleted() {
    let api = Running::start(Settings::default()).await;
    let made = json(&ask(api.addr, "POST", "/v1/query", "", GEO).await);
    let id = made["ID"].as_str().unwrap().to_string();
    let path = format!("/v1/query/{id}");
    let wanted = serde_json::json!([{"ID":id,"Name":"geo","Session":"","Token":"",
        "Template":{"Type":"","Regexp":"","RemoveEmptyTags":false},
        "Service":{"Service":"web","SamenessGroup":"","Failover":{"NearestN":0,"Datacenters":null,"Targets":null},
            "OnlyPassing":false,"IgnoreCheckIDs":null,"Near":"","Tags":null,"NodeMeta":null,"ServiceMeta":null,
            "Connect":false,"Peer":""},
        "DNS":{"TTL":"10s"},"CreateIndex":1,"ModifyIndex":1}]);
    assert_eq!(json(&get(api.addr, &path).await), wanted);
    assert_eq!(json(&get(api.addr, "/v1/query").await), wanted);
    let explained = json(&get(api.addr, "/v1/query/GEO/explain").await);
    assert_eq!((&explained["Query"], &explained["Index"]), (&wanted[0], &serde_json::json!(1)));

    for waiting in [&path, "/v1/query"] {
        let index = get(api.addr, waiting).await.header("x-consul-index").unwrap().parse().unwrap();
        let pending = wait_for(&api, waiting, index).await;
        let other = r#"{"ID":"ignored","Name":"other","Service":{"Service":"db"}}"#;
        assert_eq!(put(api.addr, &path, other).await.text(), "");
        let changed = json(&response_of(pending).await);
        assert_eq!((&changed[0]["Name"], &changed[0]["ID"]), (&"other".into(), &id.as_str().into()));
    }
    let pending = wait_for(&api, &path, 3).await;
    assert_eq!(ask(api.addr, "DELETE", &path, "", "").await.text(), "");
    let gone = response_of(pending).await;
    assert_eq!((gone.status, gone.text()), (404, "Query not found"));
    api.stop().await;
}

#[tokio::test]
async fn prepared_query_is_deleted_with_its_session() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let session = json(&put(api.addr, "/v1/session/create", r#"{"NodeChecks":[]}"#).await);
    let session = session["ID"].as_str().unwrap();
    let body = format!(r#"{{"Session":"{session}","Service":{{"Service":"web"}}}}"#);
    assert_eq!(ask(api.addr, "POST", "/v1/query", "", &body).await.status, 200);
    assert_eq!(json(&get(api.addr, "/v1/query").await)[0]["Session"], session);
    put(api.addr, &format!("/v1/session/destroy/{session}"), "").await;
    assert_eq!(get(api.addr, "/v1/query").await.text(), "[]");
    api.stop().await;
}

/// Instances are sorted by distance if a node is given, and otherwise shuffled.
#[tokio::test]
async fn prepared_query_sorts_by_distance_or_shuffles() {
    let api = Running::start(Settings::default()).await;
    for (node, x) in [("oak", 4), ("ash", 1), ("birch", 2)] {
        let body = format!(r#"{{"Node":"{node}","Address":"10.0.0.{x}","Service":{{"Service":"web"}}}}"#);
        put(api.addr, "/v1/catalog/register", &body).await;
        put_coordinate(&api, node, x).await;
    }
    ask(api.addr, "POST", "/v1/query", "", GEO).await;
    let found = async |parameters: &str| {
        let path = format!("/v1/query/geo/execute?{parameters}");
        let answer = json(&ask(api.addr, "GET", &path, "X-Forwarded-For: 10.0.0.1\r\n", "").await);
        let nodes =
            answer["Nodes"].as_array().unwrap().iter().map(|node| node["Node"]["Node"].as_str().unwrap());
        nodes.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(found("near=BIRCH").await, "birch ash oak");
    assert_eq!(found("near=_agent").await, "oak birch ash");
    assert_eq!(found("near=_ip&limit=2").await, "ash birch");
    let mut first = std::collections::BTreeSet::new();
    while first.len() < 3 {
        first.insert(found("limit=1").await);
    }
    assert_eq!(found("limit=-1").await.len(), "oak ash birch".len());
    api.stop().await;
}

//! Tests of access rules, rate limits, limits for connections and bodies, and Unix sockets.

use std::os::unix::fs::{FileTypeExt, PermissionsExt};

use lictor_api::http::{Mode, Rates, Refused, UnixSocket};

use super::*;
use crate::support::Folder;

#[tokio::test]
async fn clients_without_write_access_can_read() {
    let writers = vec!["192.0.2.0/24".parse().unwrap()];
    let api = Running::start(Settings { writers, ..Settings::default() }).await;
    let refused = put(api.addr, "/v1/catalog/register", WEB).await;
    assert_eq!((refused.status, refused.text()), (403, "Access is restricted"));
    assert_eq!(refused.header("x-consul-default-acl-policy"), Some("allow"));
    assert_eq!(get(api.addr, "/v1/catalog/nodes").await.text(), "[]");
    assert_eq!(ask(api.addr, "OPTIONS", "/v1/catalog/register", "", "").await.status, 200);
    assert_eq!(ask(api.addr, "POST", "/v1/catalog/register", "", "").await.status, 405);
    let writers = vec!["127.0.0.0/8".parse().unwrap()];
    api.settings.store(Arc::new(Settings { writers, ..Settings::default() }));
    assert_eq!(put(api.addr, "/v1/catalog/register", WEB).await.text(), "true", "after a reload");
    api.stop().await;
}

#[tokio::test]
async fn connection_stays_open_after_an_error_before_a_small_body() {
    let api = Running::start(Settings::default()).await;
    let mut stream = connect(api.addr).await;
    for (bytes, connection) in [(50_000, None), (10, None), (100_000, Some("close"))] {
        let head = format!("PUT /v1/unknown HTTP/1.1\r\nHost: a\r\nContent-Length: {bytes}\r\n\r\n");
        stream.write_all((head + &"x".repeat(bytes)).as_bytes()).await.unwrap();
        let answer = Answer::read(&mut stream).await;
        assert_eq!((answer.status, answer.header("connection")), (404, connection), "{bytes} bytes");
    }
    api.stop().await;
}

#[tokio::test]
async fn blocked_paths_return_403() {
    let blocked = vec!["/v1/catalog/node".to_string(), "/v1/status/".to_string()];
    let api = Running::start(Settings { blocked, ..Settings::default() }).await;
    for path in ["/v1/catalog/nodes", "/v1/catalog/node/oak", "/v1/status/leader?a=%zz"] {
        for method in ["GET", "OPTIONS", "PUT"] {
            let answer = ask(api.addr, method, path, "", "").await;
            let blocked = (403, "Endpoint is blocked by agent configuration");
            assert_eq!((answer.status, answer.text()), blocked, "{method} {path}");
        }
    }
    assert_eq!(get(api.addr, "/v1/catalog/services").await.status, 200);
    api.stop().await;
}

#[tokio::test]
async fn requests_above_the_rate_limit_are_rejected_and_counted() {
    let rates = Rates { mode: Mode::Enforcing, reads_per_sec: Some(0.2), writes_per_sec: Some(0.1) };
    let api = Running::start(Settings { rates: rates.clone(), ..Settings::default() }).await;
    let read = || get(api.addr, "/v1/catalog/nodes");
    assert_eq!((read().await.status, read().await.status), (200, 200));
    let refused = read().await;
    let text = "rate limit exceeded, try again later or against a different server";
    assert_eq!((refused.status, refused.text()), (429, text));
    assert_eq!(
        put(api.addr, "/v1/catalog/register", WEB).await.text(),
        "true",
        "writes have their own limit"
    );
    let refused = put(api.addr, "/v1/catalog/register", DB).await;
    let text = "rate limit exceeded for operation that can only be performed by the leader, try again later";
    assert_eq!((refused.status, refused.text()), (503, text));
    for path in ["/v1/status/leader", "/v1/agent/services"] {
        assert_eq!(get(api.addr, path).await.status, 200, "{path}");
    }
    let counted = [Refused::ReadRate, Refused::WriteRate].map(|limit| api.counters.refusals(limit));
    assert_eq!(counted, [1, 1]);
    let rates = Rates { mode: Mode::Permissive, ..rates };
    api.settings.store(Arc::new(Settings { rates, ..Settings::default() }));
    assert_eq!(read().await.status, 200, "the new mode accepts the request");
    assert_eq!(api.counters.refusals(Refused::ReadRate), 2, "the request is still counted");
    let answers: Vec<_> = api.counters.answers().filter(|(.., count)| *count > 0).collect();
    let wanted = [("GET", "2xx", 5), ("GET", "4xx", 1), ("PUT", "2xx", 1), ("PUT", "5xx", 1)];
    assert_eq!(answers, wanted);
    api.stop().await;
}

#[tokio::test]
async fn unprintable_characters_in_paths_can_be_allowed() {
    let api = Running::start(Settings { any_character: true, ..Settings::default() }).await;
    assert_eq!(get(api.addr, "/v1/health/service/a%0ab").await.text(), "[]");
    api.stop().await;
}

#[tokio::test]
async fn header_limit_applies_to_new_connections() {
    let api = Running::start(Settings::default()).await;
    let long = format!("GET /v1/status/leader HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n", "x".repeat(20_000));
    assert_eq!(send(api.addr, &long).await.status, 431);
    let limits = Limits { header_bytes_max: 64 * 1024, ..Limits::default() };
    api.settings.store(Arc::new(Settings { limits, ..Settings::default() }));
    assert_eq!(send(api.addr, &long).await.status, 200);
    api.stop().await;
}

#[tokio::test]
async fn unix_socket_has_its_mode_and_replaces_a_stale_one() {
    let folder = Folder::new();
    let path = folder.join("lictor-http.sock");
    let socket = UnixSocket { path: path.clone(), mode: Some(0o600), ..UnixSocket::default() };
    // A stale socket, as after a crash.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let server =
        Server::bind(&[], Vec::new()).unwrap().with_unix_sockets(std::slice::from_ref(&socket)).unwrap();
    let found = std::fs::metadata(&path).unwrap();
    assert!(found.file_type().is_socket());
    assert_eq!(found.permissions().mode() & 0o777, 0o600);
    let (backend, shutdown) = (Backend::start().await, CancellationToken::new());
    // Restrictions by network do not apply to Unix sockets.
    let writers = vec!["192.0.2.0/24".parse().unwrap()];
    let settings = Settings { connections_per_address_max: 1, writers, ..Settings::default() };
    let task =
        tokio::spawn(server.run(backend.api(Arc::new(ArcSwap::from_pointee(settings)), shutdown.clone())));
    let _held = tokio::net::UnixStream::connect(&path).await.unwrap();
    let mut stream = tokio::net::UnixStream::connect(&path).await.unwrap();
    let head = format!(
        "PUT /v1/catalog/register HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        WEB.len()
    );
    stream.write_all(format!("{head}{WEB}").as_bytes()).await.unwrap();
    let mut answer = String::new();
    timeout(DEADLINE, stream.read_to_string(&mut answer)).await.expect("the server responds").unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("true"), "{answer}");
    let taken =
        Server::bind(&[], Vec::new()).unwrap().with_unix_sockets(std::slice::from_ref(&socket)).map(drop);
    let text = taken.unwrap_err().to_string();
    assert!(text.contains("another process listens there") && text.contains("lictor-http"), "{text}");
    shutdown.cancel();
    timeout(DEADLINE, task).await.expect("the server stops").unwrap().unwrap();
    assert!(!path.exists(), "the socket file is removed");
    std::fs::write(&path, "precious").unwrap();
    let file = Server::bind(&[], Vec::new())
        .unwrap()
        .with_unix_sockets(&[socket])
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(file.contains("a file that is not a socket"), "{file}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    std::fs::remove_file(&path).unwrap();
}

#[tokio::test]
async fn connections_per_client_address_are_limited() {
    let api = Running::start(Settings { connections_per_address_max: 2, ..Settings::default() }).await;
    let mut held = vec![connect(api.addr).await, connect(api.addr).await];
    for stream in &mut held {
        stream.write_all(b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        assert_eq!(Answer::read(stream).await.status, 200);
    }
    let mut rejected = connect(api.addr).await;
    let response = Answer::read(&mut rejected).await;
    let text = "Your IP is issuing too many concurrent connections, please rate limit your calls\n";
    assert_eq!((response.status, response.text()), (429, text));
    // A closed connection frees its place.
    held.pop();
    let again = async {
        loop {
            let answer = get(api.addr, "/v1/status/leader").await;
            if answer.status == 200 {
                break;
            }
        }
    };
    timeout(DEADLINE, again).await.expect("a new connection is accepted");
    api.stop().await;
}

#[tokio::test]
async fn total_number_of_connections_is_limited() {
    let limits = Limits { connections_max: 1, ..Limits::default() };
    let api = Running::start(Settings { limits, ..Settings::default() }).await;
    let mut held = connect(api.addr).await;
    held.write_all(b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert_eq!(Answer::read(&mut held).await.status, 200);
    let response = Answer::read(&mut connect(api.addr).await).await;
    assert_eq!((response.status, response.text()), (503, "Too many connections are open, try again later\n"));
    api.stop().await;
}

#[tokio::test]
async fn reserve_serves_one_request_that_does_not_wait() {
    let limits = Limits { connections_max: 64, ..Limits::default() };
    let settings =
        Settings { limits, connections_per_address_max: 2, exempts_loopback: true, ..Settings::default() };
    let api = Running::start(settings).await;
    let send = async |stream: &mut _, query: &str| {
        let request = format!("GET /v1/catalog/nodes?{query} HTTP/1.1\r\nHost: a\r\n\r\n");
        AsyncWriteExt::write_all(stream, request.as_bytes()).await.unwrap();
        Answer::read(stream).await
    };
    let blocking = "index=999&wait=1ms";
    let mut held = Vec::new();
    for at in 0..64 {
        held.push(connect(api.addr).await);
        assert_eq!(send(&mut held[at], blocking).await.status, 200);
    }
    // These are more than the reserve has, and their clients keep them open.
    for (query, status) in [(blocking, 503), ("", 200)].repeat(5) {
        let mut stream = connect(api.addr).await;
        let answer = send(&mut stream, query).await;
        assert_eq!((answer.status, answer.header("connection")), (status, Some("close")), "{query}");
        held.push(stream);
    }
    assert_eq!(send(&mut held[0], blocking).await.status, 200, "a client keeps its regular connection");
    api.stop().await;
}

#[tokio::test]
async fn requests_fail_if_too_many_bodies_are_being_handled() {
    let limits = Limits {
        bodies_max: 1,
        body_wait: Duration::from_millis(10),
        stop_wait: Duration::ZERO,
        ..Limits::default()
    };
    let api = Running::start(Settings { limits, ..Settings::default() }).await;
    api.backend.agent.stuck.store(true, Ordering::SeqCst);
    let mut first = connect(api.addr).await;
    let request = "PUT /v1/agent/reload HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx";
    first.write_all(request.as_bytes()).await.unwrap();
    settle(&api, 1).await;
    let second = put(api.addr, "/v1/catalog/register", DB).await;
    assert_eq!((second.status, second.text()), (500, "Too many requests at once, try again later"));
    assert_eq!(get(api.addr, "/v1/status/leader").await.status, 200, "reads are not limited");
    drop(first);
    api.stop().await;
}

#[tokio::test]
async fn request_bodies_are_limited_in_size_and_time() {
    let limits = Limits { body_bytes_max: 100, body_wait: Duration::from_millis(50), ..Limits::default() };
    let api = Running::start(Settings { limits, ..Settings::default() }).await;
    let long = put(api.addr, "/v1/catalog/register", &"x".repeat(101)).await;
    assert_eq!((long.status, long.text()), (413, "Request body(101 bytes) too large, max size: 100 bytes."));
    let chunked = format!(
        "PUT /v1/catalog/register HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n65\r\n{}\r\n0\r\n\r\n",
        "x".repeat(101)
    );
    assert_eq!(send(api.addr, &chunked).await.status, 413);
    let never = "PUT /v1/catalog/register HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{";
    assert_eq!(send(api.addr, never).await.status, 408);
    // The body of a GET request is ignored.
    assert_eq!(ask(api.addr, "GET", "/v1/status/leader", "", &"x".repeat(101)).await.status, 200);
    api.stop().await;
}

#[tokio::test]
async fn connections_without_a_request_are_closed() {
    let limits = Limits { request_wait: Duration::from_millis(20), ..Limits::default() };
    let api = Running::start(Settings { limits, ..Settings::default() }).await;
    for start in ["", "GET /v1/status/leader HTTP/1.1\r\n"] {
        let mut stream = connect(api.addr).await;
        stream.write_all(start.as_bytes()).await.unwrap();
        timeout(DEADLINE, stream.read_to_end(&mut Vec::new()))
            .await
            .expect("the connection is closed")
            .unwrap();
    }
    api.stop().await;
}

#[tokio::test]
async fn connections_are_closed_if_the_client_does_not_read() {
    let limits = Limits { send_wait: Duration::from_millis(20), ..Limits::default() };
    let api =
        Running::start(Settings { limits, connections_per_address_max: 1, ..Settings::default() }).await;
    let meta = "m".repeat(400_000);
    let body = format!(r#"{{"Node":"oak","Address":"10.0.0.1","NodeMeta":{{"m":"{meta}"}}}}"#);
    let mut writer = connect(api.addr).await;
    let request = format!(
        "PUT /v1/catalog/register HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    writer.write_all(request.as_bytes()).await.unwrap();
    assert_eq!(Answer::read(&mut writer).await.text(), "true");
    for _ in 0..100 {
        if writer.write_all(b"GET /v1/catalog/nodes HTTP/1.1\r\nHost: a\r\n\r\n").await.is_err() {
            break;
        }
    }
    let free = async {
        while get(api.addr, "/v1/status/leader").await.status != 200 {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, free).await.expect("a new connection is accepted");
    drop(writer);
    api.stop().await;
}

#[tokio::test]
async fn shutdown_does_not_wait_for_stuck_requests() {
    let limits = Limits { stop_wait: Duration::from_millis(10), ..Limits::default() };
    let api = Running::start(Settings { limits, ..Settings::default() }).await;
    let mut stuck = connect(api.addr).await;
    stuck
        .write_all(b"PUT /v1/catalog/register HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{")
        .await
        .unwrap();
    api.stop().await;
}

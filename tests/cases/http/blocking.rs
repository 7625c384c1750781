//! Tests of blocking queries and streams: which changes wake them, and how they end.

use lictor_api::http::AgentEvent;
use lictor_catalog::Catalog;
use lictor_raft::{ArchiveHead, write_archive};

use super::*;

#[tokio::test]
async fn service_queries_wait_for_changes_of_their_service() {
    for path in ["/v1/health/service/web", "/v1/catalog/service/WEB"] {
        let api = Running::start(Settings::default()).await;
        put(api.addr, "/v1/catalog/register", WEB).await;
        let first = index(&get(api.addr, path).await);
        let pending = wait_for(&api, path, first).await;
        // A change of another service on the same node must not end the wait.
        put(api.addr, "/v1/catalog/register", DB).await;
        settle(&api, 1).await;
        put(api.addr, "/v1/catalog/register", &WEB.replace("80", "81")).await;
        let second = response_of(pending).await;
        assert!(index(&second) > first && second.text().contains("81"), "{second:?}");
        let late = get(api.addr, &format!("{path}?index={first}")).await;
        assert_eq!(index(&late), index(&second), "a query with an old index returns at once");

        let pending = wait_for(&api, path, index(&second)).await;
        put(api.addr, "/v1/catalog/deregister", r#"{"Node":"oak","ServiceID":"web"}"#).await;
        let gone = response_of(pending).await;
        assert_eq!(
            (gone.text(), index(&gone) > index(&second)),
            ("[]", true),
            "removing the last instance ends the wait"
        );

        let pending = wait_for(&api, path, index(&gone)).await;
        put(api.addr, "/v1/catalog/register", WEB).await;
        assert!(index(&response_of(pending).await) > index(&gone), "adding the first instance ends the wait");
        api.stop().await;
    }
}

#[tokio::test]
async fn all_catalog_reads_support_blocking_queries() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let check =
        r#"{"Node":"oak","SkipNodeUpdate":true,"Check":{"CheckID":"c","ServiceID":"web","Status":"STATUS"}}"#;
    let reads = [
        ("/v1/catalog/nodes", r#"{"Node":"elm","Address":"ADDRESS"}"#),
        (
            "/v1/catalog/services",
            r#"{"Node":"elm","SkipNodeUpdate":true,"Service":{"Service":"s","Address":"ADDRESS"}}"#,
        ),
        ("/v1/catalog/node/elm", r#"{"Node":"elm","Address":"ADDRESS"}"#),
        ("/v1/catalog/node-services/nowhere", r#"{"Node":"nowhere","Address":"ADDRESS"}"#),
        (
            "/v1/catalog/service/absent",
            r#"{"Node":"elm","SkipNodeUpdate":true,"Service":{"Service":"absent"}}"#,
        ),
        ("/v1/health/node/oak", check),
        ("/v1/health/checks/web", check),
        ("/v1/health/state/any", check),
        ("/v1/health/state/passing", check),
        ("/v1/catalog/overview", check),
    ];
    for (number, (path, change)) in reads.into_iter().enumerate() {
        let pending = wait_for(&api, path, index(&get(api.addr, path).await)).await;
        let status = ["passing", "critical"][number % 2];
        let change = change.replace("ADDRESS", &format!("10.0.1.{number}")).replace("STATUS", status);
        assert_eq!(put(api.addr, "/v1/catalog/register", &change).await.text(), "true");
        assert_eq!(response_of(pending).await.status, 200, "{path}");
    }
    api.stop().await;
}

#[tokio::test]
async fn lists_of_checks_wake_for_each_real_change_of_an_instance() {
    let api = Running::start(Settings::default()).await;
    let register = async |status, (host, port, weight)| {
        let service =
            format!(r#"{{"Service":"web","Port":{port},"Weights":{{"Passing":{weight},"Warning":1}}}}"#);
        let check = format!(r#"{{"CheckID":"c","ServiceID":"web","Status":"{status}"}}"#);
        let body =
            format!(r#"{{"Node":"oak","Address":"10.0.0.{host}","Service":{service},"Check":{check}}}"#);
        assert_eq!(put(api.addr, "/v1/catalog/register", &body).await.text(), "true");
    };
    for route in ["state/any", "state/passing", "state/critical", "checks/web", "node/oak"] {
        let path = format!("/v1/health/{route}");
        let status = if route == "state/critical" { "critical" } else { "passing" };
        for changed in [(2, 80, 1), (1, 81, 1), (1, 80, 2)] {
            register(status, (1, 80, 1)).await;
            let before = index(&get(api.addr, &path).await);
            let pending = wait_for(&api, &path, before).await;
            register(status, (1, 80, 1)).await;
            assert_eq!(
                index(&get(api.addr, &path).await),
                before,
                "{route} counts the same data as a change"
            );
            register(status, changed).await;
            assert!(index(&response_of(pending).await) > before, "{route} misses {changed:?}");
        }
    }
    register("passing", (1, 80, 1)).await;
    let path = "/v1/health/state/critical";
    let pending = wait_for(&api, path, index(&get(api.addr, path).await)).await;
    let woken = api.backend.woken();
    register("passing", (2, 81, 1)).await;
    assert_eq!(api.backend.woken(), woken, "a healthy node wakes the clients that watch for failures");
    register("critical", (2, 81, 1)).await;
    assert!(response_of(pending).await.text().contains("oak"));
    api.stop().await;
}

/// A query for a missing key is not woken by other keys. After the timeout it returns 404 with a newer index.
#[tokio::test]
async fn blocking_queries_for_keys_and_sessions_ignore_other_changes() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    put(api.addr, "/v1/kv/a/1", "x").await;
    let session = put(api.addr, "/v1/session/create", r#"{"NodeChecks":[]}"#).await;
    let id = serde_json::from_slice::<serde_json::Value>(&session.body).unwrap()["ID"]
        .as_str()
        .unwrap()
        .to_string();
    let info = format!("/v1/session/info/{id}");
    let lock = format!("/v1/kv/a/1?acquire={id}");
    let destroy = format!("/v1/session/destroy/{id}");
    let changes = [
        ("/v1/kv/a/1", "/v1/kv/a/1", true),
        ("/v1/kv/a/1", "/v1/kv/a/2", false),
        ("/v1/kv/none", "/v1/kv/a/3", false),
        ("/v1/kv/none", "/v1/kv/none", true),
        ("/v1/kv/a?recurse", "/v1/kv/a/4", true),
        ("/v1/kv/a?keys", "/v1/kv/b", false),
        ("/v1/kv/?keys", "/v1/kv/c", true),
        ("/v1/kv/a/1", &lock, true),
        ("/v1/session/node/elm", "/v1/session/create", false),
        ("/v1/session/list", "/v1/session/create", true),
        (&info, "/v1/session/create", false),
        (&info, &destroy, true),
    ];
    for (number, (path, change, wakes)) in changes.into_iter().enumerate() {
        let pending = wait_for(&api, path, index(&get(api.addr, path).await)).await;
        let body =
            if change.starts_with("/v1/kv") { format!("v{number}") } else { r#"{"NodeChecks":[]}"#.into() };
        assert_eq!(put(api.addr, change, &body).await.status, 200);
        if wakes {
            response_of(pending).await;
        } else {
            get(api.addr, "/v1/status/leader").await;
            assert!(!pending.is_finished(), "{path} is woken by {change}");
            pending.abort();
            settle(&api, 0).await;
        }
    }
    let first = index(&get(api.addr, "/v1/kv/nowhere").await);
    put(api.addr, "/v1/kv/other", "x").await;
    let late = get(api.addr, &format!("/v1/kv/nowhere?index={}&wait=1ms", first + 1)).await;
    assert_eq!((late.status, index(&late), late.body.len()), (404, first + 1, 0));
    api.stop().await;
}

#[tokio::test]
async fn blocking_queries_end_after_their_timeout() {
    let api = Running::start(Settings { query_wait: Duration::from_millis(5), ..Settings::default() }).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let first = get(api.addr, "/v1/health/service/web").await;
    for wait in ["&wait=10ms", "", "&wait=0", "&wait=-1s"] {
        let path = format!("/v1/health/service/web?index={}{wait}", index(&first));
        let again = get(api.addr, &path).await;
        assert_eq!((again.status, index(&again), &again.body), (200, index(&first), &first.body), "{wait}");
    }
    let missing = get(api.addr, "/v1/kv/nothing?index=99&wait=1ms").await;
    assert_eq!((missing.status, missing.text()), (404, ""), "the timeout also applies to missing keys");
    let ahead = get(api.addr, "/v1/health/service/web?index=99&wait=1ms").await;
    assert_eq!(index(&ahead), index(&first), "an index from the future returns the current index");
    let settings = Settings { query_wait_max: Duration::from_millis(5), ..Settings::default() };
    api.settings.store(Arc::new(settings));
    get(api.addr, "/v1/health/service/web?index=99&wait=3h").await;
    api.stop().await;
}

/// A former leader must not return old data. Only stale reads may.
#[tokio::test]
async fn blocking_queries_fail_if_there_is_no_leader_after_the_wait() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let path = "/v1/catalog/nodes?wait=200ms";
    let queries = [
        (wait_for(&api, path, 1).await, 500),
        (wait_for(&api, &format!("{path}&consistent"), 1).await, 500),
        (wait_for(&api, &format!("{path}&stale"), 1).await, 200),
    ];
    api.backend.stop_raft().await;
    for (query, status) in queries {
        let answer = response_of(query).await;
        assert_eq!(answer.status, status, "{answer:?}");
        assert!(status == 200 || answer.text() == "No cluster leader", "{answer:?}");
    }
    api.stop().await;
}

#[tokio::test]
async fn blocking_queries_return_when_the_catalog_is_replaced() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    put(api.addr, "/v1/catalog/register", DB).await;
    let pending = wait_for(&api, "/v1/health/service/web", 2).await;
    let mut empty = Vec::new();
    write_archive(&mut empty, &ArchiveHead::default(), &Catalog::default()).unwrap();
    assert_eq!(put_bytes(api.addr, "/v1/snapshot", &empty).await.status, 200);
    let answer = response_of(pending).await;
    assert_eq!((answer.text(), index(&answer)), ("[]", 1), "the new catalog has a lower index");
    api.stop().await;
}

#[tokio::test]
async fn closed_connections_cancel_their_blocking_query() {
    let api = Running::start(Settings::default()).await;
    let mut stream = connect(api.addr).await;
    stream.write_all(b"GET /v1/catalog/nodes?index=5 HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    settle(&api, 1).await;
    drop(stream);
    settle(&api, 0).await;
    api.stop().await;
}

/// Sends a request on a new connection, and reads until the response ends with `end`.
async fn read_until(api: &Running, path: &str, end: &str) -> (TcpStream, String) {
    let mut stream = connect(api.addr).await;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(end.as_bytes()) {
        let read = timeout(DEADLINE, stream.read_buf(&mut answer)).await;
        let response = || String::from_utf8_lossy(&answer);
        assert!(read.unwrap_or_else(|_| panic!("{}", response())).unwrap() > 0, "{}", response());
    }
    (stream, String::from_utf8(answer).unwrap())
}

#[tokio::test]
async fn streams_end_when_the_client_or_the_agent_stops() {
    let api = Running::start(Settings::default()).await;
    let before = api.backend.waiting();
    let (stream, answer) = read_until(&api, "/v1/agent/monitor", "7\r\na line\n\r\n").await;
    assert!(answer.contains("\r\nContent-Type: text/plain; charset=utf-8\r\n"), "{answer}");
    assert!(answer.contains("\r\nTransfer-Encoding: chunked\r\n"), "{answer}");
    assert_eq!(api.backend.waiting(), before + 1);
    drop(stream);
    settle(&api, before).await;
    let (mut stream, _) = read_until(&api, "/v1/agent/monitor?loglevel=Debug&logjson", "3\r\n{}\n\r\n").await;
    let end = "12\r\n{\"Timestamp\":\"3\"}\n\r\n0\r\n\r\n";
    let (_, answer) = read_until(&api, "/v1/agent/metrics/stream", end).await;
    assert!(
        answer.contains("\r\nContent-Type: application/json\r\n") && answer.contains(":\"1\"}\n\r\n"),
        "{answer}"
    );
    api.stop().await;
    let mut rest = Vec::new();
    timeout(DEADLINE, stream.read_to_end(&mut rest)).await.expect("the stream ends").unwrap();
    assert_eq!(rest, b"0\r\n\r\n", "the stream ends with the last chunk");
}

#[tokio::test]
async fn changes_wake_only_the_queries_that_wait_for_them() {
    const WATCHERS: usize = 50;
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let mut pending = Vec::new();
    for _ in 0..WATCHERS {
        pending.push(wait_for(&api, "/v1/health/service/web?passing", 1).await);
    }
    for port in 1..10 {
        put(api.addr, "/v1/catalog/register", &DB.replace("5432", &port.to_string())).await;
    }
    assert_eq!((api.backend.waiting(), api.backend.woken()), (WATCHERS, 0));
    put(api.addr, "/v1/catalog/register", &WEB.replace("80", "81")).await;
    let mut bodies = Vec::new();
    for pending in pending {
        bodies.push(response_of(pending).await.body);
    }
    assert!(bodies.iter().all(|body| *body == bodies[0]));
    assert_eq!((api.backend.waiting(), api.backend.woken()), (0, WATCHERS as u64));
    api.stop().await;
}

#[tokio::test]
async fn blocking_queries_return_when_the_server_stops() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    let pending = wait_for(&api, "/v1/health/service/web", 1).await;
    let mut idle = connect(api.addr).await;
    idle.write_all(b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert_eq!(Answer::read(&mut idle).await.status, 200);
    let mut signal = connect(api.addr).await;
    signal.write_all(b"GET /v1/health/state/any?index=99 HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    settle(&api, 2).await;
    let addr = api.addr;
    api.stop().await;
    assert_eq!(response_of(pending).await.status, 200);
    let read = timeout(DEADLINE, signal.read_to_end(&mut Vec::new())).await.unwrap();
    assert_eq!(read.unwrap(), 0, "a list of checks by state gets no response");
    assert!(tokio::net::TcpStream::connect(addr).await.is_err(), "the port is closed");
}

#[tokio::test]
async fn agent_service_waits_until_its_hash_changes() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/agent/service/register", r#"{"Name":"web","Port":80}"#).await;
    let first = get(api.addr, "/v1/agent/service/web").await;
    let hash = first.header("x-consul-contenthash").expect("the response has a hash").to_string();
    assert_eq!(hash.len(), 16);
    assert!(first.text().contains(&format!("\"ContentHash\":\"{hash}\"")));
    let same = get(api.addr, &format!("/v1/agent/service/web?hash={hash}&wait=1ms")).await;
    assert_eq!(same.body, first.body);
    let other = get(api.addr, "/v1/agent/service/web?hash=0").await;
    assert_eq!(other.body, first.body, "a query with another hash returns at once");
    let pending = wait_for(&api, &format!("/v1/agent/service/web?hash={hash}"), 0).await;
    put(api.addr, "/v1/agent/service/register", r#"{"Name":"web","Port":81}"#).await;
    let changed = response_of(pending).await;
    assert_ne!(changed.header("x-consul-contenthash"), Some(&*hash));
    let hash = changed.header("x-consul-contenthash").unwrap();
    let pending = wait_for(&api, &format!("/v1/agent/service/web?hash={hash}"), 0).await;
    put(api.addr, "/v1/agent/service/deregister/web", "").await;
    assert_eq!(response_of(pending).await.status, 404);
    api.stop().await;
}

#[tokio::test]
async fn event_list_waits_for_a_new_event() {
    let api = Running::start(Settings::default()).await;
    let pending = wait_for(&api, "/v1/event/list?name=deploy", 1).await;
    put(api.addr, "/v1/event/fire/other", "").await;
    settle(&api, 1).await;
    let fired: serde_json::Value =
        serde_json::from_str(put(api.addr, "/v1/event/fire/deploy", "").await.text()).unwrap();
    let first = response_of(pending).await;
    assert!(first.text().contains(fired["ID"].as_str().unwrap()) && index(&first) != 1, "{first:?}");
    let pending = wait_for(&api, "/v1/event/list?name=deploy", index(&first)).await;
    put(api.addr, "/v1/event/fire/deploy", "").await;
    assert_ne!(index(&response_of(pending).await), index(&first));
    api.stop().await;
}

#[tokio::test]
async fn recent_events_wait_for_a_new_one() {
    let api = Running::start(Settings::default()).await;
    let path = "/v1/agent/events";
    let late = get(api.addr, &format!("{path}?index=9")).await;
    assert_eq!(index(&late), 2, "a restarted agent has lower indexes, and responds at once");
    let pending = wait_for(&api, path, 2).await;
    let event = AgentEvent { index: 3, ..AgentEvent::new("reload", "reloaded") };
    api.backend.agent.history.send_modify(|events| events.push(event.into()));
    let response = response_of(pending).await;
    assert!(index(&response) == 3 && response.text().contains("reloaded"), "{response:?}");
    api.stop().await;
}

#[tokio::test]
async fn coordinate_updates_wake_blocking_queries() {
    let api = Running::start(Settings::default()).await;
    put(api.addr, "/v1/catalog/register", WEB).await;
    put_coordinate(&api, "oak", 1).await;
    for path in ["/v1/coordinate/nodes", "/v1/coordinate/node/oak"] {
        let index = get(api.addr, path).await.header("x-consul-index").unwrap().parse().unwrap();
        let pending = wait_for(&api, path, index).await;
        put_coordinate(&api, "oak", index).await;
        assert!(response_of(pending).await.text().contains(&format!("[{index},0")));
    }
    api.stop().await;
}

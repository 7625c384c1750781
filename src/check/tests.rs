//! Tests of the probes against real servers and programs.

mod docker;
mod http2;
mod kinds;
mod programs;
mod tolerance;
mod udp;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use socket2::{Domain, Socket, Type};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{
    CheckSpec,
    probe::{self, ProbeContext},
};
use lictor_catalog::syntax::DurationText;
use lictor_io::net::tls::TrustedServers;

/// Timeout of the operations in these tests. None of them takes this long.
const LIMIT: Duration = Duration::from_secs(20);
const OUTPUT_BYTES_MAX: usize = 40;

/// Runs a check once. Returns the first letter of the status, and the output.
async fn run_probe(spec: CheckSpec) -> (char, String) {
    run_probe_with(&ProbeContext::from_env(), spec).await
}

async fn run_probe_with(context: &ProbeContext, spec: CheckSpec) -> (char, String) {
    let interval = Some(DurationText { nanos: 1_000_000_000, text: "1s".into() });
    let definition = CheckSpec { id: text("c"), interval, ..spec }.build().unwrap();
    let cancel = CancellationToken::new();
    let result = timeout(LIMIT, probe::run_probe(&definition, context, OUTPUT_BYTES_MAX, &cancel)).await;
    let result = result.expect("the probe ends").expect("the check has a probe");
    (result.status.as_str().chars().next().unwrap(), result.output)
}

fn text(text: &str) -> Option<String> {
    Some(text.into())
}

fn timeout_of(millis: i64) -> Option<DurationText> {
    Some(DurationText { nanos: millis * 1_000_000, text: format!("{millis}ms") })
}

fn http(address: SocketAddr) -> CheckSpec {
    CheckSpec { http: text(&format!("http://{address}/health")), ..CheckSpec::default() }
}

/// Serves one connection for each response. Returns the received requests.
async fn serve_responses(responses: Vec<Vec<u8>>) -> (SocketAddr, tokio::task::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = async move {
        let mut requests = Vec::new();
        for response in responses {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") && !request.ends_with(b"the body") {
                let mut bytes = [0; 1024];
                match stream.read(&mut bytes).await.unwrap() {
                    0 => break,
                    read => request.extend(&bytes[..read]),
                }
            }
            stream.write_all(&response).await.unwrap();
            requests.push(String::from_utf8(request).unwrap());
        }
        requests
    };
    (address, tokio::spawn(served))
}

/// Returns a port on which no program listens. It stays reserved until the socket is dropped.
fn closed_port() -> (Socket, SocketAddr) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    (socket, address)
}

#[tokio::test]
async fn http_status_code_determines_the_status() {
    let gzip =
        [31, 139, 8, 0, 0, 0, 0, 0, 2, 3, 43, 46, 44, 77, 77, 173, 74, 77, 1, 0, 222, 38, 20, 0, 8, 0, 0, 0];
    let packed =
        [&b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: 28\r\n\r\n"[..], &gzip].concat();
    let long = format!("HTTP/1.1 200 OK\r\nContent-Length: 60\r\n\r\n{}{}", "a".repeat(20), "b".repeat(40));
    let tail = format!("200 OK Output: {}", "b".repeat(40));
    let table: [(&[u8], char, &str); 10] = [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nfine", 'p', "200 OK Output: fine"),
        (b"HTTP/1.1 299 So So\r\n\r\nuntil the end", 'p', "299 So So Output: until the end"),
        (b"HTTP/1.1 204 No Content\r\n\r\n", 'p', "204 No Content Output: "),
        (b"HTTP/1.1 429 Too Many Requests\r\n\r\n", 'w', "429 Too Many Requests Output: "),
        (b"HTTP/1.1 404 Not Found\r\n\r\n", 'c', "404 Not Found Output: "),
        (b"HTTP/1.1 500 Internal Server Error\r\n\r\n", 'c', "500 Internal Server Error Output: "),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut", 'p', "200 OK Output: cut"),
        (b"HTTP/1.1 200 OK\r\n\r\n\xffodd", 'p', "200 OK Output: \u{fffd}odd"),
        (&packed, 'p', "200 OK Output: squeezed"),
        (long.as_bytes(), 'p', &tail),
    ];
    for (response, status, output) in table {
        let (address, served) = serve_responses(vec![response.to_vec()]).await;
        let expected = format!("HTTP GET http://{address}/health: {output}");
        assert_eq!(run_probe(http(address)).await, (status, expected));
        served.await.unwrap();
    }
}

#[tokio::test]
async fn http_request_has_consuls_headers_unless_overridden() {
    let ok = || b"HTTP/1.1 200 OK\r\n\r\n".to_vec();
    let (address, served) = serve_responses(vec![ok(), ok()]).await;
    run_probe(http(address)).await;
    let header = vec![
        ("Host".into(), vec!["web.example".into()]),
        ("user-agent".into(), vec!["me".into()]),
        ("X-A".into(), vec!["1".into(), "2".into()]),
    ];
    run_probe(CheckSpec {
        method: text("PUT"),
        body: text("the body"),
        header: Some(header),
        ..http(address)
    })
    .await;
    let requests = served.await.unwrap();
    let plain = [
        "GET /health HTTP/1.1",
        &format!("host: {address}"),
        "user-agent: Consul Health Check",
        "accept: text/plain, text/*, */*",
        "accept-encoding: gzip",
        "connection: close",
    ];
    let defined =
        ["PUT /health HTTP/1.1", "host: web.example", "user-agent: me", "x-a: 1", "x-a: 2", "the body"];
    for (request, expected) in requests.iter().zip([&plain[..], &defined[..]]) {
        for line in expected {
            assert!(request.lines().any(|sent| sent.eq_ignore_ascii_case(line)), "{line} in {request}");
        }
    }
    assert!(!requests[1].contains("Consul"), "{}", requests[1]);
}

#[tokio::test]
async fn redirects_are_followed_unless_disabled() {
    let redirect = || b"HTTP/1.1 302 Found\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n".to_vec();
    let (address, served) = serve_responses(vec![redirect(), b"HTTP/1.1 200 OK\r\n\r\nthere".to_vec()]).await;
    assert_eq!(
        run_probe(http(address)).await,
        ('p', format!("HTTP GET http://{address}/health: 200 OK Output: there"))
    );
    assert!(served.await.unwrap()[1].starts_with("GET /other "));
    let (address, _served) = serve_responses(vec![redirect()]).await;
    let not_followed = CheckSpec { disable_redirects: Some(true), ..http(address) };
    assert_eq!(
        run_probe(not_followed).await,
        ('c', format!("HTTP GET http://{address}/health: 302 Found Output: "))
    );
    let repeated = b"HTTP/1.1 307 Temporary Redirect\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n";
    let (address, served) =
        serve_responses(vec![repeated.to_vec(), b"HTTP/1.1 200 OK\r\n\r\n".to_vec()]).await;
    run_probe(CheckSpec { method: text("PUT"), body: text("the body"), ..http(address) }).await;
    let requests = served.await.unwrap();
    assert!(requests[1].starts_with("PUT /other ") && requests[1].ends_with("the body"), "{requests:?}");
    let (address, _served) = serve_responses((0..=10).map(|_| redirect()).collect()).await;
    let expected = format!("Get \"http://{address}/health\": stopped after 10 redirects");
    assert_eq!(run_probe(http(address)).await, ('c', expected));
}

#[tokio::test]
async fn check_that_stays_at_its_port_follows_no_other_redirect() {
    let ok = || b"HTTP/1.1 200 OK\r\n\r\n".to_vec();
    let redirect = |to: &str| format!("HTTP/1.1 302 Found\r\nLocation: {to}\r\n\r\n").into_bytes();
    let run = async |responses| {
        let (address, _served) = serve_responses(responses).await;
        let interval = Some(DurationText { nanos: 1_000_000_000, text: "1s".into() });
        let mut definition = CheckSpec { id: text("c"), interval, ..http(address) }.build().unwrap();
        definition.container_port = Some(80);
        let (context, cancel) = (ProbeContext::from_env(), CancellationToken::new());
        probe::run_probe(&definition, &context, OUTPUT_BYTES_MAX, &cancel).await.unwrap()
    };
    assert_eq!(run(vec![redirect("/health/"), redirect("up"), ok()]).await.status.as_str(), "passing");
    // nginx names its port inside the container.
    assert_eq!(run(vec![redirect("http://127.0.0.1/health/"), ok()]).await.status.as_str(), "passing");
    // This server would let the check pass.
    let (other, _served) = serve_responses(vec![ok(), ok()]).await;
    for to in [format!("http://{other}/"), format!("//{other}/")] {
        let result = run(vec![redirect("/health/"), redirect(&to)]).await;
        let reason =
            format!("302 Found leads to another address or port, which is not checked: http://{other}/");
        assert!(
            result.status.as_str() == "critical" && result.output.ends_with(&reason),
            "{}",
            result.output
        );
    }
}

#[tokio::test]
async fn http_check_without_a_response_is_critical() {
    let (_socket, address) = closed_port();
    let expected =
        format!("Get \"http://{address}/health\": dial tcp {address}: connect: connection refused");
    assert_eq!(run_probe(http(address)).await, ('c', expected));
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let expected = format!(
        "Post \"http://{address}/health\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
    );
    let spec = CheckSpec { method: text("POST"), timeout: timeout_of(50), ..http(address) };
    assert_eq!(run_probe(spec).await, ('c', expected));
    let (address, _served) = serve_responses(vec![vec![]]).await;
    assert_eq!(run_probe(http(address)).await, ('c', format!("Get \"http://{address}/health\": EOF")));
    let scheme = run_probe(CheckSpec { http: text("ftp://a/"), ..CheckSpec::default() }).await;
    assert_eq!(scheme, ('c', "Get \"ftp://a/\": unsupported protocol scheme \"ftp\"".into()));
    let (status, output) = run_probe(CheckSpec { http: text("no url"), ..CheckSpec::default() }).await;
    assert_eq!((status, output.starts_with("Get \"no url\": ")), ('c', true), "{output}");
}

/// The status code has arrived already, so a slow body does not make the check fail.
#[tokio::test]
async fn timeout_during_the_http_body_keeps_the_status() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = [0; 1024];
        assert!(stream.read(&mut request).await.unwrap() > 0);
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nslow").await.unwrap();
        // Wait until the probe closes the connection.
        let _ignored = stream.read_to_end(&mut vec![]).await;
    });
    let spec = CheckSpec { timeout: timeout_of(1000), ..http(address) };
    assert_eq!(
        run_probe(spec).await,
        ('p', format!("HTTP GET http://{address}/health: 200 OK Output: slow"))
    );
    timeout(LIMIT, served).await.unwrap().unwrap();
}

#[tokio::test]
async fn tcp_check_passes_if_the_target_accepts_connections() {
    let tcp = |address: &str| CheckSpec { tcp: text(address), ..CheckSpec::default() };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let open = listener.local_addr().unwrap();
    let (_socket, closed) = closed_port();
    let by_name = format!("localhost:{}", open.port());
    let table = [
        (open.to_string(), 'p', format!("TCP connect {open}: Success")),
        (by_name.clone(), 'p', format!("TCP connect {by_name}: Success")),
        (closed.to_string(), 'c', format!("dial tcp {closed}: connect: connection refused")),
        ("web".into(), 'c', "dial tcp: address web: missing port in address".into()),
        ("web:x".into(), 'c', "dial tcp: lookup tcp/x: unknown port".into()),
    ];
    for (address, status, output) in table {
        assert_eq!(run_probe(tcp(&address)).await, (status, output));
    }
}

/// Serves TLS with a self-signed certificate for `check.test`.
fn tls_acceptor(protocols: &[&[u8]]) -> TlsAcceptor {
    let (certificate, key) = certificate();
    let builder = ServerConfig::builder_with_provider(lictor_io::net::tls::provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut config = builder.with_single_cert(vec![certificate], key).unwrap();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    TlsAcceptor::from(Arc::new(config))
}

fn certificate() -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
    let pem = include_bytes!("testdata/check.test.pem");
    (CertificateDer::from_pem_slice(pem).unwrap(), PrivateKeyDer::from_pem_slice(pem).unwrap())
}

/// Returns a context that trusts the certificate of `check.test`.
fn trusting_context() -> ProbeContext {
    let mut roots = RootCertStore::empty();
    roots.add(certificate().0).unwrap();
    ProbeContext { trust: probe::Trust::new(TrustedServers::Of(Arc::new(roots))), ..ProbeContext::from_env() }
}

/// Serves HTTP over TLS. Returns the server name (SNI) and the text of each request.
async fn tls(connections: usize) -> (SocketAddr, tokio::task::JoinHandle<Vec<(Option<String>, String)>>) {
    let acceptor = tls_acceptor(&[]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = async move {
        let mut requests = Vec::new();
        for _ in 0..connections {
            let (stream, _) = listener.accept().await.unwrap();
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let mut request = vec![0; 1024];
                // A TCP probe has already closed the connection.
                let length = stream.read(&mut request).await.unwrap_or(0);
                let _ignored = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
                let _ignored = stream.shutdown().await;
                let name = stream.get_ref().1.server_name().map(str::to_string);
                requests.push((name, String::from_utf8_lossy(&request[..length]).into_owned()));
            }
        }
        requests
    };
    (address, tokio::spawn(served))
}

/// The definition can replace the server name for SNI and verification. The `Host` header remains that of the
/// URL.
#[tokio::test]
async fn certificate_is_verified_for_the_configured_server_name() {
    let (address, served) = tls(3).await;
    let https = CheckSpec {
        http: text(&format!("https://{address}/")),
        tls_server_name: text("check.test"),
        ..CheckSpec::default()
    };
    let named = run_probe_with(&trusting_context(), https.clone()).await;
    assert_eq!(named, ('p', format!("HTTP GET https://{address}/: 200 OK Output: ")));
    let other = CheckSpec { tls_server_name: text("other.test"), ..https };
    let (status, output) = run_probe_with(&trusting_context(), other.clone()).await;
    assert!(status == 'c' && output.contains("not other.test; set tls_server_name in the check"), "{output}");
    let skipped = run_probe(CheckSpec { tls_skip_verify: Some(true), ..other }).await;
    assert_eq!(skipped.0, 'p', "{}", skipped.1);
    let requests = timeout(LIMIT, served).await.unwrap().unwrap();
    let names: Vec<_> = requests.iter().map(|(name, _)| name.as_deref().unwrap_or_default()).collect();
    assert_eq!(names, ["check.test", "other.test"]);
    assert!(
        requests.iter().all(|(_, request)| request.contains(&format!("Host: {address}\r\n"))),
        "{requests:?}"
    );
}

#[tokio::test]
async fn certificates_are_verified_unless_disabled() {
    let (address, served) = tls(4).await;
    let https = CheckSpec {
        http: text(&format!("https://{address}/")),
        tls_server_name: text("check.test"),
        ..CheckSpec::default()
    };
    let tcp =
        CheckSpec { http: None, tcp: text(&address.to_string()), tcp_use_tls: Some(true), ..https.clone() };
    for (spec, verifies) in [(&https, true), (&tcp, true), (&https, false), (&tcp, false)] {
        let spec = CheckSpec { tls_skip_verify: Some(!verifies), ..spec.clone() };
        let (status, output) = run_probe(spec).await;
        assert_eq!(status, if verifies { 'c' } else { 'p' }, "{output}");
        assert_eq!(output.contains("certificate"), verifies, "{output}");
    }
    let requests = timeout(LIMIT, served).await.unwrap().unwrap();
    let names: Vec<_> = requests.iter().map(|(name, _)| name.as_deref()).collect();
    assert_eq!(names, [Some("check.test"); 2]);
}

async fn until(condition: impl Fn() -> bool) {
    let reached = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(5));
        while !condition() {
            ticks.tick().await;
        }
    };
    timeout(LIMIT, reached).await.expect("the condition is reached");
}

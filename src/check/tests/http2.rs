//! Tests of gRPC and HTTP/2 ping probes.

use std::net::SocketAddr;

use bytes::Bytes;
use h2::server;
use hyper::{HeaderMap, Response};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpListener,
    task::JoinHandle,
};

use super::{
    CheckSpec, closed_port, run_probe, run_probe_with, text, timeout_of, tls_acceptor, trusting_context,
};

/// The response of the test server to a call.
#[derive(Clone, Default)]
struct TestResponse {
    code: u16,
    headers: Vec<(&'static str, &'static str)>,
    message: Option<&'static [u8]>,
    trailers: Option<Vec<(&'static str, &'static str)>>,
}

/// Serves the given number of connections. Returns the method, URL and message of each request.
async fn serve(
    response: TestResponse,
    tls: bool,
    connections: usize,
) -> (SocketAddr, JoinHandle<Vec<(String, Vec<u8>)>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = async move {
        let mut requests = Vec::new();
        for _ in 0..connections {
            let (stream, _) = listener.accept().await.unwrap();
            if !tls {
                serve_connection(stream, &response, &mut requests).await;
            } else if let Ok(stream) = tls_acceptor(&[b"h2"]).accept(stream).await {
                assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
                serve_connection(stream, &response, &mut requests).await;
            }
        }
        requests
    };
    (address, tokio::spawn(served))
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    response: &TestResponse,
    requests: &mut Vec<(String, Vec<u8>)>,
) {
    let mut connection = server::handshake(stream).await.unwrap();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        assert_eq!(request.headers()["te"], "trailers");
        let (head, mut body) = request.into_parts();
        let mut message = Vec::new();
        let read = async {
            while let Some(data) = body.data().await {
                message.extend_from_slice(&data.unwrap());
            }
        };
        tokio::select! {
            () = read => {}
            _ = std::future::poll_fn(|context| connection.poll_closed(context)) => {}
        }
        requests.push((format!("{} {}", head.method, head.uri), message));
        let mut builder = Response::builder().status(response.code);
        for (name, value) in &response.headers {
            builder = builder.header(*name, *value);
        }
        let ends = response.message.is_none() && response.trailers.is_none();
        let mut body = respond.send_response(builder.body(()).unwrap(), ends).unwrap();
        if let Some(message) = response.message {
            body.send_data(Bytes::from_static(message), response.trailers.is_none()).unwrap();
        }
        if let Some(trailers) = &response.trailers {
            let pairs = trailers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            body.send_trailers(pairs.collect::<HeaderMap>()).unwrap();
        }
    }
}

fn grpc(target: String) -> CheckSpec {
    CheckSpec { grpc: Some(target), timeout: timeout_of(5000), ..CheckSpec::default() }
}

fn serving(message: &'static [u8]) -> TestResponse {
    let trailers = Some(vec![("grpc-status", "0")]);
    TestResponse { code: 200, message: Some(message), trailers, ..TestResponse::default() }
}

const SERVING: &[u8] = b"\0\0\0\0\x02\x08\x01";

#[tokio::test]
async fn grpc_response_determines_the_status() {
    let fault = |headers, code| TestResponse { code, headers, ..TestResponse::default() };
    let unknown = vec![("grpc-status", "12"), ("grpc-message", "unknown service grpc.health.v1.Health%21")];
    let table = [
        (serving(SERVING), 'p', "gRPC check TARGET: success"),
        (serving(b"\0\0\0\0\x02\x08\x02"), 'c', "gRPC check TARGET: NOT_SERVING"),
        (serving(b"\0\0\0\0\x00"), 'c', "gRPC check TARGET: UNKNOWN"),
        (serving(b"\0\0\0\0\x02\x08\x03"), 'c', "gRPC check TARGET: SERVICE_UNKNOWN"),
        (serving(b"\0\0\0"), 'c', "rpc error: code = Internal desc = malformed response"),
        (
            fault(unknown, 200),
            'c',
            "rpc error: code = Unimplemented desc = unknown service grpc.health.v1.Health!",
        ),
        (fault(vec![("grpc-status", "99")], 200), 'c', "rpc error: code = Unknown desc = "),
        (
            TestResponse {
                trailers: Some(vec![("grpc-status", "7"), ("grpc-message", "no")]),
                ..serving(SERVING)
            },
            'c',
            "rpc error: code = PermissionDenied desc = no",
        ),
        (
            fault(vec![], 404),
            'c',
            "rpc error: code = Unimplemented desc = unexpected HTTP status code received from server: 404 (Not Found)",
        ),
        (
            TestResponse { trailers: None, ..serving(SERVING) },
            'c',
            "rpc error: code = Internal desc = server closed the stream without sending trailers",
        ),
    ];
    for (response, status, output) in table {
        let (address, served) = serve(response, false, 1).await;
        let target = format!("{address}/web");
        let result = run_probe(grpc(target.clone())).await;
        assert_eq!(result, (status, output.replace("TARGET", &target)));
        let requests = served.await.unwrap();
        let path = format!("POST http://{address}/grpc.health.v1.Health/Check");
        assert_eq!(requests, [(path, b"\0\0\0\0\x05\x0a\x03web".to_vec())]);
    }
}

#[tokio::test]
async fn grpc_check_without_a_response_is_critical() {
    let (_socket, address) = closed_port();
    let refused = format!("Error while dialing: dial tcp {address}: connect: connection refused");
    let unavailable = "rpc error: code = Unavailable desc = connection error: desc = \"transport: ";
    assert_eq!(run_probe(grpc(address.to_string())).await, ('c', format!("{unavailable}{refused}\"")));
    let without_port =
        format!("{unavailable}Error while dialing: dial tcp: address web: missing port in address\"");
    assert_eq!(run_probe(grpc("web/x".into())).await, ('c', without_port));
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spec = CheckSpec { timeout: timeout_of(50), ..grpc(silent.local_addr().unwrap().to_string()) };
    let on_timeout = "rpc error: code = DeadlineExceeded desc = context deadline exceeded";
    assert_eq!(run_probe(spec).await, ('c', on_timeout.into()));
    let (address, closed) = serve_and_close(b"").await;
    let eof = "rpc error: code = Unavailable desc = unexpected EOF";
    assert_eq!(run_probe(grpc(address.to_string())).await, ('c', eof.into()));
    closed.await.unwrap();
}

/// Accepts one connection, waits for data, sends `response` and closes the connection.
async fn serve_and_close(response: &'static [u8]) -> (SocketAddr, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = [0; 1024];
        assert!(stream.read(&mut request).await.unwrap() > 0);
        stream.write_all(response).await.unwrap();
        stream.shutdown().await.unwrap();
        // Wait until the client has closed too, because a reset could discard the response.
        let _ignored = stream.read_to_end(&mut vec![]).await;
    };
    (address, tokio::spawn(served))
}

#[tokio::test]
async fn certificates_are_verified_over_http2_unless_disabled() {
    for kind in ["grpc", "h2ping"] {
        let (address, served) = serve(serving(SERVING), true, 3).await;
        let target = text(&address.to_string());
        let spec = CheckSpec {
            grpc: target.clone().filter(|_| kind == "grpc"),
            grpc_use_tls: Some(true),
            h2ping: target.filter(|_| kind == "h2ping"),
            tls_server_name: text("check.test"),
            timeout: timeout_of(5000),
            ..CheckSpec::default()
        };
        let (status, output) = run_probe(spec.clone()).await;
        assert_eq!((status, output.contains("certificate")), ('c', true), "{output}");
        let success = match kind {
            "grpc" => format!("gRPC check {address}: success"),
            _ => "HTTP2 ping was successful".into(),
        };
        assert_eq!(run_probe_with(&trusting_context(), spec.clone()).await, ('p', success.clone()));
        assert_eq!(run_probe(CheckSpec { tls_skip_verify: Some(true), ..spec }).await, ('p', success));
        let requests = served.await.unwrap();
        assert_eq!(requests.len(), if kind == "grpc" { 2 } else { 0 });
        assert!(requests.iter().all(|(path, _)| path.starts_with("POST https://")), "{requests:?}");
    }
}

fn h2ping(address: SocketAddr, tls: Option<bool>) -> CheckSpec {
    let h2ping = text(&address.to_string());
    CheckSpec { h2ping, h2ping_use_tls: tls, timeout: timeout_of(5000), ..CheckSpec::default() }
}

#[tokio::test]
async fn http2_ping_check_passes_if_the_target_responds() {
    let (address, served) = serve(TestResponse::default(), false, 1).await;
    let result = run_probe(h2ping(address, Some(false))).await;
    assert_eq!(result, ('p', "HTTP2 ping was successful".into()));
    served.await.unwrap();
    let (_socket, closed) = closed_port();
    let refused = format!("Failed to dial to {closed}: dial tcp {closed}: connect: connection refused");
    assert_eq!(run_probe(h2ping(closed, None)).await, ('c', refused));
    let (address, _closed) = serve_and_close(b"").await;
    let eof = "HTTP2 ping failed: unexpected EOF";
    assert_eq!(run_probe(h2ping(address, Some(false))).await, ('c', eof.into()));
    let (address, _closed) = serve_and_close(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    let not_tls =
        format!("Failed to dial to {address}: tls: first record does not look like a TLS handshake");
    assert_eq!(run_probe(h2ping(address, None)).await, ('c', not_tls), "TLS is the default");
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let spec = CheckSpec { timeout: timeout_of(50), ..h2ping(silent.local_addr().unwrap(), Some(false)) };
    assert_eq!(run_probe(spec).await, ('c', "HTTP2 ping failed: context deadline exceeded".into()));
}

#[tokio::test]
async fn target_without_a_host_is_this_host() {
    let (address, _served) = serve(serving(SERVING), false, 2).await;
    let target = format!(":{}", address.port());
    assert_eq!(run_probe(grpc(target.clone())).await, ('p', format!("gRPC check {target}: success")));
    let ping = CheckSpec { h2ping: Some(target), ..h2ping(address, Some(false)) };
    assert_eq!(run_probe(ping).await, ('p', "HTTP2 ping was successful".into()));
}

//! Tests of unusual targets and responses that pass with Consul.

use tokio::{io::AsyncWriteExt, net::TcpListener};

use super::{CheckSpec, closed_port, http, run_probe, serve_responses, text};

const OK: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";

#[tokio::test]
async fn empty_and_unspecified_hosts_mean_this_host() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    for address in [format!(":{port}"), format!("[::]:{port}"), format!("0.0.0.0:{port}")] {
        let result = run_probe(CheckSpec { tcp: text(&address), ..CheckSpec::default() }).await;
        assert_eq!(result, ('p', format!("TCP connect {address}: Success")));
    }
}

#[tokio::test]
async fn post_without_a_body_has_a_length_and_an_encoded_path() {
    let (address, served) = serve_responses(vec![OK.to_vec()]).await;
    let url = format!("http://:{}/a^b|c", address.port());
    let result =
        run_probe(CheckSpec { http: text(&url), method: text("POST"), ..CheckSpec::default() }).await;
    assert_eq!(result, ('p', format!("HTTP POST {url}: 200 OK Output: ")));
    let request = &served.await.unwrap()[0];
    assert!(
        request.starts_with("POST /a%5Eb%7Cc ") && request.contains("Content-Length: 0\r\n"),
        "{request}"
    );
}

#[tokio::test]
async fn careless_responses_are_accepted() {
    let many: String = (0..120).map(|number| format!("X-{number}: a\r\n")).collect();
    for response in [
        "HTTP/1.1 200 OK\r\nX-A : b\r\n\r\nfine",
        "HTTP/1.1 200 OK\r\nX-A: b\r\n c\r\n\td\r\n\r\nfine",
        "HTTP/1.1 200 OK\r\nX A: b\r\n\r\nfine",
        &format!("HTTP/1.1 200 OK\r\n{many}\r\nfine"),
        &format!("HTTP/1.1 200 OK\r\nX-A: {}\r\n\r\nfine", "b".repeat(100_000)),
        "HTTP/1.1  200 OK\r\n\r\nfine",
        "HTTP/1.2 200 OK\n\nfine",
        "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nfine\r\n0\r\n\r\n",
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\nfine",
    ] {
        let (address, _served) = serve_responses(vec![response.into()]).await;
        let expected = format!("HTTP GET http://{address}/health: 200 OK Output: fine");
        assert_eq!(run_probe(http(address)).await, ('p', expected), "{response:.60}");
    }
    for response in ["SSH-2.0-OpenSSH\r\n", "HTTP/1.1 OK\r\n\r\n", "HTTP/1.1 200 OK"] {
        let (address, _served) = serve_responses(vec![response.into()]).await;
        assert_eq!(run_probe(http(address)).await.0, 'c', "{response}");
    }
}

#[tokio::test]
async fn target_may_respond_and_close_without_reading() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.write_all(OK).await.unwrap();
        }
    });
    for body in [String::new(), "a".repeat(8 << 20)] {
        let (status, output) = run_probe(CheckSpec { body: Some(body), ..http(address) }).await;
        assert_eq!(status, 'p', "{output}");
    }
}

#[tokio::test]
async fn password_is_sent_but_not_shown() {
    let (open, served) = serve_responses(vec![OK.to_vec()]).await;
    let (_socket, closed) = closed_port();
    for (address, status) in [(open, 'p'), (closed, 'c')] {
        let url = format!("http://u:secret@{address}/");
        let result = run_probe(CheckSpec { http: text(&url), ..CheckSpec::default() }).await;
        let is_hidden = result.1.contains(&format!("http://***@{address}/")) && !result.1.contains("secret");
        assert!(result.0 == status && is_hidden, "{result:?}");
    }
    assert!(served.await.unwrap()[0].contains("Authorization: Basic dTpzZWNyZXQ=\r\n"));
}

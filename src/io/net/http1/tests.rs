//! Tests the client with a server at the other end of a stream in memory.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;

const HELLO: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
/// hyper rejects the version and the space before the colon, unless the client is tolerant.
const CARELESS: &str = "HTTP/1.2 200 OK\r\nServer : old\r\n\r\nhello";

/// Returns a stream to a server that sends these responses to requests without a body, and then closes it.
fn server(responses: &'static [&'static str]) -> DuplexStream {
    let (client, mut server) = duplex(4096);
    tokio::spawn(async move {
        for response in responses {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(server.read_u8().await.unwrap());
            }
            server.write_all(response.as_bytes()).await.unwrap();
        }
    });
    client
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

async fn text_of(response: Result<Response<Incoming>, RequestError>) -> String {
    match response {
        Ok(response) => String::from_utf8(read_body(response.into_body(), 5).await.unwrap().into()).unwrap(),
        Err(RequestError::Timeout) => "timeout".into(),
        Err(RequestError::Hyper(error)) => error.to_string(),
    }
}

#[tokio::test(start_paused = true)]
async fn single_request_accepts_a_careless_server() {
    let boxed = Box::new(server(&[CARELESS]));
    assert_eq!(exchange(boxed, Request::default(), deadline(), text_of).await, "hello");
}

#[tokio::test(start_paused = true)]
async fn single_request_ends_at_its_deadline_and_closes_the_stream() {
    let (client, mut silent) = duplex(4096);
    assert_eq!(exchange(Box::new(client), Request::default(), deadline(), text_of).await, "timeout");
    let mut request = String::new();
    timeout_at(deadline(), silent.read_to_string(&mut request)).await.unwrap().unwrap();
    assert!(request.starts_with("GET / HTTP/1.1\r\n"), "{request}");
}

#[tokio::test(start_paused = true)]
async fn connection_is_reused_until_the_server_closes_it() {
    let mut connection = Connection::open(Box::new(server(&[HELLO, HELLO]))).await.unwrap();
    let first = connection.send(Request::default()).await.unwrap();
    assert_eq!(text_of(Ok(first)).await, "hello");
    let second = connection.reuse(Request::default()).await.unwrap();
    assert_eq!(text_of(Ok(second)).await, "hello");
    // The task of the connection notices the end of the stream meanwhile.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(matches!(connection.reuse(Request::default()).await, Err(ReuseError::Unsent(_))));
}

#[tokio::test(start_paused = true)]
async fn body_must_be_complete_and_within_its_limit() {
    const CHUNKS: &str =
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nhel\r\n2\r\nlo\r\n0\r\n\r\n";
    const CUT_OFF: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhel";
    let read = async |responses, bytes_max| {
        let mut connection = Connection::open(Box::new(server(responses))).await.unwrap();
        let response = connection.send(Request::default()).await.unwrap();
        read_body(response.into_body(), bytes_max).await.map_err(|error| describe(&error))
    };
    assert_eq!(read(&[CHUNKS], 5).await.unwrap(), "hello");
    assert_eq!(read(&[CHUNKS], 4).await.unwrap_err(), "length limit exceeded");
    let error = read(&[CUT_OFF], 5).await.unwrap_err();
    assert!(error.starts_with("error reading a body from connection: "), "{error}");
}

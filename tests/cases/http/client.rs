//! A minimal HTTP client. It sends exactly the given bytes and returns the response without interpreting it.

use std::net::SocketAddr;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

pub use crate::support::DEADLINE;

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// Names and values as received.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("the body is UTF-8")
    }

    /// Reads one response to a GET request.
    pub async fn read(stream: &mut TcpStream) -> Answer {
        Answer::read_to(stream, "GET").await
    }

    async fn read_to(stream: &mut TcpStream, method: &str) -> Answer {
        let mut bytes = Vec::new();
        let head = loop {
            if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
                break at;
            }
            let mut some = [0; 4096];
            let length =
                timeout(DEADLINE, stream.read(&mut some)).await.expect("the server responds").unwrap();
            assert!(length > 0, "the connection ended: {:?}", String::from_utf8_lossy(&bytes));
            bytes.extend_from_slice(&some[..length]);
        };
        let mut body = bytes.split_off(head + 4);
        let head = String::from_utf8(bytes).unwrap();
        let mut lines = head.trim_end().split("\r\n");
        let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        let headers = lines.map(|line| line.split_once(':').expect("a header contains a colon"));
        let headers = headers.map(|(name, value)| (name.into(), value.trim().into())).collect();
        let mut answer = Answer { status, headers, body: Vec::new() };
        if answer.header("transfer-encoding") == Some("chunked") {
            answer.body = read_chunks(stream, body).await;
            return answer;
        }
        let length = answer.header("content-length").filter(|_| method != "HEAD");
        let length = length.map_or(0, |length| length.parse().unwrap());
        let had = body.len();
        body.resize(length, 0);
        timeout(DEADLINE, stream.read_exact(&mut body[had..]))
            .await
            .expect("the server sends the whole body")
            .unwrap();
        answer.body = body;
        answer
    }
}

/// Reads the rest of a chunked body. `bytes` was received with the headers.
async fn read_chunks(stream: &mut TcpStream, mut bytes: Vec<u8>) -> Vec<u8> {
    let (mut body, mut at) = (Vec::new(), 0);
    loop {
        let line = bytes[at..].windows(2).position(|window| window == b"\r\n");
        let size = line.map(|end| {
            let text = std::str::from_utf8(&bytes[at..at + end]).expect("the size of a chunk");
            (at + end + 2, usize::from_str_radix(text, 16).expect("the size is hexadecimal"))
        });
        match size {
            Some((from, size)) if bytes.len() >= from + size + 2 => {
                if size == 0 {
                    return body;
                }
                body.extend_from_slice(&bytes[from..from + size]);
                at = from + size + 2;
            }
            _ => {
                let mut some = [0; 4096];
                let length = timeout(DEADLINE, stream.read(&mut some))
                    .await
                    .expect("the server sends the next chunk")
                    .unwrap();
                assert!(length > 0, "the connection ended within a body");
                bytes.extend_from_slice(&some[..length]);
            }
        }
    }
}

pub async fn connect(addr: SocketAddr) -> TcpStream {
    timeout(DEADLINE, TcpStream::connect(addr)).await.expect("the server accepts the connection").unwrap()
}

/// Sends a request on a new connection and returns the response.
pub async fn send(addr: SocketAddr, request: &str) -> Answer {
    let mut stream = connect(addr).await;
    stream.write_all(request.as_bytes()).await.unwrap();
    Answer::read_to(&mut stream, request.split(' ').next().unwrap_or_default()).await
}

/// Sends a PUT request with a binary body.
pub async fn put_bytes(addr: SocketAddr, path: &str, body: &[u8]) -> Answer {
    let head = format!("PUT {path} HTTP/1.1\r\nHost: test\r\nContent-Length: {}\r\n\r\n", body.len());
    let mut stream = connect(addr).await;
    // The server may reject the request and stop reading before the body ends.
    let _ = stream.write_all(&[head.as_bytes(), body].concat()).await;
    Answer::read_to(&mut stream, "PUT").await
}

pub async fn ask(addr: SocketAddr, method: &str, path: &str, headers: &str, body: &str) -> Answer {
    let length = if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
    send(addr, &format!("{method} {path} HTTP/1.1\r\nHost: test\r\n{length}{headers}\r\n{body}")).await
}

pub async fn get(addr: SocketAddr, path: &str) -> Answer {
    ask(addr, "GET", path, "", "").await
}

pub async fn put(addr: SocketAddr, path: &str, body: &str) -> Answer {
    ask(addr, "PUT", path, "", body).await
}

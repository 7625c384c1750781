//! Sends HTTP requests, each over a connection of its own.

use std::{
    io::{self, Read, Write},
    net::SocketAddr,
    time::Duration,
};

use super::{system::TcpStream, wait::DEADLINE};

/// Sends a request and returns the status and body of the response.
pub fn request(server: SocketAddr, method: &str, path: &str, body: &str) -> (u16, String) {
    try_request(server, method, path, body).unwrap()
}

/// Like [`request`], for a server that may be killed during the request. The status is 0 if there was no response.
pub fn try_request(server: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
    let (head, body) = exchange(server, method, path, body)?;
    Ok((head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0), body))
}

/// Sends an HTTP request. Returns the head and the body of the response, which are empty if there was none.
pub fn exchange(server: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<(String, String)> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let length = body.len();
    // The server may reject the request after its head, and then closes the connection without reading the body.
    let sent = write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    if reply.is_empty() {
        sent?;
    }
    let (head, body) = reply.split_once("\r\n\r\n").unwrap_or((&reply, ""));
    let head = head.to_ascii_lowercase();
    let chunked = head.contains("transfer-encoding: chunked");
    Ok((head, if chunked { unchunk(body) } else { body.to_string() }))
}

/// Like [`try_request`], for binary bodies. Each line of `headers` ends with CRLF. It uses HTTP/1.0, so that the body of
/// the response is not chunked.
pub fn exchange_bytes(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
    wait: Duration,
) -> io::Result<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect_timeout(&server, wait)?;
    stream.set_read_timeout(Some(wait))?;
    stream.set_write_timeout(Some(wait))?;
    let head = format!("{method} {path} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat())?;
    let mut head = Vec::new();
    stream.read_to_end(&mut head)?;
    let end = head.windows(4).position(|window| window == b"\r\n\r\n");
    let body = head.split_off(end.ok_or(io::ErrorKind::UnexpectedEof)? + 4);
    let status = String::from_utf8_lossy(&head).split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, body))
}

/// Returns the header `X-Consul-Index` in the head of a response.
#[track_caller]
pub fn index_in(head: &str) -> u64 {
    let head = head.to_ascii_lowercase();
    let index = head.lines().find_map(|line| line.strip_prefix("x-consul-index: ")?.parse().ok());
    index.unwrap_or_else(|| panic!("the response has no index: {head}"))
}

/// Decodes a chunked body.
fn unchunk(body: &str) -> String {
    let mut whole = String::new();
    let mut rest = body;
    while let Some((length, after)) = rest.split_once("\r\n") {
        let length = usize::from_str_radix(length, 16).unwrap_or(0);
        if length == 0 {
            break;
        }
        whole.push_str(&after[..length]);
        rest = &after[length + 2..];
    }
    whole
}

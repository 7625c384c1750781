//! The server and the client that run on the hosts. It needs only the standard library, so that a test can compile it.
//!
//! - `guest serve` sends the name of its host to each client.
//! - `guest request SERVICE COUNT` starts 20 requests a second. Each calls `getaddrinfo`, connects to the first address,
//!   and never retries. It prints the time of its start, and then the name of the server or `failed` with the error.

#![allow(
    clippy::disallowed_methods,
    reason = "this is the program of a user, with the real resolver and a steady rate"
)]

use std::{
    env, fs,
    io::{self, Write},
    net::{TcpListener, TcpStream, ToSocketAddrs},
    thread,
    time::{Duration, SystemTime},
};

const PORT: u16 = 8080;
const INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(3);

fn main() {
    match &Vec::from_iter(env::args().skip(1))[..] {
        [command] if command == "serve" => serve(),
        [command, service, count] if command == "request" => send_requests(service, count.parse().unwrap()),
        other => panic!("found {other:?}; expected `serve` or `request SERVICE COUNT`"),
    }
}

fn serve() {
    let name = fs::read("/etc/hostname").unwrap();
    for mut stream in TcpListener::bind(("0.0.0.0", PORT)).unwrap().incoming().flatten() {
        let _is_a_check = stream.write_all(&name);
    }
}

fn send_requests(service: &str, count: u32) {
    thread::scope(|scope| {
        for _ in 0..count {
            scope.spawn(|| {
                let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
                let millis = now();
                let describe = |error| format!("failed {service} after {} ms: {error}", now() - millis);
                let result = request(service).unwrap_or_else(describe);
                io::stdout().write_all(format!("{millis} {}\n", result.trim()).as_bytes()).unwrap();
            });
            thread::sleep(INTERVAL);
        }
    });
}

fn request(service: &str) -> io::Result<String> {
    let address = (format!("{service}.service.consul"), PORT).to_socket_addrs()?.next().unwrap();
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let name = io::read_to_string(stream)?;
    if name.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(name) }
}

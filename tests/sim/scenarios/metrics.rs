//! The stream of metrics.

use std::io::{BufRead, BufReader, Write};

use crate::support::{Agent, DEADLINE, system::TcpStream};

scenarios![metrics_are_streamed_after_each_interval,];

/// A connection of a client that follows the log. The headers of the response are already read.
struct Follower(BufReader<TcpStream>);

impl Follower {
    fn start(agent: &Agent, path: &str) -> Follower {
        let mut stream = TcpStream::connect(agent.http()).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let mut follower = Follower(BufReader::new(stream));
        let mut head = follower.line();
        assert!(head.contains(" 200 "), "{head}");
        while head != "\r\n" {
            head = follower.line();
        }
        follower
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line
    }

    /// Reads until a line contains `wanted`. Lines with chunk lengths are skipped.
    fn read_until(&mut self, wanted: &str) -> String {
        loop {
            let line = self.line();
            assert!(!line.is_empty(), "the stream ended before {wanted:?}");
            if line.contains(wanted) {
                return line;
            }
        }
    }
}

fn start() -> Agent {
    let check = r#"check { id = "c" name = "c" ttl = "1h" }"#;
    Agent::start_with(&["-dev", "-log-level=info"], &[("c.hcl", check)])
}

fn metrics_are_streamed_after_each_interval() {
    let agent = start();
    let mut metrics = Follower::start(&agent, "/v1/agent/metrics/stream");
    let mut stamps = Vec::new();
    for _ in 0..2 {
        let line = metrics.read_until("Timestamp");
        let interval: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert!(interval["Gauges"].as_array().is_some_and(|gauges| !gauges.is_empty()), "{line}");
        stamps.push(interval["Timestamp"].as_str().unwrap().to_string());
    }
    assert!(stamps[0] < stamps[1], "{stamps:?}");
}

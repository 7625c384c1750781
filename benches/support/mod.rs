//! Adds to the harness of the tests what only benches need: agents without a log, and HTTP connections for many requests.

#![allow(dead_code, unused_imports, reason = "each bench uses its own part")]

mod measure;
mod program;

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    process::{Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

pub use lictor_test_support::*;
use serde_json::Value;

pub use self::{measure::*, program::*};

/// A server process, killed when it is dropped.
pub struct Served {
    pub process: Process,
    command: Command,
    pub http: SocketAddr,
    _data: Option<Folder>,
}

impl Served {
    /// Starts a server with a data directory and a free HTTP port.
    pub fn agent(config: &str) -> Outcome<Served> {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let (http, config) = (format!("-http-port={port}"), format!("-hcl={config}"));
        let mut served = Served::spawn(
            Ipv4Addr::LOCALHOST,
            &["-server", "-bootstrap", "-node=bench", &http, "-dns-port=-1", &config],
        );
        served.http.set_port(port);
        served.wait_for_leader()?;
        Ok(served)
    }

    /// Starts an agent with a data directory and the default ports on this address.
    pub fn agent_at(address: Ipv4Addr, arguments: &[&str]) -> Outcome<Served> {
        let served = Served::spawn(address, arguments);
        served.wait_for_leader()?;
        Ok(served)
    }

    /// Like [`agent_at`](Self::agent_at), but does not wait for the agent.
    pub fn spawn(address: Ipv4Addr, arguments: &[&str]) -> Served {
        let data = Folder::new();
        let mut served = Served::spawn_without_data(address, &[&[&*data.data_flag()], arguments].concat());
        served._data = Some(data);
        served
    }

    pub fn spawn_without_data(address: Ipv4Addr, arguments: &[&str]) -> Served {
        let mut command = Command::new(lictor_path());
        command.args(["agent", "-log-level=err", &format!("-bind={address}"), &format!("-client={address}")]);
        command.arg(format!("-node=bench-{address}")).args(arguments).stdout(Stdio::null());
        Served { process: Process::start(&mut command), command, http: (address, 8500).into(), _data: None }
    }

    pub fn wait_for_leader(&self) -> Outcome<()> {
        if poll(2 * DEADLINE, &mut || self.has_leader()) {
            Ok(())
        } else {
            Err("the agent did not start".into())
        }
    }

    /// Kills the process and starts it again with its data.
    pub fn restart(&mut self) -> Outcome<()> {
        self.process.kill();
        self.process = Process::start(&mut self.command);
        Ok(())
    }

    /// Returns whether the agent answers requests and knows a leader.
    pub fn has_leader(&self) -> bool {
        let leader = Client::connect(self.http).and_then(|mut client| client.get("/v1/status/leader"));
        leader.is_ok_and(|leader| leader.starts_with(b"\"") && leader != *b"\"\"")
    }

    /// Starts this measurement again as a server, which prints its address.
    pub fn own(arguments: &[&str]) -> Outcome<Served> {
        let mut command = own_measurement()?;
        let process = Process::start(command.args(arguments).stdout(Stdio::piped()));
        process.wait_for_log("\n");
        let http = process.stdout().trim().parse()?;
        Ok(Served { process, command, http, _data: None })
    }

    /// Returns the CPU time of all threads in µs, both user and system time.
    pub fn cpu_micros(&self) -> Outcome<f64> {
        Ok(cpu_micros(self.process.id())?)
    }

    pub fn rss_mb(&self) -> Outcome<f64> {
        Ok(resident_bytes(self.process.id())? as f64 / 1e6)
    }

    /// Registers the instances of a service, each on another node, with several threads.
    pub fn register(&self, service: &str, instances: usize, turn: u16) -> Outcome<()> {
        put_all(self.http, 32, instances, &|at| (REGISTER.into(), registration(service, at, turn)))
    }
}

pub const REGISTER: &str = "/v1/catalog/register";

/// Sends `count` PUT requests over `writers` connections. `request` returns the path and the body of each.
pub fn put_all(
    to: SocketAddr,
    writers: usize,
    count: usize,
    request: &(dyn Fn(usize) -> (String, String) + Sync),
) -> Outcome<()> {
    let next = AtomicUsize::new(0);
    let write = || -> std::io::Result<()> {
        let mut client = Client::connect(to)?;
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            if at >= count {
                return Ok(());
            }
            let (path, body) = request(at);
            client.ok("PUT", &path, &body)?;
        }
    };
    thread::scope(|scope| {
        let running: Vec<_> = (0..writers).map(|_| scope.spawn(write)).collect();
        Ok(running.into_iter().try_for_each(|writer| writer.join().expect("the thread does not panic"))?)
    })
}

/// Returns a registration. In responses, the instance and its check have about 1 kB.
pub fn registration(service: &str, at: usize, turn: u16) -> String {
    let (address, port) = (Ipv4Addr::from(0x0a00_0001 + at as u32), 1_024 + turn);
    format!(
        r#"{{"Node":"node-{service}-{at:05}","Address":"{address}","NodeMeta":{{"rack":"r{}"}},
"Service":{{"Service":"{service}","ID":"{service}-{at}","Port":{port},"Tags":["v1","http"],"Meta":{{"team":"oak"}}}},
"Check":{{"CheckID":"service:{service}-{at}","Name":"Service '{service}' check","ServiceID":"{service}-{at}",
"Status":"passing","Output":"HTTP GET http://{address}:{port}/health: 200 OK"}}}}"#,
        at / 40
    )
}

/// An HTTP connection for several requests.
pub struct Client(BufReader<TcpStream>);

impl Client {
    pub fn connect(to: SocketAddr) -> std::io::Result<Client> {
        let stream = TcpStream::connect(to)?;
        stream.set_nodelay(true)?;
        Ok(Client(BufReader::with_capacity(256 * 1024, stream)))
    }

    pub fn get(&mut self, path: &str) -> std::io::Result<Vec<u8>> {
        self.ask("GET", path, "")
    }

    pub fn ask(&mut self, method: &str, path: &str, body: &str) -> std::io::Result<Vec<u8>> {
        Ok(self.exchange(method, path, body)?.1)
    }

    /// Writes an object, and returns the response. It is `null` if it is not JSON.
    pub fn put(&mut self, path: &str, body: &Value) -> Outcome<Value> {
        Ok(serde_json::from_slice(&self.ok("PUT", path, &body.to_string())?).unwrap_or_default())
    }

    /// Returns the body of the response. Another status than 200 is an error.
    fn ok(&mut self, method: &str, path: &str, body: &str) -> std::io::Result<Vec<u8>> {
        match self.exchange(method, path, body)? {
            (true, response) => Ok(response),
            (false, text) => {
                Err(std::io::Error::other(format!("{method} {path}: {}", String::from_utf8_lossy(&text))))
            }
        }
    }

    /// Returns whether the status of the response is 200, and its body.
    pub fn exchange(&mut self, method: &str, path: &str, body: &str) -> std::io::Result<(bool, Vec<u8>)> {
        let length = body.len();
        let request =
            format!("{method} {path} HTTP/1.1\r\nHost: bench\r\nContent-Length: {length}\r\n\r\n{body}");
        self.0.get_mut().write_all(request.as_bytes())?;
        let (mut line, mut length) = (String::new(), 0);
        self.0.read_line(&mut line)?;
        let is_ok = line.starts_with("HTTP/1.1 200");
        while line != "\r\n" {
            line.clear();
            if self.0.read_line(&mut line)? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            if let Some((_, value)) =
                line.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case("content-length"))
            {
                length = value.trim().parse().map_err(std::io::Error::other)?;
            }
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;
        Ok((is_ok, body))
    }
}

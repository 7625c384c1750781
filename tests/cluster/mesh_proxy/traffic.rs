//! Services, sidecars and clients for tests of the built-in proxy.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use crate::support::{Agent, DEADLINE, Process, cli, wait_for};

/// Starts a service, and returns its port. It sends a line with its name, repeats all data, and sends `bye` after their end.
pub fn start_service(address: Ipv4Addr, name: &'static str) -> u16 {
    let listener = TcpListener::bind((address, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let serve = move |stream: TcpStream| {
        (&stream).write_all(format!("{name}\n").as_bytes())?;
        io::copy(&mut &stream, &mut &stream)?;
        (&stream).write_all(b"bye")
    };
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(thread::spawn(move || serve(stream))))
    });
    port
}

/// Starts `lictor connect proxy` with flags that are separated by spaces.
pub fn start_proxy(agent: &Agent, flags: &str) -> Process {
    Process::start(cli(agent.http(), &["connect", "proxy"]).args(flags.split(' ')))
}

/// Connects to an upstream. Returns the connection, and the name of the service that has accepted it.
pub fn open(upstream: SocketAddr) -> io::Result<(BufReader<TcpStream>, String)> {
    let stream = TcpStream::connect(upstream)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let (mut stream, mut name) = (BufReader::new(stream), String::new());
    stream.read_line(&mut name)?;
    Ok((stream, name.trim().into()))
}

/// Sends data over a new connection, closes this direction, and reads everything. Returns the name of the service.
pub fn exchange(upstream: SocketAddr, data: &[u8]) -> io::Result<String> {
    let (mut reader, name) = open(upstream)?;
    let (mut writer, mut received) = (reader.get_ref().try_clone()?, Vec::new());
    thread::scope(|scope| {
        scope.spawn(move || writer.write_all(data).and_then(|()| writer.shutdown(Shutdown::Write)));
        reader.read_to_end(&mut received)
    })?;
    match received == [data, b"bye"].concat() {
        true => Ok(name),
        false => Err(io::Error::other(format!("received {} other bytes from {name:?}", received.len()))),
    }
}

/// Waits until a connection to an upstream reaches this service.
pub fn wait_for_service(upstream: SocketAddr, name: &str, state: impl Fn() -> String) {
    let is_reached = || exchange(upstream, b"ping").ok().filter(|found| found == name).map(drop);
    wait_for(&format!("a connection to {name}"), is_reached, state);
}

/// Clients that open one connection after the other.
#[derive(Default)]
pub struct Traffic {
    pub is_stopped: AtomicBool,
    rounds: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

impl Traffic {
    /// Connects to each upstream in turn, until it is stopped.
    pub fn run(&self, upstreams: &[SocketAddr]) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            for upstream in upstreams {
                if let Err(error) = exchange(*upstream, b"ping") {
                    self.failures.lock().unwrap().push(format!("{upstream}: {error}"));
                }
            }
            self.rounds.fetch_add(1, Ordering::Relaxed);
            thread::park_timeout(Duration::from_millis(5));
        }
    }

    /// Waits for some more connections, and asserts that none has failed so far.
    #[track_caller]
    pub fn assert_no_failure(&self, phase: &str, state: impl Fn() -> String) {
        let end = self.rounds.load(Ordering::Relaxed) + 3;
        wait_for("more connections", || (self.rounds.load(Ordering::Relaxed) >= end).then_some(()), &state);
        let failures = self.failures.lock().unwrap().clone();
        assert!(failures.is_empty(), "connections failed {phase}: {failures:?}\n{}", state());
    }
}

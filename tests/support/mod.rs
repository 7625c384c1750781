//! Starts real agents for tests. Each agent is a process with its own loopback address. It is stopped, and its files
//! are deleted, when its test ends.

#![allow(dead_code, reason = "each program uses its own part")]

pub mod authority;
pub mod browser;
pub mod certificate;
pub mod host;
pub mod jwt;
pub mod security;
pub mod upstream;

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU16, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query},
    rr::{Name, RecordType},
};

/// Longest time that a test waits for anything.
pub const DEADLINE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(10);

pub struct Agent {
    child: Child,
    pub address: Ipv4Addr,
    log: Arc<Mutex<String>>,
    /// File with the log, if the log is not read from a pipe.
    log_file: Option<PathBuf>,
    /// Configuration directory of the agent.
    pub folder: PathBuf,
}

/// Returns a loopback address that no other running test uses, so that every agent can use the default ports.
pub fn fresh_address() -> Ipv4Addr {
    static UNUSED: Mutex<Vec<Ipv4Addr>> = Mutex::new(Vec::new());
    let mut unused = UNUSED.lock().unwrap();
    if unused.is_empty() {
        let [first, second, third] = fresh_network();
        unused.extend((2..=251).rev().map(|host| Ipv4Addr::new(first, second, third, host)));
    }
    unused.pop().unwrap()
}

/// Returns the first three numbers of loopback addresses that no other running test uses. A socket in that network
/// reserves it until this process ends.
pub fn fresh_network() -> [u8; 3] {
    static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    loop {
        let (second, third) = (fastrand::u8(16..255), fastrand::u8(..));
        match UdpSocket::bind((Ipv4Addr::new(127, second, third, 254), 8599)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
            // A new network namespace has no addresses yet, and needs no reservation.
            socket => RESERVED.lock().unwrap().extend(socket),
        }
        return [127, second, third];
    }
}

/// Returns `true` in a process that runs only the calling test. Elsewhere it runs that process with these environment
/// variables, fails if the test fails there, and returns `false`. It is for tests that measure their whole process.
pub fn is_own_process(variables: &[(&str, String)]) -> bool {
    const MARK: &str = "LICTOR_TEST_OWN_PROCESS";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let thread = thread::current();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", thread.name().expect("the thread has the name of its test")]);
    command.env(MARK, "1").envs(variables.iter().cloned()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = wait_for_exit(command.spawn().unwrap(), 20 * DEADLINE);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.success() && text.contains(" 1 passed"),
        "the test failed in its own process:\n{text}"
    );
    print!("{text}");
    false
}

/// Creates an empty directory.
pub fn fresh_folder() -> PathBuf {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let name = format!("lictor-test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let folder = std::env::temp_dir().join(name);
    fs::create_dir_all(&folder).unwrap();
    folder
}

impl Agent {
    /// Starts `lictor agent` with these arguments, and waits until its log says that it is running.
    pub fn start(arguments: &[&str]) -> Agent {
        Agent::start_with(arguments, &[])
    }

    /// Like [`start`](Self::start), with files in its configuration directory.
    pub fn start_with(arguments: &[&str], files: &[(&str, &str)]) -> Agent {
        Agent::start_at(fresh_address(), arguments, files)
    }

    /// Like [`start_with`](Self::start_with), at an address that the files contain.
    pub fn start_at(address: Ipv4Addr, arguments: &[&str], files: &[(&str, &str)]) -> Agent {
        let agent = Agent::spawn_at(address, arguments, files);
        agent.wait_for_log("agent running!");
        agent
    }

    /// Starts an agent, and does not wait for it.
    pub fn spawn(arguments: &[&str], files: &[(&str, &str)]) -> Agent {
        Agent::spawn_at(fresh_address(), arguments, files)
    }

    fn spawn_at(address: Ipv4Addr, arguments: &[&str], files: &[(&str, &str)]) -> Agent {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lictor"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Agent::launch(command, address, arguments, files)
    }

    /// Runs `command` with the arguments of an agent, and does not wait for it. The log is read from the piped streams.
    pub fn launch(
        mut command: Command,
        address: Ipv4Addr,
        arguments: &[&str],
        files: &[(&str, &str)],
    ) -> Agent {
        let folder = fresh_folder();
        for (name, text) in files {
            fs::write(folder.join(name), text).unwrap();
        }
        let mut child = command
            .args(["agent", &format!("-client={address}"), &format!("-bind={address}"), "-node=test-1"])
            .arg(format!("-config-dir={}", folder.display()))
            .args(arguments)
            .spawn()
            .expect("the binary under test starts");
        let log = Arc::new(Mutex::new(String::new()));
        if let Some(out) = child.stdout.take() {
            collect_lines(out, log.clone());
        }
        if let Some(err) = child.stderr.take() {
            collect_lines(err, log.clone());
        }
        Agent { child, address, log, log_file: None, folder }
    }

    pub fn read_log_from(&mut self, file: PathBuf) {
        self.log_file = Some(file);
    }

    pub fn log(&self) -> String {
        match &self.log_file {
            Some(file) => fs::read_to_string(file).unwrap_or_default(),
            None => self.log.lock().unwrap().clone(),
        }
    }

    pub fn wait_for_log(&self, text: &str) {
        wait_for(&format!("{text:?} in the log"), || self.log().contains(text).then_some(()), || self.log());
    }

    /// Waits until the process ends, and returns its exit code.
    pub fn exit_code(&mut self) -> Option<i32> {
        let log = self.log.clone();
        let status = || self.child.try_wait().unwrap();
        wait_for("the agent to end", status, || log.lock().unwrap().clone()).code()
    }

    /// Returns `true` if the agent is running and `false` if it has ended. `None` means that it is still starting.
    pub fn started(&mut self) -> Option<bool> {
        if self.log().contains("agent running!") {
            return Some(true);
        }
        self.child.try_wait().unwrap().map(|_| false)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args([&format!("-{name}"), &self.child.id().to_string()]).status();
        assert!(sent.unwrap().success());
    }

    pub fn dns(&self) -> SocketAddr {
        (self.address, 8600).into()
    }

    pub fn http(&self) -> SocketAddr {
        (self.address, 8500).into()
    }

    /// Sends a DNS query and returns the records of the answer section, sorted and without name and TTL:
    /// `SRV 1 1 80 a.node.dc1.consul.`
    pub fn answers(&self, name: &str, kind: RecordType) -> Vec<String> {
        let message = ask(self.dns(), name, kind);
        let mut lines: Vec<String> = message
            .answers
            .iter()
            .map(|record| format!("{} {}", record.record_type(), record.data))
            .collect();
        lines.sort();
        lines
    }

    /// Repeats a DNS query until the response contains exactly the expected records.
    pub fn wait_for_answers(&self, name: &str, kind: RecordType, expected: &[&str]) {
        let asked = || Some(self.answers(name, kind)).filter(|answers| answers == expected);
        wait_for(
            &format!("{name} {kind} to be {expected:?}"),
            || asked().map(drop),
            || format!("{:?}\n{}", self.answers(name, kind), self.log()),
        );
    }

    /// Sends an HTTP request and returns the status and body of the response.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        request(self.http(), method, path, body)
    }

    /// Like [`request`](Self::request), for binary bodies. It uses HTTP/1.0, so that the body of the response is not
    /// chunked.
    pub fn request_bytes(&self, method: &str, path: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let mut stream = TcpStream::connect(self.http()).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let head = format!("{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).unwrap();
        let end = reply.windows(4).position(|window| window == b"\r\n\r\n").expect("a complete response") + 4;
        let body = reply.split_off(end);
        let head = String::from_utf8_lossy(&reply);
        (head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0), body)
    }

    pub fn get(&self, path: &str) -> serde_json::Value {
        let (status, body) = self.request("GET", path, "");
        assert_eq!(status, 200, "GET {path}: {body}");
        serde_json::from_str(&body).unwrap_or_else(|error| panic!("GET {path}: {error}: {body}"))
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _already_gone = self.child.kill();
        let _reaped = self.child.wait();
        let _best_effort = fs::remove_dir_all(&self.folder);
    }
}

/// Sends a DNS query over TCP and returns the response.
pub fn ask_tcp(server: SocketAddr, name: &str, kind: RecordType) -> Message {
    let packet = query(name, kind).to_vec().unwrap();
    let mut stream = TcpStream::connect(server).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(&[&(packet.len() as u16).to_be_bytes()[..], &packet].concat()).unwrap();
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut reply = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut reply).unwrap();
    Message::from_vec(&reply).unwrap()
}

/// Returns whether a response has the extended error "Stale Answer" or "Stale NXDOMAIN Answer".
pub fn is_stale(message: &Message) -> bool {
    let options = message.edns.iter().flat_map(|edns| edns.options().as_ref());
    let mut errors = options.filter(|(code, _)| u16::from(*code) == 15);
    errors.any(|(_, option)| Vec::<u8>::try_from(option).is_ok_and(|ede| matches!(ede[..2], [0, 3 | 19])))
}

pub fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

/// Sends a DNS query over UDP and returns the response.
pub fn ask(server: SocketAddr, name: &str, kind: RecordType) -> Message {
    ask_udp(server, query(name, kind))
}

/// Sends a query with EDNS, as most resolvers do.
pub fn ask_with_edns(server: SocketAddr, name: &str, kind: RecordType) -> Message {
    let mut query = query(name, kind);
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    query.set_edns(edns);
    ask_udp(server, query)
}

fn ask_udp(server: SocketAddr, query: Message) -> Message {
    exchange_udp(server, &query, DEADLINE).unwrap()
}

/// Like [`ask`], for a server that may be killed before it responds.
pub fn try_ask(server: SocketAddr, name: &str, kind: RecordType) -> io::Result<Message> {
    exchange_udp(server, &query(name, kind), Duration::from_secs(5))
}

fn exchange_udp(server: SocketAddr, query: &Message, wait: Duration) -> io::Result<Message> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(wait))?;
    socket.connect(server)?;
    socket.send(&query.to_vec().unwrap())?;
    let mut packet = vec![0; 65535];
    let length = socket.recv(&mut packet)?;
    Ok(Message::from_vec(&packet[..length]).unwrap())
}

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

/// Waits until `condition` returns a value. After two minutes, it panics with the text of `state`.
#[expect(
    clippy::disallowed_methods,
    reason = "a condition may take long itself, so that attempts cannot be counted"
)]
pub fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>, state: impl Fn() -> String) -> T {
    let start = Instant::now();
    while start.elapsed() < 4 * DEADLINE {
        if let Some(value) = condition() {
            return value;
        }
        thread::park_timeout(PAUSE);
    }
    panic!("timeout while waiting for {what}; state: {}", state());
}

/// Starts an agent with this node name in dev mode, and does not wait for it.
pub fn spawn(address: Ipv4Addr, name: &str, arguments: &[&str]) -> Agent {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor"));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let name = format!("-node={name}");
    let arguments: Vec<&str> = ["-dev", &name].into_iter().chain(arguments.iter().copied()).collect();
    Agent::launch(command, address, &arguments, &[])
}

/// Runs a `lictor` command that connects to `agent`. Returns its output, its errors and its exit code.
pub fn run_cli(agent: &Agent, words: &[&str]) -> (String, String, i32) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lictor"));
    command.args(words).env("CONSUL_HTTP_ADDR", agent.http().to_string()).env_remove("CONSUL_HTTP_TOKEN");
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let output = wait_for_exit(child, DEADLINE);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr), output.status.code().unwrap())
}

/// Waits until a program ends, and returns its output. After `limit`, the program is killed and the test fails.
pub fn wait_for_exit(mut child: Child, limit: Duration) -> Output {
    let said: [Arc<Mutex<Vec<u8>>>; 2] = Default::default();
    let streams: [Option<Box<dyn Read + Send>>; 2] = [
        child.stdout.take().map(|stream| Box::new(stream) as _),
        child.stderr.take().map(|stream| Box::new(stream) as _),
    ];
    let read = |stream: Option<Box<dyn Read + Send>>, said: &Arc<Mutex<Vec<u8>>>| {
        let said = said.clone();
        thread::spawn(move || {
            let (Some(mut stream), mut piece) = (stream, [0; 4096]) else { return };
            while let Some(length) = stream.read(&mut piece).ok().filter(|length| *length > 0) {
                said.lock().unwrap().extend_from_slice(&piece[..length]);
            }
        })
    };
    let [out, err] = streams;
    let readers = [read(out, &said[0]), read(err, &said[1])];
    let mut pauses = limit.as_millis() / PAUSE.as_millis();
    let status = loop {
        // Processes that the program started may still write to its streams.
        let all_read = readers.iter().all(thread::JoinHandle::is_finished);
        match child.try_wait().unwrap() {
            Some(status) if all_read => break status,
            _ if pauses == 0 => {
                child.kill().unwrap();
                child.wait().unwrap();
                let [out, err] =
                    said.map(|bytes| String::from_utf8_lossy(&bytes.lock().unwrap()).into_owned());
                panic!("the program did not end in time; its output: {out}{err}");
            }
            _ => thread::park_timeout(PAUSE),
        }
        pauses -= 1;
    };
    let [stdout, stderr] = said.map(|bytes| bytes.lock().unwrap().clone());
    Output { status, stdout, stderr }
}

pub fn examples() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/examples"))
}

/// An example with several agents. Its script `cluster` runs with addresses that no other running test uses. The agents
/// are stopped when this is dropped.
pub struct ExampleCluster {
    folder: PathBuf,
    /// The first three numbers of the addresses.
    pub net: String,
    pub data: PathBuf,
}

impl ExampleCluster {
    pub fn new(example: &str) -> ExampleCluster {
        let net = fresh_network().map(|number| number.to_string()).join(".");
        ExampleCluster { folder: examples().join(example), net, data: fresh_folder() }
    }

    pub fn readme(&self) -> String {
        fs::read_to_string(self.folder.join("README.md")).unwrap()
    }

    /// Runs the script. Returns its output, and whether it succeeded.
    pub fn run(&self, words: &[&str]) -> (String, bool) {
        let mut command = Command::new(self.folder.join("cluster"));
        command.args(words).env("LICTOR", env!("CARGO_BIN_EXE_lictor"));
        command.env("LICTOR_NET", &self.net).env("LICTOR_DATA", &self.data);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let output = child.wait_with_output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (String::from_utf8_lossy(&text).into_owned(), output.status.success())
    }

    /// Returns the logs of all agents.
    pub fn logs(&self) -> String {
        let read = |node| fs::read_to_string(self.data.join(format!("{node}.log"))).unwrap_or_default();
        ["oak", "ash", "elm", "fir"].map(read).join("\n")
    }
}

impl Drop for ExampleCluster {
    fn drop(&mut self) {
        self.run(&["stop"]);
        let _best_effort = fs::remove_dir_all(&self.data);
    }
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

/// Starts a thread that appends the lines of `out` to `log`. The thread ends with the stream.
pub fn collect_lines(out: impl Read + Send + 'static, log: Arc<Mutex<String>>) -> thread::JoinHandle<()> {
    thread::spawn(move || {
        for line in BufReader::new(out).lines().map_while(Result::ok) {
            let mut log = log.lock().unwrap();
            log.push_str(&line);
            log.push('\n');
        }
    })
}

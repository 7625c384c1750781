//! Starts real agents. Each is a process with its own loopback address.

use std::{
    net::{Ipv4Addr, SocketAddr},
    ops::{Deref, DerefMut},
    process::Command,
};

use hickory_proto::rr::RecordType;

use super::{
    DEADLINE, Folder, Process, ask, ask_with_edns, exchange_bytes, fresh_address, is_stale, lictor_path,
    piped, request, run, wait_for,
};

/// A running agent. It is killed, and its configuration is deleted, when this is dropped.
pub struct Agent {
    process: Process,
    pub address: Ipv4Addr,
    /// Configuration directory of the agent.
    pub folder: Folder,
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
        Agent::launch(piped(lictor_path()), address, arguments, files).running()
    }

    /// Starts an agent, and does not wait for it.
    pub fn spawn(arguments: &[&str], files: &[(&str, &str)]) -> Agent {
        Agent::launch(piped(lictor_path()), fresh_address(), arguments, files)
    }

    /// Runs `command` with the arguments of an agent, and does not wait for it. The log is read from the piped streams.
    pub fn launch(
        mut command: Command,
        address: Ipv4Addr,
        arguments: &[&str],
        files: &[(&str, &str)],
    ) -> Agent {
        let folder = Folder::new();
        files.iter().for_each(|(name, text)| folder.write(name, text));
        command.args(["agent", &format!("-client={address}"), &format!("-bind={address}"), "-node=test-1"]);
        command.arg(format!("-config-dir={}", folder.display())).args(arguments);
        Agent { process: Process::start(&mut command), address, folder }
    }

    /// Waits until the log says that the agent is running.
    pub fn running(mut self) -> Agent {
        assert!(self.has_started(), "the agent has ended: {}", self.finish(DEADLINE).text());
        self
    }

    /// Waits until the agent is running or has ended. Returns whether it is running.
    pub fn has_started(&mut self) -> bool {
        let is_running = |agent: &Agent| agent.log().contains("agent running!");
        let is_decided = super::poll(4 * DEADLINE, &mut || is_running(self) || self.has_ended());
        assert!(is_decided, "timeout while waiting for the start of the agent: {}", self.log());
        is_running(self)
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

    /// Waits until the agent answers with this number of addresses, and its responses are stale or not.
    pub fn wait_for_addresses(&self, name: &str, count: usize, stale: bool) {
        let ask = || ask_with_edns(self.dns(), name, RecordType::A);
        let found = || Some(ask()).filter(|found| found.answers.len() == count && is_stale(found) == stale);
        wait_for(name, found, || format!("{}\n{}", ask(), self.log()));
    }

    /// Sends an HTTP request and returns the status and body of the response.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        request(self.http(), method, path, body)
    }

    /// Like [`request`](Self::request), for binary bodies.
    pub fn request_bytes(&self, method: &str, path: &str, body: &[u8]) -> (u16, Vec<u8>) {
        exchange_bytes(self.http(), method, path, "", body, DEADLINE).unwrap()
    }

    /// Sends a PUT request that must succeed. Returns the body of the response.
    #[track_caller]
    pub fn put_ok(&self, path: &str, body: &str) -> String {
        let (status, text) = self.request("PUT", path, body);
        assert_eq!(status, 200, "PUT {path} {body}: {text}");
        text
    }

    pub fn get(&self, path: &str) -> serde_json::Value {
        let (status, body) = self.request("GET", path, "");
        assert_eq!(status, 200, "GET {path}: {body}");
        serde_json::from_str(&body).unwrap_or_else(|error| panic!("GET {path}: {error}: {body}"))
    }

    /// Returns the current value of a metric in Prometheus' format that has no labels.
    pub fn metric(&self, name: &str) -> f64 {
        let (_, metrics) = self.request("GET", "/v1/agent/metrics?format=prometheus", "");
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or_else(|| panic!("{name}: {metrics}"))
    }
}

impl Deref for Agent {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Agent {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Starts an agent with this node name in dev mode, and does not wait for it.
pub fn spawn(address: Ipv4Addr, name: &str, arguments: &[&str]) -> Agent {
    Agent::launch(
        piped(lictor_path()),
        address,
        &[&["-dev", &format!("-node={name}")], arguments].concat(),
        &[],
    )
}

/// Returns a `lictor` command that uses the agent with this HTTP address.
pub fn cli(http: SocketAddr, words: &[&str]) -> Command {
    let mut command = piped(lictor_path());
    command.args(words).env("CONSUL_HTTP_ADDR", http.to_string()).env_remove("CONSUL_HTTP_TOKEN");
    command
}

/// Runs a `lictor` command that connects to `agent`. Returns its output, its errors and its exit code.
pub fn run_cli(agent: &Agent, words: &[&str]) -> (String, String, i32) {
    let output = run(&mut cli(agent.http(), words));
    (output.stdout, output.stderr, output.code.unwrap())
}

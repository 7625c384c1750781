//! Hosts whose agents are killed and started again with the same data.

use std::{
    net::Ipv4Addr,
    ops::Deref,
    path::{Path, PathBuf},
    time::Duration,
};

use hickory_proto::rr::RecordType;
use serde_json::Value;

use super::{
    Agent, Folder, exchange, fresh_address, lictor_path, piped, run_cli, security,
    system::{Instant, thread},
    try_ask, try_request, wait_for,
};

/// A host with an address and a data directory, which stay when its agent is killed.
pub struct Host {
    pub name: &'static str,
    pub address: Ipv4Addr,
    pub agent: Option<Agent>,
    pub data: Folder,
    /// The lictor program that is started. It is the current one at first.
    pub program: PathBuf,
    /// Environment variables of the agent.
    pub environment: Vec<(&'static str, PathBuf)>,
    /// Network namespace of the agent, if it is not the one of the test.
    pub namespace: Option<String>,
    /// Whether the agent has a gossip key, TLS and access control. Its default token then has all rights.
    pub is_secured: bool,
    /// The primary datacenter, if it is not that of the agent.
    pub primary: Option<&'static str>,
    certificates: Folder,
}

impl Host {
    pub fn new(name: &'static str) -> Host {
        Host {
            name,
            address: fresh_address(),
            agent: None,
            data: Folder::new(),
            program: lictor_path().into(),
            environment: Vec::new(),
            namespace: None,
            is_secured: true,
            primary: None,
            certificates: Folder::new(),
        }
    }

    /// Returns a host for a test that has its own settings for security.
    pub fn unsecured(name: &'static str) -> Host {
        let mut host = Host::new(name);
        host.is_secured = false;
        host
    }

    pub fn in_namespace(name: &'static str, address: Ipv4Addr, namespace: String) -> Host {
        let mut host = Host::new(name);
        (host.address, host.namespace) = (address, Some(namespace));
        host
    }

    /// Returns a host that runs another lictor program, for example of an earlier version.
    pub fn with_program(name: &'static str, program: &Path) -> Host {
        let mut host = Host::new(name);
        host.program = program.into();
        host
    }

    /// Starts an agent with these arguments. It joins the agents at the addresses in `join`.
    pub fn start(&mut self, join: &[Ipv4Addr], arguments: &[&str]) {
        let mut command = match &self.namespace {
            None => piped(&self.program),
            Some(namespace) => {
                let mut command = piped("ip");
                command.args(["netns", "exec", namespace]).arg(&self.program);
                command
            }
        };
        command.envs(self.environment.iter().cloned());
        let mut own = vec![format!("-node={}", self.name), self.data.data_flag()];
        // The test relies on the default token, even beyond loopback.
        own.extend((!self.address.is_loopback()).then(|| "-insecure".into()));
        own.extend(join.iter().map(|address| format!("-retry-join={address}")));
        let arguments: Vec<&str> = own.iter().map(String::as_str).chain(arguments.iter().copied()).collect();
        let security = if self.is_secured { self.security(&arguments) } else { String::new() };
        self.agent = Some(Agent::launch(command, self.address, &arguments, &[("security.hcl", &security)]));
    }

    /// Returns the configuration that secures an agent with these arguments.
    fn security(&self, arguments: &[&str]) -> String {
        let datacenter = arguments.iter().find_map(|argument| argument.strip_prefix("-datacenter="));
        let (datacenter, is_server) = (datacenter.unwrap_or("dc1"), arguments.contains(&"-server"));
        let (primary, tokens) =
            (self.primary.unwrap_or(datacenter), format!("default = {:?}", security::ROOT));
        security::configure(&self.certificates, datacenter, is_server, primary, &tokens)
    }

    /// Kills the agent, which cannot save anything before it ends.
    pub fn kill(&mut self) {
        self.agent = None;
    }

    /// Returns whether a key has been written.
    pub fn put(&self, key: &str) -> bool {
        let response = try_request(self.http(), "PUT", &format!("/v1/kv/{key}"), key);
        response.is_ok_and(|(status, body)| (status, body.trim()) == (200, "true"))
    }

    /// Reads a key from the catalog of any server. Returns its value, and the age of the catalog according to the
    /// response.
    pub fn stale_value(&self, key: &str) -> Option<(String, Duration)> {
        let (head, value) = exchange(self.http(), "GET", &format!("/v1/kv/{key}?stale&raw"), "").ok()?;
        let age = head.lines().find_map(|line| line.strip_prefix("x-consul-lastcontact: "))?;
        Some((value, Duration::from_millis(age.parse().unwrap())))
    }

    pub fn wait_for_write(&self, key: &str) {
        wait_for("a write", || self.put(key).then_some(()), || self.log());
    }

    /// Returns the keys in the catalog of this server itself.
    pub fn stale_keys(&self) -> Option<Vec<String>> {
        let (_, body) = try_request(self.http(), "GET", "/v1/kv/?keys&stale", "").ok()?;
        serde_json::from_str(&body).ok()
    }

    /// Waits until the catalog of this server itself contains these keys.
    pub fn wait_for_keys(&self, keys: &[String]) {
        let missing = || {
            let found = self.stale_keys().unwrap_or_default();
            keys.iter().filter(|key| !found.contains(key)).cloned().collect::<Vec<_>>()
        };
        let state = || format!("missing at {}: {:?}\n{}", self.name, missing(), self.log());
        wait_for("all keys", || missing().is_empty().then_some(()), state);
    }

    /// Returns the servers in the Raft configuration, for example `ash voter, elm leader, oak unhealthy`.
    pub fn peers(&self) -> String {
        let response = try_request(self.http(), "GET", "/v1/operator/autopilot/health", "");
        let health: Value =
            response.ok().and_then(|(_, body)| serde_json::from_str(&body).ok()).unwrap_or_default();
        let role = |server: &Value| match (&server["Healthy"], &server["Leader"], &server["Voter"]) {
            (Value::Bool(true), Value::Bool(true), _) => "leader",
            (Value::Bool(true), _, Value::Bool(true)) => "voter",
            (Value::Bool(true), ..) => "learner",
            _ => "unhealthy",
        };
        let servers = health["Servers"].as_array().into_iter().flatten();
        let mut peers: Vec<String> = servers
            .map(|server| format!("{} {}", server["Name"].as_str().unwrap_or("?"), role(server)))
            .collect();
        peers.sort();
        peers.join(", ")
    }

    /// Waits until exactly these servers form the datacenter, all of them vote, and one leads. Returns the leader's
    /// name.
    pub fn wait_for_voters(&self, names: &[&str]) -> String {
        let leader = || {
            let peers = self.peers();
            let peers: Vec<(&str, &str)> =
                peers.split(", ").filter_map(|peer| peer.split_once(' ')).collect();
            let all_vote = peers.iter().all(|(_, role)| ["leader", "voter"].contains(role));
            let is_complete = peers.iter().map(|(name, _)| *name).eq(names.iter().copied());
            let leader = peers.iter().find(|(_, role)| *role == "leader")?;
            (all_vote && is_complete).then(|| leader.0.to_string())
        };
        wait_for(&format!("the voters {names:?}"), leader, || format!("{}\n{}", self.peers(), self.log()))
    }

    /// Asks the leader to make another server the leader.
    pub fn transfer_leadership(&self) {
        let request = || self.request("POST", "/v1/operator/raft/transfer-leader", "");
        // On a busy machine, the other server may not be elected in time.
        let transfer = || (request().0 == 200).then_some(());
        wait_for("a new leader", transfer, || format!("{:?}\n{}", request(), self.log()));
    }

    /// Registers the service `web` on a node without an agent, which has the address 10.0.0.7.
    pub fn register_web(&self) {
        let web = r#"{"Node":"web-1","Address":"10.0.0.7","Service":{"Service":"web"}}"#;
        let response = || try_request(self.http(), "PUT", "/v1/catalog/register", web).ok();
        let register = || response().filter(|(status, _)| *status == 200).map(drop);
        wait_for("the registration of a service", register, || self.log());
    }

    pub fn wait_for_web(&self) {
        self.wait_for_answers("web.service.consul.", RecordType::A, &["A 10.0.0.7"]);
    }

    pub fn run(&self, words: &[&str]) -> String {
        let (output, errors, code) = run_cli(self, words);
        assert_eq!(code, 0, "{words:?}: {output}{errors}\n{}", self.log());
        output
    }
}

impl Deref for Host {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        self.agent.as_ref().expect("the agent is running")
    }
}

/// Arguments of a server that creates a datacenter together with two others.
pub const ONE_OF_THREE: &[&str] = &["-server", "-bootstrap-expect=3"];
pub const NAMES: [&str; 3] = ["ash", "elm", "oak"];

pub fn addresses(hosts: &[Host]) -> Vec<Ipv4Addr> {
    hosts.iter().map(|host| host.address).collect()
}

/// Starts the servers `ash`, `elm` and `oak`, and waits until they form a datacenter.
pub fn three_servers() -> [Host; 3] {
    let mut hosts = NAMES.map(Host::new);
    create_datacenter(&mut hosts);
    hosts
}

/// Starts three servers, and waits until they form a datacenter.
pub fn create_datacenter(hosts: &mut [Host; 3]) {
    let join = addresses(hosts);
    hosts.iter_mut().rev().for_each(|host| host.start(&join, ONE_OF_THREE));
    hosts[0].wait_for_voters(&NAMES);
    vote_after_one_second(&hosts[0]);
}

/// Shortens the time after which a new server votes and a dead one is removed.
pub fn vote_after_one_second(host: &Host) {
    host.run(&["operator", "autopilot", "set-config", "-server-stabilization-time=1s"]);
}

/// Returns the position of the leader.
pub fn leader(hosts: &[Host], via: &Host) -> usize {
    let leader = via.wait_for_voters(&NAMES);
    hosts.iter().position(|host| host.name == leader).unwrap()
}

/// Makes the server to which a client agent sends its requests the leader.
pub fn lead_where_requests_arrive(client: &Host, hosts: &[Host]) {
    // Only the leader reports that its catalog has no age.
    let has_leader = || (0..10).all(|_| client.stale_value("a").is_some_and(|(_, age)| age.is_zero()));
    let mut next = hosts.iter().cycle();
    let moved = || {
        if has_leader() {
            return Some(());
        }
        let id = next.next()?.get("/v1/agent/self")["Config"]["NodeID"].as_str()?.to_string();
        let path = format!("/v1/operator/raft/transfer-leader?id={id}");
        // This fails if the server leads already.
        let _status = client.request("POST", &path, "");
        None
    };
    wait_for("the leadership of the client agent's server", moved, || client.log());
}

/// Repeats `attempt` until it succeeds. Returns how long this took.
#[allow(clippy::disallowed_methods, reason = "tests print durations")]
pub fn time_until(what: &str, mut attempt: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    wait_for(what, || attempt().then_some(()), String::new);
    start.elapsed()
}

/// Freezes or disconnects the leader, and waits until another server and a client agent accept writes and answer DNS
/// queries again. The client agent must not need much longer than the server.
pub fn check_failover(server: &Host, client: &Host, stop_leader: impl FnOnce()) {
    stop_leader();
    let has_answer = || {
        let response = try_ask(client.dns(), "web.service.consul.", RecordType::A);
        response.is_ok_and(|response| !response.answers.is_empty())
    };
    let [at_server, at_client, dns] = thread::scope(|scope| {
        let at_server = scope.spawn(|| time_until("a write at a server", || server.put("b")));
        let at_client = scope.spawn(|| time_until("a write at a client agent", || client.put("c")));
        let dns = scope.spawn(|| time_until("a DNS response of a client agent", has_answer));
        [at_server, at_client, dns].map(|thread| thread.join().unwrap())
    });
    let times = format!(
        "without the leader, a write at another server took {at_server:.1?}, one at a client agent {at_client:.1?}, and a DNS query there {dns:.1?}"
    );
    println!("{times}");
    // A client agent that stays with its server needs at least 10 seconds.
    assert!(at_client.max(dns) < at_server + Duration::from_secs(5), "{times}");
}

//! A host that is set up with `lictor init`.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    task::{Context, Waker},
    time::Duration,
};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::{
    simulator::{
        links::{LOOPBACK, links},
        now, tcp,
    },
    support::{
        DEADLINE, Finished, Folder, MACHINE, Process, copy_folder, exchange_tcp, fresh_address, lictor_path,
        machine, piped, query, run, system::thread, try_request, wait_for,
    },
};
use lictor_io::sim::Listener;

pub struct Site {
    pub name: &'static str,
    /// The name of its machine, and the address of its DNS and its HTTP API. At first, it is also that of the host.
    pub address: Ipv4Addr,
    pub folder: Folder,
    pub agent: Option<Process>,
    /// Whether `lictor init` gets `-bind`.
    pub is_bound: bool,
    /// The data directory of an agent that has joined without `lictor init`. Commands find their settings there.
    pub joined_data: Option<PathBuf>,
    /// The newest version of the commands that this server writes, if that is not the current one.
    pub command_version: Option<u32>,
}

impl Site {
    pub fn new(name: &'static str) -> Site {
        Site {
            name,
            address: fresh_address(),
            folder: Folder::new(),
            agent: None,
            is_bound: true,
            joined_data: None,
            command_version: None,
        }
    }

    /// Sets a host up, and waits until it is a healthy member with the service `web`.
    pub fn joined(name: &'static str, arguments: &[&str]) -> Site {
        Site::new(name).join(arguments)
    }

    /// Adds a server of dc2 that gets all secrets from the primary datacenter, because it has not stored the link yet.
    pub fn unlinked(name: &'static str, primary: &Site) -> Site {
        let site = Site { command_version: Some(9), ..Site::new(name) };
        let site = site.join(&[&primary.invite(&["-datacenter=dc2"])]);
        sleep(15);
        site
    }

    /// Returns a host whose agent chooses its address.
    pub fn roaming(name: &'static str) -> Site {
        let site = Site { is_bound: false, ..Site::new(name) };
        site.set_host_address(Some(fresh_address()));
        site
    }

    /// Returns a machine with a copy of the files of a host that chooses its address. `api` is where that host has its HTTP API.
    pub fn copy_of(name: &'static str, folder: &Path, api: Ipv4Addr) -> Site {
        let copy = Site::roaming(name);
        copy_folder(folder, &copy.folder);
        for file in ["lictor.hcl", "keys/host.json"] {
            let text = fs::read_to_string(copy.folder.join(file)).unwrap();
            let text = text.replace(folder.to_str().unwrap(), copy.folder.to_str().unwrap());
            copy.folder.write(file, &text.replace(&api.to_string(), &copy.address.to_string()));
        }
        copy
    }

    pub fn join(mut self, arguments: &[&str]) -> Site {
        run(&mut self.init(arguments)).success();
        self.complete(arguments);
        self
    }

    pub fn host_address(&self) -> Option<IpAddr> {
        *machine(&self.address.to_string()).address.lock().unwrap()
    }

    /// Replaces the address of the host. No packet passes through the former one any more.
    pub fn set_host_address(&self, address: Option<Ipv4Addr>) {
        links().absent.extend(self.host_address().filter(|former| *former != self.address));
        let address = address.map(IpAddr::from);
        links().absent.retain(|absent| Some(*absent) != address);
        *machine(&self.address.to_string()).address.lock().unwrap() = address;
    }

    pub fn complete(&mut self, arguments: &[&str]) {
        self.folder.write("web.hcl", r#"service { name = "web" port = 80 }"#);
        self.start();
        self.agent.as_ref().unwrap().wait_for_log("Log data will now stream");
        let is_healthy =
            || run(&mut self.init(arguments)).success().contains("is a healthy member").then_some(());
        wait_for("a healthy member", is_healthy, || self.log());
    }

    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = piped(lictor_path());
        let directory = self.joined_data.as_deref().unwrap_or(&self.folder);
        command.args(words).env(MACHINE, self.address.to_string()).env("LICTOR_DIR", directory);
        command
    }

    pub fn init(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(&["init", &format!("-node={}", self.name)]);
        command.args(self.is_bound.then(|| format!("-bind={}", self.host_address().unwrap())));
        command.arg(format!("-client={}", self.address));
        command.arg(format!("-dir={}", self.folder.display())).args(arguments);
        command
    }

    pub fn start(&mut self) {
        self.agent = None;
        let mut command = self.command(&["agent", &format!("-config-dir={}", self.folder.display())]);
        if let Some(version) = self.command_version {
            command.env("COMMAND_VERSION", version.to_string());
        }
        self.agent = Some(Process::start(&mut command));
    }

    /// Starts the agent, and waits until it responds.
    pub fn restart(&mut self) {
        self.start();
        self.agent.as_ref().unwrap().wait_for_log("Log data will now stream");
    }

    /// Stops the agent as systemd does, and returns its exit code.
    pub fn stop(&mut self) -> Option<i32> {
        let agent = self.agent.as_mut().unwrap();
        agent.signal("TERM");
        agent.exit_code()
    }

    /// Writes a service into a file with its name, and loads that.
    pub fn define(&self, service: &Value) {
        let file = format!("{}.json", service["name"].as_str().unwrap());
        self.folder.write(&file, &json!({"service": service}).to_string());
        self.run(&["reload"]).success();
    }

    /// Sends a write that must succeed, on the first server.
    pub fn administer(&self, path: &str, body: &Value) -> Value {
        let (status, text) = self.request(&self.token("admin"), "PUT", path, &body.to_string());
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(&text).unwrap()
    }

    /// Creates a session that depends on a host and on these checks, on the first server.
    pub fn create_session(&self, host: &Site, checks: &[&str]) -> String {
        let checks = [&["serfHealth"], checks].concat();
        let created = self.administer("/v1/session/create", &json!({"Node": host.name, "Checks": checks}));
        created["ID"].as_str().unwrap().into()
    }

    pub fn has_session(&self, id: &str) -> bool {
        self.request(&self.token("admin"), "GET", "/v1/session/list", "").1.contains(id)
    }

    /// Stops the agent, and deletes all that it has stored.
    pub fn empty_data(&mut self) {
        self.agent = None;
        fs::remove_dir_all(self.folder.join("data")).unwrap();
    }

    /// Returns the saved keys of the pool `local` or `remote`, with the primary one first.
    pub fn keys(&self, pool: &str) -> Vec<String> {
        serde_json::from_slice(&fs::read(self.folder.join(format!("data/serf/{pool}.keyring"))).unwrap())
            .unwrap()
    }

    /// Starts an agent that has nothing but a gossip key.
    pub fn intrude(&mut self, key: &str, node_id: &str, server: &Site) {
        let flags = [
            format!("-node={}", self.name),
            format!("-node-id={node_id}"),
            format!("-encrypt={key}"),
            format!("-retry-join={}", server.address),
            format!("-bind={}", self.address),
            format!("-client={}", self.address),
            self.folder.data_flag(),
        ];
        self.agent = Some(Process::start(self.command(&["agent"]).args(flags)));
    }

    /// Returns the sorted addresses of a name, or the error.
    pub fn resolve(&self, name: &str) -> Vec<String> {
        let packet = query(name, RecordType::A).to_vec().unwrap();
        let mut found = match exchange_tcp((self.address, 8600).into(), &packet, DEADLINE) {
            Ok(response) => Vec::from_iter(response.answers.iter().map(|it| it.data.to_string())),
            Err(error) => vec![error.to_string()],
        };
        found.sort();
        found
    }

    pub fn run(&self, words: &[&str]) -> Finished {
        run(&mut self.command(words))
    }

    pub fn log(&self) -> String {
        self.agent.as_ref().map(Process::log).unwrap_or_default()
    }

    pub fn token(&self, name: &str) -> String {
        fs::read_to_string(self.folder.join(format!("keys/{name}.token"))).unwrap().trim().into()
    }

    /// Creates a token with these rules, on the first server.
    pub fn token_with(&self, rules: &str) -> String {
        let create = |path, body: Value| self.request(&self.token("admin"), "PUT", path, &body.to_string()).1;
        create("/v1/acl/policy", json!({"Name": "own", "Rules": rules}));
        let token = create("/v1/acl/token", json!({"Policies": [{"Name": "own"}]}));
        serde_json::from_str::<Value>(&token).unwrap()["SecretID"].as_str().unwrap().into()
    }

    pub fn invite(&self, flags: &[&str]) -> String {
        let finished = self.run(&[&["invite", "-format=json"], flags].concat());
        let created: Value = serde_json::from_str(&finished.stdout).expect(&finished.stderr);
        created["Invitation"].as_str().unwrap().into()
    }

    pub fn request(&self, token: &str, method: &str, path: &str, body: &str) -> (u16, String) {
        let uri = format!("{path}{}token={token}", if path.contains('?') { '&' } else { '?' });
        try_request((self.address, 8500).into(), method, &uri, body).unwrap()
    }

    /// Waits until a name has exactly the addresses of these hosts.
    pub fn wait_for_name(&self, name: &str, hosts: &[&Site]) {
        let describe = || format!("{:?} at {}\n{}", self.resolve(name), self.name, self.log());
        wait_for(name, || (self.resolve(name) == addresses(hosts)).then_some(()), describe);
    }

    pub fn wait_for_status(&self, expected: impl Fn(&Finished) -> bool) {
        let status = || self.run(&["status"]);
        wait_for("the status", || expected(&status()).then_some(()), || status().text() + &self.log());
    }

    /// Waits until `lictor status` exits with 1, and has all these texts.
    pub fn wait_for_problem(&self, texts: &[&str]) {
        self.wait_for_status(|status| {
            status.code == Some(1) && texts.iter().all(|text| status.stdout.contains(text))
        });
    }

    /// Returns the number of voters that this agent knows.
    pub fn voters(&self) -> usize {
        let peers = try_request((self.address, 8500).into(), "GET", "/v1/status/peers", "");
        peers.map_or(0, |(_, body)| body.matches(":8300").count())
    }

    #[track_caller]
    pub fn assert_no_warning(&self) {
        let log = self.log();
        let warnings =
            Vec::from_iter(log.lines().filter(|line| line.contains("WARN") || line.contains("ERROR")));
        assert!(log.contains("INFO") && warnings.is_empty(), "{}: {warnings:#?}", self.name);
    }

    #[track_caller]
    pub fn is_refused(&self, invitation: &str, reason: &str) {
        let refused = run(&mut self.init(&[invitation]));
        assert!(!refused.is_success() && refused.stderr.contains(reason), "{}", refused.text());
        assert_eq!(fs::read_dir(&self.folder).unwrap().count(), 0, "{}", refused.text());
    }
}

/// A user's program, which listens on loopback.
pub struct Program {
    pub address: SocketAddr,
    listener: Option<tcp::Listener>,
}

impl Program {
    pub fn start() -> Program {
        Program::listen((LOOPBACK, 0).into())
    }

    pub fn listen(address: SocketAddr) -> Program {
        let listener = tcp::Listener::bind(address).unwrap();
        Program { address: listener.local_addr().unwrap(), listener: Some(listener) }
    }

    pub fn set_running(&mut self, is_running: bool) {
        self.listener = is_running
            .then(|| self.listener.take().unwrap_or_else(|| tcp::Listener::bind(self.address).unwrap()));
    }

    /// Returns a service whose check connects to this program, and has these further keys.
    pub fn service(&self, name: &str, mut check: Value) -> Value {
        check["tcp"] = json!(self.address);
        check.as_object_mut().unwrap().entry("interval").or_insert("10s".into());
        json!({"name": name, "port": self.address.port(), "check": check})
    }

    /// Accepts the connections since its last start, and returns their number.
    pub fn connections(&self) -> usize {
        let listener = self.listener.as_ref().unwrap();
        (0..).take_while(|_| listener.poll_accept(&mut Context::from_waker(Waker::noop())).is_ready()).count()
    }
}

/// Checks without a pause that an agent returns exactly these hosts for a name.
#[track_caller]
pub fn watch_closely(site: &Site, name: &str, hosts: &[&Site], secs: u64) {
    let start = now();
    while now() < start + 1000 * secs {
        assert_eq!(site.resolve(name), addresses(hosts), "after {} ms", now() - start);
    }
}

/// Returns the sorted addresses of hosts.
pub fn addresses(hosts: &[&Site]) -> Vec<String> {
    let mut all = Vec::from_iter(hosts.iter().map(|host| host.host_address().unwrap().to_string()));
    all.sort();
    all
}

/// Checks each second that these agents return exactly these hosts for a name.
#[track_caller]
pub fn watch_name(sites: &[&Site], name: &str, hosts: &[&Site], secs: u64) {
    for elapsed in 0..secs {
        for site in sites {
            assert_eq!(site.resolve(name), addresses(hosts), "at {} after {elapsed} s", site.name);
        }
        sleep(1);
    }
}

pub fn sleep(secs: u64) {
    thread::park_timeout(Duration::from_secs(secs));
}

/// Returns three voting servers.
pub fn servers() -> [Site; 3] {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-server", "-uses=2"]);
    let [elm, yew] = ["elm", "yew"].map(|name| Site::joined(name, &[&invitation]));
    let peers = || oak.run(&["operator", "raft", "list-peers", "-token", &oak.token("admin")]).text();
    wait_for("three voters", || (peers().matches("true").count() == 3).then_some(()), peers);
    [oak, elm, yew]
}

//! Secured datacenters, and the things that can happen to their hosts. Their agents are processes in network namespaces,
//! or run in the simulator.
//!
//! The datacenters are called `dc1`, `dc2` and so on, and `dc1` is the primary one. Their hosts are called `dc1-s1`,
//! `dc1-s2`, `dc1-c1` and so on, and are numbered from 0 in this order. Each agent has its own token with a node
//! identity, and runs an instance of the service `web` with the address of its host.

use std::{
    collections::BTreeSet,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    api::Api,
    network::Network,
    support::{
        Folder, Process, copy_folder, lictor_path,
        security::{self, ROOT},
        system::{Instant, say, thread},
    },
};

pub struct World {
    pub network: Network,
    pub hosts: Vec<Host>,
    /// Longest time that [`World::wait`] waits.
    pub deadline: Duration,
    /// Contains a folder for each host. It is kept if the test fails.
    folder: Folder,
    addresses_used: u16,
}

/// A host with a disk of its own. Changes of the public fields take effect at the next start of its agent.
pub struct Host {
    pub name: String,
    pub datacenter: String,
    pub is_server: bool,
    /// Whether this server has no vote.
    pub is_read_replica: bool,
    /// Whether `lictor init` has set it up. Otherwise it is secured by hand.
    pub is_invited: bool,
    pub program: PathBuf,
    /// More configuration, which takes precedence.
    pub config: String,
    /// Address for other agents. [`World::change_address`] changes it.
    pub address: Ipv4Addr,
    pub api: Api,
    /// Secret of the agent's token.
    pub token: String,
    /// Whether this token is deleted, or has no rights.
    pub lacks_rights: bool,
    /// Whether client agents get their certificates from the servers.
    pub has_automatic_certificates: bool,
    /// Whether this server creates a datacenter of its own. Clients cannot reach it then.
    pub is_foreign: bool,
    pub is_frozen: bool,
    /// Whether less than `free_bytes_min` is free.
    pub is_disk_full: bool,
    /// Whether no byte is free.
    pub is_disk_exhausted: bool,
    pub folder: PathBuf,
    pub process: Option<Process>,
    /// The log of the agents that have ended.
    earlier_log: String,
}

/// Number of servers and of client agents in a datacenter.
pub type Size = (usize, usize);

pub const PRIMARY: &str = "dc1";
/// Names that a host may have after its first one. Its token has the rights for them.
pub const NAME_SUFFIXES: [&str; 4] = ["", "-b", "-c", "-d"];
/// Names and rules of the policies that the tokens of agents have in turn.
const POLICIES: [(&str, &str); 2] = [
    ("nodes", r#"node_prefix "" { policy = "read" }"#),
    ("no-secret", r#"node_prefix "" { policy = "read" } service "secret" { policy = "deny" }"#),
];
const PAUSE: Duration = Duration::from_millis(100);

impl World {
    /// Starts datacenters of these sizes, waits until all agents answer queries for `web` in all of them, and runs a
    /// test. `config` is added to the configuration of each agent.
    pub fn run(sizes: &[Size], config: &str, test: impl FnOnce(&mut World) + Send) {
        World::run_with(sizes, |host| host.config = config.into(), test);
    }

    /// Like [`World::run`], with a function that changes each host before its first start.
    pub fn run_with(
        sizes: &[Size],
        prepare: impl Fn(&mut Host) + Sync,
        test: impl FnOnce(&mut World) + Send,
    ) {
        World::run_from(sizes, prepare, World::set_up_by_hand, test);
    }

    /// Like [`World::run_with`], with a function that starts all agents for the first time.
    pub fn run_from(
        sizes: &[Size],
        prepare: impl Fn(&mut Host) + Sync,
        set_up: fn(&mut World),
        test: impl FnOnce(&mut World) + Send,
    ) {
        Network::isolate(|network| {
            let (hosts, folder, deadline) = (Vec::new(), Folder::new(), Duration::from_secs(120));
            let mut world = World { network, hosts, deadline, folder, addresses_used: 0 };
            for (number, (servers, clients)) in (1..).zip(sizes) {
                let datacenter = format!("dc{number}");
                (1..=*servers).for_each(|at| world.add(&datacenter, &format!("s{at}"), true));
                (1..=*clients).for_each(|at| world.add(&datacenter, &format!("c{at}"), false));
            }
            world.hosts.iter_mut().for_each(&prepare);
            set_up(&mut world);
            for datacenter in world.datacenters() {
                world.wait_for_web(&world.all(), &datacenter, &world.agents(&datacenter));
            }
            test(&mut world);
            world.supervise();
        });
    }

    pub fn set_up_by_hand(&mut self) {
        let first = self.servers(PRIMARY);
        first.iter().for_each(|at| self.start(*at));
        self.create_tokens();
        self.others(&first).into_iter().for_each(|at| self.start(at));
    }

    fn add(&mut self, datacenter: &str, name: &str, is_server: bool) {
        let (at, name) = (self.hosts.len(), format!("{datacenter}-{name}"));
        let folder = self.folder.join(&name);
        self.network.add_disk(&folder);
        self.hosts.push(Host {
            name,
            datacenter: datacenter.into(),
            is_server,
            is_read_replica: false,
            is_invited: false,
            program: lictor_path().into(),
            config: String::new(),
            address: Ipv4Addr::UNSPECIFIED,
            api: Api(self.network.add(at)),
            token: format!("00000000-0000-4000-8000-1000000{at:05}"),
            lacks_rights: false,
            has_automatic_certificates: false,
            is_foreign: false,
            is_frozen: false,
            is_disk_full: false,
            is_disk_exhausted: false,
            folder,
            process: None,
            earlier_log: String::new(),
        });
        self.change_address(at);
    }

    /// Creates the tokens of all agents. They may read all nodes and services, but every second one not `secret`.
    pub fn create_tokens(&mut self) {
        let api = self.hosts[0].api;
        let create = |world: &mut World, path: &str, body: String, existing: String| {
            world.wait(path, |_| api.get(&existing).or_else(|_| api.put(path, &body)));
        };
        for (name, rules) in POLICIES {
            let policy = json!({"Name": name, "Rules": rules}).to_string();
            create(self, "/v1/acl/policy", policy, format!("/v1/acl/policy/name/{name}"));
        }
        for at in self.all() {
            let token = self.token_of(at);
            let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
            create(self, "/v1/acl/token", token.to_string(), path);
        }
    }

    /// Returns the definition of an agent's token.
    pub fn token_of(&self, at: usize) -> Value {
        let Host { datacenter, token: secret, folder, .. } = &self.hosts[at];
        let name = folder.file_name().unwrap().display();
        let identity = |suffix| json!({"NodeName": format!("{name}{suffix}"), "Datacenter": datacenter});
        let rights = json!({
            "NodeIdentities": NAME_SUFFIXES.map(identity),
            "ServiceIdentities": [{"ServiceName": "web"}],
            "Policies": [{"Name": POLICIES[at % 2].0}],
        });
        token(secret, rights)
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.hosts.len()).collect()
    }

    pub fn datacenters(&self) -> BTreeSet<String> {
        self.hosts.iter().map(|host| host.datacenter.clone()).collect()
    }

    pub fn agents(&self, datacenter: &str) -> Vec<usize> {
        self.all().into_iter().filter(|at| self.hosts[*at].datacenter == datacenter).collect()
    }

    pub fn servers(&self, datacenter: &str) -> Vec<usize> {
        self.agents(datacenter).into_iter().filter(|at| self.hosts[*at].is_server).collect()
    }

    pub fn clients(&self, datacenter: &str) -> Vec<usize> {
        self.agents(datacenter).into_iter().filter(|at| !self.hosts[*at].is_server).collect()
    }

    /// Returns all hosts except these.
    pub fn others(&self, hosts: &[usize]) -> Vec<usize> {
        self.all().into_iter().filter(|at| !hosts.contains(at)).collect()
    }

    pub fn api(&self, at: usize) -> Api {
        self.hosts[at].api
    }

    /// Waits until a running server says that it leads the datacenter, and returns it.
    pub fn leader(&mut self, datacenter: &str) -> usize {
        self.wait("a leader", |world| {
            let leads = |at: &usize| {
                let host = &world.hosts[*at];
                let own = json!(format!("{}:8300", host.address));
                host.responds() && host.api.get("/v1/status/leader") == Ok(own)
            };
            world.servers(datacenter).into_iter().find(leads).ok_or("no server leads".into())
        })
    }

    /// Starts the agent of a host, and does not wait for it. It joins the servers at their current addresses.
    pub fn start(&mut self, at: usize) {
        self.kill(at);
        let host = &self.hosts[at];
        let (mut own, secured) = match host.is_invited {
            true => (json!({"service": {"name": "web", "port": 80}}), String::new()),
            false => self.configure_by_hand(host),
        };
        if host.is_read_replica {
            (own["read_replica"], own["bootstrap_expect"]) = (true.into(), 0.into());
        }
        for (file, text) in [("a.json", &own.to_string()), ("b.hcl", &secured), ("c.hcl", &host.config)] {
            fs::write(host.folder.join(file), text).unwrap();
        }
        let mut command = self.network.command(at, &host.program);
        command.args(["agent", "-config-dir"]).arg(&host.folder);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        self.hosts[at].process = Some(Process::start(&mut command));
    }

    /// Returns the settings of a host, and those that secure it.
    fn configure_by_hand(&self, host: &Host) -> (Value, String) {
        let Host { name, datacenter, is_server, address, api, token, folder, .. } = host;
        let servers = |is_local: bool| -> Vec<String> {
            let servers = self.hosts.iter().filter(|other| other.is_server);
            let servers = servers.filter(|other| (other.datacenter == *datacenter) == is_local);
            servers.map(|other| other.address.to_string()).collect()
        };
        let mut own = json!({
            "node_name": name, "datacenter": datacenter, "data_dir": host.data(),
            "bind_addr": address, "client_addr": api.0, "retry_join": servers(true), "retry_interval": "1s",
            "service": {"name": "web", "port": 80, "token": token},
        });
        if *is_server {
            own["server"] = true.into();
            own["bootstrap_expect"] = servers(true).len().min(3).into();
            own["retry_join_wan"] = servers(false).into();
            own["retry_interval_wan"] = "1s".into();
        }
        if host.is_foreign {
            (own["bootstrap_expect"], own["retry_join"]) = (1.into(), json!([]));
            own["ports"] = json!({"http": 18500, "dns": 18600});
        }
        let tokens = format!("agent = {token:?}\ndns = {token:?}");
        let mut secured = security::configure(folder, datacenter, *is_server, PRIMARY, &tokens);
        if host.has_automatic_certificates {
            own["auto_encrypt"] = json!({if *is_server { "allow_tls" } else { "tls" }: true});
            let is_own_certificate = |line: &str| {
                ["cert_file", "key_file", "verify_incoming"].iter().any(|key| line.contains(key))
            };
            secured = secured
                .split_inclusive('\n')
                .filter(|line| *is_server || !is_own_certificate(line))
                .collect();
        }
        (own, secured)
    }

    /// Kills the agent of a host. The host then refuses connections.
    pub fn kill(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.is_frozen = false;
        if let Some(mut process) = host.process.take() {
            process.kill();
            host.earlier_log += &process.log();
        }
    }

    /// Stops an agent with a signal, and starts it again when it has ended.
    pub fn restart_in_order(&mut self, at: usize) {
        let process = self.hosts[at].process.as_mut().expect("the agent runs");
        process.signal("TERM");
        process.exit_code();
        self.start(at);
    }

    /// Kills the agents of these hosts, and drops all packets from and to them until the network heals.
    pub fn switch_off(&mut self, hosts: &[usize]) {
        self.network.cut(hosts, &self.all());
        self.network.cut(&self.all(), hosts);
        hosts.iter().for_each(|at| self.kill(*at));
    }

    /// Drops all packets between these hosts and the others until the network heals.
    pub fn cut_off(&mut self, hosts: &[usize]) {
        self.network.cut(hosts, &self.others(hosts));
        self.network.cut(&self.others(hosts), hosts);
    }

    /// Stops the process of an agent, or lets it continue.
    pub fn set_frozen(&mut self, at: usize, is_frozen: bool) {
        self.hosts[at].process.as_ref().expect("the agent runs").signal(if is_frozen {
            "STOP"
        } else {
            "CONT"
        });
        self.hosts[at].is_frozen = is_frozen;
    }

    /// Gives a host an address that no host had before. Its agent must be started again.
    pub fn change_address(&mut self, at: usize) {
        self.kill(at);
        let (high, low) = (self.addresses_used / 250, self.addresses_used % 250 + 1);
        self.addresses_used += 1;
        self.hosts[at].address = Ipv4Addr::new(10, 99, high as u8, low as u8);
        self.network.set_address(at, self.hosts[at].address);
    }

    /// Fills the disk of a host until only `free_kib` are free, which must be less than `free_bytes_min`.
    pub fn fill_disk(&mut self, at: usize, free_kib: u64) {
        self.network.limit_disk(at, Some(free_kib));
        (self.hosts[at].is_disk_full, self.hosts[at].is_disk_exhausted) = (true, free_kib == 0);
    }

    pub fn free_disk(&mut self, at: usize) {
        self.network.limit_disk(at, None);
        (self.hosts[at].is_disk_full, self.hosts[at].is_disk_exhausted) = (false, false);
    }

    /// Kills an agent and deletes its data directory.
    pub fn wipe(&mut self, at: usize) {
        self.kill(at);
        let _is_gone = fs::remove_dir_all(self.hosts[at].data());
    }

    /// Copies the data directory of an agent at one instant, like a snapshot of the file system.
    pub fn copy_data(&mut self, at: usize) {
        let is_running = self.hosts[at].responds();
        is_running.then(|| self.set_frozen(at, true));
        let (data, copy) = (self.hosts[at].data(), self.hosts[at].folder.join("copy"));
        let _is_gone = fs::remove_dir_all(&copy);
        copy_folder(&data, &copy);
        is_running.then(|| self.set_frozen(at, false));
    }

    /// Kills an agent and replaces its data directory by the last copy.
    pub fn roll_back(&mut self, at: usize) {
        self.wipe(at);
        copy_folder(&self.hosts[at].folder.join("copy"), &self.hosts[at].data());
    }

    /// Writes so often that servers no longer repeat the earlier changes for a replica that connects.
    pub fn age_changes(&mut self, at: usize) {
        for number in 0..1000 {
            self.wait("a write", |world| world.api(at).put("/v1/kv/counter", &number.to_string()));
        }
    }

    /// Restores a snapshot through an agent.
    pub fn restore(&mut self, at: usize, snapshot: &[u8]) {
        self.wait("a restore", |world| world.api(at).send_as(ROOT, "PUT", "/v1/snapshot", snapshot));
    }

    /// Restores a snapshot including its members, sessions and locks.
    pub fn restore_all(&mut self, at: usize, snapshot: &[u8]) {
        self.wait("a restore", |world| world.api(at).send_as(ROOT, "PUT", "/v1/snapshot?all", snapshot));
    }

    /// Returns a `lictor` command that runs on a host and uses its agent with all rights.
    pub fn cli(&self, at: usize, words: &[&str]) -> Command {
        let mut command = self.network.command(at, Path::new(lictor_path()));
        command.args(words).env("CONSUL_HTTP_TOKEN", ROOT);
        command.env("CONSUL_HTTP_ADDR", self.api(at).http().to_string()).stdin(Stdio::null());
        command
    }

    /// Repeats `attempt` until it succeeds, and prints how long that took. Meanwhile, agents that have ended by
    /// themselves are started again, as systemd would. After the deadline, the test fails with the last error.
    #[allow(clippy::disallowed_methods, reason = "attempts may take long, so that they cannot be counted")]
    #[track_caller]
    pub fn wait<T>(&mut self, what: &str, mut attempt: impl FnMut(&World) -> Result<T, String>) -> T {
        let start = Instant::now();
        loop {
            self.supervise();
            match attempt(self) {
                Ok(value) => {
                    if start.elapsed() > 5 * PAUSE {
                        say(&format!("waited {:.1?} for {what}", start.elapsed()));
                    }
                    return value;
                }
                Err(error) => {
                    assert!(start.elapsed() < self.deadline, "timeout while waiting for {what}: {error}")
                }
            }
            thread::park_timeout((start.elapsed() / 4).clamp(PAUSE, 10 * PAUSE));
        }
    }

    /// Waits until each agent in `asked` returns exactly the hosts `expected` for the service `web` of a datacenter,
    /// and does not mark the response as stale.
    #[track_caller]
    pub fn wait_for_web(&mut self, asked: &[usize], datacenter: &str, expected: &[usize]) {
        let name = format!("web.service.{datacenter}.consul");
        let expected: BTreeSet<Ipv4Addr> = expected.iter().map(|at| self.hosts[*at].address).collect();
        self.wait(&name, |world| {
            asked.iter().try_for_each(|at| match world.api(*at).resolve(&name)? {
                answer if answer.addresses == expected && !answer.is_stale => Ok(()),
                answer => Err(format!("{} returns {answer:?}, expected {expected:?}", world.hosts[*at].name)),
            })
        });
    }

    /// Starts agents again that have ended by themselves. Fails if one of them has panicked.
    fn supervise(&mut self) {
        for at in self.all() {
            let host = &mut self.hosts[at];
            if host.process.as_mut().is_some_and(Process::has_ended) {
                let log = host.log();
                assert!(!log.contains("panicked at"), "{} has panicked", host.name);
                let reason = log.lines().rfind(|it| it.contains("[ERROR]")).or(log.lines().last());
                say(&format!("{} has ended: {}", host.name, reason.unwrap_or_default()));
                thread::park_timeout(5 * PAUSE);
                self.start(at);
            }
        }
    }
}

/// Returns the accessor of the token with this secret.
pub fn accessor(secret: &str) -> String {
    secret.replace("-1000", "-2000")
}

/// Returns the definition of a token.
pub fn token(secret: &str, mut rights: Value) -> Value {
    (rights["AccessorID"], rights["SecretID"]) = (accessor(secret).into(), secret.into());
    rights
}

impl Host {
    /// Whether its agent runs in its datacenter and is not frozen.
    pub fn responds(&self) -> bool {
        self.process.is_some() && !self.is_frozen && !self.is_foreign
    }

    pub fn data(&self) -> PathBuf {
        self.folder.join(if self.is_invited { "data" } else { "disk/data" })
    }

    /// Returns the log of all starts of its agent.
    pub fn log(&self) -> String {
        self.earlier_log.clone() + &self.process.as_ref().map(Process::log).unwrap_or_default()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.all().into_iter().for_each(|at| self.kill(at));
        self.network.remove_disks();
        for host in self.hosts.iter().filter(|_| std::thread::panicking()) {
            let log = host.log();
            fs::write(host.folder.join("log"), &log).unwrap();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(12)..].join("\n");
            println!("--- {} at {}, {}/log\n{last}", host.name, host.address, host.folder.display());
        }
    }
}

//! Three servers and two client agents under steady requests. Each host has an instance of `web`, a client of that service,
//! and the only instance of a service with its own name and 30 checks.

use std::{fs, process::Command, sync::Once, time::SystemTime};

use serde_json::{Value, json};

use crate::{
    hosts::{
        boot, invite,
        kind::Kind,
        lab::{Host, Lab, on_all},
        packages,
    },
    support::{Process, repository, run, wait_for},
};

pub struct Fleet<'a> {
    pub hosts: Vec<Host<'a>>,
    pub product: Product,
    token: String,
    _name_server: Process,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Product {
    Current,
    Release,
    Consul,
}

/// A line in the log of a client.
#[derive(Debug)]
pub struct Request {
    /// Milliseconds since 1970.
    pub start: u64,
    pub client: &'static str,
    /// The name of the server, or the error.
    pub result: String,
}

/// What the restart of an agent has cost.
#[derive(Debug)]
pub struct Losses {
    pub on_host: Vec<Request>,
    pub elsewhere: Vec<Request>,
    pub has_lost_session: bool,
}

pub const SERVERS: usize = 3;
const NAMES: [&str; 5] = ["oak", "elm", "yew", "ash", "fir"];
const NAME_SERVER: &str = "10.98.0.254";

/// `early.service` sends one request at each boot.
const UNITS: &str = r#"
unit() { printf '[Unit]\n%b\n[Service]\nExecStart=/packages/guest %b\n[Install]\nWantedBy=multi-user.target\n' "$2" "$3" >/etc/systemd/system/$1.service; }
unit web After=network.target serve
unit client@ After=network-online.target 'request %i 1000000\nStandardOutput=append:/var/log/requests'
unit early 'Wants=network-online.target\nAfter=network-online.target' 'request web 1\nStandardOutput=truncate:/run/early'
systemctl enable --now web"#;
const CONSUL_UNIT: &str = "[Unit]
Requires=network-online.target
After=network-online.target
[Service]
ExecStart=/packages/consul agent -config-dir=/etc/consul.d
KillMode=process
Restart=on-failure
[Install]
WantedBy=multi-user.target";

impl<'a> Fleet<'a> {
    /// Sets the hosts up, and starts their clients. Every second host has this kind, and the others a plain `resolv.conf`.
    pub fn start(lab: &'a Lab, product: Product, kind: Kind) -> Fleet<'a> {
        let add = |(name, number)| lab.add(name, if number % 2 == 0 { kind } else { Kind::Static }, number);
        lab.offer(NAME_SERVER, &[(2, 2), (4, 4)]);
        let mut fleet = Fleet::without_agents(lab, NAMES.into_iter().zip(1..).map(add).collect(), product);
        match product {
            Product::Current => set_up_lictor(&fleet.hosts, "lictor"),
            Product::Release => set_up_lictor(&fleet.hosts, "previous"),
            Product::Consul => on_all(&fleet.hosts, set_up_consul),
        }
        fleet.token = fleet.hosts[0].sh("cat /etc/lictor.d/keys/admin.token").stdout.trim().into();
        fleet.wait_until_healthy();
        fleet.start_clients();
        fleet
    }

    /// Boots any hosts, and starts only their servers of `web`.
    pub fn without_agents(lab: &'a Lab, mut hosts: Vec<Host<'a>>, product: Product) -> Fleet<'a> {
        compile_guest();
        let name_server = lab.name_server(NAME_SERVER, "192.0.2.9");
        boot(&mut hosts);
        on_all(&hosts, |host| drop(host.sh(UNITS).success()));
        Fleet { hosts, product, token: String::new(), _name_server: name_server }
    }

    pub fn start_clients(&self) {
        on_all(&self.hosts, |host| {
            host.wait_for("getent hosts web.service.consul", "10.98.0.");
            host.sh("systemctl enable early; systemctl enable --now client@web").success();
        });
    }

    /// Returns the name of the agent's unit.
    pub fn unit(&self) -> &'static str {
        if self.product == Product::Consul { "consul" } else { "lictor" }
    }

    /// Runs a line that restarts the agent of a host, while that host and another one also request its own service.
    pub fn restart(&self, at: usize, line: &str) -> Losses {
        let host = &self.hosts[at];
        let session = self.create_session(at);
        let control_clients = |verb: &str| {
            on_all([host, self.other(at)], |on| {
                drop(on.sh(&format!("systemctl {verb} client@{}", host.name)).success())
            })
        };
        let process = format!("systemctl show --value -p MainPID {}", self.unit());
        let former = host.sh(&process).success();
        let start = now();
        control_clients("start");
        host.sh(line).success();
        host.wait_for(&format!("{process} | grep -vx -e 0 -e {}", former.trim()), "");
        self.settle(at);
        control_clients("stop");
        let (on_host, elsewhere) =
            self.failures(start).into_iter().partition(|request| request.client == host.name);
        Losses { on_host, elsewhere, has_lost_session: !self.has_session(at, &session) }
    }

    /// Boots a host, and returns the result of the request that a unit sends after `network-online.target`.
    pub fn boot(&mut self, at: usize, has_late_link: bool) -> String {
        let has_tried = format!("journalctl -q -b -u {} | grep -i address", self.unit());
        let host = &mut self.hosts[at];
        if has_late_link {
            host.boot_without_link();
            host.wait_for(&has_tried, "");
            host.set_link(true);
        } else {
            host.set_link(true);
            host.boot();
        }
        host.wait_for("cat /run/early", "\n");
        if self.product == Product::Consul {
            // Its unit gives up if the address comes late.
            host.wait_for("ip -br address", "10.98.0.");
            host.wait_for("systemctl reset-failed consul; systemctl start consul; curl -s localhost:8500/v1/status/leader", "8300");
        }
        self.settle(at);
        self.hosts[at].sh("cat /run/early").success()
    }

    /// Waits until all is well again, and a host has sent and served further requests.
    pub fn settle(&self, at: usize) {
        let name = self.hosts[at].name;
        self.wait_for_requests(40, |request| request.client == name && !request.has_failed());
        self.wait_until_healthy();
        self.wait_for_requests(20, |request| request.result == name);
    }

    /// Waits for this many further requests that meet a condition.
    pub fn wait_for_requests(&self, count: usize, is_counted: impl Fn(&Request) -> bool) {
        let start = now();
        let has_enough = || {
            // Reading the logs takes time, so it is not repeated at once.
            run(Command::new("sleep").arg("0.2"));
            (self.requests(start).into_iter().filter(&is_counted).count() >= count).then_some(())
        };
        wait_for("further requests", has_enough, || format!("{:?}", self.failures(start).last()));
    }

    /// Returns the finished requests that have started at this time or later.
    pub fn requests(&self, since: u64) -> Vec<Request> {
        let mut all = Vec::new();
        for host in &self.hosts {
            let log = fs::read_to_string(host.root().join("var/log/requests")).unwrap_or_default();
            // No request takes a minute, so earlier lines need not be read.
            let lines = log.lines().rev().filter_map(|line| line.split_once(' '));
            let requests = lines.map(|(start, result)| Request {
                start: start.parse().unwrap(),
                client: host.name,
                result: result.into(),
            });
            all.extend(requests.take_while(|request| request.start + 60_000 >= since));
        }
        all.retain(|request| request.start >= since);
        all.sort_by_key(|request| request.start);
        all
    }

    pub fn failures(&self, since: u64) -> Vec<Request> {
        self.requests(since).into_iter().filter(Request::has_failed).collect()
    }

    /// Creates a session of a host that depends on one of its checks.
    pub fn create_session(&self, at: usize) -> String {
        let name = self.hosts[at].name;
        let body = json!({"Node": name, "Checks": ["serfHealth", format!("service:{name}:30")]});
        let created = self.other(at).sh(&self.curl(&format!("session/create -X PUT -d '{body}'"))).success();
        serde_json::from_str::<Value>(&created).expect(&created)["ID"].as_str().unwrap().into()
    }

    /// Asks another host than this one whether a session exists.
    pub fn has_session(&self, at: usize, id: &str) -> bool {
        self.other(at).sh(&self.curl(&format!("session/info/{id} --fail"))).success().contains(id)
    }

    pub fn other(&self, at: usize) -> &Host<'a> {
        &self.hosts[(at + 1) % self.hosts.len()]
    }

    fn wait_until_healthy(&self) {
        let count = |path, pattern| format!("echo found $({} | grep -o {pattern} | wc -l).", self.curl(path));
        self.hosts[0].wait_for(&count("health/state/passing", "CheckID"), "found 160.");
        self.hosts[0].wait_for(&self.curl("health/state/critical | grep -Fx []"), "");
        self.hosts[0].wait_for(&count("operator/raft/configuration", "Voter..true"), "found 3.");
    }

    fn curl(&self, rest: &str) -> String {
        format!("curl -s -H 'X-Consul-Token: {}' 127.0.0.1:8500/v1/{rest}", self.token)
    }
}

impl Request {
    pub fn has_failed(&self) -> bool {
        self.result.starts_with("failed")
    }
}

/// Returns the milliseconds since 1970.
#[allow(clippy::disallowed_methods, reason = "it selects the lines of the logs")]
pub fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn compile_guest() {
    static COMPILED: Once = Once::new();
    COMPILED.call_once(|| {
        let source = repository().join("tests/faults/hosts/routine/guest.rs");
        run(Command::new("rustc").arg("--edition=2024").arg(source).arg("--out-dir").arg(packages::folder()))
            .success();
    });
}

/// Returns the services of a host. Each answer has one address, because glibc would always put the host's own first.
fn services(host: &Host) -> Value {
    let check = json!({"tcp": "127.0.0.1:8080", "interval": "10s"});
    json!({"dns_config": {"a_record_limit": 1}, "services": [
        {"name": "web", "port": 8080, "check": check},
        {"name": host.name, "port": 8080, "checks": vec![&check; 30]},
    ]})
}

fn set_up_lictor(hosts: &[Host], package: &str) {
    on_all(hosts, |host| drop(host.sh(&format!("dpkg -i /packages/{package}.deb")).success()));
    hosts[0].type_line("sudo lictor init", "").success();
    on_all(&hosts[1..], |host| {
        let flags = if usize::from(host.number) <= SERVERS { "-server" } else { "" };
        host.type_line("sudo lictor init -", &invite(&hosts[0], flags)).success();
    });
    on_all(hosts, |host| {
        host.sh(&format!("echo '{}' >/etc/lictor.d/services.json; lictor reload", services(host))).success();
    });
}

fn set_up_consul(host: &Host) {
    let is_server = usize::from(host.number) <= SERVERS;
    let settings = json!({
        "server": is_server, "bootstrap_expect": if is_server { SERVERS } else { 0 }, "data_dir": "/opt/consul",
        "bind_addr": format!("10.98.0.{}", host.number), "retry_join": ["10.98.0.1", "10.98.0.2", "10.98.0.3"],
        "retry_interval": "1s", "performance": {"raft_multiplier": 1}, "disable_update_check": true,
        "ports": {"dns": 53}, "recursors": [NAME_SERVER],
    });
    host.sh(&format!(
        "mkdir /etc/consul.d; echo '{settings}' >/etc/consul.d/agent.json; echo '{}' >/etc/consul.d/services.json
         echo '{CONSUL_UNIT}' >/etc/systemd/system/consul.service; systemctl enable --now consul
         sed -i '1i nameserver 127.0.0.1' /etc/resolv.conf",
        services(host)
    ))
    .success();
}

//! Tests with unmodified clients for Consul: py-consul, node-consul, Consul's Go client, and Prometheus' service
//! discovery. They register services, wait for changes and use locks. The programs in `examples/clients` run here, too.
//! `.ci/install` installs the clients.

use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use hickory_proto::rr::RecordType;

use crate::support::{Agent, Folder, Process, examples, has, programs::Datacenter, request, wait_for};

/// Maximum run time of a client. Clients also have their own timeouts.
const CLIENT_LIMIT: Duration = Duration::from_secs(180);

/// Returns the path of an installed client, or `None`.
fn installed(language: &str, file: &str) -> Option<PathBuf> {
    crate::support::installed(&format!("clients/{language}/{file}"))
}

/// Starts an agent with the given flags, and runs a client until it ends.
fn run(mut client: Command, flags: &[&str]) {
    let agent = Agent::start(flags);
    client.arg(agent.address.to_string()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = Process::start(&mut client).finish(CLIENT_LIMIT);
    assert!(output.is_success() && output.stdout.ends_with("done\n"), "{}\n{}", output.text(), agent.log());
}

/// Configuration of an agent with access control.
const ACLS: &str = r#"acl { enabled = true, default_policy = "deny" }"#;

/// Returns the command for a program that uses py-consul, or `None` if it is not installed.
fn py_consul(program: &str) -> Option<Command> {
    let package = installed("python", "consul").filter(|_| has("python3"))?;
    let mut client = Command::new("python3");
    client.env("PYTHONPATH", package.parent()?).arg(format!("tests/clients/python/{program}"));
    Some(client)
}

#[test]
fn py_consul_works() {
    let (Some(client), Some(acl)) = (py_consul("client.py"), py_consul("acl.py")) else {
        return;
    };
    run(client, &["-dev"]);
    run(acl, &["-dev", "-hcl", ACLS]);
}

#[test]
fn node_consul_works() {
    let Some(modules) = installed("node", "node_modules").filter(|_| has("node")) else {
        return;
    };
    let mut client = Command::new("node");
    client.env("NODE_PATH", modules).arg("tests/clients/node/client.js");
    run(client, &["-dev"]);
}

#[test]
fn consuls_go_client_works() {
    let Some(client) = installed("go", "client") else {
        return;
    };
    let proxy = r#"service {
        name = "web-proxy"
        kind = "connect-proxy"
        port = 21001
        proxy {
            destination_service_name = "web"
            envoy_extensions { name = "builtin/lua", required = true, arguments { listener = "inbound" } }
            transparent_proxy { outbound_listener_port = 15001, dialed_directly = true }
            access_logs { enabled = true, disable_listener_logs = true, type = "file", path = "/x", json_format = "{}", text_format = "x" }
        }
    }"#;
    run(Command::new(&client), &["-dev", "-hcl", proxy]);
    let mut mesh = Command::new(&client);
    mesh.env("LICTOR_CLIENT_TEST", "mesh");
    run(mesh, &["-dev"]);
    let mut acl = Command::new(client);
    acl.env("LICTOR_CLIENT_TEST", "acl");
    run(acl, &["-dev", "-hcl", ACLS]);
}

/// A running client that prints one line for each change.
struct Watcher(Process);

impl Watcher {
    fn start(mut program: Command) -> Watcher {
        Watcher(Process::start(program.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped())))
    }

    fn lines(&self) -> Vec<String> {
        self.0.stdout().lines().map(String::from).collect()
    }

    /// Waits until the last line is the expected one.
    fn wait_for(&self, line: &str) {
        wait_for(line, || (self.lines().last()? == line).then_some(()), || self.0.log());
    }
}

/// The program is a stand-in for Fabio. It sends the same two queries with the same library.
#[test]
fn proxy_with_the_go_client_keeps_its_routes_through_a_restart_and_follows_a_new_port() {
    let Some(program) = installed("go", "client") else {
        return;
    };
    let mut datacenter = Datacenter::start();
    let token = datacenter.token("Traefik", "traefik");
    let admin = datacenter.server.admin_flag().replace("-token", "token");
    let server = (datacenter.server.address, 8500).into();
    let register = |port: u16| {
        let body = format!(r#"{{"Name":"web","Port":{port},"Check":{{"TTL":"1h","Status":"passing"}}}}"#);
        let (status, text) = request(server, "PUT", &format!("/v1/agent/service/register?{admin}"), &body);
        assert_eq!(status, 200, "{text}");
    };
    register(80);
    datacenter.client.wait_for_name("web.service.consul.", &[&datacenter.server]);
    let mut command = Command::new(program);
    command.arg(datacenter.client.address.to_string());
    command.env("LICTOR_CLIENT_TEST", "routes").env("CONSUL_HTTP_TOKEN", &token.secret);
    let proxy = Watcher::start(command);
    proxy.wait_for("routes [80]");
    register(81);
    proxy.wait_for("routes [81]");

    let agent = datacenter.client.agent.as_mut().unwrap();
    agent.signal("TERM");
    agent.exit_code();
    proxy.wait_for("no list of checks");
    datacenter.client.restart();
    register(82);
    proxy.wait_for("routes [82]");
    assert!(!proxy.lines().contains(&"routes []".into()), "{:?}", proxy.lines());
}

/// In `examples/clients`, programs in three languages register instances of one service, and find all of them.
#[test]
fn example_clients_find_each_other() {
    let agent = Agent::start(&["-dev"]);
    let (mut instances, mut finders) = (Vec::new(), Vec::new());
    for language in ["python", "node", "go"] {
        let Some(register) = example_client(language, "register", &agent) else {
            continue;
        };
        let instance = Watcher::start(register);
        let port = || instance.lines().first()?.strip_prefix("registered web-")?.parse::<u16>().ok();
        let port = wait_for("the registration", port, || agent.log());
        instances.push((port, instance));
        finders.extend(example_client(language, "find", &agent));
    }
    let sorted = |instances: &[(u16, Watcher)]| -> Vec<String> {
        let mut addresses: Vec<String> =
            instances.iter().map(|(port, _)| format!("127.0.0.1:{port}")).collect();
        addresses.sort();
        addresses
    };
    let srv_records = || agent.answers("web.service.consul.", RecordType::SRV).len();
    wait_for("all instances", || (srv_records() == instances.len()).then_some(()), || agent.log());
    let finders: Vec<Watcher> = finders.into_iter().map(Watcher::start).collect();
    for finder in &finders {
        finder.wait_for(&format!("healthy: {}", sorted(&instances).join(" ")));
        let lines = finder.lines();
        let mut by_dns: Vec<&str> = lines.iter().filter_map(|line| line.strip_prefix("DNS: ")).collect();
        by_dns.sort();
        assert_eq!(by_dns, sorted(&instances));
    }
    while let Some((_, mut instance)) = instances.pop() {
        instance.0.signal("TERM");
        instance.0.exit_code();
        let left = format!("healthy: {}", sorted(&instances).join(" "));
        finders.iter().for_each(|finder| finder.wait_for(left.trim_end()));
    }
}

/// Returns the command for a program in `examples/clients`, or `None` if its packages are not installed.
fn example_client(language: &str, program: &str, agent: &Agent) -> Option<Command> {
    let source = |extension| format!("examples/clients/{language}/{program}.{extension}");
    let mut command = match language {
        "go" => Command::new(installed("examples", program)?),
        "node" => {
            let mut node = Command::new("node");
            node.env("NODE_PATH", installed("node", "node_modules").filter(|_| has("node"))?)
                .arg(source("js"));
            node
        }
        _ => {
            let package = installed("python", "dns").filter(|_| has("python3"))?;
            let mut python = Command::new("python3");
            python.env("PYTHONPATH", package.parent()?).arg(source("py"));
            python
        }
    };
    command.arg(agent.address.to_string());
    Some(command)
}

/// Starts Prometheus' service discovery. It searches as the first job in the Prometheus configuration `config` does, or by
/// default for `web`.
fn discover(program: &Path, agent: Ipv4Addr, config: Option<&Path>) -> Watcher {
    let mut command = Command::new(program);
    command.arg(agent.to_string()).args(config);
    Watcher::start(command)
}

#[test]
fn prometheus_discovers_agents_with_the_example() {
    let Some(program) = installed("prometheus", "client") else {
        return;
    };
    let example = examples().join("monitoring");
    let service = std::fs::read_to_string(example.join("agent.hcl")).unwrap();
    let agent = Agent::start_with(&["-dev"], &[("agent.hcl", &service)]);
    let discovery = discover(&program, agent.address, Some(&example.join("prometheus-discovery.yml")));
    discovery.wait_for(&format!("targets {}", agent.http()));
}

#[test]
fn prometheus_discovers_services_with_the_job_and_the_token_of_the_manual() {
    let Some(program) = installed("prometheus", "client") else {
        return;
    };
    let datacenter = Datacenter::start();
    let token = datacenter.token("Prometheus", "prometheus");
    let folder = Folder::new();
    folder.write("job.yml", &datacenter.block("Prometheus", "yaml").replace("SECRET", &token.secret));
    let discovery = discover(&program, datacenter.client.address, Some(&folder.join("job.yml")));
    let service = r#"{"Name": "web", "Address": "127.0.0.9", "Port": 80, "Tags": ["metrics"]}"#;
    datacenter.administer("PUT", "/v1/agent/service/register", service);
    discovery.wait_for("targets 127.0.0.9:80");
}

/// The discovery finds `web` by a tag and a filter.
#[test]
fn prometheus_discovers_services() {
    let Some(program) = installed("prometheus", "client") else {
        return;
    };
    let agent = Agent::start(&["-dev"]);

    let register = |number: u8, tag: &str, env: &str| {
        let body = format!(
            r#"{{"Name":"web","ID":"web-{number}","Address":"127.0.0.{number}","Port":80,"Tags":["{tag}"],"Meta":{{"env":"{env}"}}}}"#
        );
        agent.put_ok("/v1/agent/service/register", &body);
    };
    register(1, "v1", "live");
    register(3, "v2", "live");
    register(4, "v1", "staging");
    let discovery = discover(&program, agent.address, None);
    discovery.wait_for("targets 127.0.0.1:80");
    register(2, "v1", "live");
    discovery.wait_for("targets 127.0.0.1:80 127.0.0.2:80");
    agent.put_ok("/v1/agent/service/deregister/web-1", "");
    discovery.wait_for("targets 127.0.0.2:80");
    // The last instance with this tag is removed, and so the target group is empty.
    for number in [2, 4] {
        agent.put_ok(&format!("/v1/agent/service/deregister/web-{number}"), "");
    }
    discovery.wait_for("targets ");
}

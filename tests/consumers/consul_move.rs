//! Moves a secured datacenter of the program `consul` to lictor, with the commands of `docs/migrate/consul.md`.

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::{
    consul::{command, program, start_agent},
    support::{
        Folder, Process, ask_tcp, fresh_address, lictor_path, piped, run, run_with_input, security::ROOT,
        try_request, wait_for,
    },
};

const GOSSIP_KEY: &str = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=";
/// The port of each service, and that at which the sidecar of `web` offers `api`.
const SERVICE_PORT: u16 = 8080;
const UPSTREAM_PORT: u16 = 9191;

/// A host of the manual. Its folder replaces `/etc`.
struct Host {
    name: &'static str,
    address: Ipv4Addr,
    /// The agent of Consul or of lictor.
    agent: Option<Process>,
    etc: Folder,
}

impl Host {
    fn new(name: &'static str) -> Host {
        Host { name, address: fresh_address(), agent: None, etc: Folder::new() }
    }

    fn http(&self) -> SocketAddr {
        (self.address, 8500).into()
    }

    fn log(&self) -> String {
        self.agent.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Repeats a request with the management token of Consul until it succeeds.
    fn send(&self, method: &str, path: &str, body: &str) -> Value {
        let path = format!("{path}{}token={ROOT}", if path.contains('?') { '&' } else { '?' });
        let send = || try_request(self.http(), method, &path, body);
        let succeeded = || send().ok().filter(|(status, _)| *status == 200);
        let (_, text) = wait_for(&path, succeeded, || format!("{:?}\n{}", send(), self.log()));
        serde_json::from_str(&text).unwrap_or_default()
    }

    /// Starts Consul with a gossip key, TLS and access control. `home` has the certificates.
    fn start_consul(&mut self, consul: &Path, home: &Path, settings: &str) {
        let (Host { name, address, .. }, etc, home) = (&*self, self.etc.display(), home.display());
        let common = format!(
            r#"node_name = "{name}"
            data_dir = "{etc}/consul"
            bind_addr = "{address}"
            client_addr = "{address}"
            primary_datacenter = "dc1"
            disable_update_check = true
            encrypt = "{GOSSIP_KEY}"
            ca_file = "{home}/consul-agent-ca.pem"
            verify_outgoing = true
            verify_server_hostname = true
            connect {{ enabled = true }}
            acl {{ enabled = true, default_policy = "deny" }}"#
        );
        self.etc.write("consul.d/consul.hcl", &common);
        self.etc.write("consul.d/host.hcl", settings);
        let mut agent = command(consul, self.http());
        agent.args(["agent", "-config-dir"]).arg(self.etc.join("consul.d"));
        self.agent = Some(start_agent(&mut agent, || TcpStream::connect(self.http()).is_ok()));
    }

    /// Waits until a service has exactly the address of this host in DNS, or none.
    fn wait_for_service(&self, service: &str, host: Option<&Host>) {
        let expected = Vec::from_iter(host.map(|host| host.address.to_string()));
        let found = || {
            let name = format!("{service}.service.consul.");
            let response = ask_tcp((self.address, 8600).into(), &name, RecordType::A);
            Vec::from_iter(response.answers.iter().map(|record| record.data.to_string()))
        };
        let state = || format!("{:?}\n{}", self.send("GET", "/v1/health/state/any", ""), self.log());
        wait_for(&format!("{service} at {expected:?}"), || (found() == expected).then_some(()), state);
    }
}

/// A service that listens, and answers on request.
struct Service(TcpListener);

impl Service {
    fn start(host: &Host) -> Service {
        let listener = TcpListener::bind((host.address, SERVICE_PORT)).unwrap();
        listener.set_nonblocking(true).unwrap();
        Service(listener)
    }

    /// Waits until a connection to the upstream of `caller` reaches this service.
    fn wait_for_call(&self, caller: &Host, logs: impl Fn() -> String) {
        let mut calls: Vec<TcpStream> = Vec::new();
        let is_answered = || {
            while let Ok((mut stream, _)) = self.0.accept() {
                // The connection of a check may be closed already.
                let _is_sent = stream.write_all(b"!");
            }
            let mut is_answered = false;
            calls.retain_mut(|stream| match stream.read(&mut [0]) {
                Ok(length) => {
                    is_answered |= length == 1;
                    false
                }
                Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
            });
            if calls.is_empty() && !is_answered {
                let stream = TcpStream::connect((caller.address, UPSTREAM_PORT)).ok()?;
                stream.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
                calls.push(stream);
            }
            is_answered.then_some(())
        };
        wait_for("a call through the mesh", is_answered, logs);
    }
}

/// Runs the commands of the manual. All hosts share one working directory, so no file needs to be copied.
struct Manual {
    /// The lines of each block of commands, without comments.
    blocks: Vec<Vec<String>>,
    consul: PathBuf,
    home: Folder,
    old_address: Ipv4Addr,
    /// The output of the last `lictor invite`.
    invitation: String,
    import: Option<Process>,
}

impl Manual {
    fn read(consul: &Path, old_address: Ipv4Addr) -> Manual {
        let page = fs::read_to_string("docs/migrate/consul.md").unwrap();
        let section = page.split("\n##").nth(1).unwrap();
        let blocks = section.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
        let without_comment = |line: &str| line.split(" #").next().unwrap().trim().to_string();
        let blocks = blocks.map(|block| block.lines().map(without_comment).collect()).collect();
        let home = Folder::new();
        Manual { blocks, consul: consul.into(), home, old_address, invitation: String::new(), import: None }
    }

    /// Runs a block, and returns its output. Each prompt names one of the hosts.
    fn run(&mut self, block: usize, hosts: &mut [(&str, &mut Host)]) -> String {
        let mut output = String::new();
        for line in self.blocks[block].clone() {
            let (prompt, typed) = line.split_once("$ ").unwrap();
            let (_, host) = hosts.iter_mut().find(|(name, _)| *name == prompt).unwrap();
            let typed = typed.trim_start_matches("sudo ").replace("/etc", &host.etc.display().to_string());
            let typed = typed.replace("10.0.0.1", &self.old_address.to_string());
            output += &self.run_line(host, &Vec::from_iter(typed.split_whitespace()));
        }
        output
    }

    fn run_line(&mut self, host: &mut Host, words: &[&str]) -> String {
        let mut command = self.command(host, words);
        match words {
            ["systemctl", "disable", "--now", "consul"] => {
                let mut agent = host.agent.take().unwrap();
                agent.signal("TERM");
                agent.exit_code();
                String::new()
            }
            ["lictor", "init", ..] => self.init(host, words),
            ["lictor", "import", ..] if words.contains(&"-follow") => {
                self.import = Some(Process::start(&mut command));
                String::new()
            }
            ["lictor", "invite", ..] => {
                self.invitation = run(&mut command).success();
                String::new()
            }
            _ => run(&mut command).success(),
        }
    }

    /// Runs `lictor init` in the folder of a host, and does what systemd would do.
    fn init(&self, host: &mut Host, words: &[&str]) -> String {
        let directory = host.etc.join("lictor.d").display().to_string();
        let mut flags = vec![format!("-dir={directory}")];
        if !words.contains(&"-from-consul") {
            let Host { name, address, .. } = host;
            flags.extend([format!("-node={name}"), format!("-bind={address}"), format!("-client={address}")]);
        }
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        let mut init = self.command(host, &[&words[..2], &flags, &words[2..]].concat());
        let output = run_with_input(&mut init, &self.invitation).success();
        let agent = Process::start(&mut self.command(host, &["lictor", "agent", "-config-dir", &directory]));
        agent.wait_for_log("agent running!");
        host.agent = Some(agent);

        // A repeated `init` waits until the agent is healthy.
        let repeated = run_with_input(&mut init, &self.invitation);
        assert!(repeated.stdout.contains("is a healthy member"), "{}\n{}", repeated.text(), host.log());
        output
    }

    fn command(&self, host: &Host, words: &[&str]) -> Command {
        let mut started = match words[0] {
            "consul" => command(&self.consul, host.http()),
            "lictor" => piped(lictor_path()),
            other => piped(other),
        };
        started.args(&words[1..]).current_dir(&self.home).env("LICTOR_DIR", host.etc.join("lictor.d"));
        started.env("CONSUL_HTTP_ADDR", host.http().to_string()).env_remove("CONSUL_HTTP_TOKEN");
        started
    }

    fn start_sidecar(&self, program: &str, host: &Host, service: &str, token: &str) -> Process {
        let words = [program, "connect", "proxy", "-sidecar-for", service, "-token", token];
        Process::start(&mut self.command(host, &words))
    }
}

fn start_server(manual: &Manual, old: &mut Host) {
    let address = format!("-additional-ipaddress={}", old.address);
    for words in
        [&["consul", "tls", "ca", "create"][..], &["consul", "tls", "cert", "create", "-server", &address]]
    {
        run(&mut manual.command(old, words)).success();
    }
    let home = manual.home.display();
    let settings = format!(
        r#"server = true
        bootstrap = true
        performance {{ raft_multiplier = 1 }}
        ports {{ https = 8501 }}
        cert_file = "{home}/dc1-server-consul-0.pem"
        key_file = "{home}/dc1-server-consul-0-key.pem"
        verify_incoming_rpc = true
        auto_encrypt {{ allow_tls = true }}
        acl {{ tokens {{ master = "{ROOT}", agent = "{ROOT}" }} }}"#
    );
    old.start_consul(&manual.consul, &manual.home, &settings);
    manual.home.write("consul.token", &format!("{ROOT}\n"));
    let has_root = || (old.send("GET", "/v1/connect/ca/roots", "")["Roots"][0] != Value::Null).then_some(());
    wait_for("the authority of Consul's mesh", has_root, || old.log());
}

/// Starts a client agent with a service in the mesh, and returns the token of the service. `web` depends on the default token,
/// while `api` has its own.
fn start_client(manual: &Manual, old: &Host, host: &mut Host, service: &str) -> String {
    let create_token = |body: Value| old.send("PUT", "/v1/acl/token", &body.to_string())["SecretID"].clone();
    let rules = format!(r#"node "{}" {{ policy = "write" }}"#, host.name);
    old.send("PUT", "/v1/acl/policy", &json!({"Name": host.name, "Rules": rules}).to_string());
    let agent = create_token(json!({"Policies": [{"Name": host.name}]}));
    let token = create_token(json!({"ServiceIdentities": [{"ServiceName": service}]}));
    let (server, address) = (old.address, host.address);
    let upstream = format!(
        r#"upstreams = [{{ destination_name = "api", local_bind_address = "{address}", local_bind_port = {UPSTREAM_PORT} }}]"#
    );
    let (default, own, upstream) = match service {
        "web" => (format!("default = {token}"), String::new(), upstream),
        _ => (String::new(), format!("token = {token}"), String::new()),
    };
    let settings = format!(
        r#"retry_join = ["{server}"]
        auto_encrypt {{ tls = true }}
        acl {{ tokens {{
          agent = {agent}
          {default}
        }} }}
        service {{
          name = "{service}"
          port = {SERVICE_PORT}
          {own}
          checks = [
            {{ id = "port", tcp = "{address}:{SERVICE_PORT}", interval = "1s" }},
            {{ id = "report", ttl = "1h" }},
          ]
          connect {{ sidecar_service {{
            address = "{address}"
            {own}
            checks = [{{ tcp = "{address}:21000", interval = "1s" }}, {{ alias_service = "{service}" }}]
            proxy {{
              local_service_address = "{address}"
              {upstream}
            }}
          }} }}
        }}"#
    );
    host.start_consul(&manual.consul, &manual.home, &settings);
    host.send("PUT", "/v1/agent/check/pass/report", "");
    token.as_str().unwrap().into()
}

#[test]
fn secured_datacenter_moves_by_the_commands_of_the_manual() {
    let Some(consul) = program() else { return };
    let [mut old, mut oak, mut elm, mut yew, mut ash, mut fir] =
        ["old", "oak", "elm", "yew", "ash", "fir"].map(Host::new);
    let mut manual = Manual::read(&consul, old.address);
    assert_eq!(manual.blocks.len(), 6, "each block of the manual needs its step in this test");

    // In Consul, `web` on ash calls `api` on fir, and a program on ash has registered itself and holds a lock.
    start_server(&manual, &mut old);
    let (mut web, mut api) = (Service::start(&ash), Service::start(&fir));
    let web_token = start_client(&manual, &old, &mut ash, "web");
    let api_token = start_client(&manual, &old, &mut fir, "api");
    let web_proxy = manual.start_sidecar("consul", &ash, "web", &web_token);
    let api_proxy = manual.start_sidecar("consul", &fir, "api", &api_token);
    let intention = json!({"SourceName": "web", "DestinationName": "api", "Action": "allow"});
    old.send("POST", "/v1/connect/intentions", &intention.to_string());
    let cron = json!({"Name": "cron", "Check": {"TCP": ash.http().to_string(), "Interval": "1h", "Status": "passing"}});
    ash.send("PUT", "/v1/agent/service/register", &cron.to_string());
    let session = json!({"TTL": "10m", "Checks": ["serfHealth", "report", "service:cron"]});
    let session = ash.send("PUT", "/v1/session/create", &session.to_string())["ID"].clone();
    assert_eq!(ash.send("PUT", &format!("/v1/kv/leader?acquire={}", session.as_str().unwrap()), "ash"), true);
    api.wait_for_call(&ash, || web_proxy.log() + &api_proxy.log());
    let assert_locked =
        |host: &Host| assert_eq!(host.send("GET", "/v1/kv/leader", "")[0]["Session"], session);

    assert!(manual.run(0, &mut [("ash", &mut ash)]).contains("Configuration is valid!"));
    manual.run(1, &mut [("oak", &mut oak), ("elm", &mut elm), ("yew", &mut yew)]);
    manual.run(2, &mut [("old", &mut old), ("oak", &mut oak)]);
    manual.run(3, &mut [("oak", &mut oak)]);
    assert_locked(&oak);

    // ash moves, and its proxy keeps running. A new proxy gets its leaf from lictor, which fir must accept.
    manual.run(4, &mut [("oak", &mut oak), ("ash", &mut ash)]);
    oak.wait_for_service("cron", Some(&ash));
    api.wait_for_call(&ash, || web_proxy.log() + &api_proxy.log() + &ash.log());
    drop(web_proxy);
    let web_proxy = manual.start_sidecar("lictor", &ash, "web", &web_token);
    api.wait_for_call(&ash, || web_proxy.log() + &api_proxy.log() + &ash.log());

    // DNS follows the services on the host that has moved, and on the one that has not.
    drop((web, api));
    for server in [&oak, &ash] {
        server.wait_for_service("web", None);
        server.wait_for_service("api", None);
    }
    (web, api) = (Service::start(&ash), Service::start(&fir));
    for server in [&oak, &ash] {
        server.wait_for_service("web", Some(&ash));
        server.wait_for_service("api", Some(&fir));
    }
    assert_locked(&oak);

    manual.run(4, &mut [("oak", &mut oak), ("ash", &mut fir)]);
    // The import has removed this check if it saw Consul's agent leave. Its program reports again, as it does regularly.
    fir.send("PUT", "/v1/agent/check/pass/report", "");
    assert!(!manual.import.as_mut().unwrap().has_ended());
    (manual.import, old.agent) = (None, None);
    api.wait_for_call(&ash, || web_proxy.log() + &api_proxy.log() + &fir.log());
    let is_green = || run(&mut manual.command(&oak, &["lictor", "status"]));
    wait_for("a green status", || is_green().is_success().then_some(()), || is_green().text());
    manual.run(5, &mut [("oak", &mut oak)]);
    for (service, host) in [("web", &ash), ("cron", &ash), ("api", &fir)] {
        fir.wait_for_service(service, Some(host));
    }
    assert_locked(&ash);
    ash.send("PUT", &format!("/v1/session/renew/{}", session.as_str().unwrap()), "");
    drop(web);
}

//! Runs the examples for HAProxy, nginx and `lictor watch` with real instances, at a client agent from `lictor init`. The
//! files are used as they are, except that the agent and the proxies have another loopback address.

use std::{
    collections::BTreeSet,
    env, fs,
    io::{BufRead, BufReader, Write, read_to_string},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use serde_json::json;

use crate::deployments::manual_block;
use crate::support::{
    DEADLINE, Folder, Process, examples, fresh_address, installed, lictor_path, programs::Datacenter,
    require, run, run_with_input, try_request, wait_for,
};

/// Port of the proxies in the examples.
const PROXY_PORT: u16 = 8080;
/// Port of all instances that nginx finds by DNS.
const INSTANCE_PORT: u16 = 8081;

#[test]
fn haproxy_sends_requests_to_healthy_instances() {
    require!("haproxy");
    let test = ProxyTest::start();
    let config = test.copy_example("haproxy/haproxy.cfg", "haproxy.cfg");
    let _haproxy = test.run(Command::new("haproxy").arg("-db").arg("-f").arg(config));
    test.check_requests();
}

#[test]
fn nginx_sends_requests_to_healthy_instances() {
    require!("nginx");
    let test = ProxyTest::start();
    test.copy_example("nginx/web.conf", "web.conf");
    let _nginx = test.run(&mut test.nginx());
    test.check_requests();
}

/// The README has another configuration for newer versions, which also finds the ports.
#[test]
fn new_nginx_sends_requests_while_the_agent_does_not_respond() {
    let Some(program) = installed("clients/nginx/bin/nginx") else { return };

    let mut test = ProxyTest::start();
    let readme = test.copy_example("nginx/README.md", "README.md");
    let readme = fs::read_to_string(readme).unwrap();
    let config = readme.split("```nginx\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    fs::write(test.folder.join("web.conf"), config).unwrap();
    test.nginx();
    let mut nginx = Command::new(program);
    let globals = format!("user root; pid {}/pid;", test.folder.display());
    let _nginx = test.run(nginx.args(["-e", "stderr", "-g", &globals, "-c"]).arg(test.folder.join("main")));
    test.check_requests();
    test.datacenter.client.agent.take().unwrap().kill();
    assert_eq!(test.responses(), ["web-1", "web-2"].map(String::from).into(), "{}", test.log());
}

#[test]
fn haproxy_gives_a_canary_a_tenth_of_every_500_requests() {
    require!("haproxy");
    let test = ProxyTest::start();
    test.add_canary(2);
    let config = test.copy_example("haproxy/haproxy.cfg", "haproxy.cfg");
    let _haproxy = test.run(Command::new("haproxy").arg("-db").arg("-f").arg(config));
    test.check_canary(2);
}

/// The second service does not fit into the 512 bytes that nginx accepts over UDP, so it has the settings of the manual.
#[test]
fn new_nginx_gives_a_canary_a_tenth_of_every_500_requests() {
    let Some(program) = installed("clients/nginx/bin/nginx") else { return };
    for (stable, settings) in
        [(2, ""), (12, "dns_config {\n udp_answer_limit = 0\n enable_truncate = true\n}")]
    {
        let test = ProxyTest::start_with(&[("dns.hcl", settings)]);
        test.add_canary(stable);
        let site = format!("server {{ listen {}; location / {{ proxy_pass http://web; }} }}", test.proxy());
        fs::write(test.folder.join("web.conf"), test.datacenter.block("nginx", "nginx") + &site).unwrap();
        test.nginx();
        let globals = format!("user root; pid {}/pid;", test.folder.display());
        let _nginx = test.run(
            Command::new(&program).args(["-e", "stderr", "-g", &globals, "-c"]).arg(test.folder.join("main")),
        );
        test.check_canary(stable);
    }
}

/// `lictor watch` runs before nginx, because nginx does not start without the file for the upstream.
#[test]
fn nginx_is_reloaded_if_instances_change() {
    require!("nginx", "jq");
    let test = ProxyTest::start();
    let readme = fs::read_to_string(examples().join("reload/README.md")).unwrap();
    let command = readme.lines().find(|line| line.starts_with("lictor watch ")).expect("a command");
    let file = test.folder.join("web-upstream.conf");
    let command = command.replace("/etc/nginx/conf.d", test.folder.to_str().unwrap()).replacen(
        "lictor",
        lictor_path(),
        1,
    );
    let token = test.datacenter.token("lictor watch", "watch");
    test.datacenter.assert_refused(&token, &["PUT /v1/agent/service/deregister/web-1", "GET /v1/kv/a"]);
    let mut watch = Command::new("sh");
    watch.args(["-c", &command]).current_dir(examples().join("reload"));
    watch
        .env("PATH", test.programs())
        .env("SHELL", "/bin/sh")
        .env("CONSUL_HTTP_ADDR", test.datacenter.http().to_string())
        .envs(token.variable());
    let _watch = test.run(&mut watch);
    let has_file = || fs::read_to_string(&file).ok().filter(|text| text.matches("server ").count() == 2);
    wait_for("both instances in the file", has_file, || test.log());
    // The script then tries to reload nginx, which must not be running yet.
    let has_tried = || test.log().contains("/main\" failed").then_some(());
    wait_for("the failure of the first reload", has_tried, || test.log());

    let site = format!("server {{ listen {}; location / {{ proxy_pass http://web; }} }}", test.proxy());
    fs::write(test.folder.join("site.conf"), site).unwrap();
    let _nginx = test.run(&mut test.nginx());
    wait_for(
        "both instances",
        || (test.responses() == ["web-1", "web-2"].map(String::from).into()).then_some(()),
        || test.log(),
    );
    // This changes what `lictor watch` sends, but not the file.
    let runs = || fs::read_to_string(test.folder.join("runs")).unwrap_or_default().lines().count();
    let before = runs();
    test.set_check("web-1", "pass", "still fine");
    wait_for("another run of the script", || (runs() > before).then_some(()), || test.log());
    let reloads = || test.log().matches("nginx was reloaded").count();
    assert_eq!(reloads(), 0, "{}", test.log());
    test.check_requests();
    // The script reports a reload after nginx has received the signal.
    wait_for("both reloads in the log", || (reloads() >= 2).then_some(()), || test.log());
    assert_eq!(reloads(), 2, "{}", test.log());
}

#[test]
fn script_keeps_the_last_file_if_the_new_one_is_invalid() {
    require!("nginx", "jq");
    let test = ProxyTest::start();
    let file = test.folder.join("upstream.conf");
    let write = |instances: &[(&str, u32)]| {
        let service = |(address, port): &(&str, u32)| {
            format!(
                r#"{{"Node": {{"Address": "10.0.0.9"}}, "Service": {{"Address": "{address}", "Port": {port}}}}}"#
            )
        };
        let json = format!("[{}]", instances.iter().map(service).collect::<Vec<_>>().join(","));
        let mut script = Command::new(examples().join("reload/upstream"));
        let output = run_with_input(script.arg("web").arg(&file).env("PATH", test.programs()), &json);
        // Otherwise `lictor watch` would end, too.
        assert!(output.is_success());
        (fs::read_to_string(&file).unwrap_or_default(), output.stderr)
    };
    let (first, _) = write(&[("", 80), ("fd00::1", 81), ("1.1.1.1; } evil {", 82)]);
    assert_eq!(first, "upstream web {\n  server 10.0.0.9:80;\n  server [fd00::1]:81;\n}\n");
    let (kept, error) = write(&[("10.0.0.1", 99999)]);
    assert!(kept == first && error.contains("invalid port"), "{kept}{error}");
    let (kept, error) = write(&[]);
    assert!(kept == first && error.contains("web has no healthy instance"), "{kept}{error}");
    let left: Vec<_> = fs::read_dir(&test.folder).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(!left.iter().any(|name| name.to_string_lossy().contains(".new")), "{left:?}");
}

/// A datacenter with two instances of the service `web`, and files for a proxy.
struct ProxyTest {
    datacenter: Datacenter,
    folder: Folder,
}

impl ProxyTest {
    fn start() -> ProxyTest {
        ProxyTest::start_with(&[])
    }

    /// Starts with further files in the configuration directory of the client agent.
    fn start_with(files: &[(&str, &str)]) -> ProxyTest {
        let folder = Folder::new();
        write_programs(&folder);
        let test = ProxyTest { datacenter: Datacenter::start_with(files), folder };
        for id in ["web-1", "web-2"] {
            let address = (fresh_address(), INSTANCE_PORT).into();
            serve(address, id);
            let body = format!(
                r#"{{"Name": "web", "ID": "{id}", "Address": "{}", "Port": {INSTANCE_PORT}, "Check": {{"TTL": "1h", "Status": "passing"}}}}"#,
                address.ip()
            );
            test.datacenter.administer("PUT", "/v1/agent/service/register", &body);
        }
        test
    }

    /// Adds instances of version 1 and one of version 2, and applies the entries of the manual.
    fn add_canary(&self, stable: usize) {
        let instances = (0..stable).map(|number| (format!("stable-{number}"), "1"));
        for (id, version) in instances.chain([("canary".into(), "2")]) {
            let address = fresh_address();
            serve((address, INSTANCE_PORT).into(), &id);
            let body = json!({"Name": "web", "ID": id, "Address": address, "Port": INSTANCE_PORT, "Meta": {"version": version}});
            self.datacenter.administer("PUT", "/v1/agent/service/register", &body.to_string());
        }
        self.folder.write("canary.json", &manual_block("mesh/traffic.md", "## Send a tenth", "json"));
        let mut write = self.datacenter.server.command(&["config", "write", "canary.json"]);
        let printed = run(write.current_dir(&self.folder)).success();
        assert!(!printed.contains("Warning"), "{printed}");
    }

    /// Waits until the proxy uses exactly the instances with a version, and then measures the share of the canary.
    fn check_canary(&self, stable: usize) {
        let has_all = || {
            let found = self.responses();
            let has_version = |id: &String| id == "canary" || id.starts_with("stable-");
            (found.len() == stable + 1 && found.iter().all(has_version)).then_some(())
        };
        wait_for("all instances", has_all, || format!("{:?}\n{}", self.responses(), self.log()));
        let is_canary = |_| {
            // A request in several segments would wait for HAProxy's delayed acknowledgment.
            let mut stream = TcpStream::connect(self.proxy()).unwrap();
            stream.set_read_timeout(Some(DEADLINE)).unwrap();
            stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").unwrap();
            let response = read_to_string(stream).unwrap();
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            usize::from(response.ends_with("canary"))
        };
        for window in Vec::from_iter((0..3000).map(is_canary)).windows(500) {
            let count: usize = window.iter().sum();
            assert!((40..=60).contains(&count), "the canary got {count} of 500 requests");
        }
    }

    fn proxy(&self) -> SocketAddr {
        (self.datacenter.client.address, PROXY_PORT).into()
    }

    /// Copies a file of an example, with the address of the agent instead of 127.0.0.1.
    fn copy_example(&self, example: &str, name: &str) -> PathBuf {
        let text = fs::read_to_string(examples().join(example)).unwrap();
        let path = self.folder.join(name);
        fs::write(&path, text.replace("127.0.0.1", &self.datacenter.client.address.to_string())).unwrap();
        path
    }

    /// Returns a `PATH` with the scripts of [`write_programs`].
    fn programs(&self) -> String {
        format!("{}/bin:{}", self.folder.display(), env::var("PATH").unwrap())
    }

    /// Returns the command for nginx with all `*.conf` files of this test.
    fn nginx(&self) -> Command {
        let folder = self.folder.display();
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path {folder}/{name};"))
            .join(" ");
        let config = format!(
            "daemon off;\nevents {{}}\nhttp {{ access_log off; {temporary} include {folder}/*.conf; }}\n"
        );
        fs::write(self.folder.join("main"), config).unwrap();
        Command::new(self.folder.join("bin/nginx"))
    }

    /// Starts a program that writes to the log of this test.
    fn run(&self, command: &mut Command) -> Group {
        let log = fs::File::options().create(true).append(true).open(self.folder.join("log")).unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).process_group(0);
        Group(Process::start(command))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    fn set_check(&self, id: &str, status: &str, note: &str) {
        let path = format!("/v1/agent/check/{status}/service:{id}?note={}", note.replace(' ', "%20"));
        self.datacenter.administer("PUT", &path, "");
    }

    /// Sends 20 requests to the proxy, and returns the different responses.
    fn responses(&self) -> BTreeSet<String> {
        let response = |_| match try_request(self.proxy(), "GET", "/", "") {
            Ok((200, body)) => body,
            other => format!("{other:?}"),
        };
        (0..20).map(response).collect()
    }

    /// Both instances get requests. One whose check fails gets none until the check passes again.
    fn check_requests(&self) {
        let wait_for_responses = |expected: &[&str]| {
            let expected: BTreeSet<String> = expected.iter().map(|id| id.to_string()).collect();
            let are_expected = || (self.responses() == expected).then_some(());
            wait_for(&format!("{expected:?}"), are_expected, || {
                format!("{:?}\n{}", self.responses(), self.log())
            });
        };
        wait_for_responses(&["web-1", "web-2"]);
        self.set_check("web-1", "fail", "");
        wait_for_responses(&["web-2"]);
        self.set_check("web-1", "pass", "");
        wait_for_responses(&["web-1", "web-2"]);
    }
}

/// Writes scripts to `bin`: `nginx` uses the files of this test, and `jq` counts its runs. This happens once, because a
/// script cannot run while it is written.
fn write_programs(root: &Path) {
    let (folder, path) = (root.display(), env::var("PATH").unwrap());
    let scripts = [
        ("nginx", format!("exec nginx -e stderr -g 'pid {folder}/pid;' -c '{folder}/main' \"$@\"")),
        ("jq", format!("echo run >>'{folder}/runs'\nexec jq \"$@\"")),
    ];
    let own = root.join("bin");
    fs::create_dir_all(&own).unwrap();
    for (name, script) in scripts {
        let file = own.join(name);
        fs::write(&file, format!("#!/bin/sh\nPATH='{path}'\n{script}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
    }
}

/// A program, which is killed together with its child processes when this is dropped.
struct Group(Process);

impl Drop for Group {
    fn drop(&mut self) {
        let _already_gone = killpg(Pid::from_raw(self.0.id() as i32), Signal::SIGKILL);
    }
}

/// Answers all HTTP requests with this text, until the tests end.
fn serve(address: SocketAddr, text: &str) {
    let text = text.to_string();
    let listener = TcpListener::bind(address).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            head.take_while(|line| !line.is_empty()).for_each(drop);
            let length = text.len();
            let response =
                format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{text}");
            let _client_may_be_gone = (&stream).write_all(response.as_bytes());
        }
    });
}

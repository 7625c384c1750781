//! Tests of `lictor dns install` for each supported resolver. The resolver is started with the generated files, and
//! must resolve names of an agent.
//!
//! All resolvers validate DNSSEC. The agent has a second domain that is not excluded from validation, so queries for it
//! must get SERVFAIL. This shows that the exclusion of the first domain is necessary.
#![cfg(target_os = "linux")]

use std::{
    collections::BTreeMap,
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::unix::{fs::PermissionsExt, net::UnixStream},
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RecordType,
};

use crate::support::{
    Agent, Folder, MOUNTS, Process, ask, ask_tcp, ask_with_edns, examples, lictor_path, piped, require,
    resolved, unbound::long_timeouts, wait_for,
};

const RESOLVERS: [&str; 5] = ["systemd-resolved", "dnsmasq", "unbound", "bind", "resolv.conf"];
/// Instances of one service: more than a UDP message can contain, and more than the 100 records that BIND accepts.
const MANY: usize = 1000;
const ROOT_KEY: &str = "20326 8 2 E06D44B80B8F1D39A95C0B0D7C65D08458E880409BBC683457104237C7F8EC8D";

/// Files that exist before the installation.
const BEFORE: &[(&str, &str)] = &[
    ("etc/dnsmasq.conf", "conf-dir=/etc/dnsmasq.d/,*.conf\n"),
    ("etc/unbound/unbound.conf", "include-toplevel: \"/etc/unbound/unbound.conf.d/*.conf\"\n"),
    ("etc/bind/named.conf.options", "options {\n};\n"),
    ("etc/bind/named.conf.local", ""),
    ("etc/systemd/resolved.conf", "[Resolve]\n#DNS=\n"),
    ("etc/resolv.conf", "nameserver 192.0.2.53\nsearch example.com\n"),
];

#[test]
fn examples_are_equal_to_the_generated_files() {
    let server = |resolver| if resolver == "resolv.conf" { "127.0.0.1:53" } else { "127.0.0.1:8600" };
    for (resolver, files) in [
        (
            "systemd-resolved",
            &["systemd/resolved.conf.d/lictor.conf", "dnssec-trust-anchors.d/lictor.negative"][..],
        ),
        ("dnsmasq", &["dnsmasq.d/lictor.conf"]),
        ("unbound", &["unbound/unbound.conf.d/lictor.conf"]),
        ("bind", &["bind/named.conf.options", "bind/named.conf.local"]),
        ("resolv.conf", &["resolv.conf"]),
    ] {
        let root = Root::new();
        for file in files {
            fs::create_dir_all(root.at("etc").join(file).parent().unwrap()).unwrap();
        }
        root.install(resolver, &["-apply", "-domain=consul", &format!("-server={}", server(resolver))]);
        for file in files {
            let written = fs::read_to_string(root.at("etc").join(file)).unwrap();
            let example = examples().join("resolvers").join(resolver).join("etc").join(file);
            if std::env::var("LICTOR_EXPECT").is_ok_and(|mode| mode == "write") {
                fs::create_dir_all(example.parent().unwrap()).unwrap();
                fs::write(&example, &written).unwrap();
            }
            assert_eq!(fs::read_to_string(&example).unwrap_or_default(), written, "{}", example.display());
        }
    }
}

/// Links, modes and directories are compared, too.
#[test]
fn undo_restores_all_files() {
    let ways =
        [&["-server=127.0.0.1:53"][..], &["-server=[::1]:53", "-reverse=private", "-reverse=fd00::/8"]];
    for (resolver, way) in RESOLVERS.into_iter().flat_map(|resolver| ways.map(|way| (resolver, way))) {
        let root = Root::new();
        let options = root.at("etc/bind/named.conf.options");
        fs::set_permissions(&options, fs::Permissions::from_mode(0o640)).unwrap();
        let before = root.tree();
        let arguments = [&["-domain=consul"], way].concat();
        let shown = root.install(resolver, &[&arguments[..], &["-dry-run"]].concat());
        assert!(shown.contains("Nothing was changed"), "{shown}");
        assert_eq!(root.tree(), before, "{resolver}: a dry run changes nothing");
        root.install(resolver, &[&arguments[..], &["-apply"]].concat());
        let after = root.tree();
        assert_ne!(after, before);
        assert_eq!(after.get("etc/bind/named.conf.options").map(|file| file.1), Some(0o640));
        let again = root.install(resolver, &[&arguments[..], &["-apply"]].concat());
        assert!(again.contains("already configured"), "{again}");
        assert_eq!(root.tree(), after, "{resolver}: a second installation changes nothing");
        assert!(root.try_install(&["-undo", "-dry-run"]).status.success());
        assert_eq!(root.tree(), after, "{resolver}: a dry run of -undo changes nothing");
        root.undo();
        assert_eq!(root.tree(), before, "{resolver}");
        assert!(root.undo().contains("Found no changes"));
    }
}

/// If a file cannot be written, the files that were already written are restored.
#[test]
fn failed_installation_changes_nothing() {
    let root = Root::new();
    // The second file is first written to this temporary path, which is a directory.
    fs::create_dir_all(root.at("etc/dnssec-trust-anchors.d/.lictor.negative.lictor-new")).unwrap();
    let before = root.tree();
    let output =
        root.try_install(&["-resolver=systemd-resolved", "-apply", "-domain=consul", "-server=127.0.0.1:1"]);
    assert!(!output.status.success());
    let output = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.contains("lictor.negative: ") && output.contains("nothing was changed"), "{output}");
    assert_eq!(root.tree(), before, "{output}");
}

#[test]
fn resolver_in_use_is_detected() {
    let root = Root::new();
    for file in ["etc/dnsmasq.conf", "etc/bind/named.conf.local", "etc/bind/named.conf.options"] {
        fs::remove_file(root.at(file)).unwrap();
    }
    let arguments = ["-domain=consul", "-server=127.0.0.1:53"];
    let found = |root: &Root| String::from_utf8(root.try_install(&arguments).stdout).unwrap();
    assert!(found(&root).starts_with("Found unbound: /etc/unbound/unbound.conf exists."), "{}", found(&root));
    fs::write(root.at("etc/resolv.conf"), "nameserver 127.0.0.53\n").unwrap();
    assert!(found(&root).starts_with("Found systemd-resolved: /etc/resolv.conf names 127.0.0.53."));
}

/// The command gets the domain and the address from the running agent, and then sends a test query to the resolver.
#[test]
fn installation_fails_without_a_response_to_its_test_query() {
    let agent = Agent::start(&["-dev", "-domain=lan"]);
    let root = Root::new();
    let http = format!("-http-addr={}", agent.http());
    let dead = free_address();
    let output = root.try_install(&["-resolver=dnsmasq", "-apply", &http, &format!("-ask={dead}")]);
    assert_eq!(output.status.code(), Some(1));
    let output = String::from_utf8_lossy(&output.stderr).into_owned();
    for text in ["connection refused", &format!("lictor answers at {}", agent.dns()), "-undo"] {
        assert!(output.contains(text), "{text}: {output}");
    }
    let written = fs::read_to_string(root.at("etc/dnsmasq.d/lictor.conf")).unwrap();
    assert!(written.contains(&format!("server=/lan/{}#8600\n", agent.address)), "{written}");
    root.undo();
    let output = root.install("dnsmasq", &["-apply", &http, &format!("-ask={}", agent.dns())]);
    assert!(output.contains("Test query for lan SOA at"), "{output}");
}

#[test]
fn dns_command_without_a_subcommand_prints_help() {
    for (arguments, code) in [
        (&["dns"][..], 1),
        (&["dns", "remove"], 1),
        (&["dns", "-help"], 0),
        (&["dns", "install", "-apply", "-undo"], 1),
    ] {
        let output = Command::new(lictor_path()).args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments:?}");
        let output = if code == 0 { output.stdout } else { output.stderr };
        assert!(String::from_utf8_lossy(&output).contains("dns install"), "{arguments:?}");
    }
}

#[test]
fn unbound_resolves_names_of_the_agent() {
    require!("unbound");
    let test = ResolverTest::of("unbound");
    test.write(
        "unbound.conf",
        &format!(
            "server:\n interface: 127.0.0.1\n port: {}\n username: \"\"\n chroot: \"\"\n directory: \"{folder}\"\n \
             pidfile: \"\"\n use-syslog: no\n do-ip6: no\n trust-anchor: \". DS {ROOT_KEY}\"\n \
             private-address: 10.0.0.0/8\n{timeouts}remote-control:\n control-enable: no\n\
             forward-zone:\n name: \".\"\n forward-addr: {agent}\n\
             include: \"{folder}/etc/unbound/unbound.conf.d/*.conf\"\n",
            test.at.port(),
            timeouts = long_timeouts(),
            folder = test.root.0.display(),
            agent = test.agent.dns().to_string().replace(':', "@"),
        ),
    );
    test.run(Command::new("unbound").args(["-d", "-c"]).arg(test.root.at("unbound.conf")));
}

#[test]
fn bind_resolves_names_of_the_agent() {
    require!("named");
    let test = ResolverTest::of("bind");
    let options = fs::read_to_string(test.root.at("etc/bind/named.conf.options")).unwrap();
    let folder = test.root.0.display();
    let own = format!(
        "options {{\n directory \"{folder}\"; pid-file none; session-keyfile none; managed-keys-directory \"{folder}\";\n \
         listen-on port {} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};\n \
         dnssec-validation auto; forward only; forwarders {{ {} port 8600; }};\n",
        test.at.port(),
        test.agent.address
    );
    let zones = format!("controls {{ }};\ninclude \"{folder}/etc/bind/named.conf.local\";\n");
    test.write("named.conf", &(options.replace("options {\n", &own) + &zones));
    test.run(Command::new("named").args(["-g", "-c"]).arg(test.root.at("named.conf")));
}

#[test]
fn dnsmasq_resolves_names_of_the_agent() {
    require!("dnsmasq");
    let test = ResolverTest::of("dnsmasq");
    test.write(
        "dnsmasq.conf",
        &format!(
            "port={}\nlisten-address=127.0.0.1\nbind-interfaces\nno-resolv\nno-hosts\nuser=\npid-file=\n\
             stop-dns-rebind\ndnssec\ntrust-anchor=.,{}\nserver={}#8600\nconf-dir={}/etc/dnsmasq.d/,*.conf\n",
            test.at.port(),
            ROOT_KEY.replace(' ', ","),
            test.agent.address,
            test.root.0.display()
        ),
    );
    let conf = format!("--conf-file={}", test.root.at("dnsmasq.conf").display());
    test.run(Command::new("dnsmasq").args(["-k", "--log-facility=-", &conf]));
}

#[test]
fn systemd_resolved_resolves_names_of_the_agent() {
    if !resolved::is_available() {
        return;
    }
    let test = ResolverTest::of("systemd-resolved");
    test.write(
        "etc/systemd/resolved.conf.d/test.conf",
        &format!(
            "[Resolve]\nDNSStubListener=no\nDNSStubListenerExtra={}\nDNSSEC=yes\nLLMNR=no\nMulticastDNS=no\n",
            test.at
        ),
    );
    test.run(&mut resolved::command(&test.root.0));
}

/// `getent` uses the C library, with the generated file mounted over `/etc/resolv.conf`.
#[test]
fn c_library_resolves_names_of_the_agent() {
    require!("getent", MOUNTS);
    let agent = Agent::start_with(&["-dev", "-dns-port=53"], &[("web.hcl", &services())]);
    let (root, server) = (Root::new(), SocketAddr::from((agent.address, 53)));
    wait_for_services(&agent, server);
    root.install(
        "resolv.conf",
        &["-apply", "-domain=consul", &format!("-server={server}"), &format!("-ask={server}")],
    );
    // `getent ahostsv4` would send no query on a host that has only a loopback address.
    let script = "mount --bind \"$1\" /etc/resolv.conf && exec getent hosts web.service.consul";
    let mut command = Command::new("unshare");
    let output =
        command.args(["-m", "sh", "-c", script, "sh"]).arg(root.at("etc/resolv.conf")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.starts_with("10.1.2.3"), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

/// In a container, `/etc/resolv.conf` is usually a bind mount. It cannot be replaced by another file.
#[test]
fn resolv_conf_that_is_a_mount_is_written_in_place() {
    require!(MOUNTS);
    let root = Root::new();
    let (path, mounted) = (root.at("etc/resolv.conf"), root.at("run/mounted"));
    fs::remove_file(&path).unwrap();
    fs::write(&path, "").unwrap();
    let original = "nameserver 10.0.0.2\noptions ndots:5\n";
    root.write("run/mounted", original);
    fs::set_permissions(&mounted, fs::Permissions::from_mode(0o640)).unwrap();
    let before = root.tree();
    let install = |arguments: &[&str]| {
        let script = r#"mount --bind "$1" "$2" && shift 2 && exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", script, "sh"]).args([&mounted, &path]);
        command
            .args([lictor_path(), "dns", "install", &format!("-root={}", root.0.display())])
            .args(arguments);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    install(&["-resolver=resolv.conf", "-apply", "-domain=consul", "-server=127.0.0.1:53"]);
    let written = fs::read_to_string(&mounted).unwrap();
    assert!(written.contains("nameserver 127.0.0.1\nnameserver 10.0.0.2\noptions ndots:5\n"), "{written}");
    install(&["-undo"]);
    assert_eq!(fs::read_to_string(&mounted).unwrap(), original);
    assert_eq!(root.tree(), before, "the installation leaves no other file");
}

/// Reverse names of a network can only be forwarded to an agent that is authoritative for them.
#[test]
fn install_names_the_missing_reverse_setting() {
    let agent = Agent::start(&["-dev", "-hcl=lictor { dns { reverse = [\"10.0.0.0/8\"] } }"]);
    let (root, server) = (Root::new(), format!("-server={}", agent.dns()));
    let (before, ask) = (root.tree(), format!("-ask={}", agent.dns()));
    let missing =
        ["-resolver=unbound", "-domain=consul", &server, "-reverse=10.1.0.0/16", "-reverse=private"];
    let line = "lictor { dns { reverse = [\"10.1.0.0/16\", \"private\"] } }";
    let output = root.try_install(&[&missing[..], &["-apply", &ask]].concat());
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        !output.status.success() && error.contains("not authoritative for 16.172.in-addr.arpa"),
        "{error}"
    );
    assert!(error.contains(line), "{error}");
    assert_eq!(root.tree(), before, "nothing was written");
    let shown = root.install("unbound", &missing[1..]);
    assert!(shown.contains(line) && shown.contains("Nothing was changed"), "{shown}");
    let applied =
        root.install("unbound", &["-apply", "-domain=consul", &server, &ask, "-reverse=10.1.0.0/16"]);
    assert!(!applied.contains("authoritative"), "{applied}");
}

/// The C library sends a query to the next server of `resolv.conf` if the first one refuses it.
#[test]
fn c_library_asks_the_next_server_for_unknown_reverse_names() {
    require!("getent", MOUNTS);
    let first = Agent::start(&["-dev", "-dns-port=53"]);
    let second = Agent::start_with(&["-dev", "-dns-port=53"], &[("web.hcl", &services())]);
    wait_for_services(&second, (second.address, 53).into());
    let folder = Folder::new();
    let file = folder.join("resolv.conf");
    fs::write(&file, format!("nameserver {}\nnameserver {}\n", first.address, second.address)).unwrap();
    let script = "mount --bind \"$1\" /etc/resolv.conf && exec getent hosts 10.1.2.3";
    let output = Command::new("unshare").args(["-m", "sh", "-c", script, "sh"]).arg(&file).output().unwrap();
    let found = String::from_utf8_lossy(&output.stdout);
    assert!(found.contains("web.service.dc1.consul"), "{found}{}", String::from_utf8_lossy(&output.stderr));
}

/// A validating resolver needs the keys and signatures of the reverse tree. An agent with recursors forwards these
/// queries, also for names above the addresses that it knows. BIND signs the tree, and Unbound validates it.
#[test]
fn validating_resolver_behind_an_agent_resolves_reverse_names() {
    require!("unbound", "named", "dnssec-keygen");
    let (root, upstream, at) = (Root::new(), free_address(), free_address());
    let folder = root.0.display();
    root.write(
        "zone",
        "$TTL 60\n@ SOA ns.example. host.example. 1 3600 600 86400 60\n@ NS ns.example.\n\
         9.9.9.9 PTR host.example.\n10 NS ns.example.\n",
    );
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).current_dir(&root.0).output().unwrap();
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let key = run("dnssec-keygen", &["-a", "ECDSAP256SHA256", "-f", "KSK", "in-addr.arpa"]);
    run("dnssec-signzone", &["-z", "-S", "-o", "in-addr.arpa", "-f", "signed", "zone"]);
    root.write(
        "named.conf",
        &format!(
            "options {{ directory \"{folder}\"; pid-file none; session-keyfile none; recursion yes;\n \
             listen-on port {} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }}; dnssec-validation no; }};\n\
             controls {{ }};\nzone \"in-addr.arpa\" {{ type primary; file \"signed\"; }};\n",
            upstream.port()
        ),
    );
    let _named = start_server(upstream, Command::new("named").args(["-g", "-c"]).arg(root.at("named.conf")));
    let recursor = format!("-recursor={upstream}");
    let agent = Agent::start_with(&["-dev", &recursor], &[("web.hcl", &services())]);
    wait_for_services(&agent, agent.dns());
    root.write(
        "unbound.conf",
        &format!(
            "server:\n interface: 127.0.0.1\n port: {}\n username: \"\"\n chroot: \"\"\n directory: \"{folder}\"\n \
             pidfile: \"\"\n use-syslog: no\n do-ip6: no\n do-not-query-localhost: no\n \
             trust-anchor-file: \"{folder}/{}.key\"\n local-zone: \"10.in-addr.arpa.\" nodefault\n\
             {timeouts}remote-control:\n control-enable: no\nforward-zone:\n name: \".\"\n forward-addr: {}\n",
            at.port(),
            key.trim(),
            agent.dns().to_string().replace(':', "@"),
            timeouts = long_timeouts(),
        ),
    );
    let unbound = start_server(at, Command::new("unbound").args(["-d", "-c"]).arg(root.at("unbound.conf")));
    for (name, target) in
        [("9.9.9.9.in-addr.arpa.", "host.example."), ("3.2.1.10.in-addr.arpa.", "web.service.dc1.consul.")]
    {
        let reply = ask_with_edns(at, name, RecordType::PTR);
        let found: Vec<String> = reply.answers.iter().map(|record| record.data.to_string()).collect();
        assert!(found.contains(&target.to_string()), "{name}: {reply}\n{}{}", unbound.log(), agent.log());
    }
}

/// The test runs in its own namespaces, with an overlay over Debian's `/etc` and BIND on port 53. The command is run
/// without options: it finds BIND, changes and checks its files, reloads it, and sends a test query. `-undo` restores
/// the files.
#[test]
fn installation_without_options_works_on_a_complete_host() {
    require!("named", "/etc/bind/named.conf.options", "/etc/bind/rndc.key", "unshare --mount --net true");
    let folder = Folder::new();
    let script = r#"
set -e
ip link set lo up
mount -t tmpfs none /run
mkdir -p /run/named /run/upper /run/work /run/cache
chown bind:bind /run/named /run/cache
mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
mount --bind /run/cache /var/cache/bind
echo nameserver 127.0.0.1 >/etc/resolv.conf
cp -r /etc/bind /run/before
"$LICTOR" agent -dev >"$FOLDER/agent" 2>&1 & agent=$!
named -g -u bind -c /etc/bind/named.conf >"$FOLDER/named" 2>&1 & named=$!
trap 'kill $agent $named 2>/dev/null; wait' EXIT
tries=0
until grep -q "agent running" "$FOLDER/agent" && grep -q "running$" "$FOLDER/named"; do
    kill -0 $agent; kill -0 $named; sleep 0.05; tries=$((tries + 1)); [ $tries -lt 600 ]
done
"$LICTOR" dns install -apply
"$LICTOR" dns install -apply
"$LICTOR" dns install -undo
diff -r /run/before /etc/bind
echo restored
"#;
    let mut command = Command::new("unshare");
    command.args(["-mn", "sh", "-c", script]).env("LICTOR", lictor_path()).env("FOLDER", &folder);
    let output = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    let named = fs::read_to_string(folder.join("named")).unwrap_or_default();
    for text in [
        "Found bind: named listens on port 53.",
        "/etc/bind/named.conf.options: changed.",
        "rndc reconfig: done.",
        "Test query for consul SOA at 127.0.0.1:53: succeeded.",
        "bind: already configured,",
        "restored",
    ] {
        assert!(stdout.contains(text), "{text}\n{stdout}{errors}{named}");
    }
}

/// A temporary directory with the configuration files of a host.
struct Root(Folder);

impl Root {
    fn new() -> Root {
        let root = Root(Folder::new());
        BEFORE.iter().for_each(|(path, text)| root.write(path, text));
        root
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.join(path)
    }

    fn write(&self, path: &str, text: &str) {
        self.0.write(path, text);
    }

    fn try_install(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(lictor_path());
        command.args(["dns", "install", &format!("-root={}", self.0.display())]).args(arguments);
        command.output().unwrap()
    }

    fn install(&self, resolver: &str, arguments: &[&str]) -> String {
        let output = self.try_install(&[&[&*format!("-resolver={resolver}")], arguments].concat());
        assert!(output.status.success(), "{resolver}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn undo(&self) -> String {
        let output = self.try_install(&["-undo"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the content and mode of each path.
    fn tree(&self) -> BTreeMap<String, (String, u32)> {
        let (mut found, mut folders) = (BTreeMap::new(), vec![self.0.to_path_buf()]);
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                let kind = fs::symlink_metadata(&path).unwrap();
                let text = if kind.is_symlink() {
                    format!("-> {}", fs::read_link(&path).unwrap().display())
                } else if kind.is_dir() {
                    folders.push(path.clone());
                    "folder".into()
                } else {
                    fs::read_to_string(&path).unwrap()
                };
                let name = path.strip_prefix(&self.0).unwrap().display().to_string();
                found.insert(name, (text, kind.permissions().mode() & 0o777));
            }
        }
        found
    }
}

/// A resolver, and the agent that it uses.
struct ResolverTest {
    resolver: &'static str,
    agent: Agent,
    root: Root,
    /// Address on which the resolver listens.
    at: SocketAddr,
}

impl ResolverTest {
    /// Starts an agent and writes the files for the resolver.
    fn of(resolver: &'static str) -> ResolverTest {
        let reverse = "-hcl=lictor { dns { reverse = [\"10.0.0.0/8\"] } }";
        let agent = Agent::start_with(&["-dev", "-alt-domain=other", reverse], &[("web.hcl", &services())]);
        wait_for_services(&agent, agent.dns());
        let test = ResolverTest { resolver, root: Root::new(), at: free_address(), agent };
        test.install(&[]);
        test
    }

    fn install(&self, more: &[&str]) -> String {
        let http = format!("-http-addr={}", self.agent.http());
        let arguments = [&["-apply", &*http, "-reverse=10.0.0.0/8"], more].concat();
        self.root.install(self.resolver, &arguments)
    }

    fn write(&self, path: &str, text: &str) {
        self.root.write(path, text);
    }

    fn run(&self, command: &mut Command) {
        let daemon = start_server(self.at, command);
        let output = self.install(&[&format!("-ask={}", self.at)]);
        assert!(output.contains("already configured"), "{output}");
        assert!(output.contains("Test query for consul SOA at"), "{output}");
        self.check_responses(&daemon);
    }

    fn check_responses(&self, daemon: &Process) {
        let answers = |message: &Message| -> Vec<String> {
            message.answers.iter().map(|record| record.data.to_string()).collect()
        };
        let ask = |name: &str, kind| ask(self.at, name, kind);
        let log = || daemon.log();
        assert_eq!(answers(&ask("web.service.consul.", RecordType::A)), ["10.1.2.3"], "{}", log());
        let expected = ["1 1 80 0a010203.addr.dc1.consul."];
        assert_eq!(answers(&ask("web.service.consul.", RecordType::SRV)), expected, "{}", log());
        // The address of `front` is a host name. A CNAME would hide the SRV records in the cache of the resolver.
        for _ in 0..20 {
            assert_eq!(answers(&ask("front.service.consul.", RecordType::A)), ["10.1.2.3"], "{}", log());
            let expected = ["1 1 81 web.service.consul."];
            assert_eq!(answers(&ask("front.service.consul.", RecordType::SRV)), expected, "{}", log());
        }
        // A name exists for all types, so that an A query does not make caches deny the SRV records.
        assert_eq!(answers(&ask("_web._tcp.consul.", RecordType::A)), ["10.1.2.3"], "{}", log());
        assert_eq!(answers(&ask("_web._tcp.consul.", RecordType::SRV)), expected, "{}", log());
        let none = ask("nosuch.service.consul.", RecordType::A);
        assert_eq!(none.metadata.response_code, ResponseCode::NXDomain, "{}", log());
        // A response with some of the instances is complete: a resolver that tries to get all of them may fail.
        for kind in [RecordType::A, RecordType::SRV] {
            for some in [
                ask_with_edns(self.at, "many.service.consul.", kind),
                ask_tcp(self.at, "many.service.consul.", kind),
            ] {
                assert_eq!(some.metadata.response_code, ResponseCode::NoError, "{kind}: {}", log());
                assert!(
                    (15..=MANY).contains(&some.answers.len()),
                    "{kind}: {}: {}",
                    some.answers.len(),
                    log()
                );
            }
        }
        let reverse = ask("3.2.1.10.in-addr.arpa.", RecordType::PTR);
        assert_eq!(answers(&reverse), ["web.service.dc1.consul."], "{}", log());
        let unknown = ask("9.2.1.10.in-addr.arpa.", RecordType::PTR);
        assert_eq!(unknown.metadata.response_code, ResponseCode::NXDomain, "{}", log());
        let not_excepted = ask("web.service.other.", RecordType::A);
        assert_eq!(
            not_excepted.metadata.response_code,
            ResponseCode::ServFail,
            "the resolver must validate this name: {}",
            log()
        );
    }
}

/// Starts a DNS server and waits until it listens on its address.
pub fn start_server(at: SocketAddr, command: &mut Command) -> Process {
    let mut server =
        Process::start(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()));
    let is_listening = || {
        assert!(!server.has_ended(), "the DNS server has ended: {}", server.log());
        TcpStream::connect(at).ok()
    };
    wait_for("the DNS server to listen", is_listening, String::new);
    if command.get_program() == "named" {
        // BIND listens before it has loaded its zones.
        server.wait_for_log(" running\n");
    }
    server
}

fn wait_for_services(agent: &Agent, at: SocketAddr) {
    let all = || {
        let many = ask_tcp(at, "many.service.consul.", RecordType::A).answers.len();
        let one = ask(at, "web.service.consul.", RecordType::A).answers.len();
        ((many, one) == (MANY, 1)).then_some(())
    };
    wait_for("the services", all, || agent.log());
}

fn services() -> String {
    let many = (0..MANY).map(|at| {
        format!("service {{\n  id = \"many-{at}\"\n  name = \"many\"\n  port = {}\n  address = \"10.9.{}.{}\"\n}}\n", 1000 + at, at / 250, at % 250)
    });
    "services {\n  name = \"web\"\n  port = 80\n  address = \"10.1.2.3\"\n}\n\
     services {\n  name = \"front\"\n  port = 81\n  address = \"web.service.consul\"\n}\n"
        .to_string()
        + &many.collect::<String>()
}

/// Returns a free port on 127.0.0.1, because all resolvers can listen on this address.
pub fn free_address() -> SocketAddr {
    let found = (0..20).find_map(|_| {
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let addr = tcp.local_addr().unwrap();
        UdpSocket::bind(addr).is_ok().then_some(addr)
    });
    found.expect("a port is free by UDP and TCP")
}

/// HAProxy fills its server slots from the SRV records and follows each response. If a response lacked instances, their
/// servers would go down.
#[test]
fn haproxy_keeps_all_servers_up() {
    const INSTANCES: usize = 110;
    require!("haproxy");
    let instances = (0..INSTANCES).map(|at| {
        format!("service {{\n  id = \"app-{at}\"\n  name = \"app\"\n  port = {}\n  address = \"10.9.0.{at}\"\n}}\n", 1000 + at)
    });
    let agent = Agent::start_with(&["-dev"], &[("app.hcl", &instances.collect::<String>())]);
    let all = || {
        (ask_tcp(agent.dns(), "app.service.consul.", RecordType::A).answers.len() == INSTANCES).then_some(())
    };
    wait_for("the instances", all, || agent.log());
    let root = Root::new();
    let socket = root.at("haproxy.sock");
    root.write(
        "haproxy.cfg",
        &format!(
            "global\n stats socket {} level admin\ndefaults\n timeout connect 1s\n timeout client 1s\n timeout server 1s\n\
             resolvers lictor\n nameserver agent {}\n accepted_payload_size 8192\n timeout resolve 100ms\n hold valid 100ms\n\
             backend app\n server-template app {INSTANCES} _app._tcp.service.consul resolvers lictor init-addr none\n",
            socket.display(),
            agent.dns()
        ),
    );
    let daemon = Process::start(piped("haproxy").arg("-db").arg("-f").arg(root.at("haproxy.cfg")));
    let show = |what: &str| -> Option<String> {
        let mut stream = UnixStream::connect(&socket).ok()?;
        stream.write_all(format!("{what}\n").as_bytes()).ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        Some(text)
    };
    let up = || {
        show("show stat").map_or(0, |text| {
            text.lines().filter(|line| line.contains(",app") && line.contains(",no check,")).count()
        })
    };
    wait_for("all servers to be up", || (up() == INSTANCES).then_some(()), || daemon.log());
    let responses = || -> Option<u64> {
        let text = show("show resolvers")?;
        text.lines().find_map(|line| line.trim().strip_prefix("valid:")?.trim().parse().ok())
    };
    let (before, started) = (responses().expect("HAProxy counts responses"), daemon.log().len());
    wait_for("50 more responses", || responses().filter(|now| *now >= before + 50), || daemon.log());
    assert_eq!(up(), INSTANCES, "{}", daemon.log());
    assert!(!daemon.log()[started..].contains("DOWN"), "{}", daemon.log());
}

//! Tests of sidecars and the built-in proxy, with real agents and real traffic.

mod peers;
mod sidecars;
pub mod traffic;

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::{
        fs::PermissionsExt,
        net::{UnixListener, UnixStream},
    },
    thread,
};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use self::traffic::{Traffic, exchange, open, start_proxy, start_service, wait_for_service};
use crate::support::{
    Agent, DEADLINE, ExampleCluster, Folder, Process, SetOnDrop, cli,
    host::{Host, addresses, leader, three_servers},
    run, run_cli,
    security::{self, ROOT},
    try_request, wait_for,
};

/// A host with a client agent, a service and its sidecar. Each has a token with only its own identity.
struct Member {
    host: Host,
    files: Folder,
    service: &'static str,
    token: String,
    proxy: Option<Process>,
}

impl Member {
    /// `upstreams` has the blocks of the upstreams, in which `OWN` is the address of the host.
    fn new(node: &'static str, service: &'static str, upstreams: &str, server: &Host) -> Member {
        let create = |identity: Value| {
            let token: Value =
                serde_json::from_str(&server.put_ok("/v1/acl/token", &identity.to_string())).unwrap();
            token["SecretID"].as_str().unwrap().to_string()
        };
        let agent = create(json!({ "NodeIdentities": [{ "NodeName": node, "Datacenter": "dc1" }] }));
        let token = create(json!({ "ServiceIdentities": [{ "ServiceName": service }] }));
        let (host, files) = (Host::unsecured(node), Folder::new());
        let security = security::configure(&files, "dc1", false, "dc1", &format!("agent = {agent:?}"));
        let port = start_service(host.address, service);
        let definition = format!(
            r#"service {{
              name = "{service}", address = "OWN", port = {port}, token = "{token}"
              connect {{ sidecar_service {{ proxy {{ local_service_address = "OWN", {upstreams} }} }} }}
            }}"#
        );
        files.write("agent.hcl", &(security + &definition.replace("OWN", &host.address.to_string())));
        Member { host, files, service, token, proxy: None }
    }

    /// Starts the agent and the proxy at the same time, as a host does after a reboot.
    fn boot(&mut self, servers: &[Ipv4Addr]) {
        self.proxy = None;
        self.host.kill();
        self.host.start(servers, &[&format!("-config-dir={}", self.files.display())]);
        self.proxy =
            Some(start_proxy(&self.host, &format!("-sidecar-for={} -token={}", self.service, self.token)));
    }

    fn proxy(&self) -> &Process {
        self.proxy.as_ref().unwrap()
    }

    fn logs(&self) -> String {
        format!("== agent of {}\n{}== its proxy\n{}", self.service, self.host.log(), self.proxy().log())
    }
}

/// Returns the registration of a service that this function starts, with a sidecar.
fn with_sidecar(address: Ipv4Addr, name: &str, id: &'static str) -> Value {
    let sidecar = json!({ "Proxy": { "LocalServiceAddress": address } });
    let port = start_service(address, id);
    json!({ "Name": name, "ID": id, "Address": address, "Port": port, "Connect": { "SidecarService": sidecar } })
}

fn set_intention(agent: &Agent, action: &str) {
    let (path, body) =
        ("/v1/connect/intentions/exact?source=web&destination=db", json!({ "Action": action }));
    let write = || {
        try_request(agent.http(), "PUT", path, &body.to_string()).ok().filter(|(status, _)| *status == 200)
    };
    wait_for("the write of an intention", write, || agent.log());
}

/// Waits until a proxy has a certificate of the new root. A plain read renews it at once.
fn renew(agent: &Agent, proxy: &Process, service: &str, token: &str) {
    let path = format!("/v1/agent/connect/ca/leaf/{service}?token={token}");
    let renewed = || {
        let leaf: Value = serde_json::from_str(&agent.request("GET", &path, "").1).ok()?;
        let has_it = proxy.log().contains(leaf["SerialNumber"].as_str()?);
        (has_it && proxy.log().matches("Received a certificate").count() > 1).then_some(())
    };
    wait_for(&format!("a new certificate of {service}"), renewed, || agent.log() + &proxy.log());
}

/// Denies connections from `web` to `db`, checks that an open one is reset, and allows them again. The denial must
/// also reach the upstreams in `remote`.
fn check_denial(server: &Agent, upstream: SocketAddr, remote: &[SocketAddr], state: impl Fn() -> String) {
    let (mut connection, _) = open(upstream).unwrap();
    set_intention(server, "deny");
    let ended = connection.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(ended, Err(ErrorKind::ConnectionReset), "{}", state());
    assert!(open(upstream).is_err(), "{}", state());
    let is_copied = || remote.iter().all(|upstream| open(*upstream).is_err()).then_some(());
    wait_for("the denial in other datacenters", is_copied, &state);
    set_intention(server, "allow");
    wait_for_service(upstream, "db", state);
}

#[test]
fn secured_mesh_obeys_intentions_and_survives_rotation_and_outages() {
    let mut servers = three_servers();
    let join = addresses(&servers);
    let mut south = Host::new("yew");
    south.primary = Some("dc1");
    let wan = format!("-retry-join-wan={}", join[0]);
    south.start(&[], &["-server", "-bootstrap-expect=1", "-datacenter=dc2", "-retry-interval-wan=1s", &wan]);
    let upstreams = r#"
        upstreams { destination_name = "db", local_bind_address = "OWN", local_bind_port = 9191 }
        upstreams { destination_name = "db", datacenter = "dc2", local_bind_address = "OWN", local_bind_port = 9192 }"#;
    let mut web = Member::new("fir", "web", upstreams, &servers[0]);
    let mut db = Member::new("ivy", "db", "", &servers[0]);
    web.boot(&join);
    db.boot(&join);
    let [near, far] = [9191, 9192].map(|port| SocketAddr::from((web.host.address, port)));
    let remote = with_sidecar(south.address, "db", "db-south").to_string();
    let register = || try_request(south.http(), "PUT", "/v1/agent/service/register", &remote).ok();
    wait_for("a registration in dc2", || register().filter(|(status, _)| *status == 200), || south.log());
    let south_proxy = start_proxy(&south, "-sidecar-for=db-south");
    let state = || format!("{}{}== dc2\n{}{}", web.logs(), db.logs(), south.log(), south_proxy.log());

    let is_refused = || {
        assert!(open(near).is_err(), "the default policy denies");
        db.proxy().log().contains(r#"Refused a connection from "web": Default behavior"#).then_some(())
    };
    wait_for("a refused connection", is_refused, state);
    set_intention(&servers[0], "allow");
    wait_for_service(near, "db", state);
    wait_for_service(far, "db-south", state);
    check_denial(&servers[0], near, &[far], state);
    wait_for_service(far, "db-south", state);

    let (traffic, leader) = (Traffic::default(), leader(&servers, &servers[0]));
    let other = (leader + 1) % 3;
    thread::scope(|scope| {
        let _stop = SetOnDrop(&traffic.is_stopped);
        scope.spawn(|| traffic.run(&[near, far]));
        let (mut old_connection, _) = open(near).unwrap();
        let rotation = r#"{"Provider":"consul","Config":{"PrivateKeyType":"ec","PrivateKeyBits":384}}"#;
        servers[0].put_ok("/v1/connect/ca/configuration", rotation);
        renew(&db.host, db.proxy(), "db", &db.token);
        traffic.assert_no_failure("after the renewal of db", state);
        renew(&south, &south_proxy, "db", ROOT);
        traffic.assert_no_failure("after the renewal in dc2", state);
        renew(&web.host, web.proxy(), "web", &web.token);
        traffic.assert_no_failure("after the renewal of web", state);

        servers[leader].kill();
        servers[other].wait_for_write("after-the-crash");
        traffic.assert_no_failure("after the crash of the leader", state);
        old_connection.get_mut().write_all(b"x").unwrap();
        old_connection.read_exact(&mut [0]).unwrap();
    });
    check_denial(&servers[other], near, &[], state);

    // A proxy whose token is deleted would not learn of new intentions.
    let token = servers[other].put_ok("/v1/acl/token", r#"{"ServiceIdentities":[{"ServiceName":"db"}]}"#);
    let token: Value = serde_json::from_str(&token).unwrap();
    let [secret, accessor] = ["SecretID", "AccessorID"].map(|key| token[key].as_str().unwrap());
    let (own, port) = (db.host.address, start_service(db.host.address, "db-2"));
    let flags = format!("-service=db -listen={own}:8443 -service-addr={own}:{port} -token={secret}");
    let second = start_proxy(&db.host, &flags);
    let proxy = json!({ "DestinationServiceName": "db" });
    let service = json!({ "Kind": "connect-proxy", "Service": "second", "Port": 8443, "Proxy": proxy });
    let node = json!({ "Node": "second", "Address": own, "Service": service });
    servers[other].put_ok("/v1/catalog/register", &node.to_string());
    let to_second = || open(near).ok().filter(|(_, name)| name == "db-2");
    let (mut connection, _) = wait_for("a connection to the second proxy", to_second, || second.log());
    assert_eq!(servers[other].request("DELETE", &format!("/v1/acl/token/{accessor}"), "").0, 200);
    let ended = connection.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(ended, Err(ErrorKind::ConnectionReset), "{}", second.log());
    drop(second);

    // An agent writes what it knows to its disk shortly after a change.
    let is_saved = |member: &Member| {
        let files = std::fs::read_dir(member.host.data.join("mesh")).ok()?.flatten();
        let age = |file: std::fs::DirEntry| file.metadata().ok()?.modified().ok()?.elapsed().ok();
        files.map(age).min()?.filter(|age| age.as_secs() >= 2)
    };
    // On a slow disk, files of this age may still contain the last denial.
    let has_denial = |file: std::fs::DirEntry| {
        let content = std::fs::read(file.path()).unwrap_or_default();
        file.file_name().to_string_lossy().starts_with("intentions")
            && String::from_utf8_lossy(&content).contains("deny")
    };
    let is_allowed =
        || (!std::fs::read_dir(db.host.data.join("mesh")).ok()?.flatten().any(has_denial)).then_some(());
    wait_for("the state of db on its disk", || is_saved(&db).and(is_allowed()), state);
    servers.iter_mut().for_each(Host::kill);
    web.boot(&join);
    db.boot(&join);
    wait_for_service(near, "db", || web.logs() + &db.logs());
}

#[test]
fn proxy_follows_its_registration_and_the_rules_for_traffic() {
    let agent = Agent::start(&["-dev"]);
    let (address, register) =
        (agent.address, |service: Value| agent.put_ok("/v1/agent/service/register", &service.to_string()));
    let write_entry = |entry: Value| agent.put_ok("/v1/config", &entry.to_string());
    let web = |upstreams: &[(&str, u16)]| {
        let upstream = |(name, port): &(&str, u16)| json!({ "DestinationName": name, "LocalBindAddress": address, "LocalBindPort": port });
        let proxy = json!({ "Upstreams": upstreams.iter().map(upstream).collect::<Vec<_>>() });
        json!({ "Name": "web", "Address": address, "Connect": { "SidecarService": { "Proxy": proxy } } })
    };
    register(web(&[("db", 9191)]));
    register(with_sidecar(address, "db", "db-1"));
    let web_proxy = start_proxy(&agent, "-sidecar-for=web");
    let mut db_proxy = start_proxy(&agent, "-proxy-id=db-1-sidecar-proxy");
    let port = start_service(address, "spare");
    let flags = format!("-service=spare -listen={address}:8443 -service-addr={address}:{port} -register");
    let mut spare_proxy = start_proxy(&agent, &flags);
    let [db, spare, by_flags] = [9191, 9192, 9193].map(|port| SocketAddr::from((address, port)));
    let state = || agent.log() + &web_proxy.log();
    wait_for_service(db, "db-1", state);
    let data: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(4 << 20).collect();
    assert_eq!(exchange(db, &data).unwrap(), "db-1");

    let (mut connection, _) = open(db).unwrap();
    register(web(&[("db", 9191), ("spare", 9192)]));
    wait_for_service(spare, "spare", state);
    connection.get_mut().write_all(b"x").unwrap();
    connection.read_exact(&mut [0]).expect("a changed registration closes no connection");

    write_entry(json!({ "Kind": "service-defaults", "Name": "db", "MaxInboundConnections": 1 }));
    let is_limited = || {
        let _both = (open(db), open(db));
        db_proxy.log().contains("the limit of 1 open connections is reached").then_some(())
    };
    wait_for("the central limit", is_limited, || db_proxy.log());
    write_entry(json!({ "Kind": "service-defaults", "Name": "db" }));
    drop(connection);

    // One endpoint refuses connections, and the other one is the proxy of another service.
    for (id, port) in [("closed", 1), ("wrong", 8443)] {
        let proxy = json!({ "DestinationServiceName": "cache" });
        register(
            json!({ "Kind": "connect-proxy", "Name": id, "Address": address, "Port": port, "Proxy": proxy }),
        );
    }
    let flags_proxy =
        start_proxy(&agent, &format!("-service=web -log-level=debug -upstream=cache:{by_flags}"));
    let is_rejected = || {
        assert!(open(by_flags).is_err());
        flags_proxy.log().contains("its certificate is for").then_some(())
    };
    wait_for("a rejected identity", is_rejected, || flags_proxy.log());
    write_entry(
        json!({ "Kind": "service-resolver", "Name": "cache", "Failover": { "*": { "Service": "db" } } }),
    );
    wait_for_service(by_flags, "db-1", || flags_proxy.log());

    write_entry(json!({ "Kind": "proxy-defaults", "Name": "global", "Config": { "protocol": "http" } }));
    let splits = json!([{ "Weight": 50 }, { "Weight": 50, "Service": "spare" }]);
    write_entry(json!({ "Kind": "service-splitter", "Name": "db", "Splits": splits }));
    let mut reached = BTreeSet::new();
    let has_both = || {
        reached.extend(exchange(db, b"ping"));
        (reached.len() == 2).then_some(())
    };
    wait_for("both splits", has_both, state);

    for proxy in [&mut db_proxy, &mut spare_proxy] {
        proxy.signal("TERM");
        proxy.finish(DEADLINE).success();
    }
    assert_eq!(agent.request("GET", "/v1/agent/service/spare-proxy", "").0, 404);
}

#[test]
fn proxy_uses_unix_sockets_and_prepared_queries() {
    let agent = Agent::start(&["-dev"]);
    let (service_path, upstream_path) = (agent.folder.join("db.sock"), agent.folder.join("upstream.sock"));
    let service = UnixListener::bind(&service_path).unwrap();
    thread::spawn(move || service.incoming().flatten().for_each(|mut stream| drop(stream.write_all(b"db"))));
    agent.request("POST", "/v1/query", r#"{"Name":"any-db","Service":{"Service":"db","Connect":true}}"#);
    let upstream = json!({
        "DestinationType": "prepared_query", "DestinationName": "any-db",
        "LocalBindSocketPath": upstream_path, "LocalBindSocketMode": "0640",
    });
    let sidecar = json!({ "Address": agent.address, "Proxy": { "Upstreams": [upstream] } });
    let db = json!({ "Name": "db", "SocketPath": service_path, "Connect": { "SidecarService": sidecar } });
    agent.put_ok("/v1/agent/service/register", &db.to_string());
    let proxy = start_proxy(&agent, "-sidecar-for=db");
    let greeting =
        || io::read_to_string(UnixStream::connect(&upstream_path).ok()?).ok().filter(|text| text == "db");
    wait_for("a connection through both sockets", greeting, || proxy.log());
    assert_eq!(std::fs::metadata(&upstream_path).unwrap().permissions().mode() & 0o777, 0o640);

    let mut without_tls = TcpStream::connect((agent.address, 21000)).unwrap();
    without_tls.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    proxy.wait_for_log("Refused a connection");
}

#[test]
fn sidecar_from_a_file_keeps_its_port_and_leaves_with_a_reload() {
    let (mut host, files) = (Host::unsecured("oak"), Folder::new());
    let (own, sidecar) = (host.address, "connect { sidecar_service {} }");
    let service =
        |name: &str| format!(r#"service {{ name = "{name}", address = "{own}", port = 1, {sidecar} }}"#);
    let output = files.join("watched");
    let watch = |parameters: &str| {
        format!(r#"{{ {parameters}, args = ["sh", "-c", "cat >> {}"] }}"#, output.display())
    };
    let types = [r#"type = "connect_roots""#, r#"type = "connect_leaf", service = "web""#];
    let watches = types.into_iter().chain([r#"type = "agent_service", service_id = "web""#]).map(watch);
    files.write("web.hcl", &service("web"));
    let config = format!("-config-dir={}", files.display());
    let arguments = ["-server", "-bootstrap-expect=1", "-hcl=ports { sidecar_min_port = 21100 }", &config];
    host.start(&[], &arguments);
    host.wait_for_log("agent running!");
    host.kill();

    files.write("api.hcl", &service("api"));
    files.write("watches.hcl", &format!("watches = [{}]", watches.collect::<Vec<_>>().join(", ")));
    host.start(&[], &arguments);
    host.wait_for_log("agent running!");
    let port = |id: &str| host.get(&format!("/v1/agent/service/{id}-sidecar-proxy"))["Port"].clone();
    assert_eq!((port("web"), port("api")), (21100.into(), 21101.into()));
    let watched = || std::fs::read_to_string(&output).unwrap_or_default();
    let wait_for_output = |text: &str| wait_for(text, || watched().contains(text).then_some(()), watched);
    ["ActiveRootID", "PrivateKeyPEM", r#""Port":1,"#].into_iter().for_each(wait_for_output);

    files.write("web.hcl", r#"service { name = "web", port = 2 }"#);
    host.run(&["reload"]);
    assert_eq!(host.request("GET", "/v1/agent/service/web-sidecar-proxy", "").0, 404);
    wait_for_output(r#""Port":2,"#);
    host.wait_for_answers("web.virtual.consul.", RecordType::A, &[]);
}

/// Runs all commands of the README of the example, in order.
#[test]
fn commands_of_the_mesh_example_work() {
    let cluster = ExampleCluster::new("mesh");
    let server: SocketAddr = format!("{}.1:8500", cluster.net).parse().unwrap();
    let (readme, mut is_denied, mut steps) = (cluster.readme(), false, 0);
    for line in readme.split("```").skip(1).step_by(2).flat_map(str::lines).filter(|line| !line.is_empty()) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["./cluster", action] => {
                let (output, succeeded) = cluster.run(&[action]);
                assert!(succeeded, "{line}: {output}\n{}", cluster.logs());
            }
            ["curl", "127.0.0.1:9191"] => {
                let get = || try_request((server.ip(), 9191).into(), "GET", "/", "");
                let is_expected = || match get() {
                    Ok((_, body)) => (!is_denied && body.contains("client agent elm")).then_some(()),
                    Err(_) => is_denied.then_some(()),
                };
                wait_for(line, is_expected, || format!("{:?}\n{}", get(), cluster.logs()));
            }
            ["lictor", "intention", "check", ..] => {
                let output = run(&mut cli(server, &line.split(' ').skip(1).collect::<Vec<_>>()));
                assert!(output.text().starts_with("Denied"), "{line}: {}", output.text());
            }
            ["lictor", "explain", ..] => {
                let text = run(&mut cli(server, &line.split(' ').skip(1).collect::<Vec<_>>())).text();
                assert!(text.contains("the intention web => db denies the connection"), "{line}: {text}");
            }
            ["lictor", ref words @ ..] => {
                run(&mut cli(server, words)).success();
                is_denied = words.contains(&"-deny") || is_denied && !words.contains(&"delete");
            }
            _ => panic!("this test does not know the command {line:?}"),
        }
        steps += 1;
    }
    assert!(steps >= 8 && !cluster.data.exists(), "{steps} commands were found");
}

#[test]
fn proxy_ends_if_its_address_is_in_use() {
    let agent = Agent::start(&["-dev"]);
    let upstream = format!("-upstream=db:{}", agent.http());
    let (_, errors, code) = run_cli(&agent, &["connect", "proxy", "-service=web", &upstream]);
    assert_eq!((errors, code), (format!("Cannot listen at {}: address already in use\n", agent.http()), 1));
}

//! Tests of the gRPC ports: the services for proxies without an agent, their rights and limits, and the check that
//! follows a proxy's stream.

use std::{
    io::Write,
    net::{TcpListener, TcpStream, UdpSocket},
    sync::mpsc,
    thread,
};

use hickory_proto::{op, rr::RecordType};
use rcgen::{CertificateParams, KeyPair, SanType};
use serde_json::{Value, json};

use crate::support::{
    Agent, DEADLINE, Folder,
    audit::AuditFiles,
    authority::Authority,
    certificate::describe_pem,
    fresh_address,
    grpc::{
        ADS, BOOTSTRAP, Call, Client, DNS, FEATURES, LOGIN, LOGOUT, Message, RESOLVER, ROOTS, SERVERS, SIGN,
    },
    host::{self, Host, NAMES, ONE_OF_THREE},
    jwt::Issuer,
    query_packet,
    security::ROOT,
    wait_for,
};

const NODE_ID: &str = "aaaaaaaa-0000-4000-8000-000000000000";
const UNKNOWN: &str = "99999999-0000-4000-8000-000000000000";
const NO_TOKEN: &str = "Unauthenticated: An ACL token must be provided (via the `x-consul-token` metadata field) to call this endpoint";
const NOT_FOUND: &str = "Unauthenticated: ACL not found";

fn connect(agent: &Agent) -> Client {
    Client::connect((agent.address, 8502))
}

/// Sends a PUT request with all rights.
fn put(agent: &Agent, path: &str, body: &Value) -> Value {
    serde_json::from_str(&agent.put_ok(&format!("{path}?token={ROOT}"), &body.to_string()))
        .unwrap_or_default()
}

/// Registers the node `pod`, with the instance `db1` and its proxy.
fn register_pod(agent: &Agent) {
    let proxy = json!({"DestinationServiceName": "db", "DestinationServiceID": "db1", "LocalServicePort": 5432,
        "Config": {"local_connect_timeout_ms": 700}});
    for service in [
        json!({"ID": "db1", "Service": "db", "Port": 5432}),
        json!({"ID": "db1-proxy", "Service": "db-sidecar-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy}),
    ] {
        let node = json!({"Node": "pod", "ID": NODE_ID, "Address": "127.0.0.77", "Service": service});
        put(agent, "/v1/catalog/register", &node);
    }
}

/// Creates the auth method `pods`. Returns a request to log in as the service `db`.
fn login_of_db(agent: &Agent) -> Message {
    let issuer = Issuer::new();
    let config = json!({"JWTValidationPubKeys": [issuer.public_key_pem()], "JWTSupportedAlgs": ["ES256"],
        "BoundAudiences": ["aud"]});
    put(agent, "/v1/acl/auth-method", &json!({"Name": "pods", "Type": "jwt", "Config": config}));
    put(
        agent,
        "/v1/acl/binding-rule",
        &json!({"AuthMethod": "pods", "BindType": "service", "BindName": "db"}),
    );
    Message::new()
        .with(1, "pods")
        .with(2, issuer.sign(&json!({})))
        .with(3, Message::new().with(1, "pod").with(2, "p7"))
}

fn bootstrap_of(node: &str, id: &str) -> Message {
    Message::new().with(2, node).with(3, id)
}

/// Returns the first request of the proxy of `db1`.
fn clusters_of_proxy() -> Message {
    clusters_of_proxy_on("pod")
}

fn clusters_of_proxy_on(node: &str) -> Message {
    let metadata =
        Message::new().with(1, Message::new().with(1, "node_name").with(2, Message::new().with(3, node)));
    let node = Message::new().with(1, "db1-proxy").with(3, metadata);
    Message::new().with(1, node).with(2, "type.googleapis.com/envoy.config.cluster.v3.Cluster")
}

fn signing_request(uris: &[&str], names: &[&str]) -> Message {
    let mut params =
        CertificateParams::new(Vec::from_iter(names.iter().map(|name| name.to_string()))).unwrap();
    params.subject_alt_names.extend(uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())));
    Message::new().with(1, params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap())
}

fn dns_query(name: &str, protocol: u64) -> Message {
    let kind = if name.ends_with(".arpa") { RecordType::PTR } else { RecordType::A };
    Message::new().with(1, query_packet(7, name, kind.into())).with_number(2, protocol)
}

/// Returns the response code for a name, and the number of records.
fn resolve(client: &Client, token: &str, name: &str) -> (op::ResponseCode, usize) {
    let response = client.call(DNS, token, &dns_query(name, 2)).unwrap().get(1);
    let message = op::Message::from_vec(&response.0).unwrap();
    (message.response_code, message.answers.len())
}

/// Registers a node with a proxy, and with a passing check of the type `xds` that has a timeout of one second.
fn register_watched(host: &Host, node: &str) {
    let service = json!({"ID": "db1-proxy", "Service": "proxy", "Kind": "connect-proxy", "Port": 21000,
        "Proxy": {"DestinationServiceName": "other"}});
    let check =
        json!({"CheckID": "envoy", "Type": "xds", "Status": "passing", "Definition": {"Timeout": "1s"}});
    let body = json!({"Node": node, "Address": "10.0.0.1", "Service": service, "Check": check}).to_string();
    let is_done = || (host.request("PUT", "/v1/catalog/register", &body).0 == 200).then_some(());
    wait_for("a registration", is_done, || host.log());
}

fn check_of(host: &Host, node: &str) -> Value {
    host.get(&format!("/v1/health/node/{node}"))[0].clone()
}

/// Opens a stream for the proxy of a new node, and waits until the leader has seen it.
fn connect_watched(client: &Client, host: &Host, node: &str) -> Call {
    register_watched(host, node);
    let is_critical = || (check_of(host, node)["Status"] == "critical").then_some(());
    wait_for("the check without a proxy to fail", is_critical, || host.log());
    let stream = client.open(ADS, ROOT, &clusters_of_proxy_on(node));
    let passes = || (check_of(host, node)["Status"] == "passing").then_some(());
    wait_for("the check to pass", passes, || host.log());
    stream
}

/// Waits until the leader has created the authority, and returns its trust domain.
fn trust_domain(agent: &Agent) -> String {
    let read = || Some(agent.request("GET", "/v1/connect/ca/roots", "")).filter(|(status, _)| *status == 200);
    let roots: Value = serde_json::from_str(&wait_for("the authority", read, || agent.log()).1).unwrap();
    roots["TrustDomain"].as_str().unwrap().into()
}

/// Waits until a stream lists exactly these servers.
fn wait_for_servers(stream: &mut Call, hosts: &[&Host]) {
    let mut expected = Vec::from_iter(hosts.iter().map(|host| host.address.to_string()));
    expected.sort();
    loop {
        let mut found = Vec::from_iter(stream.receive().unwrap().all(1).iter().map(|server| server.text(2)));
        found.sort();
        if found == expected {
            return;
        }
    }
}

#[test]
fn dataplane_learns_features_servers_and_its_parameters() {
    let agent = Agent::start(&["-dev", "-advertise-wan=127.0.0.99"]);
    let (client, empty) = (connect(&agent), Message::new());
    register_pod(&agent);
    let defaults = json!({"local_connect_timeout_ms": 1, "more": {"list": ["a", true]}});
    put(&agent, "/v1/config", &json!({"Kind": "proxy-defaults", "Name": "global", "Config": defaults}));

    let mut call = client.open(FEATURES, "", &empty);
    let features =
        Vec::from_iter(call.receive().unwrap().all(1).iter().map(|it| (it.number(1), it.number(2))));
    assert_eq!(features, [(1, 1), (2, 1), (3, 1), (4, 0)]);
    assert_eq!(call.receive().unwrap_err(), "Ok: ");

    let own = agent.get("/v1/agent/self");
    let server = client.call(SERVERS, "", &empty).unwrap().get(1);
    let id = own["Config"]["NodeID"].as_str().unwrap();
    assert_eq!([1, 2, 3].map(|field| server.text(field)), [id, &agent.address.to_string(), "1.16.4"]);
    let mut wan = client.open(SERVERS, "", &Message::new().with_number(1, 1));
    while wan.receive().unwrap().get(1).text(2) != "127.0.0.99" {}
    assert_eq!(
        (&own["xDS"]["Port"], &own["xDS"]["Ports"]),
        (&json!(8502), &json!({"Plaintext": 8502, "TLS": -1}))
    );
    assert_eq!(
        (&own["DebugConfig"]["GRPCPort"], &own["Member"]["Tags"]["grpc_port"]),
        (&json!(8502), &json!("8502"))
    );

    let found = client.call(BOOTSTRAP, "", &bootstrap_of("Pod", "db1-proxy")).unwrap();
    let texts = [2, 3, 4, 5, 7, 8].map(|field| found.text(field));
    assert_eq!(
        (found.number(1), texts),
        (2, ["db", "default", "default", "dc1", NODE_ID, "pod"].map(String::from))
    );
    let [timeout, more] = &found.get(6).all(1)[..] else { panic!("{found:?}") };
    assert_eq!(
        (&*timeout.text(1), f64::from_bits(timeout.get(2).number(2))),
        ("local_connect_timeout_ms", 700.0)
    );
    let list = more.get(2).get(5).get(1).get(2).get(6).all(1);
    assert_eq!((&*more.text(1), &*list[0].text(3), list[1].number(4)), ("more", "a", 1));
    assert_eq!(client.call(BOOTSTRAP, "", &Message::new().with(1, NODE_ID).with(3, "db1-proxy")), Ok(found));
    assert_eq!(client.call(BOOTSTRAP, "", &bootstrap_of("pod", "db1")).unwrap().number(1), 1);

    let envoy = Message::new().with(2, Message::new().with(6, "envoy"));
    for (path, request, expected) in [
        (BOOTSTRAP, bootstrap_of("pod", "nope"), "NotFound: Service not found"),
        (BOOTSTRAP, bootstrap_of("nope&node=pod", "db1-proxy"), "NotFound: node not found"),
        (
            BOOTSTRAP,
            bootstrap_of("", "db1-proxy"),
            "InvalidArgument: Node ID or name required to lookup the service",
        ),
        (
            BOOTSTRAP,
            bootstrap_of("pod", "db1-proxy").with(5, "ns1"),
            "InvalidArgument: namespace: found \"ns1\"",
        ),
        (
            BOOTSTRAP,
            bootstrap_of(&"n".repeat(70_000), "db1-proxy"),
            "InvalidArgument: node_name: found 70000 bytes",
        ),
        (BOOTSTRAP, Message(vec![0x12, 9]), "InvalidArgument: failed to decode"),
        (BOOTSTRAP, Message(vec![0; 600_000]), "ResourceExhausted: "),
        (LOGIN, Message::new().with(1, "x").with(2, "y"), "FailedPrecondition: ACL support disabled"),
        (LOGOUT, Message::new().with(1, "x"), "FailedPrecondition: ACL support disabled"),
        (DNS, dns_query("db.service.consul", 0), "InvalidArgument: protocol: found 0"),
        (DNS, Message::new().with(1, "x").with_number(2, 2), "Internal: msg: this is not a DNS query"),
        (RESOLVER, envoy, "Unimplemented: state-of-the-world xDS is not implemented"),
        ("/a/b", empty.clone(), "Unimplemented: unknown method /a/b"),
    ] {
        let status = client.call(path, "", &request).unwrap_err();
        assert!(status.starts_with(expected), "{path}: {status}; expected {expected}");
    }

    let address = client.call(DNS, "", &dns_query("db.virtual.consul", 2)).unwrap().get(1);
    assert!(address.0.ends_with(&[240, 0, 0, 1]), "{address:?}");
    let node = |at| json!({"Node": {"Verb": "set", "Node": {"Node": format!("n{at}"), "Address": format!("10.0.0.{at}")}}});
    let service =
        |at| json!({"Service": {"Verb": "set", "Node": format!("n{at}"), "Service": {"Service": "big"}}});
    put(&agent, "/v1/txn", &(1..=50).flat_map(|at| [node(at), service(at)]).collect());
    let [tcp, udp] = [1, 2]
        .map(|protocol| client.call(DNS, "", &dns_query("big.service.consul", protocol)).unwrap().get(1).0);
    assert_eq!(op::Message::from_vec(&tcp).unwrap().answers.len(), 50);
    assert!(udp.len() <= 512 && !op::Message::from_vec(&udp).unwrap().answers.is_empty());
}

#[test]
fn authority_signs_requests_and_streams_its_roots() {
    let mut agent = Agent::start(&["-dev"]);
    let (client, domain) = (connect(&agent), trust_domain(&agent));
    let mut roots = client.open(ROOTS, "", &Message::new());
    let (first, expected) = (roots.receive().unwrap(), agent.get("/v1/connect/ca/roots"));
    let (root, expected) = (first.get(3), &expected["Roots"][0]);
    assert_eq!((first.text(1), first.text(2), root.number(7)), (root.text(1), domain.clone(), 1));
    for (field, key) in [(1, "ID"), (2, "Name"), (4, "SigningKeyID"), (5, "RootCert")] {
        assert_eq!(root.text(field), expected[key], "{key}");
    }
    assert_eq!(root.number(3), expected["SerialNumber"]);

    let request =
        signing_request(&["spiffe://dummy.consul/agent/client/dc/dc1/id/tree"], &["localhost", "127.0.0.1"]);
    let certificate = describe_pem(client.call(SIGN, "", &request).unwrap().text(2).as_bytes());
    for part in [
        "days 3",
        "DNS:localhost",
        "IP:127.0.0.1",
        &format!("URI:spiffe://{domain}/agent/client/dc/dc1/id/tree"),
    ] {
        assert!(certificate.contains(part), "{part}: {certificate}");
    }
    let web =
        |domain: &str, datacenter: &str| format!("spiffe://{domain}/ns/default/dc/{datacenter}/svc/web");
    let other_domain = format!("SPIFFE ID in CSR from a different trust domain: 1.consul, we are {domain}");
    let (own, remote) = (web(&domain, "dc1"), web(&domain, "dc9"));
    for (request, expected) in [
        (Message::new(), "CSR is required"),
        (Message::new().with(1, "text"), "no PEM-encoded data found: expected a certificate request"),
        (signing_request(&[&web("1.consul", "dc1")], &[]), &other_domain),
        (signing_request(&[&remote], &[]), "SPIFFE ID in CSR from a different datacenter: dc9, we are dc1"),
        (signing_request(&[&own, &remote], &[]), "CSR SAN contains an invalid number of URIs: 2"),
    ] {
        assert_eq!(client.call(SIGN, "", &request).unwrap_err(), format!("InvalidArgument: {expected}"));
    }

    let rotation = json!({"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}});
    put(&agent, "/v1/connect/ca/configuration", &rotation);
    let second = roots.receive().unwrap();
    let active = second.all(3).into_iter().find(|root| root.number(7) == 1).unwrap();
    assert_eq!((second.all(3).len(), active.text(1), active.all(6).len()), (2, second.text(1), 1));
    assert_ne!(second.text(1), first.text(1));

    agent.signal("TERM");
    assert_eq!(roots.receive().unwrap_err(), "Unavailable: the agent is stopping");
    agent.finish(DEADLINE);
}

#[test]
fn each_method_needs_exactly_its_rights() {
    let acl = format!(
        r#"acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}" }} }}"#
    );
    let agent = Agent::start(&["-dev", "-hcl", &acl]);
    let (client, login, empty) = (connect(&agent), login_of_db(&agent), Message::new());
    register_pod(&agent);
    let csr = signing_request(&[&format!("spiffe://{}/ns/default/dc/dc1/svc/db", trust_domain(&agent))], &[]);
    let named = ["agent", "event", "key", "node", "query", "service", "session"]
        .map(|it| (it, "_prefix \"\" { policy", "}"));
    let unnamed = ["acl", "keyring", "mesh", "operator", "peering"].map(|it| (it, "", ""));
    let mut tokens = vec![("none".to_string(), put(&agent, "/v1/acl/token", &json!({})))];
    for (resource, start, end) in named.into_iter().chain(unnamed) {
        for operation in ["read", "write"] {
            let (name, rules) =
                (format!("{resource}-{operation}"), format!("{resource}{start} = \"{operation}\" {end}"));
            put(&agent, "/v1/acl/policy", &json!({"Name": name, "Rules": rules}));
            tokens.push((
                name.replace('-', ":"),
                put(&agent, "/v1/acl/token", &json!({"Policies": [{"Name": name}]})),
            ));
        }
    }
    for line in include_str!("../grpc/rights.txt").lines().filter(|line| !line.starts_with('#')) {
        let (needed, path) = line.split_once(' ').map(|(needed, path)| (needed, path.trim())).unwrap();
        let request = match path {
            ADS => clusters_of_proxy(),
            RESOLVER => Message::new()
                .with(3, "db.service.consul")
                .with(4, "type.googleapis.com/envoy.config.listener.v3.Listener"),
            LOGIN => login.clone(),
            LOGOUT => Message::new().with(1, UNKNOWN),
            SIGN => csr.clone(),
            BOOTSTRAP => bootstrap_of("pod", "db1-proxy"),
            DNS => dns_query("db.service.consul", 2),
            _ => empty.clone(),
        };
        let status = |token: &str| client.call(path, token, &request).err().unwrap_or_default();
        let is_denied =
            |status: &str| status.starts_with("PermissionDenied: ") && status.contains("lacks permission");
        let (anonymous, unknown) = (status(""), status(UNKNOWN));
        match needed {
            "any" => assert_eq!((&*anonymous, &*unknown), ("", ""), "{path}"),
            "service:write" => {
                assert!(is_denied(&anonymous), "{path}: {anonymous}");
                assert!(
                    unknown.starts_with("Unauthenticated: ") && unknown.ends_with("ACL not found"),
                    "{path}: {unknown}"
                );
            }
            _ => assert_eq!(
                [anonymous, status("anonymous"), unknown],
                [NO_TOKEN, NO_TOKEN, NOT_FOUND],
                "{path}"
            ),
        }
        for (right, token) in &tokens {
            let is_enough = ["any", "token", right, &right.replace("write", "read")].contains(&needed);
            let status = status(token["SecretID"].as_str().unwrap());
            assert!(
                if is_enough { status.is_empty() } else { is_denied(&status) },
                "{path} with {right}: {status}"
            );
        }
    }
    let without_rights = tokens[0].1["SecretID"].as_str().unwrap();
    let hidden = client.call(BOOTSTRAP, without_rights, &bootstrap_of("nope", "db1-proxy"));
    assert_eq!(
        hidden.unwrap_err(),
        "NotFound: Service not found",
        "the token does not learn which nodes exist"
    );
    let anonymous = agent.request("GET", "/v1/internal/dataplane/bootstrap?node=pod&id=db1-proxy", "");
    assert_eq!(anonymous, (404, "Service not found".into()));

    let token = client.call(LOGIN, "", &login).unwrap().get(1);
    let stored = agent.get(&format!("/v1/acl/token/self?token={}", token.text(2)));
    assert_eq!(stored["AccessorID"], token.text(1));
    assert_eq!(stored["Description"], r#"token created via login: {"pod":"p7"}"#);
    let mut streams = [SERVERS, ROOTS].map(|path| client.open(path, &token.text(2), &empty));
    assert!(streams.iter_mut().all(|stream| stream.receive().is_ok()));
    for name in ["db.service.consul", "77.0.0.127.in-addr.arpa"] {
        assert_eq!(resolve(&client, &token.text(2), name), (op::ResponseCode::NoError, 1), "{name}");
        assert_eq!(resolve(&client, "", name).1, 0, "the agent's token may not read {name}");
    }
    assert_eq!(resolve(&client, UNKNOWN, "db.service.consul").0, op::ResponseCode::ServFail);
    assert_eq!(client.call(LOGOUT, "", &Message::new().with(1, token.text(2))), Ok(Message::new()));
    assert_eq!(streams.map(|mut stream| stream.receive().unwrap_err()), [NOT_FOUND; 2]);
    for (path, request, expected) in [
        (LOGIN, Message::new().with(1, "x").with(2, "y"), "InvalidArgument: auth method \"x\" not found"),
        (LOGIN, login.clone().with(2, "y"), "Unauthenticated: error parsing token"),
        (LOGIN, login.clone().with(2, Issuer::new().sign(&json!({}))), "Unauthenticated: no known key"),
        (LOGIN, login.clone().with(6, "dc9"), "Unavailable: No path to datacenter"),
        (LOGOUT, empty.clone(), "InvalidArgument: token is required"),
        (
            LOGOUT,
            Message::new().with(1, ROOT),
            "PermissionDenied: Permission denied: token wasn't created via login",
        ),
    ] {
        let status = client.call(path, "", &request).unwrap_err();
        assert!(status.starts_with(expected), "{path}: {status}; expected {expected}");
    }

    put(&agent, "/v1/agent/token/default", &json!({"Token": ROOT}));
    assert!(client.call(SIGN, "", &csr).is_ok(), "a client on this host gets the default token");
}

#[test]
fn access_rules_and_limits_of_http_apply() {
    let settings = r#"
        http_config { block_endpoints = ["/v1/connect/ca/roots"], allow_write_http_from = ["192.0.2.0/24"] }
        limits {
          http_max_conns_per_client = 3
          request_limits { mode = "enforcing", read_rate = 0.4 }
        }"#;
    let silent = UdpSocket::bind((fresh_address(), 0)).unwrap();
    let recursor = format!("-recursor={}", silent.local_addr().unwrap());
    let agent = Agent::start_with(&["-dev", &recursor], &[("limits.hcl", settings)]);
    let (client, empty) = (connect(&agent), Message::new());
    let status = |path, request: &Message| client.call(path, "", request).err().unwrap_or_default();
    assert_eq!(status(ROOTS, &empty), "PermissionDenied: Endpoint is blocked by agent configuration");
    assert_eq!(
        [SIGN, LOGIN, LOGOUT].map(|path| status(path, &empty)),
        ["PermissionDenied: Access is restricted"; 3]
    );

    let mut streams = [(); 3].map(|()| client.open(SERVERS, "", &empty));
    assert!(streams.iter_mut().all(|stream| stream.receive().is_ok()));
    assert!(
        status(FEATURES, &empty)
            .starts_with("ResourceExhausted: this address already has 3 gRPC connections")
    );
    assert_eq!(agent.request("GET", "/v1/status/leader", "").0, 200, "HTTP has its own connections");
    let waiting =
        Vec::from_iter((0..10).map(|at| client.open(DNS, "", &dns_query(&format!("{at}.example"), 2))));
    assert_eq!(resolve(&client, "", "consul.service.consul").1, 1, "DNS calls have their own limits");
    drop((streams, waiting));

    let is_limited =
        || status(FEATURES, &empty).starts_with("ResourceExhausted: rate limit exceeded").then_some(());
    wait_for("the rate limit", is_limited, || agent.log());
    let is_answered = || client.call(DNS, "", &dns_query("consul.service.consul", 2)).ok();
    wait_for("a DNS response", is_answered, || agent.log());
}

#[test]
fn ports_that_cannot_be_bound_cause_warnings() {
    let (address, folder) = (fresh_address(), Folder::new());
    let tls = Authority::new().write_agent_files(&folder, address).replace("https", "defaults");
    let _taken = [8502, 8503].map(|port| TcpListener::bind((address, port)).unwrap());
    let agent = Agent::start_at(address, &["-dev", "-hcl", &tls], &[]);
    for key in ["grpc", "grpc_tls"] {
        agent.wait_for_log(&format!("ports.{key} stays closed: cannot listen on {address}:850"));
    }
    let own = agent.get("/v1/agent/self");
    assert!(own["xDS"].is_null() && !own["Member"]["Tags"].to_string().contains("grpc"), "{own}");
    drop(agent);
    let agent =
        Agent::start_at(address, &["-dev", "-hcl", &tls, "-grpc-port=8301", "-grpc-tls-port=-1"], &[]);
    agent.wait_for_log("ports.grpc stays closed, because gossip uses the port 8301");
}

#[test]
fn each_listener_serves_its_protocol_and_names_the_right_port_for_the_other() {
    let (address, folder, authority) = (fresh_address(), Folder::new(), Authority::new());
    let tls = authority.write_agent_files(&folder, address).replace("https", "defaults");
    let socket = folder.join("grpc.sock");
    let addresses = format!(r#"addresses {{ grpc = "{address} unix://{}" }}"#, socket.display());
    let agent = Agent::start_at(address, &["-dev", "-hcl", &tls, "-hcl", &addresses], &[]);
    for client in
        [connect(&agent), Client::connect_tls((address, 8503), &authority.pem), Client::connect_unix(&socket)]
    {
        assert_eq!(client.call(FEATURES, "", &Message::new()).unwrap().all(1).len(), 4);
    }
    for (port, start, hint) in [
        (8502, &b"\x16\x03\x01"[..], "the client uses TLS at ports.grpc, which has none; use ports.grpc_tls"),
        (8503, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "which ports.grpc_tls requires; use ports.grpc"),
    ] {
        let mut stream = TcpStream::connect((address, port)).unwrap();
        stream.write_all(start).unwrap();
        agent.wait_for_log(hint);
    }
}

#[test]
fn proxy_uses_any_agent_and_its_check_follows_its_stream_under_a_new_leader() {
    let (mut hosts, mut client_agent) = (NAMES.map(Host::new), Host::new("fir"));
    let (join, empty) = (host::addresses(&hosts), Message::new());
    let hold = r#"-hcl=performance { rpc_hold_timeout = "2s" }"#;
    hosts.iter_mut().for_each(|host| host.start(&join, &[ONE_OF_THREE, &["-grpc-port=8502", hold]].concat()));
    client_agent.start(&join, &["-grpc-port=8502", hold]);
    let leader = host::leader(&hosts, &hosts[0]);
    hosts.swap(0, leader);
    let [leader, follower, other] = &mut hosts;
    wait_for(
        "the first token",
        || (leader.request("GET", "/v1/acl/tokens", "").0 == 200).then_some(()),
        || leader.log(),
    );
    let login = login_of_db(leader);
    register_pod(leader);
    let has_roots = || (client_agent.request("GET", "/v1/connect/ca/roots", "").0 == 200).then_some(());
    wait_for("the authority", has_roots, || client_agent.log());
    let csr = signing_request(&[&format!("spiffe://{}/ns/default/dc/dc1/svc/db", trust_domain(leader))], &[]);

    // The order of calls with which `consul-dataplane` starts.
    let [_, (client, token, mut servers)] = [&client_agent, &*follower].map(|host| {
        let client = connect(host);
        let token = client.call(LOGIN, "", &login).unwrap().get(1).text(2);
        client.call(FEATURES, &token, &empty).unwrap();
        let mut servers = client.open(SERVERS, &token, &empty);
        wait_for_servers(&mut servers, &[leader, follower, other]);
        assert_eq!(client.call(BOOTSTRAP, &token, &bootstrap_of("pod", "db1-proxy")).unwrap().text(2), "db");
        assert!(client.call(SIGN, &token, &csr).unwrap().text(2).contains("BEGIN CERTIFICATE"));
        assert_eq!(client.call(ROOTS, &token, &empty).unwrap().all(3).len(), 1);
        let invalid = client.call(SIGN, &token, &Message::new().with(1, "text")).unwrap_err();
        assert!(invalid.starts_with("InvalidArgument: no PEM-encoded data found"), "{invalid}");
        assert_eq!(client.call(FEATURES, UNKNOWN, &empty).unwrap_err(), NOT_FOUND);
        let is_found = |token: &str| resolve(&client, token, "db.service.consul").1 == 1;
        wait_for("a DNS response", || (is_found(&token) && is_found("")).then_some(()), || host.log());
        assert!(!is_found("anonymous"), "the token of the call counts");
        (client, token, servers)
    });

    let check = |id: &str, status: &str, timeout: &str| json!({"CheckID": id, "ServiceID": id, "Type": "xds", "Status": status, "Definition": {"Timeout": timeout}});
    let register = |host: &Host, node: &str, service: Value, check: Value| {
        let body = json!({"Node": node, "SkipNodeUpdate": true, "Service": service, "Check": check});
        let is_done =
            || (host.request("PUT", "/v1/catalog/register", &body.to_string()).0 == 200).then_some(());
        wait_for("a registration", is_done, || host.log());
    };
    register(leader, "pod", Value::Null, check("db1", "critical", "1s"));
    let mut stream = client.open(ADS, &token, &clusters_of_proxy());
    stream.receive().unwrap();
    other.wait_for_answers("db.service.consul.", RecordType::A, &["A 127.0.0.77"]);

    let _lost = connect_watched(&connect(leader), leader, "lost");

    leader.kill();
    register(other, "pod", Value::Null, check("db1-proxy", "critical", "1s"));
    let all_pass = || {
        other.get("/v1/health/node/pod").as_array()?.iter().all(|it| it["Status"] == "passing").then_some(())
    };
    wait_for("the first decision of the new leader", all_pass, || other.log());
    // When this check without a proxy has failed, the new leader has also decided about the first one.
    register(other, "gone", json!({"Service": "late"}), check("late", "passing", "1s"));
    let has_failed = || (other.get("/v1/health/node/gone")[0]["Status"] == "critical").then_some(());
    wait_for("the check without a proxy to fail", has_failed, || other.log());
    assert_eq!(other.get("/v1/health/node/pod")[0]["Status"], "passing");
    assert_eq!(
        check_of(other, "lost")["Status"],
        "passing",
        "the proxies of the former leader get more time"
    );
    drop(stream);
    other.wait_for_answers("db.service.consul.", RecordType::A, &[]);
    wait_for_servers(&mut servers, &[follower, other]);

    other.kill();
    let parameters = client.call(BOOTSTRAP, &token, &bootstrap_of("pod", "db1-proxy"));
    assert_eq!(parameters.unwrap().text(2), "db", "a proxy can start without a leader");
}

#[test]
fn proxies_leave_a_server_that_has_too_many_or_is_cut_off() {
    let mut hosts = NAMES.map(Host::new);
    let (join, empty) = (host::addresses(&hosts), Message::new());
    hosts.iter_mut().for_each(|host| host.start(&join, &[ONE_OF_THREE, &["-grpc-port=8502"]].concat()));
    let leader = host::leader(&hosts, &hosts[0]);
    hosts.swap(0, leader);
    let [leader, follower, other] = &mut hosts;
    leader.wait_for_write("ready");
    leader.run(&["operator", "autopilot", "set-config", "-cleanup-dead-servers=false"]);
    let _lost = connect_watched(&connect(other), leader, "lost");

    let (client, (ended, ends)) = (connect(follower), mpsc::channel());
    let mut servers = client.open(SERVERS, ROOT, &empty);
    wait_for_servers(&mut servers, &[leader, follower, other]);
    let nodes = Vec::from_iter((0..17).map(|at| format!("pod{at}")));
    nodes.iter().for_each(|node| register_watched(leader, node));
    for node in &nodes {
        let (mut stream, ended) = (client.open(ADS, ROOT, &clusters_of_proxy_on(node)), ended.clone());
        thread::spawn(move || ended.send(stream.end()));
    }
    drop(ended);
    let too_many = "ResourceExhausted: this server has more xDS streams than the others; please try another";
    assert_eq!(ends.recv().unwrap(), too_many);

    other.kill();
    register_watched(leader, "gone");
    let has_failed = || (check_of(leader, "gone")["Status"] == "critical").then_some(());
    wait_for("the check without a proxy to fail", has_failed, || leader.log());
    assert_eq!(check_of(leader, "lost")["Status"], "passing", "the proxies of a lost server get more time");

    leader.kill();
    let cut_off =
        "ResourceExhausted: this server has no leader, but other servers may have one; please try another";
    assert_eq!(servers.end(), cut_off);
    assert_eq!(Vec::from_iter(ends), [cut_off; 16]);
    let listed = client.call(SERVERS, ROOT, &empty).unwrap().all(1);
    assert_eq!(listed.len(), 3, "a proxy can still start, and learns where it can move");
    assert!(client.call(ADS, ROOT, &clusters_of_proxy_on("pod0")).is_ok());
    assert_eq!(resolve(&client, ROOT, "proxy.service.consul").0, op::ResponseCode::NoError);
}

#[test]
fn audit_log_has_the_writes_and_the_denied_calls() {
    let (files, acl) = (
        AuditFiles::new(),
        format!(
            r#"acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}" }} }}"#
        ),
    );
    let agent = Agent::start_with(&["-dev"], &[("acl.hcl", &acl), ("audit.hcl", &files.config(""))]);
    let is_ready =
        || (agent.request("GET", &format!("/v1/acl/token/self?token={ROOT}"), "").0 == 200).then_some(());
    wait_for("the first token", is_ready, || agent.log());
    let (client, login) = (connect(&agent), login_of_db(&agent));
    let token = client.call(LOGIN, "", &login).unwrap().get(1);
    let (accessor, secret) = (token.text(1), token.text(2));
    let line = |method: &str, result: &str| {
        files.wait_for(json!({"operation": format!("gRPC {method}"), "result": result}))
    };
    assert_eq!(line(LOGIN, "ok")["objects"], json!([{"auth_method": "pods", "new_token": accessor}]));

    let identity = format!("spiffe://{}/ns/default/dc/dc1/svc/web", trust_domain(&agent));
    client.call(SIGN, &secret, &signing_request(&[&identity], &[])).unwrap_err();
    let denied = line(SIGN, "denied");
    assert_eq!(
        (&denied["accessor"], &denied["objects"]),
        (&json!(accessor), &json!([{"certificate": identity}]))
    );
    client.call(FEATURES, &secret, &Message::new()).unwrap();
    client.call(FEATURES, UNKNOWN, &Message::new()).unwrap_err();
    assert_eq!(line(FEATURES, "denied")["accessor"], "unknown");
    register_pod(&agent);
    client.open(ADS, UNKNOWN, &clusters_of_proxy()).end();
    line(ADS, "denied");
    client.call(LOGOUT, "", &Message::new().with(1, &secret)).unwrap();
    assert_eq!(line(LOGOUT, "ok")["accessor"], accessor);
    assert_eq!(files.find(&json!({"operation": format!("gRPC {FEATURES}")})).len(), 1);
    files.assert_lacks(&[ROOT, UNKNOWN, &secret, &login.text(2)]);
}

//! Tests of requests for other datacenters. Each datacenter has one server in this process. `north` also has a client
//! agent.

use lictor_catalog::{
    ANONYMOUS, AclWrite, Bootstrap, COMMAND_VERSION, Command, Link, Policy, Secret, TokenWrite,
};
use lictor_cluster::{AclSettings, RemoteServer};
use lictor_rpc::{Address, Handler, HttpRequest};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{servers::RpcServer, *};

/// A server with its HTTP API and its RPC port.
struct Site {
    http: Running,
    rpc: RpcServer,
}

impl Site {
    async fn start(datacenter: &str, settings: Settings, acls: Option<AclSettings>) -> Site {
        let backend = Backend::start_in(datacenter, acls).await;
        let rpc = RpcServer::start(RpcServer::bind(), &backend, settings.clone());
        Site { http: Running::with_backend(settings, backend), rpc }
    }

    /// Makes these datacenters known, the nearest first. Without a site, a datacenter has no server that is alive.
    fn connect(&self, others: &[(&str, Option<&Site>)]) {
        let servers = others.iter().zip(1..).map(|((datacenter, site), distance)| RemoteServer {
            datacenter: (*datacenter).into(),
            address: Address {
                name: format!("oak.{datacenter}").as_str().into(),
                address: site.map_or(([127, 0, 0, 1], 1).into(), |site| site.rpc.address),
            },
            is_alive: site.is_some(),
            round_trip: Some(Duration::from_millis(distance)),
        });
        self.http
            .backend
            .cluster
            .datacenters()
            .unwrap()
            .update(&servers.collect::<Vec<_>>(), &Default::default());
    }

    /// Starts a client agent of this server.
    async fn client(&self, settings: Settings, acls: Option<AclSettings>) -> Running {
        Running::with_backend(settings, Backend::client(self.rpc.address, acls).await)
    }

    fn addr(&self) -> SocketAddr {
        self.http.addr
    }
}

async fn get_json(addr: SocketAddr, path: &str) -> Value {
    let answer = get(addr, path).await;
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
    serde_json::from_slice(&answer.body).unwrap()
}

async fn write(addr: SocketAddr, method: &str, path: &str, body: &str) {
    let answer = ask(addr, method, path, "", body).await;
    assert_eq!(answer.status, 200, "{method} {path}: {answer:?}");
}

/// Prefix of errors, one for each agent that forwards them.
const PREFIX: &str = "rpc error making call: ";

struct Request<'a> {
    method: &'a str,
    path: &'a str,
    body: &'a str,
}

impl Request<'_> {
    async fn send(&self, addr: SocketAddr) -> Answer {
        ask(addr, self.method, self.path, "", self.body).await
    }

    async fn send_with_parameter(&self, addr: SocketAddr, datacenter: &str) -> Answer {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        let path = format!("{}{separator}dc={datacenter}", self.path);
        ask(addr, self.method, &path, "", self.body).await
    }

    async fn send_with_body(&self, addr: SocketAddr, datacenter: &str) -> Answer {
        let body = self.body.replacen('{', &format!("{{\"Datacenter\":\"{datacenter}\","), 1);
        ask(addr, self.method, self.path, "", &body).await
    }
}

/// Returns status and text of a response, without the prefixes that forwarding agents add. Texts with random or
/// changing parts are left out.
fn comparable(request: &Request, answer: &Answer) -> (u16, String) {
    let is_constant = answer.status != 200 || request.method == "GET" && request.path != "/v1/snapshot";
    // The ACLs for other datacenters are not sent as text.
    let text = String::from_utf8_lossy(&answer.body);
    let text = if is_constant { text.replace(PREFIX, "") } else { String::new() };
    (answer.status, text)
}

#[tokio::test]
async fn each_route_obeys_the_datacenter_of_the_request() {
    let north = Site::start("north", Settings::default(), None).await;
    let south = Site::start("south", Settings::default(), None).await;
    north.connect(&[("south", Some(&south)), ("dead", None)]);
    let client = north.client(Settings::default(), None).await;
    for (site, port) in [(&north, 1), (&south, 2)] {
        let web =
            format!(r#"{{"Node":"oak","Address":"10.0.0.1","Service":{{"Service":"web","Port":{port}}}}}"#);
        write(site.addr(), "PUT", "/v1/catalog/register", &web).await;
        write(site.addr(), "PUT", "/v1/kv/a", &port.to_string()).await;
        let query = r#"{"Name":"find-web","Service":{"Service":"web"}}"#;
        write(site.addr(), "POST", "/v1/query", query).await;
    }
    let own_index = north.http.backend.cluster.read_source().catalog().index();
    check_datacenters(&north, &south, &client, |path| !needs_acls(path)).await;
    assert_eq!(
        north.http.backend.cluster.read_source().catalog().index(),
        own_index,
        "nothing was written here"
    );
    assert!(north.http.backend.agent.events.lock().unwrap().is_empty());
    client.stop().await;
}

/// Both datacenters permit every request of the test, but only `south` has a policy with that name.
#[tokio::test]
async fn routes_for_access_control_obey_the_datacenter_of_the_request() {
    let acls = |datacenter: &str| Some(AclSettings::new(datacenter.into()));
    let north = Site::start("north", Settings::default(), acls("north")).await;
    let south = Site::start("south", Settings::default(), acls("south")).await;
    north.connect(&[("south", Some(&south)), ("dead", None)]);
    let client = north.client(Settings::default(), acls("north")).await;
    for (site, name) in [(&north, "north"), (&south, "south")] {
        let cluster = &site.http.backend.cluster;
        cluster.raft().unwrap().set_command_version(COMMAND_VERSION);
        let rules = "acl = \"write\"".into();
        let policy = Policy { id: Uuid::from_u128(1 << 100), name: name.into(), rules, ..Policy::default() };
        let links = vec![Link::Id(policy.id)];
        let anonymous = TokenWrite { accessor: ANONYMOUS, policies: links, ..TokenWrite::default() };
        for write in [
            AclWrite::prepare(1),
            AclWrite::CreatePolicy(Box::new(policy)),
            AclWrite::UpdateToken(Box::new(anonymous)),
        ] {
            cluster.server().unwrap().propose_unchecked(Command::Acl(write), None).await.unwrap().unwrap();
        }
        // A second bootstrap is rejected, so that all of them have the same response.
        let bootstrap = Bootstrap {
            accessor: Uuid::from_u128(1 << 101),
            secret: Secret("x".into()),
            now: 1,
            ..Bootstrap::default()
        };
        cluster
            .server()
            .unwrap()
            .propose_unchecked(Command::Acl(AclWrite::Bootstrap(Box::new(bootstrap))), None)
            .await
            .unwrap()
            .unwrap();
    }
    let own_index = north.http.backend.cluster.read_source().catalog().index();
    check_datacenters(&north, &south, &client, needs_acls).await;
    assert_eq!(
        north.http.backend.cluster.read_source().catalog().index(),
        own_index,
        "nothing was written here"
    );
    client.stop().await;
}

fn needs_acls(path: &str) -> bool {
    path.contains("/acl/") || path.contains("/certificates/")
}

/// Sends the requests in `datacenters.txt` with these paths for several datacenters to a server and a client agent of
/// `north`.
async fn check_datacenters(north: &Site, south: &Site, client: &Running, is_wanted: impl Fn(&str) -> bool) {
    let lines = include_str!("../../http/datacenters.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut words = line.splitn(4, ' ');
        let mut word = || words.next().unwrap_or_default();
        let (place, request) = (word(), Request { method: word(), path: word(), body: word() });
        if !is_wanted(request.path) {
            continue;
        }
        for (agent, prefix) in [(north.addr(), ""), (client.addr, PREFIX)] {
            let is_client_agent = !prefix.is_empty();
            if place == "nowhere" {
                let expected = comparable(&request, &request.send(agent).await);
                let answer = request.send_with_parameter(agent, "unknown").await;
                assert_eq!(comparable(&request, &answer), expected, "{line}: the parameter is ignored");
                continue;
            }
            let mut answers = Vec::new();
            if place != "body" {
                for datacenter in ["unknown", "dead", "south"] {
                    answers.push((datacenter, request.send_with_parameter(agent, datacenter).await));
                }
            }
            if place != "parameter" {
                for datacenter in ["unknown", "dead", "south"] {
                    answers.push((datacenter, request.send_with_body(agent, datacenter).await));
                }
            }
            let there = comparable(&request, &request.send(south.addr()).await);
            for (datacenter, answer) in answers {
                let (status, text) = match datacenter {
                    _ if is_client_agent && request.path == "/v1/session/create" => {
                        (500, "cross datacenter lock must be created at server agent".into())
                    }
                    "unknown" => (500, format!("{prefix}No path to datacenter")),
                    "dead" => (
                        500,
                        format!("{prefix}Remote DC has no server currently reachable (datacenter dead)"),
                    ),
                    _ => {
                        assert_eq!(comparable(&request, &answer), there, "{line}: as if it was sent there");
                        continue;
                    }
                };
                assert_eq!((answer.status, answer.text()), (status, &*text), "{line} for {datacenter}");
            }
        }
    }
}

#[tokio::test]
async fn agent_routes_and_registrations_ignore_the_parameter() {
    let north = Site::start("north", Settings::default(), None).await;
    for (method, path, body) in [
        ("GET", "/v1/agent/services?dc=unknown", ""),
        ("GET", "/v1/agent/self?dc=unknown", ""),
        ("GET", "/v1/event/list?dc=unknown", ""),
        ("PUT", "/v1/catalog/register?dc=unknown", WEB),
        (
            "PUT",
            "/v1/catalog/register?dc=unknown",
            r#"{"Datacenter":"north","Node":"a","Address":"10.0.0.9"}"#,
        ),
        ("GET", "/v1/catalog/nodes?dc=unknown&datacenter=north", ""),
    ] {
        write(north.addr(), method, path, body).await;
    }
}

/// A request passes from one datacenter to another, but not from there to a third one.
#[tokio::test]
async fn server_answers_requests_of_other_datacenters_only_for_its_own() {
    let (north, south) = tokio::join!(
        Site::start("north", Settings::default(), None),
        Site::start("south", Settings::default(), None)
    );
    south.connect(&[("north", Some(&north))]);
    let answer = async |datacenter: &str, uri: &str| {
        let (method, uri, datacenter) = ("GET".into(), uri.into(), datacenter.into());
        let request = HttpRequest { method, uri, datacenter, ..HttpRequest::default() };
        let (response, mut body) =
            south.rpc.handler.clone().http(request, Box::pin(tokio_stream::empty())).await.unwrap();
        let mut text = Vec::new();
        while let Some(piece) = tokio_stream::StreamExt::next(&mut body).await {
            text.extend_from_slice(&piece.unwrap());
        }
        (response.status, String::from_utf8(text).unwrap())
    };
    let nodes = (200, "[]".to_string());
    assert_eq!(answer("south", "/v1/catalog/nodes?dc=south").await, nodes);
    assert_eq!(answer("south", "/v1/catalog/nodes?dc=north").await, nodes, "it is not forwarded");
    let refused = (500, "No path to datacenter".to_string());
    assert_eq!(answer("north", "/v1/catalog/nodes").await, refused);
    assert_eq!(answer("unknown", "/v1/catalog/datacenters").await, refused);
}

#[tokio::test]
async fn datacenters_are_listed_by_distance() {
    let north = Site::start("north", Settings::default(), None).await;
    north.connect(&[("west", None), ("south", None), ("east", None)]);
    let client = north.client(Settings::default(), None).await;
    for agent in [north.addr(), client.addr] {
        let listed = get(agent, "/v1/catalog/datacenters").await;
        assert_eq!((listed.status, listed.text()), (200, r#"["north","west","south","east"]"#));
    }
}

#[tokio::test]
async fn blocking_queries_wait_for_changes_in_the_other_datacenter() {
    let north = Site::start("north", Settings::default(), None).await;
    let south = Site::start("south", Settings::default(), None).await;
    north.connect(&[("south", Some(&south))]);
    let client = north.client(Settings::default(), None).await;
    // The indexes of the two datacenters differ.
    for key in ["b", "c", "d", "a"] {
        write(south.addr(), "PUT", &format!("/v1/kv/{key}"), "1").await;
    }
    write(north.addr(), "PUT", "/v1/kv/a", "here").await;
    for (agent, value) in [(north.addr(), "2"), (client.addr, "3")] {
        let first = get(agent, "/v1/kv/a?dc=south&raw").await;
        assert_eq!(index(&first), index(&get(south.addr(), "/v1/kv/a").await));
        let path = format!("/v1/kv/a?dc=south&raw&index={}", index(&first));
        let pending = tokio::spawn(async move { get(agent, &path).await });
        settle(&south.http, 1).await;
        write(north.addr(), "PUT", "/v1/kv/a", value).await;
        assert!(!pending.is_finished(), "a change in the own datacenter does not wake the query");
        write(south.addr(), "PUT", "/v1/kv/a", value).await;
        let second = response_of(pending).await;
        assert_eq!(second.text(), value);
        assert!(index(&second) > index(&first));
    }
    // If an agent stops, its queries return the current data.
    let path = format!("/v1/kv/a?dc=south&raw&index={}", index(&get(south.addr(), "/v1/kv/a").await));
    let agent = north.addr();
    let pending = tokio::spawn(async move { get(agent, &path).await });
    settle(&south.http, 1).await;
    north.http.shutdown.cancel();
    let last = response_of(pending).await;
    assert_eq!((last.status, last.text()), (200, "3"));
}

#[tokio::test]
async fn snapshots_of_another_datacenter_can_be_restored() {
    let north = Site::start("north", Settings::default(), None).await;
    let south = Site::start("south", Settings::default(), None).await;
    north.connect(&[("south", Some(&south))]);
    write(south.addr(), "PUT", "/v1/kv/a", "saved").await;
    let archive = get(north.addr(), "/v1/snapshot?dc=south").await;
    write(south.addr(), "DELETE", "/v1/kv/a", "").await;
    let restored = put_bytes(north.addr(), "/v1/snapshot?dc=south", &archive.body).await;
    assert_eq!(restored.status, 200, "{restored:?}");
    assert_eq!(get(south.addr(), "/v1/kv/a?raw").await.text(), "saved");
    assert_eq!(get(north.addr(), "/v1/kv/a").await.status, 404);
}

/// One of two servers accepts requests but never responds.
#[tokio::test]
async fn only_reads_are_sent_to_a_second_server() {
    let north = Site::start("north", Settings::default(), None).await;
    let servers = [
        Site::start("south", Settings::default(), None).await,
        Site::start("south", Settings::default(), None).await,
    ];
    let remote = servers.each_ref().map(|server| RemoteServer {
        datacenter: "south".into(),
        address: Address {
            name: server.rpc.address.to_string().as_str().into(),
            address: server.rpc.address,
        },
        is_alive: true,
        round_trip: None,
    });
    let datacenters = north.http.backend.cluster.datacenters().unwrap();
    datacenters.update(&remote, &Default::default());
    let rpc = datacenters.get("south").unwrap().rpc().clone();
    let first = rpc.next_server().unwrap();
    let is_first = |server: &&Site| server.rpc.address == first;
    let (silent, other) =
        (servers.iter().find(is_first).unwrap(), servers.iter().find(|server| !is_first(server)).unwrap());
    silent.rpc.handler.hangs.store(true, Ordering::SeqCst);
    write(other.addr(), "PUT", "/v1/kv/a", "there").await;
    assert_eq!(get(north.addr(), "/v1/kv/a?dc=south&raw").await.text(), "there");
    // The next request would go to the other server at once.
    rpc.server_failed(other.rpc.address);
    assert_eq!(rpc.next_server(), Some(first));
    let agent = north.addr();
    let pending = tokio::spawn(async move { put(agent, "/v1/kv/a?dc=south", "new").await });
    let mut received = silent.rpc.handler.received.subscribe();
    timeout(DEADLINE, received.wait_for(|requests| *requests == 2)).await.unwrap().unwrap();
    silent.rpc.kill();
    let failed = response_of(pending).await;
    assert_eq!(
        (failed.status, failed.text()),
        (500, "rpc error making call: stream closed (datacenter south)")
    );
    assert_eq!(get(other.addr(), "/v1/kv/a?raw").await.text(), "there", "the write was sent only once");
}

/// Prepared queries find instances in other datacenters if there is none here.
#[tokio::test]
async fn prepared_queries_fail_over_to_other_datacenters() {
    let north = Site::start("north", Settings::default(), None).await;
    let (south, east) = tokio::join!(
        Site::start("south", Settings::default(), None),
        Site::start("east", Settings::default(), None)
    );
    north.connect(&[("dead", None), ("south", Some(&south)), ("east", Some(&east))]);
    // A datacenter without an instance does not ask a third one.
    south.connect(&[("east", Some(&east))]);
    let client = north.client(Settings::default(), None).await;
    for node in ["a", "b", "c"] {
        let web = format!(r#"{{"Node":"{node}","Address":"10.0.0.1","Service":{{"Service":"web"}}}}"#);
        write(east.addr(), "PUT", "/v1/catalog/register", &web).await;
    }
    let cases = [
        // Failover; the datacenter that answers, the number of attempts, and the number of instances.
        (r#"{}"#, ("north", 0, 0)),
        (r#"{"NearestN":1}"#, ("north", 1, 0)),
        (r#"{"NearestN":2}"#, ("south", 2, 0)),
        (r#"{"NearestN":3}"#, ("east", 3, 3)),
        (r#"{"NearestN":1,"Datacenters":["unknown","dead","east","south"]}"#, ("east", 2, 3)),
        (r#"{"NearestN":3,"Targets":[{"Peer":"p"},{"Datacenter":"east"}]}"#, ("east", 1, 3)),
    ];
    for (number, (failover, expected)) in cases.iter().enumerate() {
        let query = format!(
            r#"{{"Name":"q{number}","Service":{{"Service":"web","Near":"_agent","Failover":{failover}}},"DNS":{{"TTL":"7s"}}}}"#
        );
        write(north.addr(), "POST", "/v1/query", &query).await;
        for agent in [north.addr(), client.addr] {
            let result = get_json(agent, &format!("/v1/query/q{number}/execute")).await;
            let found = (
                result["Datacenter"].as_str().unwrap(),
                result["Failovers"].as_u64().unwrap(),
                result["Nodes"].as_array().unwrap().len(),
            );
            assert_eq!(found, *expected, "{failover}");
            assert_eq!((&result["Service"], &result["DNS"]["TTL"]), (&json!("web"), &json!("7s")));
        }
    }
    let path = "/v1/query/q3/execute";
    let limited = get_json(north.addr(), &format!("{path}?limit=2")).await;
    assert_eq!(limited["Nodes"].as_array().unwrap().len(), 2);
    // A healthy instance here comes first.
    write(north.addr(), "PUT", "/v1/catalog/register", WEB).await;
    let own = get_json(north.addr(), path).await;
    assert_eq!((&own["Datacenter"], &own["Failovers"]), (&json!("north"), &json!(0)));
}

#[tokio::test]
async fn responses_of_other_datacenters_can_contain_wan_addresses() {
    let translated = Settings { wan_addresses: true, ..Settings::default() };
    let north = Site::start("north", Settings::default(), None).await;
    let south = Site::start("south", translated.clone(), None).await;
    north.connect(&[("south", Some(&south))]);
    south.connect(&[("north", Some(&north))]);
    // The agent that the client asks decides, not its server or the other datacenter.
    let client = north.client(translated, None).await;
    let web = r#"{"Node":"oak","Address":"10.0.0.1","TaggedAddresses":{"wan":"192.0.2.1"},"Service":
        {"Service":"web","Address":"10.0.0.5","Port":80,"TaggedAddresses":{"wan":{"Address":"192.0.2.5","Port":8080}}}}"#;
    let db = r#"{"Node":"oak","Address":"10.0.0.1","TaggedAddresses":{"wan":"192.0.2.1"},"Service":
        {"Service":"db","Address":"10.0.0.6","Port":54,"TaggedAddresses":{"wan":{"Address":"192.0.2.6","Port":0}}}}"#;
    for site in [&north, &south] {
        write(site.addr(), "PUT", "/v1/catalog/register", web).await;
    }
    write(south.addr(), "PUT", "/v1/catalog/register", db).await;
    let query = r#"{"Name":"db","Service":{"Service":"db","Failover":{"NearestN":1}}}"#;
    write(north.addr(), "POST", "/v1/query", query).await;

    let lan = ["10.0.0.1", "10.0.0.5", "80"];
    let wan = ["192.0.2.1", "192.0.2.5", "8080"];
    let port_unset = ["192.0.2.1", "192.0.2.6", "54"];
    let shown = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
    for (agent, path, keys, expected) in [
        (
            client.addr,
            "/v1/health/service/web?dc=south",
            ["/0/Node/Address", "/0/Service/Address", "/0/Service/Port"],
            wan,
        ),
        (
            client.addr,
            "/v1/health/service/db?dc=south",
            ["/0/Node/Address", "/0/Service/Address", "/0/Service/Port"],
            port_unset,
        ),
        (
            client.addr,
            "/v1/catalog/service/web?dc=south",
            ["/0/Address", "/0/ServiceAddress", "/0/ServicePort"],
            wan,
        ),
        (
            client.addr,
            "/v1/catalog/node/oak?dc=south",
            ["/Node/Address", "/Services/web/Address", "/Services/web/Port"],
            wan,
        ),
        (
            client.addr,
            "/v1/query/db/execute",
            ["/Nodes/0/Node/Address", "/Nodes/0/Service/Address", "/Nodes/0/Service/Port"],
            port_unset,
        ),
        (
            client.addr,
            "/v1/health/service/web",
            ["/0/Node/Address", "/0/Service/Address", "/0/Service/Port"],
            lan,
        ),
        (
            client.addr,
            "/v1/health/service/web?dc=north",
            ["/0/Node/Address", "/0/Service/Address", "/0/Service/Port"],
            lan,
        ),
        (
            north.addr(),
            "/v1/health/service/web?dc=south",
            ["/0/Node/Address", "/0/Service/Address", "/0/Service/Port"],
            lan,
        ),
        (
            south.addr(),
            "/v1/health/service/web?dc=south",
            ["/0/Node/Address", "/0/Service/Address", "/0/Service/Port"],
            lan,
        ),
        (
            south.addr(),
            "/v1/health/service/web?dc=north",
            ["/0/Node/Address", "/0/Service/Address", "/0/Service/Port"],
            wan,
        ),
    ] {
        let answer = get_json(agent, path).await;
        let found = keys.map(|key| answer.pointer(key).map(shown).unwrap_or_default());
        assert_eq!(found, expected, "{path}");
    }
    let header =
        async |agent, path| get(agent, path).await.header("x-consul-translate-addresses").map(String::from);
    assert_eq!(header(client.addr, "/v1/catalog/nodes?dc=south").await.as_deref(), Some("true"));
    assert_eq!(header(client.addr, "/v1/agent/self").await.as_deref(), Some("true"));
    assert_eq!(header(north.addr(), "/v1/catalog/nodes?dc=south").await, None);
}

//! Tests of client agents that answer from their replica of the catalog.

use std::{
    fs,
    net::Ipv4Addr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RecordType,
};
use lictor_cluster::{NodeCache, Replica, ReplicaSettings};
use lictor_dns::{CatalogState, Client, Responder, Settings, StaticZones, Transport, View};
use lictor_rpc as rpc;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::support::{
    Agent, Folder, ask_with_edns, fresh_address, is_stale, lictor_path, piped, query, wait_for,
};

/// An agent that keeps its address and its data when it is killed.
struct Host {
    name: &'static str,
    address: Ipv4Addr,
    data: Folder,
    arguments: Vec<String>,
}

impl Host {
    fn server() -> Host {
        Host::new("oak", &["-server", "-bootstrap-expect=1"])
    }

    /// A host with a client agent that runs the service `web`.
    fn client(server: &Host, name: &'static str, more: &[&str]) -> Host {
        let join = format!("-retry-join={}", server.address);
        let web = r#"-hcl=service { name = "web" port = 80 check { ttl = "1h" status = "passing" } }"#;
        Host::new(name, &[&[&*join, web, "-retry-interval=1s"], more].concat())
    }

    fn new(name: &'static str, arguments: &[&str]) -> Host {
        let arguments = arguments.iter().map(ToString::to_string).collect();
        Host { name, address: fresh_address(), data: Folder::new(), arguments }
    }

    fn start(&self) -> Agent {
        self.spawn().running()
    }

    fn spawn(&self) -> Agent {
        let own = [format!("-node={}", self.name), self.data.data_flag()];
        let arguments: Vec<&str> = own.iter().chain(&self.arguments).map(String::as_str).collect();
        Agent::launch(piped(lictor_path()), self.address, &arguments, &[])
    }
}

fn ask(agent: &Agent, name: &str) -> Message {
    ask_with_edns(agent.dns(), name, RecordType::A)
}

/// Waits until a client agent answers from its replica. Before that, its server answers for it.
pub fn wait_for_replica(agent: &Agent) {
    let is_usable = || (agent.get("/v1/agent/self")["Stats"]["replica"]["usable"] == "true").then_some(());
    wait_for("a usable replica", is_usable, || agent.log());
}

fn wait_for_stored_copy(host: &Host) {
    let path = host.data.join("replica.snapshot");
    wait_for("a stored replica", || path.exists().then_some(()), || path.display().to_string());
}

#[test]
fn every_name_is_answered_while_all_servers_are_down() {
    let server = Host::server();
    let [elm, fir] = ["elm", "fir"].map(|name| Host::client(&server, name, &[]));
    let (oak, _fir) = (server.start(), fir.start());
    oak.wait_for_addresses("web.service.consul", 1, false);
    let agent = elm.start();
    agent.wait_for_addresses("web.service.consul", 2, false);
    wait_for_stored_copy(&elm);
    drop(oak);
    drop(agent);
    let agent = elm.start();
    agent.wait_for_addresses("web.service.consul", 2, true);
    agent.wait_for_addresses("fir.node.consul", 1, true);
    let missing = ask(&agent, "nope.service.consul");
    assert_eq!((missing.metadata.response_code, is_stale(&missing)), (ResponseCode::NXDomain, true));
    assert_eq!(agent.request("PUT", "/v1/agent/service/register", r#"{"Name": "late"}"#).0, 200);
    agent.wait_for_addresses("late.service.consul", 1, true);
    let oak = server.start();
    oak.wait_for_addresses("late.service.consul", 1, false);
    agent.wait_for_addresses("late.service.consul", 1, false);
}

#[test]
fn failed_local_instance_is_not_answered_while_all_servers_are_down() {
    let server = Host::server();
    let elm = Host::client(&server, "elm", &[]);
    let (oak, agent) = (server.start(), elm.start());
    wait_for_replica(&agent);
    agent.wait_for_addresses("web.service.consul", 1, false);
    drop(oak);
    assert_eq!(agent.request("PUT", "/v1/agent/check/fail/service:web", "").0, 200);
    agent.wait_for_addresses("web.service.consul", 0, true);
    assert_eq!(agent.request("PUT", "/v1/agent/check/pass/service:web", "").0, 200);
    agent.wait_for_addresses("web.service.consul", 1, true);
}

#[test]
fn copy_is_not_used_if_stale_responses_are_forbidden() {
    let server = Host::server();
    let elm = Host::client(&server, "elm", &["-hcl=dns_config { allow_stale = false }"]);
    let (oak, agent) = (server.start(), elm.start());
    agent.wait_for_addresses("web.service.consul", 1, false);
    drop(oak);
    let code = || ask(&agent, "web.service.consul").metadata.response_code;
    let fails = || (code() == ResponseCode::ServFail).then_some(());
    wait_for("an error", fails, || agent.log());
}

#[test]
fn catalog_above_the_size_limit_is_not_copied() {
    let server = Host::server();
    let elm = Host::client(&server, "elm", &[r#"-hcl=lictor { replica { bytes_max = "1KiB" } }"#]);
    let (_oak, agent) = (server.start(), elm.start());
    agent.wait_for_log("the catalog is larger than lictor.replica.bytes_max");
    agent.wait_for_addresses("web.service.consul", 1, false);
    let replica = agent.get("/v1/agent/self")["Stats"]["replica"].clone();
    assert_eq!(replica["usable"], "false", "{replica}");
    // The servers explain the response, and are not reported as lost.
    let explanation = agent.get("/v1/agent/explain?name=web.service.consul");
    assert_eq!((&explanation["Notes"], &explanation["InstancesTotal"]), (&json!([]), &json!(1)));
    assert!(!agent.get("/v1/agent/events").to_string().contains("no server responds"));
}

#[test]
fn damaged_copy_is_moved_aside() {
    let server = Host::server();
    let elm = Host::client(&server, "elm", &[]);
    let (_oak, agent) = (server.start(), elm.start());
    wait_for_stored_copy(&elm);
    drop(agent);
    let path = elm.data.join("replica.snapshot");
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();
    let agent = elm.start();
    agent.wait_for_log("cannot read the stored replica of the catalog");
    assert!(elm.data.join("replica.damaged").exists());
    agent.wait_for_addresses("web.service.consul", 1, false);
}

/// The replica is replaced as a whole, and follows the changes after the restore.
#[test]
fn restored_snapshot_reaches_client_agents() {
    let server = Host::server();
    let elm = Host::client(&server, "elm", &[]);
    let (oak, agent) = (server.start(), elm.start());
    oak.wait_for_addresses("web.service.consul", 1, false);
    let register = |node: &str| {
        let body = format!(r#"{{"Node": "{node}", "Address": "10.0.0.1", "Service": {{"Service": "db"}}}}"#);
        assert_eq!(oak.request("PUT", "/v1/catalog/register", &body).0, 200);
    };
    register("a");
    let (status, snapshot) = oak.request_bytes("GET", "/v1/snapshot", b"");
    assert_eq!(status, 200);
    ["b", "c"].into_iter().for_each(register);
    agent.wait_for_addresses("c.node.consul", 1, false);
    assert_eq!(oak.request_bytes("PUT", "/v1/snapshot", &snapshot).0, 200);
    agent.wait_for_addresses("b.node.consul", 0, false);
    agent.wait_for_addresses("a.node.consul", 1, false);
    register("d");
    agent.wait_for_addresses("d.node.consul", 1, false);
}

#[test]
fn no_query_fails_while_the_server_restarts() {
    let server = Host::server();
    let elm = Host::client(&server, "elm", &[]);
    let (mut oak, agent) = (server.start(), elm.start());
    wait_for_replica(&agent);
    agent.wait_for_addresses("web.service.consul", 1, false);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let mut count = 0;
            while !is_done.load(Ordering::Relaxed) {
                let message = ask(&agent, "web.service.consul");
                assert_eq!(message.answers.len(), 1, "{message}\n{}", agent.log());
                count += 1;
            }
            count
        });
        for _ in 0..3 {
            drop(oak);
            agent.wait_for_addresses("elm.node.consul", 1, true);
            oak = server.start();
            agent.wait_for_addresses("elm.node.consul", 1, false);
        }
        is_done.store(true, Ordering::Relaxed);
        assert!(asking.join().expect("all queries were answered") > 100);
    });
}

/// The replicas of many client agents, in this process.
struct Replicas {
    all: Vec<Replica>,
    runtime: Runtime,
    stop: CancellationToken,
}

impl Replicas {
    fn start(count: usize, server: &Host) -> Replicas {
        // Each replica has a connection.
        let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max).unwrap();
        let (runtime, stop) = (Runtime::new().unwrap(), CancellationToken::new());
        let server = rpc::Address { name: server.name.into(), address: (server.address, 8300).into() };
        let start = |number: usize| {
            let client = rpc::Client::new(rpc::Settings::default(), stop.clone());
            client.update(std::slice::from_ref(&server), count);
            let node = format!("client-{number}").into();
            let settings = ReplicaSettings {
                datacenter: "dc1".into(),
                bytes_max: 1 << 20,
                file: None,
                has_followers: false,
            };
            let nodes = NodeCache::new(client.clone(), &node, Default::default());
            let replica = runtime.block_on(Replica::open(settings, client, Default::default(), Some(nodes)));
            runtime.spawn(replica.clone().run(Default::default(), stop.clone()));
            replica
        };
        Replicas { all: (0..count).map(start).collect(), runtime, stop }
    }

    /// Returns how many replicas receive changes from the server.
    fn connected(&self) -> usize {
        self.all.iter().filter(|replica| replica.state().borrow().server.is_some()).count()
    }

    /// Answers a query from each replica. Returns the lowest and the highest number of addresses in a response.
    fn ask(&self, name: &str) -> (u8, u8) {
        let client = Client { transport: Transport::Udp, ip: Ipv4Addr::LOCALHOST.into() };
        let (settings, zones) = (Settings::default(), StaticZones::default());
        let (packet, mut responder) =
            (query(name, RecordType::A).to_vec().unwrap(), Responder::without_tables(1));
        let counts = self.all.iter().map(|replica| {
            let (catalog, mut response) = (replica.published().load_full(), Vec::new());
            let state = CatalogState::Current;
            let view = View::new(catalog.as_deref(), &settings, &zones, state);
            responder.respond(&view, &client, &packet, &mut response);
            response.get(7).copied().unwrap_or_default()
        });
        counts.fold((u8::MAX, 0), |(low, high), count| (low.min(count), high.max(count)))
    }
}

#[test]
fn thousand_client_agents_answer_all_queries_while_the_server_restarts() {
    const COUNT: usize = 1_000;
    let limits = "-hcl=limits { rpc_max_conns_per_client = 2000 }";
    let telemetry = "-hcl=telemetry { prometheus_retention_time = \"60s\" disable_hostname = true }";
    let server = Host::new("oak", &["-server", "-bootstrap-expect=1", limits, telemetry]);
    let register = |agent: &Agent, number: u8| {
        let node = format!(r#""Node": "node-{number}", "Address": "10.0.0.{number}""#);
        let body = format!(r#"{{{node}, "Service": {{"Service": "db"}}}}"#);
        assert_eq!(agent.request("PUT", "/v1/catalog/register", &body).0, 200);
    };
    let complete_copies = |agent: &Agent| -> Option<usize> {
        let (_, metrics) = agent.request("GET", "/v1/agent/metrics?format=prometheus", "");
        let name = "lictor_replica_complete_copies_total ";
        metrics.lines().find_map(|line| line.strip_prefix(name)?.parse().ok())
    };
    let oak = server.start();
    register(&oak, 1);
    let replicas = Replicas::start(COUNT, &server);
    let wait_until = |what: &str, condition: &dyn Fn() -> bool| {
        let state = || {
            format!("{} connected, {:?} addresses", replicas.connected(), replicas.ask("db.service.consul"))
        };
        wait_for(what, || condition().then_some(()), state);
    };
    wait_until("the replicas", &|| replicas.ask("db.service.consul") == (1, 1));
    assert!(complete_copies(&oak) >= Some(COUNT), "{:?} complete copies", complete_copies(&oak));

    let answer_until = |what: &str, condition: &dyn Fn() -> bool| {
        wait_until(what, &|| {
            assert!(replicas.ask("db.service.consul").0 > 0, "an agent does not answer");
            condition()
        });
    };
    drop(oak);
    answer_until("the end of all connections", &|| replicas.connected() == 0);
    let oak = server.spawn();
    answer_until("new connections", &|| replicas.connected() == COUNT);
    register(&oak, 2);
    answer_until("the new instance", &|| replicas.ask("db.service.consul") == (2, 2));
    assert_eq!(complete_copies(&oak), Some(0));
    replicas.stop.cancel();
    replicas.runtime.shutdown_background();
}

//! The parts of an agent behind the HTTP API: a server with Raft in memory, its registrations, and a double for the
//! functions of the whole agent. Checks are registered but their results are ignored.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use lictor_api::http::{
    About, Agent, AgentEvent, Api, ByteStream, Event, KeyOperation, KeyReport, KeyScope, Member,
    MemberStatus, Pending, Settings,
};
use lictor_catalog::{Coordinate, Secret, Subscribe, Text, View, acl::DefaultPolicy};
use lictor_check::{self as check, Runner};
use lictor_cluster::{
    AclSettings, Cluster, ClusterTasks, Identity, MassFailure, ReplicaLimits, ServerSettings, Suspicion,
    TokenPurpose,
};
use lictor_dns as dns;
use lictor_gossip::{self as gossip, Members};
use lictor_local::{Cause, Local, Registrations};
use lictor_raft as raft;
use lictor_rpc as rpc;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tracing::Level;

use super::client::DEADLINE;

pub const OWN_ID: &str = "7b1f0d3e-52c4-4a0c-9a53-6f1f4b0f9a11";
const ADDRESS: [u8; 4] = [10, 0, 0, 1];

pub struct Backend {
    pub cluster: Arc<Cluster>,
    pub registrations: Arc<Registrations>,
    pub agent: Arc<TestAgent>,
    /// The DNS server of the latest API.
    queries: Mutex<Option<Arc<dns::HttpsQueries>>>,
    tasks: Mutex<Option<ClusterTasks>>,
    cluster_tasks: JoinSet<()>,
    _check_results: mpsc::Receiver<check::CheckUpdate>,
}

/// Functions of the whole agent.
#[derive(Default)]
pub struct TestAgent {
    /// Whether a request to leave was received.
    pub left: AtomicBool,
    pub events: Mutex<Vec<Arc<Event>>>,
    pub data_dir: Mutex<Option<PathBuf>>,
    /// If this is set, a reload never completes.
    pub stuck: AtomicBool,
    /// If this is set, a reload fails and no client can follow the log.
    pub fails: AtomicBool,
    /// Unreachable members that an operator has not confirmed as failed.
    unconfirmed: Mutex<Vec<Text>>,
    /// Sent after each event.
    changed: watch::Sender<()>,
    pub history: watch::Sender<Vec<Arc<AgentEvent>>>,
    waiting: Arc<AtomicUsize>,
}

/// Counts a waiting request until it is dropped.
struct WaitingGuard(Arc<AtomicUsize>);

impl Drop for WaitingGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A stream of these parts. With `waiting` it never ends.
fn lines(mut parts: Vec<&'static str>, waiting: Option<WaitingGuard>) -> ByteStream {
    ByteStream::new(async move {
        if let (true, Some(_)) = (parts.is_empty(), &waiting) {
            std::future::pending::<()>().await;
        }
        let rest = parts.split_off(parts.len().min(1));
        Some((parts.first()?.as_bytes().into(), lines(rest, waiting)))
    })
}

/// Forwards no DNS queries.
struct NoServer;

impl dns::Forwarder for NoServer {
    fn ask(
        &self,
        _: dns::ForwardedQuery,
    ) -> Pending<'static, Result<dns::ForwardedResponse, dns::ForwardError>> {
        Box::pin(std::future::ready(Err(dns::ForwardError::Unreachable)))
    }
}

impl Backend {
    /// Starts a server that leads.
    pub async fn start() -> Backend {
        let backend = Backend::without_leader().await;
        backend.lead().await;
        backend
    }

    /// Starts a server that leads a datacenter, possibly with access control.
    pub async fn start_in(datacenter: &str, acls: Option<AclSettings>) -> Backend {
        let server = Some(server_settings());
        let backend = Backend::open_in(
            datacenter,
            server,
            acls,
            waiting_for(Duration::from_millis(50)),
            Members::new(),
        )
        .await;
        backend.lead().await;
        backend
    }

    /// Starts a server that leads and has the duties of a leader. Its catalog contains its own node.
    pub async fn with_duties() -> Backend {
        Backend::start().await.start_duties().await
    }

    pub async fn start_duties(mut self) -> Backend {
        self.cluster.start(&mut self.cluster_tasks, &CancellationToken::new());
        let mut ready = self.cluster.ready();
        timeout(DEADLINE, ready.wait_for(|ready| *ready))
            .await
            .expect("the server registers itself")
            .unwrap();
        self
    }

    /// Starts a server with access control that leads and has the duties of a leader.
    pub async fn with_acls() -> Backend {
        let backend = Backend::start_in("north", Some(strict_acls("north"))).await.start_duties().await;
        let has_builtins = async {
            while backend.cluster.raft().unwrap().catalog().policies().next().is_none() {
                tokio::task::yield_now().await;
            }
        };
        timeout(DEADLINE, has_builtins).await.expect("the leader creates the built-in policies");
        backend
    }

    /// Starts a server without a leader. Requests for the leader fail soon.
    pub async fn without_leader() -> Backend {
        Backend::open(Some(server_settings()), Duration::from_millis(50)).await
    }

    /// Starts a server that has no leader yet. Requests for the leader wait for one.
    pub async fn starting() -> Backend {
        Backend::open(Some(server_settings()), DEADLINE).await
    }

    /// Starts a client agent that sends requests to the server at this address.
    pub async fn client(server: SocketAddr, acls: Option<AclSettings>) -> Backend {
        Backend::client_in("north", server, acls).await
    }

    pub async fn client_in(datacenter: &str, server: SocketAddr, acls: Option<AclSettings>) -> Backend {
        let tag = |name: &str, value: &str| (Text::from(name), Text::from(value));
        let tags = [tag("role", "consul"), tag("dc", datacenter), tag("port", &server.port().to_string())];
        let member = gossip::Member {
            name: "server".into(),
            address: server,
            status: gossip::Status::Alive,
            tags: Arc::new(tags.into()),
            generation: 0,
        };
        let members = Members::unit("server".into(), Arc::new(member));
        let backend = Backend::open_in(datacenter, None, acls, waiting_for(DEADLINE), members).await;
        backend.cluster.rpc().update(&[rpc::Address { name: "oak".into(), address: server }], 2);
        backend
    }

    /// Starts a client agent with access control that has a replica of everything that its default token may read.
    pub async fn client_with_replica(server: SocketAddr, acls: AclSettings, token: &str) -> Backend {
        let mut backend = Backend::client(server, Some(acls)).await;
        backend.cluster.tokens().set(TokenPurpose::Default, Secret(token.into()));
        let (cluster, stop) = (backend.cluster.clone(), CancellationToken::new());
        cluster.start(&mut backend.cluster_tasks, &stop);
        backend
    }

    /// Starts one of several servers. It waits for the others to elect a leader. Its default token is `token`.
    pub async fn peer(peer: raft::Peer, rpc: rpc::Settings, token: Secret) -> Backend {
        let mut settings = server_settings();
        settings.raft = raft::Settings { peer, ..settings.raft };
        let backend =
            Backend::open_in("north", Some(settings), Some(strict_acls("north")), rpc, Members::new()).await;
        backend.cluster.tokens().set(TokenPurpose::Default, token);
        backend
    }

    async fn open(server: Option<ServerSettings>, leader_wait: Duration) -> Backend {
        Backend::open_in("north", server, None, waiting_for(leader_wait), Members::new()).await
    }

    async fn open_in(
        datacenter: &str,
        server: Option<ServerSettings>,
        acls: Option<AclSettings>,
        rpc: rpc::Settings,
        members: Members,
    ) -> Backend {
        let address = ADDRESS.into();
        let peer = server.as_ref().map_or_else(own_peer, |server| server.raft.peer.clone());
        let identity = Arc::new(Identity {
            node_name: peer.name,
            node_id: peer.node_id,
            datacenter: datacenter.into(),
            server: server.is_some(),
            bootstrap_expect: 1,
            is_read_replica: false,
            advertise: address,
            advertise_wan: address,
            server_port: 8300,
            serf_lan_port: 8301,
            serf_wan_port: None,
        });
        let members = watch::channel(members).1;
        // The replica of a client agent receives nothing before a test runs it.
        let replicas = ReplicaLimits { bytes_max: 1 << 30, others_bytes_max: 0 };
        let opened = Cluster::open(identity, members, rpc, replicas, None, acls, server).await;
        let (cluster, tasks) = opened.unwrap();
        let mut cluster_tasks = JoinSet::new();
        cluster.write_coordinates(&mut cluster_tasks, &CancellationToken::new());
        let check_settings = check::Settings { output_bytes_max: 4096, discard_output: false };
        let (results, check_results) = mpsc::channel(1);
        let runner = Runner::new(check_settings, results, "oak".into(), cluster.alias_targets());
        let settings =
            lictor_local::Settings { check_update_interval: Duration::from_secs(60), remote_scripts: true };
        let opened = Registrations::open(cluster.clone(), Local::default(), None, runner, settings);
        let registrations = opened.unwrap().0;
        registrations.set(settings, &[], Cause::default());
        // The registrations are not written to the catalog, and clients do not wait for that.
        let stopped = CancellationToken::new();
        stopped.cancel();
        lictor_local::run(registrations.clone(), stopped.clone(), stopped).await;
        let unconfirmed = Mutex::new(vec!["ash".into(), "elm".into(), "fir".into()]);
        let agent = Arc::new(TestAgent { unconfirmed, history: history(), ..TestAgent::default() });
        Backend {
            cluster,
            registrations,
            agent,
            tasks: Mutex::new(Some(tasks)),
            cluster_tasks,
            queries: Mutex::default(),
            _check_results: check_results,
        }
    }

    pub async fn lead(&self) {
        self.cluster.raft().unwrap().lead().await.unwrap();
    }

    /// Stops Raft, so that there is no leader anymore. The catalog remains.
    pub async fn stop_raft(&self) {
        let tasks = self.tasks.lock().unwrap().take();
        tasks.expect("Raft is stopped only once").stop().await;
        assert_eq!(self.cluster.leader(), None);
    }

    pub fn api(&self, settings: Arc<ArcSwap<Settings>>, stop: CancellationToken) -> Arc<Api> {
        let (cluster, registrations) = (self.cluster.clone(), self.registrations.clone());
        let dns = Arc::new(self.dns(stop.clone()));
        *self.queries.lock().unwrap() = Some(dns.clone());
        Arc::new(Api::new(cluster, registrations, self.agent.clone(), dns, settings, stop))
    }

    /// Sends a DNS query for the addresses of a name, as a client does.
    pub async fn look_up(&self, name: &str) {
        let queries = self.queries.lock().unwrap().clone().expect("the backend has an API");
        let client = dns::Client { transport: dns::Transport::Tcp, ip: [127, 0, 0, 1].into() };
        let packet = crate::support::query_packet(1, name, 1);
        assert!(queries.respond(&packet, &client).await.is_some());
    }

    /// Returns a DNS server without listeners, which answers from the catalog of this agent.
    fn dns(&self, stop: CancellationToken) -> dns::HttpsQueries {
        let datacenter = self.cluster.identity().datacenter.to_string();
        let settings = dns::Settings { datacenter, ..dns::Settings::default() };
        let server =
            dns::Server::bind(&[], Default::default(), &dns::TransportSettings::new(&settings)).unwrap();
        let published = dns::Published {
            catalog: self.cluster.published(),
            settings: Arc::new(ArcSwap::from_pointee(settings)),
            ..dns::Published::default()
        };
        let server = match self.cluster.raft() {
            Some(_) => server.with_datacenter_forwarder(Arc::new(NoServer)),
            None => server.with_forwarder(Arc::new(NoServer)),
        };
        server.start(published, stop).0
    }

    /// Returns the number of requests that wait for a change.
    pub fn waiting(&self) -> usize {
        self.cluster.raft().unwrap().waiters().waiting() as usize
            + self.registrations.watchers()
            + self.agent.waiting.load(Ordering::SeqCst)
    }

    /// Returns how often a request was woken by a change of the catalog.
    pub fn woken(&self) -> u64 {
        self.cluster.raft().unwrap().waiters().woken()
    }
}

/// Two events: one about this agent, and one about the service web on the node oak.
fn history() -> watch::Sender<Vec<Arc<AgentEvent>>> {
    let time = String::from("2026-12-24T18:00:00.123Z");
    let started =
        AgentEvent { index: 1, time: time.clone(), ..AgentEvent::new("agent", "this agent was started") };
    let text = "check 'c-web' of web is critical: queue is full";
    let failed = AgentEvent {
        index: 2,
        time,
        status: "critical",
        service: "web".into(),
        node: "oak".into(),
        instance: "web".into(),
        health_before: "passing",
        health_after: "critical",
        ..AgentEvent::new("health", text)
    };
    watch::Sender::new(vec![started.into(), failed.into()])
}

/// Returns the settings of access control for a datacenter in which tokens may do nothing without a rule.
pub fn strict_acls(datacenter: &str) -> AclSettings {
    AclSettings { default_policy: DefaultPolicy::Deny, ..AclSettings::new(datacenter.into()) }
}

/// Returns settings with which requests wait this long for a leader.
pub fn waiting_for(leader_wait: Duration) -> rpc::Settings {
    rpc::Settings { leader_wait, ..rpc::Settings::default() }
}

fn own_peer() -> raft::Peer {
    raft::Peer { node_id: OWN_ID.parse().unwrap(), name: "oak".into(), address: (ADDRESS, 8300).into() }
}

fn server_settings() -> ServerSettings {
    ServerSettings {
        pool: None,
        raft: raft::Settings { peer: own_peer(), ..raft::Settings::in_memory((ADDRESS, 8300), 1 << 20) },
        mass_failure: MassFailure::default(),
        suspicion: Suspicion { multiplier: 4, probe_interval: Duration::from_secs(1) },
        coordinate_interval: Duration::ZERO,
    }
}

impl TestAgent {
    fn wait(&self) -> WaitingGuard {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        WaitingGuard(self.waiting.clone())
    }

    fn done<T: Send + 'static>(&self, result: T) -> Pending<'static, T> {
        Box::pin(std::future::ready(result))
    }
}

impl Agent for TestAgent {
    fn about(&self) -> About {
        About {
            dns_domain: "consul.".into(),
            dns_addrs: vec![([10, 0, 0, 1], 8600).into()],
            debug_config: serde_json::json!({"Datacenter": "north", "NodeName": "oak", "ServerMode": true}),
            member: self.members(false).unwrap_or_default().remove(0),
            coordinate: Coordinate::origin(),
            stats: vec![("agent".into(), vec![("services".into(), "1".into())])],
        }
    }

    fn health_history(&self) -> Option<Arc<dyn lictor_api::http::HealthHistory>> {
        Some(Arc::new(super::history::LatestHistory(self.history())))
    }

    fn data_dir(&self) -> Option<PathBuf> {
        self.data_dir.lock().unwrap().clone()
    }

    fn reload(&self, _cause: Cause) -> Pending<'_, Result<(), String>> {
        if self.stuck.load(Ordering::SeqCst) {
            let waiting = self.wait();
            return Box::pin(async move {
                let _waiting = waiting;
                std::future::pending().await
            });
        }
        let fails = self.fails.load(Ordering::SeqCst);
        self.done(if fails { Err("a.hcl:3: unknown key".into()) } else { Ok(()) })
    }

    fn join(&self, address: String, wan: bool) -> Pending<'_, Result<(), String>> {
        let is_known = address.starts_with("10.");
        let error = || format!("1 error occurred:\n\t* Failed to join {address}: {wan}\n\n");
        self.done(if is_known { Ok(()) } else { Err(error()) })
    }

    fn force_leave(&self, node: String, prune: bool, wan: bool) -> Pending<'_, Result<(), String>> {
        let is_known = node == "elm" || prune;
        let shown = if wan { "" } else { &node };
        let error = || format!("agent: No node found with name '{shown}'");
        self.done(if is_known { Ok(()) } else { Err(error()) })
    }

    fn leave(&self) -> Pending<'_, ()> {
        self.left.store(true, Ordering::SeqCst);
        self.done(())
    }

    fn members(&self, wan: bool) -> Option<Vec<Member>> {
        let pair = |key: &str, value: &str| (Text::from(key), Text::from(value));
        let member = Member {
            name: if wan { "oak.north" } else { "oak" }.into(),
            gossip: Some(([10, 0, 0, 1], if wan { 8302 } else { 8301 }).into()),
            tags: vec![pair("role", "consul"), pair("dc", "north")],
            status: MemberStatus::Alive,
        };
        Some(vec![member])
    }

    fn server_coordinates(&self) -> Pending<'_, Vec<(Text, Coordinate)>> {
        Box::pin(std::future::ready(vec![("oak.north".into(), Coordinate::origin())]))
    }

    fn unconfirmed(&self) -> Vec<Text> {
        self.unconfirmed.lock().unwrap().clone()
    }

    fn confirm_failed(&self, node: Option<&str>) -> usize {
        let mut unconfirmed = self.unconfirmed.lock().unwrap();
        let before = unconfirmed.len();
        unconfirmed.retain(|name| node.is_some_and(|node| !node.eq_ignore_ascii_case(name)));
        before - unconfirmed.len()
    }

    /// All members report an error, because gossip is not encrypted.
    fn keyring(&self, _: KeyOperation, scope: KeyScope) -> Pending<'_, Vec<KeyReport>> {
        let pools = if scope == KeyScope::BothPools { vec![true, false] } else { vec![false] };
        let reports = pools.into_iter().map(|wan| {
            let refused = |member: &Member| {
                (member.name.clone(), "Keyring is empty (encryption not enabled)".to_string())
            };
            let messages = self.members(wan).unwrap_or_default().iter().map(refused).collect();
            let fault = Some("1/1 nodes reported failure".into());
            KeyReport { wan, datacenter: "north".into(), members: 1, fault, messages, ..KeyReport::default() }
        });
        self.done(reports.collect())
    }

    fn fire(&self, event: Event) -> Pending<'_, Result<(), String>> {
        let mut events = self.events.lock().unwrap();
        let event = Event { time: events.len() as u64 + 1, ..event };
        events.push(event.into());
        self.changed.send_replace(());
        self.done(Ok(()))
    }

    fn events(&self) -> Vec<Arc<Event>> {
        self.events.lock().unwrap().clone()
    }

    fn events_changed(&self) -> Pending<'static, ()> {
        let (waiting, mut changed) = (self.wait(), self.changed.subscribe());
        Box::pin(async move {
            let _waiting = waiting;
            let _ = changed.changed().await;
        })
    }

    fn history(&self) -> Vec<Arc<AgentEvent>> {
        self.history.borrow().clone()
    }

    fn history_changed(&self) -> Pending<'static, ()> {
        let (waiting, mut history) = (self.wait(), self.history.subscribe());
        Box::pin(async move {
            let _waiting = waiting;
            let _ = history.changed().await;
        })
    }

    fn host(&self) -> Pending<'static, Vec<u8>> {
        self.done(br#"{"Host":{"os":"linux"}}"#.to_vec())
    }

    fn metrics(self: Arc<Self>) -> Pending<'static, Vec<u8>> {
        self.done(br#"{"Timestamp":"T","Gauges":[]}"#.to_vec())
    }

    /// Returns three intervals and then ends.
    fn metrics_stream(&self) -> ByteStream {
        lines(vec!["{\"Timestamp\":\"1\"}\n", "{\"Timestamp\":\"2\"}\n", "{\"Timestamp\":\"3\"}\n"], None)
    }

    /// Returns one line and never ends.
    fn log_stream(&self, level: Level, json: bool) -> Option<ByteStream> {
        if self.fails.load(Ordering::SeqCst) {
            return None;
        }
        let line = if json { "{}\n" } else { "a line\n" };
        let line = if level < Level::INFO { "low\n" } else { line };
        Some(lines(vec![line], Some(self.wait())))
    }

    fn prometheus(self: Arc<Self>, _catalog: View) -> Pending<'static, Option<String>> {
        self.done((!self.fails.load(Ordering::SeqCst)).then(|| "# TYPE a gauge\na 1\n".to_string()))
    }
}

//! Tests of a datacenter with three servers in one process, which are connected over real sockets with TLS. Clients
//! send requests to any of them, with the rights of its default token.

use std::{net::IpAddr, sync::atomic::AtomicBool};

use lictor_api::http::ForwardHandler;
use lictor_catalog::{
    AclWrite, Bootstrap, COMMAND_VERSION, Command, NodeCoordinate, NodeEntry, Reply, Secret, Text, fold,
};
use lictor_cluster::{Cluster, Rights, Sender};
use lictor_io::net::tls::{self, AuthorityFiles, ConnectionSettings, IdentityFiles, Loaded};
use lictor_raft::{Leadership, Peer};
use lictor_rpc::{
    self as rpc, AgentTls, Description, DnsRequest, DnsResponse, Failure, FollowRequest, FollowResponse,
    Handler, HttpRequest, HttpResponse, Pieces, ProposeRequest, RaftConnection, ReplicaParts, ReplicaRequest,
    ServerIdentity, TokenRequest, TokenResponse,
};
use tokio::sync::watch;
use uuid::Uuid;

use super::*;
use crate::support::Folder;

/// The RPC port of a server.
pub struct RpcServer {
    pub address: SocketAddr,
    pub handler: Arc<RpcHandler>,
    task: JoinHandle<()>,
    stop: CancellationToken,
}

/// Answers requests as an agent does, except DNS queries.
pub struct RpcHandler {
    cluster: Arc<Cluster>,
    http: ForwardHandler,
    /// Whether requests of the HTTP API are received, but never answered.
    pub hangs: AtomicBool,
    /// Whether requests for the rights of tokens are rejected.
    pub rejects_tokens: AtomicBool,
    /// Number of received requests of the HTTP API.
    pub received: watch::Sender<usize>,
}

impl RpcServer {
    pub fn bind() -> rpc::Server {
        rpc::Server::bind(([127, 0, 0, 1], 0).into()).unwrap()
    }

    pub fn start(server: rpc::Server, backend: &Backend, settings: Settings) -> RpcServer {
        let (address, stop) = (server.address(), CancellationToken::new());
        let api = backend.api(Arc::new(ArcSwap::from_pointee(settings)), CancellationToken::new());
        let http = Server::bind(&[], Vec::new()).unwrap().forward_handler(api);
        let (hangs, received) = (AtomicBool::new(false), watch::Sender::new(0));
        let (cluster, rejects_tokens) = (backend.cluster.clone(), AtomicBool::new(false));
        let handler = Arc::new(RpcHandler { cluster, http, hangs, rejects_tokens, received });
        let running = server.run(handler.clone(), Arc::default(), stop.clone());
        let task = tokio::spawn(async move { running.await.unwrap() });
        RpcServer { address, handler, task, stop }
    }

    /// Closes all connections without finishing requests.
    pub fn kill(&self) {
        self.stop.cancel();
        self.task.abort();
    }
}

impl Handler for RpcHandler {
    fn node(self: Arc<Self>, name: Text, _: Secret) -> rpc::Pending<Result<Option<Arc<NodeEntry>>, Failure>> {
        Box::pin(std::future::ready(Ok(self.cluster.read_source().catalog().node(&fold(&name)).cloned())))
    }

    fn propose(self: Arc<Self>, request: ProposeRequest) -> rpc::Pending<Result<Reply, Failure>> {
        let sender = if request.forwarded { Sender::Server } else { Sender::ClientAgent };
        let command = request.command.unwrap();
        Box::pin(async move {
            let rights = Rights::OfToken(&request.token);
            Ok(self
                .cluster
                .require_server()?
                .propose_via_leader(sender, command, rights, request.attribution)
                .await?)
        })
    }

    fn http(
        self: Arc<Self>,
        request: HttpRequest,
        body: Pieces,
    ) -> rpc::Pending<Result<(HttpResponse, Pieces), Failure>> {
        Box::pin(async move {
            self.received.send_modify(|requests| *requests += 1);
            if self.hangs.load(Ordering::SeqCst) {
                std::future::pending::<()>().await;
            }
            self.http.answer(None, request, body).await
        })
    }

    fn replica(self: Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        self.cluster.require_server()?.feed_replica(request)
    }

    fn dns(self: Arc<Self>, _: DnsRequest) -> rpc::Pending<Result<DnsResponse, Failure>> {
        Box::pin(std::future::ready(Err(Failure::NoLeader)))
    }

    fn coordinate(self: Arc<Self>, _: NodeCoordinate, _: Secret) -> rpc::Pending<Result<(), Failure>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn token(self: Arc<Self>, request: TokenRequest) -> rpc::Pending<Result<TokenResponse, Failure>> {
        Box::pin(async move {
            match self.rejects_tokens.load(Ordering::Relaxed) {
                true => Err(Failure::Other("overloaded".into())),
                false => self.cluster.token_resolver().describe(request).await,
            }
        })
    }

    fn describe(self: Arc<Self>) -> rpc::Pending<Result<Description, Failure>> {
        Box::pin(std::future::ready(Err(Failure::NoLeader)))
    }

    fn follow(self: Arc<Self>, _: FollowRequest) -> rpc::Pending<Result<FollowResponse, Failure>> {
        Box::pin(std::future::ready(Err(Failure::NoLeader)))
    }

    fn identity(&self) -> Option<Arc<ServerIdentity>> {
        None
    }

    fn raft_connection(self: Arc<Self>) -> Box<dyn RaftConnection> {
        Box::new(self.cluster.raft().unwrap().answer_connection())
    }

    fn is_server(&self, _: IpAddr) -> bool {
        true
    }
}

/// One of several servers.
struct TestServer {
    http: Running,
    rpc: RpcServer,
}

struct Servers(Vec<TestServer>);

impl Servers {
    /// Starts three servers, and returns once all of them know the leader.
    async fn start(leader_wait: Duration) -> Servers {
        let (mut servers, tls, secret) = (Vec::new(), server_tls(), Secret(support::security::ROOT.into()));
        for number in 1..=3 {
            let listener = RpcServer::bind().with_tls(tls.clone());
            let name = format!("server-{number}").as_str().into();
            let peer = Peer { node_id: Uuid::from_u128(number), name, address: listener.address() };
            let backend = Backend::peer(
                peer,
                rpc::Settings { tls: Some(tls.clone()), ..backend::waiting_for(leader_wait) },
                secret.clone(),
            )
            .await;
            let rpc = RpcServer::start(listener, &backend, Settings::default());
            servers.push(TestServer { http: Running::with_backend(Settings::default(), backend), rpc });
        }
        let servers = Servers(servers);
        let peer = |server: &TestServer| {
            let identity = server.http.backend.cluster.identity();
            let (node_id, name) = (identity.node_id, identity.node_name.clone());
            (server.raft().id(), Peer { node_id, name, address: server.rpc.address })
        };
        servers.0[0].raft().initialize(servers.0.iter().map(peer).collect()).await.unwrap();
        for server in &servers.0 {
            server.wait_until(|leadership| *leadership != Leadership::None).await;
        }
        // No task of a leader runs here, so the test creates the first token.
        let bootstrap =
            Bootstrap { accessor: Uuid::from_u128(1 << 100), secret, now: 1, ..Bootstrap::default() };
        for write in [AclWrite::prepare(1), AclWrite::Bootstrap(Box::new(bootstrap))] {
            let cluster = &servers.0[0].http.backend.cluster;
            servers.0.iter().for_each(|server| server.raft().set_command_version(COMMAND_VERSION));
            let leader = servers.0.iter().find(|server| server.raft().is_leader());
            let leader = leader.map_or(cluster, |server| &server.http.backend.cluster);
            leader.server().unwrap().propose_unchecked(Command::Acl(write), None).await.unwrap().unwrap();
        }
        servers
    }

    /// Returns the addresses of the HTTP APIs, that of the leader first.
    fn apis(&self) -> Vec<SocketAddr> {
        let mut servers: Vec<&TestServer> = self.0.iter().collect();
        servers.sort_by_key(|server| !server.raft().is_leader());
        servers.iter().map(|server| server.http.addr).collect()
    }

    /// Ends a server without a transfer of its leadership.
    async fn kill(&mut self, api: SocketAddr) {
        let at = self.0.iter().position(|server| server.http.addr == api).unwrap();
        let TestServer { http, rpc } = self.0.remove(at);
        rpc.kill();
        http.backend.stop_raft().await;
        http.task.abort();
    }
}

/// Returns the settings of a server that verifies all certificates.
fn server_tls() -> AgentTls {
    let folder = Folder::new();
    let [ca, certificate, key] = support::security::write_certificates(&folder, "server.north.consul");
    let internal_rpc = ConnectionSettings {
        authorities: Some(AuthorityFiles::File(ca)),
        identity: Some(IdentityFiles { certificate, key }),
        verify_incoming: true,
        verify_outgoing: true,
        verify_server_hostname: true,
        ..ConnectionSettings::default()
    };
    let loaded = Loaded::load(&tls::Settings { internal_rpc, ..Default::default() }).unwrap();
    AgentTls::new(Arc::new(loaded.into()), "consul.", &"north".into())
}

impl TestServer {
    fn raft(&self) -> &lictor_raft::Raft {
        self.http.backend.cluster.raft().unwrap()
    }

    async fn wait_until(&self, is_reached: impl FnMut(&Leadership) -> bool) {
        let mut leadership = self.raft().leadership();
        timeout(DEADLINE, leadership.wait_for(is_reached)).await.expect("the leader changes").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_server_answers_all_requests() {
    let servers = Servers::start(DEADLINE).await;
    let apis = servers.apis();
    for (number, writer) in apis.iter().enumerate() {
        let (path, value) = (format!("/v1/kv/{number}"), format!("value {number}"));
        assert_eq!(put(*writer, &format!("{path}?cas=0"), &value).await.text(), "true");
        for reader in &apis {
            for mode in ["", "&consistent"] {
                let read = get(*reader, &format!("{path}?raw{mode}")).await;
                assert_eq!(
                    (read.status, read.text()),
                    (200, value.as_str()),
                    "a read returns the last write"
                );
                let contact = ["x-consul-knownleader", "x-consul-lastcontact"].map(|name| read.header(name));
                assert_eq!(contact, [Some("true"), Some("0")], "the leader has answered");
            }
        }
    }
    // A follower forwards a blocking query to the leader.
    let (leader, follower) = (apis[0], apis[1]);
    let index = index(&get(follower, "/v1/kv/0").await);
    let query = tokio::spawn(async move { get(follower, &format!("/v1/kv/0?raw&index={index}")).await });
    let leading = servers.0.iter().find(|server| server.http.addr == leader).unwrap();
    settle(&leading.http, 1).await;
    put(apis[2], "/v1/kv/0", "changed").await;
    assert_eq!(response_of(query).await.text(), "changed");
    // Errors are those of the leader, with Consul's prefix.
    let refused = put(follower, "/v1/session/create", r#"{"Node":"nowhere"}"#).await;
    assert!(refused.text().starts_with("rpc error making call: apply failed: "), "{refused:?}");
    let leader_address = get(leader, "/v1/status/leader").await;
    assert_eq!(get(follower, "/v1/status/leader").await.text(), leader_address.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_continue_at_the_next_leader() {
    let mut servers = Servers::start(DEADLINE).await;
    let apis = servers.apis();
    let (leader, follower) = (apis[0], apis[1]);
    put(follower, "/v1/kv/a", "1").await;
    let index = index(&get(follower, "/v1/kv/a").await);
    let query = tokio::spawn(async move { get(follower, &format!("/v1/kv/a?raw&index={index}")).await });
    let leading = servers.0.iter().find(|server| server.http.addr == leader).unwrap();
    settle(&leading.http, 1).await;
    servers.kill(leader).await;
    // Nothing is sent to a leader that is gone, so this write is safe to repeat.
    assert_eq!(put(apis[2], "/v1/kv/b?cas=0", "2").await.text(), "true");
    assert_eq!(get(follower, "/v1/kv/b?raw").await.text(), "2");
    assert!(!query.is_finished(), "the blocking query still waits for a change: {:?}", query.await);
    put(apis[2], "/v1/kv/a", "3").await;
    assert_eq!(response_of(query).await.text(), "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_without_a_majority_answers_only_stale_reads() {
    let mut servers = Servers::start(Duration::from_secs(1)).await;
    let apis = servers.apis();
    put(apis[0], "/v1/catalog/register", WEB).await;
    let last = apis[0];
    let leading = servers.0.iter().position(|server| server.http.addr == last).unwrap();
    let index = index(&get(last, "/v1/catalog/nodes").await);
    let query = wait_for(&servers.0[leading].http, "/v1/catalog/nodes", index).await;
    let stale_query = wait_for(&servers.0[leading].http, "/v1/catalog/nodes?stale", index).await;
    servers.kill(apis[1]).await;
    servers.kill(apis[2]).await;
    servers.0[0].wait_until(|leadership| *leadership == Leadership::None).await;
    let refused = |answer: Answer| assert_eq!((answer.status, answer.text()), (500, "No cluster leader"));
    refused(response_of(query).await);
    refused(get(last, "/v1/catalog/nodes").await);
    refused(get(last, "/v1/catalog/nodes?consistent").await);
    refused(put(last, "/v1/kv/a", "x").await);
    let stale = get(last, "/v1/catalog/nodes?stale").await;
    assert_eq!((stale.status, stale.header("x-consul-knownleader")), (200, Some("false")));
    assert!(stale.header("x-consul-lastcontact").unwrap().parse::<u64>().unwrap() > 0);
    assert_eq!(get(last, "/v1/catalog/nodes?max_stale=1h").await.status, 200);
    refused(get(last, "/v1/catalog/nodes?max_stale=1ms").await);
    assert!(!stale_query.is_finished(), "a blocking query that may be stale continues");
}

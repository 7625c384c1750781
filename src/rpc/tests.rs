//! Tests of the RPC client and server over real connections.

mod cancellation;
mod lanes;
mod long_work;
mod one_server;
mod retries;
mod secure;

use std::{
    collections::VecDeque,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinHandle,
    time::timeout,
};
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;

use super::*;
use lictor_catalog::{
    Answer, Applied, Catalog, Check, Command, Node, NodeCoordinate, NodeEntry, Register, Reply, Secret,
    Service, Status, Target, Text, fold,
};

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const DEADLINE: Duration = Duration::from_secs(30);

/// A handler with a catalog in memory.
struct Memory {
    catalog: watch::Sender<Arc<Catalog>>,
    /// Errors for the next proposals. Once it is empty, proposals succeed.
    errors: Mutex<VecDeque<Failure>>,
    log: Mutex<Vec<String>>,
    /// Addresses of other servers.
    servers: Mutex<Vec<IpAddr>>,
    identity: Mutex<Option<Arc<ServerIdentity>>>,
}

impl Memory {
    fn new() -> Arc<Memory> {
        let catalog = watch::channel(Arc::new(Catalog::default())).0;
        Arc::new(Memory {
            catalog,
            errors: Mutex::default(),
            log: Mutex::default(),
            servers: Mutex::default(),
            identity: Mutex::default(),
        })
    }

    fn apply(&self, command: Command) -> Reply {
        let mut reply = None;
        self.catalog.send_modify(|catalog| reply = Some(Arc::make_mut(catalog).apply(command).0));
        reply.unwrap()
    }

    fn record(&self, what: String) {
        self.log.lock().unwrap().push(what);
    }

    fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut self.log.lock().unwrap())
    }
}

impl Handler for Memory {
    fn node(self: Arc<Self>, name: Text, _: Secret) -> Pending<Result<Option<Arc<NodeEntry>>, Failure>> {
        let node = self.catalog.borrow().node(&fold(&name)).cloned();
        Box::pin(std::future::ready(Ok(node)))
    }

    fn propose(self: Arc<Self>, request: ProposeRequest) -> Pending<Result<Reply, Failure>> {
        if request.forwarded {
            self.record("forwarded".into());
        }
        let errors = self.errors.lock().unwrap().pop_front();
        self.record(format!("propose {}", errors.is_none()));
        let reply = errors.map_or_else(|| Ok(self.apply(request.command.unwrap())), Err);
        Box::pin(std::future::ready(reply))
    }

    /// Records the request and returns its body.
    fn http(
        self: Arc<Self>,
        request: HttpRequest,
        mut body: Pieces,
    ) -> Pending<Result<(HttpResponse, Pieces), Failure>> {
        Box::pin(async move {
            self.record(format!(
                "{} {} for {} on {}",
                request.method,
                request.uri,
                request.source.unwrap(),
                request.node
            ));
            if request.uri == "/computes" {
                long_work::compute_until_changed(&self);
            }
            if request.uri == "/waits" {
                let guard = DropRecorder(self.clone(), "cancelled");
                std::future::pending::<()>().await;
                drop(guard);
            }
            if request.forwarded {
                self.record("forwarded".into());
            }
            let headers = request.headers;
            if request.uri == "/large" {
                body = Box::pin(tokio_stream::once(Ok(vec![3; 10 << 20].into())));
            }
            if request.uri == "/whole" {
                let (mut bytes, mut pieces) = (0, 0);
                while let Some(piece) = body.next().await {
                    bytes += piece.unwrap().len();
                    pieces += 1;
                }
                self.record(format!("{bytes} bytes in more pieces than 3: {}", pieces > 3));
                body = Box::pin(tokio_stream::once(Ok(Bytes::from("done"))));
            }
            Ok((HttpResponse { status: 202, headers, ..HttpResponse::default() }, body))
        })
    }

    fn is_quick(&self, request: &HttpRequest) -> bool {
        request.uri == "/x"
    }

    fn dns(self: Arc<Self>, request: DnsRequest) -> Pending<Result<DnsResponse, Failure>> {
        Box::pin(std::future::ready(Ok(DnsResponse {
            reply: request.packet,
            left: request.settings,
            unsure: request.tcp,
            name_exists: true,
            name_is_missing: request.tcp,
            is_of_target: false,
        })))
    }

    fn coordinate(self: Arc<Self>, coordinate: NodeCoordinate, _: Secret) -> Pending<Result<(), Failure>> {
        self.record(format!("coordinate of {}", coordinate.node));
        Box::pin(std::future::ready(Ok(())))
    }

    fn token(self: Arc<Self>, request: TokenRequest) -> Pending<Result<TokenResponse, Failure>> {
        self.record(format!("token of {}, forwarded: {}", request.datacenter, request.forwarded));
        Box::pin(std::future::ready(Ok(TokenResponse::default())))
    }

    /// Sends two parts. The stream stays open.
    fn replica(self: Arc<Self>, _: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        if let Some(error) = self.errors.lock().unwrap().pop_front() {
            return Err(error);
        }
        let guard = DropRecorder(self, "replica closed");
        let end = tokio_stream::pending().map(move |part| (part, &guard).0);
        Ok(Box::pin(tokio_stream::iter([1, 2].map(replica_part)).chain(end)))
    }

    fn describe(self: Arc<Self>) -> Pending<Result<Description, Failure>> {
        let description = Description { raft_id: u64::MAX, ..Description::default() };
        Box::pin(std::future::ready(Ok(description)))
    }

    fn follow(self: Arc<Self>, request: FollowRequest) -> Pending<Result<FollowResponse, Failure>> {
        let response = FollowResponse { accepted: request.group.len() == 3, raft_id: 7 };
        Box::pin(std::future::ready(Ok(response)))
    }

    fn identity(&self) -> Option<Arc<ServerIdentity>> {
        self.identity.lock().unwrap().clone()
    }

    fn raft_connection(self: Arc<Self>) -> Box<dyn RaftConnection> {
        Box::new(lanes::Echo(DropRecorder(self, "connection ended")))
    }

    fn is_server(&self, address: IpAddr) -> bool {
        self.servers.lock().unwrap().contains(&address)
    }
}

/// Records a text when it is dropped.
struct DropRecorder(Arc<Memory>, &'static str);

impl Drop for DropRecorder {
    fn drop(&mut self) {
        self.0.record(self.1.into());
    }
}

struct Running {
    address: SocketAddr,
    counters: Arc<Counters>,
    stop: CancellationToken,
    task: JoinHandle<std::io::Result<()>>,
}

impl Running {
    fn start(memory: &Arc<Memory>, limits: Limits) -> Running {
        Running::start_server(Server::bind((HERE, 0).into()).unwrap(), memory, limits)
    }

    fn start_server(server: Server, memory: &Arc<Memory>, limits: Limits) -> Running {
        let (address, counters, stop) =
            (server.address(), server.counters().clone(), CancellationToken::new());
        let limits = Arc::new(ArcSwap::from_pointee(limits));
        let task = tokio::spawn(server.run(memory.clone(), limits, stop.clone()));
        Running { address, counters, stop, task }
    }

    async fn stop(self) {
        self.stop.cancel();
        timeout(DEADLINE, self.task).await.unwrap().unwrap().unwrap();
    }
}

fn client(servers: &[SocketAddr]) -> Client {
    client_with_tls(servers, None)
}

fn client_with_tls(servers: &[SocketAddr], tls: Option<AgentTls>) -> Client {
    let leader_wait = Duration::from_millis(200);
    let settings =
        Settings { local_address: HERE, leader_wait, time_limit: DEADLINE, tls, ..Settings::default() };
    let client = Client::new(settings, CancellationToken::new());
    let address = |address: &SocketAddr| Address { name: address.to_string().into(), address: *address };
    client.update(&servers.iter().map(address).collect::<Vec<_>>(), servers.len());
    client
}

fn register(service: &str, output: &str) -> Command {
    let node = Node { name: "Oak".into(), address: "10.0.0.1".into(), ..Node::default() };
    let own = Service { id: service.into(), name: service.into(), ..Service::default() };
    let check = Check {
        id: format!("of-{service}").as_str().into(),
        service_id: service.into(),
        output: output.into(),
        status: Status::Passing,
        ..Check::default()
    };
    let register = Register { node, service: Some(own), checks: vec![check], ..Register::default() };
    Command::Register(Box::new(register))
}

fn http_request(method: &str, uri: &str) -> HttpRequest {
    HttpRequest {
        method: method.into(),
        uri: uri.into(),
        headers: vec![("accept".into(), "text/plain".into())],
        node: "elm".into(),
        source: Some(HERE),
        forwarded: false,
        ..HttpRequest::default()
    }
}

fn replica_part(number: u8) -> ReplicaPart {
    ReplicaPart { rows: vec![number; 100_000].into(), ..ReplicaPart::default() }
}

async fn read_all(mut pieces: Pieces) -> Vec<u8> {
    let mut all = Vec::new();
    while let Some(piece) = pieces.next().await {
        all.extend_from_slice(&piece.unwrap());
    }
    all
}

async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, poll).await.unwrap_or_else(|_| panic!("timed out: {what}"));
}

#[tokio::test]
async fn all_methods_return_the_response_of_the_handler() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let client = client(&[running.address]);
    let reply =
        client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap();
    assert_eq!(reply, Ok(Applied { index: 1, changed: true, answer: Answer::Done }));
    let refused = Command::Deregister { node: Text::default(), target: Target::Node };
    assert_eq!(
        client.propose(&refused, &Secret::default(), Attribution::default()).await.unwrap(),
        memory.apply(refused.clone()),
        "the client receives the catalog's error"
    );
    let dns = DnsRequest {
        packet: "q".into(),
        tcp: true,
        from: Some(HERE),
        settings: "s".into(),
        ..DnsRequest::default()
    };
    let response = client.dns(&dns, DEADLINE).await.unwrap();
    assert_eq!(
        response,
        DnsResponse {
            reply: "q".into(),
            left: "s".into(),
            unsure: true,
            name_exists: true,
            name_is_missing: true,
            is_of_target: false
        }
    );
    let coordinate = NodeCoordinate { node: "oak".into(), ..NodeCoordinate::default() };
    client.coordinate(&coordinate, &Secret::default()).await.unwrap();
    assert_eq!(memory.take_log(), ["propose true", "propose true", "coordinate of oak"]);
    let token = TokenRequest { datacenter: "north".into(), ..TokenRequest::default() };
    for client in [client.clone(), client.at(running.address)] {
        client.token(&token, DEADLINE).await.unwrap();
    }
    let expected = ["token of north, forwarded: false", "token of north, forwarded: true"];
    assert_eq!(memory.take_log(), expected);
    assert_eq!(
        (running.counters.accepted.get(), running.counters.requests.get()),
        (1, 6),
        "all calls share one connection"
    );
    running.stop().await;
}

#[tokio::test]
async fn rows_of_a_node_are_sent_only_if_they_changed() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let (client, oak) = (client(&[running.address]), Text::from("oak"));
    let node = async |known: Bytes| client.node(&oak, &known, Secret::default()).await;
    let digest = || Rows::digest(memory.catalog.borrow().node("oak").map(|home| &**home));
    assert_eq!(node(digest()).await, Ok(None), "a missing node has an empty digest");
    // These rows do not fit into one message.
    let output = "x".repeat(4096);
    (0..2_000).for_each(|n| drop(memory.apply(register(&format!("web-{n}"), &output))));
    let rows = node(Bytes::new()).await.unwrap().unwrap();
    assert_eq!((rows.services.len(), rows.services[7].checks.len()), (2_000, 1));
    // Large tags and notes also fill messages, even those of a single service.
    let tag = "x".repeat(200_000);
    for n in 0..40 {
        let (node, id) =
            (Node { name: "Ash".into(), address: "10.0.0.2".into(), ..Node::default() }, format!("big-{n}"));
        let own = Service {
            id: id.as_str().into(),
            name: "big".into(),
            tags: vec![tag.as_str().into()].into(),
            ..Service::default()
        };
        let check = |n| Check {
            id: format!("{id}-{n}").as_str().into(),
            service_id: id.as_str().into(),
            status: Status::Passing,
            notes: tag.as_str().into(),
            ..Check::default()
        };
        let checks = if n == 7 { (0..30).map(check).collect() } else { Vec::new() };
        let register = Register { node, service: Some(own), checks, ..Register::default() };
        memory.apply(Command::Register(Box::new(register))).unwrap();
    }
    let ash = client.node(&"ash".into(), &Bytes::new(), Secret::default()).await.unwrap().unwrap();
    assert_eq!(ash, Rows::of(memory.catalog.borrow().node("ash").map(|home| &**home)));
    let max = ash.services.iter().map(|service| service.checks.len()).max();
    assert_eq!((ash.services.len(), max), (40, Some(30)));
    assert_eq!(node(digest()).await, Ok(None));
    let known = digest();
    memory.apply(register("db", "")).unwrap();
    assert_eq!(node(known).await.unwrap().unwrap().services.len(), 2_001);
    running.stop().await;
}

#[tokio::test]
async fn large_bodies_are_sent_in_both_directions() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let client = client(&[running.address]);
    let large = Bytes::from(vec![7; 20 << 20]);
    let (response, pieces) =
        client.http(http_request("PUT", "/x?y"), Body::Whole(large.clone()), false, DEADLINE).await.unwrap();
    assert_eq!((response.status, response.headers), (202, http_request("", "").headers));
    assert!(read_all(pieces).await == large, "the body is returned unchanged");
    let parts: Vec<_> = (0..100).map(|_| Ok(Bytes::from(vec![1; 100_000]))).collect();
    let coming = Body::Stream(Box::pin(tokio_stream::iter(parts)));
    let (_, pieces) = client.http(http_request("PUT", "/whole"), coming, false, DEADLINE).await.unwrap();
    assert_eq!(read_all(pieces).await, b"done");
    let (_, pieces) =
        client.http(http_request("GET", "/large"), Body::Whole(Bytes::new()), true, DEADLINE).await.unwrap();
    assert_eq!(read_all(pieces).await.len(), 10 << 20, "a large piece is split");
    let expected = [
        "PUT /x?y for 127.0.0.1 on elm",
        "PUT /whole for 127.0.0.1 on elm",
        "10000000 bytes in more pieces than 3: true",
        "GET /large for 127.0.0.1 on elm",
    ];
    assert_eq!(memory.take_log(), expected);
    running.stop().await;
}

#[tokio::test]
async fn requests_are_cancelled_when_the_client_stops_waiting() {
    let memory = Memory::new();
    let running = Running::start(&memory, Limits::default());
    let client = client(&[running.address]);
    let body = || Body::Whole(Bytes::new());
    let waiting = client.http(http_request("GET", "/waits"), body(), true, Duration::from_millis(50)).await;
    assert_eq!(waiting.err().unwrap().to_string(), "rpc error making call: i/o deadline reached");
    wait_until("the server cancels the request", || {
        memory.log.lock().unwrap().iter().any(|entry| entry == "cancelled")
    })
    .await;
    memory.take_log();
    let asking = tokio::spawn(async move {
        let _never = client.http(http_request("GET", "/waits"), body(), true, DEADLINE).await;
    });
    wait_until("the server receives the request", || !memory.log.lock().unwrap().is_empty()).await;
    asking.abort();
    wait_until("the server cancels the request", || {
        memory.log.lock().unwrap().iter().any(|entry| entry == "cancelled")
    })
    .await;
    running.stop().await;
}

#[tokio::test]
async fn connections_are_limited_and_closed_without_a_request() {
    let memory = Memory::new();
    let limits = Limits { connections_per_address_max: 2, handshake_wait: Duration::from_millis(100) };
    let running = Running::start(&memory, limits);
    let mut silent = TcpStream::connect(running.address).await.unwrap();
    let ended = timeout(DEADLINE, silent.read(&mut [0; 64])).await.unwrap();
    assert!(matches!(ended, Ok(_) | Err(_)), "the connection is closed, perhaps after a SETTINGS frame");
    let ended = timeout(DEADLINE, async { while silent.read(&mut [0; 64]).await.is_ok_and(|n| n > 0) {} });
    ended.await.expect("connections without a request are closed");
    wait_until("the first connection was accepted", || running.counters.accepted.get() == 1).await;
    let (one, two, three) =
        (client(&[running.address]), client(&[running.address]), client(&[running.address]));
    let dns = DnsRequest { packet: "q".into(), ..DnsRequest::default() };
    let is_answered = async |client: &Client| client.dns(&dns, DEADLINE).await.is_ok();
    wait_until("no connection was rejected", || running.counters.turned_away.get() == 0).await;
    assert!(is_answered(&one).await && is_answered(&two).await);
    assert!(!is_answered(&three).await);
    assert!(running.counters.turned_away.get() >= 1);
    running.stop().await;
}

/// Messages from older and newer versions can be decoded.
#[test]
fn messages_tolerate_unknown_and_missing_fields() {
    #[derive(serde::Serialize)]
    struct Tomorrow {
        packet: Bytes,
        tcp: bool,
        more: Vec<u64>,
    }
    let tomorrow = Tomorrow { packet: "q".into(), tcp: true, more: vec![1, 2] };
    let read: DnsRequest =
        lictor_catalog::msgpack::decode(&lictor_catalog::msgpack::encode(&tomorrow).unwrap()).unwrap();
    assert_eq!(read, DnsRequest { packet: "q".into(), tcp: true, ..DnsRequest::default() });
    let empty: HttpResponse = lictor_catalog::msgpack::decode(&[0x80]).unwrap();
    assert_eq!(empty, HttpResponse::default());
}

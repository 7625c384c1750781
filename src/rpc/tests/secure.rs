//! Tests of connections with TLS.

use std::{
    fs,
    sync::atomic::{AtomicUsize, Ordering},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    date_time_ymd,
};

use super::{
    lanes::{lanes_with_tls, wait_for},
    *,
};
use lictor_catalog::Secret;
use lictor_io::net::tls::{
    AuthorityFiles, AutoEncrypt, ConnectionSettings, IdentityFiles, Loaded, MeshAgents, Tls,
};
use tokio::sync::Notify;

/// An authority that signs certificates. Its files are deleted with it.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: tempfile::TempDir,
}

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("ca.pem"), issuer.pem()).unwrap();
        Authority { issuer, folder }
    }

    /// Creates a certificate with this name. Returns settings with it and with this authority.
    fn identity(&self, name: &str) -> ConnectionSettings {
        self.identity_until(name, 4096)
    }

    fn identity_until(&self, name: &str, year: i32) -> ConnectionSettings {
        self.identity_with(name, year, None)
    }

    fn identity_with(&self, name: &str, year: i32, uri: Option<&str>) -> ConnectionSettings {
        let mut params = CertificateParams::new(vec![name.into()]).unwrap();
        params.subject_alt_names.extend(uri.map(|uri| rcgen::SanType::URI(uri.try_into().unwrap())));
        params.not_after = date_time_ymd(year, 1, 1);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let file = |kind: &str| self.folder.path().join(format!("{name}-{year}-{kind}.pem"));
        let identity = IdentityFiles { certificate: file("certificate"), key: file("key") };
        fs::write(&identity.certificate, params.signed_by(&key, &self.issuer).unwrap().pem()).unwrap();
        fs::write(&identity.key, key.serialize_pem()).unwrap();
        ConnectionSettings { identity: Some(identity), ..self.trust() }
    }

    /// Returns settings with this authority, and without a certificate.
    fn trust(&self) -> ConnectionSettings {
        let authorities = Some(AuthorityFiles::File(self.folder.path().join("ca.pem")));
        ConnectionSettings { authorities, ..ConnectionSettings::default() }
    }
}

const SERVER: &str = "server.dc1.consul";
const CLIENT: &str = "client.dc1.consul";

fn agent_tls(internal_rpc: ConnectionSettings) -> AgentTls {
    let settings = lictor_io::net::tls::Settings { internal_rpc, ..Default::default() };
    let certificates: Tls = Loaded::load(&settings).unwrap().into();
    AgentTls::new(Arc::new(certificates), "consul.", &"dc1".into())
}

fn incoming(settings: ConnectionSettings) -> ConnectionSettings {
    ConnectionSettings { verify_incoming: true, ..settings }
}

fn outgoing(settings: ConnectionSettings) -> ConnectionSettings {
    ConnectionSettings { verify_outgoing: true, ..settings }
}

fn check_name(settings: ConnectionSettings) -> ConnectionSettings {
    ConnectionSettings { verify_outgoing: true, verify_server_hostname: true, ..settings }
}

fn start(memory: &Arc<Memory>, settings: ConnectionSettings, limits: Limits) -> Running {
    let server = Server::bind((HERE, 0).into()).unwrap().with_tls(agent_tls(settings));
    Running::start_server(server, memory, limits)
}

#[tokio::test]
async fn handshake_between_agents_uses_x25519_without_a_second_hello() {
    let authority = Authority::new();
    let accepting = agent_tls(incoming(authority.identity(SERVER))).incoming().unwrap();
    let connecting = agent_tls(check_name(authority.identity(CLIENT))).outgoing().unwrap();
    let (one, other) = tokio::io::duplex(1 << 16);
    let (_accepted, connected) = tokio::try_join!(
        tokio_rustls::TlsAcceptor::from(accepting).accept(one),
        tokio_rustls::TlsConnector::from(connecting).connect(SERVER.try_into().unwrap(), other),
    )
    .unwrap();
    let (_, tls) = connected.get_ref();
    assert_eq!(tls.negotiated_key_exchange_group().unwrap().name(), rustls::NamedGroup::X25519);
    assert_eq!(tls.handshake_kind(), Some(rustls::HandshakeKind::Full));
}

#[tokio::test]
async fn all_kinds_of_requests_work_over_tls() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let running = start(&memory, incoming(authority.identity(SERVER)), Limits::default());
    let tls = agent_tls(check_name(authority.identity(SERVER)));
    let client = client_with_tls(&[running.address], Some(tls.clone()));
    let large = Bytes::from(vec![7; 20 << 20]);
    let (_, pieces) =
        client.http(http_request("PUT", "/x"), Body::Whole(large.clone()), false, DEADLINE).await.unwrap();
    assert!(read_all(pieces).await == large, "the body is returned unchanged");
    assert_eq!(client.describe(running.address).await.unwrap().raft_id, u64::MAX);
    let mut stream = client.replica(ReplicaRequest::default(), &[]).await.unwrap();
    for number in [1, 2] {
        assert!(stream.next().await.unwrap() == replica_part(number), "part {number} is complete");
    }
    drop(stream);
    wait_for(&memory, "replica closed").await;
    let lanes = lanes_with_tls(Some(tls));
    let large = Bytes::from(vec![7; 64 << 20]);
    for request in ["a".into(), "".into(), large] {
        assert!(lanes.call(running.address, Lane::Log, request.clone()).await == Ok(request));
    }
    assert_eq!(running.counters.accepted.get(), 3, "the requests of a lane share a connection");
    drop(lanes);
    wait_for(&memory, "connection ended").await;
    running.stop().await;
}

#[tokio::test]
async fn end_of_a_replica_connection_is_described_in_plain_words() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let running = start(&memory, incoming(authority.identity(SERVER)), Limits::default());
    let client = client_with_tls(&[running.address], Some(agent_tls(check_name(authority.identity(CLIENT)))));
    let mut stream = client.replica(ReplicaRequest::default(), &[]).await.unwrap();
    for _ in [1, 2] {
        stream.next().await.unwrap();
    }
    running.stop().await;
    let closed = Some(CallError::Broken("the server has closed the connection".into()));
    assert_eq!(timeout(DEADLINE, stream.next()).await.unwrap().err(), closed);
}

/// `verify_incoming` is false, as during the switch to TLS.
#[tokio::test]
async fn server_accepts_connections_with_and_without_tls() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let running = start(&memory, authority.identity(SERVER), Limits::default());
    for settings in [ConnectionSettings::default(), outgoing(authority.identity(SERVER))] {
        let tls = Some(agent_tls(settings));
        let client = client_with_tls(&[running.address], tls.clone());
        client
            .propose(&register("web", ""), &Secret::default(), Attribution::default())
            .await
            .unwrap()
            .unwrap();
        client.describe(running.address).await.unwrap();
        client.replica(ReplicaRequest::default(), &[]).await.unwrap();
        assert_eq!(lanes_with_tls(tls).call(running.address, Lane::Log, "a".into()).await, Ok("a".into()));
    }
    // A certificate is optional, but only servers may use Raft.
    let client = client_with_tls(&[running.address], Some(agent_tls(outgoing(authority.trust()))));
    client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap().unwrap();
    let error = client.describe(running.address).await.unwrap_err().to_string();
    let expected =
        "rpc error making call: only servers may do this: no certificate for server.dc1.consul was sent";
    assert_eq!(error, expected);
    running.stop().await;
}

#[tokio::test]
async fn requests_between_servers_need_the_certificate_of_a_server() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let running = start(&memory, incoming(authority.identity(SERVER)), Limits::default());
    for name in [CLIENT, "server.dc2.consul"] {
        let tls = Some(agent_tls(outgoing(authority.identity(name))));
        let client = client_with_tls(&[running.address], tls.clone());
        client
            .propose(&register("web", ""), &Secret::default(), Attribution::default())
            .await
            .unwrap()
            .unwrap();
        client.replica(ReplicaRequest::default(), &[]).await.unwrap();
        wait_for(&memory, "replica closed").await;
        memory.take_log();
        let reason = format!("only servers may do this: certificate is valid for {name}, not {SERVER}");
        let error = lanes_with_tls(tls).call(running.address, Lane::Control, "a".into()).await;
        assert_eq!(error, Err(LaneError::Denied(reason.clone())));
        assert_eq!(client.describe(running.address).await, Err(CallError::Denied(reason.clone())));
        let request = FollowRequest { group: vec![uuid::Uuid::nil(); 3] };
        assert_eq!(client.follow(running.address, &request).await, Err(CallError::Denied(reason.clone())));
        let shared = client.share_names(running.address, &Default::default()).await;
        assert_eq!(shared, Err(CallError::Denied(reason.clone())));
        let preparation = ReplicaRequest { is_preparation: true, ..ReplicaRequest::default() };
        assert_eq!(client.replica(preparation, &[]).await.map(drop), Err(CallError::Denied(reason)));
        assert!(memory.take_log().is_empty(), "the handler receives nothing");
    }
    running.stop().await;
}

/// The mesh has the same root as `ca_file`, and its certificates have the name of a server.
#[tokio::test]
async fn certificate_of_the_mesh_never_identifies_a_server() {
    const AGENTS: &str = "spiffe://1.consul/agent/client/dc/dc1/id/";
    let (authority, memory) = (Authority::new(), Memory::new());
    let of_mesh = |uri| authority.identity_with(SERVER, 4000, Some(uri));
    let auto_encrypt = AutoEncrypt { allows: true, ..AutoEncrypt::default() };
    let internal_rpc = incoming(authority.identity(SERVER));
    let settings = lictor_io::net::tls::Settings { internal_rpc, auto_encrypt, ..Default::default() };
    let tls = Arc::new(Tls::from(Loaded::load(&settings).unwrap()));
    let root = authority.issuer.der().clone();
    tls.change_automatic(|automatic| automatic.agents = MeshAgents::new(AGENTS.into(), [root]));
    // A reload keeps the roots.
    tls.replace(Loaded::load(&settings).unwrap());
    let server =
        Server::bind((HERE, 0).into()).unwrap().with_tls(AgentTls::new(tls, "consul", &"dc1".into()));
    let running = Running::start_server(server, &memory, Limits::default());
    let client = |settings| client_with_tls(&[running.address], Some(agent_tls(outgoing(settings))));
    let (command, token) = (register("web", ""), Secret::default());

    let agent = client(of_mesh("spiffe://1.consul/agent/client/dc/dc1/id/elm"));
    agent.propose(&command, &token, Attribution::default()).await.unwrap().unwrap();
    let error = agent.describe(running.address).await.unwrap_err().to_string();
    assert!(error.contains("identifies no server"), "{error}");
    memory.take_log();
    for uri in [
        "spiffe://1.consul/ns/default/dc/dc1/svc/web",
        "spiffe://1.consul/agent/client/dc/dc2/id/elm",
        "spiffe://2.consul/agent/client/dc/dc1/id/elm",
    ] {
        let error = client(of_mesh(uri))
            .propose(&command, &token, Attribution::default())
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("does not accept the identity"), "{uri}: {error}");
    }
    let anonymous = client(authority.trust());
    let error = anonymous.propose(&command, &token, Attribution::default()).await.unwrap_err().to_string();
    assert!(error.contains("certificate required"), "{error}");
    assert!(matches!(anonymous.replica(ReplicaRequest::default(), &[]).await, Err(CallError::Denied(_))));
    assert!(memory.take_log().is_empty(), "the handler receives nothing");
    running.stop().await;

    let impostor = start(&memory, of_mesh("spiffe://1.consul/agent/client/dc/dc1/id/elm"), Limits::default());
    let client = client_with_tls(&[impostor.address], Some(agent_tls(check_name(authority.trust()))));
    let error = client.propose(&command, &token, Attribution::default()).await.unwrap_err().to_string();
    assert!(error.contains("identifies no server"), "{error}");
    impostor.stop().await;
}

/// A configured root of the mesh may be in an old backup, and can sign any names.
#[test]
fn certificate_of_the_mesh_does_not_count_as_an_invited_server() {
    let authority = Authority::new();
    let tls = agent_tls(authority.identity(SERVER));
    let host = format!("{}{}", lictor_io::net::tls::HOST_URI, uuid::Uuid::max());
    for (uris, is_server) in [(vec![&*host], true), (vec![&*host, "spiffe://1.consul/svc/web"], false)] {
        let mut params = CertificateParams::new(vec![crate::agent_tls::ANY_SERVER.into()]).unwrap();
        params.subject_alt_names.extend(uris.iter().map(|&uri| rcgen::SanType::URI(uri.try_into().unwrap())));
        let certificate = params.signed_by(&KeyPair::generate().unwrap(), &authority.issuer).unwrap();
        assert_eq!(tls.is_of_any_server(certificate.der()), is_server, "{uris:?}");
    }
}

#[tokio::test]
async fn rejected_agents_learn_the_reason() {
    let (authority, other, memory) = (Authority::new(), Authority::new(), Memory::new());
    let valid = || authority.identity(SERVER);
    let name = format!("x509: certificate is valid for {CLIENT}, not {SERVER}");
    let cases = [
        (incoming(valid()), ConnectionSettings::default(), "the server accepts only connections with TLS"),
        (incoming(valid()), outgoing(authority.trust()), "tls: certificate required"),
        (incoming(valid()), outgoing(authority.identity_until(SERVER, 2001)), "because it has expired"),
        (valid(), outgoing(authority.identity_until(SERVER, 2001)), "because it has expired"),
        (
            incoming(valid()),
            outgoing(ConnectionSettings { identity: other.identity(SERVER).identity, ..valid() }),
            "does not trust the authority of the certificate",
        ),
        (other.identity(SERVER), outgoing(valid()), "x509: certificate signed by unknown authority"),
        (authority.identity_until(SERVER, 2001), outgoing(valid()), "x509: certificate has expired"),
        (authority.identity(CLIENT), check_name(valid()), &name),
        (ConnectionSettings::default(), outgoing(valid()), "tls: the server does not accept TLS"),
    ];
    for (server, client, expected) in cases {
        let running = start(&memory, server, Limits::default());
        let tls = agent_tls(client);
        let client = client_with_tls(&[running.address], Some(tls.clone()));
        let call = client
            .propose(&register("web", ""), &Secret::default(), Attribution::default())
            .await
            .unwrap_err();
        assert!(call.to_string().contains(expected) && !call.may_be_executed(), "{expected}: {call}");
        assert_eq!(client.problem().map(|problem| problem.to_string()), Some(call.to_string()));
        let replica = client.replica(ReplicaRequest::default(), &[]).await.map(drop).unwrap_err().to_string();
        assert!(replica.contains(expected), "{expected}: {replica}");
        let raft = lanes_with_tls(Some(tls)).call(running.address, Lane::Control, "a".into()).await;
        assert!(matches!(&raft, Err(LaneError::Denied(text)) if text.contains(expected)), "{raft:?}");
        running.stop().await;
    }
    assert!(memory.take_log().is_empty(), "no request was handled");
}

#[tokio::test]
async fn old_server_without_tls_is_recognized() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let running = Running::start(&memory, Limits::default());
    let tls = agent_tls(outgoing(authority.identity(SERVER)));
    let error = client_with_tls(&[running.address], Some(tls))
        .propose(&register("web", ""), &Secret::default(), Attribution::default())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("tls: the server does not accept TLS"), "{error}");
    running.stop().await;
}

#[tokio::test]
async fn slow_and_invalid_handshakes_do_not_delay_others() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let limits = Limits { handshake_wait: Duration::from_secs(2), ..Limits::default() };
    let running = start(&memory, incoming(authority.identity(SERVER)), limits);
    let mut waiting = Vec::new();
    for start in [b"\x16\x03\x01\x02".as_slice(), b"\x16", b"\x16\x03\x01\0\x05hello"] {
        for _ in 0..20 {
            let mut stream = TcpStream::connect(running.address).await.unwrap();
            stream.write_all(start).await.unwrap();
            waiting.push(stream);
        }
    }
    let tls = agent_tls(outgoing(authority.identity(SERVER)));
    let client = client_with_tls(&[running.address], Some(tls));
    client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap().unwrap();
    let is_open = |stream: &TcpStream| matches!(stream.try_read(&mut [0; 64]), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock);
    assert!(waiting[..40].iter().all(is_open), "the unfinished handshakes are still pending");
    for mut stream in waiting {
        let ended =
            timeout(DEADLINE, async { while stream.read(&mut [0; 64]).await.is_ok_and(|n| n > 0) {} });
        ended.await.expect("the server closes unfinished connections");
    }
    running.stop().await;
}

/// Relays the bytes of one connection after another, the first one only after `wait`.
async fn slow_relay(to: SocketAddr, wait: Arc<Notify>) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind((HERE, 0)).await.unwrap();
    let (address, accepted) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let count = accepted.clone();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            if count.fetch_add(1, Ordering::SeqCst) == 0 {
                wait.notified().await;
            }
            let mut server = TcpStream::connect(to).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    (address, accepted)
}

/// A pre-vote must be answered within 100 ms, and a handshake can take longer.
#[tokio::test]
async fn cancelled_request_does_not_interrupt_the_handshake() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let running = start(&memory, incoming(authority.identity(SERVER)), Limits::default());
    let wait = Arc::new(Notify::new());
    let (address, accepted) = slow_relay(running.address, wait.clone()).await;
    let lanes = lanes_with_tls(Some(agent_tls(check_name(authority.identity(SERVER)))));
    let call = || lanes.call(address, Lane::Control, "a".into());
    assert!(timeout(Duration::from_millis(20), call()).await.is_err(), "the handshake has not begun");
    wait.notify_one();
    assert_eq!(call().await, Ok("a".into()));
    assert_eq!(accepted.load(Ordering::SeqCst), 1);
    drop(lanes);
    running.stop().await;
}

#[tokio::test]
async fn plain_connections_end_when_a_reload_requires_tls() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let settings = |internal_rpc| lictor_io::net::tls::Settings { internal_rpc, ..Default::default() };
    let load = |internal_rpc| Loaded::load(&settings(internal_rpc)).unwrap();
    let certificates: Arc<Tls> = Arc::new(load(authority.identity(SERVER)).into());
    let tls = AgentTls::new(certificates.clone(), "consul.", &"dc1".into());
    let server = Server::bind((HERE, 0).into()).unwrap().with_tls(tls);
    let running = Running::start_server(server, &memory, Limits::default());
    let lanes = lanes_with_tls(None);
    let client = client_with_tls(&[running.address], None);
    assert_eq!(lanes.call(running.address, Lane::Control, "a".into()).await, Ok("a".into()));
    client.describe(running.address).await.unwrap();
    certificates.replace(load(authority.identity(SERVER)));
    assert_eq!(lanes.call(running.address, Lane::Control, "b".into()).await, Ok("b".into()));
    assert_eq!(memory.take_log(), ["a", "b"]);
    certificates.replace(load(incoming(authority.identity(SERVER))));
    wait_for(&memory, "connection ended").await;
    let error = lanes.call(running.address, Lane::Control, "c".into()).await.unwrap_err();
    assert!(matches!(error, LaneError::Denied(_)), "{error}");
    let refused = || async { client.describe(running.address).await.is_err() };
    while !refused().await {}
    running.stop().await;
}

#[tokio::test]
async fn new_connections_use_reloaded_certificates() {
    let (authority, memory) = (Authority::new(), Memory::new());
    let settings = |internal_rpc| lictor_io::net::tls::Settings { internal_rpc, ..Default::default() };
    let load = |internal_rpc| Loaded::load(&settings(internal_rpc)).unwrap();
    let server: Arc<Tls> = Arc::new(load(authority.identity(CLIENT)).into());
    let tls = AgentTls::new(server.clone(), "consul.", &"dc1".into());
    let running = Running::start_server(
        Server::bind((HERE, 0).into()).unwrap().with_tls(tls),
        &memory,
        Limits::default(),
    );
    let tls = agent_tls(check_name(authority.identity(SERVER)));
    let client = client_with_tls(&[running.address], Some(tls));
    assert!(
        client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.is_err(),
        "the certificate lacks the name"
    );
    server.replace(load(authority.identity(SERVER)));
    client.propose(&register("web", ""), &Secret::default(), Attribution::default()).await.unwrap().unwrap();
    assert_eq!(client.problem(), None);
    running.stop().await;
}

#[tokio::test]
async fn overloaded_server_postpones_a_handshake_and_gets_no_other_for_a_while() {
    let authority = Authority::new();
    let mut server =
        Server::bind((HERE, 0).into()).unwrap().with_tls(agent_tls(incoming(authority.identity(SERVER))));
    server.acceptor.turns = crate::turns::Turns::none();
    let memory = Memory::new();
    let running = Running::start_server(server, &memory, Limits::default());
    let client = client_with_tls(&[], Some(agent_tls(check_name(authority.identity(CLIENT)))));
    client.update(&[Address { name: "oak".into(), address: running.address }], 60_000);
    let errors = [
        client.replica(ReplicaRequest::default(), &[]).await.err(),
        client.replica(ReplicaRequest::default(), &[]).await.err(),
        client.describe(running.address).await.err(),
    ];
    for error in errors.map(Option::unwrap) {
        assert!(error.to_string().contains("is overloaded"), "{error}");
    }
    assert_eq!((running.counters.postponed.get(), running.counters.handshakes.get()), (1, 0));

    memory.servers.lock().unwrap().push(HERE);
    let peer = client_with_tls(&[], Some(agent_tls(check_name(authority.identity(SERVER)))));
    peer.describe(running.address).await.expect("another server never waits");
    running.stop().await;
}

#[tokio::test]
async fn slow_handshake_outlives_its_calls_and_a_false_failure_of_its_server() {
    let authority = Authority::new();
    let frozen =
        Server::bind((HERE, 0).into()).unwrap().with_tls(agent_tls(incoming(authority.identity(SERVER))));
    let servers = [Address { name: "oak".into(), address: frozen.address() }];
    let client =
        client_with_tls(&[frozen.address()], Some(agent_tls(check_name(authority.identity(CLIENT)))));
    let query = DnsRequest { packet: "q".into(), ..DnsRequest::default() };
    for _ in 0..2 {
        assert!(client.dns(&query, Duration::from_secs(1)).await.is_err());
    }
    client.update(&[], 2);
    let running = Running::start_server(frozen, &Memory::new(), Limits::default());
    wait_until("the request that keeps the connection open", || running.counters.requests.get() == 1).await;
    client.update(&servers, 2);
    client.dns(&query, DEADLINE).await.unwrap();
    assert_eq!(running.counters.accepted.get(), 1);
    running.stop().await;
}

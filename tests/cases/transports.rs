//! Tests of DNS over UDP and TCP: equal responses, invalid packets, limits, inherited sockets, and shutdown.

use std::{
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    num::NonZeroUsize,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwapOption;
use lictor_catalog::{self as catalog, Catalog, Node, Register, Service};
use lictor_dns::{
    CatalogState, Client, InheritedSockets, Published, Responder, Server, Settings, TcpLimits, Transport,
    TransportSettings, View,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    task::JoinHandle,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::support::{DEADLINE, framed, has_ipv6, query_packet, require};

/// A timeout that expires during the test.
const SHORT: Duration = Duration::from_millis(50);

const LOOPBACK: &str = "127.0.0.1:0";

/// An address that other tests do not use, so that a closed port stays free.
const SEPARATE: &str = if cfg!(target_os = "linux") { "127.0.0.3:0" } else { LOOPBACK };

#[tokio::test]
async fn all_transports_give_the_same_responses() {
    for (bound, asked, batch) in [
        (LOOPBACK, "127.0.0.1", true),
        (LOOPBACK, "127.0.0.1", false),
        ("0.0.0.0:0", "127.0.0.1", true),
        ("0.0.0.0:0", "127.0.0.1", false),
    ] {
        let running = Running::start(bound, TransportSettings { udp_batch: batch, ..transports() });
        let to = SocketAddr::new(asked.parse().unwrap(), running.addr.port());
        for (name, kind) in QUERIES {
            let packet = query_packet(7, name, *kind);
            for transport in [Transport::Udp, Transport::Tcp] {
                let reply = match transport {
                    Transport::Udp => ask_udp(to, &packet).await,
                    Transport::Tcp => ask_tcp(to, &packet).await,
                };
                assert_eq!(
                    reply,
                    expected(&packet, transport),
                    "{name} over {transport:?} on {bound}, batch {batch}"
                );
            }
        }
        running.stop().await;
    }
}

#[tokio::test]
async fn server_can_listen_on_ipv6() {
    if !has_ipv6() {
        return;
    }
    for batch in [true, false] {
        for bound in ["[::1]:0", "[::]:0"] {
            let server = Server::bind(
                &[bound.parse().unwrap()],
                Default::default(),
                &TransportSettings { udp_batch: batch, ..transports() },
            )
            .unwrap();
            let running = Running::run(server);
            let packet = query_packet(7, "web.service.consul", A);
            let mut asked = vec![IpAddr::V6(Ipv6Addr::LOCALHOST)];
            // A socket on `::` also receives IPv4 packets.
            asked.extend((bound == "[::]:0").then_some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
            for ip in asked {
                let to = SocketAddr::new(ip, running.addr.port());
                assert_eq!(ask_udp(to, &packet).await, expected(&packet, Transport::Udp), "{ip} on {bound}");
                assert_eq!(ask_tcp(to, &packet).await, expected(&packet, Transport::Tcp), "{ip} on {bound}");
            }
            running.stop().await;
        }
    }
}

#[test]
fn ipv4_and_ipv6_wildcards_can_use_the_same_port() {
    if !has_ipv6() {
        return;
    }
    // Another test may use the free port before this one binds it, so there are several attempts.
    let both = (0..20).any(|_| {
        let port = Server::bind(&["0.0.0.0:0".parse().unwrap()], Default::default(), &transports())
            .unwrap()
            .addrs()[0]
            .port();
        let wildcards = [(Ipv4Addr::UNSPECIFIED, port).into(), (Ipv6Addr::UNSPECIFIED, port).into()];
        Server::bind(&wildcards, Default::default(), &transports())
            .is_ok_and(|server| server.addrs() == wildcards)
    });
    assert!(both);
}

#[tokio::test]
async fn server_can_have_several_listeners() {
    let mut asked: Vec<SocketAddr> =
        ["127.0.0.1:0", "127.0.0.1:0", "0.0.0.0:0"].map(|a| a.parse().unwrap()).to_vec();
    if std::net::UdpSocket::bind("[::1]:0").is_ok() {
        asked.push("[::1]:0".parse().unwrap());
    }
    let server = Server::bind(&asked, Default::default(), &transports()).unwrap();
    let addrs = server.addrs().to_vec();
    assert_eq!(addrs.len(), asked.len());
    let running = Running::run(server);
    let packet = query_packet(7, "web.service.consul", A);
    for addr in addrs {
        let to = if addr.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, addr.port()).into() } else { addr };
        assert_eq!(ask_udp(to, &packet).await, expected(&packet, Transport::Udp), "{addr}");
        assert_eq!(ask_tcp(to, &packet).await, expected(&packet, Transport::Tcp), "{addr}");
    }
    running.stop().await;
}

/// systemd keeps the sockets open and passes them to the next process. Therefore a stopping server must not shut them
/// down.
#[tokio::test]
async fn inherited_sockets_are_used_and_stay_open() {
    for (bound, batch) in [(SEPARATE, true), (SEPARATE, false), ("0.0.0.0:0", true), ("[::]:0", true)] {
        if bound.starts_with('[') && !has_ipv6() {
            continue;
        }
        let tcp = std::net::TcpListener::bind(bound).unwrap();
        let addr = tcp.local_addr().unwrap();
        let Ok(udp) = std::net::UdpSocket::bind(addr) else {
            continue; // another test uses this port
        };
        let to = if addr.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, addr.port()).into() } else { addr };
        for _ in 0..2 {
            let handed =
                InheritedSockets { udp: vec![udp.try_clone().unwrap()], tcp: vec![tcp.try_clone().unwrap()] };
            let transports = TransportSettings { udp_batch: batch, ..transports() };
            let running = Running::run(Server::bind(&[addr], handed, &transports).unwrap());
            for id in 0..50 {
                let packet = query_packet(id, "web.service.consul", A);
                assert_eq!(ask_udp(to, &packet).await, expected(&packet, Transport::Udp), "{bound} {batch}");
            }
            let packet = query_packet(7, "web.service.consul", A);
            assert_eq!(ask_tcp(to, &packet).await, expected(&packet, Transport::Tcp), "{bound} {batch}");
            running.stop().await;
            udp.set_nonblocking(false).unwrap();
            udp.set_read_timeout(Some(SHORT)).unwrap();
            let error =
                udp.recv(&mut [0]).expect_err("no packet; a socket that was shut down would return 0 bytes");
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
        }
        drop(tcp);
        // A program that another test is just starting can still have a copy of that socket.
        let bind = async || {
            let alone = InheritedSockets { udp: vec![udp.try_clone().unwrap()], tcp: Vec::new() };
            Server::bind(&[addr], alone, &transports()).ok()
        };
        let running = Running::run(crate::support::wait_async("the free port", bind).await);
        let packet = query_packet(7, "web.service.consul", A);
        assert_eq!(ask_udp(to, &packet).await, expected(&packet, Transport::Udp), "{bound}");
        assert_eq!(ask_tcp(to, &packet).await, expected(&packet, Transport::Tcp), "{bound}");
        running.stop().await;
    }
}

/// The connected socket of the client only accepts packets from the address to which it sent the query.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn response_has_the_address_of_the_query_as_source() {
    for batch in [true, false] {
        let running = Running::start("0.0.0.0:0", TransportSettings { udp_batch: batch, ..transports() });
        let packet = query_packet(9, "web.service.consul", A);
        let to = SocketAddr::from(([127, 0, 0, 2], running.addr.port()));
        assert_eq!(ask_udp(to, &packet).await, expected(&packet, Transport::Udp));
        running.stop().await;
    }
}

#[tokio::test]
async fn dig_gets_responses_over_all_transports() {
    require!("dig");
    for batch in [true, false] {
        let running = Running::start(LOOPBACK, TransportSettings { udp_batch: batch, ..transports() });
        for transport in ["+notcp", "+tcp"] {
            let port = running.addr.port().to_string();
            let mut dig = tokio::process::Command::new("dig");
            dig.args(["@127.0.0.1", "-p", &port, transport, "+tries=1", "+time=15", "example.com", "A"]);
            let output = timeout(DEADLINE, dig.output()).await.unwrap().unwrap();
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            assert!(text.contains("status: REFUSED"), "{transport}: {text}");
        }
        running.stop().await;
    }
}

#[tokio::test]
async fn random_packets_do_not_stop_the_server() {
    for batch in [true, false] {
        let running = Running::start(LOOPBACK, TransportSettings { udp_batch: batch, ..transports() });
        let mut random = fastrand::Rng::with_seed(3);
        let udp = UdpSocket::bind(LOOPBACK).await.unwrap();
        let mut tcp = TcpStream::connect(running.addr).await.unwrap();
        for length in (0..300).chain([4_096, 60_000]) {
            let noise: Vec<u8> = (0..length).map(|_| random.u8(..)).collect();
            udp.send_to(&noise, running.addr).await.unwrap();
            if tcp.write_all(&framed(&noise)).await.is_err() {
                tcp = TcpStream::connect(running.addr).await.unwrap(); // the server closed the connection after the maximum number of responses
            }
        }
        let packet = query_packet(1, "web.service.consul", A);
        assert_eq!(ask_udp(running.addr, &packet).await, expected(&packet, Transport::Udp));
        assert_eq!(ask_tcp(running.addr, &packet).await, expected(&packet, Transport::Tcp));
        running.stop().await;
    }
}

/// The packet has the maximum size of a UDP packet.
#[tokio::test]
async fn bytes_after_the_message_are_ignored() {
    for batch in [true, false] {
        let running = Running::start(LOOPBACK, TransportSettings { udp_batch: batch, ..transports() });
        let mut packet = query_packet(1, "web.service.consul", A);
        packet.resize(65_507, 0);
        assert_eq!(ask_udp(running.addr, &packet).await, expected(&packet, Transport::Udp));
        running.stop().await;
    }
}

#[tokio::test]
async fn simultaneous_clients_get_their_own_responses() {
    for batch in [true, false] {
        let running = Running::start(LOOPBACK, TransportSettings { udp_batch: batch, ..transports() });
        let mut clients = tokio::task::JoinSet::new();
        for client in 0..40u16 {
            let to = running.addr;
            clients.spawn(async move {
                let socket = connected(to).await;
                for id in client * 100..client * 100 + 100 {
                    let packet = query_packet(id, &format!("c{client}.service.consul"), A);
                    socket.send(&packet).await.unwrap();
                    assert_eq!(received(&socket).await, expected(&packet, Transport::Udp));
                }
            });
        }
        clients.join_all().await;
        running.stop().await;
    }
}

#[tokio::test]
async fn busy_connection_stays_open() {
    let running = Running::start(LOOPBACK, transports());
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    let packets: Vec<_> = (0..300).map(|id| query_packet(id, "web.service.consul", A)).collect();
    let all: Vec<u8> = packets.iter().flat_map(|packet| framed(packet)).collect();
    for _ in 0..2 {
        stream.write_all(&all).await.unwrap();
        for packet in &packets {
            assert_eq!(next_reply(&mut stream).await.unwrap(), expected(packet, Transport::Tcp));
        }
    }
    running.stop().await;
}

/// The connection is closed without a reset, so that the client receives all responses.
#[tokio::test]
async fn connection_with_a_limit_is_closed_after_its_last_response() {
    let limits = TcpLimits { responses_max: 128, ..TcpLimits::default() };
    let running = Running::start(LOOPBACK, TransportSettings { tcp: limits, ..transports() });
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    let packets: Vec<_> = (0..300).map(|id| query_packet(id, "web.service.consul", A)).collect();
    let all: Vec<u8> = packets.iter().flat_map(|packet| framed(packet)).collect();
    stream.write_all(&all).await.unwrap();
    for packet in &packets[..128] {
        assert_eq!(next_reply(&mut stream).await.unwrap(), expected(packet, Transport::Tcp));
    }
    assert_eq!(next_reply(&mut stream).await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    running.stop().await;
}

#[tokio::test]
async fn packet_without_a_response_does_not_close_the_connection() {
    let running = Running::start(LOOPBACK, transports());
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    let mut response = query_packet(1, "web.service.consul", A);
    response[2] |= 0x80;
    let packet = query_packet(2, "web.service.consul", A);
    for message in [&b""[..], b"short", &response, &packet] {
        stream.write_all(&framed(message)).await.unwrap();
    }
    assert_eq!(next_reply(&mut stream).await.unwrap(), expected(&packet, Transport::Tcp));
    running.stop().await;
}

#[tokio::test]
async fn query_can_arrive_in_pieces() {
    let running = Running::start(LOOPBACK, transports());
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut packet = query_packet(1, "web.service.consul", A);
    packet.resize(40_000, 0);
    let bytes = framed(&packet);
    for piece in [&bytes[..1], &bytes[1..2], &bytes[2..9], &bytes[9..]] {
        stream.write_all(piece).await.unwrap();
        tokio::task::yield_now().await;
    }
    assert_eq!(next_reply(&mut stream).await.unwrap(), expected(&packet, Transport::Tcp));
    running.stop().await;
}

/// The clients send error, half a query, or one query followed by a packet that gets no response. The timeout that must
/// not expire is long.
#[tokio::test]
async fn connections_without_a_query_are_closed() {
    let packet = query_packet(1, "web.service.consul", A);
    let half = framed(&packet)[..9].to_vec();
    let asked = [framed(&packet), framed(b"short")].concat();
    let first =
        TcpLimits { first_query_timeout: SHORT, next_query_timeout: DEADLINE, ..TcpLimits::default() };
    let next = TcpLimits { first_query_timeout: DEADLINE, next_query_timeout: SHORT, ..TcpLimits::default() };
    for (limits, sent, replies) in [(first.clone(), vec![], 0), (first, half, 0), (next, asked, 1)] {
        let running = Running::start(LOOPBACK, TransportSettings { tcp: limits, ..transports() });
        let mut stream = TcpStream::connect(running.addr).await.unwrap();
        stream.write_all(&sent).await.unwrap();
        for _ in 0..replies {
            next_reply(&mut stream).await.unwrap();
        }
        assert_eq!(next_reply(&mut stream).await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        running.stop().await;
    }
}

#[tokio::test]
async fn connection_is_closed_if_the_client_does_not_read() {
    let limits = TcpLimits { send_timeout: SHORT, ..TcpLimits::default() };
    let running = Running::start(LOOPBACK, TransportSettings { tcp: limits, ..transports() });
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    let many = framed(&query_packet(1, "web.service.consul", A)).repeat(1_000);
    let cut = timeout(DEADLINE, async {
        loop {
            if let Err(error) = stream.write_all(&many).await {
                return error.kind();
            }
        }
    });
    assert!(matches!(cut.await.unwrap(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe));
    running.stop().await;
}

#[tokio::test]
async fn connections_are_limited_in_total_and_per_client() {
    for (connections_max, connections_per_client_max) in [(2, 9), (9, 2)] {
        let limits = TcpLimits { connections_max, connections_per_client_max, ..TcpLimits::default() };
        let running = Running::start(LOOPBACK, TransportSettings { tcp: limits, ..transports() });
        let packet = framed(&query_packet(1, "web.service.consul", A));
        let mut open = Vec::new();
        for _ in 0..2 {
            let mut stream = TcpStream::connect(running.addr).await.unwrap();
            stream.write_all(&packet).await.unwrap();
            next_reply(&mut stream).await.unwrap();
            open.push(stream);
        }
        assert!(try_tcp(running.addr, &packet).await.is_none(), "the third connection is rejected");
        open.pop();
        let again = async { while try_tcp(running.addr, &packet).await.is_none() {} };
        timeout(DEADLINE, again).await.expect("a new connection is possible after another one was closed");
        running.stop().await;
    }
}

#[tokio::test]
async fn error_for_a_used_port_names_the_settings() {
    let first = Server::bind(&[SEPARATE.parse().unwrap()], Default::default(), &transports()).unwrap();
    let taken = first.addrs()[0];
    let error = Server::bind(&[taken], Default::default(), &transports()).err().unwrap().to_string();
    for word in [&format!("TCP {taken}"), "in use", "`ports.dns`", "-dns-port", "`lictor.dns.listen`"] {
        assert!(error.contains(word), "{word} in: {error}");
    }
    drop(first);
    let other = std::net::UdpSocket::bind(taken).unwrap();
    let error = Server::bind(&[taken], Default::default(), &transports()).err().unwrap().to_string();
    assert!(error.contains(&format!("UDP {taken}")), "{error}");
    drop(other);
    Server::bind(&[taken], Default::default(), &transports()).expect("a failed bind closes its sockets");
}

/// Afterwards, a socket without SO_REUSEPORT can be bound. This shows that all threads have closed their sockets.
#[tokio::test]
async fn stopped_server_closes_all_sockets_and_connections() {
    // A program that another test starts has copies of all sockets for a moment.
    if !crate::support::is_own_process(&[]) {
        return;
    }
    let running = Running::start(SEPARATE, transports());
    let addr = running.addr;
    let mut idle = TcpStream::connect(addr).await.unwrap();
    running.stop().await;
    assert!(next_reply(&mut idle).await.is_err());
    std::net::UdpSocket::bind(addr).unwrap();
}

const A: u16 = 1;
const QUERIES: &[(&str, u16)] =
    &[("web.service.consul", A), ("nosuch.service.consul", A), ("example.com", A)];

fn transports() -> TransportSettings {
    TransportSettings {
        udp_threads: NonZeroUsize::new(2).unwrap(),
        ..TransportSettings::new(&Settings::default())
    }
}

/// A catalog with one instance of one service.
fn published() -> Published {
    let node = Node { name: "ash".into(), address: "10.1.0.11".into(), ..Node::default() };
    let service = Service { id: "web".into(), name: "web".into(), port: 80, ..Service::default() };
    let mut catalog = Catalog::default();
    let register = Register { node, service: Some(service), ..Register::default() };
    catalog.apply(catalog::Command::Register(Box::new(register))).0.unwrap();
    Published { catalog: Arc::new(ArcSwapOption::from_pointee(catalog)), ..Published::default() }
}

/// Returns the expected response to a client on loopback.
fn expected(packet: &[u8], transport: Transport) -> Vec<u8> {
    let client = Client { transport, ip: Ipv4Addr::LOCALHOST.into() };
    let mut reply = Vec::new();
    let published = published();
    let catalog = published.catalog.load();
    let (settings, zones) = (published.settings.load(), published.zones.load());
    let view = View::new(catalog.as_deref(), &settings, &zones, CatalogState::Current);
    Responder::new(7).respond(&view, &client, packet, &mut reply);
    assert!(!reply.is_empty());
    reply
}

struct Running {
    addr: SocketAddr,
    shutdown: CancellationToken,
    task: JoinHandle<std::io::Result<()>>,
}

impl Running {
    fn start(bound: &str, transports: TransportSettings) -> Running {
        Running::run(Server::bind(&[bound.parse().unwrap()], Default::default(), &transports).unwrap())
    }

    fn run(server: Server) -> Running {
        let (addr, shutdown) = (server.addrs()[0], CancellationToken::new());
        Running { addr, task: tokio::spawn(server.run(published(), shutdown.clone())), shutdown }
    }

    async fn stop(self) {
        self.shutdown.cancel();
        timeout(DEADLINE, self.task).await.expect("the server stops in time").unwrap().unwrap();
    }
}

async fn connected(to: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind(if to.is_ipv4() { LOOPBACK } else { "[::1]:0" }).await.unwrap();
    socket.connect(to).await.unwrap();
    socket
}

pub async fn received(socket: &UdpSocket) -> Vec<u8> {
    let mut reply = vec![0; 65_535];
    let length = timeout(DEADLINE, socket.recv(&mut reply)).await.expect("a reply").unwrap();
    reply.truncate(length);
    reply
}

/// Sends a query, and repeats it if there is no response, because UDP packets can be lost.
async fn ask_udp(to: SocketAddr, packet: &[u8]) -> Vec<u8> {
    let socket = connected(to).await;
    for _ in 0..9 {
        socket.send(packet).await.unwrap();
        let mut reply = vec![0; 65_535];
        if let Ok(length) = timeout(Duration::from_secs(1), socket.recv(&mut reply)).await {
            reply.truncate(length.unwrap());
            return reply;
        }
    }
    socket.send(packet).await.unwrap();
    received(&socket).await
}

async fn ask_tcp(to: SocketAddr, packet: &[u8]) -> Vec<u8> {
    try_tcp(to, &framed(packet)).await.expect("a reply")
}

async fn try_tcp(to: SocketAddr, framed: &[u8]) -> Option<Vec<u8>> {
    let mut stream = TcpStream::connect(to).await.ok()?;
    stream.write_all(framed).await.ok()?;
    next_reply(&mut stream).await.ok()
}

pub async fn next_reply(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let read = async {
        let mut reply = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut reply).await?;
        Ok(reply)
    };
    timeout(DEADLINE, read).await.expect("a reply or the end of the connection")
}

//! Tests of recursion over real sockets: which recursors are queried, how often, and all limits. The responses
//! themselves are tested in `tests/dns/recursion.txt` and `external_hosts.txt`, and the settings in
//! `tests/config/recursion.txt`.

use std::{
    collections::{HashMap, HashSet},
    fs,
    io::{Read, Write},
    net::SocketAddr,
    num::NonZeroUsize,
    process::Command,
    sync::Arc,
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{DNSClass, RecordType},
};
use lictor_catalog::{self as catalog, Catalog, Node, Register, Service};
use lictor_dns::{
    Counters, DomainRecursors, Published, QueryCount, QueryKind, QueryTransport, Recursion, Server, Settings,
    TcpLimits, TransportSettings,
};
use lictor_io::net::ClientLimits;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpStream, UdpSocket},
    task::{JoinHandle, JoinSet},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::support::{DEADLINE, has, query_with_edns, until};
use crate::{
    support,
    support::StoppedClock,
    support::upstream::{Script, Upstream},
};

/// A timeout that must not expire during the test.
const FAR: Duration = Duration::from_secs(600);
/// A timeout that expires during the test.
const SHORT: Duration = Duration::from_millis(200);

const ADDRESS: &str = "record example.com. 300 A 203.0.113.9";

struct Running {
    addr: SocketAddr,
    settings: Arc<ArcSwap<Settings>>,
    counters: Arc<Counters>,
    shutdown: CancellationToken,
    task: JoinHandle<std::io::Result<()>>,
}

impl Running {
    fn start(recursion: Recursion) -> Running {
        Running::start_with("127.0.0.1:0", recursion, true, TcpLimits::default())
    }

    fn start_with(bound: &str, recursion: Recursion, udp_batch: bool, tcp: TcpLimits) -> Running {
        let settings = Settings { recursion, ..Settings::default() };
        let udp_threads = NonZeroUsize::new(2).unwrap();
        let transports =
            TransportSettings { udp_batch, udp_threads, tcp, ..TransportSettings::new(&settings) };
        let server = Server::bind(&[bound.parse().unwrap()], Default::default(), &transports).unwrap();
        let settings = Arc::new(ArcSwap::from_pointee(settings));
        let published = Published { settings: settings.clone(), ..published() };
        let (addr, shutdown) = (server.addrs()[0], CancellationToken::new());
        let counters = published.counters.clone();
        let task = tokio::spawn(server.run(published, shutdown.clone()));
        Running { addr, settings, counters, shutdown, task }
    }

    fn set(&self, recursion: Recursion) {
        self.settings.store(Arc::new(Settings { recursion, ..Settings::default() }));
    }

    async fn ask(&self, name: &str) -> Message {
        ask(self.addr, &query_with_edns(name, RecordType::A)).await
    }

    async fn stop(self) {
        self.shutdown.cancel();
        timeout(DEADLINE, self.task).await.expect("the server stops in time").unwrap().unwrap();
    }
}

fn published() -> Published {
    let node = Node { name: "ash".into(), address: "10.1.0.11".into(), ..Node::default() };
    let service = Service { id: "web".into(), name: "web".into(), port: 80, ..Service::default() };
    let far =
        Service { id: "far".into(), name: "far".into(), address: "example.com".into(), ..Service::default() };
    let mut catalog = Catalog::default();
    for service in [service, far] {
        let register = Register { node: node.clone(), service: Some(service), ..Register::default() };
        catalog.apply(catalog::Command::Register(Box::new(register))).0.unwrap();
    }
    Published { catalog: Arc::new(ArcSwapOption::from_pointee(catalog)), ..Published::default() }
}

fn recursion(recursors: &[&Upstream], timeout: Duration) -> Recursion {
    let recursors = recursors.iter().map(|recursor| recursor.addr.into()).collect();
    Recursion { recursors, timeout, ..Recursion::default() }
}

async fn ask(to: SocketAddr, query: &Message) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(to).await.unwrap();
    socket.send(&query.to_vec().unwrap()).await.unwrap();
    let reply = received(&socket).await;
    assert_eq!(reply.metadata.id, query.metadata.id);
    reply
}

async fn received(socket: &UdpSocket) -> Message {
    Message::from_vec(&crate::transports::received(socket).await).unwrap()
}

fn framed(message: &Message) -> Vec<u8> {
    crate::support::framed(&message.to_vec().unwrap())
}

async fn next_reply(stream: &mut TcpStream) -> std::io::Result<Message> {
    Ok(Message::from_vec(&crate::transports::next_reply(stream).await?).unwrap())
}

/// Returns the code of the Extended DNS Error (RFC 8914).
fn ede(message: &Message) -> Option<u16> {
    let options = message.edns.as_ref()?.options();
    let (_, option) = options.as_ref().iter().find(|(code, _)| u16::from(*code) == 15)?;
    let bytes = Vec::<u8>::try_from(option).ok()?;
    Some(u16::from_be_bytes([bytes[0], bytes[1]]))
}

#[tokio::test]
async fn each_forwarded_query_has_a_new_id_and_port() {
    let one = Upstream::start(Script::of(&["fill 1"])).await;
    let running = Running::start(recursion(&[&one], FAR));
    for number in 0..20 {
        let mut asked = query_with_edns(&format!("n{number}.example.com."), RecordType::A);
        asked.metadata.id = 7;
        asked.metadata.checking_disabled = number % 2 == 0;
        asked.edns.as_mut().unwrap().set_dnssec_ok(number % 3 == 0);
        ask(running.addr, &asked).await;
    }
    let asked = one.asked();
    assert_eq!(asked.len(), 20);
    let ids: HashSet<u16> = asked.iter().map(|asked| asked.message.metadata.id).collect();
    let ports: HashSet<u16> = asked.iter().map(|asked| asked.from.port()).collect();
    assert!(ids.len() > 15 && ports.len() > 10, "{ids:?} {ports:?}");
    for (number, asked) in asked.iter().enumerate() {
        let (head, edns) = (&asked.message.metadata, asked.message.edns.as_ref().unwrap());
        assert!(head.recursion_desired && head.authentic_data);
        assert_eq!(head.checking_disabled, number % 2 == 0);
        assert_eq!((edns.flags().dnssec_ok, edns.max_payload()), (number % 3 == 0, 1232));
    }
    running.stop().await;
}

/// Each query is counted for the transport of the client.
#[tokio::test]
async fn forwarded_queries_are_counted() {
    let one = Upstream::start(Script::of(&[ADDRESS])).await;
    let running = Running::start_with("127.0.0.1:0", recursion(&[&one], FAR), false, TcpLimits::default());
    for _ in 0..3 {
        running.ask("example.com.").await;
    }
    running.ask("nothing.example.").await;
    running.ask("far.service.consul.").await;
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    stream.write_all(&framed(&query_with_edns("example.com.", RecordType::A))).await.unwrap();
    next_reply(&mut stream).await.unwrap();
    let counters = running.counters.clone();
    running.stop().await;
    let row = |kind, record_type, rcode, transport, count| QueryCount {
        kind,
        record_type,
        rcode,
        transport,
        count,
    };
    assert_eq!(
        counters.query_counts(),
        [
            row(QueryKind::Service, "A", "NOERROR", QueryTransport::UdpPlain, 1),
            row(QueryKind::Recursion, "A", "NOERROR", QueryTransport::UdpPlain, 4),
            row(QueryKind::Recursion, "A", "NOERROR", QueryTransport::Tcp, 1),
        ]
    );
    let (hits, misses) = (counters.cache_hits.get(), counters.cache_misses.get());
    assert_eq!((hits, misses, counters.waiting()), (4, 2, 0), "the address of the host is in the cache");
}

#[tokio::test]
async fn responses_are_cached_and_their_ttl_decreases() {
    let script = Script::of(&[ADDRESS, "aa", "no-ra", "record short.example. 1 A 203.0.113.9"]);
    let one = Upstream::start(script).await;
    let running = Running::start(recursion(&[&one], FAR));
    let first = running.ask("example.com.").await;
    assert!(first.metadata.authoritative && first.answers[0].ttl == 300);
    until("the TTL to count down", async || running.ask("example.com.").await.answers[0].ttl < 300).await;
    let again = running.ask("EXAMPLE.com.").await;
    assert!(!again.metadata.authoritative, "a response from the cache is not authoritative");
    assert!(again.metadata.recursion_available, "without AA and RA, glibc takes NODATA for a failure");
    assert_eq!(again.answers[0].name.to_string(), "EXAMPLE.com.");
    assert_eq!(one.asked().len(), 1);
    let mut other = query_with_edns("example.com.", RecordType::A);
    other.edns.as_mut().unwrap().set_dnssec_ok(true);
    ask(running.addr, &other).await;
    assert_eq!(one.asked().len(), 2, "queries with the DO bit have their own cache entries");
    let asked = async || {
        running.ask("short.example.").await;
        one.asked().len() >= 4
    };
    until("a new query after the TTL", asked).await;
    running.stop().await;
}

#[tokio::test]
async fn expired_responses_are_used_while_all_recursors_fail() {
    let one = Upstream::start(Script::of(&["record example.com. 1 A 203.0.113.9"])).await;
    let running = Running::start(recursion(&[&one], FAR));
    running.ask("example.com.").await;
    one.set_script(Script::of(&["silent"]));
    running.set(recursion(&[&one], SHORT));
    until("an expired response", async || ede(&running.ask("example.com.").await) == Some(3)).await;
    let stale = running.ask("example.com.").await;
    assert_eq!((stale.answers.len(), stale.answers[0].ttl), (1, 30));
    assert_eq!(ede(&running.ask("other.example.com.").await), Some(23));
    running.stop().await;
}

#[tokio::test]
async fn expired_responses_do_not_wait_for_recursors_that_are_down() {
    let script = Script::of(&[
        "record one.example. 1 A 203.0.113.1",
        "record two.example. 1 A 203.0.113.2",
        "record late.example. 1 A 203.0.113.3",
        "record alias.example. 1 CNAME web.service.consul.",
    ]);
    let (one, two) = (Upstream::start(script.clone()).await, Upstream::start(script.clone()).await);
    let running = Running::start(recursion(&[&one, &two], FAR));
    for name in ["late.example.", "alias.example.", "two.example.", "one.example."] {
        running.ask(name).await;
    }
    for recursor in [&one, &two] {
        recursor.set_script(Script::of(&["silent"]));
    }
    running.set(recursion(&[&one, &two], SHORT));
    until("an expired response", async || ede(&running.ask("one.example.").await) == Some(3)).await;
    // On a slow machine, the first query may have ended before each recursor failed twice.
    for number in 0..3 {
        running.ask(&format!("n{number}.example.")).await;
    }
    // From now on, a query that waits for the recursors gets no response during the test.
    running.set(recursion(&[&one, &two], FAR));
    let stale = running.ask("alias.example.").await;
    assert_eq!((ede(&stale), stale.answers.len(), stale.answers[0].ttl), (Some(3), 2, 30));
    let stale = running.ask("two.example.").await;
    assert_eq!((ede(&stale), stale.answers.len()), (Some(3), 1));
    // A query in the background finds the recursor that responds again.
    two.set_script(script);
    running.set(recursion(&[&one, &two], Duration::from_secs(2)));
    until("a current response", async || ede(&running.ask("late.example.").await).is_none()).await;
    running.stop().await;
}

/// Most clients use the first address. The second name is a service whose address is a host name.
#[tokio::test]
async fn each_cached_address_is_first_equally_often() {
    let lines = (1..=4).map(|last| format!("record example.com. 300 AAAA 2001:db8::{last}"));
    let mut script = Script::of(&["record www.example. 300 CNAME example.com."]);
    lines.for_each(|line| script.add(&line));
    let one = Upstream::start(script).await;
    let running = Running::start(recursion(&[&one], FAR));
    for name in ["www.example.", "far.service.consul."] {
        let mut firsts = HashMap::<_, u32>::new();
        for _ in 0..1000 {
            let answers = ask(running.addr, &query_with_edns(name, RecordType::AAAA)).await.answers;
            let addresses: Vec<_> = answers.iter().filter_map(|record| record.data.ip_addr()).collect();
            assert_eq!(addresses.iter().collect::<HashSet<_>>().len(), 4, "{answers:?}");
            *firsts.entry(addresses[0]).or_default() += 1;
        }
        assert!(firsts.values().all(|count| (150..=350).contains(count)), "{name}: {firsts:?}");
    }
    assert_eq!(one.asked().len(), 2);
    running.stop().await;
}

#[tokio::test]
async fn names_of_a_forwarded_domain_reach_only_its_recursors() {
    let public = Script::of(&["fill 1", "record www.test. 300 CNAME app.example.com."]);
    let (public, own) = (Upstream::start(public).await, Upstream::start(Script::of(&["silent"])).await);
    let forward = DomainRecursors::new([("example.com", vec![own.addr.into()])]);
    let running = Running::start(Recursion { forward: forward.clone(), ..recursion(&[&public], SHORT) });
    for name in ["a.example.com.", "B.Example.COM.", "far.service.consul."] {
        assert_eq!(ede(&running.ask(name).await), Some(23), "{name}");
    }
    own.set_script(Script::of(&["fill 2"]));
    running.set(Recursion { forward, ..recursion(&[&public], FAR) });
    until("the host", async || running.ask("far.service.consul.").await.answers.len() == 2).await;
    assert_eq!(running.ask("www.test.").await.answers.len(), 3, "a CNAME and two addresses");
    let names: HashSet<_> =
        public.asked().iter().map(|it| it.message.queries[0].name().to_string()).collect();
    assert_eq!(names, ["www.test.".to_string()].into());
    running.set(recursion(&[&public], FAR));
    assert_eq!(running.ask("app.example.com.").await.answers.len(), 1, "a reload empties the cache");
    running.stop().await;
}

#[tokio::test]
async fn equal_queries_are_forwarded_once() {
    let one = Upstream::start(Script::of(&["silent"])).await;
    let running = Running::start(recursion(&[&one], FAR));
    let mut clients = JoinSet::new();
    let to = running.addr;
    for _ in 0..30 {
        clients.spawn(async move { ask(to, &query_with_edns("example.com.", RecordType::A)).await });
    }
    until("the query", async || !one.asked().is_empty()).await;
    // The first recursor never responds, and a retry would take an eighth of the long timeout. The second one responds.
    let two = Upstream::start(Script::of(&[ADDRESS])).await;
    running.set(recursion(&[&two], FAR));
    assert_eq!(
        running.ask("example.com.").await.answers.len(),
        1,
        "queries are not shared between different lists of recursors"
    );
    assert_eq!((one.asked().len(), two.asked().len()), (1, 1));
    clients.shutdown().await;
    running.stop().await;
}

#[tokio::test]
async fn recursor_that_does_not_respond_is_queried_last() {
    let one = Upstream::start(Script::of(&["silent"])).await;
    let two = Upstream::start(Script::of(&["fill 1"])).await;
    // The second recursor is queried after an eighth of this timeout.
    let running = Running::start(recursion(&[&one, &two], Duration::from_secs(8)));
    let clock = StoppedClock::stop();
    for number in 0..3 {
        let name = format!("n{number}.example.com.");
        let pass_time = async {
            while one.asked().len() == number {
                tokio::task::yield_now().await;
            }
            tokio::time::advance(Duration::from_millis(1001)).await;
        };
        let (reply, ()) = clock.run(&name, async { tokio::join!(running.ask(&name), pass_time) }).await;
        assert_eq!(reply.answers.len(), 1);
    }
    assert_eq!((one.asked().len(), two.asked().len()), (3, 3), "both recursors are queried");
    let after = one.asked().len();
    clock.run("a later query", running.ask("later.example.com.")).await;
    assert_eq!(one.asked().len(), after, "a recursor that failed three times is not queried first");
    drop(clock);
    one.set_script(Script::of(&["fill 1"]));
    let mut number = 0;
    let is_back = async || {
        number += 1;
        let before = two.asked().len();
        running.ask(&format!("m{number}.example.com.")).await;
        two.asked().len() == before
    };
    until("the first recursor to be the first again", is_back).await;
    running.stop().await;
}

#[tokio::test]
async fn forwarding_loop_is_detected() {
    let one = Upstream::start(Script::default()).await;
    let running = Running::start(recursion(&[&one], SHORT));
    one.set_script(Script::of(&[&format!("back-whole {}", running.addr)]));
    let reply = running.ask("example.com.").await;
    assert_eq!((reply.metadata.response_code, ede(&reply)), (ResponseCode::ServFail, Some(0)));
    assert!(reply.to_vec().unwrap().windows(15).any(|text| text == b"forwarding loop"), "{reply}");
    assert!(one.asked().len() <= 2, "{}", one.asked().len());
    running.stop().await;
}

#[tokio::test]
async fn undetected_forwarding_loop_causes_few_queries() {
    let one = Upstream::start(Script::default()).await;
    let running = Running::start(recursion(&[&one], SHORT));
    one.set_script(Script::of(&[&format!("back {}", running.addr)]));
    for _ in 0..5 {
        let reply = running.ask("example.com.").await;
        assert_eq!(reply.metadata.response_code, ResponseCode::ServFail);
    }
    // The first query is sent twice, then the failure is cached. Another query may follow when that entry expires.
    assert!(one.asked().len() <= 4, "{}", one.asked().len());
    running.stop().await;
}

/// Further queries fail at once, over all transports. Queries for names in the catalog are still answered.
#[tokio::test]
async fn deferred_queries_are_limited_in_total_and_per_client() {
    for (all, per_client) in [(4, 100), (100, 4)] {
        for batch in [true, false] {
            let one = Upstream::start(Script::of(&["silent"])).await;
            let in_flight_max = ClientLimits { all, per_client };
            let recursion = Recursion { in_flight_max, ..recursion(&[&one], FAR) };
            let running = Running::start_with("127.0.0.1:0", recursion, batch, TcpLimits::default());
            let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            socket.connect(running.addr).await.unwrap();
            for number in 0..50 {
                let query = query_with_edns(&format!("n{number}.example.com."), RecordType::A);
                socket.send(&query.to_vec().unwrap()).await.unwrap();
            }
            for _ in 0..46 {
                let reply = received(&socket).await;
                assert_eq!((reply.metadata.response_code, ede(&reply)), (ResponseCode::ServFail, Some(0)));
            }
            until("four questions", async || one.asked().len() >= 4).await;
            assert_eq!(running.ask("web.service.consul.").await.answers.len(), 1);
            let mut stream = TcpStream::connect(running.addr).await.unwrap();
            stream.write_all(&framed(&query_with_edns("tcp.example.com.", RecordType::A))).await.unwrap();
            assert_eq!(ede(&next_reply(&mut stream).await.unwrap()), Some(0));
            assert_eq!(one.asked().len(), 4);
            let counters = running.counters.clone();
            assert_eq!((counters.shed.get(), counters.waiting(), counters.cache_misses.get()), (47, 4, 4));
            running.stop().await; // although four queries are still waiting
            assert_eq!(counters.waiting(), 0);
            let rejected = |queries: &&QueryCount| queries.rcode == "SERVFAIL";
            let rejected =
                counters.query_counts().iter().filter(rejected).map(|answered| answered.count).sum::<u64>();
            assert_eq!(rejected, 47);
        }
    }
}

/// Responses may be sent in another order than the queries (RFC 7766 §6.2.1.1). A client that has closed its sending
/// direction still gets all responses.
#[tokio::test]
async fn tcp_responses_do_not_wait_for_deferred_ones() {
    let one = Upstream::start(Script::of(&["silent"])).await;
    let running = Running::start(recursion(&[&one], Duration::from_secs(8)));
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    let (far, near) = (
        query_with_edns("example.com.", RecordType::A),
        query_with_edns("web.service.consul.", RecordType::A),
    );
    stream.write_all(&[framed(&far), framed(&near)].concat()).await.unwrap();
    stream.shutdown().await.unwrap();
    assert_eq!(next_reply(&mut stream).await.unwrap().metadata.id, near.metadata.id);
    until("the query", async || !one.asked().is_empty()).await;
    one.set_script(Script::of(&[ADDRESS])); // the query is repeated after a second
    let reply = next_reply(&mut stream).await.unwrap();
    assert_eq!((reply.metadata.id, reply.answers.len()), (far.metadata.id, 1));
    assert!(next_reply(&mut stream).await.is_err(), "the connection is closed after the last response");
    running.stop().await;
}

#[tokio::test]
async fn deferred_queries_per_connection_are_limited() {
    let one = Upstream::start(Script::of(&["silent"])).await;
    let limits = TcpLimits { deferred_max: 3, ..TcpLimits::default() };
    let running = Running::start_with("127.0.0.1:0", recursion(&[&one], SHORT), true, limits);
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    for number in 0..9 {
        let query = query_with_edns(&format!("n{number}.example.com."), RecordType::A);
        stream.write_all(&framed(&query)).await.unwrap();
    }
    let mut most = 0;
    for replies in 0..9 {
        let asked: HashSet<String> =
            one.asked().iter().map(|asked| asked.message.queries[0].name().to_string()).collect();
        most = most.max(asked.len().saturating_sub(replies));
        assert_eq!(ede(&next_reply(&mut stream).await.unwrap()), Some(23));
    }
    assert!(most <= 3, "{most} at once");
    running.stop().await;
}

/// The connected socket of the client only accepts packets from the address to which it sent the query.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn deferred_response_has_the_address_of_the_query_as_source() {
    let one = Upstream::start(Script::of(&["fill 1"])).await;
    for batch in [true, false] {
        let recursion = recursion(&[&one], FAR);
        let running = Running::start_with("0.0.0.0:0", recursion, batch, TcpLimits::default());
        let to = SocketAddr::from(([127, 0, 0, 2], running.addr.port()));
        assert_eq!(ask(to, &query_with_edns("example.com.", RecordType::A)).await.answers.len(), 1);
        running.stop().await;
    }
}

/// Recursors can be set by a flag, and changed by a reload.
#[test]
fn agent_uses_the_configured_recursors() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let one = runtime.block_on(Upstream::start(Script::of(&[ADDRESS])));
    let agent = support::Agent::start_with(&["-dev"], &[("z.hcl", "")]);
    let code = || support::ask(agent.dns(), "example.com.", RecordType::A).metadata.response_code;
    assert_eq!(code(), ResponseCode::Refused);
    let config = |text: &str| {
        fs::write(agent.folder.join("z.hcl"), text).unwrap();
        agent.signal("HUP");
    };
    config(&format!("recursors = [\"{}\"]", one.addr));
    support::wait_for("recursion", || (code() == ResponseCode::NoError).then_some(()), || agent.log());
    assert_eq!(agent.answers("example.com.", RecordType::A), ["A 203.0.113.9"]);
    config(&format!("recursors = [\"{}\", \"{}\"]", one.addr, agent.dns()));
    agent.wait_for_log("is this agent itself");
    assert_eq!(code(), ResponseCode::NoError, "an invalid configuration changes nothing");
    config("");
    support::wait_for("no recursion", || (code() == ResponseCode::Refused).then_some(()), || agent.log());
    drop(agent);
    let flag = format!("-recursor={}", one.addr);
    let agent = support::Agent::start(&["-dev", &flag]);
    assert_eq!(agent.answers("example.com.", RecordType::A), ["A 203.0.113.9"]);
    // Explanations may use recursion because of the address of the connection, which this header does not change.
    let mut stream = std::net::TcpStream::connect(agent.http()).unwrap();
    let headers = "Host: test\r\nX-Forwarded-For: 203.0.113.7\r\nConnection: close";
    write!(stream, "GET /v1/agent/explain?name=example.com HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    let mut explanation = String::new();
    stream.read_to_string(&mut explanation).unwrap();
    assert!(explanation.contains("NOERROR"), "{explanation}");
    for (program, arguments) in [("dig", ["+tries=1", "+time=15"]), ("kdig", ["+retry=0", "+timeout=15"])] {
        if !has(program) {
            continue;
        }
        for transport in ["+notcp", "+tcp"] {
            let mut dig = Command::new(program);
            dig.args([&format!("@{}", agent.address), "-p", "8600", transport]);
            let output =
                dig.args(arguments).args(["+dnssec", "+noall", "+answer", "example.com"]).output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            assert!(text.contains("203.0.113.9"), "{program} {transport}: {text}");
        }
    }
}

#[test]
fn cached_nxdomain_ends_with_a_flush_or_a_lower_limit() {
    const MISSING: [&str; 2] = ["nxdomain", "authority com. 9000 SOA ns.com. mail.com. 9000"];
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let one = runtime.block_on(Upstream::start(Script::of(&MISSING)));
    let agent = support::Agent::start_with(&["-dev", &format!("-recursor={}", one.addr)], &[("z.hcl", "")]);
    let is_found = |name| !agent.answers(name, RecordType::A).is_empty();
    let names = ["example.com.", "www.example.com.", "other.com."];
    assert_eq!(names.map(is_found), [false; 3]);
    one.set_script(Script::of(&["fill 1"]));
    assert_eq!(names.map(is_found), [false; 3]);
    let flush = |name: &[&str]| support::run_cli(&agent, &[&["dns", "flush"], name].concat());
    assert_eq!(flush(&["Example.com"]).0, "Removed 2 cached responses\n");
    assert_eq!(names.map(is_found), [true, true, false]);
    let (_, error, code) = flush(&["*.com"]);
    assert!(code == 1 && error.contains("expected a DNS name"), "{error}");
    assert_eq!(flush(&[]).0, "Removed 3 cached responses\n");

    one.set_script(Script::of(&MISSING));
    assert!(!is_found("other.com."));
    fs::write(agent.folder.join("z.hcl"), "lictor { dns { recursion_negative_ttl_max = \"0s\" } }").unwrap();
    assert_eq!(support::run_cli(&agent, &["reload"]).2, 0);
    assert!(!is_found("other.com."));
    one.set_script(Script::of(&["fill 1"]));
    assert!(is_found("other.com."));
}

/// Deferred queries are stored, so their size is limited.
#[tokio::test]
async fn oversized_queries_are_not_forwarded() {
    let one = Upstream::start(Script::of(&["fill 1"])).await;
    let running = Running::start(recursion(&[&one], FAR));
    let mut packet = query_with_edns("example.com.", RecordType::A).to_vec().unwrap();
    let end = packet.len();
    packet[end - 2..].copy_from_slice(&5_004u16.to_be_bytes());
    packet.extend_from_slice(&[0, 12]); // padding (RFC 7830)
    packet.extend_from_slice(&5_000u16.to_be_bytes());
    packet.resize(packet.len() + 5_000, 0);
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.send_to(&packet, running.addr).await.unwrap();
    assert_eq!(ede(&received(&socket).await), Some(0));
    let mut stream = TcpStream::connect(running.addr).await.unwrap();
    stream.write_all(&[&(packet.len() as u16).to_be_bytes(), &packet[..]].concat()).await.unwrap();
    assert_eq!(ede(&next_reply(&mut stream).await.unwrap()), Some(0));
    assert!(one.asked().is_empty());
    running.stop().await;
}

#[tokio::test]
async fn cache_distinguishes_classes() {
    let one = Upstream::start(Script::of(&["fill 1"])).await;
    let running = Running::start(recursion(&[&one], FAR));
    running.ask("example.com.").await;
    let mut chaos = query_with_edns("example.com.", RecordType::A);
    chaos.queries[0].set_query_class(DNSClass::CH);
    ask(running.addr, &chaos).await;
    assert_eq!(one.asked().len(), 2);
    running.stop().await;
}

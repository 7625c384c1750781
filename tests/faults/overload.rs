//! Tests that floods of queries use limited resources of an agent, which still answers queries for its own names.
//! `cargo bench --bench dns -- overload` measures the CPU time of floods.

#![cfg(target_os = "linux")]

mod large_requests;

use std::{
    fs,
    io::{ErrorKind, Write},
    net::{SocketAddr, TcpStream, UdpSocket},
    process::{Command, Stdio},
    time::Duration,
};

use hickory_proto::rr::RecordType;

use crate::support::{self, Agent, lictor_path, query_packet, resident_bytes, wait_for};

const WEB: &str = "services { name = \"web\" port = 80 address = \"10.9.9.9\" }";

/// Number of descriptors that the agent may use for other purposes during a flood.
const SLACK: usize = 16;

fn agent(arguments: &[&str]) -> Agent {
    let arguments = [&["-dev"], arguments].concat();
    let agent = Agent::start_with(&arguments, &[("web.hcl", WEB)]);
    agent.wait_for_answers("web.service.consul.", RecordType::A, &["A 10.9.9.9"]);
    agent
}

fn descriptors(agent: &Agent) -> usize {
    fs::read_dir(format!("/proc/{}/fd", agent.id())).unwrap().count()
}

fn rss_kib(agent: &Agent) -> usize {
    resident_bytes(agent.id()).unwrap() / 1024
}

/// Creates a client with the address 127.0.7.`last`.
fn client(last: u8, to: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind(SocketAddr::from(([127, 0, 7, last], 0))).unwrap();
    socket.connect(to).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Reads all replies that have arrived, and returns their response codes.
fn drain(socket: &UdpSocket) -> Vec<u8> {
    let mut codes = Vec::new();
    let mut reply = [0; 512];
    while let Ok(length) = socket.recv(&mut reply) {
        codes.push(reply[..length][3] & 0xf);
    }
    codes
}

/// Waits until the agent has read all queries from its UDP sockets. While a receive buffer is full, the system drops
/// further queries.
fn wait_for_empty_buffers(agent: &Agent) {
    let local = format!("{:08X}:{:04X}", u32::from_ne_bytes(agent.address.octets()), agent.dns().port());
    let table = || fs::read_to_string("/proc/net/udp").unwrap();
    let are_empty = || {
        let table = table();
        let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        // The fifth column has the numbers of bytes in the send buffer and in the receive buffer.
        let buffers: Vec<&str> = rows.filter(|row| row[1] == local).map(|row| row[4]).collect();
        (!buffers.is_empty() && buffers.iter().all(|bytes| bytes.ends_with(":00000000"))).then_some(())
    };
    wait_for("empty receive buffers", are_empty, table);
}

#[test]
fn flood_of_recursive_queries_uses_limited_resources() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let agent = agent(&[&format!("-recursor={}", silent.local_addr().unwrap())]);
    let (before, rss_before) = (descriptors(&agent), rss_kib(&agent));
    let clients: Vec<UdpSocket> = (1..=4).map(|last| client(last, agent.dns())).collect();
    let (mut number, mut rejected, mut most) = (0, 0, 0);
    let flood = || {
        for client in &clients {
            for _ in 0..16 {
                number += 1;
                drop(client.send(&query_packet(7, &format!("n{number}.example.com"), 1))); // fails if the buffer of the socket is full
            }
        }
        rejected += clients.iter().flat_map(drain).filter(|code| *code == 2).count();
        most = most.max(descriptors(&agent));
        (rejected > 1_000).then_some(())
    };
    wait_for("a thousand SERVFAIL responses", flood, || agent.log());
    wait_for_empty_buffers(&agent);
    assert_eq!(agent.answers("web.service.consul.", RecordType::A), ["A 10.9.9.9"]);
    assert!(most > before + 100, "only {most} descriptors were used");
    assert!(most <= before + 768 + SLACK, "{most} descriptors, {before} before");
    assert!(rss_kib(&agent) < rss_before + 64 * 1024, "{} KiB, {rss_before} before", rss_kib(&agent));
    let is_over = || (descriptors(&agent) <= before + SLACK).then_some(());
    wait_for("the descriptors to be closed", is_over, || format!("{} left", descriptors(&agent)));
}

#[test]
fn slow_connections_are_limited_and_closed() {
    let agent = agent(&[]);
    let before = descriptors(&agent);
    let mut slow: Vec<TcpStream> = (0..640).map(|at| connect(10 + (at % 8) as u8, agent.dns())).collect();
    let mut most = 0;
    let all_are_closed = || {
        most = most.max(descriptors(&agent));
        // Each client sends single bytes and never a complete query. This must not extend its timeout.
        slow.retain_mut(|stream| match stream.write_all(&[0]) {
            Ok(()) => true,
            Err(error) => {
                assert!(
                    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset),
                    "{error}"
                );
                false
            }
        });
        assert_eq!(agent.answers("web.service.consul.", RecordType::A), ["A 10.9.9.9"]);
        slow.is_empty().then_some(())
    };
    wait_for("all connections to be closed", all_are_closed, || agent.log());
    assert!(most > before + 100, "only {most} descriptors were used");
    assert!(most <= before + 512 + SLACK, "{most} descriptors, {before} before");
    let is_over = || (descriptors(&agent) <= before + SLACK).then_some(());
    wait_for("the descriptors to be closed", is_over, || format!("{} left", descriptors(&agent)));
}

fn connect(last: u8, to: SocketAddr) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 7, last], 0)).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.set_tcp_nodelay(true).unwrap();
    socket.set_write_timeout(Some(Duration::from_secs(5))).unwrap();
    socket.into()
}

#[test]
fn unknown_names_and_malformed_packets_use_no_memory() {
    let agent = agent(&[]);
    let client = client(20, agent.dns());
    let (mut number, mut codes) = (0, [0usize; 16]);
    let mut flood = |replies: usize| {
        let some = || {
            for _ in 0..16 {
                number += 1;
                drop(client.send(&query_packet(7, &format!("n{number}.service.consul"), 1))); // fails if the buffer of the socket is full
                drop(client.send(&query_packet(7, &format!("n{number}.example.com"), 1))); // fails if the buffer of the socket is full
                drop(client.send(&query_packet(7, "web.service.consul", 1)[..20])); // fails if the buffer of the socket is full
            }
            drain(&client).into_iter().for_each(|code| codes[usize::from(code)] += 1);
            (codes.iter().sum::<usize>() > replies).then_some(())
        };
        wait_for("replies", some, || agent.log());
    };
    flood(2_000);
    let (descriptors_before, rss_before) = (descriptors(&agent), rss_kib(&agent));
    flood(20_000);
    wait_for_empty_buffers(&agent);
    assert!(codes[1] > 0 && codes[3] > 0 && codes[5] > 0, "{codes:?}");
    assert!(descriptors(&agent) <= descriptors_before + SLACK);
    assert!(rss_kib(&agent) < rss_before + 8 * 1024, "{} KiB, {rss_before} before", rss_kib(&agent));
    assert_eq!(agent.answers("web.service.consul.", RecordType::A), ["A 10.9.9.9"]);
}

/// The usual soft limit of 1,024 descriptors is too low for floods of several kinds at once.
#[test]
fn agent_raises_its_limit_of_file_descriptors() {
    let mut shell = Command::new("sh");
    let script = "ulimit -Sn 300; exec \"$0\" \"$@\"";
    shell.args(["-c", script, lictor_path()]);
    shell.stdout(Stdio::piped()).stderr(Stdio::piped());
    let agent = Agent::launch(shell, support::fresh_address(), &["-dev"], &[]).running();
    let limits = fs::read_to_string(format!("/proc/{}/limits", agent.id())).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let words: Vec<&str> = line.split_whitespace().collect();
    let hard: u64 = words[4].parse().unwrap_or(u64::MAX);
    assert_eq!(words[3], hard.min(65_536).to_string(), "{line}");
}

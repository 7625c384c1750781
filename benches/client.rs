//! Measures the CPU time of DNS queries and HTTP requests at a client agent and at its server. For comparison, the same
//! queries are sent to the server directly. There are eight clients, each with one query at a time. One row is for a
//! name in another datacenter, whose server should have no work.
//!
//! A second table compares writes that a client agent forwards with and without TLS.
//!
//! ```text
//! cargo bench --bench client
//! cargo bench --bench client -- tls    only the second table
//! ```

#![allow(clippy::disallowed_methods, reason = "a bench reads the clock")]

mod support;

use std::{
    env,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use support::{Client, Folder, Outcome, Served};

const THREADS: usize = 8;
const QUERIES: usize = 4_000;
const SERVER: Ipv4Addr = Ipv4Addr::new(127, 77, 1, 1);
const CLIENT: Ipv4Addr = Ipv4Addr::new(127, 77, 1, 2);
/// Server of another datacenter.
const SOUTH: Ipv4Addr = Ipv4Addr::new(127, 77, 1, 3);
/// `small.service.consul. A`
const QUERY: &[u8] =
    b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x05small\x07service\x06consul\x00\x00\x01\x00\x01";
/// `small.service.south.consul. A`
const SOUTH_QUERY: &[u8] =
    b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x05small\x07service\x05south\x06consul\x00\x00\x01\x00\x01";

fn main() -> Outcome<()> {
    if !env::args().any(|argument| argument == "tls") {
        compare_agents()?;
    }
    compare_tls()
}

fn compare_agents() -> Outcome<()> {
    let server = Served::agent_at(SERVER, &["-server", "-bootstrap"])?;
    let client = Served::agent_at(CLIENT, &[&format!("-retry-join={SERVER}")])?;
    let join = format!("-retry-join-wan={SERVER}");
    let south = Served::agent_at(SOUTH, &["-server", "-bootstrap", "-datacenter=south", &join])?;
    for server in [&server, &south] {
        server.register("small", 3, 0)?;
    }
    for ask in [by_dns, by_dns_elsewhere] {
        while !ask(CLIENT).is_ok_and(|reply| reply[7] == 3) {
            thread::sleep(Duration::from_millis(20));
        }
    }
    println!(
        "{:<16}{:>14}{:>14}{:>14}{:>14}",
        "us/query", "server direct", "client agent", "(its server)", "(south)"
    );
    let kinds = [
        ("DNS, A of 3", by_dns as fn(Ipv4Addr) -> Outcome<Vec<u8>>),
        ("DNS, in south", by_dns_elsewhere),
        ("HTTP, health", by_http),
    ];
    let mut least = [[f64::MAX; 4]; 3];
    // All kinds take turns, so that other load on the machine affects them equally. The first round is a warm-up.
    for round in 0..9 {
        for ((_, ask), least) in kinds.iter().zip(&mut least) {
            let agents = [&server, &client, &south];
            let [direct, ..] = cost(agents, SERVER, *ask)?;
            let [of_server, own, of_south] = cost(agents, CLIENT, *ask)?;
            if round > 0 {
                for (least, found) in least.iter_mut().zip([direct, own, of_server, of_south]) {
                    *least = least.min(found);
                }
            }
        }
    }
    for ((what, _), least) in kinds.iter().zip(&least) {
        println!("{what:<16}{:>14.1}{:>14.1}{:>14.1}{:>14.1}", least[0], least[1], least[2], least[3]);
    }
    Ok(())
}

/// Measures writes over a client agent and its server, without and with TLS between them.
fn compare_tls() -> Outcome<()> {
    let folder = Folder::new();
    for arguments in [["ca", "create", ""], ["cert", "create", "-server"], ["cert", "create", "-client"]] {
        let arguments = arguments.into_iter().filter(|argument| !argument.is_empty());
        let mut command = Command::new(env!("CARGO_BIN_EXE_lictor"));
        command.arg("tls").args(arguments).current_dir(&folder).output()?;
    }
    let hcl = |kind: &str, more: &str| {
        let file = format!("{}/dc1-{kind}-consul-0", folder.display());
        let authority = format!("{}/consul-agent-ca.pem", folder.display());
        format!(
            r#"-hcl=tls {{ internal_rpc {{ ca_file = "{authority}" cert_file = "{file}.pem" key_file = "{file}-key.pem" verify_server_hostname = true {more} }} }}"#
        )
    };
    let start = |number: u8, server_hcl: &str, client_hcl: &str| -> Outcome<(Served, Served)> {
        let [server, client] = [number, number + 1].map(|last| Ipv4Addr::new(127, 77, 2, last));
        let join = format!("-retry-join={server}");
        let served = Served::agent_at(server, &["-server", "-bootstrap", server_hcl])?;
        Ok((served, Served::agent_at(client, &[&join, client_hcl])?))
    };
    let none = "-hcl=log_level = \"ERR\"";
    let plain = start(1, none, none)?;
    let secure = start(3, &hcl("server", "verify_incoming = true"), &hcl("client", ""))?;
    let mut least = [[f64::MAX; 2]; 2];
    for round in 0..6 {
        for ((server, client), least) in [&plain, &secure].into_iter().zip(&mut least) {
            let std::net::IpAddr::V4(at) = client.http.ip() else { return Err("no IPv4 address".into()) };
            let start = Instant::now();
            let spent: f64 = cost([server, client], at, write)?.iter().sum();
            let micros = start.elapsed().as_secs_f64() * 1e6 / QUERIES as f64;
            if round > 0 {
                *least = [least[0].min(spent), least[1].min(micros)];
            }
        }
    }

    println!("{:<16}{:>14}{:>14}{:>14}", "us/write", "without TLS", "with TLS", "ratio");
    for (what, at) in [("CPU of both", 0), ("duration", 1)] {
        let [plain, secure] = [least[0][at], least[1][at]];
        println!("{what:<16}{plain:>14.1}{secure:>14.1}{:>14.2}", secure / plain);
    }
    Ok(())
}

/// Returns the CPU time of each agent per query in µs.
fn cost<const N: usize>(
    agents: [&Served; N],
    at: Ipv4Addr,
    ask: fn(Ipv4Addr) -> Outcome<Vec<u8>>,
) -> Outcome<[f64; N]> {
    let mut spent = [0.0; N];
    for (agent, spent) in agents.iter().zip(&mut spent) {
        *spent = agent.cpu_micros()?;
    }
    thread::scope(|scope| {
        let run = || (0..QUERIES / THREADS).all(|_| ask(at).is_ok());
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(run)).collect();
        assert!(
            threads.into_iter().all(|run| run.join().expect("the thread does not panic")),
            "all queries get a response"
        );
    });
    for (agent, spent) in agents.iter().zip(&mut spent) {
        *spent = (agent.cpu_micros()? - *spent) / QUERIES as f64;
    }
    Ok(spent)
}

thread_local! {
    static SOCKET: UdpSocket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    static HTTP: std::cell::RefCell<Option<(Ipv4Addr, Client)>> = const { std::cell::RefCell::new(None) };
}

fn by_dns(at: Ipv4Addr) -> Outcome<Vec<u8>> {
    send(QUERY, at)
}

fn by_dns_elsewhere(at: Ipv4Addr) -> Outcome<Vec<u8>> {
    send(SOUTH_QUERY, at)
}

fn send(query: &[u8], at: Ipv4Addr) -> Outcome<Vec<u8>> {
    SOCKET.with(|socket| {
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        socket.send_to(query, SocketAddr::from((at, 8600)))?;
        let mut reply = [0; 512];
        let length = socket.recv(&mut reply)?;
        Ok(reply[..length].to_vec())
    })
}

fn by_http(at: Ipv4Addr) -> Outcome<Vec<u8>> {
    request(at, "GET", "/v1/health/service/small?passing", "")
}

fn write(at: Ipv4Addr) -> Outcome<Vec<u8>> {
    match request(at, "PUT", "/v1/kv/bench", "a value of some bytes")? {
        response if response.starts_with(b"true") => Ok(response),
        response => Err(String::from_utf8_lossy(&response).into()),
    }
}

fn request(at: Ipv4Addr, method: &str, path: &str, body: &str) -> Outcome<Vec<u8>> {
    HTTP.with_borrow_mut(|connection| {
        if connection.as_ref().is_none_or(|(to, _)| *to != at) {
            *connection = Some((at, Client::connect((at, 8500).into())?));
        }
        let (_, client) = connection.as_mut().ok_or("no connection")?;
        Ok(client.ask(method, path, body)?)
    })
}

//! Measures what another datacenter costs, and what its outage costs. A proxy delays the connection between the
//! datacenters by 25 ms in each direction.
//!
//! ```text
//! cargo bench --bench cluster -- datacenters
//! ```

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use crate::support::{Client, Outcome, Served};

const NORTH: Ipv4Addr = Ipv4Addr::new(127, 77, 2, 1);
const SOUTH: Ipv4Addr = Ipv4Addr::new(127, 77, 2, 2);
/// Address at which `north` reaches `south` through the proxy.
const PROXY: Ipv4Addr = Ipv4Addr::new(127, 77, 2, 3);
/// An agent without other datacenters.
const ALONE: Ipv4Addr = Ipv4Addr::new(127, 77, 2, 4);
const DELAY: Duration = Duration::from_millis(25);
const PAUSE: Duration = Duration::from_millis(1);
/// Number of queries in a round of the comparison.
const QUERIES: usize = 20_000;
const ROUNDS: usize = 8;
/// `web.service.consul. A`
const LOCAL: &[u8] =
    b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03web\x07service\x06consul\x00\x00\x01\x00\x01";
/// `web.service.south.consul. A`
const REMOTE: &[u8] =
    b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03web\x07service\x05south\x06consul\x00\x00\x01\x00\x01";

/// Whether no packet passes through the proxy.
static IS_CUT: AtomicBool = AtomicBool::new(false);

pub fn run() -> Outcome<()> {
    start_proxy()?;
    let (advertised, join) = (format!("-advertise-wan={PROXY}"), format!("-retry-join-wan={NORTH}"));
    let mut first = Vec::new();
    // There is only one first query after a start.
    let (north, south) = loop {
        let north = Served::agent_at(NORTH, &["-server", "-bootstrap"])?;
        let south =
            Served::agent_at(SOUTH, &["-server", "-bootstrap", "-datacenter=south", &advertised, &join])?;
        north.register("web", 3, 0)?;
        south.register("web", 3, 0)?;
        let datacenters = || Client::connect(north.http)?.get("/v1/catalog/datacenters");
        while datacenters()? != br#"["dc1","south"]"# {
            thread::sleep(PAUSE);
        }
        let start = Instant::now();
        assert_eq!(ask(REMOTE)?, 3, "the first query has an answer");
        first.push(start.elapsed());
        if first.len() == 5 {
            break (north, south);
        }
    };
    first.sort();
    println!("round trip between the datacenters: {:?}", DELAY * 2);
    println!("first query: {:.1?} in the median of {}, at most {:.1?}", first[2], first.len(), first[4]);

    thread::sleep(Duration::from_secs(1));
    let mut changes = Vec::new();
    for letter in b'c'..=b'l' {
        let name = ["we", char::from(letter).to_string().as_str()].concat();
        south.register(&name, 1, 0)?;
        let (start, mut query) = (Instant::now(), REMOTE.to_vec());
        query[15] = letter;
        while ask(&query)? != 1 {
            thread::sleep(PAUSE);
        }
        changes.push(start.elapsed());
    }
    changes.sort();
    println!(
        "change visible: {:.1?} in the median of {}, at most {:.1?}",
        changes[5],
        changes.len(),
        changes[9]
    );

    // Other load on the machine affects all agents equally, so the costs are compared with those of a separate agent.
    let alone = Served::agent_at(ALONE, &["-server", "-bootstrap"])?;
    alone.register("web", 3, 0)?;
    println!("{:<24}{:>10}{:>10}{:>16}", "us of CPU per query", "local", "in south", "separate agent");
    for is_cut in [false, true] {
        IS_CUT.store(is_cut, Ordering::Relaxed);
        if is_cut {
            thread::sleep(Duration::from_secs(30));
        }
        let mut least = [f64::MAX; 3];
        for _ in 0..ROUNDS {
            let kinds = [(&north, NORTH, LOCAL), (&north, NORTH, REMOTE), (&alone, ALONE, LOCAL)];
            for (least, (agent, address, query)) in least.iter_mut().zip(kinds) {
                *least = least.min(cost(agent, address, query)?);
            }
        }
        let [local, remote, separate] = least;
        let what = if is_cut { "during an outage" } else { "before" };
        println!("{what:<24}{local:>10.2}{remote:>10.2}{separate:>16.2}");
    }
    Ok(())
}

/// Returns the CPU time of an agent per query in µs.
fn cost(agent: &Served, address: Ipv4Addr, query: &[u8]) -> Outcome<f64> {
    let before = agent.cpu_micros()?;
    for _ in 0..QUERIES {
        send(query, address)?;
    }
    Ok((agent.cpu_micros()? - before) / QUERIES as f64)
}

/// Sends a query to `north`, and returns the number of addresses in the response.
fn ask(query: &[u8]) -> Outcome<usize> {
    send(query, NORTH)
}

fn send(query: &[u8], to: Ipv4Addr) -> Outcome<usize> {
    thread_local!(static SOCKET: UdpSocket = UdpSocket::bind("127.0.0.1:0").expect("a socket"));
    SOCKET.with(|socket| {
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        socket.send_to(query, (to, 8600))?;
        let mut reply = [0; 512];
        socket.recv(&mut reply)?;
        Ok(reply[7].into())
    })
}

/// Forwards requests and gossip for `south`.
fn start_proxy() -> Outcome<()> {
    for port in [8300, 8302] {
        let listener = TcpListener::bind((PROXY, port))?;
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect((SOUTH, port)) else { continue };
                for (from, to) in [(&client, &server), (&server, &client)] {
                    if let (Ok(from), Ok(to)) = (from.try_clone(), to.try_clone()) {
                        let _never_delayed = to.set_nodelay(true);
                        relay(from, to);
                    }
                }
            }
        });
    }
    let gossip = UdpSocket::bind((PROXY, 8302))?;
    thread::spawn(move || {
        let mut packet = [0; 2048];
        while let Ok(length) = gossip.recv(&mut packet) {
            if !IS_CUT.load(Ordering::Relaxed) {
                let _may_be_lost = gossip.send_to(&packet[..length], SocketAddr::from((SOUTH, 8302)));
            }
        }
    });
    Ok(())
}

/// Forwards data in one direction, and delays it. While the connection is cut, nothing is forwarded.
fn relay(mut from: TcpStream, mut to: TcpStream) {
    let (sender, receiver) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut piece = vec![0; 65_536];
        while let Ok(length @ 1..) = from.read(&mut piece) {
            if sender.send((Instant::now(), piece[..length].to_vec())).is_err() {
                return;
            }
        }
    });
    thread::spawn(move || {
        for (at, piece) in receiver {
            thread::sleep(DELAY.saturating_sub(at.elapsed()));
            while IS_CUT.load(Ordering::Relaxed) {
                thread::sleep(PAUSE);
            }
            if to.write_all(&piece).is_err() {
                return;
            }
        }
        let _closed = to.shutdown(std::net::Shutdown::Both);
    });
}

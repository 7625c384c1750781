//! Measures what DNS over TLS costs an agent: CPU time for each query over open connections, compared with UDP, and
//! memory for idle connections. The agent runs in a separate process.
//!
//! ```text
//! cargo bench --bench dns -- tls
//! ```

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    sync::Arc,
};

use rustls::{
    ClientConfig, ClientConnection, DEFAULT_VERSIONS, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};
use socket2::{Domain, Socket, Type};

use crate::support::{
    Folder, Outcome, Served, authority::Authority, framed, least_of_rounds, micros_per_exchange, query_packet,
};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 8, 53);
const UDP_PORT: u16 = 8600;
const TLS_PORT: u16 = 8853;
/// Numbers of clients. Each sends its next query after the response.
const CLIENTS: [usize; 3] = [1, 8, 64];
const QUERIES: usize = 64_000;
const IDLE_CONNECTIONS: usize = 1_000;

/// Sends a query and returns the size of the response.
type Exchange = Box<dyn FnMut(&[u8]) -> io::Result<usize> + Send>;

pub fn run() -> Outcome<()> {
    let (authority, folder) = (Authority::new(), Folder::new());
    let config = format!(
        r#"{} lictor {{ dns {{ tls {{ listen = ["{ADDRESS}:{TLS_PORT}"] }} }} }}"#,
        authority.write_agent_files(&folder, ADDRESS)
    );
    let agent = Served::agent_at(ADDRESS, &["-server", "-bootstrap", &format!("-hcl={config}")])?;

    agent.register("web", 3, 0)?;
    let client = Arc::new(client_config(&authority)?);
    println!("{:<10}{:>14}{:>14}{:>8}", "clients", "us/UDP query", "us/TLS query", "ratio");
    for clients in CLIENTS {
        let [udp, tls] = least_of_rounds(3, || {
            Ok([ask(&agent, clients, connect_udp)?, ask(&agent, clients, || connect_tls(&client, 1))?])
        })?;
        println!("{clients:<10}{udp:>14.1}{tls:>14.1}{:>8.2}", tls / udp);
    }
    let before = agent.rss_mb()?;
    let question = query_packet(1, "web.service.consul", 1);
    let mut idle = Vec::new();
    for at in 0..IDLE_CONNECTIONS {
        // Each client address has a limited number of connections.
        let mut exchange = connect_tls(&client, 2 + (at / 100) as u8)?;
        exchange(&question)?;
        idle.push(exchange);
    }
    println!("{IDLE_CONNECTIONS} idle TLS connections: {:.1} MB", agent.rss_mb()? - before);
    Ok(())
}

/// Returns the CPU time of the agent per query in µs.
fn ask(agent: &Served, clients: usize, connect: impl Fn() -> io::Result<Exchange>) -> Outcome<f64> {
    let question = &query_packet(1, "web.service.consul", 1);
    let mut connected = Vec::new();
    for _ in 0..clients {
        let mut exchange = connect()?;
        // The handshake is not measured.
        exchange(question)?;
        connected.push(move || exchange(question).map(drop));
    }
    micros_per_exchange(&agent.process, connected, QUERIES / clients)
}

fn connect_udp() -> io::Result<Exchange> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.connect((ADDRESS, UDP_PORT))?;
    let mut response = vec![0; 4096];
    Ok(Box::new(move |question| {
        socket.send(question)?;
        socket.recv(&mut response)
    }))
}

/// Opens a connection from the local address `127.0.9.last`.
fn connect_tls(config: &Arc<ClientConfig>, last: u8) -> io::Result<Exchange> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from(([127, 0, 9, last], 0)).into())?;
    socket.connect(&SocketAddr::from((ADDRESS, TLS_PORT)).into())?;
    let stream = TcpStream::from(socket);
    stream.set_nodelay(true)?;
    let name = std::net::IpAddr::from(ADDRESS).into();
    let connection = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
    let (mut stream, mut response) = (StreamOwned::new(connection, stream), vec![0; 4096]);
    Ok(Box::new(move |question| {
        stream.write_all(&framed(question))?;
        stream.read_exact(&mut response[..2])?;
        let length = usize::from(u16::from_be_bytes([response[0], response[1]]));
        stream.read_exact(&mut response[..length])?;
        Ok(length)
    }))
}

fn client_config(authority: &Authority) -> Outcome<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes())?)?;
    let builder = ClientConfig::builder_with_provider(lictor_io::net::tls::provider());
    let builder = builder.with_protocol_versions(DEFAULT_VERSIONS)?;
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"dot".to_vec()];
    Ok(config)
}

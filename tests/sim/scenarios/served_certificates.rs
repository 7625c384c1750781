//! Tests that an agent judges the certificate that a program serves, and that it spares programs without TLS.

use std::{
    fs,
    io::{Read, Write},
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use rustls::{
    ServerConfig, ServerConnection,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use serde_json::json;

use crate::{
    site::{Site, sleep},
    support::{
        DEADLINE, Finished, Process, machine,
        system::{TcpListener, TcpStream, thread},
    },
};
use lictor_io::net::tls::provider;

scenarios![
    program_that_loads_no_renewed_certificate_is_a_problem,
    program_with_a_replaced_root_is_a_problem,
    program_without_tls_sees_loopback_or_only_one_connection,
];

const OUTDATED: &str = "has not loaded its renewed certificate";

#[derive(Clone, Copy)]
enum Protocol {
    Tls,
    Postgres,
    /// The program sends a greeting without TLS, as MariaDB does.
    Greeting,
}

/// A program that keeps the certificate which it has loaded. It stops when this is dropped.
struct Server {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    thread: Option<thread::JoinHandle<()>>,
}

#[derive(Default)]
struct State {
    config: Option<Arc<ServerConfig>>,
    clients: Vec<IpAddr>,
    server_name: Option<String>,
    has_ended: bool,
}

impl Server {
    fn start(address: impl Into<SocketAddr>, protocol: Protocol) -> Server {
        let address = address.into();
        let listener = TcpListener::bind(address).unwrap();
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let thread = thread::spawn(move || {
            while !shared.lock().unwrap().has_ended {
                let (stream, client) = listener.accept().unwrap();
                shared.lock().unwrap().clients.push(client.ip());
                let config = shared.lock().unwrap().config.clone();
                if let Some(name) = serve(stream, protocol, config) {
                    shared.lock().unwrap().server_name = Some(name);
                }
            }
        });
        Server { address, state, thread: Some(thread) }
    }

    fn load(&self, site: &Site) {
        let pem = fs::read(site.folder.join("lictor-certs/api/combined.pem")).unwrap();
        let chain = CertificateDer::pem_slice_iter(&pem).flatten().collect();
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let config = builder
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_slice(&pem).unwrap());
        self.state.lock().unwrap().config = Some(Arc::new(config.unwrap()));
    }

    fn clients(&self) -> Vec<IpAddr> {
        self.state.lock().unwrap().clients.clone()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.state.lock().unwrap().has_ended = true;
        // A connection wakes the thread.
        drop(TcpStream::connect(self.address));
        drop(self.thread.take().map(thread::JoinHandle::join));
    }
}

/// Returns the name that the client has sent in its handshake.
fn serve(mut stream: TcpStream, protocol: Protocol, config: Option<Arc<ServerConfig>>) -> Option<String> {
    stream.set_read_timeout(Some(DEADLINE)).ok()?;
    match protocol {
        Protocol::Tls => {}
        Protocol::Postgres => {
            let mut request = [0; 8];
            stream.read_exact(&mut request).ok()?;
            if request[4..] != 80_877_103_u32.to_be_bytes() {
                return None;
            }
            stream.write_all(b"S").ok()?;
        }
        Protocol::Greeting => {
            stream.write_all(b"R\0\0\0\n10.11-MariaDB\0").ok()?;
            return stream.read_to_end(&mut Vec::new()).ok().and(None);
        }
    }
    let mut connection = ServerConnection::new(config?).ok()?;
    connection.complete_io(&mut stream).ok()?;
    connection.server_name().map(String::from)
}

/// Returns a server, and a client agent with a certificate for `api` and its renewal.
fn hosts() -> (Site, Site, Process) {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&["-services=api,web"])]);
    ash.run(&["cert", "issue", "api"]).success();
    let renewal = Process::start(&mut ash.command(&["cert", "renew", "-foreground"]));
    (oak, ash, renewal)
}

fn program_that_loads_no_renewed_certificate_is_a_problem() {
    let (oak, ash, _renewal) = hosts();
    let servers = [(443, Protocol::Tls), (5432, Protocol::Postgres), (6432, Protocol::Postgres)]
        .map(|(port, protocol)| Server::start((ash.address, port), protocol));
    servers.iter().for_each(|server| server.load(&ash));
    let instances =
        [443, 5432, 6432].map(|port| json!({"name": "api", "id": port.to_string(), "port": port}));
    ash.folder.write("api.json", &json!({"services": instances}).to_string());
    ash.run(&["reload"]).success();
    sleep(3600 + 120);
    assert_eq!(servers.each_ref().map(|server| server.clients().len()), [2, 2, 4]);
    assert_eq!(servers[0].state.lock().unwrap().server_name.as_deref(), Some("api.service.consul"));

    for (day, is_healthy) in [(11, true), (19, true), (21, false)] {
        for site in [&oak, &ash] {
            machine(&site.address.to_string()).clock.store(day * 86_400, Relaxed);
        }
        sleep(120);
        assert_eq!(
            oak.run(&["status"]).is_success(),
            is_healthy,
            "day {day}: {}",
            oak.run(&["status"]).text()
        );
    }
    oak.wait_for_problem(&[
        OUTDATED,
        ":443 serves a certificate that expires in 8 days",
        ":5432 serves",
        ":6432 serves",
    ]);
    servers.iter().for_each(|server| server.load(&ash));
    oak.wait_for_status(Finished::is_success);
}

fn program_with_a_replaced_root_is_a_problem() {
    let (oak, ash, _renewal) = hosts();
    let server = Server::start((ash.address, 443), Protocol::Tls);
    server.load(&ash);
    ash.define(&json!({"name": "api", "port": 443}));
    sleep(70);
    Process::start(&mut oak.command(&["rotate", "-yes"])).finish(10 * DEADLINE).success();
    oak.wait_for_problem(&[OUTDATED, "is from a replaced root"]);
    server.load(&ash);
    oak.wait_for_status(Finished::is_success);
}

fn program_without_tls_sees_loopback_or_only_one_connection() {
    let (oak, ash, _renewal) = hosts();
    let own = Server::start((ash.address, 3306), Protocol::Greeting);
    let container = Server::start(([10, 9, 0, 2], 3306), Protocol::Greeting);
    let instances = json!([
        {"name": "api", "port": 3306},
        {"name": "api", "id": "container", "address": container.address.ip(), "port": 3306},
    ]);
    ash.folder.write("api.json", &json!({"services": instances}).to_string());
    ash.run(&["reload"]).success();
    sleep(3600 + 120);
    assert_eq!(own.clients(), [IpAddr::from([127, 0, 0, 1]); 2]);
    assert_eq!(container.clients().len(), 1);
    oak.run(&["status"]).success();
}

//! Tests of agents whose recursors use DNS over TLS or HTTPS: scripted ones with good and bad certificates,
//! Unbound and BIND.

use std::{
    fs,
    net::{Ipv4Addr, TcpStream},
    path::Path,
};

use hickory_proto::rr::RecordType;

use crate::{
    support::upstream::{Script, Upstream},
    support::{
        self, Agent, Folder, Process,
        authority::{Authority, Issued},
        fresh_address, piped, require, until, wait_for,
    },
};

const SCRIPT: [&str; 2] = ["record one.test. 300 A 203.0.113.1", "record two.test. 300 A 203.0.113.2"];
const NAME: &str = "dns.test";

/// Starts an agent with these recursors, which trusts the authority. It repeats a query after 10 seconds, which is an
/// eighth of its timeout.
fn start_agent(authority: &Authority, recursors: &[String]) -> Agent {
    let (address, folder) = (fresh_address(), Folder::new());
    let ca = folder.join("ca.pem");
    fs::write(&ca, &authority.pem).unwrap();
    let config = format!(
        r#"recursors = {recursors:?}
        dns_config {{ recursor_timeout = "80s" }}
        lictor {{ dns {{ tls {{ recursor_ca_file = {ca:?} }} }} }}"#
    );
    Agent::start_at(address, &["-dev"], &[("a.hcl", &config)])
}

async fn start_recursor(lines: &[&str], issued: &Issued) -> Upstream {
    Upstream::start_tls(Script::of(&[&SCRIPT, lines].concat()), issued.server_config("dot")).await
}

fn url(recursor: &Upstream) -> String {
    format!("tls://{}#{NAME}", recursor.addr)
}

/// Sends a query from a thread on which it may block.
fn answers(agent: &Agent, name: &str) -> Vec<String> {
    tokio::task::block_in_place(|| agent.answers(name, RecordType::A))
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_share_a_connection() {
    let authority = Authority::new();
    let recursor = start_recursor(&["silent-for slow.test."], &authority.issue(&[NAME])).await;
    let agent = start_agent(&authority, &[url(&recursor)]);
    let _unanswered = std::net::UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .send_to(&support::query("slow.test.", RecordType::A).to_vec().unwrap(), agent.dns());
    until("the unanswered query", async || !recursor.asked().is_empty()).await;
    assert_eq!(answers(&agent, "one.test."), ["A 203.0.113.1"]);
    assert_eq!(answers(&agent, "two.test."), ["A 203.0.113.2"]);
    let clients: Vec<_> = recursor.asked().iter().map(|query| (query.from, query.tcp)).collect();
    assert!(
        clients.len() >= 3 && clients.iter().all(|client| *client == (clients[0].0, true)),
        "{clients:?}"
    );
    let sizes: Vec<_> = recursor.asked().iter().map(|query| query.message.to_vec().unwrap().len()).collect();
    assert!(sizes.iter().all(|size| *size == 128), "queries are padded: {sizes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_domain_can_have_an_encrypted_recursor() {
    let (authority, folder) = (Authority::new(), Folder::new());
    let recursor = start_recursor(&[], &authority.issue(&[NAME])).await;
    folder.write("ca.pem", &authority.pem);
    let config = |domain: &str| {
        let (url, ca) = (url(&recursor), folder.join("ca.pem"));
        format!(
            "lictor {{ dns {{ forward = {{ {domain:?} = [{url:?}] }}, tls {{ recursor_ca_file = {ca:?} }} }} }}"
        )
    };
    let agent = Agent::start_with(&["-dev"], &[("a.hcl", &config("one.test"))]);
    let wait_for_address = |name, address| {
        tokio::task::block_in_place(|| agent.wait_for_answers(name, RecordType::A, &[address]));
    };
    wait_for_address("one.test.", "A 203.0.113.1");
    assert!(answers(&agent, "two.test.").is_empty());
    fs::write(agent.folder.join("a.hcl"), config("two.test")).unwrap();
    agent.signal("HUP");
    wait_for_address("two.test.", "A 203.0.113.2");
    assert!(answers(&agent, "one.test.").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_connection_is_opened_again() {
    let authority = Authority::new();
    let recursor = start_recursor(&["close"], &authority.issue(&["127.0.0.1"])).await;
    let agent = start_agent(&authority, &[format!("tls://{}", recursor.addr)]);
    for (name, address) in [("one.test.", "A 203.0.113.1"), ("two.test.", "A 203.0.113.2")] {
        assert_eq!(answers(&agent, name), [address]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recursors_with_bad_certificates_are_not_used() {
    let authority = Authority::new();
    for (issued, reason) in [
        (authority.issue_expired(&[NAME]), "certificate has expired or is not yet valid"),
        (authority.issue(&["other.test"]), "certificate is valid for other.test, not dns.test"),
        (Authority::new().issue(&[NAME]), "certificate signed by unknown authority"),
    ] {
        let (bad, good) = (start_recursor(&[], &issued).await, authority.issue(&[NAME]));
        let good = start_recursor(&[], &good).await;
        let agent = start_agent(&authority, &[url(&bad), url(&good)]);
        assert_eq!(answers(&agent, "one.test."), ["A 203.0.113.1"], "{reason}");
        assert_eq!((bad.asked().len(), good.asked().len()), (0, 1), "{reason}");
        tokio::task::block_in_place(|| {
            agent.wait_for_log(&format!("{}: TLS handshake error", url(&bad)));
            agent.wait_for_log(reason);
        });
    }
}

/// An Unbound that serves `one.test` and `two.test` over TLS and HTTPS. It is killed when this is dropped.
struct Unbound {
    process: Process,
    address: Ipv4Addr,
    folder: Folder,
}

impl Unbound {
    fn start(authority: &Authority) -> Unbound {
        let (address, folder) = (fresh_address(), Folder::new());
        let issued = authority.issue(&[NAME]);
        fs::write(folder.join("a.pem"), issued.certificate).unwrap();
        fs::write(folder.join("a-key.pem"), issued.key).unwrap();
        let directory = folder.display();
        let config = format!(
            r#"server:
            interface: {address}@8853
            interface: {address}@8443
            access-control: 127.0.0.0/8 allow
            tls-port: 8853
            https-port: 8443
            tls-service-pem: "{directory}/a.pem"
            tls-service-key: "{directory}/a-key.pem"
            do-daemonize: no
            use-syslog: no
            chroot: ""
            username: ""
            pidfile: ""
            local-data: "one.test. A 203.0.113.1"
            local-data: "two.test. A 203.0.113.2"
            local-data: "empty.test. TYPE65280 \# 0"
            remote-control:
            control-enable: no
            "#
        );
        fs::write(folder.join("unbound.conf"), config).unwrap();
        let unbound = Unbound { process: Unbound::spawn(&folder), address, folder };
        unbound.wait_until_ready();
        unbound
    }

    fn spawn(folder: &Path) -> Process {
        Process::start(piped("unbound").arg("-c").arg(folder.join("unbound.conf")))
    }

    fn wait_until_ready(&self) {
        for port in [8853, 8443] {
            wait_for("unbound", || TcpStream::connect((self.address, port)).ok(), || self.process.log());
        }
    }

    fn restart(&mut self) {
        self.process.kill();
        self.process = Unbound::spawn(&self.folder);
        self.wait_until_ready();
    }
}

#[test]
fn unbound_can_be_an_encrypted_recursor() {
    require!("unbound");
    let authority = Authority::new();
    let mut unbound = Unbound::start(&authority);
    let address = unbound.address;
    for url in [format!("tls://{address}:8853#{NAME}"), format!("https://{address}:8443/dns-query#{NAME}")] {
        let agent = start_agent(&authority, &[url]);
        assert_eq!(agent.answers("one.test.", RecordType::A), ["A 203.0.113.1"]);
        unbound.restart();
        assert_eq!(agent.answers("two.test.", RecordType::A), ["A 203.0.113.2"], "a new connection");
    }
}

/// hickory cannot decode a record without data, so the response is read as bytes.
#[test]
fn unusual_records_are_passed_on() {
    require!("unbound");
    let authority = Authority::new();
    let unbound = Unbound::start(&authority);
    let address = unbound.address;
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(support::DEADLINE)).unwrap();
    for url in [format!("tls://{address}:8853#{NAME}"), format!("https://{address}:8443#{NAME}")] {
        let (agent, mut response) = (start_agent(&authority, &[url]), [0; 512]);
        socket.send_to(&support::query_packet(1, "empty.test", 65_280), agent.dns()).unwrap();
        socket.recv(&mut response).unwrap();
        assert_eq!((response[3] & 15, response[7]), (0, 1), "{}", agent.log());
    }
}

#[test]
fn next_recursor_is_asked_if_the_path_is_wrong() {
    require!("unbound");
    let authority = Authority::new();
    let unbound = Unbound::start(&authority);
    let address = unbound.address;
    let urls = ["/wrong", ""].map(|path| format!("https://{address}:8443{path}#{NAME}"));
    assert_eq!(start_agent(&authority, &urls).answers("one.test.", RecordType::A), ["A 203.0.113.1"]);
}

#[test]
fn bind_can_be_a_recursor_over_https() {
    require!("named");
    let (authority, folder) = (Authority::new(), Folder::new());
    let issued = authority.issue(&[NAME]);
    folder.write("a.pem", &issued.certificate);
    folder.write("a-key.pem", &issued.key);
    folder.write("test.zone", "$TTL 300\n@ SOA one root 1 1 1 1 1\n@ NS one\none A 203.0.113.1\n");
    // BIND listens only on the addresses of interfaces, so this needs a free port of the usual loopback address.
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let directory = folder.display();
    let config = format!(
        r#"tls own {{ cert-file "{directory}/a.pem"; key-file "{directory}/a-key.pem"; }};
        options {{
            directory "{directory}"; pid-file none; session-keyfile none; recursion no; dnssec-validation no; notify no;
            listen-on port {port} tls own http default {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};
        }};
        controls {{ }};
        zone "test" {{ type primary; file "test.zone"; }};"#
    );
    folder.write("named.conf", &config);
    let named = Process::start(piped("named").args(["-g", "-n", "1", "-c"]).arg(folder.join("named.conf")));
    named.wait_for_log(" running\n");
    let agent = start_agent(&authority, &[format!("https://127.0.0.1:{port}/dns-query#{NAME}")]);
    assert_eq!(agent.answers("one.test.", RecordType::A), ["A 203.0.113.1"], "{}", agent.log());
}

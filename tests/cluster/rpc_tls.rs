//! Tests of TLS between agents, with real agents.

mod auto_encrypt;
mod busy_server;

use std::{
    fs,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use hickory_proto::rr::RecordType;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};

use crate::support::{
    Agent, Folder, SetOnDrop, certificate, fresh_address,
    host::{Host, NAMES, ONE_OF_THREE, addresses, leader, vote_after_one_second},
    spawn, try_ask, wait_for,
};

/// A directory with an authority and the certificates that it has signed. It is deleted when the test ends.
struct Certificates(Folder);

impl Certificates {
    /// Creates an authority, and a certificate for each of these arguments of `lictor tls cert create`.
    fn create(kinds: &[&str]) -> Certificates {
        Certificates(certificate::create(kinds))
    }

    /// Returns the configuration of port 8300, with the authority and with the certificate of this kind unless it is
    /// empty.
    fn hcl(&self, kind: &str, more: &str) -> String {
        let folder = self.0.display();
        let identity = match kind {
            "" => String::new(),
            kind => format!(
                r#"cert_file = "{folder}/{kind}-consul-0.pem" key_file = "{folder}/{kind}-consul-0-key.pem""#
            ),
        };
        format!(r#"tls {{ internal_rpc {{ ca_file = "{folder}/consul-agent-ca.pem" {identity} {more} }} }}"#)
    }
}

const VERIFY_ALL: &str = "verify_incoming = true verify_server_hostname = true";
const VERIFY_NAME: &str = "verify_server_hostname = true";

/// Starts a server and waits until it leads.
fn start_server(hcl: &str) -> Agent {
    spawn(fresh_address(), "oak", &["-hcl", hcl]).running()
}

/// Starts a client agent, and waits until it knows the server.
fn start_client(server: &Agent, name: &str, hcl: &str) -> Agent {
    let join = format!("-retry-join={}", server.address);
    let client = spawn(fresh_address(), name, &["-server=false", "-bootstrap=false", &join, "-hcl", hcl]);
    client.wait_for_log("found a server");
    client
}

/// Waits until a request to the servers returns this status, and a body that contains this text.
fn wait_for_response(client: &Agent, status: u16, text: &str) {
    let response = || client.request("GET", "/v1/catalog/datacenters", "");
    let is_expected = || {
        let (found, body) = response();
        (found == status && body.contains(text)).then_some(())
    };
    wait_for(text, is_expected, || format!("{:?}\n{}", response(), client.log()));
}

#[test]
fn only_agents_with_a_certificate_reach_the_servers() {
    let certificates = Certificates::create(&["-server", "-client"]);
    let server = start_server(&certificates.hcl("dc1-server", VERIFY_ALL));
    let elm = start_client(&server, "elm", &certificates.hcl("dc1-client", VERIFY_NAME));
    wait_for_response(&elm, 200, r#""dc1""#);
    let plain = start_client(&server, "ash", "");
    let reason = "the server accepts only connections with TLS";
    wait_for_response(&plain, 500, reason);
    server.wait_for_log("Non-TLS connection attempted with VerifyIncoming set");
    plain.wait_for_log(reason);
    let self_error = || {
        let about = plain.get("/v1/agent/self");
        about["Stats"]["consul"]["server_error"].as_str().filter(|text| text.contains(reason)).map(drop)
    };
    wait_for("the error in /v1/agent/self", self_error, || plain.log());
    let members = server.get("/v1/agent/members");
    let is_alive = |member: &serde_json::Value| member["Name"] == "ash" && member["Status"] == 1;
    assert!(members.as_array().unwrap().iter().any(is_alive), "{members}");
    let oak = members.as_array().unwrap().iter().find(|member| member["Name"] == "oak").unwrap();
    assert_eq!(oak["Tags"]["use_tls"], "1");
    let anonymous = start_client(&server, "yew", &certificates.hcl("", VERIFY_NAME));
    wait_for_response(&anonymous, 500, "tls: certificate required");
    server.wait_for_log("the client has sent no certificate, and verify_incoming requires one");
}

/// The certificate of the server is for the datacenter dc2.
#[test]
fn server_name_is_verified_only_if_configured() {
    let certificates = Certificates::create(&["-server -dc dc2"]);
    let server = start_server(&certificates.hcl("dc2-server", ""));
    server.wait_for_log(
        "certificate is valid for server.dc2.consul, localhost, 127.0.0.1, not server.dc1.consul",
    );
    let elm = start_client(&server, "elm", &certificates.hcl("", "verify_outgoing = true"));
    wait_for_response(&elm, 200, r#""dc1""#);
    let ash = start_client(&server, "ash", &certificates.hcl("", VERIFY_NAME));
    let reason = "rpc error getting client: failed to get conn: tls: failed to verify certificate: x509: \
        certificate is valid for server.dc2.consul, localhost, 127.0.0.1, not server.dc1.consul";
    wait_for_response(&ash, 500, reason);
    server.wait_for_log("the client rejects the certificate of this server");
}

#[test]
fn invalid_certificates_are_named_on_both_sides() {
    let certificates = Certificates::create(&["-server", "-client"]);
    let other = Certificates::create(&["-client"]);
    let server = start_server(&certificates.hcl("dc1-server", VERIFY_ALL));
    let distrusted = start_client(&server, "ash", &other.hcl("dc1-client", "verify_outgoing = true"));
    wait_for_response(&distrusted, 500, "x509: certificate signed by unknown authority");
    server.wait_for_log("the other side does not trust the authority of the certificate that it received");
    fs::copy(certificates.0.join("consul-agent-ca.pem"), other.0.join("consul-agent-ca.pem")).unwrap();
    distrusted.wait_for_log("the certificates for TLS have changed");
    wait_for_response(&distrusted, 500, "the other side does not trust the authority");
    server.wait_for_log(
        "certificate signed by unknown authority: expected one that an authority in ca_file has signed",
    );
}

#[test]
fn expired_certificates_are_named_on_both_sides() {
    let certificates = Certificates(Folder::new());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::write(certificates.0.join("consul-agent-ca.pem"), authority.pem()).unwrap();
    for (kind, year) in [("valid", 4096), ("expired", 2001)] {
        let mut params = CertificateParams::new(vec!["server.dc1.consul".into()]).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &authority).unwrap();
        fs::write(certificates.0.join(format!("{kind}-consul-0.pem")), certificate.pem()).unwrap();
        fs::write(certificates.0.join(format!("{kind}-consul-0-key.pem")), key.serialize_pem()).unwrap();
    }
    let server = start_server(&certificates.hcl("valid", VERIFY_ALL));
    let client = start_client(&server, "ash", &certificates.hcl("expired", VERIFY_NAME));
    let rejected = "the other side rejects the certificate of this agent, because it has expired";
    wait_for_response(&client, 500, rejected);
    server.wait_for_log("TLS handshake error: invalid peer certificate: certificate expired");
    let server = start_server(&certificates.hcl("expired", ""));
    let client = start_client(&server, "ash", &certificates.hcl("valid", VERIFY_NAME));
    wait_for_response(&client, 500, "x509: certificate has expired or is not yet valid");
    server.wait_for_log(rejected);
}

/// Each datacenter has its own name in the certificates of its servers.
#[test]
fn servers_of_several_datacenters_use_tls() {
    let certificates = Certificates::create(&["-server", "-server -dc south"]);
    let north = start_server(&certificates.hcl("dc1-server", VERIFY_ALL));
    let join = format!("-retry-join-wan={}", north.address);
    let hcl = certificates.hcl("south-server", VERIFY_ALL);
    let south = spawn(fresh_address(), "yew", &["-datacenter=south", &join, "-hcl", &hcl]);
    for (agent, other) in [(&north, "south"), (&south, "dc1")] {
        let services = || agent.request("GET", &format!("/v1/catalog/services?dc={other}"), "");
        let is_answered = || (services() == (200, "{\n    \"consul\": []\n}\n".into())).then_some(());
        agent.wait_for_log("agent running!");
        wait_for("a response of another datacenter", is_answered, || {
            format!("{:?}\n{}", services(), agent.log())
        });
    }
}

#[test]
fn server_with_the_certificate_of_a_client_takes_no_part_in_raft() {
    let certificates = Certificates::create(&["-server", "-client"]);
    let mut hosts = NAMES.map(Host::unsecured);
    let join = addresses(&hosts);
    let start = |host: &mut Host, kind: &str| {
        let hcl = certificates.hcl(kind, VERIFY_ALL);
        host.start(&join, &["-server", "-bootstrap-expect=2", "-hcl", &hcl]);
    };
    start(&mut hosts[0], "dc1-server");
    start(&mut hosts[1], "dc1-server");
    hosts[0].wait_for_voters(&["ash", "elm"]);
    start(&mut hosts[2], "dc1-client");
    let missing = "certificate is valid for client.dc1.consul, localhost, 127.0.0.1, not server.dc1.consul";
    hosts[2].wait_for_log("other servers do not accept the certificate of this server over TLS");
    hosts[2].wait_for_log(&format!(
        "the client rejects the certificate of this server: {}",
        certificates.0.display()
    ));
    hosts[2].wait_for_log(missing);
    assert!(!hosts[0].peers().contains("oak"), "{}", hosts[0].peers());
    hosts[0].wait_for_write("a");
    hosts[1].wait_for_keys(&["a".into()]);
}

/// Each step restarts the servers one after another, and reloads the configuration of the client agent. Meanwhile, a
/// program sends DNS queries and writes to the client agent.
#[test]
fn running_cluster_can_be_switched_to_tls_without_an_outage() {
    let certificates = Certificates::create(&["-server", "-client"]);
    let (server_file, client_file) = (certificates.0.join("server.hcl"), certificates.0.join("client.hcl"));
    let configure = |server: &str, client: &str| {
        fs::write(&server_file, server).unwrap();
        fs::write(&client_file, client).unwrap();
    };
    configure("", "");
    let flag = |file: &PathBuf| format!("-config-file={}", file.display());
    let (server_flag, client_flag) = (flag(&server_file), flag(&client_file));
    let server_arguments = [ONE_OF_THREE, &[&server_flag]].concat();
    let mut hosts = NAMES.map(Host::unsecured);
    let join = addresses(&hosts);
    hosts.iter_mut().for_each(|host| host.start(&join, &server_arguments));
    hosts[0].wait_for_voters(&NAMES);
    vote_after_one_second(&hosts[0]);
    let mut client = Host::unsecured("fir");
    client.start(&join, &[&client_flag]);
    client.wait_for_log("agent running!");
    hosts[0].register_web();
    client.wait_for_web();

    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let queries = scope.spawn(|| {
            let (mut failed, mut sent) = (Vec::new(), 0);
            while !done.load(Ordering::Relaxed) {
                let response = try_ask(client.dns(), "web.service.consul.", RecordType::A);
                sent += 1;
                if !response.as_ref().is_ok_and(|response| response.answers.len() == 1) {
                    failed.push(format!("{response:?}"));
                }
            }
            (sent, failed)
        });
        let writes = scope.spawn(|| {
            let (mut written, mut failed) = (Vec::new(), 0);
            while !done.load(Ordering::Relaxed) {
                let key = format!("key-{}", written.len() + failed);
                if client.put(&key) { written.push(key) } else { failed += 1 }
            }
            (written, failed)
        });
        // Ends the threads also if a step fails.
        let end = SetOnDrop(&done);
        for (server, client_hcl) in [
            (certificates.hcl("dc1-server", ""), certificates.hcl("dc1-client", "")),
            (certificates.hcl("dc1-server", VERIFY_NAME), certificates.hcl("dc1-client", VERIFY_NAME)),
            (certificates.hcl("dc1-server", VERIFY_ALL), certificates.hcl("dc1-client", VERIFY_NAME)),
        ] {
            configure(&server, &client_hcl);
            client.run(&["reload"]);
            for host in &mut hosts {
                host.signal("TERM");
                host.agent.as_mut().unwrap().exit_code();
                host.start(&join, &server_arguments);
                host.wait_for_voters(&NAMES);
            }
        }
        client.wait_for_write("last");
        drop(end);
        let (sent, failed) = queries.join().unwrap();
        assert!(failed.is_empty(), "{} of {sent} DNS queries failed: {failed:?}", failed.len());
        let (written, rejected) = writes.join().unwrap();
        println!("{sent} DNS queries, {} writes, {rejected} rejected writes", written.len());
        assert!(written.len() > 10, "{} writes succeeded, and {rejected} failed", written.len());
        hosts.iter().for_each(|host| host.wait_for_keys(&written));
    });
    let plain = start_client(&hosts[0], "yew", "");
    wait_for_response(&plain, 500, "the server accepts only connections with TLS");
    // A new leader is elected over TLS.
    let leader = leader(&hosts, &hosts[0]);
    hosts[leader].kill();
    client.wait_for_write("after-the-failure");
}

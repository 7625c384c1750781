//! Tests of DNS over TLS and HTTPS with the programs that users have: kdig, curl and systemd-resolved.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RecordType,
};

use crate::support::{
    self, Agent, DEADLINE, Folder, Process, authority::Authority, fresh_address, piped, require, resolved,
    run,
};

/// A service whose name the tests query.
const WEB: &str = r#"service { name = "web", address = "10.1.2.3", port = 80 }"#;

/// An agent with DNS over TLS and HTTPS, and the files of its certificates.
struct SecureAgent {
    agent: Agent,
    folder: Folder,
}

impl SecureAgent {
    fn start(more: &str) -> SecureAgent {
        let (address, folder) = (fresh_address(), Folder::new());
        let tls = Authority::new().write_agent_files(&folder, address);
        let listen = format!(
            r#"lictor {{ dns {{ tls {{ listen = ["{address}:8853"] }} }} }} ports {{ https = 8501 }} {WEB}"#
        );
        let agent =
            Agent::start_at(address, &["-dev"], &[("a.hcl", &tls), ("b.hcl", &listen), ("c.hcl", more)]);
        agent.wait_for_answers("web.service.consul", RecordType::A, &["A 10.1.2.3"]);
        SecureAgent { agent, folder }
    }

    /// Runs a program with these arguments. `ADDRESS` is that of the agent. Returns the output.
    fn run(&self, line: &str) -> String {
        let line = line.replace("ADDRESS", &self.agent.address.to_string());
        let (program, arguments) = line.split_once(' ').unwrap();
        run(piped(program).args(arguments.split(' ')).current_dir(&self.folder)).text()
    }
}

#[test]
fn kdig_gets_responses_over_tls() {
    require!("kdig");
    let agent = SecureAgent::start(
        "tls { https { verify_incoming = true, ca_file = \"/etc/ssl/certs/ca-certificates.crt\" } }",
    );
    let kdig = "kdig @ADDRESS -p 8853 +short +tls-ca=ca.pem +tls-hostname=localhost";
    assert_eq!(agent.run(&format!("{kdig} web.service.consul")), "10.1.2.3\n");
    let two = agent.run(&format!("{kdig} +keepopen web.service.consul web.service.consul"));
    assert_eq!(two, "10.1.2.3\n10.1.2.3\n", "a connection can have several queries");
    let wrong_name =
        agent.run(&kdig.replace("localhost", "other.example").replace("+short", "web.service.consul"));
    assert!(!wrong_name.contains("10.1.2.3"), "{wrong_name}");
    let padded = agent.run(&format!("{} web.service.consul", kdig.replace("+short", "+padding")));
    assert!(padded.contains("Received 468 B"), "the size of the response is hidden: {padded}");
    let (_, metrics) = agent.agent.request("GET", "/v1/agent/metrics", "");
    assert!(metrics.contains(r#""transport": "tls""#), "{metrics}");
}

#[test]
fn bad_and_unfinished_handshakes_do_not_delay_other_clients() {
    require!("kdig");
    let agent = SecureAgent::start("");
    let connect = || TcpStream::connect((agent.agent.address, 8853)).unwrap();
    let mut silent: Vec<TcpStream> = (0..100).map(|_| connect()).collect();
    connect().write_all(&[0, 12, 1, 2, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]).unwrap();
    let kdig = "kdig @ADDRESS -p 8853 +short +tls-ca=ca.pem web.service.consul";
    assert_eq!(agent.run(kdig), "10.1.2.3\n");
    agent
        .agent
        .wait_for_log("DNS over TLS: TLS handshake error: first record does not look like a TLS handshake");
    for stream in &mut silent {
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        assert_eq!(stream.read(&mut [0; 16]).unwrap(), 0, "the agent closes the connection");
    }
    agent.agent.wait_for_log("the client did not complete the handshake in time");
}

#[test]
fn kdig_gets_responses_over_https() {
    require!("kdig");
    let agent = SecureAgent::start("");
    let kdig = "kdig @ADDRESS -p 8501 +short +tls-ca=ca.pem web.service.consul";
    for method in ["+https", "+https-get"] {
        assert_eq!(agent.run(&format!("{kdig} {method}")), "10.1.2.3\n", "{method}");
    }
    let (_, metrics) = agent.agent.request("GET", "/v1/agent/metrics", "");
    assert!(metrics.contains(r#""transport": "https""#), "{metrics}");
}

#[test]
fn https_listener_follows_rfc_8484() {
    require!("curl");
    let agent = SecureAgent::start(
        r#"dns_config { service_ttl { web = "7s" } }
        http_config { response_headers { Access-Control-Allow-Origin = "*" } }"#,
    );
    let encode = |name| URL_SAFE_NO_PAD.encode(support::query(name, RecordType::A).to_vec().unwrap());
    let (web, missing) = (encode("web.service.consul."), encode("no.service.consul."));
    std::fs::write(agent.folder.join("query"), URL_SAFE_NO_PAD.decode(&web).unwrap()).unwrap();
    let ask = |flags: &str, parameters: &str| {
        let curl = "curl -sS --max-time 30 --cacert ca.pem -o body -w %{http_code}|%{content_type}|%header{cache-control}|%header{allow}|%header{access-control-allow-origin}";
        let flags = if flags.is_empty() { String::new() } else { format!(" {flags}") };
        agent.run(&format!("{curl}{flags} https://ADDRESS:8501/dns-query{parameters}"))
    };
    let post = "-H Content-Type:application/dns-message --data-binary";
    for (flags, parameters, expected) in [
        ("", format!("?dns={web}"), "200|application/dns-message|max-age=7||*"),
        ("--http1.1", format!("?dns={web}"), "200|application/dns-message|max-age=7||*"),
        ("", format!("?dns={missing}"), "200|application/dns-message|max-age=1||*"),
        (&*format!("{post} @query"), String::new(), "200|application/dns-message|max-age=7||*"),
        (&*format!("{post} x"), String::new(), "400|text/plain; charset=utf-8|||*"),
        ("--data-binary @query", String::new(), "415|text/plain; charset=utf-8|||*"),
        ("", String::new(), "400|text/plain; charset=utf-8|||*"),
        ("", "?dns=AAA=".into(), "400|text/plain; charset=utf-8|||*"),
        ("-X PUT", format!("?dns={web}"), "405|text/plain; charset=utf-8||GET,POST|*"),
    ] {
        assert_eq!(ask(flags, &parameters), expected, "{flags} {parameters}");
    }
    let plain = agent.agent.request("GET", &format!("/dns-query?dns={web}"), "").0;
    assert_eq!(plain, 404, "the plain HTTP listener has no DNS");
}

/// A header that any client can set must not make it a local client.
#[test]
fn recursion_over_https_depends_on_the_address_of_the_connection() {
    require!("curl");
    let agent = SecureAgent::start(r#"recursors = ["127.0.0.1:9"]"#);
    let query = URL_SAFE_NO_PAD.encode(support::query("example.com.", RecordType::A).to_vec().unwrap());
    let curl =
        "curl -sS --max-time 30 --cacert ca.pem -H X-Forwarded-For:203.0.113.9 -o body -w %{http_code}";
    assert_eq!(agent.run(&format!("{curl} https://ADDRESS:8501/dns-query?dns={query}")), "200");
    let response = Message::from_vec(&std::fs::read(agent.folder.join("body")).unwrap()).unwrap();
    assert_eq!(response.metadata.response_code, ResponseCode::ServFail, "not refused");
}

#[test]
fn systemd_resolved_asks_over_tls() {
    if !resolved::is_available() {
        return;
    }
    let agent = SecureAgent::start("");
    let (address, port) = (agent.agent.address, 8054);
    let config = format!(
        "[Resolve]\nDNS={address}:8853#localhost\nDomains=~.\nDNSOverTLS=yes\nDNSSEC=no\nLLMNR=no\nMulticastDNS=no\n\
         DNSStubListener=no\nDNSStubListenerExtra={address}:{port}\n"
    );
    agent.folder.write("etc/systemd/resolved.conf", &config);
    let resolver =
        Process::start(resolved::command(&agent.folder).env("SSL_CERT_FILE", agent.folder.join("ca.pem")));
    let answers = || {
        let response = support::try_ask((address, port).into(), "web.service.consul.", RecordType::A).ok()?;
        let answers: Vec<_> = response.answers.iter().map(|record| record.data.to_string()).collect();
        (answers == ["10.1.2.3"]).then_some(())
    };
    support::wait_for("a response of systemd-resolved", answers, || resolver.log() + &agent.agent.log());
}

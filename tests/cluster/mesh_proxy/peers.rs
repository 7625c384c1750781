//! Tests which certificates the built-in proxy accepts. The test owns the root, so it can sign any identity.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use lictor_io::net::tls::{TrustedServers, client_config, provider};
use rustls::{
    ClientConnection, DEFAULT_VERSIONS, RootCertStore, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use serde_json::json;

use super::traffic::{open, start_proxy, start_service};
use crate::support::{
    Agent, DEADLINE,
    authority::{Authority, Issued},
    wait_for,
};

/// Connects to a proxy with a certificate. Returns whether its service has responded.
fn is_admitted(proxy: SocketAddr, root: &Authority, issued: Option<&Issued>) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root.pem.as_bytes()).unwrap()).unwrap();
    let key = issued.map(|Issued { certificate, key }| {
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        Arc::new(CertifiedKey::from_der(chain, key, &provider()).unwrap())
    });
    let config = client_config(TrustedServers::WithAnyName(roots.into()), key, provider(), DEFAULT_VERSIONS);
    let tls = ClientConnection::new(config.unwrap().into(), Ipv4Addr::LOCALHOST.into()).unwrap();
    let Ok(stream) = TcpStream::connect(proxy) else { return false };
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    StreamOwned::new(tls, stream).read_exact(&mut [0]).is_ok()
}

/// Lets an endpoint with a certificate accept one connection of an upstream. Returns whether its data arrives.
fn is_trusted(upstream: SocketAddr, endpoint: &TcpListener, issued: &Issued) -> bool {
    let (endpoint, config) = (endpoint.try_clone().unwrap(), issued.server_config("unused"));
    thread::spawn(move || {
        let tls = ServerConnection::new(config.into()).unwrap();
        let mut stream = StreamOwned::new(tls, endpoint.accept().unwrap().0);
        let _is_refused =
            stream.write_all(b"web\n").and_then(|()| stream.flush()).and_then(|()| stream.read(&mut [0]));
    });
    open(upstream).is_ok_and(|(_, name)| name == "web")
}

#[test]
fn proxy_accepts_only_services_of_its_trust_domain_in_both_directions() {
    let root = Authority::new();
    let config = json!({"connect": {"ca_config": {"root_cert": root.pem, "private_key": root.key_pem()}}});
    let agent = Agent::start_with(&["-dev"], &[("connect.json", &config.to_string())]);
    let (own, endpoint) = (agent.address, TcpListener::bind((agent.address, 0)).unwrap());
    let web = json!({"Name": "web", "Address": own, "Port": endpoint.local_addr().unwrap().port(), "Connect": {"Native": true}});
    agent.put_ok("/v1/agent/service/register", &web.to_string());
    agent.wait_for_addresses("web.connect.consul.", 1, false);
    let [inbound, upstream] = [8443, 9191].map(|port| SocketAddr::from((own, port)));
    let service = SocketAddr::from((own, start_service(own, "db")));
    let flags = format!("-service=db -listen={inbound} -service-addr={service} -upstream=web:{upstream}");
    let proxy = start_proxy(&agent, &flags);
    let is_ready = || (proxy.log().matches("Accepting connections").count() == 2).then_some(());
    wait_for("both listeners", is_ready, || proxy.log());

    // There is no intention, and the default allows.
    let roots = agent.get("/v1/connect/ca/roots");
    let uri = |path: &str| format!("spiffe://{}/{path}", roots["TrustDomain"].as_str().unwrap());
    let (web, other) = (uri("ns/default/dc/dc1/svc/web"), uri("ns/default/dc/dc1/svc/other"));
    let foreign = "spiffe://11111111-2222-4333-8444-555555555555.consul/ns/default/dc/dc1/svc/web";
    for (owner, issued, expected) in [
        ("the service", root.issue(&[&web]), (true, true)),
        ("another service", root.issue(&[&other]), (true, false)),
        ("another letter case", root.issue(&[&uri("ns/default/dc/dc1/svc/WEB")]), (true, false)),
        ("another datacenter", root.issue(&[&uri("ns/default/dc/dc2/svc/web")]), (true, false)),
        ("another namespace", root.issue(&[&uri("ns/other/dc/dc1/svc/web")]), (false, false)),
        ("a client agent", root.issue(&[&uri("agent/client/dc/dc1/id/web")]), (false, false)),
        ("another trust domain", root.issue(&[foreign]), (false, false)),
        ("two identities", root.issue(&[&web, &other]), (false, false)),
        ("no identity", root.issue(&["web"]), (false, false)),
        ("an expired leaf", root.issue_expired(&[&web]), (false, false)),
        ("another root", Authority::new().issue(&[&web]), (false, false)),
    ] {
        let found = (is_admitted(inbound, &root, Some(&issued)), is_trusted(upstream, &endpoint, &issued));
        assert_eq!(found, expected, "{owner}\n{}", proxy.log());
    }
    assert!(!is_admitted(inbound, &root, None));

    agent.put_ok("/v1/connect/intentions/exact?source=web&destination=db", r#"{"Action":"deny"}"#);
    let escaped = root.issue(&[&uri("ns/default/dc/dc1/svc/%77eb")]);
    let is_denied = || (!is_admitted(inbound, &root, Some(&escaped))).then_some(());
    wait_for("the denial of an escaped name", is_denied, || proxy.log());
    assert!(is_admitted(inbound, &root, Some(&root.issue(&[&other]))), "{}", proxy.log());
}

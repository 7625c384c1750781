//! What a host does not accept from strangers, from servers, and from its own files.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr},
};

use rcgen::{CertificateParams, CertificateSigningRequestParams, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde::de::DeserializeOwned;
use serde_json::json;
use uuid::Uuid;

use super::{
    stranded::set_clock,
    wire::{Connection, FalseServer, Key, read_array, saved_secrets},
};
use crate::{
    site::{Site, servers, sleep},
    support::{DEADLINE, fresh_address, run, wait_for},
};
use lictor_admission::InvitationLine;
use lictor_catalog::msgpack;
use lictor_rpc::{HostAction, HostResponse, HostStatus, HostValidity, NoSecrets};

scenarios![
    member_names_the_servers_only_to_a_host_that_proves_its_key,
    member_limits_the_connections_without_a_gossip_key,
    invitation_is_sent_only_to_a_server_of_its_authority,
    callers_get_no_token_and_cannot_flood_a_host,
    primary_server_ignores_calls_from_other_datacenters,
    late_objection_of_one_server_counts,
    host_keeps_its_certificates_if_the_clock_of_the_server_is_behind,
    host_refuses_certificates_of_another_authority_after_a_rotation,
    new_ca_file_ends_the_trust_in_the_known_servers,
    host_with_a_new_key_replaces_its_certificate_and_its_credential,
    damaged_files_are_reported,
    call_of_a_stranger_causes_no_advice_to_trust_it,
    host_sends_nothing_to_a_removed_server_even_after_a_restart,
    gossip_with_an_unknown_key_causes_few_requests,
];

/// The start of a connection to the port for gossip that announces a server.
const CALL: &[u8] = b"host\x02";
/// The start of a connection to the port for gossip that asks for the servers.
const WHERE: &[u8] = b"host\x03";

fn read_message<T: DeserializeOwned>(connection: &mut Connection) -> io::Result<T> {
    let mut bytes = vec![0; u16::from_be_bytes(read_array(connection)?).into()];
    connection.read_exact(&mut bytes)?;
    Ok(msgpack::decode(&bytes).unwrap())
}

/// Starts to ask a member for the servers. Returns the nonce that the proof must have.
fn ask_for_servers(source: Ipv4Addr, member: &Site) -> io::Result<(Connection, Uuid)> {
    let mut connection = Connection::open(source, member.address, 8301);
    connection.write_all(WHERE)?;
    let nonce = read_message(&mut connection)?;
    Ok((connection, nonce))
}

/// Announces a server to a host, at one of its ports for gossip.
fn call(server: &FalseServer, host: &Site, port: u16) {
    let mut connection = Connection::open(server.address, host.address, port);
    connection.write_all(&[CALL, &8300_u16.to_be_bytes()].concat()).unwrap();
    let _is_closed = read_array::<1>(&mut connection);
}

/// Starts a server that asks each host for its token.
fn curious_server(original: &Site) -> FalseServer {
    FalseServer::start(fresh_address(), original, |_| Ok(HostResponse::UnknownKey))
}

#[track_caller]
fn wait_for_request(server: &FalseServer, host: &Site) {
    wait_for("a request", || server.requests().pop(), || host.log());
    sleep(1);
}

fn certificates(site: &Site) -> [String; 2] {
    ["data/agent.pem", "data/https.pem"].map(|file| fs::read_to_string(site.folder.join(file)).unwrap())
}

fn member_names_the_servers_only_to_a_host_that_proves_its_key() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let stranger = Site::joined("oak", &[]);
    for (title, owner, signer, addressee, old_nonce, is_valid) in [
        ("valid proof", &oak, &oak, &ash, None, true),
        ("credential of another authority", &stranger, &stranger, &ash, None, false),
        ("credential of another host", &ash, &ash, &ash, None, false),
        ("credential without its key", &oak, &stranger, &ash, None, false),
        ("proof for another member", &oak, &oak, &stranger, None, false),
        ("proof for another connection", &oak, &oak, &ash, Some(Uuid::nil()), false),
    ] {
        let (mut connection, nonce) = ask_for_servers(fresh_address(), &ash).unwrap();
        let statement = format!("lictor servers {} {}", old_nonce.unwrap_or(nonce), addressee.address);
        let proof = json!({
            "node": "oak",
            "is_server": true,
            "credential": saved_secrets(owner).credential,
            "signature": Key::of(signer).sign(statement.as_bytes()),
        });
        let bytes = msgpack::encode(&proof).unwrap();
        connection.write_all(&u16::try_from(bytes.len()).unwrap().to_be_bytes()).unwrap();
        connection.write_all(&bytes).unwrap();
        let named = read_message::<Vec<SocketAddr>>(&mut connection).ok();
        assert_eq!(named, is_valid.then(|| vec![SocketAddr::from((oak.address, 8300))]), "{title}");
    }
}

fn member_limits_the_connections_without_a_gossip_key() {
    let oak = Site::joined("oak", &[]);
    let source = fresh_address();
    let _idle = [(); 4].map(|()| ask_for_servers(source, &oak).unwrap());
    assert!(ask_for_servers(source, &oak).is_err());
    assert!(ask_for_servers(fresh_address(), &oak).is_ok());
    sleep(15);
    assert!(ask_for_servers(source, &oak).is_ok(), "idle connections stay open");
}

fn invitation_is_sent_only_to_a_server_of_its_authority() {
    let [oak, stranger] = ["oak", "stranger"].map(|name| Site::joined(name, &[]));
    let line: InvitationLine = oak.invite(&[]).parse().unwrap();
    let join = |server: &FalseServer| {
        let redirected = InvitationLine { servers: vec![(server.address, 8300).into()], ..line.clone() };
        let finished = run(&mut Site::new("ash").init(&[&redirected.reveal()]));
        assert!(!finished.is_success());
        assert!(server.requests().iter().all(|request| matches!(request, HostAction::Authorities)));
        finished.stderr
    };
    let offering_authority_of = |site: &Site| {
        let pem = fs::read(site.folder.join("keys/ca.pem")).unwrap();
        let authority = CertificateDer::from_pem_slice(&pem).unwrap().to_vec();
        FalseServer::start(fresh_address(), &stranger, move |_| {
            Ok(HostResponse::Authorities(vec![authority.clone()]))
        })
    };

    let printed = join(&offering_authority_of(&oak));
    assert!(printed.contains("failed to verify certificate"), "{printed}");

    let honest = offering_authority_of(&stranger);
    join(&honest);
    assert_eq!(honest.requests().len(), 1, "further attempts cannot succeed");

    let printed = join(&FalseServer::start(fresh_address(), &stranger, |_| Err("a\nforged line".into())));
    assert!(printed.contains("a forged line"), "{printed}");
}

fn callers_get_no_token_and_cannot_flood_a_host() {
    let mut oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    oak.agent = None;
    sleep(60);
    let first = curious_server(&oak);
    call(&first, &ash, 8301);
    wait_for_request(&first, &ash);
    for action in first.requests() {
        assert!(matches!(action, HostAction::Secrets(request) if request.token.is_none()));
    }

    // The host keeps the last four addresses, however often each has called.
    let callers = [(); 5].map(|()| curious_server(&oak));
    for index in [0, 1, 2, 3, 4, 4, 4] {
        call(&callers[index], &ash, 8301);
    }
    wait_for_request(&callers[4], &ash);
    assert_eq!(callers.map(|caller| !caller.requests().is_empty()), [false, true, true, true, true]);
}

fn primary_server_ignores_calls_from_other_datacenters() {
    let [oak, elm, yew] = servers();
    let [distant, neighbour] = [&elm, &yew].map(curious_server);
    drop((elm, yew));
    call(&distant, &oak, 8302);
    call(&neighbour, &oak, 8301);
    wait_for_request(&neighbour, &oak);
    assert!(distant.requests().is_empty());
}

/// The faster server has missed the removal.
fn late_objection_of_one_server_counts() {
    let mut oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    oak.agent = None;
    ash.agent = None;
    let addresses = [(HostValidity::Good, 0), (HostValidity::Removed, 1)].map(|(validity, delay_secs)| {
        let server = FalseServer::start(fresh_address(), &oak, move |_| {
            sleep(delay_secs);
            let secrets =
                Err(NoSecrets::Unavailable("the servers do not know the token of this host".into()));
            Ok(HostResponse::Status(
                HostStatus { secrets, validity: Some(validity), removed_servers: None }.into(),
            ))
        });
        SocketAddr::from((server.address, 8300))
    });
    ash.folder.write("data/servers.json", &json!(addresses).to_string());
    ash.restart();
    sleep(30);
    assert!(ash.log().contains("this host was removed"), "{}", ash.log());
}

fn host_keeps_its_certificates_if_the_clock_of_the_server_is_behind() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let former = certificates(&ash);
    set_clock(&oak, -10);
    set_clock(&ash, 45);
    sleep(60);
    assert!(certificates(&ash) == former);
    assert!(ash.log().contains("the clock of a server is behind"), "{}", ash.log());
}

fn host_refuses_certificates_of_another_authority_after_a_rotation() {
    let mut oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    oak.run(&["rotate", "-yes"]).success();
    // The host must not notice the end of the real server before it renews its certificates.
    ash.folder.write("slow.hcl", r#"gossip_lan { probe_interval = "60s" }"#);
    ash.restart();
    sleep(15);
    let former = certificates(&ash);

    oak.agent = None;
    let server = FalseServer::start(oak.address, &oak, |action| {
        let request = match action {
            HostAction::Sign { request, .. } => request,
            HostAction::SignHttps(https) => https.request,
            _ => return Err("No cluster leader".into()),
        };
        let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
        let signed = CertificateSigningRequestParams::from_pem(&request).unwrap().signed_by(&issuer);
        Ok(HostResponse::Signed(signed.unwrap().pem()))
    });
    set_clock(&ash, 45);
    sleep(20);
    assert!(server.requests().iter().any(|action| matches!(action, HostAction::Sign { .. })));
    assert!(server.requests().iter().any(|action| matches!(action, HostAction::SignHttps(_))));
    assert!(certificates(&ash) == former);
}

fn new_ca_file_ends_the_trust_in_the_known_servers() {
    let [oak, stranger] = ["oak", "stranger"].map(|name| Site::joined(name, &[]));
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    ash.empty_data();
    fs::copy(stranger.folder.join("keys/ca.pem"), ash.folder.join("keys/ca.pem")).unwrap();
    ash.restart();
    sleep(20);
    assert!(!ash.folder.join("data/host-secrets.json").exists());
}

/// A host from 0.1.0 has its key in the data directory, and may register another one.
fn host_with_a_new_key_replaces_its_certificate_and_its_credential() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let key_file = ash.folder.join("data/host.key");
    fs::rename(ash.folder.join("keys/host.key"), &key_file).unwrap();
    ash.restart();
    sleep(15);

    fs::remove_file(&key_file).unwrap();
    ash.restart();
    sleep(30);
    let key = Key::parse(&fs::read(&key_file).unwrap()).public();
    assert!(saved_secrets(&ash).credential.starts_with(&key));
    assert_eq!(Key::parse(certificates(&ash)[0].as_bytes()).public(), key);
}

fn damaged_files_are_reported() {
    let mut oak = Site::joined("oak", &[]);
    for file in ["data/refused-copy.json", "data/first-server.json"] {
        oak.folder.write(file, "{");
        oak.start();
        let finished = oak.agent.as_mut().unwrap().finish(DEADLINE);
        assert!(finished.text().contains(&format!("{file}: the file is damaged")), "{finished:?}");
        fs::remove_file(oak.folder.join(file)).unwrap();
    }

    // The servers have the content of this file, so the agent starts.
    oak.folder.write("data/host-secrets.json", "{");
    oak.restart();
    oak.agent.as_ref().unwrap().wait_for_log("cannot read the secrets of this host");
}

fn host_sends_nothing_to_a_removed_server_even_after_a_restart() {
    let mut oak = Site::joined("oak", &[]);
    let mut elm = Site::joined("elm", &[&oak.invite(&["-server"])]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    oak.run(&["remove", "elm"]).success();
    sleep(5);
    oak.agent = None;
    elm.agent = None;
    for restarts in [false, true] {
        if restarts {
            ash.restart();
        }
        let [removed, current] = [&elm, &oak].map(curious_server);
        call(&removed, &ash, 8301);
        call(&current, &ash, 8301);
        wait_for_request(&current, &ash);
        assert!(removed.requests().is_empty(), "after a restart: {restarts}");
    }
}

fn gossip_with_an_unknown_key_causes_few_requests() {
    let [oak, stranger] = ["oak", "stranger"].map(|name| Site::joined(name, &[]));
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let server = FalseServer::start(fresh_address(), &oak, |_| Err("No cluster leader".into()));
    ash.folder.write("join.hcl", &format!(r#"retry_join = ["{}"]"#, server.address));
    ash.restart();
    sleep(15);
    let before = server.requests().len();
    for _ in 0..10 {
        assert!(!stranger.run(&["join", &ash.address.to_string()]).is_success());
        sleep(1);
    }
    let count = server.requests().len() - before;
    assert!((1..=2).contains(&count), "{count} requests");
}

fn call_of_a_stranger_causes_no_advice_to_trust_it() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let stranger = curious_server(&Site::joined("oak", &[]));
    drop(oak);
    for _ in 0..30 {
        call(&stranger, &ash, 8301);
        sleep(2);
    }
    let shown = ash.log() + &ash.run(&["status"]).text();
    assert!(shown.contains("no server sends the secrets") && !shown.contains("ca.pem"), "{shown}");
}

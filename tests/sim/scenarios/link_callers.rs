//! Who may use the link between datacenters. A copy has all tokens and the key of the agents' CA.

use std::{fs, sync::Arc};

use bytes::Bytes;
use rcgen::{CertificateParams, Issuer, KeyPair, SanType};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use uuid::Uuid;

use super::{
    regions::{isolate, regions},
    wire::{Key, ask, call, saved_secrets},
};
use crate::{
    site::{Site, sleep},
    support::{Process, system::thread, wait_for},
};
use lictor_admission::InvitationLine;
use lictor_catalog::{
    AclRow, HostIdentity, Secret, Token,
    federation::{DataVersion, GlobalData, OutboxRow, PrimaryRole},
    msgpack,
};
use lictor_cluster::pki::AuthorityKey;
use lictor_io::net::tls::{HOST_URI, host_key_id};
use lictor_rpc::{ANY_SERVER, HostAction, HostResponse};

scenarios![
    only_servers_of_an_invited_datacenter_get_a_copy,
    rotation_requires_a_known_key,
    older_servers_take_no_part_in_the_link,
    server_whose_certificate_lacks_its_key_gets_a_copy,
    datacenter_that_is_too_old_for_the_acls_is_a_problem_at_the_primary,
    waiting_request_of_a_removed_datacenter_gets_no_copy,
    datacenter_removes_only_its_own_hosts,
];

/// What a caller says about itself.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Greeting {
    datacenter: String,
    id: Uuid,
    role: PrimaryRole,
}

#[derive(Serialize)]
struct Request {
    greeting: Greeting,
    action: Action,
}

#[derive(Serialize)]
enum Action {
    Greet,
    Fetch,
    Follow { known: Option<DataVersion>, changes: Changes },
}

#[derive(Default, Serialize)]
struct Changes {
    datacenter: String,
    rows: Vec<OutboxRow>,
    tokens: Vec<(OutboxRow, Token)>,
}

#[derive(Deserialize)]
struct Response {
    greeting: Greeting,
    outcome: Outcome,
}

#[derive(Debug, Deserialize)]
enum Outcome {
    Refused(String),
    Greeted(IgnoredAny),
    Copy(Box<GlobalData>),
    Merged { version: DataVersion, data: Option<Box<GlobalData>> },
}

#[derive(Serialize, Deserialize)]
struct Part {
    head: Head,
    body: Bytes,
}

#[derive(Serialize, Deserialize)]
struct Head {
    forwarded_key: Option<Uuid>,
}

/// Asks for a whole copy. With `original`, the sender says that it forwards the call of that host.
fn fetch(sender: &Site, server: &Site, greeting: &Greeting, original: Option<&Site>) -> Option<Response> {
    send(sender, server, &Request { greeting: greeting.clone(), action: Action::Fetch }, original)
}

fn send(sender: &Site, server: &Site, request: &Request, original: Option<&Site>) -> Option<Response> {
    let head = Head { forwarded_key: original.map(|host| host_key_id(&Key::of(host).public())) };
    let body = msgpack::encode(request).unwrap().into();
    let reply =
        call(sender, server, "/lictor.agents.v1/Link", &msgpack::encode(&Part { head, body }).unwrap())?;
    Some(msgpack::decode(&msgpack::decode::<Part>(&reply).unwrap().body).unwrap())
}

fn greeting_of(server: &Site) -> Greeting {
    fetch(server, server, &Greeting::default(), None).unwrap().greeting
}

/// Adds a second datacenter, which reports a host that has not run since 0.1.0 and therefore has no key. Returns its server.
pub fn add_host_without_key(primary: &Site) -> Site {
    let far = Site::joined("far", &[&primary.invite(&["-datacenter=dc2"])]);
    sleep(15);
    let host = HostIdentity { node: "ivy".into(), datacenter: "dc2".into(), ..HostIdentity::default() };
    let accessor = Uuid::from_u128(1 << 100);
    let secret = Secret(Uuid::max().to_string().into());
    let token = Token { accessor, secret, host: Some(host.into()), ..Token::default() };
    let row = OutboxRow { id: accessor, is_new: true, ..OutboxRow::default() };
    let changes = Changes { datacenter: "dc2".into(), rows: vec![row.clone()], tokens: vec![(row, token)] };
    let request = Request { greeting: greeting_of(&far), action: Action::Follow { known: None, changes } };
    let outcome = send(&far, primary, &request, None).unwrap().outcome;
    assert!(matches!(outcome, Outcome::Merged { .. }), "{outcome:?}");
    far
}

#[track_caller]
fn assert_copy(response: Option<Response>) {
    let outcome = response.unwrap().outcome;
    assert!(matches!(outcome, Outcome::Copy(_)), "{outcome:?}");
}

#[track_caller]
fn assert_refused(response: Option<Response>, reason: &str) {
    let outcome = response.unwrap().outcome;
    assert!(matches!(&outcome, Outcome::Refused(text) if text.contains(reason)), "{outcome:?}");
}

const UNKNOWN: &str = "does not know the leader of dc2";

fn only_servers_of_an_invited_datacenter_get_a_copy() {
    let [oak, far, third] = regions();
    let of_dc2 = greeting_of(&far);
    let of_dc3 = greeting_of(&third);
    assert_copy(fetch(&far, &oak, &of_dc2, None));
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    assert!(fetch(&ash, &oak, &of_dc2, None).is_none(), "a client agent has got a response");
    assert_refused(fetch(&third, &oak, &Greeting { id: of_dc3.id, ..of_dc2.clone() }, None), UNKNOWN);

    // Only a server of the same datacenter may forward a call.
    assert_copy(fetch(&oak, &oak, &of_dc2, Some(&far)));
    assert_refused(fetch(&third, &oak, &of_dc2, Some(&far)), UNKNOWN);

    // A server that lags may still accept the certificate of a removed one.
    isolate(&[&third]);
    oak.run(&["remove", "-datacenter=dc3", "-all", "-yes"]).success();
    assert_refused(fetch(&oak, &oak, &of_dc2, Some(&third)), UNKNOWN);
    assert_refused(fetch(&far, &oak, &of_dc3, None), "has removed the datacenter dc3");
}

fn rotation_requires_a_known_key() {
    let [oak, far, third] = regions();
    let of_dc2 = greeting_of(&far);
    assert_copy(fetch(&third, &oak, &of_dc2, None));
    let _command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    oak.agent.as_ref().unwrap().wait_for_log("step=Pin");
    assert_refused(fetch(&third, &oak, &of_dc2, None), UNKNOWN);
    assert_copy(fetch(&far, &oak, &of_dc2, None));
}

fn older_servers_take_no_part_in_the_link() {
    let oak = Site::joined("oak", &[]);
    let mut far = Site::unlinked("far", &oak);
    for action in [Action::Greet, Action::Fetch] {
        let request = Request { greeting: greeting_of(&oak), action };
        assert_refused(send(&oak, &far, &request, None), "all with lictor 0.4.0");
    }

    far.command_version = None;
    far.restart();
    sleep(15);
    assert_copy(fetch(&oak, &far, &greeting_of(&oak), None));
    let join = HostAction::Join {
        invitation: oak.invite(&["-server"]).parse::<InvitationLine>().unwrap().secret,
        node: "ivy".into(),
        token: Secret(Uuid::max().to_string().into()),
        agent: None,
    };
    assert!(
        matches!(ask(oak.address, join), Ok(HostResponse::Refused(text)) if text.contains("has sent no key"))
    );
}

/// A certificate that 0.1.0 stored does not have the host's key. The server opens its first connections with that certificate.
fn server_whose_certificate_lacks_its_key_gets_a_copy() {
    let oak = Site::joined("oak", &[]);
    let third = Site::joined("third", &[&oak.invite(&["-datacenter=dc3"])]);
    let mut far = Site::unlinked("far", &oak);
    let Outcome::Copy(data) = fetch(&third, &oak, &greeting_of(&third), None).unwrap().outcome else {
        panic!("dc3 has got no copy")
    };
    let own = far.request(&saved_secrets(&far).token.0, "GET", "/v1/acl/token/self", "").1;
    let own: serde_json::Value = serde_json::from_str(&own).unwrap();
    far.stop();

    let mut params = CertificateParams::new(["server.dc2.consul".into(), ANY_SERVER.into()]).unwrap();
    let uri = format!("{HOST_URI}{}", own["AccessorID"].as_str().unwrap());
    params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
    let authority_key = AuthorityKey::parse(&data.authority.key.0).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&data.authority.certificate, authority_key).unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap().pem();
    let path = far.folder.join("data/agent.pem");
    let heading = fs::read_to_string(&path).unwrap().lines().next().unwrap().to_string();
    fs::write(path, format!("{heading}\n{}{certificate}", key.serialize_pem())).unwrap();

    far.command_version = None;
    far.restart();
    let log = || far.log();
    wait_for(
        "a new certificate",
        || log().contains("received a certificate for this agent").then_some(()),
        log,
    );
    let show = || oak.run(&["operator", "primary", "show"]).text();
    wait_for("the copy", || show().contains("dc2").then_some(()), || show() + &log());
}

fn datacenter_that_is_too_old_for_the_acls_is_a_problem_at_the_primary() {
    let oak = Site::joined("oak", &[]);
    let mut far = Site::unlinked("far", &oak);
    far.command_version = Some(7);
    far.restart();
    let templated = serde_json::json!({"TemplatedPolicies": [{"TemplateName": "builtin/nomad-client"}]});
    let token = oak.administer("/v1/acl/token", &templated)["SecretID"].as_str().unwrap().to_string();
    let status = || oak.run(&["status"]);
    let is_reported = || Some(status()).filter(|it| it.stdout.contains("revocations"));
    assert_eq!(wait_for("the problem", is_reported, || status().text()).code, Some(1));

    far.command_version = None;
    far.restart();
    wait_for("the end of the problem", || status().is_success().then_some(()), || status().text());
    let (status, copied) = far.request(&token, "GET", "/v1/acl/token/self", "");
    assert!(status == 200 && copied.contains("builtin/nomad-client"), "{status} {copied}");
}

/// The request has come through another server, so the removal does not close its connection.
fn waiting_request_of_a_removed_datacenter_gets_no_copy() {
    let [oak, far] = regions();
    let greeting = greeting_of(&far);
    let follow = |known| {
        let request = Request {
            greeting: greeting.clone(),
            action: Action::Follow { known, changes: Changes::default() },
        };
        send(&oak, &oak, &request, Some(&far))
    };
    let is_removal = |row: &AclRow| matches!(row, AclRow::Token(token) if token.host.as_ref().is_some_and(|host| host.is_removed));
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut response = follow(None);
            while let Some(Response { outcome: Outcome::Merged { version, data }, .. }) = response {
                assert!(
                    !data.is_some_and(|data| data.acls.rows.iter().any(is_removal)),
                    "a copy after the removal"
                );
                response = follow(Some(version));
            }
            assert_refused(response, "has removed the datacenter dc2");
        });
        sleep(1);
        let (status, text) = oak.request(&oak.token("admin"), "DELETE", "/v1/acl/host/dc2/far?force", "");
        assert_eq!(status, 200, "{text}");
    });
}

/// dc2 and dc3 send the same removal of a host of dc3, and both claim to be dc3. Only that of dc3 may take effect.
fn datacenter_removes_only_its_own_hosts() {
    let [oak, far, third] = regions();
    let _ash = Site::joined("ash", &[&third.invite(&[])]);
    sleep(10);
    let token_after = |sender: &Site, changes| {
        let request =
            Request { greeting: greeting_of(sender), action: Action::Follow { known: None, changes } };
        let outcome = send(sender, &oak, &request, None).unwrap().outcome;
        let Outcome::Merged { data: Some(data), .. } = outcome else { panic!("{outcome:?}") };
        let of_ash = |row: &AclRow| match row {
            AclRow::Token(token) => (&*token.host.as_ref()?.node == "ash").then(|| Token::clone(token)),
            _ => None,
        };
        data.acls.rows.iter().find_map(of_ash).unwrap()
    };

    let mut removal = token_after(&far, Changes::default());
    Arc::make_mut(removal.host.as_mut().unwrap()).is_removed = true;
    let row = OutboxRow { id: removal.accessor, ..OutboxRow::default() };
    for (sender, is_removed) in [(&far, false), (&third, true)] {
        let tokens = vec![(row.clone(), removal.clone())];
        let changes = Changes { datacenter: "dc3".into(), rows: vec![row.clone()], tokens };
        assert_eq!(token_after(sender, changes).host.unwrap().is_removed, is_removed, "{}", sender.name);
    }
}

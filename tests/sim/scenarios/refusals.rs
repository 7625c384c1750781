//! The requests and the removals that servers refuse, and the hosts for which they delay a change of the secrets.

use std::{fs, net::Ipv4Addr};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde_json::json;
use uuid::Uuid;

use super::{
    link_callers::add_host_without_key,
    slips::{assert_needs_force, delete_token},
    stranded::save,
    wire::{Key, Reply, ask, ask_from, fetch, relay, saved_secrets},
};
use crate::{
    simulator::{disk::Syncs, links::links, tcp},
    site::{Site, servers, sleep},
    support::{
        Folder, Process, fresh_address, host::Host, machine, run, system::thread, try_request, wait_for,
    },
};
use lictor_admission::InvitationLine;
use lictor_catalog::{HostAgent, RotationStep, Secret};
use lictor_io::net::tls::host_key_id;
use lictor_rpc::{
    HostAction, HostResponse, HostValidity, HttpsRequest, Joined, KeyringChange, SecretsRequest,
};

scenarios![
    simultaneous_removals_keep_a_quorum,
    removal_keeps_the_quorum_and_the_replication_of_another_datacenter,
    server_that_has_failed_in_gossip_does_not_count_for_another_datacenter,
    only_a_client_agent_itself_reports_its_progress,
    follower_leaves_to_the_leader_what_it_may_not_know,
    removed_server_hands_out_no_secrets,
    secondary_server_leaves_to_the_primary_datacenter_what_it_may_not_know,
    secondary_server_with_an_outdated_catalog_hands_out_no_wrong_secrets,
    linked_server_hands_out_only_what_its_catalog_allows,
    host_gets_neither_the_name_nor_the_address_of_another_node,
    copy_is_reported_only_if_both_agents_run,
    servers_that_were_secured_by_hand_store_no_keys,
    stored_gossip_keys_stay_while_a_host_cannot_fetch_them,
    former_token_does_not_remove_its_host_during_a_rotation,
    rotation_waits_until_a_host_of_another_datacenter_has_saved_its_secrets,
    rotation_waits_for_the_certificate_of_a_host,
    rotation_waits_for_the_catalog_of_a_server,
    change_of_the_gossip_key_waits_for_the_previous_one,
    new_token_of_replication_waits_for_a_running_change_of_the_key,
    each_removal_of_an_ephemeral_host_by_an_operator_changes_the_key,
    keyring_command_ends_only_after_its_change,
    removal_spares_a_failed_server_with_the_same_name_in_another_datacenter,
    first_server_restores_its_snapshot_only_once,
];

/// The token of the host that [`join_as_ivy`] adds.
const TOKEN_OF_IVY: &str = "7c1d9a52-4e0b-4c3f-8a67-2b5e9f0d1c34";

/// Returns a request that only names a host.
pub fn request_of(datacenter: &str, node: &str) -> SecretsRequest {
    SecretsRequest { datacenter: datacenter.into(), node: node.into(), ..SecretsRequest::default() }
}

/// Adds a host that runs no agent. It has its key in the data directory.
pub fn join_as_ivy(server: Ipv4Addr, invitation: &str, key: &Key) -> Joined {
    let agent =
        Some(HostAgent { key: host_key_id(&key.public()), is_key_in_data: true, ..HostAgent::default() });
    let invitation = invitation.parse::<InvitationLine>().unwrap().secret;
    let action =
        HostAction::Join { invitation, node: "ivy".into(), token: Secret(TOKEN_OF_IVY.into()), agent };
    let HostResponse::Joined(joined) = ask(server, action).unwrap() else { panic!("ivy was refused") };
    *joined
}

/// Returns the request of `ivy` for a certificate for HTTPS.
fn https_request(key: &Key) -> HostAction {
    let https_key = rcgen::KeyPair::generate().unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&https_key).unwrap().pem().unwrap();
    HostAction::SignHttps(Box::new(HttpsRequest {
        token: Secret(TOKEN_OF_IVY.into()),
        node: "ivy".into(),
        is_server: false,
        host_key: key.public(),
        signature: key.sign(format!("lictor https {request}").as_bytes()),
        request,
    }))
}

#[track_caller]
fn is_from_leader(reply: Reply) -> bool {
    let HostResponse::Secrets(response) = reply.unwrap() else { panic!("the response has no secrets") };
    response.is_from_leader
}

pub fn has_secrets(reply: &Reply) -> bool {
    matches!(reply, Ok(HostResponse::Secrets(_)))
}

/// Revokes a host such as `dc1/ash` without the checks and the waits of `lictor remove`. Returns the HTTP status.
pub fn revoke(first: &Site, host: &str) -> u16 {
    first.request(&first.token("admin"), "DELETE", &format!("/v1/acl/host/{host}"), "").0
}

/// Returns three voting servers of `dc2`.
fn secondary_servers(first: &Site) -> [Site; 3] {
    let all = ["far", "fig", "fox"]
        .map(|name| Site::joined(name, &[&first.invite(&["-datacenter=dc2", "-server"])]));
    wait_for("three voters", || (all[0].voters() == 3).then_some(()), || all[0].log());
    all
}

/// Starts `lictor rotate`, and waits until the rotation is at a step.
fn rotate_until(first: &Site, step: RotationStep) -> Process {
    let command = Process::start(&mut first.command(&["rotate", "-yes"]));
    wait_for("the step", || (saved_secrets(first).rotation.step == step).then_some(()), || command.log());
    command
}

#[track_caller]
fn assert_rotation_waits_at(first: &Site, step: RotationStep) {
    let _command = rotate_until(first, step);
    sleep(40);
    assert_eq!(saved_secrets(first).rotation.step, step);
}

fn simultaneous_removals_keep_a_quorum() {
    let [oak, _elm, _yew] = servers();
    let address = (oak.address, 8500).into();
    let removals = ["elm", "yew"].map(|name| {
        let path = format!("/v1/acl/host/dc1/{name}?token={}", oak.token("admin"));
        thread::spawn(move || try_request(address, "DELETE", &path, "").unwrap().0)
    });
    let statuses = removals.map(|removal| removal.join().unwrap());
    assert!(statuses.contains(&200), "{statuses:?}");
    sleep(5);
    oak.administer("/v1/kv/a", &json!(1));
}

fn removal_keeps_the_quorum_and_the_replication_of_another_datacenter() {
    let oak = Site::joined("oak", &[]);
    let [_far, _fig, mut fox] = secondary_servers(&oak);
    assert_needs_force(&delete_token(&oak, "Replication at the host fig in dc2", &[]));

    // Gossip has not noticed this failure yet.
    fox.agent = None;
    assert_eq!(revoke(&oak, "dc2/fig"), 409);

    // A server that has left no longer counts. Of the last two, neither may lose its certificate while it votes.
    fox.restart();
    sleep(15);
    fox.run(&["leave", "-token", &oak.token("admin")]).success();
    sleep(15);
    let (status, text) = oak.request(&oak.token("admin"), "DELETE", "/v1/acl/host/dc2/fig", "");
    assert!(status == 409 && text.contains("1 of 2 voting servers"), "{text}");
    oak.run(&["remove", "-datacenter=dc2", "fig"]).success();
}

/// Another program has the port of that server.
fn server_that_has_failed_in_gossip_does_not_count_for_another_datacenter() {
    let oak = Site::joined("oak", &[]);
    let [_far, _fig, mut fox] = secondary_servers(&oak);
    fox.agent = None;
    let _listener = tcp::Listener::bind((fox.address, 8300).into()).unwrap();
    sleep(120);
    assert_needs_force(&delete_token(&oak, "Host fig in dc2", &[]));
}

fn only_a_client_agent_itself_reports_its_progress() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let key = Key::create();
    join_as_ivy(oak.address, &oak.invite(&[]), &key);
    sleep(5);
    let report = |node| SecretsRequest { completed: Some(1), key: key.public(), ..request_of("dc1", node) };
    let with_token = SecretsRequest {
        token: Some(Secret(TOKEN_OF_IVY.into())),
        agent: Some(HostAgent::default()),
        ..report("ivy")
    };
    for (title, reply, is_recorded) in [
        ("own report", fetch(&oak, &key, report("ivy")), true),
        ("token without the key", fetch(&oak, &Key::create(), with_token), false),
        ("server", fetch(&oak, &Key::of(&oak), report("oak")), false),
        ("another datacenter", fetch(&far, &key, report("ivy")), false),
        ("relayed report", relay(&oak, &oak, HostAction::Secrets(report("ivy").into())), false),
    ] {
        assert_eq!(matches!(reply, Ok(HostResponse::Recorded)), is_recorded, "{title}");
    }
}

fn follower_leaves_to_the_leader_what_it_may_not_know() {
    let [oak, elm, yew] = servers();
    // This follower misses the join.
    machine(&yew.address.to_string()).disk.set_syncs(Syncs::Hang);
    let key = Key::create();
    join_as_ivy(oak.address, &oak.invite(&[]), &key);
    let plain = || request_of("dc1", "ivy");
    assert!(is_from_leader(fetch(&yew, &key, plain())));

    sleep(2);
    assert!(!is_from_leader(fetch(&elm, &key, plain())));
    assert!(is_from_leader(fetch(&elm, &key, SecretsRequest { number: u64::MAX, ..plain() })));
    assert!(is_from_leader(fetch(
        &elm,
        &key,
        SecretsRequest { agent: Some(HostAgent::default()), ..plain() }
    )));
}

fn removed_server_hands_out_no_secrets() {
    let [oak, _elm, yew] = servers();
    let fetch_from_yew = || fetch(&yew, &Key::of(&oak), request_of("dc1", "oak"));
    assert!(has_secrets(&fetch_from_yew()));
    oak.run(&["remove", "yew"]).success();
    yew.wait_for_status(|status| status.text().contains("this host was removed"));
    assert!(!has_secrets(&fetch_from_yew()));
}

fn secondary_server_leaves_to_the_primary_datacenter_what_it_may_not_know() {
    let oak = Site::joined("oak", &[]);
    let far = Site::unlinked("far", &oak);
    sleep(5);
    let key = Key::of(&far);
    let plain = || SecretsRequest { key: key.public(), ..request_of("dc2", "far") };
    assert!(!is_from_leader(fetch(&far, &key, plain())));
    assert!(is_from_leader(fetch(&far, &key, SecretsRequest { number: u64::MAX, ..plain() })));
    assert!(is_from_leader(fetch(&far, &key, SecretsRequest { needs_credential: true, ..plain() })));
    assert!(is_from_leader(fetch(&far, &Key::of(&oak), request_of("dc1", "oak"))));

    // Only a server with the authority believes that another server has checked the signature.
    let unsigned = HostAction::Secrets(plain().into());
    assert!(has_secrets(&relay(&oak, &oak, unsigned.clone())));
    assert!(!has_secrets(&relay(&oak, &far, unsigned)));
}

fn secondary_server_with_an_outdated_catalog_hands_out_no_wrong_secrets() {
    let oak = Site::joined("oak", &[]);
    let far = Site::unlinked("far", &oak);
    let invitation = oak.invite(&["-datacenter=dc2", "-uses=2"]);
    let fen = Site::joined("fen", &[&invitation]);
    let fetch_for_fen = || fetch(&far, &Key::of(&fen), request_of("dc2", "fen"));
    sleep(15);
    assert!(has_secrets(&fetch_for_fen()));
    machine(&far.address.to_string()).disk.set_syncs(Syncs::Hang);

    let key = Key::create();
    join_as_ivy(far.address, &invitation, &key);
    assert!(!has_secrets(&fetch(&far, &key, request_of("dc2", "ivy"))), "dc2 would reject the token");

    assert_eq!(revoke(&oak, "dc2/fen"), 200);
    sleep(15);
    assert!(!has_secrets(&fetch_for_fen()), "a removed host has the new gossip key");
}

fn linked_server_hands_out_only_what_its_catalog_allows() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let invitation = oak.invite(&["-datacenter=dc2", "-uses=2"]);
    let fen = Site::joined("fen", &[&invitation]);
    let fetch_for_fen = || fetch(&far, &Key::of(&fen), request_of("dc2", "fen"));
    sleep(15);
    assert!(has_secrets(&fetch_for_fen()));
    let of_primary = fetch(&far, &Key::of(&oak), request_of("dc1", "oak"));
    assert!(!has_secrets(&of_primary), "a copy may lack the removal of oak");
    machine(&far.address.to_string()).disk.set_syncs(Syncs::Hang);

    let former_keys = fen.keys("local");
    assert_eq!(revoke(&oak, "dc2/fen"), 200);
    sleep(15);
    let Ok(HostResponse::Secrets(response)) = fetch_for_fen() else {
        panic!("dc2 has not stored the removal")
    };
    assert_eq!(*response.secrets.lan_keys[0].0, former_keys[0], "a removed host has the new gossip key");

    machine(&far.address.to_string()).disk.set_syncs(Syncs::Work);
    sleep(30);
    assert!(!has_secrets(&fetch_for_fen()) && !far.keys("local").contains(&former_keys[0]));
}

fn host_gets_neither_the_name_nor_the_address_of_another_node() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let node = json!({"Node": "db", "Address": "192.0.2.7"}).to_string();
    assert_eq!(far.request(&oak.token("admin"), "PUT", "/v1/catalog/register", &node).0, 200);
    let invitation = oak.invite(&["-datacenter=dc2"]);
    Site::new("db").is_refused(&invitation, "has a node db already");

    let key = Key::create();
    let joined = join_as_ivy(far.address, &invitation, &key);
    assert!(joined.primary_servers.is_empty());
    for (source, is_named) in [(fresh_address(), true), (far.address, false)] {
        let response = ask_from(source, far.address, https_request(&key)).unwrap();
        let HostResponse::Signed(pem) = response else { panic!("{source} gets no certificate") };
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        // This is the DER of an IPv4 address among the alternative names.
        let name = [&[0x87, 4][..], &source.octets()].concat();
        assert_eq!(certificate.windows(name.len()).any(|bytes| bytes == name), is_named, "{source}");
    }
}

fn copy_is_reported_only_if_both_agents_run() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let token = Secret(ash.token("host").into());
    let node_id: Uuid = fs::read_to_string(ash.folder.join("data/node-id")).unwrap().trim().parse().unwrap();
    let standing_at = |address: Ipv4Addr| {
        let action =
            HostAction::Validity { token: token.clone(), node_id, address: address.into(), is_copy: false };
        let HostResponse::Validity(validity) = ask(oak.address, action).unwrap() else {
            panic!("the host is not known")
        };
        validity
    };
    assert_eq!(standing_at(Ipv4Addr::UNSPECIFIED), HostValidity::Copy { original: ash.address.into() });
    sleep(5);
    let status = oak.run(&["status"]).text();
    assert!(!status.contains("runs on a copy"), "{status}");

    drop(ash);
    assert_eq!(standing_at(fresh_address()), HostValidity::Good);
}

fn servers_that_were_secured_by_hand_store_no_keys() {
    let mut oak = Host::new("oak");
    oak.start(&[], &["-server", "-bootstrap-expect=1"]);
    oak.wait_for_write("a");
    let key = Key::create();
    assert!(!join_as_ivy(oak.address, &oak.run(&["invite"]), &key).signs_https);
    assert!(matches!(ask(oak.address, https_request(&key)), Ok(HostResponse::Refused(_))));
}

fn stored_gossip_keys_stay_while_a_host_cannot_fetch_them() {
    let oak = Site::joined("oak", &[]);
    let install = || {
        let key = Secret(oak.run(&["keygen"]).success().trim().into());
        relay(&oak, &oak, HostAction::Keyring(KeyringChange::Install(key))).unwrap()
    };
    assert!(matches!(install(), HostResponse::KeyringChanged));
    let _far = add_host_without_key(&oak);
    assert!(
        matches!(install(), HostResponse::Refused(text) if text.contains("do not manage the gossip keys"))
    );
}

/// An old backup has that token.
fn former_token_does_not_remove_its_host_during_a_rotation() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let token = Secret(ash.token("host").into());
    let _command = rotate_until(&oak, RotationStep::Replace);
    for action in [HostAction::Leave { token: token.clone() }, HostAction::Withdraw { token }] {
        assert!(matches!(ask(oak.address, action), Ok(HostResponse::Deferred(_))));
    }
}

fn rotation_waits_until_a_host_of_another_datacenter_has_saved_its_secrets() {
    let oak = Site::joined("oak", &[]);
    let [_far, fen] = ["far", "fen"].map(|name| Site::joined(name, &[&oak.invite(&["-datacenter=dc2"])]));
    sleep(15);
    machine(&fen.address.to_string()).disk.set_free_bytes(Some(0));
    assert_rotation_waits_at(&oak, RotationStep::Pin);
}

/// The host still gets its secrets at the port for gossip.
fn rotation_waits_for_the_certificate_of_a_host() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(15);
    links().blocked_ports.insert((ash.address.into(), 8300));
    assert_rotation_waits_at(&oak, RotationStep::Replace);
}

fn rotation_waits_for_the_catalog_of_a_server() {
    let [oak, _elm, yew] = servers();
    links().blocked_ports.insert((yew.address.into(), 8300));
    assert_rotation_waits_at(&oak, RotationStep::Pin);
}

fn change_of_the_gossip_key_waits_for_the_previous_one() {
    let oak = Site::joined("oak", &[]);
    let _hosts = ["ash", "elm", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    for host in ["dc1/ash", "dc1/elm"] {
        assert_eq!(revoke(&oak, host), 200);
        sleep(2);
        assert_eq!(oak.keys("local").len(), 2, "after the removal of {host}");
    }
}

fn new_token_of_replication_waits_for_a_running_change_of_the_key() {
    let oak = Site::joined("oak", &[]);
    let _far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    join_as_ivy(oak.address, &oak.invite(&[]), &Key::create());
    sleep(15);
    assert_eq!(revoke(&oak, "dc1/ivy"), 200);
    sleep(1);
    delete_token(&oak, "Replication at the host far in dc2", &["-force"]).success();
    sleep(3);
    assert_eq!(oak.keys("remote").len(), 2);
}

/// The first removal of a day would change the key in any case.
fn each_removal_of_an_ephemeral_host_by_an_operator_changes_the_key() {
    let oak = Site::joined("oak", &[]);
    for name in ["ash", "fir"] {
        drop(Site::joined(name, &[&oak.invite(&["-ephemeral"])]));
        let former = oak.keys("local");
        oak.run(&["remove", name]).success();
        sleep(15);
        assert_ne!(oak.keys("local"), former, "{name}");
    }
}

fn keyring_command_ends_only_after_its_change() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let former = oak.keys("local").remove(0);
    let new = oak.run(&["keygen"]).success();
    for (flag, key) in [("-install", new.trim()), ("-use", new.trim()), ("-remove", &former)] {
        oak.run(&["keyring", "-token", &oak.token("admin"), flag, key]).success();
    }
    assert_eq!(ash.keys("local"), [new.trim()]);
}

fn removal_spares_a_failed_server_with_the_same_name_in_another_datacenter() {
    let [oak, _elm, yew] = servers();
    drop(Site::joined("yew", &[&oak.invite(&["-datacenter=dc2"])]));
    assert_eq!(revoke(&oak, "dc2/yew"), 200);
    drop(yew);
    sleep(40);
    let members = oak.run(&["members"]).success();
    assert!(members.contains("failed"), "{members}");
}

fn first_server_restores_its_snapshot_only_once() {
    let oak = Site::joined("oak", &[]);
    let admin = oak.token("admin");
    let backups = Folder::new();
    let snapshot = save(&oak, &admin, &backups);
    drop(oak);
    let mut elm = Site::new("elm");
    run(&mut elm.init(&["-restore", &snapshot])).success();
    let paths = ["data/first-server.json", "data/first-server.snap"].map(|file| elm.folder.join(file));
    let contents = paths.each_ref().map(|path| fs::read(path).unwrap());
    elm.complete(&["-restore", &snapshot]);
    assert_eq!(elm.request(&admin, "PUT", "/v1/kv/a", "1").0, 200);

    // The server starts as if it had crashed before it deleted these files.
    for (path, content) in paths.iter().zip(contents) {
        fs::write(path, content).unwrap();
    }
    elm.restart();
    wait_for("the deletion of the files", || (!paths[0].exists()).then_some(()), || elm.log());
    assert_eq!(elm.request(&admin, "GET", "/v1/kv/a", "").0, 200);
}

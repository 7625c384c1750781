//! What was removed stays removed, and one slip ends nothing for good.

use std::fs;

use serde_json::{Value, json};

use super::stranded::{mesh_roots, restore_in_place, save, set_clock};
use crate::{
    simulator::links::links,
    site::{Site, servers, sleep, watch_name},
    support::{Finished, Folder, Process, machine, wait_for},
};

scenarios![
    removed_ephemeral_host_loses_the_key_to_an_operator_and_to_its_successor,
    repeated_rotation_ends_the_local_tokens_of_another_datacenter,
    restore_in_a_second_datacenter_keeps_the_current_hosts,
    rotation_outlasts_a_full_disk_an_old_file_and_an_interruption,
    rotation_keeps_the_hosts_of_a_datacenter_with_almost_full_disks,
    removal_that_ends_a_quorum_needs_force,
    forced_removal_revokes_a_server_that_the_quorum_needs,
    backup_without_the_token_of_its_server_is_restored,
    deleted_token_of_replication_is_issued_again,
    leader_with_a_late_date_deletes_nothing,
    line_breaks_forge_no_lines,
];

const WEB: &str = "web.service.consul.";

fn works(site: &Site, token: &str) -> bool {
    site.request(token, "GET", "/v1/acl/token/self", "").0 == 200
}

/// Deletes the token with this description.
pub fn delete_token(first: &Site, description: &str, flags: &[&str]) -> Finished {
    let all: Vec<Value> =
        serde_json::from_str(&first.request(&first.token("admin"), "GET", "/v1/acl/tokens", "").1).unwrap();
    let token = all.iter().find(|token| token["Description"] == description).unwrap();
    first.run(
        &[&["acl", "token", "delete", "-accessor-id", token["AccessorID"].as_str().unwrap()], flags].concat(),
    )
}

#[track_caller]
pub fn assert_needs_force(finished: &Finished) {
    assert!(!finished.is_success() && finished.stderr.contains("-force"), "{finished:?}");
}

fn removed_ephemeral_host_loses_the_key_to_an_operator_and_to_its_successor() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-ephemeral", "-uses=3"]);
    let [mut ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&invitation]));
    sleep(20);
    let former = oak.keys("local");
    drop(fir);
    assert!(oak.run(&["remove", "fir"]).success().contains("The gossip key has changed"));
    assert_ne!(oak.keys("local"), former);

    ash.stop();
    sleep(60);
    assert_eq!(oak.keys("local"), ash.keys("local"));
    let mut successor = Site::joined("ash", &[&invitation]);
    sleep(15);
    assert!(!oak.keys("local").contains(&ash.keys("local")[0]));
    successor.agent = None;
    oak.wait_for_name(WEB, &[&oak]);
    ash.start();
    watch_name(&[&oak], WEB, &[&oak], 20);
    successor.restart();
    oak.wait_for_name(WEB, &[&oak, &successor]);
}

fn repeated_rotation_ends_the_local_tokens_of_another_datacenter() {
    let oak = Site::joined("oak", &[]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let backups = Folder::new();
    let admin = oak.token("admin");
    sleep(20);
    let snapshot = save(&oak, &admin, &backups);
    oak.run(&["rotate", "-yes"]).success();
    let body = json!({"Local": true, "Policies": [{"Name": "global-management"}]}).to_string();
    let local: Value =
        serde_json::from_str(&far.request(&oak.token("admin"), "PUT", "/v1/acl/token", &body).1).unwrap();
    let local = local["SecretID"].as_str().unwrap();

    let oak = restore_in_place(oak, &snapshot, &admin);
    super::two_sets::rejoin(&mut far, &oak);
    sleep(30);
    oak.wait_for_name("web.service.dc2.consul.", &[&far]);
    assert!(works(&far, local));
    oak.run(&["rotate", "-yes"]).success();
    assert!(!works(&far, local) && works(&far, &oak.token("admin")));
}

fn restore_in_a_second_datacenter_keeps_the_current_hosts() {
    let oak = Site::joined("oak", &[]);
    let join = |name| Site::joined(name, &[&oak.invite(&["-datacenter=dc2"])]);
    let [far, mut fen] = ["far", "fen"].map(join);
    let backups = Folder::new();
    let snapshot = save(&far, &oak.token("admin"), &backups);
    fen.agent = None;
    oak.run(&["remove", "-datacenter=dc2", "fen"]).success();
    let fig = join("fig");
    links().cut_off(oak.address, &[far.address]);
    far.run(&["snapshot", "restore", "-token", &oak.token("admin"), &snapshot]).success();
    let reads =
        |site: &Site| far.request(&site.token("host"), "GET", "/v1/catalog/nodes", "").1.contains("\"far\"");
    assert_eq!([&fen, &fig].map(reads), [false, true]);
    far.wait_for_name(WEB, &[&far, &fig]);
}

fn rotation_outlasts_a_full_disk_an_old_file_and_an_interruption() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(20);
    let abandoned = "0b8e0ad6-3b5c-4f5e-9d3b-6a1f0e7c2d41";
    oak.folder.write("keys/admin.token.new", abandoned);
    let authority = || fs::read(oak.folder.join("keys/ca.pem")).unwrap();
    let former = (oak.token("admin"), authority());
    machine(&ash.address.to_string()).disk.set_free_bytes(Some(0));
    let mut command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    sleep(110);
    wait_for("step 3", || command.stdout().contains("Step 3").then_some(()), || command.log());
    command.kill();
    let invitation = oak.invite(&[]);
    sleep(60);
    assert!(!works(&oak, &former.0) && !works(&oak, abandoned));

    let admin = oak.token("admin");
    assert!(oak.run(&["rotate", "-yes"]).success().contains("Concluding the interrupted rotation 1"));
    assert!(oak.token("admin") == admin && authority() != former.1);
    machine(&ash.address.to_string()).disk.set_free_bytes(None);
    let fir = Site::joined("fir", &[&invitation]);
    ash.wait_for_name(WEB, &[&oak, &ash, &fir]);
}

/// Found by the seed 810704 of `random::faults`.
fn rotation_keeps_the_hosts_of_a_datacenter_with_almost_full_disks() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let fir = Site::joined("fir", &[&oak.invite(&["-client", "-datacenter=dc2"])]);
    sleep(20);
    machine(&far.address.to_string()).disk.set_free_bytes(Some(8 << 20));
    far.wait_for_problem(&["disk"]);
    let _rotation = Process::start(&mut oak.command(&["rotate", "-yes"]));
    watch_name(&[&far, &fir], WEB, &[&far, &fir], 90);
    assert!(fir.log().contains("step=Replace"), "{}", fir.log());
}

fn removal_that_ends_a_quorum_needs_force() {
    let [oak, elm, mut yew] = servers();
    yew.agent = None;
    assert_needs_force(&oak.run(&["remove", "elm"]));
    assert_needs_force(&delete_token(&oak, "Host elm in dc1", &[]));
    oak.run(&["remove", "yew"]).success();
    assert_needs_force(&delete_token(&oak, "Host elm in dc1", &[]));
    oak.run(&["remove", "elm"]).success();
    drop(elm);
    assert_needs_force(&delete_token(&oak, "Host oak in dc1", &[]));
    let _far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    assert_needs_force(&delete_token(&oak, "Host far in dc2", &[]));
    oak.wait_for_status(Finished::is_success);
}

fn forced_removal_revokes_a_server_that_the_quorum_needs() {
    let [oak, elm, mut yew] = servers();
    yew.agent = None;
    assert!(oak.run(&["remove", "-force", "elm"]).success().contains("has no quorum"));
    yew.restart();
    oak.wait_for_name(WEB, &[&oak, &yew]);
    wait_for("two voters", || (oak.voters() == 2).then_some(()), || oak.log());
    assert!(!works(&oak, &elm.token("host")));
}

fn backup_without_the_token_of_its_server_is_restored() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let backups = Folder::new();
    let admin = oak.token("admin");
    delete_token(&oak, "Host oak in dc1", &["-force"]).success();
    let snapshot = save(&oak, &admin, &backups);
    let oak = restore_in_place(oak, &snapshot, &admin);
    oak.wait_for_name(WEB, &[&oak, &ash]);
    ash.wait_for_status(Finished::is_success);
}

fn deleted_token_of_replication_is_issued_again() {
    let oak = Site::joined("oak", &[]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let description = "Replication at the host far in dc2";
    assert_needs_force(&delete_token(&oak, description, &[]));
    delete_token(&oak, description, &["-force"]).success();
    sleep(30);
    far.restart();
    let token = oak.token_with("");
    sleep(30);
    far.wait_for_status(Finished::is_success);
    drop(oak);
    assert!(works(&far, &token));
}

fn leader_with_a_late_date_deletes_nothing() {
    let [oak, _elm, _yew] = servers();
    let token = oak.administer("/v1/acl/token", &json!({"ExpirationTTL": "1h"}));
    let token = token["SecretID"].as_str().unwrap();
    let invitation = oak.invite(&[]);
    let roots = mesh_roots(&oak);
    set_clock(&oak, 11 * 365);
    oak.invite(&[]);
    sleep(90);
    assert!(!works(&oak, token));
    set_clock(&oak, 0);
    sleep(30);
    assert!(works(&oak, token) && mesh_roots(&oak) == roots);
    Site::joined("ash", &[&invitation]);
}

fn line_breaks_forge_no_lines() {
    let oak = Site::joined("oak", &[]);
    let text = "a\nforged";
    for kind in ["token", "policy", "role"] {
        let body = if kind == "token" {
            json!({"Description": text})
        } else {
            json!({"Name": "a", "Description": text})
        };
        oak.administer(&format!("/v1/acl/{kind}"), &body);
    }
    let check =
        json!({"Name": text, "Status": "critical", "Definition": {"TCP": "192.0.2.1:1", "Interval": "1s"}});
    let node = json!({"Node": text, "Address": "192.0.2.1", "Service": {"Service": "db"}, "Check": check});
    oak.administer("/v1/catalog/register", &node);
    for words in ["acl token list", "acl policy list", "acl role list", "explain db"] {
        let printed = oak.run(&Vec::from_iter(words.split(' '))).text();
        assert!(printed.contains("forged") && !printed.contains("\nforged"), "{printed}");
    }
}

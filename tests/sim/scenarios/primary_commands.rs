//! `lictor operator primary`, and the other commands while the primary datacenter is unreachable or after its role has moved.

use std::fs;

use serde_json::{Value, json};

use super::lost_datacenters::second_datacenter;
use crate::{
    simulator::{links::links, now},
    site::{Site, sleep},
    support::{Finished, Folder, run, run_with_input, wait_for},
};

scenarios![
    move_works_through_a_client_agent_of_a_third_datacenter,
    commands_follow_the_moved_role,
    secondary_keeps_the_rights_and_defaults_of_invitations,
    hosts_are_managed_without_the_primary,
    primary_removes_a_host_of_a_datacenter_without_a_leader,
    forced_move_names_what_is_lost,
    global_writes_warn_while_a_datacenter_waits,
    lost_primary_is_recovered_as_the_manual_says,
];

fn primary(site: &Site, words: &[&str]) -> Finished {
    site.run(&[&["operator", "primary"], words].concat())
}

fn wait_for_state(site: &Site, is_expected: impl Fn(&Value) -> bool) {
    let show = || primary(site, &["show", "-format=json"]).text();
    wait_for("the state of the role", || serde_json::from_str(&show()).ok().filter(&is_expected), show);
}

fn copy_admin_token(from: &Site, to: &Site) {
    to.folder.write("keys/admin.token", &from.token("admin"));
}

/// Returns a new host that has `admin.token`.
fn add_host(inviter: &Site, name: &'static str, flags: &[&str]) -> Site {
    let site = Site::joined(name, &[&inviter.invite(flags)]);
    copy_admin_token(inviter, &site);
    site
}

/// Returns the only server of a new, linked datacenter.
fn add_datacenter(inviter: &Site, name: &'static str, datacenter: &str) -> Site {
    let site = add_host(inviter, name, &["-datacenter", datacenter]);
    wait_for_state(&site, |state| state["Linked"].to_string().contains(datacenter));
    sleep(30);
    site
}

fn local_management_token(site: &Site) -> String {
    let body = json!({"Local": true, "Policies": [{"Name": "global-management"}]});
    site.administer("/v1/acl/token", &body)["SecretID"].as_str().unwrap().into()
}

fn save_snapshot(site: &Site, folder: &Folder) -> String {
    let path = folder.join(site.name).display().to_string();
    site.run(&["snapshot", "save", &path]).success();
    path
}

#[track_caller]
fn assert_prints(finished: &Finished, texts: &[&str]) {
    let printed = finished.text();
    assert!(finished.is_success() && texts.iter().all(|text| printed.contains(text)), "{printed}");
}

#[track_caller]
fn assert_fails(finished: &Finished, reason: &str) {
    assert!(!finished.is_success() && finished.stderr.contains(reason), "{}", finished.text());
}

fn move_works_through_a_client_agent_of_a_third_datacenter() {
    let oak = Site::joined("oak", &[]);
    assert_prints(&primary(&oak, &["show"]), &["dc1", "never", "none"]);
    assert_prints(&primary(&oak, &["confirm"]), &["nothing to confirm"]);
    let second = second_datacenter(&oak);
    let writer = oak.token_with(r#"acl = "write" operator = "write""#);
    let third = add_datacenter(&oak, "tor", "dc3");
    let ash = add_host(&third, "ash", &[]);

    // Each refusal leaves the role where it is.
    for token in [writer, local_management_token(&third)] {
        assert_fails(&primary(&ash, &["move", "-yes", "-token", &token, "dc3"]), "needs a global token");
        assert_eq!(ash.request(&token, "PUT", "/v1/operator/primary/confirm", "").0, 403);
    }
    assert_fails(&primary(&ash, &["move", "-yes", "dc9"]), "dc9");
    assert_fails(&primary(&ash, &["move", "-yes", "-force", "dc2"]), "dc1");
    let answer = |typed| run_with_input(&mut ash.command(&["operator", "primary", "move", "DC2"]), typed);
    assert_fails(&answer("no\n"), "nothing was changed");
    assert_prints(&primary(&ash, &["show"]), &["never", "dc2, dc3", "Last contact"]);

    assert_prints(&answer("dc2\n"), &["from dc1 to dc2", "dc2 is now the primary datacenter (epoch 1)"]);
    assert_prints(&answer(""), &["already the primary"]);
    for site in [&oak, &ash] {
        wait_for_state(site, |state| state["Primary"] == "dc2" && state["Linked"] == json!(["dc1", "dc3"]));
    }
    sleep(3);
    let read_log =
        |site: &Site| fs::read_to_string(site.folder.join("data/default-audit/audit.log")).unwrap();
    let logs = String::from_iter(second[..3].iter().map(read_log));
    assert!(logs.lines().any(|line| line.contains(r#""to":"dc2""#) && !line.contains("dry-run")), "{logs}");
}

fn commands_follow_the_moved_role() {
    let mut oak = Site::joined("oak", &[]);
    let far = add_datacenter(&oak, "far", "dc2");
    let ash = add_host(&oak, "ash", &[]);
    let backups = Folder::new();
    let entry = |protocol| json!({"Kind": "service-defaults", "Name": "web", "Protocol": protocol});
    oak.administer("/v1/config", &entry("http"));
    assert_fails(&far.run(&["remove", "-all", "-yes", "-datacenter=dc1"]), "operator primary move");
    primary(&oak, &["move", "-yes", "dc2"]).success();
    sleep(30);

    // Only the snapshot of the new primary datacenter can start a first server.
    let former = save_snapshot(&oak, &backups);
    let current = save_snapshot(&far, &backups);
    let spare = Site::new("spare");
    assert_fails(&run(&mut spare.init(&["-restore", &former])), "`lictor invite -datacenter dc1`");
    assert_fails(&run(&mut spare.init(&["-restore", &current])), "Add -datacenter dc2");
    assert_fails(&run(&mut spare.init(&["-restore", &current, "-datacenter=dc2"])), "still runs");

    ash.administer("/v1/config", &entry("grpc"));
    ash.run(&["snapshot", "recover", "-overwrite", "-config=service-defaults/web", &former]).success();
    assert_prints(&far.run(&["config", "read", "-kind=service-defaults", "-name=web"]), &["http"]);
    assert_prints(&ash.run(&["keyring", "-list"]), &["dc1", "dc2"]);
    assert_prints(&run(&mut oak.init(&[&far.invite(&["-datacenter=dc1", "-server"])])), &["healthy member"]);
    oak.run(&["rejoin", &far.address.to_string()]).success();
    oak.restart();
    oak.wait_for_status(Finished::is_success);
    ash.run(&["rotate", "-yes"]).success();
    copy_admin_token(&ash, &far);

    assert_prints(&far.run(&["remove", "-all", "-yes", "-datacenter=dc1"]), &["Removed dc1 with 2 hosts"]);
    sleep(60);
    assert_eq!(far.run(&["catalog", "datacenters"]).success().trim(), "dc2");
    add_host(&far, "fir", &[]).wait_for_status(Finished::is_success);
}

fn secondary_keeps_the_rights_and_defaults_of_invitations() {
    let oak = Site::joined("oak", &[]);
    let writer = oak.token_with(r#"acl = "write""#);
    let far = add_datacenter(&oak, "far", "dc2");

    // The command names the agent's datacenter, while a request without a name is for the primary one.
    assert_prints(&far.run(&["invite"]), &["1 client agent of dc2"]);
    assert_prints(&oak.run(&["invite", "-list"]), &["dc2"]);
    let (status, created) = far.request(&writer, "PUT", "/v1/acl/invitation", "");
    assert!(status == 200 && created.contains(r#""Datacenter":"dc1""#), "{created}");
    assert_prints(&far.run(&["invite", "-datacenter=dc3"]), &["new datacenter dc3"]);

    let _bay = add_host(&far, "bay", &[]);
    let local = local_management_token(&far);
    for (token, reason) in [(&writer, "global-management"), (&local, "need a global token")] {
        assert_fails(&far.run(&["invite", "-token", token]), reason);
        assert_fails(&far.run(&["hosts", "-token", token, "-services=web", "bay"]), reason);
    }
    let keys = oak.keys("remote");
    assert_prints(&far.run(&["remove", "bay"]), &["The gossip key has changed"]);
    assert_ne!(oak.keys("remote"), keys);
}

fn hosts_are_managed_without_the_primary() {
    let oak = Site::joined("oak", &[]);
    let [far, fen, _fig, bay] = second_datacenter(&oak);
    let third = add_datacenter(&oak, "tor", "dc3");
    for site in [&far, &fen, &bay] {
        copy_admin_token(&oak, site);
    }
    let file = format!("-output={}", bay.folder.join("invitation").display());
    assert_prints(&bay.run(&["invite", &file]), &["Wrote"]);
    let between_datacenters = far.keys("remote");
    links().absent.insert(oak.address.into());

    // The first round begins before gossip has noticed the outage.
    for (site, name) in [(&bay, "ash"), (&fen, "elm"), (&third, "yew")] {
        let created = site.administer("/v1/acl/invitation", &json!({"Datacenter": "DC2", "Uses": 2}));
        let id = created["ID"].as_str().unwrap();
        let _host = Site::joined(name, &[created["Invitation"].as_str().unwrap()]);
        site.run(&["hosts", "-datacenter=dc2", "-services=web,db", name]).success();

        let keys = far.keys("local");
        let start = now();
        let removed = site.run(&["remove", "-datacenter=dc2", name]);
        assert_prints(
            &removed,
            &["primary datacenter dc1 does not respond", "gossip key of dc2 has changed"],
        );
        assert!(now() - start < 30_000, "{name}: {} ms", now() - start);
        assert_ne!(far.keys("local"), keys);

        assert_prints(&fen.run(&["invite", "-list"]), &[id, "dc1 does not respond"]);
        fen.run(&["invite", "-revoke", id]).success();
        assert!(!bay.run(&["invite", "-list"]).success().contains(id));
        sleep(60);
    }
    assert_eq!(far.keys("remote"), between_datacenters);
    assert_prints(&bay.run(&["invite", &file]), &["Kept"]);
    far.run(&["invite", "-token", &local_management_token(&far)]).success();
    assert_fails(&far.run(&["invite", "-datacenter=dc4"]), "dc1");
    assert_fails(&far.run(&["remove", "-all", "-yes", "-datacenter=dc3"]), "dc1");
    let directory = format!("-dir={}", bay.folder.display());
    assert_prints(&bay.run(&["reset", "-yes", &directory]), &["its name is free"]);
}

fn primary_removes_a_host_of_a_datacenter_without_a_leader() {
    let oak = Site::joined("oak", &[]);
    let [far, fen, fig, bay] = second_datacenter(&oak);
    sleep(60);
    drop([fen, fig]);
    sleep(30);
    assert_eq!(far.request(&oak.token("admin"), "DELETE", "/v1/acl/host/dc2/bay", "").0, 200);
    assert_eq!(oak.request(&bay.token("host"), "GET", "/v1/catalog/nodes", "").0, 403);
}

fn forced_move_names_what_is_lost() {
    let mut oak = Site::joined("oak", &[]);
    let far = add_datacenter(&oak, "far", "dc2");
    links().cut_off(oak.address, &[far.address]);
    sleep(120);
    oak.administer("/v1/acl/policy", &json!({"Name": "too-late"}));
    assert_fails(&primary(&far, &["move", "-yes", "dc2"]), "-force");
    let moved = primary(&far, &["move", "-force", "-yes", "dc2"]);
    assert_prints(&moved, &["by force", "the copy in dc2, which is 2m", "are lost", "epoch 1"]);

    links().heal();
    wait_for_state(&oak, |state| !state["LostWrites"].is_null());
    assert_prints(&primary(&oak, &["show"]), &["by force", "too-late", "deposed", "confirm -datacenter dc1"]);
    assert_prints(&primary(&oak, &["confirm", "-yes"]), &["too-late", "Cleared"]);
    oak.wait_for_status(Finished::is_success);

    oak.stop();
    oak.run(&["reset", "-yes", "-local", "-force", &format!("-dir={}", oak.folder.display())]).success();
    assert!(!oak.folder.join("data/deposed").exists() && oak.folder.join("data/backups/deposed").exists());
}

fn global_writes_warn_while_a_datacenter_waits() {
    const WARNING: &str = "Warning: this change does not apply in dc2";
    let mut oak = Site::joined("oak", &[]);
    let far = add_datacenter(&oak, "far", "dc2");
    let backups = Folder::new();
    let snapshot = save_snapshot(&oak, &backups);
    oak.administer("/v1/acl/policy", &json!({"Name": "newer"}));
    sleep(10);
    oak.agent = None;
    oak.run(&["reset", "-yes", "-local", "-force", &format!("-dir={}", oak.folder.display())]).success();
    sleep(60);
    let oak = oak.join(&["-restore", &snapshot, "-take-over"]);
    sleep(120);
    for site in [&oak, &far] {
        assert_prints(&primary(site, &["show"]), &["move -force dc2", "confirm -datacenter dc2"]);
    }

    for (site, command, warns) in [
        (&oak, "acl policy create -name=later -rules=", true),
        (&far, "acl role create -name=later -policy-name=global-management", true),
        (&oak, "acl token create -policy-name=later", true),
        (&far, "intention create web db", true),
        (&oak, "config delete -kind=service-intentions -name=db", true),
        (&oak, "acl token create -local -policy-name=later", false),
        (&oak, "kv put a 1", false),
    ] {
        let finished = site.run(&Vec::from_iter(command.split(' ')));
        let is_expected = finished.is_success() && finished.stderr.contains(WARNING) == warns;
        assert!(is_expected, "{command}: {}", finished.text());
    }

    assert_fails(&primary(&oak, &["confirm", "-yes"]), "add -datacenter dc2");
    assert_fails(&primary(&far, &["confirm"]), "nothing was changed");
    assert_prints(
        &primary(&oak, &["confirm", "-yes", "-datacenter=dc2"]),
        &["dc2 now copies the data of dc1"],
    );
    wait_for_state(&oak, |state| state["Waiting"] == json!([]));
    assert_eq!(oak.run(&["intention", "create", "*", "*"]).stderr, "");
}

/// Follows "Recover a lost datacenter" in `docs/operate/recovery.md`.
fn lost_primary_is_recovered_as_the_manual_says() {
    let oak = Site::joined("oak", &[]);
    let ash = add_host(&oak, "ash", &[]);
    let far = add_datacenter(&oak, "far", "dc2");
    oak.run(&["kv", "put", "saved", "value"]).success();
    let backups = Folder::new();
    let snapshot = save_snapshot(&oak, &backups);
    oak.administer("/v1/acl/policy", &json!({"Name": "newer"}));
    sleep(10);
    drop(oak);
    sleep(120);

    primary(&far, &["move", "-force", "-yes", "dc2"]).success();
    far.run(&["remove", "-datacenter=dc1", "oak"]).success();
    let known = || far.run(&["catalog", "datacenters"]).success();
    wait_for("the end of dc1", || (!known().contains("dc1")).then_some(()), known);
    let elm = add_host(&far, "elm", &["-datacenter=dc1"]);
    elm.run(&["snapshot", "restore", &snapshot]).success();
    let invitation = far.invite(&["-datacenter=dc1", "-server", "-uses=2"]);
    let [yew, fir] = ["yew", "fir"].map(|name| Site::joined(name, &[&invitation]));

    sleep(120);
    far.wait_for_name("web.service.dc1.consul.", &[&ash, &elm, &yew, &fir]);
    assert_prints(&ash.run(&["kv", "get", "saved"]), &["value"]);
    ash.run(&["acl", "policy", "read", "-name=newer"]).success();
    for site in [&ash, &elm, &far] {
        wait_for_state(site, |state| state["Primary"] == "dc2");
        site.wait_for_status(Finished::is_success);
    }
}

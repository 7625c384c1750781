//! A secondary datacenter invites, admits, certifies and removes its hosts without the primary one.

use super::{
    invited_hosts::reset,
    regions::{
        WEB_IN_DC1, WEB_IN_DC2, WEB_IN_DC3, accepts_host, admit, assert_fails, assert_united,
        copy_admin_token, eventually, isolate, isolate_at_once, move_role, read, regions, run_json,
        switch_off, switch_on, wait_for_name, wait_for_output, wait_for_primary,
    },
    rotation::rotate,
    stranded::set_clock,
};
use crate::{
    simulator::links::links,
    site::{Site, sleep, watch_name},
    support::{DEADLINE, Finished, Process, run, wait_for},
};

scenarios![
    datacenter_adds_and_repairs_hosts_while_the_primary_is_lost,
    https_is_renewed_while_the_primary_is_lost,
    invitation_revoked_elsewhere_works_until_the_link_returns,
    host_removed_during_a_cut_gets_no_new_key_and_stays_removed,
    removal_in_the_primary_spares_a_new_host_with_the_same_name,
    only_server_is_replaced_during_a_cut,
    new_hosts_resolve_the_names_of_another_survivor,
    removal_names_the_datacenter_that_keeps_its_gossip_key,
    server_that_joined_during_a_cut_leads_when_the_link_returns,
    server_that_joined_during_a_cut_leads_after_a_change_of_the_wan_key,
    server_that_joined_during_a_cut_leads_after_a_rotation_has_begun,
    nothing_is_accepted_from_a_removed_datacenter,
    token_below_acl_write_gains_no_right_in_a_secondary_datacenter,
];

fn datacenter_adds_and_repairs_hosts_while_the_primary_is_lost() {
    let [mut oak, far] = regions();
    let invitation = oak.invite(&["-datacenter=dc2", "-uses=2"]);
    let mut fen = Site::joined("fen", &[&invitation]);
    switch_off(&mut oak);

    // The first host joins before the loss is noticed.
    let fig = Site::joined("fig", &[&invitation]);
    Site::new("fog").is_refused(&invitation, "used up");
    let own_invitation = far.invite(&["-uses=2"]);
    let bay = Site::joined("bay", &[&own_invitation]);
    far.run(&["hosts", "-services=web,db", "bay"]).success();
    fen.empty_data();
    fen.restart();
    let hosts = [&far, &fen, &fig, &bay];
    wait_for_name(&fen, WEB_IN_DC2, &hosts);

    // Everything else still needs the primary datacenter, and the role stays there.
    assert_fails(&far.run(&["intention", "create", "web", "db"]), "dc1");
    assert_fails(&far.run(&["invite", "-datacenter=dc3"]), "dc1");
    assert_fails(&far.run(&["rotate", "-yes"]), "dc1");
    wait_for_primary(&[&far], "dc1");

    switch_on(&mut oak);
    assert_united(&[&oak, &far]);
    assert!(hosts.iter().all(|host| accepts_host(&oak, host)));
    assert!(oak.run(&["hosts", "bay"]).success().contains("web,db"));
    wait_for_name(&bay, WEB_IN_DC1, &[&oak]);
    Site::new("fog").is_refused(&invitation, "used up");
    admit("fog", &own_invitation);
    Site::new("fir").is_refused(&own_invitation, "used up");
}

fn https_is_renewed_while_the_primary_is_lost() {
    let [mut oak, far] = regions();
    let fen = Site::joined("fen", &[&far.invite(&[])]);
    switch_off(&mut oak);
    let authority = format!("-ca-file={}", far.folder.join("keys/ca.pem").display());
    // Each step would end a certificate that was not renewed before it.
    for day in [8, 16, 24] {
        for host in [&far, &fen] {
            set_clock(host, day);
            let url = format!("-http-addr=https://{}:8501", host.address);
            far.run(&["members", &url, &authority, "-token", &far.token("admin")]).success();
        }
        sleep(30);
    }
    wait_for_primary(&[&far], "dc1");
}

fn invitation_revoked_elsewhere_works_until_the_link_returns() {
    let [oak, far] = regions();
    let create = || run_json(&oak, &["invite", "-format=json", "-datacenter=dc2", "-uses=5"]);
    assert!(!oak.run(&["invite", "-revoke", create()["ID"].as_str().unwrap()]).stderr.contains("Warning"));
    let created = [create(), create()];
    isolate(&[&oak]);
    for (server, invitation) in [&oak, &far].into_iter().zip(&created) {
        let revoked = server.run(&["invite", "-revoke", invitation["ID"].as_str().unwrap()]);
        revoked.success();
        assert_eq!(revoked.stderr.contains("dc2 has not confirmed"), server.name == "oak", "{revoked:?}");
    }
    let [revoked_elsewhere, revoked_here] =
        created.each_ref().map(|created| created["Invitation"].as_str().unwrap());
    let fen = Site::joined("fen", &[revoked_elsewhere]);
    Site::new("fig").is_refused(revoked_here, "do not know this invitation");

    links().heal();
    assert_united(&[&oak, &far]);
    assert!(accepts_host(&oak, &fen));
    for invitation in [revoked_elsewhere, revoked_here] {
        Site::new("fig").is_refused(invitation, "do not know this invitation");
    }
}

fn host_removed_during_a_cut_gets_no_new_key_and_stays_removed() {
    let [oak, far] = regions();
    let [fen, mut stolen] = ["fen", "stolen"].map(|name| Site::joined(name, &[&far.invite(&[])]));
    let stolen_keys = stolen.keys("local");
    let wan_keys = far.keys("remote");
    isolate(&[&oak]);
    stolen.agent = None;
    far.run(&["remove", "stolen"]).success();
    // This later change in the primary datacenter loses against the removal.
    oak.run(&["hosts", "-datacenter=dc2", "-services=web,db", "stolen"]);
    let has_new_key = || [&far, &fen].iter().all(|host| !host.keys("local").contains(&stolen_keys[0]));
    eventually("a new key", has_new_key, || far.log());
    assert_eq!(far.keys("remote"), wan_keys);

    stolen.restart();
    watch_name(&[&far, &fen], WEB_IN_DC2, &[&far, &fen], 10);
    links().heal();
    for _ in 0..60 {
        watch_name(&[&far, &fen], WEB_IN_DC2, &[&far, &fen], 1);
        assert!(has_new_key(), "the stolen key has returned");
    }
    assert_united(&[&oak, &far]);
    assert!(!accepts_host(&oak, &stolen) && !accepts_host(&far, &stolen));
    assert_eq!(stolen.keys("local"), stolen_keys);
    assert_ne!(oak.keys("remote"), wan_keys);
    assert_eq!(far.keys("remote"), oak.keys("remote"));
}

fn removal_in_the_primary_spares_a_new_host_with_the_same_name() {
    let [oak, far] = regions();
    let mut former = Site::joined("fen", &[&far.invite(&[])]);
    isolate(&[&oak]);
    former.agent = None;
    far.run(&["remove", "fen"]).success();
    let fen = Site::joined("fen", &[&far.invite(&[])]);
    oak.run(&["remove", "-datacenter=dc2", "fen"]).success();

    links().heal();
    watch_name(&[&far, &fen], WEB_IN_DC2, &[&far, &fen], 30);
    assert_united(&[&oak, &far]);
    for server in [&oak, &far] {
        assert!(accepts_host(server, &fen) && !accepts_host(server, &former), "{}", server.name);
    }
}

/// Adds a second server to `dc2`, and makes it the leader.
fn add_leader(far: &Site, invitation: &str) -> Site {
    let fen = Site::joined("fen", &[invitation]);
    copy_admin_token(far, &fen);
    eventually("two voters", || far.voters() == 2, || fen.log());
    far.run(&["operator", "raft", "transfer-leader"]).success();
    let leads = || read(far, "/v1/status/leader") == format!("{}:8300", fen.address);
    eventually("the new leader", leads, || far.log());
    fen
}

/// Checks that `dc2` works with the primary datacenter. Two voters are a problem, so they get a third one in the end.
#[track_caller]
fn assert_linked(oak: &Site, servers: &[&Site]) {
    wait_for_name(oak, WEB_IN_DC2, servers);
    let _third =
        (servers.len() == 2).then(|| Site::joined("fig", &[&oak.invite(&["-datacenter=dc2", "-server"])]));
    assert_united(&[&[oak], servers].concat());
    for server in servers {
        wait_for_name(server, WEB_IN_DC1, &[oak]);
        eventually("the WAN key", || server.keys("remote") == oak.keys("remote"), || server.log());
    }
}

/// Afterwards, the primary datacenter knows neither the key nor the address of any server in `dc2`.
fn only_server_is_replaced_during_a_cut() {
    let [oak, far] = regions();
    let invitation = oak.invite(&["-datacenter=dc2", "-server"]);
    isolate(&[&oak]);
    let fen = add_leader(&far, &invitation);
    reset(&far, &["-yes", "-delete-backups"]).success();
    drop(far);
    wait_for_name(&fen, WEB_IN_DC2, &[&fen]);
    links().heal();
    assert_linked(&oak, &[&fen]);
}

fn server_that_joined_during_a_cut_leads_when_the_link_returns() {
    let [oak, far] = regions();
    isolate(&[&oak]);
    let fen = add_leader(&far, &far.invite(&["-server"]));
    links().heal();
    assert_linked(&oak, &[&far, &fen]);
}

fn server_that_joined_during_a_cut_leads_after_a_change_of_the_wan_key() {
    let [oak, far] = regions();
    drop(Site::joined("ash", &[&oak.invite(&[])]));
    isolate(&[&oak]);
    let fen = add_leader(&far, &far.invite(&["-server"]));
    oak.run(&["remove", "ash"]).success();
    eventually("a new WAN key", || !oak.keys("remote").contains(&fen.keys("remote")[0]), || oak.log());
    links().heal();
    assert_linked(&oak, &[&far, &fen]);
}

/// The operator has not seen the new server in the list, so the rotation must stop before it creates a secret.
fn server_that_joined_during_a_cut_leads_after_a_rotation_has_begun() {
    let [oak, far] = regions();
    let mut command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    wait_for("the first step", || command.stdout().contains("Step 1").then_some(()), || command.log());
    isolate_at_once(&[&oak]);
    let fen = add_leader(&far, &far.invite(&["-server"]));
    sleep(30);
    assert_eq!(read(&oak, "/v1/acl/secrets")["Step"], "Pin");

    links().heal();
    assert_fails(&command.finish(4 * DEADLINE), "fen in dc2 has joined");
    wait_for_output(&oak, &["hosts"], Finished::is_success);
    assert!(rotate(&oak).contains("fen "));
    copy_admin_token(&oak, &far);
    copy_admin_token(&oak, &fen);
    assert_linked(&oak, &[&far, &fen]);
}

/// The removed datacenter returns with a new leader, and then again with a higher epoch.
fn removal_names_the_datacenter_that_keeps_its_gossip_key() {
    let [oak, far] = regions();
    let _fen = Site::joined("fen", &[&far.invite(&[])]);
    isolate(&[&oak]);
    sleep(180);
    let printed = oak.run(&["remove", "-datacenter=dc2", "fen"]).text();
    assert!(printed.contains("dc2 does not respond, and keeps its gossip key"), "{printed}");
}

fn new_hosts_resolve_the_names_of_another_survivor() {
    let [mut oak, far, mut third] = regions();
    switch_off(&mut oak);
    let fen = Site::joined("fen", &[&far.invite(&["-server"])]);
    let fig = Site::joined("fig", &[&far.invite(&[])]);
    sleep(15);
    watch_name(&[&fen, &fig], WEB_IN_DC3, &[&third], 20);

    // They have replicas, too.
    switch_off(&mut third);
    watch_name(&[&fen, &fig], WEB_IN_DC3, &[&third], 20);
}

fn nothing_is_accepted_from_a_removed_datacenter() {
    let [oak, far] = regions();
    isolate(&[&oak]);
    let fen = add_leader(&far, &far.invite(&["-server"]));
    oak.run(&["remove", "-datacenter=dc2", "-all", "-yes"]).success();
    let assert_refused = || {
        links().heal();
        sleep(40);
        wait_for_primary(&[&oak], "dc1");
        assert!(accepts_host(&oak, &oak) && !accepts_host(&oak, &far) && !accepts_host(&oak, &fen));
        assert!(!fen.keys("remote").contains(&oak.keys("remote")[0]));
    };
    assert_refused();

    isolate(&[&oak]);
    move_role(&fen, &["-force", "dc2"]);
    assert_refused();
    assert_united(&[&oak]);
}

fn token_below_acl_write_gains_no_right_in_a_secondary_datacenter() {
    let [oak, far] = regions();
    let token = oak.token_with(
        r#"acl = "read" operator = "write" keyring = "write" mesh = "write"
        node_prefix "" { policy = "write" } agent_prefix "" { policy = "write" } service_prefix "" { policy = "write" }"#,
    );
    let fen = admit("fen", &far.invite(&[]));
    isolate(&[&oak]);
    let snapshot = far.folder.join("a.snap").display().to_string();
    let commands: [&[&str]; 5] = [
        &["invite"],
        &["remove", "fen"],
        &["hosts", "-services=db", "fen"],
        &["snapshot", "save", &snapshot],
        &["operator", "primary", "move", "-force", "-yes", "dc2"],
    ];
    for words in commands {
        assert_fails(&run(far.command(words).env("CONSUL_HTTP_TOKEN", &token)), "Permission denied");
    }
    assert_eq!(far.request(&token, "PUT", "/v1/operator/primary/confirm", "").0, 403);
    for path in ["/v1/acl/secrets", "/v1/connect/ca/configuration", "/v1/agent/self"] {
        assert!(!far.request(&token, "GET", path, "").1.contains("PRIVATE KEY"), "{path}");
    }
    assert!(accepts_host(&far, &fen));
}

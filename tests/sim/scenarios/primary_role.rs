//! `lictor operator primary move`, planned and forced, and the return of a former primary datacenter.

use std::{fs, sync::Arc, time::UNIX_EPOCH};

use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
    server::WebPkiClientVerifier,
};
use serde_json::{Value, json};

use super::{
    regions::{
        Token, WEB_IN_DC1, WEB_IN_DC2, WEB_IN_DC3, accepts_host, allows_web, assert_fails, assert_united,
        confirm, copy_admin_token, eventually, isolate, isolate_at_once, move_role, problem, read, regions,
        switch_off, switch_on, try_move, wait_for_code, wait_for_name, wait_for_output, wait_for_primary,
    },
    rotation::rotate,
};
use crate::{
    simulator::{
        links::{Quality, links},
        now, seed,
    },
    site::{Site, addresses, sleep, watch_name},
    support::{
        DEADLINE, Finished, Process,
        authority::Authority,
        jwt::Issuer,
        run_with_input,
        system::{thread, wall_clock},
        wait_for,
    },
};
use lictor_io::net::tls::provider;

scenarios![
    planned_move_loses_no_write_and_fails_no_request,
    first_datacenter_can_be_removed_after_a_planned_move,
    interrupted_planned_move_leaves_one_primary: 0..2,
    refused_moves_change_nothing,
    management_token_of_a_lost_rotation_is_read_on_a_survivor,
    removed_datacenter_gets_no_role_through_a_third_one: 0..2,
    role_stays_while_a_datacenter_is_not_upgraded,
    role_needs_a_global_management_token,
    forced_move_fetches_the_newest_copy_and_the_old_primary_reports_its_lost_writes,
    removal_by_a_deposed_primary_applies_only_to_its_own_hosts,
    later_of_two_forced_moves_with_the_same_epoch_wins,
    rotation_ends_after_a_forced_move_at_any_step: 0..8,
    auth_method_and_generated_mesh_root_survive_both_kinds_of_move,
    supplied_mesh_root_survives_only_a_planned_move,
    primary_by_setting_alone_is_a_problem_until_the_role_moves,
];

const ROOTS: &str = "/v1/agent/connect/ca/roots";

/// Returns the certificate chain of a service that had none before.
#[track_caller]
fn new_leaf(site: &Site) -> String {
    read(site, &format!("/v1/agent/connect/ca/leaf/service-{}", now()))["CertPEM"].as_str().unwrap().into()
}

/// Returns whether a proxy on this host would accept a certificate chain.
fn trusts(site: &Site, chain: &str) -> bool {
    let mut store = RootCertStore::empty();
    for root in read(site, ROOTS)["Roots"].as_array().unwrap() {
        store
            .add(CertificateDer::from_pem_slice(root["RootCert"].as_str().unwrap().as_bytes()).unwrap())
            .unwrap();
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(store), provider()).build().unwrap();
    let chain = Vec::from_iter(CertificateDer::pem_slice_iter(chain.as_bytes()).map(Result::unwrap));
    let time = UnixTime::since_unix_epoch(wall_clock().duration_since(UNIX_EPOCH).unwrap());
    verifier.verify_client_cert(&chain[0], &chain[1..], time).is_ok()
}

fn active_root(site: &Site) -> Value {
    read(site, ROOTS)["ActiveRootID"].clone()
}

/// Checks that these hosts have a mesh root, and accept each other's new certificates.
#[track_caller]
fn assert_one_mesh(hosts: &[&Site], root: &Value) {
    for host in hosts {
        assert_eq!(active_root(host), *root, "{}", host.name);
        let leaf = new_leaf(host);
        assert!(hosts.iter().all(|other| trusts(other, &leaf)), "a leaf of {} is refused", host.name);
    }
}

/// Waits until a deposed primary datacenter follows another one, and dismisses any report of lost writes.
#[track_caller]
fn accept_deposition(server: &Site, primary: &str) {
    wait_for_primary(&[server], primary);
    // The report is complete once the server has its first copy.
    sleep(5);
    confirm(server);
}

fn planned_move_loses_no_write_and_fails_no_request() {
    let [oak, far, third] = regions();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    copy_admin_token(&oak, &ash);
    oak.run(&["intention", "create", "web", "db"]).success();
    sleep(2);
    let hosts = [&ash, &far, &third];
    let root = active_root(&oak);
    let former_leaves = hosts.map(new_leaf);

    let end = now() + 3000;
    let write_policies = |host: &Site| {
        let mut names = Vec::new();
        while now() < end {
            let name = format!("{}-{}", host.name, now());
            // Between the two halves of the move, a write is refused. Its repetition would fail if it had been applied.
            let body = json!({"Name": name}).to_string();
            let start = now();
            while let (500, error) = host.request(&host.token("admin"), "PUT", "/v1/acl/policy", &body) {
                assert!(error.contains("try again") && now() < start + 1000, "{}: {error}", host.name);
            }
            names.push(name);
        }
        names
    };
    let written = thread::scope(|scope| {
        let writers = hosts.map(|host| scope.spawn(|| write_policies(host)));
        let mut command = Process::start(&mut ash.command(&["operator", "primary", "move", "-yes", "dc2"]));
        while now() < end || !command.has_ended() {
            for host in hosts {
                assert_eq!(host.resolve(WEB_IN_DC1), addresses(&[&oak, &ash]), "{}", host.name);
                assert_eq!(host.resolve(WEB_IN_DC2), addresses(&[&far]), "{}", host.name);
                assert!(allows_web(host), "{}", host.name);
            }
            assert_one_mesh(&hosts, &root);
        }
        command.finish(DEADLINE).success();
        writers.map(|writer| writer.join().unwrap()).concat()
    });

    wait_for_primary(&hosts, "dc2");
    assert_united(&hosts);
    for host in hosts {
        let policies = read(host, "/v1/acl/policies").to_string();
        assert_eq!(written.iter().find(|name| !policies.contains(*name)), None, "{}", host.name);
        assert!(former_leaves.iter().all(|leaf| trusts(host, leaf)), "{}", host.name);
    }
    let status = oak.run(&["status"]).success();
    assert!(status.contains("primary_datacenter"), "the outdated setting is a note: {status}");
}

fn first_datacenter_can_be_removed_after_a_planned_move() {
    let [oak, mut far] = regions();
    let invitation = oak.invite(&["-datacenter=dc2"]);
    move_role(&oak, &["dc2"]);
    far.run(&["remove", "-datacenter=dc1", "-all", "-yes"]).success();
    drop(oak);

    // The file of this server still names dc1.
    far.restart();
    wait_for_primary(&[&far], "dc2");
    let fen = Site::joined("fen", &[&invitation]);
    let third = Site::joined("box", &[&far.invite(&["-datacenter=dc3"])]);
    wait_for_name(&fen, WEB_IN_DC3, &[&third]);
    rotate(&far);
    copy_admin_token(&far, &third);
    copy_admin_token(&far, &fen);
    assert_united(&[&far, &fen, &third]);
}

/// The link fails when the old primary datacenter has given up the role. One of the two servers then restarts.
fn interrupted_planned_move_leaves_one_primary() {
    let mut servers = regions::<2>();
    let [oak, far] = &servers;
    let token = Token::create(oak, "early");
    let command = Process::start(&mut far.command(&["operator", "primary", "move", "-yes", "dc2"]));
    links().poor.push((far.address.into(), Quality { loss_percent: 0, delay_millis_max: 200 }));
    let has_resigned = || (read(oak, "/v1/operator/primary")["Primary"] == "dc2").then_some(());
    wait_for("the first half of the move", has_resigned, || command.log());
    isolate_at_once(&[oak]);
    drop(command);
    links().poor.clear();
    servers[seed() as usize % 2].restart();

    let [oak, far] = &servers;
    assert_fails(&oak.run(&["intention", "create", "web", "db"]), "dc2");
    links().heal();
    wait_for_primary(&[oak, far], "dc2");
    assert_united(&[oak, far]);
    assert!(token.works(far));
}

fn refused_moves_change_nothing() {
    let [oak, far] = regions();
    assert_fails(&try_move(&far, &["-force", "dc2"]), "dc1");
    assert_fails(&try_move(&oak, &["dc9"]), "dc9");
    let unconfirmed = run_with_input(&mut far.command(&["operator", "primary", "move", "dc2"]), "no\n");
    assert_fails(&unconfirmed, "-yes");
    move_role(&oak, &["dc1"]);

    isolate(&[&oak]);
    assert_fails(&try_move(&far, &["dc2"]), "-force");
    assert_fails(&try_move(&oak, &["dc2"]), "dc2");
    links().heal();
    assert_united(&[&oak, &far]);
    wait_for_primary(&[&oak, &far], "dc1");
}

/// The role is taken back by the primary datacenter, or by a secondary one after that is lost.
fn removed_datacenter_gets_no_role_through_a_third_one() {
    let [mut oak, far, third] = regions();
    let elm = Site::joined("elm", &[&oak.invite(&["-datacenter=dc4"])]);
    copy_admin_token(&oak, &elm);
    sleep(15);
    isolate(&[&oak, &elm]);
    oak.run(&["remove", "-datacenter=dc3", "-all", "-yes"]).success();
    move_role(&third, &["-force", "dc3"]);
    let token = Token::create(&third, "intruder");
    token.wait_until_stored(&far, true);
    sleep(90);

    links().heal();
    assert!(wait_for_code(&oak, "removed_primary_followed").contains("dc2 follows dc3"));
    wait_for_primary(&[&oak, &elm], "dc1");
    if seed().is_multiple_of(2) {
        move_role(&oak, &["-force", "dc1"]);
    } else {
        oak.agent = None;
        move_role(&elm, &["-force", "dc4"]);
        oak.restart();
    }
    token.wait_until_stored(&far, false);
    assert_united(&[&oak, &far, &elm]);
    for server in [&oak, &far, &elm] {
        assert!(!token.works(server) && !accepts_host(server, &third), "{}", server.name);
    }
}

fn management_token_of_a_lost_rotation_is_read_on_a_survivor() {
    let [mut oak, far] = regions();
    let command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    far.agent.as_ref().unwrap().wait_for_log("step=LockOut");
    oak.agent = None;
    drop(command);
    sleep(15);
    assert_fails(&try_move(&far, &["-force", "dc2"]), "ACL not found");

    let stored: Value =
        serde_json::from_slice(&fs::read(far.folder.join("data/host-secrets.json")).unwrap()).unwrap();
    let replication = stored["secrets"]["replication_token"].as_str().unwrap();
    let list = far.run(&["acl", "token", "list", "-format=json", "-token", replication]).success();
    let tokens: Vec<Value> = serde_json::from_str(&list).unwrap();
    let admin = tokens.iter().find(|token| token["Policies"][0]["Name"] == "global-management").expect(&list);
    far.folder.write("keys/admin.token", admin["SecretID"].as_str().unwrap());
    move_role(&far, &["-force", "dc2"]);
}

fn role_stays_while_a_datacenter_is_not_upgraded() {
    let oak = Site::joined("oak", &[]);
    let _third = Site::joined("box", &[&oak.invite(&["-datacenter=dc3"])]);
    let far = Site::unlinked("far", &oak);
    assert_fails(&try_move(&oak, &["dc3"]), "dc2 has no copy");
    copy_admin_token(&oak, &far);
    isolate(&[&far]);
    assert_fails(&try_move(&far, &["-force", "dc2"]), "dc2 has no copy");
}

fn role_needs_a_global_management_token() {
    let [oak, far] = regions();
    let local = Token::create_with(&far, &["-local", "-policy-name=global-management"]).secret;
    let limited = oak.token_with(r#"acl = "write" operator = "write""#);
    sleep(2);
    for token in [local, limited] {
        let mut command = far.command(&["operator", "primary", "move", "-yes", "dc2"]);
        assert_fails(&run_with_input(command.env("CONSUL_HTTP_TOKEN", token), ""), "needs a global token");
    }
}

fn forced_move_fetches_the_newest_copy_and_the_old_primary_reports_its_lost_writes() {
    let [mut oak, far, third] = regions();
    links().cut_off(oak.address, &[far.address]);
    let copied = Token::create(&oak, "copied");
    copied.wait_until_stored(&third, true);
    isolate(&[&oak]);
    let lost = Token::create(&oak, "unsent");
    oak.run(&["acl", "policy", "create", "-name=unsent-policy"]).success();
    oak.run(&["kv", "put", "own", "1"]).success();
    oak.agent = None;

    let printed = move_role(&far, &["-force", "dc2"]);
    assert!(["dc3", " old", "lost"].iter().all(|text| printed.contains(text)), "{printed}");
    assert!(copied.works(&far));
    wait_for_primary(&[&far, &third], "dc2");
    third.run(&["intention", "create", "web", "db"]).success();
    assert!(allows_web(&far));

    switch_on(&mut oak);
    let report = wait_for_code(&oak, "writes_lost");
    let shown = oak.run(&["operator", "primary", "show"]).text();
    assert!(shown.contains("unsent-policy") && !shown.contains(&copied.accessor), "{report}\n{shown}");
    assert!(!shown.contains(&lost.secret), "{shown}");
    let operator = oak.token_with(r#"operator = "read" node_prefix "" { policy = "read" }"#);
    for path in ["/v1/operator/problems", "/v1/operator/primary"] {
        for (token, has_names) in [(oak.token("admin"), true), (operator.clone(), false)] {
            eventually(path, || oak.request(&token, "GET", path, "").0 == 200, String::new);
            let text = oak.request(&token, "GET", path, "").1;
            assert!(text.to_lowercase().contains("lost") && text.contains("unsent") == has_names, "{text}");
        }
    }
    assert!(!report.contains("unsent"), "the token of the host has read {report}");
    lost.wait_until_stored(&oak, false);
    assert!(allows_web(&oak) && !lost.works(&far));
    assert_eq!(oak.run(&["kv", "get", "own"]).success(), "1\n");

    // The backup has what was lost.
    let backup =
        shown.lines().find_map(|line| line.strip_prefix("Backup: ")?.strip_suffix(" on oak")).expect(&shown);
    let archive = fs::read(backup).expect(backup);
    let (_, catalog) = lictor_raft::read_archive(&archive[..], u64::MAX).unwrap();
    assert!(catalog.rows().any(|row| format!("{row:?}").contains("unsent-policy")));

    confirm(&oak);
    assert_united(&[&oak, &far, &third]);
    move_role(&oak, &["dc1"]);
    wait_for_primary(&[&oak, &far, &third], "dc1");
    assert_united(&[&oak, &far, &third]);
    assert!(allows_web(&oak) && !lost.works(&oak));
}

fn removal_by_a_deposed_primary_applies_only_to_its_own_hosts() {
    let [oak, far] = regions();
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let fen = Site::joined("fen", &[&far.invite(&[])]);
    let elm = Site::new("elm");
    isolate(&[&oak, &ash, &elm]);
    move_role(&far, &["-force", "dc2"]);
    let stolen_key = ash.keys("local").remove(0);
    ash.agent = None;
    oak.run(&["remove", "ash"]).success();
    oak.run(&["remove", "-datacenter=dc2", "fen"]).success();
    let elm = elm.join(&[&oak.invite(&[])]);

    links().heal();
    for _ in 0..40 {
        watch_name(&[&far, &fen], WEB_IN_DC2, &[&far, &fen], 1);
        assert_eq!(elm.resolve(WEB_IN_DC1), addresses(&[&oak, &elm]));
        assert!(!oak.keys("local").contains(&stolen_key), "the key of the removed host has returned");
    }
    wait_for_code(&oak, "writes_lost");
    let shown = oak.run(&["operator", "primary", "show"]).text();
    assert!(shown.contains("fen"), "{shown}");
    confirm(&oak);
    assert_united(&[&oak, &far]);
    for server in [&oak, &far] {
        assert_eq!(
            [&fen, &elm, &ash].map(|host| accepts_host(server, host)),
            [true, true, false],
            "{}",
            server.name
        );
    }
    wait_for_name(&fen, WEB_IN_DC1, &[&oak, &elm]);
}

fn later_of_two_forced_moves_with_the_same_epoch_wins() {
    let [oak, far, third] = regions();
    isolate(&[&oak]);
    isolate(&[&far]);
    move_role(&third, &["-force", "dc3"]);
    move_role(&far, &["-force", "dc2"]);
    let lost = Token::create(&third, "lost");
    let kept = Token::create(&far, "kept");

    // The first datacenter meets the loser before the winner.
    links().heal();
    isolate_at_once(&[&far]);
    lost.wait_until_stored(&oak, true);
    links().heal();
    let servers = [&oak, &far, &third];
    wait_for_primary(&servers, "dc2");
    wait_for_code(&third, "writes_lost");
    confirm(&third);
    assert_united(&servers);
    assert!(servers.iter().all(|server| kept.works(server) && !lost.works(server)));
}

/// The seed selects the step. With the seeds 4 to 7, the primary datacenter takes one more step, which is lost with it.
fn rotation_ends_after_a_forced_move_at_any_step() {
    let step = ["Pin", "LockOut", "Replace", "Drop"][seed() as usize % 4];
    let [mut oak, far] = regions();
    let fen = Site::joined("fen", &[&far.invite(&[])]);
    let former_secrets = [oak.token("admin"), oak.token("host"), fen.token("host")];
    let former_authority = read(&oak, "/v1/acl/secrets")["Authority"].clone();
    // The new `admin.token` is lost with the first server, so the operator keeps another token.
    let kept = Token::create_with(&oak, &["-policy-name=global-management"]);
    kept.wait_until_stored(&far, true);
    far.folder.write("keys/admin.token", &kept.secret);

    let command = Process::start(&mut oak.command(&["rotate", "-yes", "-keep", &kept.accessor]));
    let overview = |server: &Site| {
        let (_, text) = server.request(&kept.secret, "GET", "/v1/acl/secrets", "");
        serde_json::from_str::<Value>(&text).unwrap_or_default()
    };
    let state = || overview(&oak).to_string();
    wait_for(step, || (overview(&far)["Step"] == step).then_some(()), state);
    let is_ahead = seed() % 8 >= 4;
    if is_ahead {
        wait_for(
            "the report of dc2",
            || (overview(&oak)["AwaitedDatacenters"] == json!([])).then_some(()),
            state,
        );
    }
    isolate_at_once(&[&oak]);
    if is_ahead {
        eventually("the next step", || overview(&oak)["Step"] != step, state);
        assert_eq!(overview(&far)["Step"], step);
    }
    drop(command);
    oak.agent = None;
    move_role(&far, &["-force", "dc2"]);
    let token = Token::create(&far, "later");
    watch_name(&[&far, &fen], WEB_IN_DC2, &[&far, &fen], 20);

    switch_on(&mut oak);
    copy_admin_token(&far, &oak);
    accept_deposition(&oak, "dc2");
    wait_for_output(&far, &["hosts", "-datacenter=dc1"], Finished::is_success);
    rotate(&far);
    copy_admin_token(&far, &oak);
    assert_united(&[&oak, &far]);
    wait_for_name(&fen, WEB_IN_DC1, &[&oak]);
    assert_ne!(read(&far, "/v1/acl/secrets")["Authority"], former_authority);
    assert_one_mesh(&[&oak, &far], &active_root(&far));
    for server in [&oak, &far] {
        assert!(token.works(server));
        for secret in &former_secrets {
            assert_eq!(server.request(secret, "GET", "/v1/acl/token/self", "").0, 403, "{}", server.name);
        }
    }
}

fn auth_method_and_generated_mesh_root_survive_both_kinds_of_move() {
    let [oak, mut far] = regions();
    let issuer = Issuer::new();
    let config = json!({"JWTValidationPubKeys": [issuer.public_key_pem()], "BoundAudiences": ["aud"]});
    let method = json!({"Name": "people", "Type": "jwt", "TokenLocality": "global", "Config": config});
    oak.administer("/v1/acl/auth-method", &method);
    oak.administer(
        "/v1/acl/binding-rule",
        &json!({"AuthMethod": "people", "BindType": "service", "BindName": "web"}),
    );
    let log_in = |server: &Site| {
        let body = json!({"AuthMethod": "people", "BearerToken": issuer.sign(&json!({}))});
        let (status, text) = server.request("", "POST", "/v1/acl/login", &body.to_string());
        assert_eq!(status, 200, "at {}: {text}", server.name);
        Token::from_json(&serde_json::from_str(&text).unwrap())
    };
    let root = active_root(&oak);
    let first = log_in(&oak);

    move_role(&oak, &["dc2"]);
    let second = log_in(&far);
    assert_one_mesh(&[&oak, &far], &root);

    switch_off(&mut far);
    move_role(&oak, &["-force", "dc1"]);
    let third = log_in(&oak);
    sleep(10);
    assert_one_mesh(&[&oak], &root);

    // No write was lost, so the former primary datacenter needs no confirmation.
    switch_on(&mut far);
    wait_for_primary(&[&far], "dc1");
    assert_united(&[&oak, &far]);
    assert_one_mesh(&[&oak, &far], &root);
    assert!([first, second, third].iter().all(|token| token.works(&oak) && token.works(&far)));

    // A method that was deleted does not return with the role.
    oak.run(&["acl", "auth-method", "delete", "-name=people"]).success();
    move_role(&oak, &["dc2"]);
    assert_eq!(read(&far, "/v1/acl/auth-methods"), json!([]));
}

fn supplied_mesh_root_survives_only_a_planned_move() {
    let [oak, mut far, third] = regions();
    let generated = active_root(&oak);
    let authority = Authority::new();
    let config = json!({"Provider": "consul", "Config": {"RootCert": authority.pem, "PrivateKey": authority.key_pem()}});
    oak.folder.write("ca.config", &config.to_string());
    oak.run(&[
        "connect",
        "ca",
        "set-config",
        &format!("-config-file={}", oak.folder.join("ca.config").display()),
    ])
    .success();
    let is_replaced = || [&oak, &far, &third].iter().all(|server| active_root(server) != generated);
    eventually("the supplied root", is_replaced, || oak.log());
    let supplied = active_root(&oak);

    move_role(&oak, &["dc2"]);
    sleep(10);
    assert_one_mesh(&[&oak, &far, &third], &supplied);

    let former_leaf = new_leaf(&oak);
    switch_off(&mut far);
    let printed = move_role(&third, &["-force", "dc3"]);
    assert!(printed.contains("mesh") && printed.contains("root"), "{printed}");
    eventually("a new root", || active_root(&oak) != supplied, || third.log());
    assert_one_mesh(&[&oak, &third], &active_root(&third));
    assert!(trusts(&third, &former_leaf));
}

fn primary_by_setting_alone_is_a_problem_until_the_role_moves() {
    let [mut oak, mut far] = regions();
    far.folder.write("primary.hcl", r#"primary_datacenter = "dc2""#);
    far.restart();
    wait_for_code(&oak, "two_primaries");
    wait_for_code(&far, "two_primaries");

    switch_off(&mut oak);
    move_role(&far, &["-force", "dc2"]);
    far.run(&["remove", "-datacenter=dc1", "-all", "-yes"]).success();
    let _fen = Site::joined("fen", &[&far.invite(&[])]);
    assert_united(&[&far]);
    rotate(&far);
    assert_eq!(problem(&far, "two_primaries"), None);
}

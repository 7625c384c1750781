//! `lictor rotate`.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use crate::{
    simulator::links::links,
    site::{Site, addresses, servers, sleep, watch_closely, watch_name},
    support::{
        DEADLINE, Finished, Folder, Process, jwt::Issuer, machine, poll, run, run_with_input, system::thread,
        try_request, wait_for,
    },
};

scenarios![
    rotation_replaces_all_secrets_without_a_pause,
    client_agent_reports_by_gossip_only_if_it_misses_the_leader,
    client_agent_that_misses_the_end_of_a_rotation_reports_nothing,
    hosts_of_a_fleet_fetch_the_key_before_their_certificates,
    rotation_keeps_hosts_that_cannot_connect_for_a_minute,
    privileged_tokens_and_auth_methods_end_unless_they_are_kept,
    hosts_that_were_off_catch_up_or_say_what_they_need,
    server_that_missed_a_rotation_keeps_answering_for_another_datacenter,
    server_keeps_answering_for_a_datacenter_that_copies_the_new_tokens_late,
    voter_that_missed_a_rotation_keeps_answering_while_it_catches_up: 0..2,
    certificate_from_a_server_that_missed_a_rotation_is_soon_replaced,
    stored_replicas_stay_valid_after_a_rotation,
    rotation_continues_after_the_loss_of_its_command_and_its_leader,
    holder_of_an_old_backup_gets_no_host_and_no_secret,
    host_that_was_off_prefers_the_real_servers_to_a_removed_one,
    host_that_joins_after_the_list_stops_the_rotation,
];

const WEB: &str = "web.service.consul.";

pub fn rotate(site: &Site) -> String {
    Process::start(&mut site.command(&["rotate", "-yes"])).finish(10 * DEADLINE).success()
}

fn get(site: &Site, token: &str, path: &str) -> Value {
    serde_json::from_str(&site.request(token, "GET", path, "").1).unwrap_or_default()
}

fn put(site: &Site, token: &str, path: &str, body: Value) -> Value {
    let (status, body) = site.request(token, "PUT", path, &body.to_string());
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

fn works(site: &Site, token: &str) -> bool {
    site.request(token, "GET", "/v1/acl/token/self", "").0 == 200
}

/// Returns the secrets that a backup of the first server has, apart from private keys, and the certificates for those.
fn secrets(first: &Site, others: &[&Site]) -> Vec<String> {
    let admin = first.token("admin");
    let tokens = get(first, &admin, "/v1/acl/tokens");
    let tokens = tokens
        .as_array()
        .unwrap()
        .iter()
        .filter(|token| token["Description"] != "" && token["SecretID"] != "anonymous");
    let mut all = Vec::from_iter(tokens.map(|token| token["SecretID"].as_str().unwrap().to_string()));
    all.extend(others.iter().flat_map(|site| site.keys("local")).chain(first.keys("remote")));
    all.push(get(first, &admin, "/v1/acl/secrets")["Authority"].as_str().unwrap().into());
    for site in others {
        let roots = get(site, &admin, "/v1/connect/ca/roots");
        all.extend(
            roots["Roots"]
                .as_array()
                .unwrap()
                .iter()
                .flat_map(|root| ["ID", "SigningKeyID"].map(|key| root[key].to_string())),
        );
    }
    all
}

fn server_keeps_answering_for_a_datacenter_that_copies_the_new_tokens_late() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    oak.wait_for_name("web.service.dc2.consul.", &[&far]);
    sleep(5);
    machine(&far.address.to_string()).disk.set_slowness(1500);
    let mut command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    while !command.has_ended() {
        watch_closely(&oak, "web.service.dc2.consul.", &[&far], 1);
    }
    command.finish(DEADLINE).success();
}

fn rotation_replaces_all_secrets_without_a_pause() {
    let [oak, elm, yew] = servers();
    let invitation = oak.invite(&["-uses=2"]);
    let ash = Site::joined("ash", &[&invitation]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let fen = Site::joined("fen", &[&oak.invite(&["-datacenter=dc2"])]);
    let (admin, backups) = (oak.token("admin"), Folder::new());
    let user = oak.token_with(r#"key_prefix "" { policy = "write" } service "web" { policy = "write" }"#);
    sleep(15);
    let leaf = |site: &Site| get(site, &user, "/v1/agent/connect/ca/leaf/web")["SerialNumber"].clone();
    let (former, leaves) = (secrets(&oak, &[&ash, &fen]), [&ash, &fen].map(leaf));
    let snapshots = [&oak, &far].map(|site| {
        let file = backups.join(site.name).display().to_string();
        site.run(&["snapshot", "save", "-token", &admin, &file]).success();
        file
    });

    let mut command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    while !command.has_ended() {
        for site in [&oak, &elm, &ash, &far, &fen] {
            assert_eq!(
                site.resolve("web.service.dc1.consul."),
                addresses(&[&oak, &elm, &yew, &ash]),
                "{}",
                site.name
            );
            assert_eq!(site.resolve("web.service.dc2.consul."), addresses(&[&far, &fen]), "{}", site.name);
            assert_eq!(site.request(&user, "PUT", "/v1/kv/a", "1"), (200, "true".into()), "{}", site.name);
        }
        for (site, former_leaf) in [&ash, &fen].into_iter().zip(&leaves) {
            let roots = get(site, &user, "/v1/agent/connect/ca/roots");
            let has_former_root =
                roots["Roots"].as_array().unwrap().iter().any(|it| former.contains(&it["ID"].to_string()));
            assert!(
                has_former_root || leaf(site) != *former_leaf,
                "{} has a leaf without its root",
                site.name
            );
        }
        thread::park_timeout(std::time::Duration::from_millis(250));
    }
    let printed = command.finish(DEADLINE).success();
    for text in ["Step 1 of 4", "Step 4 of 4", "fen ", "The leader has made the backup", "which still work"] {
        assert!(printed.contains(text), "{text}: {printed}");
    }
    let check = || {
        let current = secrets(&oak, &[&ash, &fen]);
        assert_eq!(Vec::from_iter(current.iter().filter(|secret| former.contains(secret))), [""; 0]);
        for (server, token) in
            [(&oak, &admin), (&far, &admin), (&oak, &ash.token("host")), (&far, &fen.token("host"))]
        {
            assert!(!works(server, token) && works(server, &oak.token("admin")) && works(server, &user));
        }
    };
    check();
    assert!([&ash, &fen].map(leaf).iter().zip(&leaves).all(|(new, former)| new.is_string() && new != former));
    Site::new("fir").is_refused(&invitation, "another authority");
    for site in [&oak, &ash, &far, &fen] {
        site.run(&["reload"]).success();
        site.wait_for_status(Finished::is_success);
    }

    for (site, file) in [&oak, &far].into_iter().zip(&snapshots) {
        site.run(&["snapshot", "restore", "-accept-loss", "-token", &oak.token("admin"), file]).success();
        assert_eq!(site.request(&user, "GET", "/v1/kv/a", "").0, 404);
        check();
    }
    let ivy = Site::joined("ivy", &[&oak.invite(&[])]);
    rotate(&oak);
    ash.wait_for_name(WEB, &[&oak, &elm, &yew, &ash, &ivy]);
    ivy.run(&["reset", "-yes", &format!("-dir={}", ivy.folder.display())]).success();
}

/// Every host would have to verify a report in gossip.
fn client_agent_reports_by_gossip_only_if_it_misses_the_leader() {
    let [oak, elm, _yew] = servers();
    let [ash, ivy] = ["ash", "ivy"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let user = oak.token_with(r#"node_prefix "" { policy = "read" }"#);
    let has_tag = |site: &Site| reports_by_gossip(&oak, &user, site);
    sleep(15);
    links().cut_off(ivy.address, &[oak.address]);
    links().cut_off(ash.address, &[elm.address]);
    let mut command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    let mut used_gossip = false;
    for _ in 0..100 {
        assert!(!has_tag(&ash));
        used_gossip |= has_tag(&ivy);
        sleep(1);
    }
    assert!(command.has_ended(), "the leader waits for a report");
    command.finish(DEADLINE).success();
    assert!(used_gossip && !has_tag(&ivy));
}

/// At the end, the followers no longer say that they need no reports.
fn client_agent_that_misses_the_end_of_a_rotation_reports_nothing() {
    let [oak, _elm, _yew] = servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let user = oak.token_with(r#"node_prefix "" { policy = "read" }"#);
    sleep(15);
    let mut command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    assert!(poll(10 * DEADLINE, &mut || ash.log().contains("step=Drop")));
    while !oak.log().contains("step=Done") {
        assert!(!command.has_ended());
        thread::park_timeout(Duration::from_millis(1));
    }
    links().without_new_connections.extend([8300, 8301].map(|port| (ash.address.into(), port)));
    command.finish(DEADLINE).success();
    for _ in 0..20 {
        assert!(!reports_by_gossip(&oak, &user, &ash));
        sleep(1);
    }
    assert!(!ash.log().contains("step=Done"));
}

fn reports_by_gossip(server: &Site, token: &str, host: &Site) -> bool {
    let members = get(server, token, "/v1/agent/members");
    let member = members.as_array().unwrap().iter().find(|member| member["Name"] == host.name);
    member.unwrap()["Tags"]["lictor_secrets"].is_string()
}

fn hosts_of_a_fleet_fetch_the_key_before_their_certificates() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-uses=31"]);
    let hosts =
        Vec::from_iter((0..31).map(|number| Site::joined(format!("ash-{number}").leak(), &[&invitation])));
    sleep(15);
    oak.run(&["rotate", "-yes"]).success();
    for log in hosts.iter().map(Site::log) {
        let (_, replacement) = log.split_once("step=Replace").expect(&log);
        let (before, _) = replacement.split_once("received a certificate").expect(&log);
        // The first change adds the key, and the second one uses it.
        assert!(before.matches("changed the gossip keyring").count() >= 2, "{replacement}");
    }
}

fn rotation_keeps_hosts_that_cannot_connect_for_a_minute() {
    let oak = Site::joined("oak", &[]);
    let [ash, fir, ivy] = ["ash", "fir", "ivy"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let all = [&oak, &ash, &fir, &ivy];
    sleep(15);
    let former = oak.keys("local").remove(0);
    let mut command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    while oak.keys("local").len() == 1 {
        assert!(!command.has_ended());
        thread::park_timeout(Duration::from_millis(10));
    }
    for host in [&ash, &fir, &ivy] {
        links().without_new_connections.extend([8300, 8301].map(|port| (host.address.into(), port)));
    }
    watch_name(&all, WEB, &all, 60);
    assert_eq!(oak.keys("local")[0], former);

    links().without_new_connections.clear();
    while !command.has_ended() {
        watch_name(&all, WEB, &all, 1);
    }
    command.finish(DEADLINE).success();
}

fn privileged_tokens_and_auth_methods_end_unless_they_are_kept() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let admin = oak.token("admin");
    let token = |site: &Site, name: &str, rules: &str| {
        put(&oak, &admin, "/v1/acl/policy", json!({"Name": name, "Rules": rules}));
        put(&oak, &admin, "/v1/acl/role", json!({"Name": name, "Policies": [{"Name": name}]}));
        sleep(3);
        put(site, &admin, "/v1/acl/token", json!({"Roles": [{"Name": name}], "Local": site.name == "far"}))
    };
    let tokens = [
        (&oak, token(&oak, "writer", r#"acl = "write""#), false),
        (&oak, token(&oak, "keys", r#"keyring = "read""#), false),
        (&oak, token(&oak, "operator", r#"operator = "write""#), false),
        (&far, token(&far, "local", r#"acl = "write""#), false),
        (&oak, token(&oak, "reader", r#"acl = "read""#), true),
        (&far, token(&far, "kept", r#"acl = "write""#), true),
    ];
    for (name, role) in
        [("direct", "writer"), ("variable", "${value.user}"), ("harmless", "reader"), ("spared", "writer")]
    {
        let config = json!({"JWTValidationPubKeys": [Issuer::new().public_key_pem()], "ClaimMappings": {"sub": "user"}});
        put(&oak, &admin, "/v1/acl/auth-method", json!({"Name": name, "Type": "jwt", "Config": config}));
        put(
            &oak,
            &admin,
            "/v1/acl/binding-rule",
            json!({"AuthMethod": name, "BindType": "role", "BindName": role}),
        );
    }
    let keep = format!("-keep={},spared", tokens[5].1["AccessorID"].as_str().unwrap());
    let writer = format!("-token={}", tokens[0].1["SecretID"].as_str().unwrap());
    for (words, typed, reason) in [
        (&[&*keep][..], "yes\n", "nothing was changed"),
        (&["-keep=harmless"], "rotate\n", "-keep: found \"harmless\""),
        (&[&writer], "rotate\n", "global-management"),
    ] {
        let refused = run_with_input(&mut oak.command(&[&["rotate"], words].concat()), typed);
        assert!(!refused.is_success() && refused.stderr.contains(reason), "{}", refused.text());
    }
    let anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
    put(&oak, &admin, anonymous, json!({"Policies": [{"Name": "keys"}]}));
    assert!(oak.run(&["rotate", "-yes"]).stderr.contains("cannot end, but could read the new secrets"));
    put(&oak, &admin, anonymous, json!({}));
    assert_eq!(get(&oak, &admin, "/v1/acl/secrets")["Rotation"], 0);

    // These requests wait with the old rights while the new secrets are written.
    let waiting = [(&oak, 0), (&far, 3)].map(|(site, at)| {
        let (address, secret) =
            ((site.address, 8500).into(), tokens[at].1["SecretID"].as_str().unwrap().to_string());
        let index = get(site, &admin, "/v1/acl/tokens")
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|it| it["ModifyIndex"].as_u64())
            .max();
        let path = format!("/v1/acl/tokens?token={secret}&index={}&wait=25s", index.unwrap());
        thread::spawn(move || try_request(address, "GET", &path, "").unwrap())
    });
    let printed = run_with_input(&mut oak.command(&["rotate", &keep]), "rotate\n").success();
    for request in waiting {
        let (status, body) = request.join().unwrap();
        assert_eq!(status, 403, "{body}");
    }
    let rows = |word: &str| printed.lines().filter(|line| line.starts_with(word)).count();
    assert_eq!((rows("ends "), rows("kept ")), (7, 2), "{printed}");
    for (site, token, stays) in &tokens {
        assert_eq!(works(site, token["SecretID"].as_str().unwrap()), *stays, "{token}");
    }
    let methods = get(&oak, &oak.token("admin"), "/v1/acl/auth-methods");
    assert_eq!(
        Vec::from_iter(methods.as_array().unwrap().iter().map(|it| &it["Name"])),
        ["harmless", "spared"]
    );
}

fn hosts_that_were_off_catch_up_or_say_what_they_need() {
    let [oak, elm, mut yew] = servers();
    let invitation = oak.invite(&["-uses=2"]);
    let [mut ash, mut fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&invitation]));
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let mut fen = Site::joined("fen", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(5);
    (yew.agent, ash.agent, fen.agent) = (None, None, None);
    // A host of 0.2.0 has not saved the keys of the servers.
    fir.empty_data();
    fs::remove_dir_all(fir.folder.join("keys/known")).unwrap();
    rotate(&oak);

    [&mut yew, &mut ash, &mut fen].into_iter().for_each(Site::restart);
    [&oak, &yew, &ash].iter().for_each(|site| site.wait_for_name(WEB, &[&oak, &elm, &yew, &ash]));
    fen.wait_for_name(WEB, &[&far, &fen]);
    fir.restart();
    fir.agent.as_ref().unwrap().wait_for_log("copy keys/ca.pem from the host on which");
    fs::copy(oak.folder.join("keys/ca.pem"), fir.folder.join("keys/ca.pem")).unwrap();
    fir.restart();
    fir.wait_for_name(WEB, &[&oak, &elm, &yew, &ash, &fir]);
    sleep(30);
    assert_eq!(oak.voters(), 3);
    [&oak, &yew, &ash, &fir, &fen].iter().for_each(|site| site.wait_for_status(Finished::is_success));
}

/// After its return, the server uses a token that has ended, until its own catalog has the new one.
fn server_that_missed_a_rotation_keeps_answering_for_another_datacenter() {
    const WEB_IN_DC1: &str = "web.service.dc1.consul.";
    let oak = Site::joined("oak", &[]);
    let [far, fen, fog] =
        ["far", "fen", "fog"].map(|name| Site::joined(name, &[&oak.invite(&["-datacenter=dc2", "-server"])]));
    wait_for("three voters", || (far.voters() == 3).then_some(()), || far.log());
    watch_name(&[&fog], WEB_IN_DC1, &[&oak], 15);
    links().cut_off(fog.address, &[oak.address, far.address, fen.address]);
    sleep(30);
    rotate(&oak);

    links().heal();
    links().cut_off(fog.address, &[far.address, fen.address]);
    watch_name(&[&fog], WEB_IN_DC1, &[&oak], 40);
    links().heal();
    watch_name(&[&fog], WEB_IN_DC1, &[&oak], 40);
    assert!(fog.log().contains("following a rotation"), "{}", fog.log());
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    fog.wait_for_name(WEB_IN_DC1, &[&oak, &ash]);
}

fn voter_that_missed_a_rotation_keeps_answering_while_it_catches_up() {
    const OWN_NODE: &str = "yew.node.consul.";
    let [oak, elm, yew] = servers();
    links().cut_off(yew.address, &[oak.address, elm.address]);
    sleep(30);
    rotate(&oak);
    links().heal();
    for _ in 0..60 {
        let has_caught_up = fs::read_to_string(yew.folder.join("data/host-secrets.json"))
            .is_ok_and(|saved| !saved.contains(&yew.token("host")));
        watch_closely(&yew, OWN_NODE, &[&yew], 1);
        if has_caught_up {
            return;
        }
    }
    panic!("the voter still uses its former token: {}", yew.log());
}

fn certificate_from_a_server_that_missed_a_rotation_is_soon_replaced() {
    let [oak, elm, yew] = servers();
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    [&yew, &ash].iter().for_each(|site| links().cut_off(site.address, &[oak.address, elm.address]));
    sleep(30);
    rotate(&oak);

    let certificate = ash.folder.join("data/agent.pem");
    fs::remove_file(&certificate).unwrap();
    ash.restart();
    let outdated = wait_for("a certificate", || fs::read(&certificate).ok(), || ash.log());
    links().heal();
    wait_for("the rotation", || ash.log().contains("step=Done").then_some(()), || ash.log());
    let mut is_replaced = || fs::read(&certificate).unwrap() != outdated;
    assert!(poll(Duration::from_secs(2), &mut is_replaced), "{}", ash.log());
}

fn rotation_continues_after_the_loss_of_its_command_and_its_leader() {
    let [mut oak, elm, yew] = servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let former = oak.token("admin");
    for step in ["Step 1", "Step 2", "Step 3"] {
        let mut command = Process::start(&mut oak.command(&["rotate", "-yes"]));
        wait_for(step, || command.stdout().contains(step).then_some(()), || command.log());
        command.kill();
        if step == "Step 2" {
            // As if the command had ended before it has learned that the servers have the token.
            fs::rename(oak.folder.join("keys/admin.token"), oak.folder.join("keys/admin.token.new")).unwrap();
            oak.folder.write("keys/admin.token", &former);
        }
        oak.restart();
        oak.wait_for_name(WEB, &[&oak, &elm, &yew, &ash]);
    }
    let printed = rotate(&oak);
    assert!(printed.contains("Rotation 1 is running") && !works(&oak, &former), "{printed}");
    assert!(!oak.folder.join("keys/admin.token.new").exists());
    ash.wait_for_status(Finished::is_success);
}

/// The thief restores the backup. That server has a certificate of the old authority, and the gossip key.
fn holder_of_an_old_backup_gets_no_host_and_no_secret() {
    let mut oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-uses=2"]);
    let [ash, mut fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&invitation]));
    let (admin, backups) = (format!("-token={}", oak.token("admin")), Folder::new());
    let snapshot = backups.join("a.snap").display().to_string();
    oak.run(&["snapshot", "save", &admin, &snapshot]).success();
    fir.agent = None;
    let thief = Site::joined("thief", &["-restore", &snapshot, "-take-over"]);
    rotate(&oak);

    for victim in [&oak, &ash] {
        assert!(!thief.run(&["join", &victim.address.to_string()]).is_success());
    }
    assert!(!ash.run(&["join", &thief.address.to_string()]).is_success());
    // This host has missed the rotation, and asks both servers.
    fir.folder.write("thief.hcl", &format!(r#"retry_join = ["{}"]"#, thief.address));
    fir.restart();
    fir.wait_for_name(WEB, &[&oak, &ash, &fir]);
    watch_name(&[&oak, &ash, &fir], WEB, &[&oak, &ash, &fir], 40);
    oak.agent = None;
    sleep(60);
    for site in [&ash, &fir] {
        assert!(!site.run(&["kv", "put", &admin, "a", "1"]).is_success());
        assert!(!site.resolve(WEB).contains(&thief.address.to_string()));
        assert!(!thief.keys("local").contains(&site.keys("local")[0]));
    }
}

/// The stolen server does not learn of its removal.
fn host_that_was_off_prefers_the_real_servers_to_a_removed_one() {
    let [oak, elm, yew] = servers();
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(5);
    ash.agent = None;
    links().cut_off(yew.address, &[oak.address, elm.address]);
    oak.run(&["remove", "yew"]).success();
    rotate(&oak);
    ash.restart();
    [&ash, &oak].iter().for_each(|site| site.wait_for_name(WEB, &[&oak, &elm, &ash]));
    watch_name(&[&oak, &ash], WEB, &[&oak, &elm, &ash], 30);

    run(&mut ash.init(&[])).success();
    ash.empty_data();
    ash.restart();
    ash.wait_for_status(|status| status.text().contains("3 of 3 healthy"));
}

fn host_that_joins_after_the_list_stops_the_rotation() {
    let oak = Site::joined("oak", &[]);
    let admin = oak.token("admin");
    let index = get(&oak, &admin, "/v1/acl/secrets")["Index"].clone();
    let _intruder = Site::joined("late", &[&oak.invite(&[])]);
    let body = json!({"Rotation": 1, "Index": index, "AdminToken": "5d1f3c2e-7a41-4b6e-9c0d-2f8e6a4b1c90"})
        .to_string();
    let attempt = || oak.request(&admin, "PUT", "/v1/acl/rotation", &body);
    wait_for("the refusal", || attempt().1.contains("late in dc1 has joined").then_some(()), || attempt().1);
    sleep(120);
    oak.wait_for_problem(&["a rotation has not ended"]);

    run(&mut oak.command(&["remove", "late"])).success();
    rotate(&oak);
    oak.wait_for_status(Finished::is_success);
}

fn stored_replicas_stay_valid_after_a_rotation() {
    const NAME: &str = "web.service.dc1.consul.";
    let mut oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let mut far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    far.wait_for_name(NAME, &[&oak, &ash]);
    sleep(15);
    rotate(&oak);
    for site in [&mut ash, &mut far, &mut oak] {
        site.agent = None;
    }
    for site in [&mut ash, &mut far] {
        site.restart();
        sleep(5);
        assert_eq!(site.resolve("oak.node.dc1.consul."), addresses(&[&oak]), "{}", site.log());
    }
}

//! Datacenters whose hosts are set up with `lictor init` and invitations.

use std::{fs, os::unix::fs::PermissionsExt, sync::atomic::Ordering::Relaxed, time::Duration};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::{
    recorded::{self, Recorded},
    simulator::links::{Quality, links},
    site::{Site, servers, sleep},
    support::{
        DEADLINE, Finished, Folder, Process, audit::AuditFiles, exchange_bytes, host::Host, machine, run,
        run_with_input, security::ROOT, system::thread, wait_for,
    },
};
use lictor_admission::InvitationLine;

scenarios![
    first_start_of_each_role_logs_no_warning,
    invitation_names_a_server_that_does_not_vote_yet,
    wrong_invitations_are_refused_and_leave_nothing,
    audit_log_names_invitations_without_their_secrets,
    host_registers_only_its_own_services,
    host_registers_only_containers_with_its_own_names,
    removed_hosts_lose_their_tokens_and_certificates,
    no_use_is_spent_twice_although_joins_and_servers_are_interrupted,
    certificates_renew_ten_times_without_the_first_server,
    datacenter_survives_a_restore_into_a_new_server,
    each_of_two_datacenters_survives_the_loss_of_its_servers,
    status_names_a_dead_server_without_a_gap,
    invited_host_takes_its_node_and_its_lock_from_a_snapshot_of_consul,
    datacenter_that_was_secured_by_hand_invites_a_client_agent,
    first_backup_of_each_server_restores_the_datacenter,
    agent_joins_at_its_first_start,
    status_reports_a_certificate_that_no_server_renews,
];

const DAY_SECS: i64 = 24 * 60 * 60;

fn first_start_of_each_role_logs_no_warning() {
    let oak = Site::joined("oak", &[]);
    let (elm, ash) =
        (Site::joined("elm", &[&oak.invite(&["-server"])]), Site::joined("ash", &[&oak.invite(&[])]));
    for site in [&oak, &elm, &ash] {
        site.wait_for_name("web.service.consul.", &[&oak, &elm, &ash]);
        site.assert_no_warning();
    }
}

fn invitation_names_a_server_that_does_not_vote_yet() {
    let oak = Site::joined("oak", &[]);
    let elm = Site::joined("elm", &[&oak.invite(&["-server"])]);
    let line: InvitationLine = oak.invite(&[]).parse().unwrap();
    assert_eq!(oak.voters(), 1);
    assert_eq!(line.servers, [(oak.address, 8300).into(), (elm.address, 8300).into()]);
}

fn wrong_invitations_are_refused_and_leave_nothing() {
    let (oak, mut other, ash) = (Site::joined("oak", &[]), Site::joined("other", &[]), Site::new("ash"));
    let (invitation, expiring, revoked) = (oak.invite(&[]), oak.invite(&["-ttl=5s"]), oak.invite(&[]));
    let line: InvitationLine = invitation.parse().unwrap();
    let id = lictor_catalog::Invitation::id_of(revoked.parse::<InvitationLine>().unwrap().secret).to_string();
    oak.run(&["invite", "-revoke", &id]).success();
    sleep(6);
    assert_eq!(oak.run(&["invite", "-list"]).success().lines().count(), 2);
    ash.is_refused(&invitation[..invitation.len() - 1], "incomplete or altered");
    ash.is_refused(&expiring, "has expired");
    ash.is_refused(&revoked, "do not know this invitation");
    Site::new("OAK").is_refused(&invitation, "has a node OAK already");
    let servers = vec![(other.address, 8300).into()];
    ash.is_refused(&InvitationLine { servers, ..line.clone() }.reveal(), "the secret was not sent");
    // The path of the folder has the name of this scenario.
    let log = other.log().replace(other.folder.to_str().unwrap(), "");
    assert!(!log.contains("invitation"), "{log}");

    run_with_input(&mut ash.init(&["-"]), &format!("{invitation}\n")).success();
    for file in ["secrets.hcl", "keys/host.token"] {
        assert_eq!(fs::metadata(ash.folder.join(file)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert!(
        ash.run(&["validate", ash.folder.to_str().unwrap()]).success().trim() == "Configuration is valid!"
    );
    assert!(run(&mut ash.init(&[&oak.invite(&["-server"])])).stderr.contains("set up already"));
    Site::new("ash").is_refused(&invitation, "used up");
    let guessed = InvitationLine { secret: uuid::Uuid::max(), ..line.clone() }.reveal();
    let is_limited = |_| run(&mut Site::new("fir").init(&[&guessed])).stderr.contains("too many invitations");
    assert!((0..12).any(is_limited));
    assert!(!oak.log().contains("lictor1-") && !oak.log().contains(&line.secret.to_string()));

    for words in [
        &["agent", "-dev", &invitation][..],
        &[&invitation],
        &["remove", &invitation],
        &["init", "-bind", &invitation],
    ] {
        assert!(!oak.run(words).text().contains(&invitation[..30]), "{words:?}");
    }
    // A host whose configuration has another name keeps its data.
    other.agent = None;
    fs::rename(other.folder.join("lictor.hcl"), other.folder.join("server.hcl")).unwrap();
    for arguments in [&[&*invitation][..], &[]] {
        assert!(run(&mut other.init(arguments)).stderr.contains("set up already"));
    }
    assert!(other.folder.join("data/raft").exists() && other.folder.join("keys/admin.token").exists());

    for path in ["/v1/internal/export/AgentsAuthority", "/v1/internal/acl/export", "/v1/agent/self"] {
        let headers = format!("X-Consul-Token: {}\r\n", oak.token("admin"));
        let (_, body) =
            exchange_bytes((oak.address, 8500).into(), "GET", path, &headers, &[], DEADLINE).unwrap();
        assert!(!body.is_empty() && !String::from_utf8_lossy(&body).contains("PRIVATE KEY"), "{path}");
    }

    let token = oak.token_with(r#"acl = "write""#);
    oak.invite(&["-token", &token]);
    for (token, flag) in [(&token, "-server"), (&token, "-datacenter=dc2"), (&oak.token("host"), "-uses=1")] {
        assert!(oak.run(&["invite", "-token", token, flag]).stderr.contains("Permission denied"), "{flag}");
    }
}

fn host_registers_only_containers_with_its_own_names() {
    let (oak, engine) = (Site::joined("oak", &[]), Recorded::start());
    let mut ash = Site::joined("ash", &[&oak.invite(&["-services=web,api-*"])]);
    ["api-1", "db"]
        .into_iter()
        .for_each(|name| engine.put_container(name, Some(recorded::container(name)), "start"));
    ash.folder.write("containers.hcl", &engine.as_engine());
    ash.start();
    oak.wait_for_name("api-1.service.consul.", &[&ash]);
    ash.wait_for_status(|status| {
        status.stdout.contains("registration_blocked") && status.stdout.contains("container:db")
    });
    assert_eq!(oak.run(&["catalog", "services"]).success(), "api-1\nconsul\nweb\n");
}

fn audit_log_names_invitations_without_their_secrets() {
    let (oak, files) = (Site::joined("oak", &[]), AuditFiles::new());
    oak.folder.write("audit.hcl", &files.config(""));
    oak.run(&["reload"]).success();
    let invitation = oak.invite(&[]);
    let created = files.wait_for(json!({"operation": "PUT /v1/acl/invitation", "result": "ok"}));
    let (ash, id) = (Site::joined("ash", &[&invitation]), &created["objects"][0]["invitation"]);
    let objects = json!([{"node": "ash", "invitation": id}]);
    files.wait_for(json!({"operation": "RPC Join", "objects": objects, "accessor": null, "result": "ok"}));
    files.wait_for(json!({"operation": "RPC SignHost", "objects": [{"node": "ash"}], "result": "ok"}));
    assert!(!run(&mut Site::new("elm").init(&[&invitation])).is_success());
    files.wait_for(json!({"operation": "RPC Join", "result": "denied"}));
    let secret = invitation.parse::<InvitationLine>().unwrap().secret.to_string();
    files.assert_lacks(&[&invitation, &secret, &oak.token("admin"), &ash.token("host")]);
}

fn host_registers_only_its_own_services() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&["-services=web,api-*"])]);
    let sidecar = "port = 81 connect { sidecar_service {} }";
    ash.folder.write("web.hcl", &format!("service {{ name = \"web\" {sidecar} }}"));
    ash.folder
        .write("api.hcl", &format!("service {{ name = \"api-1\" {sidecar} }}\nservice {{ name = \"db\" }}"));
    ash.run(&["reload"]).success();
    oak.wait_for_name("api-1.service.consul.", &[&ash]);
    ash.wait_for_status(|status| status.stdout.contains("registration_blocked"));
    let (admin, token) = (oak.token("admin"), ash.token("host"));
    let services = oak.run(&["catalog", "services"]).success();
    assert_eq!(services, "api-1\nconsul\nweb\nweb-sidecar-proxy\n");
    assert!(!oak.request(&admin, "GET", "/v1/catalog/connect/api-1", "").1.contains("ash"));

    let register = |node: &str| json!({"Node": node, "Address": "10.0.0.9", "SkipNodeUpdate": true, "Service": {"Service": "web"}});
    for (path, body) in [
        ("/v1/agent/service/register", json!({"Name": "web", "ID": "second"})),
        ("/v1/catalog/register", register("ash")),
        ("/v1/catalog/register", register("oak")),
        ("/v1/catalog/deregister", json!({"Node": "oak", "ServiceID": "web"})),
        ("/v1/config", json!({"Kind": "service-defaults", "Name": "web"})),
        ("/v1/acl/bootstrap", json!({})),
    ] {
        for token in ["", &token] {
            assert_eq!(ash.request(token, "PUT", path, &body.to_string()).0, 403, "{path} {body}");
        }
    }
    for (service, status) in [("web", 200), ("api-1", 403)] {
        assert_eq!(ash.request(&token, "GET", &format!("/v1/agent/connect/ca/leaf/{service}"), "").0, status);
    }
    assert_eq!(oak.request(&oak.token("host"), "GET", "/v1/agent/connect/ca/leaf/web", "").0, 403);
    assert!(ash.run(&["members"]).success().contains("oak"));
    ash.run(&["explain", "api-1.service.consul"]).success();
    ash.run(&["maint", "-enable", "-service=api-1"]).success();
    oak.wait_for_name("api-1.service.consul.", &[]);

    // Its files can claim another role or name.
    for (change, reason) in
        [("server = true", "server = false"), ("node_name = \"pine\"", "node_name = \"ash\"")]
    {
        ash.folder.write("z.hcl", change);
        ash.start();
        wait_for("a refusal", || ash.log().replace('\\', "").contains(reason).then_some(()), || ash.log());
        sleep(30);
        assert_eq!(
            oak.run(&["operator", "raft", "list-peers", "-token", &admin]).success().lines().count(),
            2
        );
        assert!(!oak.request(&admin, "GET", "/v1/catalog/nodes", "").1.contains("pine"));
        oak.wait_for_name("consul.service.consul.", &[&oak]);
        oak.wait_for_status(|status| status.stdout.contains("so the leader ignores it"));
    }
}

fn removed_hosts_lose_their_tokens_and_certificates() {
    let [oak, elm, yew] = servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let (admin, snapshot) = (oak.token("admin"), oak.folder.join("data/a.snap"));
    oak.run(&["snapshot", "save", "-token", &admin, snapshot.to_str().unwrap()]).success();
    let fir = Site::joined("fir", &[&oak.invite(&[])]);
    assert_eq!(ash.request(&admin, "PUT", "/v1/kv/a", "").0, 200);
    assert!(oak.run(&["remove", "ash"]).success().contains("The gossip key has changed"));
    sleep(3);
    // Not even another token gets through its connections.
    assert_ne!(ash.request(&admin, "PUT", "/v1/kv/a", "").0, 200);
    assert_eq!(oak.request(&ash.token("host"), "GET", "/v1/catalog/nodes", "").0, 403);
    ash.wait_for_status(|status| status.text().contains("this host was removed"));

    oak.run(&["snapshot", "restore", "-token", &admin, snapshot.to_str().unwrap()]).success();
    assert_eq!(oak.request(&ash.token("host"), "GET", "/v1/catalog/nodes", "").0, 403);
    assert_eq!(oak.request(&fir.token("host"), "GET", "/v1/catalog/nodes", "").0, 200);
    for secs in [2, 60] {
        sleep(secs);
        assert!(!oak.run(&["catalog", "nodes"]).success().contains("ash"));
    }

    let pine = Site::joined("pine", &[&oak.invite(&[])]);
    let own: Value =
        serde_json::from_str(&pine.request(&pine.token("host"), "GET", "/v1/acl/token/self", "").1).unwrap();
    oak.run(&[
        "acl",
        "token",
        "delete",
        "-token",
        &admin,
        "-accessor-id",
        own["AccessorID"].as_str().unwrap(),
    ])
    .success();
    pine.wait_for_status(|status| status.text().contains("this host was removed"));

    let operator = oak.token_with(r#"operator = "write""#);
    let raft = || {
        oak.request(&admin, "GET", "/v1/operator/raft/configuration", "").1.matches("\"Voter\":true").count()
    };
    assert!(oak.run(&["remove", "-token", &operator, "yew"]).stderr.contains("Permission denied"));
    assert_eq!(raft(), 3);

    assert!(oak.run(&["remove", "oak"]).stderr.contains("cannot remove itself"));
    elm.run(&["remove", "-token", &admin, "oak"]).success();
    sleep(60);
    let peers = elm.run(&["operator", "raft", "list-peers", "-token", &admin]).success();
    assert!(!peers.contains("oak"), "{peers}");
    fir.wait_for_name("web.service.consul.", &[&elm, &yew, &fir]);
    assert!(elm.run(&["remove", "-token", &admin, "box"]).stderr.contains("has no node box"));
}

fn no_use_is_spent_twice_although_joins_and_servers_are_interrupted() {
    let mut servers = servers();
    let invitation = servers[0].invite(&["-uses=4"]);
    let mut hosts = ["a", "b", "c", "d", "e", "f", "g"].map(Site::new);
    links().poor = servers
        .iter()
        .map(|it| (it.address.into(), Quality { loss_percent: 5, delay_millis_max: 60 }))
        .collect();
    for round in 0..12 {
        let joins: Vec<_> = hosts.iter().map(|host| Process::start(&mut host.init(&[&invitation]))).collect();
        thread::park_timeout(Duration::from_millis(200 + 150 * round));
        servers[round as usize % 3].start();
        drop(joins);
        sleep(20);
    }
    links().poor.clear();
    sleep(120);
    let results = hosts.each_ref().map(|host| run(&mut host.init(&[&invitation])));
    let texts = results.each_ref().map(Finished::text);
    assert_eq!(results.iter().filter(|it| it.is_success()).count(), 4, "{texts:#?}");
    assert_eq!(texts.iter().filter(|it| it.contains("used up")).count(), 3, "{texts:#?}");
    for (host, _) in hosts.iter().zip(&results).filter(|(_, result)| !result.is_success()) {
        assert!(!host.folder.join("keys/host.token").exists());
    }
    for (host, _) in hosts.iter_mut().zip(&results).filter(|(_, result)| result.is_success()) {
        host.complete(&[&invitation]);
    }
    let (_, tokens) = servers[0].request(&servers[0].token("admin"), "GET", "/v1/acl/tokens", "");
    assert_eq!(tokens.matches("\"Host ").count(), 7, "{tokens}");
}

fn certificates_renew_ten_times_without_the_first_server() {
    let [oak, elm, yew] = servers();
    let admin = oak.token("admin");
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let fir = Site::joined("fir", &[&far.invite(&["-token", &admin])]);
    ash.wait_for_name("web.service.dc2.consul.", &[&far, &fir]);
    let roots = |site: &Site| {
        serde_json::from_str::<Value>(&site.request(&admin, "GET", "/v1/connect/ca/roots", "").1)
            .unwrap_or_default()["TrustDomain"]
            .clone()
    };
    wait_for(
        "one mesh",
        || (roots(&far) == roots(&elm) && roots(&elm).is_string()).then_some(()),
        || far.log(),
    );
    drop(oak);
    let mut all = [elm, yew, ash, far, fir];
    let certificate = |site: &Site| fs::read(site.folder.join("data/agent.pem")).unwrap();
    let mut days = 0;
    for round in 1..=10 {
        let former = all.each_ref().map(certificate);
        // In one round, all hosts are off until their certificates have expired.
        days += if round == 5 { 400 } else { 45 };
        all.iter().for_each(|site| machine(&site.address.to_string()).clock.store(days * DAY_SECS, Relaxed));
        if round == 5 {
            all.iter_mut().for_each(Site::start);
        }
        for (site, former) in all.iter().zip(former) {
            wait_for("a new certificate", || (certificate(site) != former).then_some(()), || site.log());
        }
    }
    all.iter_mut().for_each(Site::start);
    let [elm, yew, ash, far, fir] = &all;
    let pine = Site::new("pine");
    machine(&pine.address.to_string()).clock.store(days * DAY_SECS, Relaxed);
    fir.wait_for_name("web.service.dc1.consul.", &[elm, yew, ash]);
    ash.wait_for_name("web.service.dc2.consul.", &[far, fir]);
    fir.wait_for_status(Finished::is_success);
    run(&mut pine.init(&[&ash.invite(&["-token", &admin])])).success();

    // The second datacenter is lost, and is invited again.
    let [elm, yew, _, far, fir] = all;
    drop((far, fir));
    sleep(120);
    elm.run(&["remove", "-token", &admin, "-datacenter=dc2", "far"]).success();
    let invite = || yew.run(&["invite", "-token", &admin, "-datacenter=dc2"]).text();
    wait_for("an invitation", || invite().contains("the first server").then_some(()), invite);
}

fn datacenter_survives_a_restore_into_a_new_server() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let (admin, backups) = (oak.token("admin"), Folder::new());
    let (snapshot, key) = (backups.join("a.snap").display().to_string(), oak.run(&["keygen"]).success());
    for step in ["-install", "-use"] {
        oak.run(&["keyring", "-token", &admin, step, key.trim()]).success();
    }
    oak.run(&["kv", "put", "-token", &admin, "a", "1"]).success();
    sleep(15);
    oak.run(&["snapshot", "save", "-token", &admin, &snapshot]).success();
    drop(oak);
    ash.start();
    sleep(120);
    // Root needs no server to administer its own agent.
    ash.run(&["reload"]).success();
    assert_eq!(ash.request("", "PUT", "/v1/agent/reload", "").0, 403);
    let elm = Site::joined("elm", &["-restore", &snapshot]);
    elm.run(&["join", &ash.address.to_string()]).success();
    elm.run(&["remove", "-token", &admin, "oak"]).success();
    ash.wait_for_name("web.service.consul.", &[&elm, &ash]);
    let read = || ash.run(&["kv", "get", "-token", &admin, "a"]).text();
    wait_for("the key", || (read() == "1\n").then_some(()), || read() + &ash.log());
    Site::joined("oak", &[&elm.invite(&["-token", &admin, "-server"])]);
    assert!(!elm.folder.join("data/first-server.json").exists());
}

/// Follows "Replace all servers" in `docs/operate/recovery.md`, with new addresses.
fn each_of_two_datacenters_survives_the_loss_of_its_servers() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let (admin, backups) = (format!("-token={}", oak.token("admin")), Folder::new());
    let [first, second] = ["dc1", "dc2"].map(|name| backups.join(name).display().to_string());
    let succeeds = |site: &Site, words: &[&str]| {
        wait_for(words[0], || site.run(words).is_success().then_some(()), || site.run(words).text());
    };
    for words in [&["kv", "put", "a", "2"][..], &["kv", "get", "a"], &["snapshot", "save", &second]] {
        let refused = far.run(words);
        assert!(refused.stderr.contains("this is the token of the host"), "{words:?}: {}", refused.text());
    }
    succeeds(&far, &["kv", "put", &admin, "a", "2"]);
    far.run(&["snapshot", "save", &admin, &second]).success();
    drop(far);
    let refused = run(&mut Site::new("fen").init(&["-restore", &second, "-datacenter=dc2"]));
    assert!(refused.stderr.contains("run `lictor invite -datacenter dc2`"), "{}", refused.text());
    oak.run(&["remove", "-datacenter=dc2", "far"]).success();
    sleep(240);
    let fen = Site::joined("fen", &[&oak.invite(&["-datacenter=dc2"])]);
    succeeds(&fen, &["snapshot", "restore", &admin, &second]);
    assert_eq!(fen.run(&["kv", "get", &admin, "a"]).success(), "2\n");
    oak.wait_for_name("web.service.dc2.consul.", &[&fen]);

    oak.run(&["snapshot", "save", &admin, &first]).success();
    drop(oak);
    let early = fen.run(&["force-leave", &admin, "-wan", "oak.dc1"]);
    assert!(early.is_success() && early.stderr.contains("oak.dc1 still counts as alive"), "{}", early.text());
    let mut elm = Site::new("elm");
    let printed = run(&mut elm.init(&["-restore", &first])).success();
    assert!(printed.contains("`lictor join -wan`"), "{printed}");
    assert!(elm.run(&["status"]).text().contains("systemctl start lictor"));
    elm.complete(&["-restore", &first]);
    sleep(240);
    fen.run(&["join", &admin, "-wan", &elm.address.to_string()]).success();
    elm.run(&["remove", &admin, "oak"]).success();
    elm.wait_for_name("web.service.dc2.consul.", &[&fen]);
    fen.wait_for_name("web.service.dc1.consul.", &[&elm]);
    [&elm, &fen].into_iter().for_each(|site| site.wait_for_status(Finished::is_success));
}

/// The snapshot has the agent `fir` with a lock, and the node `db-1` without an agent.
fn invited_host_takes_its_node_and_its_lock_from_a_snapshot_of_consul() {
    let (oak, backups) = (Site::joined("oak", &[]), Folder::new());
    let (invitation, file) = (oak.invite(&["-uses=3"]), backups.join("consul.snap").display().to_string());
    fs::write(&file, include_bytes!("../../corpus/consul/1.7.3.snap")).unwrap();
    let restored = oak.run(&["snapshot", "restore", "-token", &oak.token("admin"), &file]);
    assert!(restored.is_success() && restored.stderr.contains("so it has ended"), "{}", restored.text());
    Site::new("db-1").is_refused(&invitation, "has a node db-1 already");
    let fir = Site::joined("fir", &[&invitation]);
    oak.wait_for_name("web.service.consul.", &[&oak, &fir]);
    Site::new("fir").is_refused(&invitation, "has a node fir already");
    let lock = oak.run(&["kv", "get", "-detailed", "-token", ROOT, "lock"]).success();
    assert!(lock.lines().any(|line| line.starts_with("Session") && line.len() > 36), "{lock}");
}

fn status_names_a_dead_server_without_a_gap() {
    let [oak, _elm, mut yew] = servers();
    oak.wait_for_status(Finished::is_success);
    yew.agent = None;
    oak.wait_for_status(|status| !status.is_success());
    for _ in 0..60 {
        sleep(1);
        let status = oak.run(&["status"]);
        assert!(!status.is_success() && status.text().contains("yew"), "{}", status.text());
    }
    oak.wait_for_status(|status| status.text().contains("does not respond to the leader"));
    yew.start();
    oak.wait_for_status(Finished::is_success);
}

fn datacenter_that_was_secured_by_hand_invites_a_client_agent() {
    let mut oak = Host::new("oak");
    oak.start(&[], &["-server", "-bootstrap-expect=1"]);
    oak.wait_for_write("a");
    let ash = Site::joined("ash", &[&oak.run(&["invite"])]);
    oak.wait_for_answers("web.service.consul.", RecordType::A, &[&format!("A {}", ash.address)]);
    assert!(crate::support::run_cli(&oak, &["invite", "-server"]).1.contains("only client agents"));
    oak.run(&["remove", "ash"]);
    ash.wait_for_status(|status| status.text().contains("this host was removed"));
}

fn first_backup_of_each_server_restores_the_datacenter() {
    let mut oak = Site::joined("oak", &[]);
    let (elm, ash) =
        (Site::joined("elm", &[&oak.invite(&["-server"])]), Site::joined("ash", &[&oak.invite(&[])]));
    let backup = |site: &Site| {
        let paths = fs::read_dir(site.folder.join("data/backups")).ok()?.map(|it| it.unwrap().path());
        paths.map(|path| path.display().to_string()).find(|path| path.ends_with(".snap"))
    };
    let [own, other] = [&oak, &elm].map(|site| wait_for("a backup", || backup(site), || site.log()));
    assert!(!ash.log().contains("backup"), "{}", ash.log());
    let admin = oak.token("admin");
    oak.agent = None;
    drop(ash);
    run(&mut Site::new("yew").init(&["-restore", &other])).success();
    drop(elm);
    // The same host starts again, with nothing but its backups.
    let kept = Folder::new();
    fs::rename(oak.folder.join("data/backups"), kept.join("backups")).unwrap();
    fs::remove_dir_all(&oak.folder).and_then(|()| fs::create_dir_all(oak.folder.join("data"))).unwrap();
    fs::rename(kept.join("backups"), oak.folder.join("data/backups")).unwrap();
    let printed = run(&mut oak.init(&["-restore", &own])).success();
    assert!(printed.contains("Set `upload` again"), "{printed}");
    oak.complete(&["-restore", &own]);
    assert!(oak.log().contains("set lictor.backup.upload again"), "{}", oak.log());
    oak.run(&["kv", "put", "-token", &admin, "a", "1"]).success();
    assert!(fs::exists(own).unwrap());
}

fn agent_joins_at_its_first_start() {
    let (oak, mut ash) = (Site::joined("oak", &[]), Site::new("ash"));
    let invitation = oak.invite(&[]);
    // The invitation is used up at the second start, and missing at the third one.
    for variable in [&*invitation, &invitation, ""] {
        let (bind, client) = (format!("-bind={}", ash.address), format!("-client={}", ash.address));
        let flags = ["agent", "-node=ash", &ash.folder.data_flag(), &bind, &client];
        ash.agent = None;
        ash.agent = Some(Process::start(ash.command(&flags).env("LICTOR_INVITATION", variable)));
        ash.wait_for_name("web.service.consul.", &[&oak]);
        ash.wait_for_status(Finished::is_success);
    }
    let files = Folder::new();
    files.write("agent.hcl", &format!("data_dir = {:?}", &*ash.folder));
    ash.run(&["validate", files.to_str().unwrap()]).success();
    let reset = ash.run(&["reset", "-yes", &format!("-dir={}", ash.folder.display())]);
    assert!(reset.stderr.contains("has joined by itself"), "{}", reset.text());
}

fn status_reports_a_certificate_that_no_server_renews() {
    let mut oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    oak.agent = None;
    for site in [&oak, &ash] {
        machine(&site.address.to_string()).clock.store(45 * DAY_SECS, Relaxed);
    }
    ash.wait_for_status(|status| status.text().contains("certificate_not_renewed"));
    oak.start();
    ash.wait_for_status(Finished::is_success);
}

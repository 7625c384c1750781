//! The commands of a setup reach a state, so that a script can run them again.

use std::{fs, os::unix::fs::PermissionsExt};

use serde_json::{Value, json};

use crate::{
    site::{Site, sleep},
    support::{Finished, Folder, Process, run},
};

scenarios![
    init_accepts_each_invitation_for_its_own_role_and_spends_none,
    init_waits_for_servers_that_start_later,
    missing_invitation_creates_no_datacenter_silently,
    own_settings_cannot_replace_those_of_an_invitation,
    repeated_commands_leave_no_further_secret,
    file_that_needs_a_reload_is_named,
    wrong_names_and_hosts_get_the_right_ones,
    root_on_each_server_lists_hosts_and_peers,
];

#[track_caller]
fn parsed(finished: Finished) -> Value {
    finished.success();
    serde_json::from_str(&finished.stdout).unwrap()
}

#[track_caller]
fn assert_fails(finished: Finished, text: &str) {
    assert!(!finished.is_success() && finished.stderr.contains(text), "{}", finished.text());
}

fn open_invitations(site: &Site) -> Vec<Value> {
    serde_json::from_value(parsed(site.run(&["invite", "-list", "-format=json"]))).unwrap()
}

fn init_accepts_each_invitation_for_its_own_role_and_spends_none() {
    let oak = Site::joined("oak", &[]);
    let first_of_dc2 = oak.invite(&["-datacenter=dc2"]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let mut ash = Site::new("ash");
    let created = parsed(run(&mut ash.init(&["-format=json", &oak.invite(&[])])));
    assert_eq!(created, json!({"Changed": true, "Node": "ash", "Datacenter": "dc1", "Server": false}));
    ash.complete(&[]);
    let fir = Site::joined("fir", &[&oak.invite(&["-client", "-datacenter=dc2"])]);
    let expired = oak.invite(&["-ttl=1s"]);
    sleep(2);

    let invitations = [
        ("oak", oak.invite(&["-server"])),
        ("ash", oak.invite(&[])),
        ("far", oak.invite(&["-server", "-datacenter=dc2"])),
        ("far", first_of_dc2),
        ("fir", oak.invite(&["-client", "-datacenter=dc2"])),
        ("", oak.invite(&["-datacenter=dc3"])),
        ("", Site::joined("other", &[]).invite(&[])),
    ];
    let open = open_invitations(&oak);
    for site in [&oak, &ash, &far, &fir] {
        for (fitting, invitation) in &invitations {
            let finished = run(&mut site.init(&["-join", "-format=json", invitation]));
            assert!(
                !finished.text().contains("lictor reset") && !finished.text().contains("Ignored"),
                "{}",
                finished.text()
            );
            match *fitting == site.name {
                true => assert_eq!(parsed(finished)["Changed"], false),
                false => assert_fails(finished, "set up already"),
            }
        }
    }
    assert_eq!(open_invitations(&oak), open);
    run(&mut ash.init(&[&expired])).success();
    assert_fails(run(&mut fir.init(&[&expired])), "set up already as a client agent of dc2");

    fs::set_permissions(ash.folder.join("secrets.hcl"), fs::Permissions::from_mode(0o644)).unwrap();
    assert_eq!(
        parsed(run(&mut ash.init(&["-join", "-invitation-file=gone", "-format=json"])))["Changed"],
        true
    );
    ash.stop();
    oak.run(&["remove", "ash"]).success();
    assert_fails(run(&mut ash.init(&[&invitations[1].1])), "was removed");

    assert!(
        oak.run(&["invite", "-datacenter=dc2"])
            .stderr
            .contains("dc2 exists already, so this invites client agents")
    );
    assert_fails(oak.run(&["invite", "-client", "-datacenter=dc9"]), "expected one of dc1, dc2");
}

fn init_waits_for_servers_that_start_later() {
    let mut oak = Site::joined("oak", &[]);
    let mut others = ["elm", "yew"].map(|name| Site::joined(name, &[&oak.invite(&["-server"])]));
    oak.run(&["status", "-wait=1m"]).success();
    let invitation = oak.invite(&[]);
    others.iter_mut().chain([&mut oak]).for_each(|server| server.agent = None);

    let mut ash = Site::new("ash");
    assert_fails(run(&mut ash.init(&["-wait=20s", &invitation])), "reaches no server");
    let mut init = Process::start(&mut ash.init(&["-wait=10m", &invitation]));
    // First no server runs, and then one without a quorum.
    for server in [&mut oak, &mut others[0]] {
        sleep(60);
        server.start();
    }
    assert_eq!(init.exit_code(), Some(0), "{}", init.log());
    ash.complete(&[]);
    assert_fails(run(&mut Site::new("fir").init(&["-wait=10h", &invitation])), "used up");
}

fn missing_invitation_creates_no_datacenter_silently() {
    let oak = Site::new("oak");
    assert_fails(run(oak.init(&["-join"]).env("LICTOR_INVITATION", "")), "found no invitation");
    assert_fails(run(oak.init(&[]).env("LICTOR_INVITATION", "")), "LICTOR_INVITATION is empty");
    assert_eq!(fs::read_dir(&oak.folder).unwrap().count(), 0);
}

fn own_settings_cannot_replace_those_of_an_invitation() {
    let oak = Site::joined("oak", &[]);
    for (role, flag, key) in [
        ("-client", "-server", "server"),
        ("-client", "-datacenter=dc7", "datacenter"),
        ("-server", "-hcl=server=true bootstrap=true", "bootstrap"),
    ] {
        let invitation = oak.invite(&[role]);
        let open = open_invitations(&oak);
        let ash = Site::new("ash");
        let mut agent = ash.command(&[
            "agent",
            "-node=ash",
            &ash.folder.data_flag(),
            &format!("-bind={}", ash.address),
            flag,
        ]);
        assert_fails(
            run(agent.env("LICTOR_INVITATION", invitation)),
            &format!("would replace its values: {key}"),
        );
        assert_eq!(open_invitations(&oak), open);
    }
}

fn repeated_commands_leave_no_further_secret() {
    let oak = Site::joined("oak", &[]);
    let folder = Folder::new();
    let path = folder.join("invitation");
    let output = format!("-output={}", path.display());
    let invite = |flag: &str| {
        let kept = parsed(oak.run(&["invite", "-format=json", "-ttl=100s", &output, flag]));
        assert!(!kept.to_string().contains("lictor1-"));
        assert_eq!(Vec::from_iter(open_invitations(&oak).iter().map(|open| &open["ID"])), [&kept["ID"]]);
        kept["Changed"] == true
    };
    for flag in ["-server", "-services=web,db", "-ephemeral", "-ttl=9h", "-uses=5", "-client"] {
        assert!(invite(flag) && !invite(flag), "{flag}");
    }
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    sleep(51);
    assert!(invite("-client"));
    let _ash = Site::joined("ash", &["-invitation-file", path.to_str().unwrap()]);
    assert!(invite("-client"));
    let run_three_at_once = |words: &[&str]| {
        for mut process in [words; 3].map(|words| Process::start(&mut oak.command(words))) {
            assert_eq!(process.exit_code(), Some(0), "{}", process.log());
        }
    };
    run_three_at_once(&["invite", "-server", &output]);
    assert_eq!(open_invitations(&oak).len(), 1);
    run_three_at_once(&["acl", "token", "create", "-for=watch:web", "-reuse"]);
    assert_eq!(oak.run(&["acl", "token", "list"]).success().matches("for watch:web").count(), 1);
    assert_fails(oak.run(&["invite", "-client", "-server"]), "flag -client cannot be combined with -server");
    folder.write("invitation", "notes");
    assert_fails(oak.run(&["invite", &output]), "is not replaced");

    let create = |flag: &str| {
        parsed(oak.run(&["acl", "token", "create", "-for=traefik", "-format=json", flag, "-reuse"]))
    };
    oak.run(&["acl", "token", "create", "-for=traefik", "-service-identity=db"]).success();
    oak.run(&["acl", "token", "create", "-for=traefik", "-expires-ttl=1h"]).success();
    for flag in ["-local=false", "-description=edge", "-local"] {
        let [first, second] = [flag; 2].map(create);
        assert!(first["Changed"] == true && second["Changed"] == false, "{flag}");
        assert_eq!(first["SecretID"], second["SecretID"]);
    }

    let output = format!("-output={}", folder.join("prometheus.yml").display());
    assert!(oak.run(&["prometheus", "-reuse", &output]).success().contains("Wrote"));
    let tokens = oak.run(&["acl", "token", "list"]).success();
    assert!(oak.run(&["prometheus", "-reuse", &output]).success().contains("is up to date"));
    assert_eq!(oak.run(&["acl", "token", "list"]).success(), tokens);
}

fn file_that_needs_a_reload_is_named() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let reload = || parsed(ash.run(&["reload", "-format=json"]));
    assert_eq!(reload(), json!({"Changed": false, "ChangedFiles": [], "Warnings": []}));

    let path = ash.folder.join("db.hcl");
    let note = format!("is not loaded yet ({})", path.display());
    for text in [Some(r#"service { name = "db" }"#), Some(r#"service { name = "db" tags = ["a"] }"#), None] {
        text.map_or_else(|| fs::remove_file(&path), |text| fs::write(&path, text)).unwrap();
        assert!(ash.run(&["explain", "db"]).stdout.contains(&note));
        ash.wait_for_status(|status| status.is_success() && status.stdout.contains(&note));
        assert_eq!(reload(), json!({"Changed": true, "ChangedFiles": [path], "Warnings": []}));
        assert!(!ash.run(&["status"]).text().contains("not loaded"));
    }

    let validate = || ash.run(&["validate", "-format=json"]);
    assert_eq!(parsed(validate()), json!({"Valid": true, "Errors": [], "Warnings": []}));
    for (text, advice) in [
        (
            r#"{"Name": "db", "Port": 5432, "Check": {"TCP": "db:5432", "Interval": "10s"}}"#,
            r#"wrap it as {"service""#,
        ),
        (r#"{"ID": "db", "Service": "db", "Port": 5432}"#, r#"write {"service""#),
        (r#"{"Name": "disk", "TTL": "10s"}"#, r#"wrap it as {"check""#),
        (r#"{"check": {"name": "db", "tcp": "db:5432", "interval": 10}}"#, r#"such as "10s""#),
    ] {
        ash.folder.write("db.json", text);
        let finished = validate();
        let verdict: Value = serde_json::from_str(&finished.stdout).unwrap();
        assert!(
            finished.code == Some(1) && verdict["Valid"] == false && verdict["Errors"][1].is_null(),
            "{verdict}"
        );
        assert!(verdict["Errors"][0].as_str().unwrap().contains(advice), "{verdict}");
    }
}

fn wrong_names_and_hosts_get_the_right_ones() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    ash.define(&json!({"name": "billing", "id": "b7", "check": {"ttl": "1h"}}));
    for id in ["b7", "billing", "biling"] {
        assert_fails(
            oak.run(&["maint", "-enable", "-service", id]),
            "Instances of billing: b7 on ash. Run this on the host",
        );
    }
    assert_fails(ash.run(&["maint", "-enable", "-service=billing"]), "b7 on ash. Pass the ID");

    for verb in ["create", "check"] {
        assert!(oak.run(&["intention", verb, "web", "biling"]).success().contains("did you mean billing?"));
    }
    assert_eq!(oak.run(&["intention", "create", "*", "billing"]).stderr, "");

    oak.folder.write("keys/empty", "\n");
    let flag = format!("-token-file={}", oak.folder.join("keys/empty").display());
    assert_fails(oak.run(&["kv", "put", &flag, "a", "1"]), "keys/empty is empty");
    let root = format!("-root={}", oak.folder.display());
    let install = oak.run(&[
        "dns",
        "install",
        &root,
        "-resolver=dnsmasq",
        "-server=10.0.0.1:8600",
        "-server=10.0.0.2:8600",
    ]);
    assert!(install.stderr.contains("only 10.0.0.2:8600 is used"), "{}", install.text());
}

fn root_on_each_server_lists_hosts_and_peers() {
    let oak = Site::joined("oak", &[]);
    let [elm, _yew] = ["elm", "yew"].map(|name| Site::joined(name, &[&oak.invite(&["-server"])]));
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    oak.run(&["status", "-wait=1m"]).success();
    assert!(oak.log().contains(&format!("give elm ({}:8300) a vote", elm.address)), "{}", oak.log());

    let peers = ["operator", "raft", "list-peers"];
    for server in [&elm, &far] {
        let hosts = server.run(&["hosts"]).success();
        assert!(hosts.contains("ash") && hosts.contains("far"), "{hosts}");
        assert!(server.run(&peers).success().contains(server.name));
        assert_fails(server.run(&["acl", "token", "list"]), "acl:read");
        assert_fails(server.run(&["hosts", "-datacenter=dc1", "-services=db", "ash"]), "acl:write");
    }
    assert_fails(ash.run(&peers), "operator:read");
    assert_fails(ash.run(&["hosts"]), "acl:read");

    let reset = |site: &Site| site.run(&["reset", &format!("-dir={}", site.folder.display())]).stderr;
    assert!(reset(&oak).contains("Administration must move") && !reset(&elm).contains("Administration"));
}

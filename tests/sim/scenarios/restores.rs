//! A restore in a running datacenter leaves its members, sessions and locks alone.

use serde_json::{Value, json};

use super::stranded::{mesh_roots, save, set_clock};
use crate::{
    site::{Site, servers, sleep, watch_name},
    support::{Finished, Folder, run},
};

scenarios![
    restore_brings_back_only_what_operators_wrote,
    restore_brings_no_revoked_access_back,
    restore_of_everything_waits_for_the_lock_delay,
    snapshot_of_another_installation_needs_force_and_can_be_undone,
    new_servers_take_the_whole_snapshot_of_any_installation,
    each_write_of_an_operator_ends_the_time_as_new_servers,
    snapshot_of_another_datacenter_needs_force,
    rebuilt_and_rotated_servers_are_the_same_installation,
];

const WEB: &str = "web.service.consul.";
const LOCK: &str = "/v1/kv/service/pg/leader";

fn restore(site: &Site, flags: &[&str], file: &str) -> Finished {
    site.run(&[&["snapshot", "restore"], flags, &[file]].concat())
}

fn lock(first: &Site, verb: &str, session: &str) -> bool {
    first.administer(&format!("{LOCK}?{verb}={session}"), &json!(1)) == true
}

fn read(first: &Site, path: &str) -> Value {
    serde_json::from_str(&first.request(&first.token("admin"), "GET", path, "").1).unwrap_or_default()
}

fn works(site: &Site, token: &Value) -> bool {
    site.request(token["SecretID"].as_str().unwrap(), "GET", "/v1/acl/token/self", "").0 == 200
}

#[track_caller]
fn assert_is_foreign(finished: Finished) {
    assert!(finished.code == Some(1) && finished.stderr.contains("another installation"), "{finished:?}");
}

fn restore_brings_back_only_what_operators_wrote() {
    let [oak, elm, yew] = servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let [first, second] = [&elm, &ash].map(|host| oak.create_session(host, &[]));
    assert!(lock(&oak, "acquire", &first));
    let old = oak.administer("/v1/acl/token", &json!({"Description": "old"}));
    oak.administer("/v1/kv/service/pg/config", &json!(1));
    oak.administer("/v1/catalog/register", &json!({"Node": "db", "Address": "192.0.2.1"}));
    let backups = Folder::new();
    let file = save(&oak, &oak.token("admin"), &backups);
    assert!(
        oak.run(&["snapshot", "inspect", &file])
            .success()
            .contains("Datacenter      dc1\n Date            20")
    );

    assert!(lock(&oak, "release", &first) && lock(&oak, "acquire", &second));
    oak.run(&["acl", "token", "delete", "-accessor-id", old["AccessorID"].as_str().unwrap()]).success();
    let new = oak.administer("/v1/acl/token", &json!({"Description": "new\nline"}));
    oak.administer("/v1/kv/service/pg/config", &json!(2));
    oak.administer("/v1/catalog/deregister", &json!({"Node": "db"}));
    let fir = Site::joined("fir", &[&oak.invite(&[])]);
    yew.run(&["maint", "-enable"]).success();
    ash.wait_for_name(WEB, &[&oak, &elm, &ash, &fir]);

    let admin = format!("-token={}", oak.token("admin"));
    let plan = restore(&ash, &[&admin, "-acls", "-dry-run"], &file).success();
    let [returning, ending] = [&old, &new].map(|token| token["AccessorID"].as_str().unwrap());
    let changes = format!(
        "stay.\n\nTokens: 1 would return, 1 would end\n  + {returning} \"old\"\n  - {ending} \"new\\nline\"\n\n\
         Keys: 1 would change\n  ~ service/pg/config\n\nNodes: 1 would be added\n  + db\n\nPrograms hold"
    );
    assert!(plan.contains(&changes), "{plan}");
    assert!(works(&oak, &new) && !works(&oak, &old));

    let living = || [LOCK, "/v1/session/list", "/v1/health/service/web"].map(|path| read(&oak, path));
    let before = living();
    let restored = restore(&ash, &[&admin, "-acls"], &file);
    assert_eq!(restored.stdout, "Restored snapshot\n", "{restored:?}");
    assert!(
        restored.stderr.contains("own history") && restored.stderr.contains("\n  service/pg/\n"),
        "{restored:?}"
    );
    assert_eq!(living(), before);
    watch_name(&[&oak, &ash, &fir], WEB, &[&oak, &elm, &ash, &fir], 3);
    assert_eq!(ash.resolve("db.node.consul."), ["192.0.2.1"]);
    assert_eq!(read(&oak, "/v1/kv/service/pg/config?raw"), 1);
    assert!(works(&oak, &old) && !works(&oak, &new));
}

/// A secondary datacenter has only its local tokens to restore.
fn restore_brings_no_revoked_access_back() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let admin = oak.token("admin");
    let rules = |level| json!({"Name": "app", "Rules": format!(r#"key "app" {{ policy = "{level}" }}"#)});
    let policy = oak.administer("/v1/acl/policy", &rules("write"));
    sleep(5);
    for site in [&far, &oak] {
        let send = |method, path: &str, body: Value| {
            let (status, text) = site.request(&admin, method, path, &body.to_string());
            assert_eq!(status, 200, "{path}: {text}");
            serde_json::from_str::<Value>(&text).unwrap()
        };
        let create = || send("PUT", "/v1/acl/token", json!({"Local": true, "Policies": [{"Name": "app"}]}));
        let [revoked, narrowed] = [create(), create()];
        send("PUT", "/v1/kv/app", json!(1));
        let backups = Folder::new();
        let file = save(site, &admin, &backups);
        let accessor = revoked["AccessorID"].as_str().unwrap();
        send("DELETE", &format!("/v1/acl/token/{accessor}"), json!({}));
        let new = create();
        send("PUT", "/v1/kv/app", json!(2));
        let is_primary = site.name == "oak";
        if is_primary {
            oak.administer(&format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap()), &rules("read"));
        }
        let may_write =
            || site.request(narrowed["SecretID"].as_str().unwrap(), "PUT", "/v1/kv/app", "3").0 == 200;

        let restored = restore(site, &["-token", &admin], &file);
        let listed = format!("With -acls:\nTokens: 1 would return, 1 would end\n  + {accessor}");
        assert!(restored.is_success() && restored.stderr.contains(&listed), "{restored:?}");
        assert_eq!(restored.stderr.contains("Policies: 1 would change\n  ~ app"), is_primary);
        assert_eq!(send("GET", "/v1/kv/app?raw", json!({})), 1);
        assert_eq!([works(site, &revoked), works(site, &new), may_write()], [false, true, !is_primary]);

        let restored = restore(site, &["-token", &admin, "-acls"], &file);
        assert!(restored.stderr.contains("lictor snapshot restore -acls /"), "{restored:?}");
        assert_eq!([works(site, &revoked), works(site, &new), may_write()], [true, false, true]);
    }
}

fn restore_of_everything_waits_for_the_lock_delay() {
    let oak = Site::joined("oak", &[]);
    let first = oak.create_session(&oak, &[]);
    assert!(lock(&oak, "acquire", &first));
    let backups = Folder::new();
    let file = save(&oak, &oak.token("admin"), &backups);
    let second = oak.create_session(&oak, &[]);
    assert!(lock(&oak, "release", &first) && lock(&oak, "acquire", &second));

    assert!(restore(&oak, &["-all"], &file).success().contains("because of -all"));
    assert!(oak.has_session(&first) && !oak.has_session(&second));
    sleep(10);
    assert!(!lock(&oak, "acquire", &first), "the program of the second session may still run");
    sleep(7);
    assert!(lock(&oak, "acquire", &first));
}

/// Returns a new installation with the key `name`, and its snapshot.
fn installation(name: &'static str, backups: &Folder) -> (Site, String) {
    let site = Site::joined(name, &[]);
    site.administer("/v1/kv/name", &json!(name));
    let file = save(&site, &site.token("admin"), backups);
    (site, file)
}

fn snapshot_of_another_installation_needs_force_and_can_be_undone() {
    let backups = [Folder::new(), Folder::new()];
    let (oak, production) = installation("oak", &backups[0]);
    let (elm, staging) = installation("elm", &backups[1]);
    let roots = mesh_roots(&oak);
    for flags in [&[][..], &["-all"], &["-dry-run"]] {
        assert_is_foreign(restore(&oak, flags, &staging));
    }
    assert_eq!(read(&oak, "/v1/kv/name?raw"), "oak");

    restore(&oak, &["-force"], &staging).success();
    assert_eq!(read(&oak, "/v1/kv/name?raw"), "elm");
    restore(&oak, &[], &production).success();
    assert_eq!(read(&oak, "/v1/kv/name?raw"), "oak");
    assert_eq!(mesh_roots(&oak), roots);
    assert!(!works(&oak, &json!({"SecretID": elm.token("admin")})));
    oak.wait_for_name(WEB, &[&oak]);
    oak.wait_for_status(Finished::is_success);
}

fn new_servers_take_the_whole_snapshot_of_any_installation() {
    let backups = Folder::new();
    let (_, file) = installation("oak", &backups);
    let elm = Site::joined("elm", &[]);
    let ash = Site::joined("ash", &[&elm.invite(&[])]);
    let restored = restore(&elm, &[], &file).success();
    assert!(
        restored.contains("The whole snapshot applies") && restored.contains("not an earlier state"),
        "{restored}"
    );
    assert_eq!(read(&elm, "/v1/kv/name?raw"), "oak");
    ash.wait_for_name(WEB, &[&elm, &ash]);

    // A datacenter that only serves the names of its agents is in use, too.
    let yew = Site::joined("yew", &[]);
    set_clock(&yew, 2);
    assert_is_foreign(restore(&yew, &[], &file));
}

fn rebuilt_and_rotated_servers_are_the_same_installation() {
    let backups = Folder::new();
    let (oak, file) = installation("oak", &backups);
    let admin = oak.token("admin");
    drop(oak);
    let mut elm = Site::new("elm");
    run(&mut elm.init(&["-restore", &file])).success();
    elm.complete(&["-restore", &file]);
    elm.folder.write("keys/admin.token", &admin);
    elm.run(&["remove", "oak"]).success();
    elm.run(&["rotate", "-yes"]).success();
    elm.administer("/v1/kv/name", &json!("elm"));
    restore(&elm, &[], &file).success();
    assert_eq!(read(&elm, "/v1/kv/name?raw"), "oak");
}

fn each_write_of_an_operator_ends_the_time_as_new_servers() {
    let backups = Folder::new();
    let (_, file) = installation("oak", &backups);
    let writes = [
        ("elm", "/v1/acl/token", json!({})),
        ("yew", "/v1/catalog/register", json!({"Node": "db", "Address": "192.0.2.1"})),
        ("ash", "/v1/config", json!({"Kind": "service-defaults", "Name": "web"})),
    ];
    for (name, path, body) in writes {
        let site = Site::joined(name, &[]);
        site.administer(path, &body);
        assert_is_foreign(restore(&site, &[], &file));
    }
}

fn snapshot_of_another_datacenter_needs_force() {
    let backups = Folder::new();
    let (oak, _) = installation("oak", &backups);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    oak.wait_for_name("consul.service.dc2.consul.", &[&far]);
    let file = backups.join("dc2.snap").display().to_string();
    oak.run(&["snapshot", "save", "-datacenter=dc2", &file]).success();
    let refused = restore(&oak, &[], &file);
    assert!(refused.stderr.contains(r#"datacenter "dc2"; expected one from "dc1""#), "{refused:?}");
    assert_eq!(oak.request(&oak.token("admin"), "PUT", "/v1/snapshot?dry-run", "").0, 400);
    restore(&oak, &["-datacenter=dc2"], &file).success();

    let forced = restore(&oak, &["-force"], &file).success();
    let undo = forced.lines().find_map(|line| line.strip_prefix("  lictor ")).unwrap();
    oak.run(&Vec::from_iter(undo.split(' '))).success();
    assert_eq!(read(&oak, "/v1/kv/name?raw"), "oak");
    assert_eq!(read(&oak, "/v1/catalog/node/far"), Value::Null);
}

//! Undo files, the hints that name them, and `lictor snapshot recover`.

use std::{fs, path::PathBuf, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use super::slips::delete_token;
use crate::{
    site::{Site, servers, sleep},
    support::{Finished, Process, machine, run, wait_for},
};

scenarios![
    export_fails_if_the_token_hides_all_keys,
    printed_command_undoes_a_deletion_from_any_host,
    printed_command_undoes_a_restore,
    only_new_and_large_deletions_make_undo_files,
    busy_program_takes_neither_the_rate_nor_the_files_of_others,
    routine_deletions_leave_the_undo_to_larger_ones,
    undo_files_leave_the_disk_to_raft_and_to_scheduled_backups,
    recovery_leaves_locks_and_newer_values_alone,
    recovery_loses_no_concurrent_write,
    recovery_of_many_keys_shows_its_progress,
    config_entry_and_prepared_query_are_recovered,
    recovery_reads_old_and_foreign_snapshots_but_no_damaged_one,
    backup_that_is_too_large_for_a_restore_is_a_problem,
    empty_service_is_refused_and_deleted_host_token_is_explained,
];

fn transact(first: &Site, verb: &str, keys: impl IntoIterator<Item = String>) {
    let operation = |key: String| json!({"KV": {"Verb": verb, "Key": key, "Flags": 7, "Value": BASE64_STANDARD.encode(&key)}});
    let operations = Vec::from_iter(keys.into_iter().map(operation));
    for batch in operations.chunks(128) {
        first.administer("/v1/txn", &json!(batch));
    }
}

fn names(prefix: &str, count: usize) -> impl Iterator<Item = String> {
    (0..count).map(move |number| format!("{prefix}{number}"))
}

fn fill(first: &Site, prefix: &str, count: usize) {
    transact(first, "set", names(prefix, count));
}

#[track_caller]
fn send(first: &Site, method: &str, path: &str, body: &str) -> Value {
    let (status, text) = first.request(&first.token("admin"), method, path, body);
    assert!(status == 200 || status == 404, "{status} {text}");
    serde_json::from_str(&text).unwrap_or_default()
}

fn export(first: &Site) -> String {
    first.run(&["kv", "export"]).stdout
}

fn delete(site: &Site, prefix: &str) -> Finished {
    site.run(&["kv", "delete", "-recurse", "-all", prefix])
}

fn save(first: &Site) -> String {
    let file = first.folder.join("saved.snap").display().to_string();
    first.run(&["snapshot", "save", &file]).success();
    file
}

fn recover(site: &Site, arguments: &[&str]) -> Finished {
    site.run(&[&["snapshot", "recover"], arguments].concat())
}

fn undo_files(site: &Site) -> Vec<PathBuf> {
    let files = fs::read_dir(site.folder.join("data/backups/.undo")).into_iter().flatten();
    files.map(|file| file.unwrap().path()).collect()
}

fn configure(site: &Site, settings: &str) {
    site.folder.write("own.hcl", &format!("lictor {{ {settings} }}"));
    site.run(&["reload"]).success();
}

/// Returns the words of the printed command, which must name this server and one of its files.
#[track_caller]
fn hint<'a>(finished: &'a Finished, server: &Site) -> Vec<&'a str> {
    assert_prints(finished, &[&format!("on the server {} in", server.name)]);
    let line = finished.stderr.lines().find_map(|line| line.strip_prefix("  lictor ")).unwrap();
    let words = Vec::from_iter(line.split(' '));
    assert!(undo_files(server).contains(&PathBuf::from(words[words.len() - 1])), "{line}");
    words
}

#[track_caller]
fn assert_prints(finished: &Finished, texts: &[&str]) {
    assert!(finished.is_success() && texts.iter().all(|text| finished.text().contains(text)), "{finished:?}");
}

#[track_caller]
fn assert_fails(finished: &Finished, text: &str) {
    assert!(!finished.is_success() && finished.stderr.contains(text), "{finished:?}");
}

fn export_fails_if_the_token_hides_all_keys() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    assert_eq!(export(&oak).trim(), "[]");
    fill(&oak, "app/", 2);
    fill(&oak, "other/", 2);
    let token = oak.token_with(r#"key_prefix "app/" { policy = "read" }"#);

    let denied = ash.run(&["kv", "export", "-token=anonymous"]);
    assert_fails(&denied, "anonymous token lacks permission");
    for arguments in [&[][..], &["app/"], &["-token", &token, "other/"]] {
        let exported = ash.run(&[&["kv", "export"], arguments].concat());
        assert_fails(&exported, "no key that the token may read");
        assert_eq!(exported.stdout, "");
    }
    assert_prints(&ash.run(&["kv", "export", "-token", &token]), &["app/", "Some results are hidden"]);
    assert_eq!(ash.run(&["kv", "export", "-token", &token, "app/none/"]).success().trim(), "[]");
}

fn printed_command_undoes_a_deletion_from_any_host() {
    let [oak, elm, yew] = servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let admin = oak.token("admin");
    oak.run(&["operator", "raft", "transfer-leader"]).success();
    sleep(5);
    let address = send(&oak, "GET", "/v1/status/leader", "");
    let leader = [&elm, &yew].into_iter().find(|site| address == format!("{}:8300", site.address)).unwrap();
    fill(&oak, "app/", 12);
    fill(&oak, "other/", 2);
    let before = export(&oak);

    // Only the first server has admin.token, so its own file is the best one.
    let deleted = oak.run(&["kv", "delete", "-recurse", "-all"]);
    assert_eq!(deleted.stdout, "Success! Deleted keys with prefix: \n");
    assert_prints(&oak.run(&hint(&deleted, &oak)), &["Added: 14 keys"]);
    assert_eq!(export(&oak), before);

    let deleted = ash.run(&["kv", "delete", "-token", &admin, "-recurse", "app/"]);
    assert_prints(&deleted, &["-token-file"]);
    assert_fails(&leader.run(&hint(&deleted, leader)), "-token-file");
    let token_file = format!("-token-file={}", oak.folder.join("keys/admin.token").display());
    run(leader.command(&hint(&deleted, leader)).arg(&token_file)).success();
    assert_eq!(export(&oak), before);

    oak.run(&["kv", "import", "-datacenter=dc2", &before]).success();
    let deleted = oak.run(&["kv", "delete", "-datacenter=dc2", "-recurse", "app/"]);
    run(far.command(&hint(&deleted, &far)).arg(&token_file)).success();
    assert_eq!(oak.run(&["kv", "export", "-datacenter=dc2"]).stdout, before);

    // A secondary datacenter has its own indexes for config entries.
    let write = |protocol| {
        oak.administer(
            "/v1/config",
            &json!({"Kind": "service-defaults", "Name": "web", "Protocol": protocol}),
        )
    };
    write("http");
    let file = save(&oak);
    write("grpc");
    sleep(5);
    assert_prints(
        &recover(&far, &[&token_file, "-config=service-defaults/web", "-overwrite", &file]),
        &["Overwritten"],
    );
}

fn printed_command_undoes_a_restore() {
    let oak = Site::joined("oak", &[]);
    let file = save(&oak);
    fill(&oak, "app/", 2);
    let before = export(&oak);
    let restored = oak.run(&["snapshot", "restore", &file]);
    assert_ne!(export(&oak), before);
    oak.run(&hint(&restored, &oak)).success();
    assert_eq!(export(&oak), before);
}

fn only_new_and_large_deletions_make_undo_files() {
    let mut oak = Site::joined("oak", &[]);
    fill(&oak, "last/", 1);
    hint(&delete(&oak, "last/"), &oak);
    assert_eq!(delete(&oak, "last/").stderr, "", "nothing was deleted");
    fill(&oak, "few/", 9);
    ["tree/", "single/", "late/"].into_iter().for_each(|prefix| fill(&oak, prefix, 10));
    assert_eq!(delete(&oak, "few/").stderr, "");
    let failing =
        json!([{"KV": {"Verb": "delete-tree", "Key": ""}}, {"KV": {"Verb": "get", "Key": "missing"}}]);
    assert_eq!(oak.request(&oak.token("admin"), "PUT", "/v1/txn", &failing.to_string()).0, 409);
    sleep(1);
    assert_eq!(undo_files(&oak).len(), 1);

    transact(&oak, "delete-tree", ["tree/".into()]);
    transact(&oak, "delete", names("single/", 10));
    sleep(1);
    assert_eq!(undo_files(&oak).len(), 3);

    oak.restart();
    sleep(5);
    let elm = Site::joined("elm", &[&oak.invite(&["-server"])]);
    assert_eq!([&oak, &elm].map(|site| undo_files(site).len()), [3, 0], "old log entries make no files");

    configure(&oak, "backup { enabled = false }");
    assert_prints(&delete(&oak, ""), &["an earlier backup to `lictor snapshot recover -prefix=/`"]);
    assert_eq!(undo_files(&oak).len(), 3);
}

fn busy_program_takes_neither_the_rate_nor_the_files_of_others() {
    let mut oak = Site::joined("oak", &[]);
    configure(&oak, "backup { keep = 1 }");
    fill(&oak, "stays", 1);
    let erase = |site: &Site, prefix: &str| {
        fill(site, prefix, 10);
        delete(site, prefix)
    };
    let work = |site: &Site| names("job-", 6).map(|prefix| erase(site, &prefix)).collect::<Vec<_>>();
    assert_prints(&work(&oak)[5], &["has saved no undo file", "rate limit"]);
    assert_eq!(undo_files(&oak).len(), 4);
    let mistakes = [erase(&oak, "app/a/"), erase(&oak, "app/b/")];

    // A restart fills the buckets, as an hour would.
    for _ in 0..2 {
        oak.restart();
        sleep(5);
        work(&oak);
    }
    assert_eq!(undo_files(&oak).len(), 8);
    for mistake in &mistakes {
        assert_prints(&oak.run(&hint(mistake, &oak)), &["Added: 10 keys"]);
    }

    let others = Vec::from_iter(('k'..='t').map(|letter| erase(&oak, &format!("{letter}/"))));
    assert_prints(&others[9], &["rate limit"]);
    hint(&delete(&oak, ""), &oak);
    assert_eq!(undo_files(&oak).len(), 9);
    let scheduled = send(&oak, "GET", "/v1/agent/backup", "");
    assert!(oak.folder.join("data/backups").join(scheduled["Last"]["File"].as_str().unwrap()).exists());
}

fn routine_deletions_leave_the_undo_to_larger_ones() {
    let mut oak = Site::joined("oak", &[]);
    fill(&oak, "stays", 1);
    let erase = |site: &Site, prefix: &str, count| {
        fill(site, prefix, count);
        delete(site, prefix)
    };
    (0..6).for_each(|_| drop(erase(&oak, "app/tmp/", 12)));
    assert_eq!(undo_files(&oak).len(), 2);
    assert_prints(&oak.run(&hint(&erase(&oak, "app/config/", 12), &oak)), &["Added: 12 keys"]);

    // Folders with changing names exhaust their area, and then all areas.
    names("app/job-", 4).for_each(|prefix| drop(erase(&oak, &prefix, 12)));
    assert_prints(&oak.run(&hint(&delete(&oak, "app/"), &oak)), &["Added: 12 keys"]);
    let work = |site: &Site| Vec::from_iter(('k'..='t').map(|letter| erase(site, &format!("{letter}/"), 12)));
    assert_prints(&work(&oak)[9], &["rate limit"]);
    let large = erase(&oak, "app/tmp/", 48);

    // A restart fills the buckets, as an hour would.
    oak.restart();
    sleep(5);
    work(&oak);
    assert_prints(&oak.run(&hint(&large, &oak)), &["Added: 48 keys"]);
}

fn undo_files_leave_the_disk_to_raft_and_to_scheduled_backups() {
    let oak = Site::joined("oak", &[]);
    let disk = machine(&oak.address.to_string()).disk;
    let mut random = fastrand::Rng::with_seed(1);
    send(&oak, "PUT", "/v1/kv/large", &String::from_iter((0..400_000).map(|_| random.alphanumeric())));
    hint(&delete(&oak, ""), &oak);

    fill(&oak, "app/", 10);
    disk.set_free_bytes(Some(100 << 20));
    assert_prints(&delete(&oak, "app/"), &["has saved no undo file", "MiB free"]);
    configure(&oak, r#"backup { interval = "5s" }"#);
    sleep(15);
    assert_eq!(undo_files(&oak).len(), 1, "deleting it would not make room for a backup");

    disk.set_free_bytes(Some((128 << 20) - 100_000));
    sleep(15);
    assert_eq!(undo_files(&oak).len(), 0, "{}", oak.log());
}

fn recovery_leaves_locks_and_newer_values_alone() {
    let oak = Site::joined("oak", &[]);
    let session = |behavior: &str| {
        let created = oak.administer("/v1/session/create", &json!({"Behavior": behavior}));
        created["ID"].as_str().unwrap().to_string()
    };
    let put = |key: &str, value: &str| assert_eq!(send(&oak, "PUT", &format!("/v1/kv/{key}"), value), true);
    let get = |key: &str| oak.request(&oak.token("admin"), "GET", &format!("/v1/kv/{key}?raw"), "").1;
    let large = "x".repeat(512 << 10);
    ["app/changed", "app/locked", "app/lost", "outside"].into_iter().for_each(|key| put(key, "old"));
    put("app/large", &large);
    put(&format!("app/leader?acquire={}", session("delete")), "old");
    put(&format!("app/released?acquire={}", session("release")), "old");
    put("app/pool/.lock", r#"{"Limit":1,"Holders":{"a":true}}"#);
    transact(&oak, "set", ["app//odd".into(), "alone/no\u{a0}break".into()]);
    let file = save(&oak);
    delete(&oak, "").success();
    assert_prints(&recover(&oak, &["-prefix=alone/", &file]), &["Added: 1 key"]);
    put("app/changed", "new");
    put("app/added", "new");
    put(&format!("app/locked?acquire={}", session("release")), "new");

    let before = export(&oak);
    let planned = recover(&oak, &["-prefix=app/", "-overwrite", "-dry-run", &file]);
    assert_prints(&planned, &["Would add: 4 keys", r#"Would overwrite: "app/changed""#]);
    assert_eq!(export(&oak), before);

    let token = oak.token_with(r#"key_prefix "app/" { policy = "write" }"#);
    assert_prints(
        &recover(&oak, &["-token", &token, "-prefix=app/", &file]),
        &["Added: 4 keys", "-overwrite): 1 key"],
    );
    assert_eq!(["app/changed", "app/lost", "app/released"].map(get), ["new", "old", "old"]);
    assert!(get("app/large") == large && export(&oak).contains("app//odd"));
    assert_eq!(send(&oak, "GET", "/v1/kv/app/released", "")[0]["Session"], Value::Null);

    assert_prints(&recover(&oak, &["-prefix=app/", "-overwrite", &file]), &["Already equal: 4 keys"]);
    assert_eq!(["app/changed", "app/locked", "app/added"].map(get), ["old", "new", "new"]);
    assert_eq!(["app/leader", "app/pool/.lock", "outside"].map(get), ["", "", ""]);
}

fn recovery_loses_no_concurrent_write() {
    let oak = Site::joined("oak", &[]);
    let session = oak.create_session(&oak, &[]);
    fill(&oak, "app/", 40);
    let file = save(&oak);
    // With a slow disk, a lock is usually on its way while the command reads.
    let has_raced = (100..300).step_by(20).any(|millis| {
        delete(&oak, "app/").success();
        machine(&oak.address.to_string()).disk.set_slowness(millis);
        let mut command =
            Process::start(&mut oak.command(&["snapshot", "recover", "-prefix=app/", "-overwrite", &file]));
        for key in names("app/", 10) {
            assert_eq!(send(&oak, "PUT", &format!("/v1/kv/{key}?acquire={session}"), "new"), true);
        }
        let printed = command.finish(Duration::from_secs(60)).success();
        let all = oak.run(&["kv", "get", "-recurse"]).stdout;
        assert_eq!((all.lines().count(), all.matches(":new").count()), (40, 10), "{all}");
        printed.contains("changed in the meantime")
    });
    assert!(has_raced, "no lock came between the read and the write");
}

fn recovery_of_many_keys_shows_its_progress() {
    let oak = Site::joined("oak", &[]);
    fill(&oak, "app/", 10_001);
    let recovered = oak.run(&hint(&delete(&oak, "app/"), &oak));
    assert_prints(&recovered, &["10000 of 10001 keys done", "Added: 10001 keys"]);
    assert_eq!(recovered.stdout.lines().count(), 21);
}

fn config_entry_and_prepared_query_are_recovered() {
    let oak = Site::joined("oak", &[]);
    let entry = |action: &str| json!({"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "shop", "Action": action}]});
    let query = |service: &str| json!({"Name": "front", "Service": {"Service": service}}).to_string();
    let query_path = || {
        format!(
            "/v1/query/{}",
            send(&oak, "GET", "/v1/query/front/explain", "")["Query"]["ID"].as_str().unwrap()
        )
    };
    oak.administer("/v1/config", &entry("deny"));
    send(&oak, "POST", "/v1/query", &query("web"));
    let bound =
        json!({"Name": "bound", "Session": oak.create_session(&oak, &[]), "Service": {"Service": "web"}});
    send(&oak, "POST", "/v1/query", &bound.to_string());
    let file = save(&oak);
    let expect = |flags: &[&str], text: &str| {
        for selection in ["-config=service-intentions/web", "-query=front"] {
            assert_prints(&recover(&oak, &[flags, &[selection, &file]].concat()), &[text]);
        }
    };
    send(&oak, "DELETE", "/v1/config/service-intentions/web", "");
    send(&oak, "DELETE", &query_path(), "");
    expect(&["-dry-run"], "Would add");
    expect(&[], "Added");
    expect(&[], "Already equal");
    oak.administer("/v1/config", &entry("allow"));
    send(&oak, "PUT", &query_path(), &query("other"));
    expect(&[], "see -overwrite");
    expect(&["-overwrite"], "Overwritten");
    oak.wait_for_name("front.query.consul.", &[&oak]);
    assert_eq!(send(&oak, "GET", "/v1/config/service-intentions/web", "")["Sources"][0]["Action"], "deny");
    assert_prints(&recover(&oak, &["-query=bound", &file]), &["belonged to a session"]);
    assert_fails(&recover(&oak, &["-query=missing", &file]), "has no prepared query");
    assert_fails(&recover(&oak, &["-config=web", &file]), "expected KIND/NAME");
}

fn recovery_reads_old_and_foreign_snapshots_but_no_damaged_one() {
    let oak = Site::joined("oak", &[]);
    let file = oak.folder.join("old.snap").display().to_string();
    let snapshots: [&[u8]; 3] = [
        include_bytes!("../../formats/v2/archive"),
        include_bytes!("../../formats/v4/archive-tar"),
        include_bytes!("../../corpus/consul/1.7.3.snap"),
    ];
    for snapshot in snapshots {
        fs::write(&file, &snapshot[..snapshot.len() - 1]).unwrap();
        assert_fails(&recover(&oak, &["-prefix=/", &file]), "Error reading snapshot");
        assert_eq!(export(&oak), "[]\n");
        fs::write(&file, snapshot).unwrap();
        assert_prints(&recover(&oak, &["-prefix=/", &file]), &["Added"]);
        assert_fails(&recover(&oak, &["-prefix=missing/", &file]), "has no key with the prefix");
        delete(&oak, "").success();
    }
    assert_fails(&recover(&oak, &["-prefix=", &file]), "-prefix is empty");
    assert_fails(&recover(&oak, &[&file]), "exactly one");
}

fn backup_that_is_too_large_for_a_restore_is_a_problem() {
    let mut oak = Site::joined("oak", &[]);
    let problem = ["too large to be restored", "lictor.snapshot_bytes_max is 1024"];
    wait_for("a backup", || oak.log().contains("verified a backup").then_some(()), || oak.log());
    configure(&oak, r#"snapshot_bytes_max = "1KiB""#);
    oak.wait_for_problem(&problem);
    oak.restart();
    oak.wait_for_problem(&problem);
    configure(&oak, r#"snapshot_bytes_max = "1MiB""#);
    oak.wait_for_status(Finished::is_success);
}

fn empty_service_is_refused_and_deleted_host_token_is_explained() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    assert_fails(&ash.run(&["maint", "-enable", "-service="]), "-service is empty");
    assert_eq!(ash.run(&["maint", "-service="]).text().trim(), "");

    let own: Value =
        serde_json::from_str(&oak.request(&ash.token("host"), "GET", "/v1/acl/token/self", "").1).unwrap();
    let deleted = delete_token(&oak, own["Description"].as_str().unwrap(), &[]);
    assert!(deleted.stdout.ends_with("deleted successfully\n") && deleted.stdout.lines().count() == 1);
    assert_prints(&deleted, &["host ash in dc1", "lictor reset -local`", "lictor invite -datacenter=dc1`"]);
    oak.wait_for_name("web.service.consul.", &[&oak]);
    ash.stop();
    ash.run(&["reset", "-local", "-yes", &format!("-dir={}", ash.folder.display())]).success();
    let ash = ash.join(&[&oak.invite(&["-datacenter=dc1"])]);
    oak.wait_for_name("web.service.consul.", &[&oak, &ash]);
}

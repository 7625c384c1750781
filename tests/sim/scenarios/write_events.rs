//! `lictor events` and the leader's log show who has restored, deleted or removed something, and why a lock was lost.

use serde_json::{Value, json};

use crate::{
    site::{Site, servers, sleep},
    support::{Process, machine, wait_for},
};

scenarios![
    destructive_writes_name_their_token_and_host_after_all_servers_have_restarted,
    ended_sessions_with_a_lock_have_a_reason,
    readers_see_only_what_their_token_may,
    flood_hides_neither_another_kind_nor_another_token,
    deletion_is_recorded_if_its_client_goes_away,
];

fn events(site: &Site, token: &str) -> String {
    site.run(&["events", "-token", token]).success()
}

#[track_caller]
fn assert_count(text: &str, part: &str, count: usize) {
    assert_eq!(text.matches(part).count(), count, "{part} in\n{text}");
}

#[track_caller]
fn send(site: &Site, token: &str, method: &str, path: &str, body: Value) -> Value {
    let (status, text) = site.request(token, method, path, &body.to_string());
    assert_eq!(status, 200, "{text}");
    serde_json::from_str(&text).unwrap_or_default()
}

fn accessor(site: &Site, token: &str) -> String {
    send(site, token, "GET", "/v1/acl/token/self", json!({}))["AccessorID"].as_str().unwrap().into()
}

fn create_and_delete(site: &Site, token: &str, prefix: &str) {
    send(site, token, "PUT", &format!("/v1/kv/{prefix}key"), json!(1));
    send(site, token, "DELETE", &format!("/v1/kv/{prefix}?recurse"), json!({}));
}

fn destructive_writes_name_their_token_and_host_after_all_servers_have_restarted() {
    let [mut oak, mut elm, mut yew] = servers();
    let [ash, _fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let admin = &oak.token("admin");
    let id = accessor(&oak, admin);
    let follower = Process::start(&mut ash.command(&["events", "-follow", "-token", admin]));

    let file = ash.folder.join("saved.snap");
    for verb in ["save", "restore"] {
        ash.run(&["snapshot", verb, "-token", admin, file.to_str().unwrap()]).success();
    }
    ash.run(&["snapshot", "restore", "-dry-run", "-token", admin, file.to_str().unwrap()]).success();
    create_and_delete(&ash, admin, "app/");
    oak.administer("/v1/kv/tree/a", &json!(1));
    let delete_tree = json!({"KV": {"Verb": "delete-tree", "Key": "tree/"}});
    let failing = json!([delete_tree, {"KV": {"Verb": "get", "Key": "missing"}}]);
    assert_eq!(elm.request(admin, "PUT", "/v1/txn", &failing.to_string()).0, 409);
    send(&elm, admin, "PUT", "/v1/txn", json!([delete_tree]));
    send(&yew, admin, "PUT", "/v1/catalog/deregister", json!({"Node": "ash", "ServiceID": "web"}));
    send(&ash, admin, "PUT", "/v1/agent/service/register", json!({"Name": "routine"}));
    send(&ash, admin, "PUT", "/v1/agent/service/deregister/routine", json!({}));
    ash.run(&["remove", "-token", admin, "fir"]).success();

    let expected = [
        ("a snapshot was restored", "ash"),
        ("1 key with the prefix 'app/' was deleted", "ash"),
        ("1 key with the prefix 'tree/' was deleted", "elm"),
        ("instance 'web' on node 'ash' was deregistered from the catalog", "yew"),
        ("host 'fir' was removed from dc1", "ash"),
    ];
    let check = |printed: String| {
        expected
            .iter()
            .for_each(|(text, host)| assert_count(&printed, &format!("{text} (token {id}, via {host})"), 1));
        assert_count(&printed, "instance 'routine'", 0);
    };
    check(events(&ash, admin));
    check(events(&elm, admin));
    check(oak.run(&["events"]).success());
    check(oak.run(&["events", "-since", "1h"]).success());
    assert_count(&oak.run(&["events", "-service", "web"]).success(), "(token ", 1);
    let logs = oak.log() + &elm.log() + &yew.log();
    for (text, host) in expected {
        let line = logs.lines().find(|line| line.contains(text)).expect(text);
        assert!(line.contains(&id) && line.contains(&format!("via={host}")), "{line}");
    }
    sleep(8);
    check(follower.stdout());

    for server in [&mut oak, &mut elm, &mut yew] {
        server.restart();
        sleep(15);
    }
    check(events(&ash, admin));
    check(follower.stdout());

    // The last server has them without a leader.
    drop([oak, elm]);
    sleep(5);
    check(events(&yew, admin));
}

fn ended_sessions_with_a_lock_have_a_reason() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let admin = &oak.token("admin");
    let lock = |key: &str, session: Value| {
        let id = oak.administer("/v1/session/create", &session)["ID"].as_str().unwrap().to_string();
        assert_eq!(oak.administer(&format!("/v1/kv/{key}?acquire={id}"), &json!(1)), true);
        id
    };
    for name in ["fails", "goes"] {
        send(
            &ash,
            admin,
            "PUT",
            "/v1/agent/check/register",
            json!({"Name": name, "TTL": "1h", "Status": "passing"}),
        );
        lock(name, json!({"Node": "ash", "Checks": [name]}));
    }
    oak.administer("/v1/catalog/register", &json!({"Node": "printer", "Address": "192.0.2.1"}));
    lock("node", json!({"Node": "printer", "NodeChecks": []}));
    lock("ttl", json!({"TTL": "10s"}));
    lock("host", json!({"Node": "ash"}));
    lock("stays", json!({"Node": "ash", "NodeChecks": []}));
    let _has_no_lock = oak.create_session(&ash, &[]);
    let destroyed = lock("client", json!({}));

    oak.administer(&format!("/v1/session/destroy/{destroyed}"), &json!({}));
    oak.administer("/v1/txn", &json!([{"Node": {"Verb": "delete", "Node": {"Node": "printer"}}}]));
    send(&ash, admin, "PUT", "/v1/agent/check/fail/fails", json!({}));
    send(&ash, admin, "PUT", "/v1/agent/check/deregister/goes", json!({}));
    sleep(2);
    drop(ash);
    wait_for("the failure", || oak.log().contains("the lock 'host'").then_some(()), || oak.log());
    sleep(25);

    let printed = events(&oak, admin);
    for (key, reason) in [
        ("client", "a client destroyed it (token "),
        ("node", "its node was deregistered (token "),
        ("fails", "its check 'fails' became critical\n"),
        ("goes", "its check 'goes' was deregistered\n"),
        ("ttl", "it was not renewed within its TTL\n"),
        ("host", "its check 'serfHealth' became critical\n"),
    ] {
        assert_count(&printed, &format!("with the lock '{key}' has ended, because {reason}"), 1);
    }
    assert_count(&printed, "the session on", 6);
    assert_count(&printed, &destroyed, 0);
}

fn readers_see_only_what_their_token_may() {
    let oak = Site::joined("oak", &[]);
    let admin = &oak.token("admin");
    let reader =
        oak.token_with(r#"agent_prefix "" { policy = "read" } key_prefix "open/" { policy = "read" }"#);
    for prefix in ["open/", "secret/", &format!("open/{}", "x".repeat(1000))] {
        create_and_delete(&oak, admin, prefix);
    }
    let session = oak.create_session(&oak, &[]);
    oak.administer(&format!("/v1/kv/open/lock?acquire={session}"), &json!(1));
    assert_eq!(oak.request(&reader, "DELETE", "/v1/kv/open/?recurse", "").0, 403);
    oak.administer("/v1/catalog/deregister", &json!({"Node": "oak"}));
    let [set, delete] = ["set", "delete-tree"].map(|verb| json!([{"KV": {"Verb": verb, "Key": "a'\nb"}}]));
    oak.administer("/v1/txn", &set);
    oak.administer("/v1/txn", &delete);

    let list =
        |token: &str| send(&oak, token, "GET", "/v1/operator/events", json!({})).as_array().unwrap().clone();
    assert_eq!(list(admin).len(), 6);
    assert_count(&events(&oak, admin), r"the prefix 'a\'\nb' was", 1);
    assert!(list("").is_empty());
    let seen = Vec::from_iter(
        list(&reader).iter().map(|event| json!([event["Text"], event["Accessor"], event["Via"]])),
    );
    assert_eq!(seen, [json!(["1 key with the prefix 'open/' was deleted", "", ""])]);
    assert_count(&oak.run(&["events", "-token", &reader]).stderr, "Some results are hidden", 1);

    // With an outdated admin.token, the token of the host is used.
    oak.folder.write("keys/admin.token", "99999999-0000-4000-8000-000000000000");
    assert_count(
        &oak.run(&["events"]).success(),
        "node 'oak' was deregistered from the catalog (via oak)",
        1,
    );
}

fn flood_hides_neither_another_kind_nor_another_token() {
    let oak = Site::joined("oak", &[]);
    let admin = &oak.token("admin");
    let job = oak.token_with(r#"key_prefix "" { policy = "write" }"#);
    (0..130).for_each(|_| create_and_delete(&oak, &job, "tmp/"));
    create_and_delete(&oak, admin, "app/");
    create_and_delete(&oak, &job, "");
    sleep(25);
    for text in [events(&oak, admin), oak.log()] {
        assert_count(&text, "the prefix 'app/'", 1);
        assert_count(&text, "all keys were deleted", 1);
        let shown = text.matches("the prefix 'tmp/'").count();
        let count = |rest: &str| rest.split(' ').next().unwrap().parse::<usize>().unwrap();
        let omitted: usize = text.split("the rate limit has left out ").skip(1).map(count).sum();
        assert!(shown < 25 && shown + omitted == 130, "{text}");
    }
}

fn deletion_is_recorded_if_its_client_goes_away() {
    let oak = Site::joined("oak", &[]);
    oak.administer("/v1/kv/app/a", &json!(1));
    let disk = machine(&oak.address.to_string()).disk;
    disk.set_slowness(3000);
    let command = Process::start(&mut oak.command(&["kv", "delete", "-recurse", "app/"]));
    sleep(1);
    drop(command);
    disk.set_slowness(0);
    sleep(10);
    assert_eq!(oak.request(&oak.token("admin"), "GET", "/v1/kv/app/a", "").0, 404);
    assert_count(&oak.run(&["events"]).success(), "1 key with the prefix 'app/' was deleted (token ", 1);
}

//! Watches in datacenters from `lictor init`: their tokens, and the messages of the type `status`.

use std::fs;

use serde_json::json;

use super::rotation::rotate;
use crate::{
    site::{Program, Site, servers, sleep},
    support::{
        machine, wait_for,
        webhook::{SECRET, Webhook},
    },
};

scenarios![
    watch_of_the_catalog_reads_with_the_current_token_of_the_host,
    watch_warns_when_its_result_is_denied_or_filtered,
    single_server_sends_an_outage_once_across_a_reload_and_a_restart,
    three_servers_send_once_and_continue_without_their_leader,
    follower_sends_if_the_leader_lacks_the_watch,
    server_without_a_quorum_still_sends,
    only_a_client_agent_that_opts_in_reports_a_dead_server,
    planned_restarts_and_reboots_send_nothing,
    rolling_deployment_sends_nothing,
    maintenance_of_an_only_instance_or_beside_a_standby_sends_nothing,
    failed_delivery_is_retried_and_shown_without_the_url,
    new_leader_sends_what_the_former_one_could_not,
    outage_beyond_the_listed_services_is_not_resolved,
];

/// Seconds after which each change has been sent.
pub const QUIET: u64 = 150;

fn configure(site: &Site, text: &str) {
    site.folder.write("watch.hcl", text);
    site.run(&["reload"]).success();
}

/// Gives all these hosts the same status watch.
pub fn watch_status<'a>(sites: impl IntoIterator<Item = &'a Site>) -> Webhook {
    let webhook = Webhook::start();
    sites.into_iter().for_each(|site| configure(site, &webhook.status_watch()));
    webhook
}

/// Starts a checked instance of a service.
pub fn start_instance(site: &Site, name: &str) -> Program {
    let program = Program::start();
    site.define(&program.service(name, json!({"interval": "2s"})));
    program
}

fn reboot(site: &mut Site, secs: u64) {
    site.run(&["maint", "-shutdown"]).success();
    site.stop();
    sleep(secs);
    machine(&site.address.to_string()).disk.boot();
    site.restart();
}

fn wait_for_value(webhook: &Webhook, text: &str) {
    let last = || webhook.messages().pop().unwrap_or_default().to_string();
    wait_for(text, || last().contains(text).then_some(()), last);
}

fn watch_of_the_catalog_reads_with_the_current_token_of_the_host() {
    let mut oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let webhook = Webhook::start();
    for (keys, expected) in [
        (r#"type = "nodes""#, r#""Node":"oak""#),
        (r#"type = "checks""#, "serfHealth"),
        (r#"type = "service", service = "web""#, r#""Port":80"#),
        (r#"type = "services""#, r#""web":[]"#),
    ] {
        configure(&ash, &webhook.watch(keys));
        wait_for_value(&webhook, expected);
    }
    rotate(&oak);
    sleep(60);
    oak.define(&json!({"name": "db"}));
    wait_for_value(&webhook, r#""db":[]"#);
    assert_eq!(webhook.messages().len(), 5);
    assert!(!ash.log().contains("a watch"), "{}", ash.log());

    // A request that has failed is repeated with that token.
    oak.agent = None;
    sleep(900);
    oak.restart();
    sleep(200);
    oak.define(&json!({"name": "mail"}));
    wait_for_value(&webhook, r#""mail":[]"#);
    assert!(ash.log().contains("failed to read the value of a watch"), "{}", ash.log());
    assert_eq!(webhook.messages().len(), 6, "{webhook:?}");

    // A default token has precedence.
    let token = oak.token_with(r#"service "db" { policy = "read" } node_prefix "" { policy = "read" }"#);
    ash.run(&["acl", "set-agent-token", "-token", &oak.token("admin"), "default", &token]).success();
    wait_for_value(&webhook, r#"{"db":[]}"#);
}

fn watch_warns_when_its_result_is_denied_or_filtered() {
    let oak = Site::joined("oak", &[]);
    let token = oak.token_with(r#"service "db" { policy = "read" } node_prefix "" { policy = "read" }"#);
    super::missing_token::grant(&oak, r#"key "a/b" { policy = "read" }"#);
    let webhook = Webhook::start();
    for (keys, warning) in [
        (r#"type = "key", key = "a""#.to_string(), "access control denies a watch"),
        (r#"type = "keyprefix", prefix = "a/""#.into(), "a watch has no token"),
        (format!(r#"type = "services", token = "{token}""#), "hides some results of a watch"),
        (format!(r#"type = "status", token = "{token}""#), "hides some results of a watch"),
    ] {
        let before = oak.log().matches(warning).count();
        configure(&oak, &webhook.watch(&keys));
        sleep(40);
        assert_eq!(oak.log().matches(warning).count(), before + 1, "{keys}: {}", oak.log());
    }
}

fn single_server_sends_an_outage_once_across_a_reload_and_a_restart() {
    let mut oak = Site::joined("oak", &[]);
    let webhook = watch_status([&oak]);
    let mut programs = ["db", "mail"].map(|name| start_instance(&oak, name));
    for program in &mut programs {
        sleep(40);
        program.set_running(false);
    }
    let text = webhook.wait_for("+down db")["text"].to_string();
    assert!(
        text.contains("FAILING   mail is down: 0 of 1 instances are healthy; a check fails on oak"),
        "{text}"
    );

    oak.run(&["reload"]).success();
    sleep(QUIET);
    oak.stop();
    oak.restart();
    sleep(QUIET);
    programs.iter_mut().for_each(|program| program.set_running(true));
    assert_eq!(webhook.wait_for("-down db")["Open"], 0);

    // A reload moves the watch to another receiver. Problems are sent, too.
    let next = watch_status([&oak]);
    oak.folder.write("broken.hcl", "}");
    assert!(!oak.run(&["reload"]).is_success());
    next.wait_for("+reload_failed oak");
    sleep(QUIET);
    assert_eq!(webhook.changes(), ["+down db", "+down mail", "-down db", "-down mail"]);
    assert_eq!(webhook.messages().len(), 2);
}

fn three_servers_send_once_and_continue_without_their_leader() {
    let [mut oak, elm, yew] = servers();
    let webhook = watch_status([&oak, &elm, &yew]);
    let mut db = start_instance(&yew, "db");
    db.set_running(false);
    assert_eq!(webhook.wait_for("+down db")["Sender"], "oak");
    sleep(200);

    oak.agent = None;
    db.set_running(true);
    sleep(400);
    let mut changes = webhook.changes();
    changes.sort();
    assert_eq!(changes, ["+degraded consul", "+degraded web", "+down db", "+node oak", "-down db"]);

    oak.restart();
    sleep(QUIET);
    assert_eq!(webhook.count("-node oak"), 1, "{webhook:?}");
}

fn follower_sends_if_the_leader_lacks_the_watch() {
    let [oak, elm, yew] = servers();
    let webhook = watch_status([&oak, &elm, &yew]);
    configure(&oak, "");
    start_instance(&yew, "db").set_running(false);
    assert_eq!(webhook.wait_for("+down db")["Sender"], "elm");
    sleep(QUIET);
    assert_eq!(webhook.changes(), ["+down db"]);
}

fn server_without_a_quorum_still_sends() {
    let [mut oak, mut elm, yew] = servers();
    let webhook = watch_status([&oak, &elm, &yew]);
    oak.agent = None;
    elm.agent = None;
    let text = webhook.wait_for("+datacenter")["text"].to_string();
    assert!(text.contains("knows no leader") && text.contains("failed servers: elm, oak"), "{text}");
    sleep(QUIET);
    oak.restart();
    elm.restart();
    sleep(QUIET);
    assert_eq!(webhook.changes(), ["+datacenter", "-datacenter"]);
}

fn only_a_client_agent_that_opts_in_reports_a_dead_server() {
    let mut oak = Site::joined("oak", &[]);
    let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let webhook = watch_status([&oak, &fir]);
    configure(&ash, &webhook.watch(r#"type = "status", on_client = true"#));
    assert!(fir.run(&["watch", "-test"]).stderr.contains("runs no status watch"));
    reboot(&mut oak, 200);
    start_instance(&ash, "db").set_running(false);
    sleep(QUIET);
    assert_eq!(webhook.changes(), ["+down db"]);

    oak.agent = None;
    sleep(QUIET);
    oak.restart();
    sleep(QUIET);
    assert_eq!(webhook.changes(), ["+down db", "+datacenter", "-datacenter"]);
    assert_eq!(webhook.wait_for("+datacenter")["Sender"], "ash");
}

fn planned_restarts_and_reboots_send_nothing() {
    let [oak, elm, yew] = servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let _only_instance = start_instance(&ash, "db");
    let mut sites = [oak, elm, yew, ash];
    let webhook = watch_status(&sites);
    for site in &mut sites {
        site.stop();
        sleep(10);
        site.restart();
        sleep(20);
        reboot(site, QUIET);
        sleep(20);
    }
    sleep(QUIET);
    assert!(webhook.messages().is_empty(), "{webhook:?}");

    reboot(&mut sites[3], 450);
    assert_eq!(webhook.changes(), ["+down db", "+node ash", "+degraded web"]);
}

fn rolling_deployment_sends_nothing() {
    let sites = servers();
    let webhook = watch_status(&sites);
    let mut programs = sites.each_ref().map(|site| {
        sites[0].run(&["hosts", "-add-services=api", site.name]).success();
        let program = Program::start();
        let mut service = program.service("api", json!({"interval": "2s"}));
        service["meta"] = json!({"lictor-min-healthy": "3"});
        let alias = json!({"name": "alias", "alias_service": "api"});
        service["connect"] = json!({"sidecar_service": {"checks": [alias]}});
        site.define(&service);
        program
    });
    // Each program needs 40 s to start after its maintenance mode has ended.
    for maintenance_secs in [100, 0] {
        for (site, program) in sites.iter().zip(&mut programs) {
            site.run(&["maint", "-enable", "-service=api"]).success();
            program.set_running(false);
            sleep(maintenance_secs);
            site.run(&["maint", "-disable", "-service=api"]).success();
            sleep(40);
            program.set_running(true);
        }
    }
    sleep(QUIET);
    assert!(webhook.messages().is_empty(), "{webhook:?}");

    programs[0].set_running(false);
    webhook.wait_for("+degraded api");
}

fn maintenance_of_an_only_instance_or_beside_a_standby_sends_nothing() {
    let oak = Site::joined("oak", &[]);
    let webhook = watch_status([&oak]);
    let instances = [("a", "passing"), ("b", "critical"), ("c", "critical")].map(|(id, status)| {
        json!({"name": "db", "id": id, "meta": {"lictor-role": "primary"}, "check": {"ttl": "1h", "status": status}})
    });
    oak.folder.write("db.json", &json!({"services": instances}).to_string());
    oak.run(&["reload"]).success();
    for id in ["c", "web"] {
        oak.run(&["maint", "-enable", "-service", id]).success();
    }
    sleep(QUIET);
    assert!(webhook.messages().is_empty(), "{webhook:?}");
}

fn failed_delivery_is_retried_and_shown_without_the_url() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let webhook = watch_status([&oak]);
    webhook.refuse_with(Some(302));
    let mut db = start_instance(&oak, "db");
    db.set_running(false);
    ash.wait_for_problem(&["notification_failed", "HTTP status 302"]);
    db.set_running(true);
    sleep(QUIET);
    ash.wait_for_problem(&["notification_failed"]);
    let status = ash.run(&["status", "-lictor-only"]).success();
    assert!(!(status + &oak.log()).contains(SECRET));

    webhook.refuse_with(None);
    ash.wait_for_status(|status| status.is_success());
    sleep(QUIET);
    assert_eq!(webhook.changes(), ["-down db"]);
    let mut files = fs::read_dir(oak.folder.join("data")).unwrap();
    assert!(!files.any(|file| file.unwrap().file_name().to_string_lossy().starts_with("watch-")));
}

fn new_leader_sends_what_the_former_one_could_not() {
    let [mut oak, elm, yew] = servers();
    let webhook = watch_status([&oak, &elm, &yew]);
    webhook.refuse_with(Some(500));
    start_instance(&yew, "db").set_running(false);
    sleep(300);
    oak.agent = None;
    webhook.refuse_with(None);
    webhook.wait_for("+down db");
}

fn outage_beyond_the_listed_services_is_not_resolved() {
    let oak = Site::joined("oak", &[]);
    let webhook = watch_status([&oak]);
    start_instance(&oak, "zoo").set_running(false);
    webhook.wait_for("+down zoo");
    let services =
        Vec::from_iter((0..50).map(|number| json!({"name": format!("a{number}"), "check": {"ttl": "1h"}})));
    oak.folder.write("many.json", &json!({"services": services}).to_string());
    oak.run(&["reload"]).success();
    assert_eq!(webhook.wait_for("+down a0")["Open"], 51);
    sleep(QUIET);
    assert_eq!(webhook.messages().len(), 2, "{webhook:?}");
}

//! Tests that a status watch sends a message for each real outage, and none for planned work.

use std::ops::Range;

use serde_json::{Value, json};

use super::{
    names_in_use::{ask, pair},
    notifications::{QUIET, start_instance, watch_status},
};
use crate::site::{Site, sleep};

scenarios![
    crash_loop_sends_one_message_and_one_once_it_is_stable,
    few_lookups_of_a_deleted_service_send_nothing,
    printed_command_allows_an_empty_tag_and_keeps_the_entry,
    other_datacenter_declares_an_empty_name,
    mistyped_empty_name_has_a_warning,
    receiver_that_refuses_a_large_message_gets_its_title,
    each_of_many_failing_services_is_counted_and_sent,
    message_does_not_blame_an_instance_in_maintenance,
];

const DEFAULTS: &str = "/v1/config/service-defaults/shop";

/// Defines a service for each number, whose check fails.
fn define_failing(site: &Site, numbers: Range<usize>) {
    let file = format!("failing-{}.json", numbers.start);
    let services = numbers.map(|number| json!({"name": format!("service-{number}"), "check": {"ttl": "1h"}}));
    site.folder.write(&file, &json!({"services": Vec::from_iter(services)}).to_string());
    site.run(&["reload"]).success();
}

fn crash_loop_sends_one_message_and_one_once_it_is_stable() {
    let [oak, fir] = pair();
    let webhook = watch_status([&oak]);
    let mut programs = [start_instance(&fir, "db"), start_instance(&fir, "api")];
    let _healthy = start_instance(&oak, "api");
    for round in 1..=10 {
        for (is_running, secs) in [(false, 45), (true, 20)] {
            programs.iter_mut().for_each(|program| program.set_running(is_running));
            sleep(secs);
        }
        if round >= 4 {
            assert_eq!(webhook.changes(), ["+down db", "+degraded api"], "after {round} crashes");
        }
    }
    sleep(QUIET);
    assert_eq!(webhook.changes()[2..], ["-down db", "-degraded api"]);
    let messages = webhook.messages();
    assert!(
        messages.len() == 2 && messages[0]["text"].to_string().contains("failed repeatedly"),
        "{webhook:?}"
    );
}

fn few_lookups_of_a_deleted_service_send_nothing() {
    let [oak, fir] = pair();
    let webhook = watch_status([&oak]);
    let mut program = start_instance(&oak, "old");
    sleep(15);
    oak.folder.write("old.json", "");
    oak.run(&["reload"]).success();
    program.set_running(false);
    for _ in 0..3 {
        sleep(20);
        fir.resolve("old.service.consul");
    }
    fir.wait_for_problem(&["old.service.consul has no answer"]);
    sleep(400);
    assert!(webhook.messages().is_empty(), "{webhook:?}");

    ask(&fir, &["old.service.consul"], 110);
    assert_eq!(webhook.changes(), ["+down old"]);
}

fn printed_command_allows_an_empty_tag_and_keeps_the_entry() {
    const COMMAND: &str = "lictor services may-be-empty blue.shop";
    let [oak, fir] = pair();
    let webhook = watch_status([&oak]);
    let read_entry = || {
        let mut entry: Value =
            serde_json::from_str(&oak.request(&oak.token("admin"), "GET", DEFAULTS, "").1).unwrap();
        entry["ModifyIndex"].take();
        entry
    };
    let defaults =
        json!({"Kind": "service-defaults", "Name": "shop", "Protocol": "http", "Meta": {"owner": "a"}});
    oak.administer("/v1/config", &defaults);
    let before = read_entry();
    for (tag, secs) in [("blue", 15), ("green", 110)] {
        fir.define(&json!({"name": "shop", "tags": [tag]}));
        ask(&fir, &["blue.shop.service.consul", "green.shop.service.consul"], secs);
    }
    let release = || fir.run(&["status", "-service=shop", "-wait=5s"]);
    let texts = [fir.run(&["status"]), fir.run(&["explain", "blue.shop.service.consul"]), release()];
    for text in
        texts.map(|finished| finished.stdout).into_iter().chain([webhook.wait_for("+down shop").to_string()])
    {
        assert!(text.contains(COMMAND), "{text}");
    }

    let words = Vec::from_iter(COMMAND.split(' ').skip(1));
    assert!(
        fir.run(&words).stderr.contains("keys/admin.token"),
        "the token of a host may not silence an alarm"
    );
    for _ in 0..2 {
        assert_eq!(oak.run(&words).success(), "These names may be empty: blue.shop\n");
    }
    release().success();
    webhook.wait_for("-down shop");
    oak.run(&[&words[..], &["-undo"]].concat()).success();
    assert_eq!(read_entry(), before);
    assert_eq!(release().code, Some(1));
}

fn other_datacenter_declares_an_empty_name() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(15);
    let token = oak.token("admin");
    for (arguments, expected, status) in [
        ("shop.service.consul", "All names of shop", 200),
        ("v2.shop", "All names of shop", 200),
        ("-undo shop", "may be empty: v2.shop", 200),
        ("-undo v2.shop", "No name of shop", 404),
    ] {
        let words = Vec::from_iter(
            ["services", "may-be-empty", "-token", &token].into_iter().chain(arguments.split(' ')),
        );
        let printed = far.run(&words).success();
        assert!(printed.contains(expected), "{arguments}: {printed}");
        assert_eq!(oak.request(&token, "GET", DEFAULTS, "").0, status, "{arguments}");
    }
}

fn mistyped_empty_name_has_a_warning() {
    let oak = Site::joined("oak", &[]);
    oak.define(&json!({"name": "shop", "tags": ["blue"]}));
    sleep(5);
    for (name, advice) in
        [("blue.shop", ""), ("worker", ""), ("shop.blue", "as in TAG.shop"), ("shpo", "did you mean shop?")]
    {
        let finished = oak.run(&["services", "may-be-empty", name]);
        assert!(finished.is_success() && finished.stderr.contains(advice), "{name}: {}", finished.text());
        assert_eq!(finished.stderr.is_empty(), advice.is_empty(), "{name}: {}", finished.text());
    }
}

fn receiver_that_refuses_a_large_message_gets_its_title() {
    let oak = Site::joined("oak", &[]);
    let webhook = watch_status([&oak]);
    let last_text = || webhook.messages().pop().unwrap()["text"].as_str().unwrap().to_string();
    define_failing(&oak, 0..30);
    sleep(QUIET);
    assert!(last_text().len() <= 2000 && last_text().contains("service-0 is down"), "{webhook:?}");

    for (status, start) in [(400, 30), (413, 60)] {
        webhook.refuse_above(2000, status);
        define_failing(&oak, start..start + 30);
        sleep(QUIET);
        assert_eq!(last_text(), format!("lictor: 30 new, 0 resolved, {} failing now", start + 30));
    }

    // Any other failure is retried with the whole message.
    webhook.refuse_above(2000, 500);
    define_failing(&oak, 90..120);
    sleep(QUIET);
    assert_eq!(webhook.messages().len(), 3);
    webhook.refuse_above(usize::MAX, 500);
    assert_eq!(webhook.wait_for("+down service-90")["Failing"].as_array().unwrap().len(), 30);
}

fn each_of_many_failing_services_is_counted_and_sent() {
    let [oak, fir] = pair();
    let webhook = watch_status([&oak]);

    // Services in maintenance mode neither count, nor hide an outage.
    let planned = (0..60).map(|number| json!({"name": format!("a{number}")}));
    fir.folder.write("planned.json", &json!({"services": Vec::from_iter(planned)}).to_string());
    fir.run(&["reload"]).success();
    fir.run(&["maint", "-enable"]).success();
    for numbers in [0..70, 70..71] {
        define_failing(&oak, numbers.clone());
        let message = webhook.wait_for(&format!("+down service-{}", numbers.end - 1));
        assert_eq!(message["Open"], numbers.end);
    }
    oak.folder.write("failing-70.json", "");
    oak.run(&["reload"]).success();
    assert_eq!(webhook.wait_for("-down service-70")["Open"], 70);
}

fn message_does_not_blame_an_instance_in_maintenance() {
    let [oak, fir] = pair();
    let webhook = watch_status([&oak]);
    let [_first, mut second] = [&oak, &fir].map(|site| start_instance(site, "api"));
    sleep(10);
    second.set_running(false);
    sleep(10);
    oak.run(&["maint", "-enable", "-service=api"]).success();
    let text = webhook.wait_for("+down api")["text"].to_string();
    assert!(text.contains("a check fails on fir"), "{text}");
    let text = oak.run(&["explain", "api"]).stdout;
    assert!(
        text.contains("on oak is in maintenance since") && text.contains("on fir is critical since"),
        "{text}"
    );
    let text = oak.run(&["status"]).stdout;
    assert!(text.contains("\nmaintenance  api"), "{text}");
}

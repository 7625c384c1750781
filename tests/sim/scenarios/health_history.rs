//! The history of health that servers keep, and what commands say from it.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{
    random::health_history::find_missing,
    site::sleep,
    support::{Finished, run, security::ROOT, system::thread},
    world::{World, token},
};
use lictor_client::routes::{EventList, Gap, Time};

scenarios![
    every_change_is_kept_across_a_restart_and_reaches_all_commands,
    missed_changes_are_a_gap_and_another_server_has_them,
];

/// Returns the registration of an instance with one check.
fn registration(service: &str, node: &str, status: &str) -> Value {
    let check = json!({"CheckID": service, "Name": "alive", "ServiceID": service, "Status": status, "Output": "refused"});
    json!({"Node": node, "Address": "10.9.0.1", "Service": {"Service": service}, "Check": check})
}

fn set(world: &World, at: usize, service: &str, node: &str, status: &str) {
    world.api(at).put("/v1/catalog/register", &registration(service, node, status).to_string()).unwrap();
}

/// Sets the status of many instances, each on a node of its own, with transactions. They are registered if necessary.
fn set_many(world: &World, at: usize, service: &str, count: usize, status: &str) {
    let operations = |number: usize| {
        let node = format!("{service}-{number}");
        let check = json!({"Node": node, "CheckID": service, "ServiceID": service, "Status": status});
        [
            json!({"Node": {"Verb": "set", "Node": {"Node": node, "Address": "10.9.0.2"}}}),
            json!({"Service": {"Verb": "set", "Node": node, "Service": {"ID": service, "Service": service}}}),
            json!({"Check": {"Verb": "set", "Check": check}}),
        ]
    };
    for part in Vec::from_iter((0..count).flat_map(operations)).chunks(60) {
        world.api(at).put("/v1/txn", &json!(part).to_string()).unwrap();
    }
}

fn history(world: &mut World, at: usize, parameters: &str) -> EventList {
    let list =
        world.wait("the history", |world| world.api(at).get(&format!("/v1/health/history?{parameters}")));
    serde_json::from_value(list).unwrap()
}

/// Returns the statuses after the changes of checks.
fn changes(list: &EventList) -> Vec<&str> {
    list.events.iter().filter(|event| !event.check.is_empty()).map(|event| &*event.after).collect()
}

fn lictor(world: &World, at: usize, words: &[&str]) -> Finished {
    run(world.cli(at, words).env("CONSUL_HTTP_TOKEN", ROOT))
}

fn every_change_is_kept_across_a_restart_and_reaches_all_commands() {
    World::run(&[(1, 1), (1, 0)], "", |world| {
        let (server, client, far) =
            (world.servers("dc1")[0], world.clients("dc1")[0], world.servers("dc2")[0]);

        // Ten outages of 0.3 s, and one that lasts.
        set(world, server, "pay", "ash", "passing");
        set(world, server, "pay", "elm", "passing");
        sleep(2);
        for status in ["critical", "passing"].repeat(10).into_iter().chain(["critical"]) {
            set(world, server, "pay", "ash", status);
            thread::park_timeout(Duration::from_millis(300));
        }
        let mut expected = ["critical", "passing"].repeat(10);
        expected.push("critical");
        let list = history(world, client, "service=pay");
        assert_eq!(changes(&list), expected);
        let (registered, failed) = (list.events[3].time, list.events.last().unwrap().time);

        // 300 simultaneous failures, and more than 1,000 changes of other services.
        for status in ["passing", "critical", "passing"] {
            set_many(world, server, "bulk", 300, status);
        }
        let bulk = history(world, client, "service=bulk&limit=5000");
        assert_eq!(changes(&bulk), [["critical"; 300], ["passing"; 300]].concat());
        assert_eq!((bulk.events.len(), bulk.gaps), (1200, vec![]));
        assert_eq!(
            lictor(world, client, &["events", "-service=bulk"]).stdout.lines().count(),
            1200,
            "two pages"
        );

        // The server restarts.
        world.kill(server);
        sleep(5);
        world.start(server);
        world.leader("dc1");
        let list = history(world, client, "service=pay");
        assert_eq!(changes(&list), expected);
        assert!(
            matches!(&list.gaps[..], [Gap { reason, .. }] if reason == "the server has stopped during this time")
        );

        // The commands work at a client agent, and in another datacenter.
        let since = failed.utc().format("%T");
        let status = lictor(world, client, &["status"]).stdout;
        let line = format!("  critical on ash since {since}; flapping: 21 changes in 10 minutes");
        assert!(status.contains(&line), "{status}");
        for at in [client, far] {
            let explained = world.wait("the explanation", |world| {
                let text = lictor(world, at, &["explain", "pay.service.dc1.consul"]).text();
                if text.contains(&format!("Note: pay on ash is critical since {since} UTC; flapping")) {
                    Ok(text)
                } else {
                    Err(text)
                }
            });
            assert!(!explained.contains("pay on elm is"), "{explained}");
            let explain_at = |time: Time| {
                lictor(world, at, &["explain", "pay.service.dc1.consul", &format!("-at={time}")])
            };
            let then = explain_at(failed);
            assert!(then.stdout.starts_with("1 of 2 instances of the service pay"), "{}", then.text());
            assert!(
                then.stdout.contains("the check \"alive\": refused") && then.code == Some(1),
                "{}",
                then.text()
            );
            assert!(explain_at(registered).stdout.starts_with("0 of 2 instances"));
            let before = explain_at(Time(registered.0 - Time::DAY));
            assert!(
                before.stdout.contains("the history begins at") && before.code == Some(2),
                "{}",
                before.text()
            );
            let events =
                lictor(world, at, &["events", "-service=pay", "-since=12h", "-datacenter=dc1"]).stdout;
            assert_eq!(
                events.matches("on ash, check 'alive' of pay is critical: refused").count(),
                11,
                "{events}"
            );
            assert!(events.contains("the server has stopped during this time"), "{events}");
        }

        // A token sees only its services and nodes.
        let rules = r#"service "pay" { policy = "read" } node "elm" { policy = "read" }"#;
        let secret = "5e3c0000-0000-4000-8000-000000000062";
        world.api(server).put("/v1/acl/policy", &json!({"Name": "elm", "Rules": rules}).to_string()).unwrap();
        let body = token(secret, json!({"Policies": [{"Name": "elm"}]}));
        world.api(server).put("/v1/acl/token", &body.to_string()).unwrap();
        for (path, has_elm) in [("", true), ("/instances?service=pay", true), ("/checks", false)] {
            let text = world.wait(path, |world| {
                world.api(client).send_as(secret, "GET", &format!("/v1/health/history{path}"), b"")
            });
            let text = String::from_utf8(text).unwrap();
            assert!(
                text.contains("elm") == has_elm && !text.contains("ash") && !text.contains("bulk"),
                "{text}"
            );
        }
    });
}

fn missed_changes_are_a_gap_and_another_server_has_them() {
    World::run(&[(3, 0)], "", |world| {
        let leader = world.leader("dc1");
        let follower = world.others(&[leader])[0];
        set(world, leader, "pay", "ash", "passing");
        let snapshot = world.api(leader).send_as(ROOT, "GET", "/v1/snapshot", b"").unwrap();
        sleep(70);

        // A follower that catches up has the changes, but not their times.
        world.kill(follower);
        set(world, leader, "pay", "ash", "critical");
        set(world, leader, "pay", "ash", "passing");
        sleep(30);
        world.start(follower);
        let mut own = world.wait("the changes at the follower", |world| {
            let list = world.api(follower).get("/v1/health/history?service=pay&stale&local")?;
            let list: EventList = serde_json::from_value(list).unwrap();
            // The leader answers until the follower knows the token.
            if changes(&list) == ["critical", "passing"] && !list.last_gap.is_empty() {
                Ok(list)
            } else {
                Err(format!("{list:?}"))
            }
        });
        assert!(own.events.last().unwrap().is_approximate, "{own:?}");
        sleep(5);
        let best = history(world, follower, "service=pay&stale");
        assert_eq!((changes(&best), &*best.last_gap), (vec!["critical", "passing"], ""));
        assert!(!best.events.last().unwrap().is_approximate);

        // The cursor of one server works at another.
        let last = history(world, follower, "service=pay&stale&limit=1");
        let previous = history(world, follower, &format!("service=pay&stale&limit=1&cursor={}", last.next));
        assert_eq!((changes(&previous), changes(&last)), (vec!["critical"], vec!["passing"]));

        // The judge of the random faults rejects a history that lacks a change without a gap.
        own.events.pop();
        assert!(find_missing(&own, &best).is_none());
        own.gaps = vec![];
        assert_eq!(find_missing(&own, &best).map(|event| &*event.after), Some("passing"));

        // A full disk, a restore and a clock that is set are gaps, and the state is right after them.
        sleep(10);
        let wait_for_gap = |world: &mut World, reason: &str, failing: usize| {
            world.wait(reason, |world| {
                let gaps = world.api(follower).get("/v1/health/history?stale&local")?["Gaps"].to_string();
                let checks = world.api(follower).get("/v1/health/history/checks?stale&service=pay")?;
                let is_right = gaps.contains(reason) && checks["Checks"].as_array().unwrap().len() == failing;
                if is_right { Ok(()) } else { Err(format!("{gaps} {checks}")) }
            })
        };
        world.fill_disk(follower, 16 << 10);
        set(world, leader, "pay", "ash", "critical");
        wait_for_gap(world, "could not write its history", 1);
        world.free_disk(follower);
        sleep(10);
        world.restore_all(leader, &snapshot);
        wait_for_gap(world, "the catalog was restored", 0);
        sleep(10);
        world.network.set_clock(follower, -600);
        wait_for_gap(world, "the clock of the server was set", 0);
    });
}

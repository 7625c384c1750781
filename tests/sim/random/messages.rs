//! The rules for the messages of status watches. Faults lose neither the start nor the end of an outage, and invent none. After
//! the faults, each change is sent once.

use serde_json::json;

use crate::{
    site::sleep,
    support::webhook::Webhook,
    world::{PRIMARY, World},
};

/// Seconds in which a healthy datacenter reports a change.
const REPORT_SECS: u64 = 150;

/// Starts an outage, whose message becomes due at some time around the start of the faults.
pub fn begin_outage(world: &mut World, lead_secs: u64) {
    set_status(world, "steady", "passing");
    set_status(world, "early", "critical");
    sleep(lead_secs);
}

/// Checks the messages after the faults. `keeps_data` says whether all agents still know what they have sent.
pub fn check(world: &mut World, webhook: &Webhook, keeps_data: bool) {
    // The catalog may have gone back.
    set_status(world, "early", "critical");
    wait_during_crashes(world);
    assert!(webhook.count("+down early") > 0, "the start of an outage was not sent: {webhook:?}");
    let has_false_end = keeps_data && webhook.count("-down early") > 0;
    assert!(!has_false_end && webhook.count("+down steady") == 0, "a message is false: {webhook:?}");

    set_status(world, "early", "passing");
    set_status(world, "late", "critical");
    wait_during_crashes(world);
    assert_eq!(webhook.count("+down crashing"), 1, "a crash loop was not sent exactly once: {webhook:?}");
    assert_eq!(webhook.count("+down late"), 1, "an outage was not sent exactly once: {webhook:?}");

    let mut ended = vec!["down early".to_string()];
    if keeps_data {
        ended.push("datacenter".into());
        ended.extend(world.hosts.iter().map(|host| format!("node {}", host.name)));
    }
    let changes = webhook.changes();
    for subject in ended {
        let last = changes.iter().rfind(|change| change[1..] == subject);
        assert!(
            last.is_none_or(|change| change.starts_with('-')),
            "the end of {subject} was not sent: {webhook:?}"
        );
    }
}

/// Waits for [`REPORT_SECS`], while one service keeps failing for less than a minute.
fn wait_during_crashes(world: &mut World) {
    for (status, share) in [("critical", 3), ("passing", 2)].repeat(2) {
        set_status(world, "crashing", status);
        sleep(REPORT_SECS * share / 10);
    }
}

/// Registers the only instance of a service with this status.
pub fn set_status(world: &mut World, service: &str, status: &str) {
    let check = json!({"CheckID": service, "Name": service, "ServiceID": service, "Status": status});
    let body =
        json!({"Node": "watched", "Address": "192.0.2.77", "Service": {"Service": service}, "Check": check});
    let api = world.api(world.servers(PRIMARY)[0]);
    world.wait("a watched service", |_| api.put("/v1/catalog/register", &body.to_string()));
}

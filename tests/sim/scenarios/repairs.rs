//! Invited agents write their registrations again after a deregistration through the catalog.

use serde_json::{Value, json};

use crate::{
    simulator::now,
    site::{Site, sleep},
};

scenarios![
    node_instance_and_failing_check_return_within_5_seconds,
    repeated_removals_are_repaired_with_a_backoff,
    removed_hosts_do_not_return,
];

fn read(oak: &Site, path: &str) -> String {
    oak.request(&oak.token("admin"), "GET", path, "").1
}

/// Deregisters something, and returns the milliseconds until its node has all its instances and checks again.
fn repair_time(oak: &Site, removal: &Value) -> u64 {
    let node = removal["Node"].as_str().unwrap();
    let rows = || {
        ["catalog", "health"]
            .map(|part| read(oak, &format!("/v1/{part}/node/{node}")).matches("CreateIndex").count())
    };
    let before = rows();
    oak.administer("/v1/catalog/deregister", removal);
    let start = now();
    assert_ne!(rows(), before);
    while rows() != before {
        assert!(now() - start < 125_000, "{removal} is not repaired");
        sleep(u64::from(now() - start > 5000));
    }
    now() - start
}

fn node_instance_and_failing_check_return_within_5_seconds() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    for site in [&ash, &oak] {
        // The agent's own deregistrations do not use up its quick repairs.
        for _ in 0..4 {
            for path in ["/v1/agent/service/register", "/v1/agent/service/deregister/job"] {
                assert_eq!(site.request(&oak.token("admin"), "PUT", path, r#"{"Name": "job"}"#).0, 200);
                sleep(3);
            }
        }
        site.run(&["maint", "-enable"]).success();
        for mut removal in [json!({"ServiceID": "web"}), json!({"CheckID": "_node_maintenance"}), json!({})] {
            sleep(5);
            removal["Node"] = site.name.into();
            let millis = repair_time(&oak, &removal);
            assert!(millis <= 5000, "{removal} took {millis} ms");
        }
    }
}

fn repeated_removals_are_repaired_with_a_backoff() {
    let oak = Site::joined("oak", &[]);
    let _ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(10);
    let remove = || {
        sleep(1);
        repair_time(&oak, &json!({"Node": "ash"}))
    };
    let times = [(); 6].map(|()| remove());
    assert!(times[..3].iter().all(|millis| *millis <= 5000), "{times:?}");
    assert!(times[3] >= 10_000 && times[4] >= 20_000 && times[5] >= 40_000, "{times:?}");
    sleep(630);
    assert!(remove() <= 5000);
}

fn removed_hosts_do_not_return() {
    let oak = Site::joined("oak", &[]);
    let _ash = Site::joined("ash", &[&oak.invite(&[])]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let admin = oak.token("admin");
    let _fir = Site::joined("fir", &[&far.invite(&["-token", &admin])]);
    sleep(10);
    oak.run(&["remove", "ash"]).success();
    far.run(&["remove", "-token", &admin, "fir"]).success();
    for _ in 0..15 {
        sleep(1);
        for path in ["/v1/catalog/node/ash", "/v1/catalog/node/fir?dc=dc2"] {
            assert_eq!(read(&oak, path).trim(), "null");
        }
    }
    let printed = far.run(&["events", "-token", &admin]).success();
    let is_removal =
        |line: &str| line.contains("host 'fir' was removed from dc2") && line.ends_with("via far)");
    assert!(printed.lines().any(is_removal), "{printed}");
}

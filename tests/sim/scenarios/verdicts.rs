//! Whether an instance is in an answer, for each consumer and in each datacenter. All hosts are from `lictor init`.

use serde_json::json;

use crate::{
    site::{Site, sleep, watch_name},
    support::machine,
};

scenarios![replica_has_the_last_seconds_after_a_power_failure];

const DB: &str = "db.service.consul";

fn replica_has_the_last_seconds_after_a_power_failure() {
    let mut oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(20);
    let file = ash.folder.join("data/replica.snapshot");
    let saved = std::fs::read(&file).unwrap();
    oak.administer("/v1/kv/key", &json!(1));
    sleep(20);
    assert!(std::fs::read(&file).unwrap() == saved, "a key has caused a write of the replica");

    oak.define(&json!({"name": "db"}));
    sleep(4);
    for site in [&mut ash, &mut oak] {
        site.agent = None;
        machine(&site.address.to_string()).disk.lose_power();
    }
    ash.restart();
    watch_name(&[&ash], DB, &[&oak], 5);
}

//! Hours in which certificates with the shortest lifetimes renew and expire, and failed members are removed.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use crate::{
    random::{sizes::Sizes, verdict::check_green},
    support::system::{thread, wall_clock},
    world::{Host, World},
};

scenarios![
    certificates_renew_and_expire_and_failed_members_are_removed,
    hosts_that_come_and_go_leave_nothing_behind
];

const MINUTE: Duration = Duration::from_secs(60);
/// Slow gossip makes the hours cheaper.
const SHORT_LIFETIMES: &str = r#"
    connect { ca_config { leaf_cert_ttl = "1h", intermediate_cert_ttl = "3h" } }
    reconnect_timeout = "30m"
    gossip_lan { probe_interval = "10s", gossip_interval = "2s" }
"#;

/// Returns the serial number of the leaf of `web` at an agent, and checks that it is valid.
fn valid_leaf(world: &mut World, at: usize) -> String {
    let leaf = world.wait("a leaf", |world| world.api(at).get("/v1/agent/connect/ca/leaf/web"));
    let time =
        |key: &str| chrono::DateTime::parse_from_rfc3339(leaf[key].as_str().unwrap()).unwrap().timestamp();
    let now = wall_clock().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
    assert!((time("ValidAfter")..time("ValidBefore")).contains(&now), "the leaf is not valid now: {leaf}");
    leaf["SerialNumber"].to_string()
}

fn certificates_renew_and_expire_and_failed_members_are_removed() {
    let prepare =
        |host: &mut Host| (host.config, host.has_automatic_certificates) = (SHORT_LIFETIMES.into(), true);
    World::run_with(&[(1, 1), (1, 1)], prepare, |world| {
        let (server, absent, others) = (0, 1, world.others(&[1]));
        let (node, mut leaves) = (format!("/v1/catalog/node/{}", world.hosts[absent].name), BTreeSet::new());
        valid_leaf(world, absent);
        world.kill(absent);
        for minutes in (0..200).step_by(10) {
            leaves.insert(valid_leaf(world, 3));
            world.wait_for_web(&others, "dc2", &world.agents("dc2"));
            let is_known = !world.api(server).get(&node).unwrap().is_null();
            assert!(
                is_known == (minutes <= 30) || minutes == 30,
                "after {minutes} minutes, the node is known: {is_known}"
            );
            thread::park_timeout(10 * MINUTE);
        }
        assert!(leaves.len() >= 4, "{leaves:?}");
        // Its certificate and its stored leaf have expired long ago.
        world.start(absent);
        world.wait_for_web(&world.all(), "dc1", &world.agents("dc1"));
        check_green(world);
        valid_leaf(world, absent);
    });
}

fn hosts_that_come_and_go_leave_nothing_behind() {
    World::run(&[(3, 2)], r#"reconnect_timeout = "1m""#, |world| {
        let sizes_after = |world: &mut World, rounds: usize| {
            for round in 0..rounds {
                let at = fastrand::usize(..world.hosts.len());
                world.switch_off(&[at]);
                thread::park_timeout(MINUTE / 2);
                if round % 2 == 0 {
                    world.wipe(at);
                    world.change_address(at);
                }
                world.network.heal();
                world.start(at);
                world.wait_for_web(&world.all(), "dc1", &world.all());
                check_green(world);
            }
            thread::park_timeout(5 * MINUTE);
            Sizes::read(world)
        };
        let earlier = sizes_after(world, 4);
        sizes_after(world, 16).check_growth(&earlier, 0.1, 4.0, |_| true);
    });
}

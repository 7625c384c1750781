//! Defects that random seeds have found. Each scenario has the course that its seed had.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use super::{blocked_gossip::expect_lasting_instances, lost_datacenters::second_datacenter};
use crate::{
    site::{Site, addresses, servers, sleep},
    support::{machine, run, security::ROOT, system::thread},
    world::{World, accessor, token},
};

scenarios![
    server_that_starts_without_descriptors_joins_the_wan_pool,
    failed_instance_of_a_narrowed_token_leaves_dns_through_any_server: 0..3,
    client_agent_keeps_its_own_instances,
    foreign_server_does_not_answer_for_its_datacenter: 0..2,
    client_agent_does_not_write_to_a_foreign_server,
    secondary_keeps_its_tokens_until_the_wiped_primary_is_restored,
    secondary_follows_a_wiped_primary_without_a_restore_after_ten_minutes,
    wiped_first_server_of_a_secondary_datacenter_joins_the_server_that_calls: 0..2,
    status_as_json_has_the_problems_of_an_agent_that_cannot_read_the_catalog,
    server_that_boots_with_a_full_disk_removes_what_only_the_others_have,
    status_fails_while_a_new_leader_waits_to_record_a_failure,
];

const LOCAL_SECRET: &str = "00000000-0000-4000-8000-100000099997";

/// Found by the seed 2701047556 of `random::faults`. The status was green for 15 s, although the host was known to be dead.
fn status_fails_while_a_new_leader_waits_to_record_a_failure() {
    World::run(&[(3, 2)], "", |world| {
        world.kill(0);
        world.kill(1);
        world.switch_off(&[4]);
        sleep(40);
        world.start(0);
        world.start(1);
        world.leader("dc1");
        sleep(8);
        let status = |world: &World| run(&mut world.cli(3, &["status", "-format=json"]));
        let waiting = status(world);
        assert!(!waiting.is_success() && waiting.stdout.contains("failures_not_recorded"), "{waiting:?}");
        sleep(15);
        let recorded = status(world);
        assert!(!recorded.is_success() && !recorded.stdout.contains("failures_not_recorded"), "{recorded:?}");
    });
}

/// Found by the seed 2095981711 of `random::reboot_beside_fault`. The server cannot store its own writes, so after the
/// boot it does not know that the catalog still has its shutdown check and the service `job`.
fn server_that_boots_with_a_full_disk_removes_what_only_the_others_have() {
    let [oak, elm, mut yew] = servers();
    let machine = machine(&yew.address.to_string());
    machine.disk.set_free_bytes(Some(0));
    sleep(10);
    yew.define(&json!({"name": "job"}));
    oak.wait_for_name("job.service.consul.", &[&yew]);
    yew.run(&["maint", "-shutdown"]);
    oak.wait_for_name("web.service.consul.", &[&oak, &elm]);
    yew.stop();

    machine.disk.boot();
    fs::remove_file(yew.folder.join("job.json")).unwrap();
    yew.restart();
    sleep(10);
    assert_eq!(oak.resolve("web.service.consul."), addresses(&[&oak, &elm, &yew]));
    assert_eq!(oak.resolve("job.service.consul."), addresses(&[]));
}

/// Found by the seed 2701045999 of `random::faults`. That server has no `retry_join`, and it ignored the calls of its neighbours.
fn wiped_first_server_of_a_secondary_datacenter_joins_the_server_that_calls() {
    let oak = Site::joined("oak", &[]);
    let [mut far, fen, fig, bay] = second_datacenter(&oak);
    sleep(30);
    far.empty_data();
    // Gossip does not try to reach a member that has left.
    oak.wait_for_name("web.service.dc2.consul.", &[&fen, &fig, &bay]);
    fen.run(&["force-leave", "-token", &oak.token("admin"), "far"]).success();
    sleep(30);

    far.restart();
    oak.wait_for_name("web.service.dc2.consul.", &[&far, &fen, &fig, &bay]);
}

/// Found by the seed 2701045928 of `random::faults`. The problems were printed only in the text format.
fn status_as_json_has_the_problems_of_an_agent_that_cannot_read_the_catalog() {
    World::run(&[(1, 1)], "", |world| {
        world.kill(0);
        sleep(60);
        let output = run(&mut world.cli(1, &["status", "-format=json"]));
        assert!(output.code == Some(2) && output.stderr.contains("Error reading the status"), "{output:?}");
        let status: Value = serde_json::from_str(&output.stdout).expect("the problems as JSON");
        let problems = status["Problems"].as_array().unwrap();
        assert!(problems.iter().any(|problem| problem["Code"] == "catalog_lags"), "{status}");
    });
}

/// Found by the seed 2701044256 of `random::faults`. The secondary datacenter deleted all copied tokens and policies.
fn secondary_keeps_its_tokens_until_the_wiped_primary_is_restored() {
    World::run(&[(1, 0), (1, 0)], "", |world| {
        let snapshot = world.api(0).send_as(ROOT, "GET", "/v1/snapshot", b"").unwrap();
        wipe_primary(world);
        expect_lasting_instances(world, 1, &[1]);

        world.restore(0, &snapshot);
        world.wait("a policy", |world| world.api(0).put("/v1/acl/policy", r#"{"Name": "later"}"#));
        world.deadline = Duration::from_secs(30);
        world.wait("its copy", |world| world.api(1).get("/v1/acl/policy/name/later"));
        assert_eq!(policies_of_local_token(world), Ok(1));
    });
}

fn secondary_follows_a_wiped_primary_without_a_restore_after_ten_minutes() {
    World::run(&[(1, 0), (1, 0)], "", |world| {
        wipe_primary(world);
        sleep(480);
        assert_eq!(policies_of_local_token(world), Ok(1));
        world.wait("the deletion", |world| match policies_of_local_token(world)? {
            0 => Ok(()),
            count => Err(format!("{count} policies")),
        });
    });
}

/// Gives dc2 a local token with a copied policy, and wipes the server of dc1. Returns once dc2 reports the loss of data.
fn wipe_primary(world: &mut World) {
    let policy = &world.token_of(0)["Policies"];
    let local = token(LOCAL_SECRET, json!({"Local": true, "Policies": policy})).to_string();
    world.api(1).put("/v1/acl/token", &local).unwrap();
    world.kill(0);
    world.wipe(0);
    world.start(0);
    world.wait("the problem", |world| {
        let status = run(&mut world.cli(1, &["status"])).text();
        if status.contains("lost its data") { Ok(()) } else { Err(status) }
    });
}

fn policies_of_local_token(world: &World) -> Result<usize, String> {
    let token = world.api(1).get(&format!("/v1/acl/token/{}", accessor(LOCAL_SECRET)))?;
    Ok(token["Policies"].as_array().map_or(0, Vec::len))
}

/// Found by the seed 89 of `random::faults`. A client agent must recognize the refusal of the leader, also if a follower has passed it on.
fn failed_instance_of_a_narrowed_token_leaves_dns_through_any_server() {
    const SECRET: &str = "00000000-0000-4000-8000-100000099998";
    World::run(&[(3, 3)], "", |world| {
        let wait_for_jobs = |world: &mut World, count: usize| {
            world.wait("the instances of job", |world| match world.api(0).resolve("job.service.consul")? {
                answer if answer.addresses.len() == count => Ok(()),
                answer => Err(format!("{answer:?}")),
            })
        };
        let rights = json!({"ServiceIdentities": [{"ServiceName": "job"}]});
        world.api(0).put("/v1/acl/token", &token(SECRET, rights).to_string()).unwrap();
        let job = json!({"Name": "job", "Check": {"TTL": "1h", "Status": "passing"}}).to_string();
        for at in world.all() {
            world.wait("job", |it| {
                it.api(at).send_as(SECRET, "PUT", "/v1/agent/service/register", job.as_bytes())
            });
        }
        wait_for_jobs(world, 6);
        let path = format!("/v1/acl/token/{}", accessor(SECRET));
        world.api(0).put(&path, &token(SECRET, json!({})).to_string()).unwrap();
        world
            .hosts
            .iter()
            .for_each(|host| drop(host.api.put("/v1/agent/check/fail/service:job", "").unwrap()));
        wait_for_jobs(world, 0);
    });
}

/// An agent that returns can read its node before the leader has written the return, and answers from that copy.
fn client_agent_keeps_its_own_instances() {
    World::run(&[(1, 1)], "", |world| {
        let check = json!({"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "critical"});
        let failure = json!({"Node": "dc1-c1", "SkipNodeUpdate": true, "Check": check});
        world.api(0).put("/v1/catalog/register", &failure.to_string()).unwrap();
        // A new token makes the agent read its node.
        world.api(1).put("/v1/agent/token/agent", &json!({"Token": ROOT}).to_string()).unwrap();
        sleep(5);
        world.kill(0);
        sleep(10);
        let answer = world.api(1).resolve("web.service.consul").unwrap();
        assert!(answer.addresses.contains(&world.hosts[1].address), "{answer:?}");
    });
}

/// The descriptors run out at each step of the start in turn. The server may exit, but must not run without its pool.
fn server_that_starts_without_descriptors_joins_the_wan_pool() {
    World::run(&[(1, 0)], "", |world| {
        let machine = world.network.machine(0);
        machine.disk.set_slowness(200);
        for millis in (0..2000).step_by(50) {
            world.start(0);
            thread::park_timeout(Duration::from_millis(millis));
            machine.set_descriptors_free(false);
            sleep(3);
            machine.set_descriptors_free(true);
            world.wait("the WAN pool", |world| match world.api(0).get("/v1/agent/members?wan=1")? {
                members if members[0].is_object() => Ok(()),
                members => Err(members.to_string()),
            });
        }
    });
}

/// A server creates a datacenter of its own, at the address where the other datacenter expects the former one.
fn foreign_server_does_not_answer_for_its_datacenter() {
    let config = r#"gossip_wan { probe_interval = "1s", probe_timeout = "500ms", suspicion_mult = 4 }"#;
    World::run(&[(3, 0), (3, 0)], config, |world| {
        world.cut_off(&[5]);
        world.wipe(5);
        world.hosts[5].is_foreign = true;
        world.start(5);
        sleep(3);
        world.network.heal();
        let mut written = Vec::new();
        for second in 0..40 {
            // After a restart, the servers of dc1 have no members yet, and must choose a server again.
            if second % 8 == 4 {
                (0..3).for_each(|at| world.start(at));
            }
            sleep(1);
            for at in 0..3 {
                if let Ok(answer) = world.api(at).resolve("web.service.dc2.consul") {
                    assert!(answer.is_stale || answer.addresses.len() != 1, "after {second} s: {answer:?}");
                }
                let path = format!("/v1/kv/{second}/{at}?dc=dc2");
                written.extend(world.api(at).put(&path, "1").ok().map(|_| path));
            }
        }
        assert!(written.len() >= 40, "only {} writes have succeeded", written.len());
        for path in written {
            assert!(world.api(3).get(&path).is_ok_and(|entries| entries.is_array()), "{path} is lost");
        }
    });
}

/// Found by the seed 20120 of `random::faults`. A server returns with a datacenter of its own, before gossip has noticed its end.
fn client_agent_does_not_write_to_a_foreign_server() {
    World::run(&[(3, 1)], "", |world| {
        world.cut_off(&[0]);
        world.wipe(0);
        world.hosts[0].is_foreign = true;
        world.start(0);
        let file = world.hosts[0].data().join("datacenter.json");
        world.wait("another datacenter", |_| std::fs::metadata(&file).map_err(|error| error.to_string()));
        world.network.heal();
        // Without the other servers, the client agent must try the foreign one.
        world.kill(1);
        world.kill(2);
        assert!(world.api(3).put("/v1/kv/key", "1").is_err(), "the foreign server has confirmed a write");
        world.start(1);
        world.start(2);
        world.wait("a write", |world| world.api(3).put("/v1/kv/key", "1"));
        assert!(world.api(1).get("/v1/kv/key").is_ok_and(|entries| entries.is_array()), "the write is lost");
    });
}

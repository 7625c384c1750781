//! Agents report the health of their instances by gossip while no server leads.
//!
//! The instance `job-N` has the address 192.0.2.N, and a check with a TTL.

use std::{collections::BTreeSet, time::Duration};

use hickory_proto::op::ResponseCode;
use serde_json::{Value, json};

use crate::{
    api::Api,
    grpc_client::GrpcClient,
    simulator::{links::Quality, seed},
    support::{
        security::ROOT,
        system::{Instant, thread},
    },
    world::{Host, World, accessor, token},
};

scenarios![
    failures_and_recoveries_reach_all_agents_within_five_seconds,
    failed_instance_never_returns_when_the_outage_ends: 0..3,
    reports_survive_restarts_and_wrong_clocks,
    datacenter_with_a_leader_has_no_reports,
    agents_report_instances_that_their_replicas_lack,
    report_has_a_limit_and_ends_with_its_member,
    orderly_restart_in_an_outage_changes_no_health,
    killed_server_knows_its_last_write_without_a_leader,
];

const JOB: &str = "job.service.consul";
const PAUSE: Duration = Duration::from_millis(50);

fn put(world: &World, at: usize, path: &str, body: Value) {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    world.api(at).put(&format!("/v1/{path}"), &body).unwrap();
}

/// Sends a request to an agent without a leader. The change takes effect at once, but the response may come too late.
fn send(world: &World, at: usize, path: &str, body: &str) {
    let response = world.api(at).exchange(ROOT, "PUT", &format!("/v1/agent/{path}"), body.as_bytes());
    assert!(matches!(response, Ok((200, _)) | Err(_)), "{path}: {response:?}");
}

/// Registers a passing instance.
fn register(world: &World, at: usize, service: &str, number: u8) {
    let (id, address) = (format!("job-{number}"), format!("192.0.2.{number}"));
    let check = json!({"CheckID": id, "TTL": "1h"});
    put(
        world,
        at,
        "agent/service/register",
        json!({"Name": service, "ID": id, "Address": address, "Check": check}),
    );
    put(world, at, &format!("agent/check/pass/{id}"), Value::Null);
}

/// Registers the check `disk` of a node.
fn register_disk(world: &World, at: usize, status: &str) {
    put(world, at, "agent/check/register", json!({"Name": "disk", "TTL": "1h", "Status": status}));
}

/// Returns an error unless each of these agents answers with exactly these instances.
fn check(world: &World, asked: &[usize], name: &str, expected: &[u8]) -> Result<(), String> {
    asked.iter().try_for_each(|at| {
        let answer = world.api(*at).resolve(name)?;
        let found = Vec::from_iter(answer.addresses.iter().map(|address| address.octets()[3]));
        let is_right = found == expected && answer.code != ResponseCode::ServFail;
        is_right
            .then_some(())
            .ok_or(format!("{} returns {answer:?}, expected {expected:?}", world.hosts[*at].name))
    })
}

fn wait(world: &mut World, asked: &[usize], name: &str, expected: &[u8]) {
    world.wait(name, |world| check(world, asked, name, expected));
}

/// Checks that agents give the same answer for some seconds.
fn stays(world: &World, asked: &[usize], expected: &[u8], secs: u64) {
    let start = Instant::now();
    while start.elapsed().as_secs() < secs {
        assert_eq!(check(world, asked, JOB, expected), Ok(()), "after {:?}", start.elapsed());
        thread::park_timeout(PAUSE);
    }
}

/// Sends a request to an agent, and checks that the answers change within 5 s.
fn change(world: &World, (at, path): (usize, &str), asked: &[usize], name: &str, expected: &[u8]) {
    thread::scope(|scope| {
        let start = Instant::now();
        scope.spawn(|| send(world, at, path, ""));
        while let Err(error) = check(world, asked, name, expected) {
            assert!(start.elapsed() < Duration::from_secs(5), "{path}: {error}");
            thread::park_timeout(PAUSE);
        }
    });
}

fn wait_until_stale(world: &mut World, asked: &[usize], is_stale: bool) {
    world.wait("the state of the replicas", |world| {
        asked.iter().try_for_each(|at| match world.api(*at).resolve(JOB)? {
            answer if answer.is_stale == is_stale => Ok(()),
            answer => Err(format!("{} returns {answer:?}", world.hosts[*at].name)),
        })
    });
}

/// Returns the reports in the tags of the members that an agent knows.
fn reports(api: Api) -> Vec<String> {
    let members = api.get("/v1/agent/members").unwrap();
    let report = |member: &Value| Some(member["Tags"]["lictor_health"].as_str()?.to_string());
    members.as_array().unwrap().iter().filter_map(report).collect()
}

fn failures_and_recoveries_reach_all_agents_within_five_seconds() {
    World::run(&[(3, 2)], "", |world| {
        let (server, first, second, all) = (0, 3, 4, &[0, 3, 4]);
        for (at, number) in [(server, 1), (first, 2), (first, 3), (second, 4), (second, 5), (second, 6)] {
            register(world, at, "job", number);
        }
        register(world, second, "spare", 7);
        register_disk(world, first, "passing");
        put(world, first, "agent/check/fail/job-3", Value::Null);
        put(world, second, "agent/service/maintenance/job-6?enable=true", Value::Null);
        let meta = json!({"lictor-dns": "true"});
        let splits = json!([{"Weight": 99, "Service": "spare"}, {"Weight": 1, "Service": "job"}]);
        let proxy_defaults =
            json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}});
        put(world, server, "config", proxy_defaults);
        put(
            world,
            server,
            "config",
            json!({"Kind": "service-splitter", "Name": "mix", "Meta": meta, "Splits": splits}),
        );
        wait(world, all, JOB, &[1, 2, 4, 5]);
        thread::park_timeout(Duration::from_secs(20));
        world.switch_off(&[1, 2]);
        wait_until_stale(world, all, true);
        stays(world, all, &[1, 2, 4, 5], 5);
        assert_eq!(reports(world.api(server)), [""; 0], "nothing differs");

        for (request, expected) in [
            ((first, "check/fail/job-2?note=private"), &[1, 4, 5][..]),
            ((first, "check/pass/job-3"), &[1, 3, 4, 5]),
            ((server, "check/fail/job-1"), &[3, 4, 5]),
            ((first, "check/fail/disk"), &[4, 5]),
            ((second, "service/maintenance/job-4?enable=true"), &[5]),
            ((second, "service/deregister/job-5"), &[]),
            ((first, "check/pass/disk"), &[3]),
        ] {
            change(world, request, all, JOB, expected);
        }
        change(world, (second, "service/maintenance/job-4?enable=false"), &[server, first], JOB, &[3, 4]);
        wait(world, all, JOB, &[3, 4]);
        change(world, (second, "check/fail/job-7"), all, "mix.service.consul", &[3, 4]);
        (0..20).for_each(|_| check(world, all, "mix.service.consul", &[3, 4]).unwrap());

        // Only its own agent knows that this maintenance has ended, and that there is a new instance.
        send(world, second, "service/maintenance/job-6?enable=false", "");
        send(world, second, "service/register", r#"{"Name": "job", "Address": "192.0.2.8"}"#);
        wait(world, &[second], JOB, &[3, 4, 6, 8]);
        stays(world, &[server, first], &[3, 4], 6);

        let text = world.api(second).get(&format!("/v1/agent/explain?name={JOB}")).unwrap().to_string();
        assert!(text.contains("left out: its agent reports by gossip that it is critical"), "{text}");
        assert!(
            text.contains("the agent of dc1-c1 reports by gossip that job-3 has the status passing"),
            "{text}"
        );
        let reports = reports(world.api(server));
        assert_eq!(reports.len(), 3);
        assert!(reports.iter().all(|it| !it.contains("job") && !it.contains("private")), "{reports:?}");
        let stored = world.api(server).get("/v1/health/service/job?passing&stale").unwrap();
        let stored =
            BTreeSet::from_iter(stored.as_array().unwrap().iter().map(|it| it["Service"]["ID"].to_string()));
        assert!(stored.contains("\"job-2\"") && !stored.contains("\"job-3\""), "HTTP shows the catalog");
    });
}

/// The seed decides which agent reaches the new leader late.
fn failed_instance_never_returns_when_the_outage_ends() {
    World::run(&[(3, 2)], "", |world| {
        let (sender, receiver, all) = (3, 4, &[0, 3, 4]);
        (1..=3).for_each(|number| register(world, sender, "job", number));
        put(world, sender, "agent/check/fail/job-3", Value::Null);
        wait(world, all, JOB, &[1, 2]);
        world.cut_off(&[1]);
        world.cut_off(&[2]);
        wait_until_stale(world, all, true);
        change(world, (sender, "check/fail/job-2"), all, JOB, &[1]);
        change(world, (sender, "check/pass/job-3"), all, JOB, &[1, 3]);
        thread::park_timeout(Duration::from_secs(150));

        world.network.heal();
        let late = Vec::from_iter([sender, receiver].get(seed() as usize % 3).copied());
        world.network.cut(&late, &[0, 1, 2]);
        stays(world, all, &[1, 3], 5);
        world.network.heal();
        stays(world, all, &[1, 3], 15);
        for at in world.all() {
            assert_eq!(
                (reports(world.api(at)).len(), world.api(at).resolve(JOB).unwrap().is_stale),
                (0, false)
            );
        }
        assert!(!world.hosts[sender].data().join("health-report").exists());
        change(world, (sender, "check/pass/job-2"), all, JOB, &[1, 2, 3]);
    });
}

fn reports_survive_restarts_and_wrong_clocks() {
    World::run(&[(1, 3)], "", |world| {
        let (sender, receiver, late) = (1, 2, 3);
        (1..=3).for_each(|number| register(world, sender, "job", number));
        put(world, sender, "agent/check/fail/job-3", Value::Null);
        wait(world, &world.all(), JOB, &[1, 2]);
        world.restart_in_order(late);
        wait_until_stale(world, &[late], false);
        // It saves the other members, so that it can join them without a server.
        thread::park_timeout(Duration::from_secs(10));
        world.kill(late);
        world.kill(0);
        change(world, (sender, "check/fail/job-2"), &[receiver], JOB, &[1]);
        change(world, (sender, "check/pass/job-3"), &[receiver], JOB, &[1, 3]);

        // The saved results have expired by this clock, so all checks start as critical.
        world.network.set_clock(sender, 7200);
        world.start(sender);
        stays(world, &[receiver], &[1, 3], 10);
        world.network.set_clock(late, -7200);
        for at in [late, receiver] {
            let start = Instant::now();
            world.start(at);
            wait(world, &[at], JOB, &[1, 3]);
            assert!(start.elapsed() < Duration::from_secs(5));
        }

        // The agent starts with a clock that is far behind. The dead instance has recovered, and the others are gone.
        world.network.set_clock(sender, -7200);
        let check = r#"check { id = "job-2" name = "up" ttl = "1h" status = "passing" }"#;
        world.hosts[sender].config =
            format!(r#"service {{ name = "job" id = "job-2" address = "192.0.2.2" {check} }}"#);
        world.kill(sender);
        for folder in ["services", "checks"] {
            std::fs::remove_dir_all(world.hosts[sender].data().join(folder)).unwrap();
        }
        world.start(sender);
        wait(world, &[receiver, late], JOB, &[2]);
    });
}

fn datacenter_with_a_leader_has_no_reports() {
    const SECRET: &str = "00000000-0000-4000-8000-100000099998";
    World::run(&[(3, 2)], "", |world| {
        let sender = 3;
        (1..=2).for_each(|number| register(world, sender, "job", number));
        let rights = json!({"ServiceIdentities": [{"ServiceName": "denied"}]});
        put(world, 0, "acl/token", token(SECRET, rights));
        let denied = json!({"Name": "denied", "Check": {"TTL": "1h"}}).to_string();
        world.wait("a registration", |world| {
            world.api(sender).send_as(SECRET, "PUT", "/v1/agent/service/register", denied.as_bytes())
        });
        put(world, 0, &format!("acl/token/{}", accessor(SECRET)), token(SECRET, json!({})));
        put(world, sender, "agent/check/pass/service:denied", Value::Null);
        let flap = |world: &World| {
            for verb in ["fail", "pass", "fail", "pass"] {
                put(world, sender, &format!("agent/check/{verb}/job-1"), Value::Null);
                thread::park_timeout(Duration::from_secs(3));
            }
        };
        flap(world);
        let stored = world.api(0).get("/v1/health/checks/denied").unwrap();
        assert_eq!(stored[0]["Status"], "critical", "the recovery is denied");
        world.network.degrade(&[sender], Quality { loss_percent: 0, delay_millis_max: 400 });
        flap(world);
        world.network.heal();
        let leader = world.leader("dc1");
        world.kill(leader);
        flap(world);
        world.start(leader);
        world.restart_in_order(sender);
        thread::park_timeout(Duration::from_secs(10));
        for host in &world.hosts {
            assert!(!host.log().contains("health of its instances by gossip"), "{}", host.log());
        }
    });
}

/// The token of every second host may not read the service `secret`.
fn agents_report_instances_that_their_replicas_lack() {
    let prepare = |host: &mut Host| {
        if host.name == "dc1-c3" {
            host.config = "lictor { replica { bytes_max = 0 } }".into();
        }
    };
    World::run_with(&[(3, 3)], prepare, |world| {
        let (filtered, receiver, without_replica, name) = (3, 4, 5, "secret.service.consul");
        [(filtered, 1), (filtered, 2), (receiver, 3)]
            .iter()
            .for_each(|it| register(world, it.0, "secret", it.1));
        (4..=5).for_each(|number| register(world, without_replica, "job", number));
        put(world, filtered, "agent/check/fail/job-2", Value::Null);
        wait(world, &[0, receiver], name, &[1, 3]);
        wait(world, &[0, receiver], JOB, &[4, 5]);
        world.switch_off(&[1, 2]);
        wait_until_stale(world, &[0, filtered, receiver], true);
        change(world, (filtered, "check/fail/job-1"), &[0, receiver], name, &[3]);
        change(world, (filtered, "check/pass/job-2"), &[0, receiver], name, &[2, 3]);
        check(world, &[filtered], name, &[]).unwrap();
        send(world, without_replica, "check/fail/job-4", "");
        wait(world, &[0, receiver, without_replica], JOB, &[5]);
    });
}

fn report_has_a_limit_and_ends_with_its_member() {
    World::run(&[(3, 2)], "", |world| {
        let (server, client, receiver, other) = (0, 3, 4, "other.service.consul");
        for number in 100..170 {
            register(world, server, "job", number);
            register(world, client, "other", number);
        }
        register(world, receiver, "spare", 1);
        [server, client].into_iter().for_each(|at| register_disk(world, at, "critical"));
        wait(world, &[receiver], other, &[]);
        world.switch_off(&[1, 2]);
        wait_until_stale(world, &[server, client, receiver], true);
        // The other tags of a server leave less space.
        change(world, (server, "check/pass/disk"), &[receiver], JOB, &Vec::from_iter(100..132));
        change(world, (client, "check/pass/disk"), &[receiver], other, &Vec::from_iter(100..164));
        assert!(world.hosts[client].log().contains("too many instances have changed"));

        world.switch_off(&[client]);
        let wait_for_status = |world: &mut World, status: u8| {
            world.wait("the status of a member", |world| {
                let members = world.api(receiver).get("/v1/agent/members")?;
                let has_status = |it: &Value| it["Name"] == "dc1-c1" && it["Status"] == status;
                members.as_array().unwrap().iter().any(has_status).then_some(()).ok_or(members.to_string())
            })
        };
        wait_for_status(world, 4);
        check(world, &[receiver], other, &Vec::from_iter(100..164)).unwrap();
        change(world, (receiver, "force-leave/dc1-c1"), &[server, receiver], other, &[]);

        world.network.heal();
        [1, 2].into_iter().for_each(|at| world.start(at));
        wait(world, &[receiver], JOB, &Vec::from_iter(100..170));
        wait_until_stale(world, &[server, receiver], false);
        world.switch_off(&[1, 2]);
        wait_until_stale(world, &[server, receiver], true);
        change(world, (server, "check/fail/disk"), &[receiver], JOB, &[]);
    });
}

fn orderly_restart_in_an_outage_changes_no_health() {
    World::run(&[(1, 2)], "ports { grpc = 8502 }", |world| {
        let (sender, receiver) = (1, 2);
        (1..=2).for_each(|number| register(world, sender, "job", number));
        register(world, receiver, "spare", 7);
        let check = json!({"AliasNode": world.hosts[receiver].name, "AliasService": "job-7"});
        let with_alias = json!({"Name": "job", "ID": "job-3", "Address": "192.0.2.3", "Check": check});
        put(world, sender, "agent/service/register", with_alias);
        wait(world, &world.all(), JOB, &[1, 2, 3]);
        let target = format!("{JOB}:9");
        let mut client = GrpcClient::follow(world.api(receiver).0, &[&target]);
        client.wait_for(&target, "0 100% 192.0.2.1:9 192.0.2.2:9 192.0.2.3:9");
        world.kill(0);
        change(world, (sender, "check/fail/job-2"), &[receiver], JOB, &[1, 3]);
        client.wait_for(&target, "0 100% 192.0.2.1:9 192.0.2.3:9");

        let api = world.api(receiver);
        thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..300 {
                    let addresses = api.resolve(JOB).unwrap().addresses;
                    assert!(!addresses.contains(&[192, 0, 2, 2].into()), "the failed instance has returned");
                    thread::park_timeout(PAUSE);
                }
            });
            world.restart_in_order(sender);
        });
        wait(world, &[receiver], JOB, &[1, 3]);
        stays(world, &[receiver], &[1, 3], 10);
    });
}

fn killed_server_knows_its_last_write_without_a_leader() {
    World::run(&[(3, 0)], "", |world| {
        let leader = world.leader("dc1");
        put(world, leader, "kv/last", json!(1));
        thread::park_timeout(Duration::from_secs(3));
        world.all().into_iter().for_each(|at| world.kill(at));
        world.start(leader);
        world.wait("the key", |world| world.api(leader).get("/v1/kv/last?stale"));
    });
}

//! Services with `lictor-min-healthy` and `lictor-datacenters`, on hosts from `lictor init`.
//!
//! The instance `job-N` has the address 192.0.2.N, and a check with a TTL.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{
    grpc_client::GrpcClient,
    invited,
    support::{run, security::ROOT},
    world::{Host, Size, World},
};

scenarios![
    client_agent_adds_another_datacenter_and_then_failing_instances,
    failing_instances_return_without_servers_but_none_in_maintenance,
];

const JOB: &str = "job.service.consul";

fn run_invited(sizes: &[Size], test: impl FnOnce(&mut World) + Send) {
    let prepare = |host: &mut Host| {
        host.is_invited = true;
        host.config = r#"ports { grpc = 8502 }
            lictor { dns { failover = ["dc2"] } }"#
            .into();
        if !host.is_server {
            host.config = host.config.replace("lictor {", "lictor {\n replica { others_bytes_max = 0 }\n");
        }
    };
    World::run_from(sizes, prepare, invited::set_up, test);
}

/// Sends a request to an agent. Without a leader, the change takes effect at once, but the response may come too late.
fn send(world: &World, at: usize, path: &str, body: &str) {
    let response = world.api(at).exchange(ROOT, "PUT", &format!("/v1/agent/{path}"), body.as_bytes());
    assert!(matches!(response, Ok((200, _)) | Err(_)), "{path}: {response:?}");
}

fn register(world: &World, at: usize, number: u8) {
    let id = format!("job-{number}");
    let check = json!({"CheckID": id, "TTL": "1h", "Status": "passing"});
    let instance =
        json!({"Name": "job", "ID": id, "Address": format!("192.0.2.{number}"), "Port": 1, "Check": check});
    send(world, at, "service/register", &instance.to_string());
}

fn set_policy(world: &World, meta: Value) {
    let entry = json!({"Kind": "service-defaults", "Name": "job", "Meta": meta});
    world.api(0).put("/v1/config", &entry.to_string()).unwrap();
}

fn wait_for_jobs(world: &mut World, asked: &[usize], expected: &[u8]) {
    world.wait(&format!("the instances {expected:?}"), |world| {
        asked.iter().try_for_each(|at| {
            let found =
                Vec::from_iter(world.api(*at).resolve(JOB)?.addresses.iter().map(|ip| ip.octets()[3]));
            (found == expected).then_some(()).ok_or(format!("{} has {found:?}", world.hosts[*at].name))
        })
    });
}

fn wait_for_output(world: &mut World, at: usize, words: &[&str], text: &str) {
    world.wait(text, |world| {
        let printed = run(&mut world.cli(at, words)).stdout;
        printed.contains(text).then_some(()).ok_or(printed)
    });
}

/// The client agent keeps no replica of the other datacenter.
fn client_agent_adds_another_datacenter_and_then_failing_instances() {
    run_invited(&[(1, 1), (1, 0)], |world| {
        let (client, south, here) = (1, 2, [0, 1]);
        (1..=4).for_each(|number| register(world, client, number));
        register(world, south, 9);
        let mut grpc = GrpcClient::follow(world.api(client).0, &[JOB]);
        let expect = |world: &mut World, grpc: &mut GrpcClient, numbers: &[u8]| {
            wait_for_jobs(world, &here, numbers);
            let endpoints = numbers
                .iter()
                .fold("0 100%".to_string(), |text, number| format!("{text} 192.0.2.{number}:1"));
            grpc.wait_for(JOB, &endpoints);
        };
        (1..=3).for_each(|number| send(world, client, &format!("check/fail/job-{number}"), ""));
        expect(world, &mut grpc, &[4]);
        set_policy(world, json!({"lictor-min-healthy": "50%", "lictor-below-min": "failing"}));
        expect(world, &mut grpc, &[4, 9]);
        let counts = "too few instances are healthy: 1 of 4, and lictor-min-healthy = 50% needs 2; responses add 1 of the failover";
        wait_for_output(world, client, &["status"], &format!("job: {counts}"));
        wait_for_output(world, client, &["explain", "job"], counts);

        // At the limit, the other datacenter stays for a minute.
        send(world, client, "check/pass/job-3", "");
        expect(world, &mut grpc, &[3, 4, 9]);
        wait_for_output(world, client, &["status"], "were healthy in the last 60 s: now 2 of 4");
        grpc.receive_until(Duration::from_secs(90), |_| false);
        expect(world, &mut grpc, &[3, 4]);

        (3..=4).for_each(|number| send(world, client, &format!("check/fail/job-{number}"), ""));
        expect(world, &mut grpc, &[1, 2, 3, 4, 9]);
        send(world, client, "service/maintenance/job-1?enable=true", "");
        expect(world, &mut grpc, &[2, 3, 4, 9]);

        set_policy(world, json!({"lictor-datacenters": "dc1,dc2"}));
        send(world, client, "check/pass/job-2", "");
        expect(world, &mut grpc, &[2, 9]);
        wait_for_jobs(world, &[south], &[2, 9]);
        world.switch_off(&[south]);
        world.wait("stale responses with the own instance", |world| {
            let answer = world.api(client).resolve(JOB)?;
            let is_right = answer.is_stale && answer.addresses.contains(&[192, 0, 2, 2].into());
            is_right.then_some(()).ok_or(format!("{answer:?}"))
        });
    });
}

fn failing_instances_return_without_servers_but_none_in_maintenance() {
    run_invited(&[(1, 2)], |world| {
        let (owner, clients) = (1, [1, 2]);
        (1..=5).for_each(|number| register(world, owner, number));
        set_policy(world, json!({"lictor-min-healthy": "50%", "lictor-below-min": "failing"}));
        send(world, owner, "check/fail/job-1", "");
        wait_for_jobs(world, &clients, &[2, 3, 4, 5]);
        world.switch_off(&[0]);
        send(world, owner, "check/fail/job-2", "");
        wait_for_jobs(world, &clients, &[3, 4, 5]);
        (3..=5).for_each(|number| send(world, owner, &format!("check/fail/job-{number}"), ""));
        wait_for_jobs(world, &clients, &[1, 2, 3, 4, 5]);
        // The catalog has the first one as critical, and the others as passing.
        for path in ["maintenance/job-1?enable=true", "maintenance/job-2?enable=true", "deregister/job-3"] {
            send(world, owner, &format!("service/{path}"), "");
        }
        wait_for_jobs(world, &clients, &[4, 5]);
        wait_for_output(world, owner, &["explain", "job"], "too few instances are healthy: 0 of 2");
    });
}

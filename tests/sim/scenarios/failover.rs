//! The loss and the return of servers and of their data.

use std::time::Duration;

use crate::{
    simulator::{links::Quality, now},
    site::sleep,
    support::{exchange_bytes, security::ROOT, system::thread},
    world::World,
};

scenarios![
    lost_registrations_return_without_waiting_for_anti_entropy,
    blocking_query_ends_when_a_new_leader_loses_its_majority,
    requests_work_on_a_link_that_becomes_slow: 0..8
];

/// Shorter than the interval of anti-entropy, so that only an agent that notices the loss of its services is in time.
const BEFORE_ANTI_ENTROPY: Duration = Duration::from_secs(40);

fn lost_registrations_return_without_waiting_for_anti_entropy() {
    World::run(&[(3, 1)], "", |world| {
        let (leader, client) = (world.leader("dc1"), world.api(3));
        let snapshot = world.wait("a snapshot", |_| client.send_as(ROOT, "GET", "/v1/snapshot", b""));
        world.cut_off(&[leader]);
        let others = world.others(&[leader]);
        world.wait_for_web(&others, "dc1", &others);
        let force_leave = format!("/v1/agent/force-leave/{}", world.hosts[leader].name);
        world.wait("the removal of the member", |_| client.put(&force_leave, ""));
        let path = format!("/v1/catalog/node/{}", world.hosts[leader].name);
        world.wait("the removal of the node", |_| client.get(&path)?.as_null().ok_or("it exists".into()));
        world.network.heal();
        world.wait("the node", |_| client.get(&path)?.as_object().map(drop).ok_or("it is missing".into()));
        world.deadline = BEFORE_ANTI_ENTROPY;
        world.wait_for_web(&world.all(), "dc1", &world.all());

        world.wait("a registration", |_| client.put("/v1/agent/service/register", r#"{"Name":"late"}"#));
        let is_registered = |_: &World| match client.get("/v1/catalog/service/late")? {
            instances if instances[0].is_object() => Ok(()),
            instances => Err(instances.to_string()),
        };
        world.wait("the service", is_registered);
        world.restore(3, &snapshot);
        world.wait("the service that the snapshot lacks", is_registered);
    });
}

/// A follower forwards the query, becomes the leader, and is then cut off. It must not keep the query waiting.
fn blocking_query_ends_when_a_new_leader_loses_its_majority() {
    World::run(&[(3, 0)], "", |world| {
        let former = world.leader("dc1");
        let start_query = |at| {
            let address = world.api(at).http();
            let path = format!("/v1/kv/a?index=999999&wait=5m&token={ROOT}");
            let wait = Duration::from_secs(120);
            (at, thread::spawn(move || (exchange_bytes(address, "GET", &path, "", b"", wait), now())))
        };
        let queries = Vec::from_iter(world.others(&[former]).into_iter().map(start_query));
        sleep(2);
        world.kill(former);
        let leader = world.leader("dc1");
        sleep(20);
        let (_, query) = queries.into_iter().find(|(at, _)| *at == leader).unwrap();

        world.cut_off(&[leader]);
        let cut_at = now();
        let (response, ended_at) = query.join().unwrap();
        assert!(ended_at > cut_at, "the query outlasts the election");
        let (status, body) = response.expect("the query ends long before its wait does");
        assert_eq!((status, &*String::from_utf8_lossy(&body)), (500, "No cluster leader"));
    });
}

/// The second delay exceeds all fixed time limits, so the agent must have measured the link.
fn requests_work_on_a_link_that_becomes_slow() {
    World::run(&[(3, 1)], "", |world| {
        let client = world.api(3);
        for delay_millis_max in [400, 650] {
            world.network.heal();
            world.network.degrade(&[3], Quality { loss_percent: 0, delay_millis_max });
            for number in 0..40 {
                client.put("/v1/kv/key", &number.to_string()).unwrap();
                assert_eq!(client.get("/v1/kv/key?raw").unwrap(), number);
            }
        }
    });
}

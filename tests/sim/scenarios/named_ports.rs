//! Named ports in secured datacenters.

use std::time::Duration;

use hickory_proto::rr::{RData, RecordType};
use serde_json::json;

use crate::{
    support::{security::ROOT, system::thread},
    world::World,
};

scenarios![named_ports_of_a_client_agent_reach_all_agents_and_survive_restarts];

fn named_ports_of_a_client_agent_reach_all_agents_and_survive_restarts() {
    World::run(&[(3, 1), (1, 1)], "", |world| {
        let client = world.clients("dc1")[0];
        let register = |world: &World, grpc: u16| {
            let ports =
                json!([{"Name": "http", "Port": 80, "Default": true}, {"Name": "grpc", "Port": grpc}]);
            let (body, token) =
                (json!({"ID": "named", "Name": "web", "Ports": ports}), &world.hosts[client].token);
            world.api(client).send_as(token, "PUT", "/v1/agent/service/register", body.to_string().as_bytes())
        };
        for grpc in [90, 91] {
            register(world, grpc).unwrap();
            wait_for_port(world, grpc);
        }

        // Only the saved registration of the agent can bring the instance back.
        world.kill(client);
        let removal = json!({"Node": world.hosts[client].name, "ServiceID": "named"});
        world.api(0).put("/v1/catalog/deregister", &removal.to_string()).unwrap();
        world.start(client);
        wait_for_port(world, 91);

        world.all().into_iter().for_each(|at| world.restart_in_order(at));
        wait_for_port(world, 91);
        thread::park_timeout(Duration::from_secs(150));
        let writes = |world: &World| {
            let metrics =
                world.api(client).send_as(ROOT, "GET", "/v1/agent/metrics?format=prometheus", b"").unwrap();
            let metrics = String::from_utf8(metrics).unwrap();
            metrics.lines().find(|line| line.starts_with("lictor_agent_sync_writes")).unwrap().to_string()
        };
        let before = writes(world);
        thread::park_timeout(Duration::from_secs(150));
        assert_eq!(writes(world), before, "anti-entropy finds no difference");
    });
}

/// Waits until all agents return exactly this port for the name `grpc`.
fn wait_for_port(world: &mut World, expected: u16) {
    world.wait("the named port", |world| {
        world.all().into_iter().try_for_each(|at| {
            let response = world.api(at).ask("web.service.grpc.port.dc1.consul", RecordType::SRV)?;
            match &response.answers[..] {
                [record] if matches!(&record.data, RData::SRV(srv) if srv.port == expected) => Ok(()),
                other => Err(format!("{} returns {other:?}", world.hosts[at].name)),
            }
        })
    });
}

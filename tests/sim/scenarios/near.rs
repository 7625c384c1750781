//! Prepared queries with `Near` at a client agent, in a secured datacenter.

use std::{net::Ipv4Addr, time::Duration};

use serde_json::json;

use crate::{
    api::Api,
    support::{
        security::ROOT,
        system::{Instant, thread},
    },
    world::World,
};

scenarios![client_agent_sorts_by_distance_without_a_server];

const NAME: &str = "near.query.consul";

/// Puts the node `nHOST` with an instance of `db` at a position.
fn place(api: Api, host: u8, at: f64) {
    let node = format!("n{host}");
    let instance = json!({"Node": node, "Address": format!("10.0.0.{host}"), "Service": {"Service": "db"}});
    api.put("/v1/catalog/register", &instance.to_string()).unwrap();
    let coord = json!({"Vec": [at, 0, 0, 0, 0, 0, 0, 0], "Error": 0.1, "Adjustment": 0, "Height": 0.00001});
    api.put("/v1/coordinate/update", &json!({"Node": node, "Coord": coord}).to_string()).unwrap();
}

fn wait_for_nearest(world: &mut World, host: u8) {
    world.wait(&format!("n{host} to be the nearest one in each response"), |world| {
        (0..20).try_for_each(|_| {
            let found = world.api(1).resolve(NAME)?.addresses;
            found.iter().eq(&[Ipv4Addr::new(10, 0, 0, host)]).then_some(()).ok_or(format!("{found:?}"))
        })
    });
}

fn client_agent_sorts_by_distance_without_a_server() {
    World::run(&[(1, 1)], "", |world| {
        world.hosts[1].config = "dns_config { a_record_limit = 1 }".into();
        world.restart_in_order(1);
        world.wait("the restart", |world| world.api(1).get("/v1/catalog/nodes"));
        let api = world.api(0);
        world.api(1).put("/v1/agent/token/dns", &json!({"Token": ROOT}).to_string()).unwrap();
        (1..=5).for_each(|host| place(api, host, f64::from(host) * 10.));
        let query = json!({"Name": "near", "Service": {"Service": "db", "Near": "_agent"}});
        api.send("POST", "/v1/query", &query.to_string()).unwrap();
        wait_for_nearest(world, 1);
        for (host, at) in [(4, 5.), (3, 2.)] {
            place(api, host, at);
            wait_for_nearest(world, host);
        }

        // A frozen server has not closed the stream, so the replica is still current.
        world.set_frozen(0, true);
        let start = Instant::now();
        wait_for_nearest(world, 3);
        assert!(start.elapsed() < Duration::from_secs(1), "the queries have waited for the server");
        world.kill(0);
        thread::park_timeout(Duration::from_secs(30));
        wait_for_nearest(world, 3);
    });
}

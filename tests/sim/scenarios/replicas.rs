//! What agents answer while their servers lag, are down, or have lost data.

use std::{collections::BTreeSet, net::Ipv4Addr};

use hickory_proto::op::ResponseCode;
use serde_json::json;

use crate::{support::security::ROOT, world::World};

scenarios![
    client_agent_leaves_a_server_that_is_cut_off_or_frozen,
    leader_answers_for_a_server_with_a_full_disk,
    replicas_are_replaced_after_a_copy_of_the_data_directory_was_restored,
    host_that_dies_without_a_leader_is_left_out_unless_no_instance_remains,
    former_replica_answers_until_a_restore_after_the_servers_have_lost_their_data,
];

const DB: &str = "db.service.dc1.consul";

/// Registers instances of the service `db` on nodes without an agent.
fn register_db(world: &mut World, at: usize, numbers: &[u8]) {
    for number in numbers {
        let (node, address) = (format!("db-{number}"), format!("192.0.2.{number}"));
        let body = json!({"Node": node, "Address": address, "Service": {"Service": "db"}}).to_string();
        world.wait("a registration", |world| world.api(at).put("/v1/catalog/register", &body));
    }
}

fn db(numbers: &[u8]) -> BTreeSet<Ipv4Addr> {
    numbers.iter().map(|number| Ipv4Addr::new(192, 0, 2, *number)).collect()
}

fn hosts(world: &World, hosts: &[usize]) -> BTreeSet<Ipv4Addr> {
    hosts.iter().map(|at| world.hosts[*at].address).collect()
}

fn wait_for(world: &mut World, at: usize, name: &str, expected: &BTreeSet<Ipv4Addr>, is_stale: bool) {
    let what = format!("{name} at {}", world.hosts[at].name);
    world.wait(&what, |world| match world.api(at).resolve(name)? {
        answer if answer.code == ResponseCode::ServFail => Err(format!("{answer:?}")),
        answer if answer.addresses == *expected && answer.is_stale == is_stale => Ok(()),
        answer => Err(format!("{answer:?}, expected {expected:?}")),
    });
}

/// Returns the server whose changes a client agent receives, and the other servers.
fn followed(world: &mut World, client: usize) -> (usize, Vec<usize>) {
    let servers = world.servers("dc1");
    let found = world.wait("a followed server", |world| {
        let address = world.api(client).get("/v1/agent/self")?["Stats"]["replica"]["server"].clone();
        let is_it = |at: &&usize| address == format!("{}:8300", world.hosts[**at].address);
        servers.iter().find(is_it).copied().ok_or(format!("the server is {address}"))
    });
    (found, servers.into_iter().filter(|at| *at != found).collect())
}

fn explanation(world: &World, at: usize, name: &str) -> String {
    world.api(at).get(&format!("/v1/agent/explain?name={name}")).unwrap().to_string()
}

fn client_agent_leaves_a_server_that_is_cut_off_or_frozen() {
    World::run(&[(3, 1)], "", |world| {
        let client = world.clients("dc1")[0];
        let (server, others) = followed(world, client);
        world.network.cut(&[server], &others);
        world.network.cut(&others, &[server]);
        register_db(world, others[0], &[1]);
        wait_for(world, client, DB, &db(&[1]), false);
        wait_for(world, server, DB, &db(&[]), true);
        world.network.heal();
        wait_for(world, server, DB, &db(&[1]), false);

        let (server, others) = followed(world, client);
        world.set_frozen(server, true);
        register_db(world, others[0], &[2]);
        wait_for(world, client, DB, &db(&[1, 2]), false);
    });
}

fn leader_answers_for_a_server_with_a_full_disk() {
    World::run(&[(3, 1)], "", |world| {
        let (client, leader) = (world.clients("dc1")[0], world.leader("dc1"));
        let (server, others) = followed(world, client);
        let full = if server == leader { others[0] } else { server };
        world.fill_disk(full, 1024);
        register_db(world, leader, &[1]);
        wait_for(world, client, DB, &db(&[1]), false);
        wait_for(world, full, DB, &db(&[1]), false);
        // Without the leader, the server has only its own catalog.
        world.cut_off(&[full]);
        wait_for(world, full, DB, &db(&[]), true);
    });
}

/// The server has written more after the copy was restored than before, so its index is higher than the replicas'.
fn replicas_are_replaced_after_a_copy_of_the_data_directory_was_restored() {
    World::run(&[(1, 1), (1, 0)], "", |world| {
        let (server, followers) = (0, [1, 2]);
        register_db(world, server, &[1]);
        world.copy_data(server);
        register_db(world, server, &[2]);
        for at in followers {
            wait_for(world, at, DB, &db(&[1, 2]), false);
            world.set_frozen(at, true);
        }
        world.roll_back(server);
        world.start(server);
        let kept = [1, 3, 4, 5, 6, 7, 8];
        register_db(world, server, &kept);
        for at in followers {
            world.set_frozen(at, false);
            let addresses = world.wait("the new instances", |world| {
                let addresses = world.api(at).resolve(DB)?.addresses;
                addresses.is_superset(&db(&[8])).then_some(addresses).ok_or("they are missing".into())
            });
            assert_eq!(addresses, db(&kept));
        }
    });
}

fn host_that_dies_without_a_leader_is_left_out_unless_no_instance_remains() {
    World::run(&[(3, 2)], "", |world| {
        let (server, client, dying) = (0, 3, 4);
        let solo = json!({"Name": "web", "ID": "solo", "Tags": ["solo"]}).to_string();
        world.wait("a registration", |world| world.api(dying).put("/v1/agent/service/register", &solo));
        let (name, last) = ("solo.web.service.consul", hosts(world, &[dying]));
        [server, client].into_iter().for_each(|at| wait_for(world, at, name, &last, false));
        world.switch_off(&[1, 2, dying]);
        for at in [server, client] {
            wait_for(world, at, "web.service.consul", &hosts(world, &[server, client]), true);
            wait_for(world, at, name, &last, true);
            let text = explanation(world, at, "web.service.consul");
            assert!(
                text.contains("left out: its node dc1-c2 has failed or left according to the gossip"),
                "{text}"
            );
            assert!(explanation(world, at, name).contains("they are answered anyway"));
        }
        world.switch_off(&[server]);
        wait_for(world, client, "web.service.consul", &hosts(world, &[client]), true);
    });
}

fn former_replica_answers_until_a_restore_after_the_servers_have_lost_their_data() {
    World::run(&[(1, 2)], "", |world| {
        let (server, client, dying) = (0, 1, 2);
        let snapshot = world.api(server).send_as(ROOT, "GET", "/v1/snapshot", b"").unwrap();
        register_db(world, server, &[1]);
        wait_for(world, client, DB, &db(&[1]), false);
        world.wipe(server);
        world.start(server);
        // The new datacenter does not know the token of the agent.
        world.wait("a rejected token", |world| {
            let is_lost = world.hosts[client].log().contains("the servers have lost their data");
            is_lost.then_some(()).ok_or("the log does not say it".into())
        });
        wait_for(world, client, DB, &db(&[1]), true);
        world.switch_off(&[dying]);
        let dead = world.hosts[dying].address;
        world.wait("the end of a host", |world| match world.api(client).resolve("web.service.consul")? {
            answer
                if answer.is_stale && !answer.addresses.is_empty() && !answer.addresses.contains(&dead) =>
            {
                Ok(())
            }
            answer => Err(format!("{answer:?}")),
        });

        world.create_tokens();
        let other = json!({"Node": "new", "Address": "192.0.2.9"}).to_string();
        world.wait("a registration", |world| world.api(server).put("/v1/catalog/register", &other));
        wait_for(world, client, "new.node.consul", &db(&[9]), false);
        wait_for(world, client, DB, &db(&[1]), true);
        assert!(explanation(world, client, DB).contains("from before the servers lost their data"));
        let services = world.api(client).get("/v1/catalog/services?stale").unwrap();
        assert!(services.get("db").is_none(), "only DNS uses the former replica: {services}");

        world.restore(server, &snapshot);
        wait_for(world, client, DB, &db(&[]), false);
    });
}

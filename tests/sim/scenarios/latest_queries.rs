//! The list of the latest DNS queries of an agent: when it records, and what a token may see.

use std::time::Duration;

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::{
    support::{security::ROOT, system::thread},
    world::World,
};

scenarios![client_agent_records_queries_while_they_are_read_and_shows_what_a_token_may_read];

const READER: &str = "22222222-0000-4000-8000-000000000000";

/// Returns the listed queries for names that start with `seen`. The world sends other queries, too.
fn latest(world: &World, at: usize, token: &str) -> Result<Vec<Value>, String> {
    let body = world.api(at).send_as(token, "GET", "/v1/agent/dns/queries", b"")?;
    let list: Value = serde_json::from_slice(&body).unwrap();
    let is_own = |query: &&Value| query["Name"].as_str().unwrap().starts_with("seen");
    Ok(list["Queries"].as_array().unwrap().iter().filter(is_own).cloned().collect())
}

fn client_agent_records_queries_while_they_are_read_and_shows_what_a_token_may_read() {
    World::run(&[(1, 1)], "", |world| {
        let client = world.clients("dc1")[0];
        let put = |world: &World, path, body: Value| {
            world.api(0).send_as(ROOT, "PUT", path, body.to_string().as_bytes())
        };
        let rules = r#"agent_prefix "" { policy = "read" } service "seen-web" { policy = "read" }"#;
        put(world, "/v1/acl/policy", json!({"Name": "watcher", "Rules": rules})).unwrap();
        put(world, "/v1/acl/token", json!({"SecretID": READER, "Policies": [{"Name": "watcher"}]})).unwrap();
        let ask_all = |world: &World| {
            for name in ["seen-web.service.consul", "seen-vault.service.consul", "seen.example.com"] {
                world.api(client).ask(name, RecordType::A).unwrap();
            }
        };
        let count = |world: &World| latest(world, client, ROOT).unwrap().len();
        ask_all(world);
        assert_eq!(count(world), 0, "nothing is recorded before the first read");
        ask_all(world);
        let all = latest(world, client, ROOT).unwrap();
        assert!(all.len() == 3 && all.iter().all(|query| query["Client"].is_string()), "{all:?}");
        let readable = world.wait("the new token", |world| latest(world, client, READER));
        let [query] = &readable[..] else { panic!("{readable:?}") };
        assert_eq!(query["Name"], "seen-web.service.consul.");
        assert!(query["Client"].is_null() && query["Answers"].is_null(), "{query}");

        world.kill(0);
        ask_all(world);
        assert_eq!(count(world), 6, "the list needs no server");
        world.start(0);
        world.network.set_clock(client, -3_600);
        thread::park_timeout(Duration::from_secs(301));
        ask_all(world);
        assert_eq!(count(world), 0, "the recording ends, also if the clock is set back");
        world.network.set_clock(client, 0);
    });
}

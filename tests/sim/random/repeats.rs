//! The rule that no write is executed twice, even if its result is unknown. Each execution creates another session.

use std::{collections::BTreeSet, time::Duration};

use fastrand::Rng;
use serde_json::json;

use crate::{simulator::STEP, support::system::thread, world::World, writes::unique};

/// The number of steps in which writes start. A forwarded write needs fewer, so the next fault meets one in each phase.
const STEPS: usize = 8;

/// Starts writes through the agents, and returns while they are on their way.
pub fn start_writes(world: &World, random: &mut Rng) {
    for _ in 0..STEPS {
        for api in world.hosts.iter().map(|host| host.api).filter(|_| random.bool()) {
            let session = json!({"Name": unique("once"), "Node": "fixed", "NodeChecks": []}).to_string();
            thread::spawn(move || drop(api.put("/v1/session/create", &session)));
        }
        thread::park_timeout(Duration::from_millis(STEP));
    }
}

/// Checks that no two sessions have the same name. This includes those of the other clients.
pub fn check_executed_once(world: &mut World) {
    for datacenter in world.datacenters() {
        let api = world.api(world.servers(&datacenter)[0]);
        let sessions = world.wait("the sessions", |_| api.get("/v1/session/list"));
        let mut names = BTreeSet::new();
        for name in sessions.as_array().unwrap().iter().filter_map(|session| session["Name"].as_str()) {
            let is_named_by_client = name.starts_with("once") || name.starts_with("kept");
            assert!(!is_named_by_client || names.insert(name), "the write of {name} was executed twice");
        }
    }
}

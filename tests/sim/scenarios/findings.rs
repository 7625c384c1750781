//! Defects that random seeds have found. Each scenario has the course that its seed had.

use serde_json::json;

use crate::world::{World, accessor, token};

scenarios![failed_instance_of_a_narrowed_token_leaves_dns_through_any_server: 0..3];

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

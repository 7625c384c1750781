//! Tests of tokens with templated policies at client agents and in a secondary datacenter.

use serde_json::json;

use crate::world::{World, accessor, token};

scenarios![templated_token_works_at_all_agents_until_it_is_revoked];

const SECRET: &str = "00000000-0000-4000-8000-100000099997";

/// Waits until each agent responds with this status when the token registers a service. The agent itself decides that.
fn wait_for_status(world: &mut World, service: &str, expected: u16) {
    let body = json!({"Name": service}).to_string();
    for at in world.all() {
        world.wait(&format!("the status {expected} for {service}"), |world| {
            match world.api(at).exchange(SECRET, "PUT", "/v1/agent/service/register", body.as_bytes()) {
                Ok((status, _)) if status == expected => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
}

fn templated_token_works_at_all_agents_until_it_is_revoked() {
    World::run(&[(3, 1), (1, 1)], "", |world| {
        let client = world.api(world.clients("dc1")[0]);
        let template =
            |name| json!([{"TemplateName": "builtin/service", "TemplateVariables": {"Name": name}}]);
        let role = json!({"Name": "mail", "TemplatedPolicies": template("mail")});
        client.put("/v1/acl/role", &role.to_string()).unwrap();
        let rights = json!({"TemplatedPolicies": template("job"), "Roles": [{"Name": "mail"}]});
        client.put("/v1/acl/token", &token(SECRET, rights).to_string()).unwrap();
        wait_for_status(world, "job", 200);
        wait_for_status(world, "mail", 200);
        wait_for_status(world, "db", 403);
        world.wait("the instances of job", |_| match client.resolve("job.service.consul")? {
            answer if answer.addresses.len() == 4 => Ok(()),
            answer => Err(format!("{answer:?}")),
        });

        let path = format!("/v1/acl/token/{}", accessor(SECRET));
        client.put(&path, &token(SECRET, json!({"Roles": [{"Name": "mail"}]})).to_string()).unwrap();
        wait_for_status(world, "job", 403);
        wait_for_status(world, "mail", 200);
        client.send("DELETE", &path, "").unwrap();
        wait_for_status(world, "mail", 403);
    });
}

//! What `lictor status`, the metrics and the health of autopilot say while things fail.

use std::fs;

use serde_json::{Value, json};

use crate::{
    support::{authority::Authority, run, security::ROOT},
    world::World,
};

scenarios![
    faults_of_a_follower_are_shown_at_a_client_agent,
    killed_leader_is_removed_while_the_others_stay_healthy_and_write,
    servers_show_a_mass_failure_and_client_agents_their_lagging_replica,
];

/// Waits until `lictor status` on a host has this exit code and exactly these problems, such as `disk_full dc1-s1`. It
/// uses the token of the agent.
fn wait_for_status(world: &mut World, at: usize, code: i32, expected: &[String]) {
    world.wait(&format!("the problems {expected:?}"), |world| {
        let mut command = world.cli(at, &["status", "-format=json"]);
        let output = run(command.env("CONSUL_HTTP_TOKEN", &world.hosts[at].token));
        let status: Value = serde_json::from_str(&output.stdout).map_err(|_| format!("{output:?}"))?;
        let name = |problem: &Value| format!("{} {}", problem["Kind"], problem["Node"]).replace('"', "");
        let found: Vec<String> = status["Problems"].as_array().unwrap().iter().map(name).collect();
        let is_expected = found == expected && output.code == Some(code);
        is_expected.then_some(()).ok_or(format!("{:?}: {}", output.code, status["Problems"]))
    });
}

fn problem(world: &World, kind: &str, at: usize) -> String {
    format!("{kind} {}", world.hosts[at].name)
}

/// Waits until the metrics of an agent have this line.
fn wait_for_metric(world: &mut World, at: usize, line: &str) {
    world.wait(line, |world| {
        let text = world.api(at).send_as(ROOT, "GET", "/v1/agent/metrics?format=prometheus", b"")?;
        let text = String::from_utf8(text).unwrap();
        let name = line.split(['{', ' ']).next().unwrap();
        let found: Vec<&str> = text.lines().filter(|found| found.starts_with(name)).collect();
        found.contains(&line).then_some(()).ok_or(format!("{found:?}"))
    });
}

/// Waits until the health of autopilot and the metrics of all running servers have these values. Returns the health.
fn wait_for_health(world: &mut World, is_healthy: bool, tolerance: u64) -> Value {
    for at in world.servers("dc1") {
        if world.hosts[at].responds() {
            wait_for_metric(world, at, &format!("consul_autopilot_healthy {}", u8::from(is_healthy)));
            wait_for_metric(world, at, &format!("consul_autopilot_failure_tolerance {tolerance}"));
        }
    }
    world.wait("the health of autopilot", |world| {
        let health = health(world)?;
        let is_expected = health["Healthy"] == is_healthy && health["FailureTolerance"] == tolerance;
        if is_expected { Ok(health) } else { Err(health.to_string()) }
    })
}

/// Returns the health of autopilot, as the first client agent gets it. Its status is 429 if a server is not healthy.
fn health(world: &World) -> Result<Value, String> {
    let response =
        world.api(world.clients("dc1")[0]).exchange(ROOT, "GET", "/v1/operator/autopilot/health", b"");
    let (_, body) = response.map_err(|error| error.to_string())?;
    serde_json::from_slice(&body).map_err(|_| String::from_utf8_lossy(&body).into())
}

/// The threshold is long, so that a busy machine makes no server unhealthy.
const AUTOPILOT: &str = r#"autopilot { min_quorum = 3, last_contact_threshold = "5s" }"#;

fn faults_of_a_follower_are_shown_at_a_client_agent() {
    World::run(&[(3, 1)], AUTOPILOT, |world| {
        let (client, leader) = (3, world.leader("dc1"));
        let follower = (leader + 1) % 3;
        let settings =
            world.wait("the settings", |world| world.api(client).get("/v1/operator/autopilot/configuration"));
        assert_eq!((&settings["MinQuorum"], &settings["LastContactThreshold"]), (&json!(3), &json!("5s")));
        wait_for_health(world, true, 1);
        wait_for_status(world, client, 0, &[]);
        let (status, _) = world.api(client).exchange("", "GET", "/v1/agent/problems", b"").unwrap();
        assert_eq!(status, 403, "a client without a token sees no problems");

        world.fill_disk(follower, 1024);
        wait_for_status(world, client, 1, &[problem(world, "disk_full", follower)]);
        wait_for_metric(world, follower, r#"lictor_problems{kind="disk_full"} 1"#);
        wait_for_health(world, false, 0);
        world.free_disk(follower);
        wait_for_status(world, client, 0, &[]);

        // The agent loads the files, and keeps its connections.
        let expired = Authority::new().issue_expired(&["server.dc1.consul"]);
        let data = world.hosts[follower].data();
        let folder = data.ancestors().nth(2).unwrap();
        fs::write(folder.join("agent.pem"), &expired.certificate).unwrap();
        fs::write(folder.join("agent-key.pem"), &expired.key).unwrap();
        wait_for_metric(world, follower, r#"lictor_problems{kind="certificate_expired"} 1"#);
        wait_for_status(world, client, 1, &[problem(world, "certificate_expired", follower)]);

        world.kill(follower);
        wait_for_status(world, client, 1, &[problem(world, "server_unhealthy", follower)]);
        wait_for_health(world, false, 0);
        world.wait("the status in gossip", |world| {
            let health = health(world)?;
            let is_right = |server: &Value| match server["Name"] == *world.hosts[follower].name {
                true => server["SerfStatus"] == "failed" && server["Healthy"] == false,
                false => server["SerfStatus"] == "alive" && server["Healthy"] == true,
            };
            let servers = health["Servers"].as_array().unwrap();
            (servers.len() == 3 && servers.iter().all(is_right)).then_some(()).ok_or(health.to_string())
        });
    });
}

fn killed_leader_is_removed_while_the_others_stay_healthy_and_write() {
    World::run(
        &[(3, 1)],
        r#"autopilot { server_stabilization_time = "3s", last_contact_threshold = "5s" }"#,
        |world| {
            let (client, leader) = (3, world.leader("dc1"));
            wait_for_health(world, true, 1);
            world.kill(leader);
            world.wait("a token", |world| {
                let written = world.api(client).put("/v1/acl/token", "{}");
                assert!(!format!("{written:?}").contains("older version"), "{written:?}");
                written
            });
            let health = wait_for_health(world, true, 0);
            assert_eq!(health["Servers"].as_array().unwrap().len(), 2, "{health}");
        },
    );
}

fn servers_show_a_mass_failure_and_client_agents_their_lagging_replica() {
    World::run(&[(1, 3)], "lictor { mass_failure_guard { members_min = 2 } }", |world| {
        wait_for_status(world, 1, 0, &[]);
        world.cut_off(&[0]);
        wait_for_status(world, 0, 1, &["mass_failure ".into()]);
        wait_for_metric(world, 0, r#"lictor_problems{kind="mass_failure"} 1"#);
        world.wait("a replica that lags", |world| {
            let output = run(world.cli(1, &["status"]).env("CONSUL_HTTP_TOKEN", &world.hosts[1].token));
            let is_shown = output.stdout.contains("replica_lags");
            (is_shown && !output.is_success()).then_some(()).ok_or(format!("{output:?}"))
        });
    });
}

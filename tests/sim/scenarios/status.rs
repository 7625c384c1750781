//! What `lictor status`, the metrics and the health of autopilot say while things fail.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use crate::{
    site::{self, Site},
    support::{
        authority::Authority,
        host::{Host, addresses, three_servers},
        run, run_cli,
        security::ROOT,
        system::Instant,
        wait_for,
    },
    world::World,
};

scenarios![
    faults_of_a_follower_are_shown_at_a_client_agent,
    killed_leader_is_removed_while_the_others_stay_healthy_and_write,
    servers_show_a_mass_failure_and_client_agents_their_lagging_replica,
    waiting_ends_when_a_new_server_votes,
    waiting_for_lictor_ignores_failing_checks_but_not_failed_agents,
    route_has_only_what_the_token_may_read,
    token_that_sees_no_node_gets_the_verdict_unknown,
    route_answers_without_a_leader_and_without_servers,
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

fn waiting_ends_when_a_new_server_votes() {
    let servers = three_servers();
    servers[0].run(&["operator", "autopilot", "set-config", "-server-stabilization-time=40s"]);
    let mut yew = Host::new("yew");
    yew.start(&addresses(&servers), &["-server"]);
    let status = |flags: &[&str]| run_cli(&servers[0], &[&["status"], flags].concat());
    let is_joining =
        || matches!(status(&[]), (output, _, 0) if output.contains("no vote yet: yew")).then_some(());
    wait_for("a green status with the new server", is_joining, || status(&[]).0);

    let start = Instant::now();
    let (output, errors, code) = status(&["-wait=10s"]);
    assert!(
        code == 1 && output.contains("no vote yet: yew") && errors.contains("within 10s"),
        "{output}{errors}"
    );
    assert_eq!(start.elapsed().as_secs(), 10);

    let (output, _, code) = status(&["-wait=5m"]);
    assert!(code == 0 && output.contains("4 of 4 alive"), "{output}");
    assert!(servers[0].peers().contains("yew voter") && start.elapsed() < Duration::from_secs(60));
}

/// Returns the registration of an instance with a critical check.
fn failing_instance(node: &str, service: &str) -> String {
    let check = json!({"Name": service, "ServiceID": service, "Status": "critical"});
    json!({"Node": node, "Address": "192.0.2.1", "Service": {"Service": service}, "Check": check}).to_string()
}

fn waiting_for_lictor_ignores_failing_checks_but_not_failed_agents() {
    World::run(&[(1, 2)], "", |world| {
        world.wait("the instance", |world| {
            world.api(0).put("/v1/catalog/register", &failing_instance("nas", "db"))
        });
        assert_eq!(run(&mut world.cli(1, &["status", "-wait=5s"])).code, Some(1));
        let output = run(&mut world.cli(1, &["status", "-wait=30s", "-lictor-only"])).success();
        assert!(output.contains("DOWN"), "{output}");
        world.kill(2);
        world.wait("the failed agent", |world| {
            let output = run(&mut world.cli(1, &["status", "-lictor-only"]));
            (output.code == Some(1)).then_some(()).ok_or(output.text())
        });
    });
}

fn route_has_only_what_the_token_may_read() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let admin = oak.token("admin");
    for (node, service) in [("nas", "shop"), ("nas", "payroll"), ("vault", "shop")] {
        assert_eq!(
            oak.request(&admin, "PUT", "/v1/catalog/register", &failing_instance(node, service)).0,
            200
        );
    }
    let limited =
        oak.token_with("node \"nas\" { policy = \"read\" }\nservice \"shop\" { policy = \"read\" }");
    let wait = |token: &str| ash.run(&["status", "-wait=20s", "-lictor-only", "-token", token]).code;
    assert_eq!([wait(&admin), wait(&limited)], [Some(0), Some(2)], "the votes of hidden servers are unknown");
    for site in [&oak, &ash] {
        let get = |token: &str| site.request(token, "GET", "/v1/agent/status", "");
        wait_for("the history", || get(&limited).1.contains("Since").then_some(()), || get(&limited).1);
        let all = ["nas", "shop", "payroll", "vault", "oak", "ash"];
        for (token, verdict, names) in
            [(&*admin, "failing", &all[..]), (&limited, "failing", &all[..2]), ("", "unknown", &[])]
        {
            let (_, body) = get(token);
            let found = all.into_iter().filter(|name| body.contains(&format!(":\"{name}\"")));
            assert_eq!(Vec::from_iter(found), names, "{body}");
            assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["Verdict"], verdict, "{body}");
        }
        assert_eq!(get("no-such-token").0, 403);
    }
}

fn token_that_sees_no_node_gets_the_verdict_unknown() {
    let oak = Site::joined("oak", &[]);
    drop(Site::joined("ash", &[&oak.invite(&[])]));
    oak.wait_for_problem(&["ash"]);
    let token = oak.token_with("operator = \"read\"\nagent_prefix \"\" { policy = \"read\" }");
    let status = oak.run(&["status", "-token", &token]);
    assert!(status.code == Some(2) && status.stdout.contains("the state of the hosts"), "{}", status.text());
}

fn route_answers_without_a_leader_and_without_servers() {
    let [first, second, third] = site::servers();
    let fir = Site::joined("fir", &[&first.invite(&[])]);
    fir.run(&["status", "-wait=1m"]).success();
    let assert_verdict = |site: &Site, is_cut_off: bool, secs_max: u64| {
        let start = Instant::now();
        let (_, body) = site.request(&fir.token("host"), "GET", "/v1/agent/status", "");
        assert!(start.elapsed().as_secs() <= secs_max, "{:?}", start.elapsed());
        let status: Value = serde_json::from_str(&body).expect(&body);
        let found =
            json!([status["LictorVerdict"], status["Leader"], status["CutOff"], status["Nodes"]["Total"]]);
        assert_eq!(found, json!(["failing", "", is_cut_off, 4]));
    };
    drop([first, second]);
    site::sleep(15);
    assert_verdict(&third, false, 1);
    assert_verdict(&fir, false, 1);
    drop(third);
    assert_verdict(&fir, true, 10);
    assert!(fir.run(&["status", "-wait=1ms"]).stdout.contains("NO CONTACT"));
}

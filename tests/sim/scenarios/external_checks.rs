//! The leader runs the checks of hosts without an agent.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    task::{Context, Waker},
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    simulator::{links::links, tcp::Listener},
    support::{
        run,
        security::ROOT,
        system::{Instant, thread},
    },
    world::{PRIMARY, World},
};
use lictor_io::sim::Listener as _;

scenarios![
    failure_counts_if_a_second_server_confirms_it_or_none_can,
    new_leader_and_repeated_registration_change_no_status,
    checks_are_left_to_consul_esm_while_it_holds_its_lock,
    check_that_nobody_runs_is_a_note_and_a_refused_one_is_a_problem,
    many_checks_write_nothing_and_delay_no_heartbeat_even_if_all_hang,
];

const CONFIG: &str = r#"lictor { external_checks { networks = ["10.96.0.0/24"] } }"#;
const OTHER_NETWORK: &str = r#"lictor { external_checks { networks = ["10.95.0.0/24"] } }"#;
const TARGET: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
/// The client agent. The hosts before it are the servers.
const CLIENT: usize = 3;

fn failure_counts_if_a_second_server_confirms_it_or_none_can() {
    World::run(&[(3, 1)], CONFIG, |world| {
        let target = listen(80);
        let flags = ["-external", "-name=pay", "-address=10.96.0.1", "-tcp=10.96.0.1:80", "-interval=2s"];
        let registered = run(world.cli(CLIENT, &["services", "register"]).args(flags));
        assert_eq!(
            registered.text(),
            "Registered service: pay\nIts check is passing: TCP connect 10.96.0.1:80: Success\n"
        );
        wait_for_dns(world, "pay", true);
        drop(target);
        wait_for_dns(world, "pay", false);
        let _target = listen(80);
        wait_for_dns(world, "pay", true);
        wait_for_status(world, 0, "");

        // Only the leader loses the target.
        let (leader, before) = (world.leader(PRIMARY), checks(world, "pay"));
        let host = &world.hosts[leader];
        links().cut(&[host.address, host.api.0], &[TARGET]);
        wait_for_status(world, 1, "check_disputed");
        sleep(60);
        assert_eq!(checks(world, "pay"), before);

        // The other servers apply their own settings.
        for at in world.others(&[leader, CLIENT]) {
            reload(world, at, OTHER_NETWORK);
        }
        wait_for_dns(world, "pay", false);
        links().heal();
        wait_for_status(world, 1, "differs from that of the leader");
        world.servers(PRIMARY).into_iter().for_each(|at| reload(world, at, CONFIG));
        wait_for_status(world, 0, "");

        let flags = ["-external", "-id=pay", "-address=10.96.0.1"];
        run(world.cli(CLIENT, &["services", "deregister"]).args(flags)).success();
        assert_eq!(checks(world, "pay"), json!([]));
    });
}

fn new_leader_and_repeated_registration_change_no_status() {
    World::run(&[(3, 1)], CONFIG, |world| {
        let _target = listen(80);
        let opposites = [registration("up", 80, "critical"), registration("down", 81, "passing")];
        opposites.iter().for_each(|body| register(world, body));
        wait_for_dns(world, "up", true);
        wait_for_dns(world, "down", false);
        let read = |world: &mut World| [checks(world, "up"), checks(world, "down")];
        let before = read(world);

        for _ in 0..2 {
            for body in &opposites {
                register(world, body);
                let transaction = json!([{"Check": {"Verb": "set", "Check": body["Check"]}}]).to_string();
                world.wait("a transaction", |world| world.api(CLIENT).put("/v1/txn", &transaction));
            }
            assert_eq!(read(world), before);
            let leader = world.leader(PRIMARY);
            world.kill(leader);
            opposites.iter().for_each(|body| register(world, body));
            sleep(20);
            world.start(leader);
            sleep(20);
            assert_eq!(read(world), before);
        }

        // A new definition runs at once, and removes an instance that stays critical.
        let mut removed = registration("up", 81, "passing");
        removed["Check"]["Definition"]["DeregisterCriticalServiceAfter"] = "90s".into();
        register(world, &removed);
        sleep(1);
        assert_eq!(checks(world, "up")[0]["Status"], "critical");
        sleep(80);
        assert_eq!(checks(world, "up")[0]["Status"], "critical");
        sleep(25);
        assert_eq!(read(world), [json!([]), before[1].clone()]);
    });
}

fn checks_are_left_to_consul_esm_while_it_holds_its_lock() {
    World::run(&[(3, 1)], CONFIG, |world| {
        let (api, _target) = (world.api(CLIENT), listen(80));
        register(world, &registration("pay", 80, "critical"));
        wait_for_dns(world, "pay", true);

        let session = api.put("/v1/session/create", "{}").unwrap()["ID"].as_str().unwrap().to_string();
        assert_eq!(api.put(&format!("/v1/kv/consul-esm/leader?acquire={session}"), ""), Ok(true.into()));
        wait_for_status(world, 0, "to consul-esm, because it holds the lock");
        register(world, &registration("pay", 80, "critical"));
        sleep(30);
        assert_eq!(checks(world, "pay")[0]["Status"], "critical");

        api.put(&format!("/v1/session/destroy/{session}"), "").unwrap();
        wait_for_dns(world, "pay", true);
    });
}

fn check_that_nobody_runs_is_a_note_and_a_refused_one_is_a_problem() {
    World::run(&[(3, 1)], "", |world| {
        let target = listen(80);
        register(world, &registration("pay", 80, "passing"));
        let start = r#"never checked: the check "pay" of pay on pay stays passing, because"#;
        for (config, code, reason) in [
            ("", 0, "its host has no agent, and lictor.external_checks.networks is not set"),
            (OTHER_NETWORK, 1, "10.96.0.1 is not in lictor.external_checks.networks"),
        ] {
            world.servers(PRIMARY).into_iter().for_each(|at| reload(world, at, config));
            let expected = format!("{start} {reason}");
            wait_for_status(world, code, &expected);
            for at in world.all() {
                world.wait("an explanation", |world| {
                    let explained = run(&mut world.cli(at, &["explain", "pay"])).text();
                    if explained.matches(&expected).count() == 1 { Ok(()) } else { Err(explained) }
                });
            }
        }
        assert_eq!(accept(&target), 0);

        // A client without rights learns neither names nor addresses.
        let token = world.api(0).put("/v1/acl/token", "{}").unwrap();
        let problems = world.wait("the problems", |world| {
            world.api(0).send_as(
                token["SecretID"].as_str().unwrap(),
                "GET",
                "/v1/operator/problems?unchecked",
                b"",
            )
        });
        let problems = String::from_utf8(problems).unwrap();
        assert!(
            problems.contains("check_refused") && !problems.contains("pay") && !problems.contains("10.96")
        );

        world.servers(PRIMARY).into_iter().for_each(|at| reload(world, at, CONFIG));
        assert!(!wait_for_status(world, 0, "").contains("never checked"));
        assert!(accept(&target) > 0);
    });
}

fn many_checks_write_nothing_and_delay_no_heartbeat_even_if_all_hang() {
    const COUNT: usize = 400;
    World::run(&[(3, 1)], CONFIG, |world| {
        let target = listen(80);
        let mut body = registration("pay", 80, "critical");
        let check = body["Check"].take();
        let numbered = |number: usize| {
            let mut check = check.clone();
            check["CheckID"] = number.to_string().into();
            check
        };
        body["Checks"] = (0..COUNT).map(numbered).collect();
        register(world, &body);
        wait_for_dns(world, "pay", true);
        let leader = world.leader(PRIMARY);
        let leader = world.api(leader);
        let raft = |key: &str| leader.get("/v1/agent/self").unwrap()["Stats"]["raft"][key].clone();
        let term = raft("term");
        assert!(term.is_string());

        let expect_no_writes = |world: &mut World| {
            let (before, commands) = (checks(world, "pay"), written_commands(world));
            sleep(30);
            assert_eq!(checks(world, "pay"), before);
            // Agents also write their coordinates.
            assert!(written_commands(world) - commands < 15.0);
        };
        sleep(10);
        accept(&target);
        expect_no_writes(world);
        assert!(accept(&target).abs_diff(3 * COUNT) < COUNT / 10, "each check runs once in its interval");

        links().absent.insert(IpAddr::V4(TARGET));
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(30) {
            let asked = Instant::now();
            leader.put("/v1/kv/key", "").unwrap();
            assert!(asked.elapsed() < Duration::from_millis(200), "a write waits for no probe");
            assert_eq!(leader.get("/v1/operator/autopilot/health").unwrap()["Healthy"], true);
            thread::park_timeout(Duration::from_millis(500));
        }
        let all = checks(world, "pay");
        assert!(all.as_array().unwrap().iter().all(|check| check["Status"] == "critical"));
        expect_no_writes(world);
        assert_eq!(raft("term"), term);
    });
}

fn listen(port: u16) -> Listener {
    Listener::bind((TARGET, port).into()).unwrap()
}

/// Closes the connections that have arrived, and returns their number.
fn accept(listener: &Listener) -> usize {
    let mut context = Context::from_waker(Waker::noop());
    (0..).take_while(|_| listener.poll_accept(&mut context).is_ready()).count()
}

fn sleep(secs: u64) {
    thread::park_timeout(Duration::from_secs(secs));
}

/// Returns the registration of a service on a node with the same name.
fn registration(name: &str, port: u16, status: &str) -> Value {
    let definition = json!({"TCP": format!("{TARGET}:{port}"), "Interval": "10s", "Timeout": "2s"});
    json!({
        "Node": name, "Address": TARGET, "NodeMeta": {"external-node": "true"}, "Service": {"Service": name},
        "Check": {"Node": name, "CheckID": name, "ServiceID": name, "Status": status, "Definition": definition},
    })
}

fn register(world: &mut World, body: &Value) {
    world.wait("a registration", |world| world.api(CLIENT).put("/v1/catalog/register", &body.to_string()));
}

fn reload(world: &World, at: usize, config: &str) {
    fs::write(world.hosts[at].folder.join("c.hcl"), config).unwrap();
    world.api(at).put("/v1/agent/reload", "").unwrap();
}

/// Returns the checks of a service, with their indexes.
fn checks(world: &mut World, service: &str) -> Value {
    world
        .wait("the checks", |world| world.api(CLIENT).get(&format!("/v1/health/checks/{service}?consistent")))
}

/// Returns the number of commands that the leader has written to its log, including those without an effect.
fn written_commands(world: &mut World) -> f64 {
    let leader = world.leader(PRIMARY);
    let metrics = world.api(leader).send_as(ROOT, "GET", "/v1/agent/metrics?format=prometheus", b"").unwrap();
    let metrics = String::from_utf8(metrics).unwrap();
    let value = metrics.lines().find_map(|line| line.strip_prefix("lictor_raft_entry_commands_sum "));
    value.unwrap().parse().unwrap()
}

fn wait_for_dns(world: &mut World, service: &str, is_answered: bool) {
    world.wait(service, |world| {
        let answer = world.api(CLIENT).resolve(&format!("{service}.service.consul"))?;
        if answer.addresses.contains(&TARGET) == is_answered { Ok(()) } else { Err(format!("{answer:?}")) }
    });
}

/// Waits until the status at the client agent has this exit code and contains this text. Returns its output.
fn wait_for_status(world: &mut World, code: i32, text: &str) -> String {
    world.wait("a status", |world| {
        let status = run(&mut world.cli(CLIENT, &["status"]));
        if status.code == Some(code) && status.stdout.contains(text) {
            Ok(status.stdout)
        } else {
            Err(status.text())
        }
    })
}

//! Restarts of the agent, reboots and absences of hosts from `lictor init`.

use std::io::Write;

use serde_json::json;

use crate::{
    simulator::{
        disk::Syncs,
        links::{Quality, links},
        now,
    },
    site::{Program, Site, addresses, servers, sleep, watch_closely, watch_name},
    support::{
        DEADLINE, Process, machine,
        system::{TcpStream, thread},
        try_request, wait_for,
    },
};

scenarios![
    restart_and_crash_keep_instances_sessions_and_history,
    first_answers_after_a_restart_are_right_in_both_datacenters,
    only_server_answers_for_other_datacenters_from_its_first_query,
    first_query_after_a_restart_gets_the_stored_replica_of_another_datacenter,
    frequent_changes_are_saved_twice_a_minute_and_at_a_stop,
    server_that_crashes_after_a_write_is_current_without_a_further_one,
    stopped_agent_fails_after_15_seconds_and_a_silent_one_sooner,
    ttl_keeps_running_across_a_restart_but_not_across_a_boot,
    changed_check_and_old_status_start_as_critical,
    shutdown_takes_instances_out_before_their_programs_stop_and_keeps_sessions,
    shutdown_without_servers_takes_at_most_5_seconds,
    host_that_does_not_return_stays_a_problem_until_it_is_removed,
    host_without_a_server_is_a_problem_and_one_in_maintenance_a_note,
    ephemeral_host_and_explicit_setting_leave_as_before,
    maint_waits_until_dns_shows_the_change,
    requests_of_both_datacenters_wait_for_the_restart_of_the_only_server,
    heartbeats_and_registrations_do_not_wait_for_a_stopped_server,
    stopping_server_finishes_a_write_to_its_slow_disk,
    restarting_agent_answers_queries_while_it_waits_for_a_slow_client,
    requests_wait_only_after_an_announcement_and_within_the_hold_timeout,
];

const DB: &str = "db.service.consul";

fn server_and_clients() -> [Site; 3] {
    let oak = Site::joined("oak", &[]);
    let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    sleep(5);
    [oak, ash, fir]
}

fn shut_down(site: &mut Site) {
    site.run(&["maint", "-shutdown"]).success();
    site.stop();
}

fn boot(site: &mut Site) {
    machine(&site.address.to_string()).disk.boot();
    site.restart();
}

fn restart_and_crash_keep_instances_sessions_and_history() {
    let [oak, elm, _yew] = servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    for mut site in [ash, elm] {
        let program = Program::start();
        let checks = Vec::from_iter((0..30).map(|_| json!({"tcp": program.address, "interval": "30s"})));
        site.define(&json!({"name": site.name, "checks": checks}));
        let name = format!("{}.service.consul", site.name);
        oak.wait_for_name(&name, &[&site]);
        let session = oak.create_session(&site, &[&format!("service:{}:30", site.name)]);
        sleep(5);
        let before = oak.run(&["events", "-service", site.name, "-since", "1h"]).success();

        for way in ["restart", "upgrade", "crash"] {
            if way == "restart" {
                assert_eq!(site.stop(), Some(i32::from(site.name == "elm")));
                watch_closely(&oak, &name, &[&site], 14);
            }
            site.agent = None;
            if way == "upgrade" {
                std::fs::remove_file(site.folder.join("data/recent-checks.json")).unwrap();
            }
            site.restart();
            watch_closely(&oak, &name, &[&site], 10);
            assert!(oak.has_session(&session), "{way} of {}", site.name);
        }
        assert_eq!(oak.run(&["events", "-service", site.name, "-since", "1h"]).success(), before);
    }
}

fn first_answers_after_a_restart_are_right_in_both_datacenters() {
    let [oak, elm, yew] = servers();
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    for site in &mut [ash, elm, oak] {
        site.wait_for_name("web.service.dc2.consul", &[&far]);
        site.stop();
        site.restart();
        assert_eq!(site.resolve("web.service.dc2.consul"), addresses(&[&far]), "at {}", site.name);

        // The stored catalog lacks this service.
        site.agent = None;
        yew.define(&json!({"name": site.name}));
        site.restart();
        assert_eq!(
            site.resolve(&format!("{}.service.consul", site.name)),
            addresses(&[&yew]),
            "at {}",
            site.name
        );
        sleep(15);
    }
}

/// A single server leads sooner than it finds the other servers.
fn only_server_answers_for_other_datacenters_from_its_first_query() {
    let mut oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    sleep(15);
    links().poor.push((far.address.into(), Quality { loss_percent: 0, delay_millis_max: 80 }));
    oak.stop();
    oak.restart();
    assert_eq!(oak.resolve("web.service.dc2.consul"), addresses(&[&far]));
}

/// The own catalog is current sooner than the slow disk has delivered all other replicas.
fn first_query_after_a_restart_gets_the_stored_replica_of_another_datacenter() {
    let mut oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let others = ["bay", "box", "elm", "far", "fen", "fig", "fir", "sea"]
        .map(|name| Site::joined(name, &[&oak.invite(&[&format!("-datacenter={name}")])]));
    sleep(15);
    for other in &others {
        ash.wait_for_name(&format!("web.service.{}.consul", other.name), &[other]);
    }
    sleep(15);

    // Only the client agent can still answer for `sea`, whose replica it loads last.
    let [.., sea] = &others;
    links().cut_off(oak.address, &[sea.address]);
    oak.stop();
    std::fs::remove_file(oak.folder.join("data/datacenters/sea.snapshot")).unwrap();
    oak.restart();
    machine(&ash.address.to_string()).disk.set_slowness(200);
    for round in 0..3 {
        ash.stop();
        ash.restart();
        assert_eq!(ash.resolve("web.service.sea.consul"), addresses(&[sea]), "round {round}");
    }
}

fn frequent_changes_are_saved_twice_a_minute_and_at_a_stop() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(60);
    let path = ash.folder.join("data/replica.snapshot");
    let mut versions = Vec::new();
    for port in 1..=40 {
        let body = json!({"Node": "db", "Address": "192.0.2.1", "Service": {"Service": "db", "Port": port}});
        oak.request(&oak.token("admin"), "PUT", "/v1/catalog/register", &body.to_string());
        sleep(2);
        versions.push(std::fs::read(&path).unwrap());
    }
    versions.dedup();
    assert!((3..=4).contains(&versions.len()), "{} versions in 80 seconds", versions.len());
    ash.stop();
    assert!(versions.last() != Some(&std::fs::read(&path).unwrap()), "the stop saves nothing");
}

/// The crash comes before the server has saved that the last entry of its log is committed.
fn server_that_crashes_after_a_write_is_current_without_a_further_one() {
    let [oak, mut elm, _yew] = servers();
    for name in ["db", "cache", "queue"] {
        sleep(20);
        let body = json!({"Node": name, "Address": "192.0.2.1", "Service": {"Service": name}});
        oak.request(&oak.token("admin"), "PUT", "/v1/catalog/register", &body.to_string());
        let name = format!("{name}.service.consul");
        wait_for("the service", || elm.resolve(&name).into_iter().next(), String::new);
        elm.agent = None;
        let start = now();
        elm.restart();
        assert_eq!(elm.resolve(&name).len(), 1, "{name}");
        assert!(now() - start < 1500, "{name}: {} ms", now() - start);
    }
}

fn stopped_agent_fails_after_15_seconds_and_a_silent_one_sooner() {
    let [oak, mut ash, fir] = server_and_clients();
    let secs_until_out = || {
        let start = now();
        oak.wait_for_name("web.service.consul", &[&oak, &fir]);
        (now() - start) / 1000
    };
    ash.stop();
    assert!((15..22).contains(&secs_until_out()));
    ash.restart();
    sleep(10);
    ash.agent = None;
    assert!((1..10).contains(&secs_until_out()), "the announcement has outlasted the restart");
}

fn ttl_keeps_running_across_a_restart_but_not_across_a_boot() {
    let [oak, mut ash, _fir] = server_and_clients();
    ash.define(&json!({"name": "db", "check": {"ttl": "60s"}}));
    let report = |ash: &Site| ash.request(&oak.token("admin"), "PUT", "/v1/agent/check/pass/service:db", "");
    report(&ash);
    sleep(40);
    ash.stop();
    ash.restart();
    watch_closely(&oak, DB, &[&ash], 12);
    sleep(10);
    watch_name(&[&oak], DB, &[], 1);

    report(&ash);
    shut_down(&mut ash);
    boot(&mut ash);
    watch_closely(&oak, DB, &[], 5);
    ash.restart();
    watch_closely(&oak, DB, &[], 5);
    report(&ash);
    oak.wait_for_name(DB, &[&ash]);
}

fn changed_check_and_old_status_start_as_critical() {
    let [oak, mut ash, _fir] = server_and_clients();
    for (change, expected) in [("none", 1), ("definition", 0), ("age", 0), ("boot", 0)] {
        // With the threshold, a check that has kept its status passes for another two intervals.
        let mut program = Program::start();
        let mut service = program.service("db", json!({"failures_before_critical": 3}));
        ash.define(&service);
        oak.wait_for_name(DB, &[&ash]);
        sleep(1);
        ash.stop();
        program.set_running(false);
        match change {
            "definition" => {
                service["check"]["timeout"] = "2s".into();
                ash.folder.write("db.json", &json!({"service": service}).to_string());
            }
            "age" => sleep(70),
            "boot" => machine(&ash.address.to_string()).disk.boot(),
            _ => {}
        }
        ash.restart();
        sleep(8);
        assert_eq!(oak.resolve(DB).len(), expected, "{change}");
    }
}

fn shutdown_takes_instances_out_before_their_programs_stop_and_keeps_sessions() {
    let [oak, mut ash, fir] = server_and_clients();
    let mut program = Program::start();
    ash.define(&program.service("db", json!({})));
    ash.define(&json!({"name": "alias", "check": {"alias_service": "db"}}));
    for service in ["db", "web"] {
        let meta = json!({"lictor-min-healthy": "100%", "lictor-below-min": "failing"});
        oak.administer("/v1/config", &json!({"Kind": "service-defaults", "Name": service, "Meta": meta}));
    }
    let ignored = ["serfHealth", "service:db", "_node_maintenance", lictor_catalog::HOST_SHUTDOWN];
    let query = json!({"Name": "any", "Service": {"Service": "db", "IgnoreCheckIDs": ignored}});
    oak.request(&oak.token("admin"), "POST", "/v1/query", &query.to_string());
    oak.wait_for_name("alias.service.consul", &[&ash]);
    fir.wait_for_name("any.query.consul", &[&ash]);
    let session = oak.create_session(&ash, &["service:db", "service:alias"]);

    // The holder of the session needs 30 s to stop.
    ash.run(&["maint", "-shutdown"]).success();
    watch_name(&[&oak, &ash, &fir], DB, &[], 30);
    ash.run(&["reload"]).success();
    assert!(ash.run(&["maint", "-disable"]).stderr.contains("until you restart its agent"));
    watch_name(&[&oak, &fir], "any.query.consul", &[], 2);
    assert!(oak.has_session(&session));
    program.set_running(false);
    assert_eq!(ash.stop(), Some(0));
    assert!(!oak.has_session(&session));

    watch_name(&[&oak, &fir], "web.service.consul", &[&oak, &fir], 70);
    let explained = fir.run(&["explain", "web.service.consul"]).text();
    assert!(explained.contains("its node ash has shut down") && explained.contains("2 of 3"), "{explained}");
    let past = oak.run(&["explain", "-at", "30s", "web.service.consul"]).text();
    assert!(past.starts_with("1 of 3") && past.contains("shut down"), "{past}");
    let status: serde_json::Value =
        serde_json::from_str(&oak.run(&["status", "-format=json"]).stdout).unwrap();
    let services = status["ServiceHealth"]["Items"].as_array().unwrap();
    assert!(
        services.iter().any(|service| service["Name"] == "db" && service["Condition"] == "down"),
        "{status}"
    );
    assert_eq!(status["LictorVerdict"], "healthy", "{status}");

    boot(&mut ash);
    sleep(1);
    watch_name(&[&oak, &fir], "web.service.consul", &[&oak, &ash, &fir], 5);
    watch_name(&[&oak, &fir], "alias.service.consul", &[], 1);
    program.set_running(true);
    sleep(1);
    watch_name(&[&oak, &fir], "alias.service.consul", &[&ash], 1);
}

fn shutdown_without_servers_takes_at_most_5_seconds() {
    let [oak, mut ash, fir] = server_and_clients();
    ash.define(&json!({"name": "db"}));
    fir.wait_for_name(DB, &[&ash]);
    // After this restart, the agent has not cached the rights of its token.
    ash.restart();
    sleep(10);
    links().cut_off(oak.address, &[ash.address, fir.address]);
    sleep(20);

    let start = now();
    ash.run(&["maint", "-shutdown"]).success();
    assert!(fir.resolve(DB).is_empty());
    ash.stop();
    assert!(now() - start <= 5000, "{} ms", now() - start);
    watch_name(&[&fir], DB, &[], 60);
}

fn host_that_does_not_return_stays_a_problem_until_it_is_removed() {
    let [mut oak, mut ash, mut fir] = server_and_clients();
    ash.define(&json!({"name": "db"}));
    shut_down(&mut ash);
    fir.agent = None;
    sleep(240);
    assert!(!oak.run(&["status"]).stdout.contains("host_missing"));
    sleep(80);
    let assert_missing = |oak: &Site| {
        let problems = oak.request(&oak.token("admin"), "GET", "/v1/operator/problems", "").1;
        for text in ["has been shut down for more than 5 min (its services: db, web)", "has not responded"] {
            assert!(problems.contains(text), "{problems}");
        }
        assert_eq!(oak.run(&["status", "-lictor-only"]).code, Some(1));
        oak.wait_for_problem(&["host_missing", "ash", "fir"]);
    };
    assert_missing(&oak);
    let metrics =
        oak.request(&format!("{}&format=prometheus", oak.token("admin")), "GET", "/v1/agent/metrics", "").1;
    assert!(metrics.contains("lictor_problems{kind=\"host_missing\"} 2"), "{metrics}");
    let token = oak.token_with(r#"node_prefix "" { policy = "read" } service "web" { policy = "read" }"#);
    let problems = oak.request(&token, "GET", "/v1/operator/problems", "").1;
    assert!(problems.contains("shut down") && !problems.contains("db"), "{problems}");

    // After this restart, gossip knows neither host.
    oak.restart();
    sleep(400);
    assert_missing(&oak);
    for name in ["ash", "fir"] {
        oak.run(&["remove", name]).success();
    }
    oak.run(&["status"]).success();
}

fn host_without_a_server_is_a_problem_and_one_in_maintenance_a_note() {
    let [oak, mut ash, fir] = server_and_clients();
    ash.run(&["maint", "-enable"]).success();
    shut_down(&mut ash);
    links().blocked_ports.insert((fir.address.into(), 8300));
    sleep(360);
    oak.wait_for_problem(&["fir", "is alive, but"]);
    links().heal();
    let status = oak.run(&["status", "-lictor-only", "-wait", "1m"]).success();
    assert!(status.contains("host_in_maintenance"), "{status}");

    boot(&mut ash);
    watch_name(&[&oak], "web.service.consul", &[&oak, &fir], 10);
}

fn ephemeral_host_and_explicit_setting_leave_as_before() {
    let [oak, mut ash, fir] = server_and_clients();
    let mut box_host = Site::joined("box", &[&oak.invite(&["-ephemeral"])]);
    ash.folder.write("leave.hcl", "leave_on_terminate = true");
    ash.restart();
    sleep(10);
    for site in [&mut ash, &mut box_host] {
        assert!(site.run(&["maint", "-shutdown"]).success().contains("Nothing has changed"));
        assert_eq!(site.stop(), Some(0));
    }
    fir.run(&["leave"]).success();
    assert_eq!(oak.run(&["catalog", "nodes"]).success().lines().count(), 2);
    sleep(320);
    assert_eq!(oak.run(&["status"]).success().matches("host_left").count(), 2);
}

fn maint_waits_until_dns_shows_the_change() {
    let [oak, ash, fir] = server_and_clients();
    let mut program = Program::start();
    ash.folder.write("ttl.hcl", r#"dns_config { service_ttl { "d*" = "7s" } }"#);
    ash.define(&program.service("db", json!({"interval": "1h"})));
    fir.wait_for_name(DB, &[&ash]);
    let maint = |flag| ash.run(&["maint", flag, "-service", "db", "-wait", "-timeout", "3s"]);

    let start = now();
    maint("-enable").success();
    assert!(fir.resolve(DB).is_empty() && now() - start > 7000);
    // The check of a last instance still passes.
    program.set_running(false);
    let mut waiting =
        Process::start(&mut ash.command(&["maint", "-disable", "-service=db", "-wait", "-timeout=3s"]));
    watch_closely(&fir, DB, &[], 2);
    let failed = waiting.finish(DEADLINE);
    assert!(!failed.is_success() && failed.stderr.contains("\"service:db\" is critical"), "{failed:?}");
    program.set_running(true);
    maint("-disable").success();
    assert_eq!(fir.resolve(DB), addresses(&[&ash]));

    drop(oak);
    let failed = maint("-enable");
    assert!(!failed.is_success() && failed.stderr.contains("DNS does not show it"), "{failed:?}");
}

/// Returns a function that sends one request about dc1 through an agent. `path` ends with `?` or `&`.
fn requester(
    through: &Site,
    oak: &Site,
    method: &'static str,
    path: &str,
) -> impl Fn() -> (u16, String) + use<> {
    let address = (through.address, 8500).into();
    let path = format!("/v1/{path}dc=dc1&token={}", oak.token("admin"));
    move || try_request(address, method, &path, "").unwrap()
}

fn requests_of_both_datacenters_wait_for_the_restart_of_the_only_server() {
    let [mut oak, ash, _fir] = server_and_clients();
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    oak.administer("/v1/kv/a", &json!(1));
    let end = now() + 40_000;
    let mut clients = Vec::new();
    for (method, path) in [
        ("PUT", "session/create?"),
        ("GET", "kv/a?"),
        ("GET", "kv/a?index=999999&wait=20s&"),
        ("GET", "health/service/web?index=999999&wait=20s&"),
    ] {
        for site in [&ash, &far] {
            // A session needs a node of its datacenter.
            let path = if site.name == "far" && method == "PUT" { "kv/b?" } else { path };
            let send = requester(site, &oak, method, path);
            let name = site.name;
            clients.push(thread::spawn(move || {
                let responses = std::iter::repeat_with(send)
                    .inspect(|(status, body)| assert_eq!(*status, 200, "{path} at {name}: {body}"));
                1 + responses.take_while(|_| now() < end).count()
            }));
        }
    }
    for secs in [0, 4] {
        sleep(10);
        oak.stop();
        sleep(secs);
        oak.restart();
    }
    let counts = Vec::from_iter(clients.into_iter().map(|client| client.join().unwrap()));
    let (_, sessions) = requester(&ash, &oak, "GET", "session/list?")();
    assert_eq!(sessions.matches("CreateIndex").count(), counts[0], "each write has happened once");
}

fn stopping_server_finishes_a_write_to_its_slow_disk() {
    let [mut oak, ash, _fir] = server_and_clients();
    machine(&oak.address.to_string()).disk.set_syncs(Syncs::Take(3500));
    let write = thread::spawn(requester(&ash, &oak, "PUT", "kv/a?"));
    oak.stop();
    assert_eq!(write.join().unwrap(), (200, "true".into()));
}

/// A resolver gives up after 5 seconds, so the next agent would come too late for these queries.
fn restarting_agent_answers_queries_while_it_waits_for_a_slow_client() {
    let [oak, elm, yew] = servers();
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    yew.define(&json!({"name": "db"}));
    let token = oak.token("admin");
    for site in &mut [ash, elm, oak] {
        site.wait_for_name(DB, &[&yew]);
        site.wait_for_name("web.service.dc2.consul", &[&far]);
        let mut slow_client = TcpStream::connect((site.address, 8500).into()).unwrap();
        write!(slow_client, "PUT /v1/kv/a?token={token} HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n1")
            .unwrap();
        sleep(1);

        site.agent.as_ref().unwrap().signal("TERM");
        watch_closely(site, DB, &[&yew], 2);
        watch_closely(site, "web.service.dc2.consul", &[&far], 2);
        let api = TcpStream::connect((site.address, 8500).into());
        assert!(api.is_err(), "{} has not begun to stop", site.name);

        site.agent.as_mut().unwrap().exit_code();
        site.restart();
        sleep(15);
    }
}

fn requests_wait_only_after_an_announcement_and_within_the_hold_timeout() {
    let [mut oak, ash, _fir] = server_and_clients();
    let write = requester(&ash, &oak, "PUT", "kv/a?");
    for (is_announced, expected_millis) in [(true, 7000..7700), (false, 0..500)] {
        wait_for("a write", || (write().0 == 200).then_some(()), || write().1);
        if is_announced {
            oak.stop();
        }
        oak.agent = None;
        sleep(1);
        let start = now();
        assert_eq!(write().0, 500);
        assert!(expected_millis.contains(&(now() - start)), "{} ms", now() - start);
        oak.restart();
    }
}

fn heartbeats_and_registrations_do_not_wait_for_a_stopped_server() {
    let [mut oak, ash, _fir] = server_and_clients();
    ash.define(&json!({"name": "db", "check": {"ttl": "5s"}}));
    let heartbeat = requester(&ash, &oak, "PUT", "agent/check/pass/service:db?");
    heartbeat();
    oak.stop();
    for round in 0..40 {
        let start = now();
        ash.define(&json!({"name": format!("other-{round}")}));
        assert_eq!(heartbeat().0, 200);
        assert!(now() < start + 3000, "round {round} took {} ms", now() - start);
        watch_name(&[&ash], DB, &[&ash], 1);
    }
}

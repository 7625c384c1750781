//! Agents watch the ports of their hosts, to run checks early and to compare the published addresses.

use std::time::Duration;

use serde_json::json;

use crate::{
    simulator::now,
    site::{Program, Site, sleep, watch_name},
    support::system::thread,
};

scenarios![
    dns_follows_a_port_that_closes_and_opens,
    early_failure_does_not_count_where_it_would_do_harm,
    crash_loop_causes_few_writes,
    service_that_listens_only_on_loopback_is_a_problem,
];

const DB: &str = "db.service.consul";

/// Returns a server with an instance of `db`, and a client agent.
fn hosts() -> [Site; 2] {
    let oak = Site::joined("oak", &[]);
    oak.define(&json!({"name": "db"}));
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    [oak, ash]
}

fn dns_follows_a_port_that_closes_and_opens() {
    let [oak, ash] = hosts();
    let mut program = Program::start();
    let target = format!("-tcp={}", program.address);
    ash.run(&["services", "register", "-token", &oak.token("admin"), "-name=db", &target, "-interval=1h"])
        .success();
    oak.wait_for_name(DB, &[&oak, &ash]);
    let mut times = Vec::new();
    for is_running in [false, true].repeat(15) {
        thread::park_timeout(Duration::from_millis(fastrand::u64(15_000..16_000)));
        program.set_running(is_running);
        let start = now();
        while oak.resolve(DB).len() != 1 + usize::from(is_running) {
            assert!(now() < start + 1000, "DNS has not followed");
        }
        times.push(now() - start);
    }
    times.sort();
    assert!(times[times.len() / 2] <= 250, "{times:?}");
    assert_eq!(program.connections(), 1, "only the check itself connects");
}

fn early_failure_does_not_count_where_it_would_do_harm() {
    let [oak, mut ash] = hosts();
    for case in ["harmless", "threshold", "session", "last", "off"] {
        if case == "off" {
            ash.folder.write("off.hcl", "lictor { watch_listeners = false }");
            ash.restart();
        }
        let mut program = Program::start();
        let threshold = if case == "threshold" { 2 } else { 0 };
        let check = json!({"interval": "1h", "failures_before_critical": threshold});
        ash.define(&program.service(case, check));
        if case != "last" {
            oak.define(&json!({"name": case}));
        }
        sleep(2);
        if case == "session" {
            oak.create_session(&ash, &["service:session"]);
        }
        for is_running in [false, true, false] {
            program.set_running(is_running);
            sleep(1);
        }
        let expected: &[&Site] = match case {
            "harmless" => &[&oak],
            "last" => &[&ash],
            _ => &[&oak, &ash],
        };
        watch_name(&[&oak], &format!("{case}.service.consul"), expected, 2);
    }
}

fn crash_loop_causes_few_writes() {
    let [_oak, ash] = hosts();
    let mut program = Program::start();
    ash.define(&program.service("db", json!({"interval": "1h"})));
    sleep(2);
    for is_running in [false, true].repeat(60) {
        program.set_running(is_running);
        sleep(1);
    }
    // Three recoveries at once, and then one in 30 s.
    let changes = ash.log().matches("Check is now").count();
    assert!((8..=15).contains(&changes), "{changes}");
}

fn service_that_listens_only_on_loopback_is_a_problem() {
    let join = |name, last, arguments: &[&str]| {
        let site = Site::new(name);
        site.set_host_address(Some([10, 0, 0, last].into()));
        site.join(arguments)
    };
    let oak = join("oak", 1, &[]);
    let ash = join("ash", 2, &[&oak.invite(&["-services=web,db"])]);
    let program = Program::start();
    let mut service = program.service("db", json!({}));
    ash.define(&service);
    oak.wait_for_problem(&["service_listens_elsewhere", "10.0.0.2:", &program.address.to_string()]);
    let explained = oak.run(&["explain", DB]).text();
    assert!(explained.contains("but listens at"), "{explained}");

    service["address"] = "127.0.0.1".into();
    ash.define(&service);
    oak.wait_for_status(|status| status.is_success() && status.stdout.contains("loopback_published"));

    service["address"] = "".into();
    service["connect"] = json!({"sidecar_service": {}});
    ash.define(&service);
    sleep(60);
    assert!(!oak.run(&["status", "-lictor-only"]).success().contains("loopback_published"));
}

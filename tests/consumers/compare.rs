//! Runs `benches/compare` with very little data, so that it keeps working with the agent, wrk and dnsperf.

use std::fs;

use crate::support::{Folder, fresh_network, lictor_path, piped, require, run};

/// One row of each kind of workload, and the unit of its figure.
const ROWS: [(&str, &str); 10] = [
    ("memory of the client agent", "MB"),
    ("read different keys", "µs"),
    ("`/v1/health/service?stale&tag=t1`, 5 of 10 instances", "µs"),
    ("DNS over UDP, 3 addresses", "µs"),
    ("write a key, one client", "µs"),
    ("`/v1/catalog/services`, 300 instances", "µs"),
    ("one change wakes 20 blocking queries", "ms"),
    ("start of 2 agents, until all are healthy", "s"),
    ("CPU time of all agents until then", "s"),
    ("reconnection of 2 agents after the leader is killed", "s"),
];

#[test]
fn each_route_of_the_comparison_has_the_expected_response() {
    require!("python3", "openssl");
    let [first, second, third] = fresh_network();
    let mut command = piped("benches/compare");
    command.arg(format!("debug={}", lictor_path())).arg(format!("--net={first}.{second}.{third}"));
    let table = run(command.args(["--tiny", "--secure", "--seconds=0.02", "--only=route-*"])).success();
    for label in
        ["`GET /v1/health/state/critical`, blocking", "DNS `mixed`", "`kv get a`", "`PUT /v1/acl/token`"]
    {
        let row = table.lines().find(|line| line.starts_with(&format!("| {label} | ")));
        assert!(row.is_some_and(|row| row.ends_with(" µs |")), "no figure for {label}:\n{table}");
    }
}

#[test]
fn comparison_measures_secured_agents_and_removes_their_files() {
    require!("python3", "wrk", "dnsperf", "openssl");
    let (temporary, output) = (Folder::new(), Folder::new());
    let [first, second, third] = fresh_network();
    let mut command = piped("benches/compare");
    command.arg(format!("debug={}", lictor_path())).arg(format!("--net={first}.{second}.{third}"));
    command.args(["--tiny", "--secure", "--seconds=0.2", "--agents=2"]);
    command.arg("--only=memory,kv-different,health-tag,dns-udp,write-1,services-tenfold,blocking,agents*");
    command.arg("--svg").arg(output.join("chart.svg")).env("TMPDIR", &temporary);
    let finished = run(&mut command);
    finished.success();
    let table = finished.stdout;

    assert!(
        table.starts_with("| Workload | debug (") && table.contains(env!("CARGO_PKG_VERSION")),
        "{table}"
    );
    for (label, unit) in ROWS {
        let (start, end) = (format!("| {label} | "), format!(" {unit} |"));
        let figure = table.lines().find_map(|line| line.strip_prefix(&start)?.strip_suffix(&end));
        let figure = figure.and_then(|figure| figure.replace(',', "").parse::<f64>().ok());
        assert!(figure.is_some_and(|figure| figure > 0.0), "no figure for {label}:\n{table}");
    }
    let chart = fs::read_to_string(output.join("chart.svg")).unwrap();
    assert!(chart.contains(">read different keys</text>"), "{chart}");
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0, "the data directories are removed");
}

//! Tests `lictor prometheus`, and the alerts and the dashboard of `examples/monitoring`, with Debian's Prometheus. It runs
//! beside a client agent of a datacenter from `lictor init`. Also tests the queries and alerts that were written for Consul.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fs::{self, Permissions},
    net::SocketAddr,
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        process::CommandExt,
    },
};

use hickory_proto::rr::RecordType;
use serde_json::Value;

use crate::support::{
    Finished, Folder, Process, ask, examples, piped, require, run, site::Site, try_request, wait_for,
};

const FAILING: &str = r#"service { name = "web" port = 80 check { tcp = "127.0.0.1:1" interval = "1s" } }"#;
const FORMER: &str = "# The file of the package.\n";

/// Alerts with the thresholds that Consul's manual recommends. They continue the list of groups in `alerts.yml`.
const CONSUL_ALERTS: &str = r#"
  - name: consul
    rules:
      - {alert: ConsulCandidate, expr: 'increase(consul_raft_state_candidate[1m]) > 0'}
      - {alert: ConsulNewLeader, expr: 'increase(consul_raft_state_leader[1m]) > 0'}
      - {alert: ConsulNoContact, expr: 'consul_raft_leader_lastContact{quantile="0.9"} > 200'}
"#;

/// The counters of which Consul's Grafana dashboard shows the rate, without those of elections.
const CONSUL_RATES: [&str; 7] = [
    "consul_raft_apply",
    "consul_dns_domain_query_count",
    "consul_kvs_apply_count",
    "consul_acl_ResolveToken_count",
    "consul_acl_apply_count",
    "consul_catalog_register_count",
    "consul_catalog_deregister_count",
];

/// The summaries of that dashboard, and then those of the key metrics in Consul's manual.
const CONSUL_SUMMARIES: [&str; 15] = [
    "consul_raft_commitTime",
    "consul_raft_leader_lastContact",
    "consul_dns_domain_query",
    "consul_dns_ptr_query",
    "consul_kvs_apply",
    "consul_txn_apply",
    "consul_acl_ResolveToken",
    "consul_acl_apply",
    "consul_catalog_register",
    "consul_catalog_deregister",
    "consul_raft_thread_main_saturation",
    "consul_raft_thread_fsm_saturation",
    "consul_raft_boltdb_storeLogs",
    "consul_raft_boltdb_logsPerBatch",
    "consul_raft_boltdb_writeCapacity",
];

/// The other series of both that are above 0 in a healthy datacenter from `lictor init`.
const CONSUL_VALUES: [&str; 10] = [
    "consul_autopilot_healthy",
    "consul_raft_state_candidate",
    "consul_raft_state_leader",
    "consul_server_isLeader",
    "consul_raft_leader_oldestLogAge",
    "consul_mesh_active_root_ca_expiry",
    "consul_mesh_active_signing_ca_expiry",
    "consul_runtime_alloc_bytes",
    "consul_runtime_sys_bytes",
    "consul_client_rpc",
];

fn example(name: &str) -> String {
    fs::read_to_string(examples().join("monitoring").join(name)).unwrap()
}

/// Replaces the text after each occurrence of `key` up to the end of its line.
fn with_value(text: &str, key: &str, value: &str) -> String {
    assert!(text.contains(key), "{key} in {text}");
    let lines = text.lines().map(|line| match line.split_once(key) {
        Some((before, _)) => format!("{before}{key}{value}\n"),
        None => format!("{line}\n"),
    });
    lines.collect()
}

/// Returns the user and the group of Prometheus' package, if this test may change to them.
fn package_user() -> Option<(u32, u32)> {
    let users = fs::read_to_string("/etc/passwd").unwrap();
    let fields: Vec<&str> = users.lines().find(|line| line.starts_with("prometheus:"))?.split(':').collect();
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    is_root.then(|| (fields[2].parse().unwrap(), fields[3].parse().unwrap()))
}

struct Prometheus {
    process: Process,
    address: SocketAddr,
    /// What `lictor prometheus` has written to standard error.
    warnings: String,
    /// Replaces `/etc/prometheus`.
    folder: Folder,
}

impl Prometheus {
    /// Runs the steps of the manual on `host`. Only the intervals are shortened.
    fn start(host: &Site, first_server: &Site) -> Prometheus {
        let manual = fs::read_to_string("docs/operate/monitoring.md").unwrap();
        let steps: Vec<&str> = manual.lines().filter_map(|line| line.strip_prefix("ash$ sudo ")).collect();
        let [write, "systemctl restart prometheus"] = steps[..] else { panic!("the steps are {steps:?}") };

        // The first step replaces the file of the package.
        let folder = Folder::new();
        folder.write("prometheus.yml", FORMER);
        let write = write.replace("/etc/prometheus", &folder.to_string_lossy());
        let words: Vec<&str> = write.strip_prefix("lictor ").unwrap().split(' ').collect();
        let written = run(host.command(&words).current_dir(first_server.folder.join("keys")));
        assert!(written.success().contains("sudo systemctl restart prometheus"));
        let file = folder.join("prometheus.yml");
        let config = fs::read_to_string(&file).unwrap();
        fs::write(&file, with_value(&config, "_interval: ", "2s")).unwrap();
        let alerts = with_value(&example("alerts.yml"), " for: ", "1s") + CONSUL_ALERTS;
        folder.write("lictor-alerts.yml", &alerts);

        // The second step starts it as its unit does.
        let address = (host.address, 9090).into();
        let mut command = piped("prometheus");
        command
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--web.listen-address={address}"));
        fs::create_dir(folder.join("data")).unwrap();
        fs::set_permissions(folder.join("data"), Permissions::from_mode(0o777)).unwrap();
        if let Some((user, group)) = package_user() {
            command.uid(user).gid(group);
        }
        let process = Process::start(command.arg("--storage.tsdb.path=data").current_dir(&folder));
        Prometheus { process, address, warnings: written.stderr, folder }
    }

    /// Returns the series of a query. It has none while Prometheus starts.
    fn query(&self, query: &str) -> Vec<Value> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let path = format!("/api/v1/query?query={encoded}");
        let (status, body) = try_request(self.address, "GET", &path, "").unwrap_or_default();
        assert_ne!(status, 400, "{query}: {body}");
        let response: Value = serde_json::from_str(&body).unwrap_or_default();
        response["data"]["result"].as_array().cloned().unwrap_or_default()
    }

    /// Returns some labels and the value of each series of a query.
    fn rows(&self, query: &str, labels: &[&str]) -> BTreeSet<String> {
        let row = |series: &Value| {
            let cells = labels.iter().map(|label| &series["metric"][label]).chain([&series["value"][1]]);
            cells.map(|cell| cell.as_str().unwrap_or("-")).collect::<Vec<_>>().join(" ")
        };
        self.query(query).iter().map(row).collect()
    }

    fn state(&self) -> String {
        let targets = try_request(self.address, "GET", "/api/v1/targets", "").unwrap_or_default().1;
        format!("{targets}\n{}", self.process.log())
    }

    fn wait_for_rows(&self, query: &str, labels: &[&str], expected: &[&str]) {
        let rows = || self.rows(query, labels);
        let is_expected = || rows().iter().eq(expected.iter().copied()).then_some(());
        wait_for(&format!("{expected:?}"), is_expected, || format!("{:?}\n{}", rows(), self.state()));
    }

    fn wait_for_targets(&self, expected: &[&str]) {
        self.wait_for_rows("up", &["node", "datacenter", "role"], expected);
    }
}

#[test]
fn targets_follow_the_agents_of_the_datacenter() {
    require!("prometheus");
    let oak = Site::start("oak", &[]);
    let invitation = oak.invite(&["-uses=3"]);
    let ash = Site::start("ash", &[&invitation]);
    let mut yew = Site::start("yew", &["-no-https", &invitation]);
    ash.run_until(&["members"], |members| members.stdout.contains(yew.name));

    // A host without admin.token says what to do, and prints no configuration.
    let refused = run(&mut ash.command(&["prometheus"]));
    assert_eq!((refused.code, &*refused.stdout), (Some(1), ""));
    assert!(refused.stderr.contains("-token-file"), "{refused:?}");

    let prometheus = Prometheus::start(&ash, &oak);
    let warnings = &prometheus.warnings;
    assert!(warnings.contains("without HTTPS: yew. Run `sudo lictor init -https`"), "{warnings}");
    assert!(!warnings.contains("closed to other users"), "{warnings}");

    // Other users cannot read the file, whose token may only read. The former file is kept.
    let file = prometheus.folder.join("prometheus.yml");
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o027, 0);
    assert_eq!(fs::read_to_string(prometheus.folder.join("prometheus.yml.1")).unwrap(), FORMER);
    let config = fs::read_to_string(&file).unwrap();
    let token = config.lines().find_map(|line| line.trim().strip_prefix("credentials: ")).unwrap();
    let token = format!("-token={}", token.trim_matches('"'));
    assert!(run(&mut ash.command(&["kv", "put", &token, "a", "1"])).stderr.contains("lacks permission"));

    // An agent joins later, fails, and is removed.
    let mut fir = Site::start("fir", &[&invitation]);
    prometheus.wait_for_targets(&["ash dc1 client 1", "fir dc1 client 1", "oak dc1 server 1"]);
    fir.agent = None;
    ash.run_until(&["members", "-status=failed"], |members| members.stdout.contains(fir.name));
    let listed = || {
        let path = format!("/v1/agent/metrics/targets?{}", &token[1..]);
        try_request((ash.address, 8500).into(), "GET", &path, "").unwrap().1
    };
    assert!(listed().contains(&format!("{}:8501", fir.address)), "{}", listed());
    prometheus.wait_for_targets(&["ash dc1 client 1", "fir dc1 client 0", "oak dc1 server 1"]);
    run(&mut oak.command(&["remove", "fir"])).success();

    // The advice for the agent without HTTPS works. It has no unit, so this test restarts it.
    run(&mut yew.command(&["init", "-https", &format!("-dir={}", yew.folder.display())])).success();
    yew.restart();
    prometheus.wait_for_targets(&["ash dc1 client 1", "oak dc1 server 1", "yew dc1 client 1"]);
}

#[test]
fn agents_with_a_certificate_of_another_authority_are_down() {
    require!("prometheus", "promtool");
    let oak = Site::start("oak", &[]);

    // The command also prints the file, and warns if Prometheus cannot read the authority.
    fs::set_permissions(oak.folder.join("keys"), Permissions::from_mode(0o700)).unwrap();
    let printed = run(&mut oak.command(&["prometheus"]));
    assert!(printed.success().contains("keys is closed to other users"), "{printed:?}");

    // A file that it writes names a copy instead.
    let etc = Folder::new();
    let (file, copy) = (etc.join("prometheus.yml"), etc.join("lictor-dc1-ca.pem"));
    let written = run(&mut oak.command(&["prometheus", &format!("-output={}", file.display())]));
    assert!(!written.success().contains("keys is closed"), "{written:?}");
    assert!(fs::read_to_string(&file).unwrap().contains(&format!("ca_file: {copy:?}")));
    assert_eq!(fs::read(&copy).unwrap(), fs::read(oak.folder.join("keys/ca.pem")).unwrap());
    assert_eq!(fs::metadata(&copy).unwrap().mode() & 0o777, 0o644);

    fs::set_permissions(oak.folder.join("keys"), Permissions::from_mode(0o755)).unwrap();
    oak.folder.write("printed.yml", &printed.stdout);
    run(piped("promtool").args(["check", "config", "printed.yml"]).current_dir(&oak.folder)).success();

    let other = Folder::new();
    run(oak.command(&["tls", "ca", "create"]).current_dir(&other)).success();
    oak.folder.write("keys/ca.pem", &fs::read_to_string(other.join("consul-agent-ca.pem")).unwrap());
    let prometheus = Prometheus::start(&oak, &oak);
    prometheus.wait_for_targets(&["oak dc1 server 0"]);
    let is_refused = || prometheus.state().contains("certificate signed by unknown authority").then_some(());
    wait_for("the refusal", is_refused, || prometheus.state());
}

/// Returns each query of the dashboard, with the labels that its variable, legend or table uses.
fn dashboard_queries() -> Vec<(String, Vec<String>)> {
    let dashboard: Value = serde_json::from_str(&example("dashboard.json")).unwrap();
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let labels_in = |format: &Value| -> Vec<String> {
        let parts = format.as_str().unwrap_or_default().split("{{").skip(1);
        parts.map(|part| part.split_once("}}").unwrap().0.into()).collect()
    };
    let mut queries = Vec::new();
    for variable in
        items(&dashboard["templating"]["list"]).iter().filter(|variable| variable["type"] == "query")
    {
        let arguments = variable["query"].as_str().unwrap().strip_prefix("label_values(").unwrap();
        let (query, label) = arguments.trim_end_matches(')').rsplit_once(", ").unwrap();
        queries.push((query.to_string(), vec![label.to_string()]));
    }
    for annotation in items(&dashboard["annotations"]["list"]) {
        queries.push((annotation["expr"].as_str().unwrap().into(), labels_in(&annotation["titleFormat"])));
    }
    for panel in items(&dashboard["panels"]) {
        let columns =
            panel["transformations"][0]["options"]["renameByName"].as_object().cloned().unwrap_or_default();
        for target in items(&panel["targets"]) {
            let mut labels = labels_in(&target["legendFormat"]);
            labels.extend(columns.keys().filter(|name| *name != "Value").cloned());
            queries.push((target["expr"].as_str().unwrap().into(), labels));
        }
    }
    let expected = ["\"expr\"", "\"definition\""].map(|key| example("dashboard.json").matches(key).count());
    assert_eq!(queries.len(), expected.iter().sum::<usize>(), "all queries are found");
    queries
}

#[test]
fn alerts_fire_and_each_query_of_the_dashboard_has_data() {
    require!("prometheus");
    let oak = Site::start("oak", &[]);
    let invitation = oak.invite(&["-uses=2", "-services=web"]);
    let ash = Site::start("ash", &[&invitation]);
    let fir = Site::start_with("fir", &[&invitation], &[("web.hcl", FAILING)]);
    let prometheus = Prometheus::start(&ash, &oak);
    prometheus.wait_for_targets(&["ash dc1 client 1", "fir dc1 client 1", "oak dc1 server 1"]);

    // Only the alerts for the failing service fire. On a slow machine, a scrape or a sync may take too long.
    let firing = r#"ALERTS{alertstate="firing",alertname!~"LictorAgentDown|LictorDiskSlow|Consul.*"}"#;
    let expected = ["ServiceDown dc1 web 1", "ServiceInstancesFail dc1 web 1"];
    prometheus.wait_for_rows(firing, &["alertname", "datacenter", "service"], &expected);
    assert_eq!(prometheus.query(r#"{exported_datacenter!=""} or {exported_node!=""}"#), [] as [Value; 0]);

    // The list of problems needs one: this host may not register the service db.
    fir.folder.write("db.hcl", r#"service { name = "db" }"#);
    run(&mut fir.command(&["reload"]));

    let has_data = |(query, labels): &(String, Vec<String>)| {
        let query =
            query.replace("$__rate_interval", "1m").replace("$job", "lictor-dc1").replace("$node", ".*");
        prometheus.query(&query).iter().any(|series| {
            let is_number = series["value"][1].as_str().unwrap().parse().is_ok_and(f64::is_finite);
            is_number && labels.iter().all(|label| series["metric"][label].is_string())
        })
    };
    let queries = dashboard_queries();
    assert!(queries.len() > 30, "{queries:?}");
    let all_have_data = || {
        // Rates need queries and writes between two scrapes.
        ask((ash.address, 8600).into(), "consul.service.consul.", RecordType::A);
        run(&mut oak.command(&["kv", "put", "a", "1"])).success();
        queries.iter().all(has_data).then_some(())
    };
    let without_data =
        || format!("{:#?}", queries.iter().filter(|query| !has_data(query)).collect::<Vec<_>>());
    wait_for("data for each query", all_have_data, without_data);
    prometheus.wait_for_targets(&["ash dc1 client 1", "fir dc1 client 1", "oak dc1 server 1"]);

    // The dashboard and the alerts for Consul need three servers.
    oak.run_until(
        &["operator", "autopilot", "set-config", "-server-stabilization-time=1s"],
        Finished::is_success,
    );
    let invitation = oak.invite(&["-server", "-uses=2"]);
    let servers = [oak, Site::start("elm", &[&invitation]), Site::start("yew", &[&invitation])];
    check_queries_for_consul(&prometheus, &servers[0]);
    check_alerts_for_elections(&prometheus, servers);
}

/// Checks that the series of Consul's dashboard and of its key metrics have values while clients use a server.
fn check_queries_for_consul(prometheus: &Prometheus, first_server: &Site) {
    let rates = CONSUL_RATES.map(|name| format!("rate({name}[5m]) > 0"));
    let values = CONSUL_VALUES.map(|name| format!("{name} > 0"));
    let quantiles = CONSUL_SUMMARIES.iter().flat_map(|name| {
        ["0.5", "0.9", "0.99"].map(|quantile| format!(r#"{name}{{quantile="{quantile}"}} > 0"#))
    });
    let missing = RefCell::new(rates.into_iter().chain(values).chain(quantiles).collect::<Vec<_>>());

    let (address, token) = (first_server.address, first_server.admin_flag());
    let [a, b, c, d] = address.octets();
    let all_have_data = || {
        ask((address, 8600).into(), "consul.service.consul.", RecordType::A);
        ask((address, 8600).into(), &format!("{d}.{c}.{b}.{a}.in-addr.arpa."), RecordType::PTR);
        for (path, body) in [
            ("kv/a", "1"),
            ("txn", r#"[{"KV": {"Verb": "set", "Key": "b"}}]"#),
            ("acl/token", "{}"),
            ("catalog/register", r#"{"Node": "printer", "Address": "192.0.2.9"}"#),
            ("catalog/deregister", r#"{"Node": "printer"}"#),
        ] {
            // A write may fail while a server is added. The next round repeats it.
            drop(try_request((address, 8500).into(), "PUT", &format!("/v1/{path}?{}", &token[1..]), body));
        }
        missing.borrow_mut().retain(|query| prometheus.query(query).is_empty());
        missing.borrow().is_empty().then_some(())
    };
    wait_for("data for Consul's queries", all_have_data, || format!("{:#?}", missing.borrow()));
}

/// Kills the leader, and checks that the alerts for Consul name its successor.
fn check_alerts_for_elections(prometheus: &Prometheus, mut servers: [Site; 3]) {
    prometheus.wait_for_rows("consul_raft_peers", &["node"], &["elm 3", "oak 3", "yew 3"]);
    let leader_except = |former: &str| {
        let query = format!(r#"consul_server_isLeader{{node!="{former}"}} == 1"#);
        let only_leader = || match &prometheus.query(&query)[..] {
            [leader] => leader["metric"]["node"].as_str().map(String::from),
            _ => None,
        };
        wait_for("one leader", only_leader, || prometheus.state())
    };
    prometheus.wait_for_rows(
        r#"count(consul_raft_leader_lastContact{quantile="0.5"} < 200) > bool 0"#,
        &[],
        &["1"],
    );

    let killed = leader_except("");
    servers.iter_mut().find(|server| server.name == killed).unwrap().agent = None;
    let successor = leader_except(&killed);
    let firing = format!(r#"ALERTS{{alertstate="firing",alertname=~"Consul.*",node="{successor}"}}"#);
    prometheus.wait_for_rows(
        &firing,
        &["alertname"],
        &["ConsulCandidate 1", "ConsulNewLeader 1", "ConsulNoContact 1"],
    );
}

//! Tests of real Envoys in two secured datacenters, and of the commands in `docs/mesh/mesh.md`.

use std::{collections::BTreeSet, env, fs, net::SocketAddr, os::unix::fs::symlink};

use serde_json::{Value, json};

use crate::support::{
    Backend, ENVOY, Envoy, Folder, Process, cli, envoy_program, host::Host, lictor_path, piped, repository,
    require, run, try_request, wait_for,
};

/// Repeats a PUT request until it succeeds, and returns the response.
fn put(host: &Host, path: &str, body: Value) -> String {
    let send = || try_request(host.http(), "PUT", path, &body.to_string()).ok();
    wait_for(path, || send().filter(|(status, _)| *status == 200), || format!("{:?}\n{}", send(), host.log()))
        .1
}

/// Returns the flag with a new token that has only the identity of a service.
fn token_flag(server: &Host, service: &str) -> String {
    let token = put(server, "/v1/acl/token", json!({ "ServiceIdentities": [{ "ServiceName": service }] }));
    format!("-token={}", serde_json::from_str::<Value>(&token).unwrap()["SecretID"].as_str().unwrap())
}

/// Starts and registers one version of `api`. Its ID and its responses are `api-VERSION`.
fn start_api(host: &Host, version: &str) -> Backend {
    let (id, address) = (format!("api-{version}"), host.address);
    let backend = Backend::start(address, &id);
    let service = json!({
        "ID": id, "Name": "api", "Address": address, "Port": backend.addr.port(), "Meta": { "version": version },
        "Connect": { "SidecarService": { "Proxy": { "LocalServiceAddress": address } } },
    });
    put(host, "/v1/agent/service/register", service);
    backend
}

#[test]
fn envoys_in_secured_datacenters_obey_intentions_splits_and_failover() {
    require!(ENVOY);
    let [mut server, mut client, mut south] = ["oak", "fir", "yew"].map(Host::new);
    server.start(&[], &["-server", "-bootstrap-expect=1"]);
    client.start(&[server.address], &["-grpc-port=8502", "-retry-interval=1s"]);
    south.primary = Some("dc1");
    let wan = format!("-retry-join-wan={}", server.address);
    let flags = [
        "-server",
        "-bootstrap-expect=1",
        "-datacenter=dc2",
        "-grpc-port=8502",
        "-retry-interval-wan=1s",
        &wan,
    ];
    south.start(&[], &flags);
    let entry = |entry: Value| put(&server, "/v1/config", entry);
    entry(json!({ "Kind": "service-defaults", "Name": "api", "Protocol": "http" }));
    let (web_token, api_token) = (token_flag(&server, "web"), token_flag(&server, "api"));
    let _backends = [start_api(&client, "v1"), start_api(&south, "south")];
    let upstreams = json!([
        { "DestinationName": "api", "LocalBindAddress": client.address, "LocalBindPort": 9191 },
        { "DestinationName": "api", "Datacenter": "dc2", "LocalBindAddress": client.address, "LocalBindPort": 9192 },
    ]);
    let sidecar = json!({ "SidecarService": { "Proxy": { "Upstreams": upstreams } } });
    put(
        &client,
        "/v1/agent/service/register",
        json!({ "Name": "web", "Address": client.address, "Connect": sidecar }),
    );
    let start =
        |host: &Host, flag: &str, token: &str| Envoy::start(host.http(), host.address, &[flag, token]);
    let envoys = [
        start(&client, "-sidecar-for=web", &web_token),
        start(&client, "-sidecar-for=api-v1", &api_token),
        start(&south, "-sidecar-for=api-south", &api_token),
    ];
    let state =
        || envoys.iter().map(|envoy| envoy.log()).chain([client.log(), south.log()]).collect::<String>();
    let get = |port: u16, path: &str| {
        let (status, body) =
            try_request(SocketAddr::from((client.address, port)), "GET", path, "").unwrap_or_default();
        format!("{status} {body}")
    };
    let wait = |port: u16, path: &str, expected: &str| {
        wait_for(
            expected,
            || (get(port, path) == expected).then_some(()),
            || format!("{}\n{}", get(port, path), state()),
        );
    };
    let (near, far, denied) = (9191, 9192, "403 RBAC: access denied");
    let intention =
        |body: Value| put(&server, "/v1/connect/intentions/exact?source=web&destination=api", body);

    // The default policy denies. An intention applies in each datacenter, and to open connections between the proxies.
    wait(near, "/", denied);
    wait(far, "/", denied);
    intention(json!({ "Action": "allow" }));
    wait(near, "/admin", "200 api-v1");
    wait(far, "/admin", "200 api-south");
    let permission =
        |action: &str, prefix: &str| json!({ "Action": action, "HTTP": { "PathPrefix": prefix } });
    intention(json!({ "Permissions": [permission("deny", "/admin"), permission("allow", "/")] }));
    for (port, allowed) in [(near, "200 api-v1"), (far, "200 api-south")] {
        wait(port, "/admin", denied);
        for path in ["//admin", "/x/../admin", "/%61dmin", "/%2fadmin", "/x%2F..%2Fadmin"] {
            assert_eq!(get(port, path), denied, "{path}");
        }
        assert_eq!(get(port, "/shop"), allowed);
    }
    let counters = || envoys[1].admin("/stats?filter=ssl.handshake|listener_modified");
    let before = counters();
    intention(json!({ "Action": "deny" }));
    wait(near, "/", denied);
    assert!(before.contains("ssl.handshake"), "{before}");
    assert_eq!(counters(), before, "the denial has needed no new connection and no new listener");
    intention(json!({ "Action": "allow" }));

    // The second version has the built-in proxy, which also connects to the first one.
    let _second = start_api(&client, "v2");
    let proxy = |flags: &[&str]| Process::start(cli(client.http(), &["connect", "proxy"]).args(flags));
    let upstream = format!("-upstream=api:{}:9193", client.address);
    let _proxies =
        [proxy(&["-sidecar-for=api-v2", &api_token]), proxy(&["-service=web", &upstream, &web_token])];
    wait(9193, "/", "200 api-v1");
    let subset = |version: &str| json!({ "Filter": format!("Service.Meta.version == {version}") });
    let resolver = json!({
        "Kind": "service-resolver", "Name": "api", "Subsets": { "v1": subset("v1"), "v2": subset("v2"), "south": subset("south") },
        "Failover": { "*": { "Targets": [{ "ServiceSubset": "south", "Datacenter": "dc2" }] } },
    });
    let split = |version: &str| {
        let headers = json!({ "Set": { "x-split": version } });
        json!({ "Weight": 50, "ServiceSubset": version, "RequestHeaders": headers })
    };
    entry(
        json!([resolver, { "Kind": "service-splitter", "Name": "api", "Splits": [split("v1"), split("v2")] }]),
    );
    let wait_for_all = |expected: &[&str]| {
        let sample = || (0..40).map(|_| get(near, "/")).collect::<BTreeSet<_>>();
        let is_reached = || sample().iter().eq(expected).then_some(());
        wait_for(&format!("{expected:?}"), is_reached, || format!("{:?}\n{}", sample(), state()));
    };
    wait_for_all(&["200 api-v1", "200 api-v2"]);

    // Only the share of the failed version goes to the other datacenter, and it returns afterwards.
    put(&client, "/v1/agent/service/maintenance/api-v1?enable=true", Value::Null);
    wait_for_all(&["200 api-south", "200 api-v2"]);
    put(&client, "/v1/agent/service/maintenance/api-v1?enable=false", Value::Null);
    wait_for_all(&["200 api-v1", "200 api-v2"]);
    envoys.iter().for_each(Envoy::assert_accepted_all);
}

/// Runs the commands in order and unchanged, in a network namespace. Each is repeated until it succeeds and has the lines
/// that follow it on the page. Those with `&` keep running.
#[test]
fn commands_of_the_manual_work() {
    require!(ENVOY, "curl", "python3", "nsenter", "unshare --net ip link set lo up");
    let programs = Folder::new();
    symlink(lictor_path(), programs.join("lictor")).unwrap();
    symlink(envoy_program(), programs.join("envoy")).unwrap();
    let network = Process::start(piped("unshare").args([
        "--net",
        "sh",
        "-c",
        "ip link set lo up; echo up; exec sleep 600",
    ]));
    network.wait_for_log("up");
    let shell = |line: &str| {
        let mut command = piped("nsenter");
        command
            .args(["--net", "--target", &network.id().to_string(), "sh", "-c", line])
            .current_dir(repository());
        command.env("PATH", format!("{}:{}", programs.display(), env::var("PATH").unwrap()));
        command.env("no_proxy", "*").env_remove("CONSUL_HTTP_ADDR").env_remove("CONSUL_HTTP_TOKEN");
        command
    };
    let page = fs::read_to_string(repository().join("docs/mesh/mesh.md")).unwrap();
    let blocks = page.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    let (mut running, mut steps) = (Vec::<Process>::new(), 0);
    for step in blocks.flat_map(|block| block.split("\n$ ").skip(1)) {
        let (line, expected) = step.split_once('\n').unwrap_or((step, ""));
        steps += 1;
        if let Some(line) = line.strip_suffix(" &") {
            running.push(Process::start(&mut shell(&format!("exec {line}"))));
            continue;
        }
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let works = || {
            let output = run(&mut shell(line));
            let has_lines = expected.lines().all(|line| words(&output.text()).contains(&words(line)));
            (output.is_success() && has_lines).then_some(())
        };
        let logs = || running.iter().map(Process::log).collect::<String>();
        wait_for(line, works, || format!("{}\n{}", run(&mut shell(line)).text(), logs()));
    }
    assert!(steps >= 30, "{steps} commands were found");
    for process in &mut running {
        assert!(!process.has_ended(), "{}", process.log());
    }
}

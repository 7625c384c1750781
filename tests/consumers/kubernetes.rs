//! Tests that the services of the real API server of Kubernetes appear in DNS, with the files of `examples/kubernetes`.

use std::{fs, path::Path, process::Command};

use hickory_proto::rr::RecordType::{A, AAAA, SRV};
use serde_json::{Value, json};

use crate::support::{
    Agent, Folder, MOUNTS, Process, fresh_address,
    host::Host,
    installed,
    kubernetes::{ADMIN_TOKEN, Kubernetes},
    lictor_path, piped, repository, require, run, run_cli, try_ask, wait_for,
};

const PODS: &str = "/api/v1/namespaces/default/pods";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
/// The name of the service `api`, with the settings for the names of Consul's catalog sync.
const API: &str = "k8s.api-default.service.consul.";

fn kubectl(cluster: &Kubernetes, folder: &Path) -> Command {
    let mut command = piped(installed("clients/kubernetes/bin/kubectl").unwrap());
    command.env_clear().env("HOME", folder).env("KUBECONFIG", cluster.kubeconfig(ADMIN_TOKEN));
    command
}

fn patch(cluster: &Kubernetes, path: &str, body: Value) {
    let (status, body) = cluster.request("PATCH", path, body);
    assert_eq!(status, 200, "{body}");
}

fn set_ready(cluster: &Kubernetes, number: u8, status: &str) {
    let (ip, conditions) = (format!("10.244.0.{number}"), json!([{"type": "Ready", "status": status}]));
    let ips = json!([{"ip": ip}, {"ip": format!("fd00:244::{number}")}]);
    let status = json!({"phase": "Running", "podIP": ip, "podIPs": ips, "conditions": conditions});
    patch(cluster, &format!("{PODS}/api-{number}/status"), json!({"status": status}));
}

fn start_pod(cluster: &Kubernetes, number: u8) {
    let ports = json!([{"name": "web", "containerPort": 8080}, {"name": "admin", "containerPort": 9000}]);
    let spec = json!({"nodeName": "worker", "containers": [{"name": "api", "image": "api", "ports": ports}]});
    let metadata = json!({"name": format!("api-{number}"), "labels": {"app": "api"}});
    cluster.create(PODS, json!({"metadata": metadata, "spec": spec}));
    set_ready(cluster, number, "True");
}

/// Creates a service for the pods of `api`, with one port.
fn create_service(cluster: &Kubernetes, name: &str, mut spec: Value) {
    (spec["selector"], spec["ports"]) = (json!({"app": "api"}), json!([{"port": 80, "targetPort": "web"}]));
    cluster.create(SERVICES, json!({"metadata": {"name": name}, "spec": spec}));
}

/// Creates a slice by hand, with one endpoint.
fn create_slice(cluster: &Kubernetes, service: &str, kind: &str, address: &str, port: i32) {
    let metadata =
        json!({"name": format!("{service}-manual"), "labels": {"kubernetes.io/service-name": service}});
    let endpoints = json!([{"addresses": [address]}]);
    cluster.create(
        SLICES,
        json!({"metadata": metadata, "addressType": kind, "endpoints": endpoints, "ports": [{"port": port}]}),
    );
}

fn wait_for_text(agent: &Agent, words: &[&str], text: &str) {
    wait_for(
        text,
        || run_cli(agent, words).0.contains(text).then_some(()),
        || run_cli(agent, words).0 + &agent.log(),
    );
}

#[test]
fn pods_appear_beside_hosts_and_resolve_names() {
    require!(MOUNTS);
    let Some(mut cluster) = Kubernetes::start() else { return };
    let (example, folder) = (repository().join("examples/kubernetes"), Folder::new());
    cluster.start_slice_controller();
    run(kubectl(&cluster, &folder).args(["apply", "--validate=strict", "-f"]).arg(&example)).success();
    let token = cluster.service_account_token("lictor", "lictor");
    let config = fs::read_to_string(example.join("server.hcl")).unwrap();
    let config =
        config.replace("/etc/lictor.d/prod.kubeconfig", cluster.kubeconfig(&token).to_str().unwrap());
    let (mut oak, mut ash) = (Host::new("oak"), Host::new("ash"));
    let flags = ["-server", "-bootstrap", &format!("-hcl={config}")];
    oak.start(&[], &flags);
    ash.start(&[oak.address], &[r#"-hcl=service { name = "api", address = "10.0.0.9" }"#]);
    ash.wait_for_log("agent running!");

    let labels = json!({"topology.kubernetes.io/zone": "eu-1a"});
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.168.0.5"}]});
    cluster
        .create("/api/v1/nodes", json!({"metadata": {"name": "worker", "labels": labels}, "status": status}));
    let ports = json!([{"name": "http", "port": 80, "targetPort": 8080}, {"name": "grpc", "port": 9090}]);
    cluster.create(
        SERVICES,
        json!({"metadata": {"name": "api"}, "spec": {"selector": {"app": "api"}, "ports": ports}}),
    );
    for number in [1, 2] {
        start_pod(&cluster, number);
    }
    run(kubectl(&cluster, &folder).args([
        "annotate",
        "service",
        "api",
        "consul.hashicorp.com/service-sync=true",
    ]))
    .success();
    ash.wait_for_answers("api.service.consul.", A, &["A 10.0.0.9", "A 10.244.0.1", "A 10.244.0.2"]);
    set_ready(&cluster, 2, "False");
    ash.wait_for_answers("default.api.service.consul.", A, &["A 10.244.0.1"]);
    ash.wait_for_answers("api.service.grpc.port.consul.", SRV, &["SRV 1 1 9090 0af40001.addr.dc1.consul."]);
    wait_for_text(&ash, &["explain", "api"], "Kubernetes service default/api in prod  left out");
    wait_for_text(&ash, &["explain", "api"], "the pod is not ready");

    let pods = || ash.get("/v1/health/service/api?tag=prod");
    let before = pods();
    assert_eq!(before[0]["Service"]["Locality"]["Zone"], "eu-1a");
    cluster.stop_api_server();
    oak.wait_for_log("failed to follow Kubernetes");
    oak.kill();
    oak.start(&[], &flags);
    oak.wait_for_log("failed to follow Kubernetes");
    cluster.start_api_server();
    let annotations = json!({"consul.hashicorp.com/service-sync": "true"});
    let spec =
        json!({"type": "NodePort", "selector": {"app": "api"}, "ports": [{"port": 80, "nodePort": 30080}]});
    cluster.create(SERVICES, json!({"metadata": {"name": "edge", "annotations": annotations}, "spec": spec}));
    ash.wait_for_answers("edge.service.consul.", SRV, &["SRV 1 1 30080 c0a80005.addr.dc1.consul."]);
    assert_eq!(pods(), before, "the restarts have written something");

    coredns_forwards_to(&ash, &cluster, &folder);
    server_in_a_pod_needs_no_kubeconfig(&cluster, &token, &folder);
    client_certificate_works_once_it_has_the_rights(&cluster, &folder);
}

fn client_certificate_works_once_it_has_the_rights(cluster: &Kubernetes, folder: &Folder) {
    let kubeconfig = cluster.kubeconfig_with_certificate();
    let agent = Agent::start(&[
        "-dev",
        &format!(r#"-hcl=lictor {{ kubernetes {{ name = "own", kubeconfig = {kubeconfig:?} }} }}"#),
    ]);
    agent.wait_for_log("status 403");
    let binding = "create clusterrolebinding certificate --clusterrole=lictor --user=server.dc1.consul";
    run(kubectl(cluster, folder).args(binding.split(' '))).success();
    agent.wait_for_answers("own.api.service.consul.", A, &["A 10.244.0.1"]);
}

fn coredns_forwards_to(agent: &Agent, cluster: &Kubernetes, folder: &Folder) {
    let (address, path) = (fresh_address(), "/api/v1/namespaces/kube-system/configmaps/coredns-custom");
    let block =
        cluster.request("GET", path, Value::Null).1["data"]["lictor.server"].as_str().unwrap().to_string();
    let block = block.replace("10.0.0.11:8600 10.0.0.12:8600 10.0.0.13:8600", &agent.dns().to_string());
    assert!(!block.contains("10.0.0."), "{block}");
    folder.write("Corefile", &block.replace("consul:53 {", &format!("consul:8053 {{\nbind {address}")));
    let coredns =
        Process::start(piped(installed("clients/kubernetes/bin/coredns").unwrap()).current_dir(folder));
    let answers = || Some(try_ask((address, 8053).into(), "api.service.consul.", A).ok()?.answers.len());
    wait_for("a response of CoreDNS", || answers().filter(|count| *count == 2), || coredns.log());
}

fn server_in_a_pod_needs_no_kubeconfig(cluster: &Kubernetes, token: &str, folder: &Folder) {
    folder.write("token", token);
    folder.write("ca.crt", &cluster.ca);
    let script = r#"to=/var/run/secrets/kubernetes.io/serviceaccount
        mount -t tmpfs none /var/run && mkdir -p $to && cp token ca.crt $to && exec "$0" "$@""#;
    let mut command = piped("unshare");
    command.args(["--mount", "sh", "-c", script, lictor_path()]).current_dir(folder);
    command
        .env("KUBERNETES_SERVICE_HOST", cluster.address.to_string())
        .env("KUBERNETES_SERVICE_PORT", "6443");
    let agent = Agent::launch(
        command,
        fresh_address(),
        &["-dev", r#"-hcl=lictor { kubernetes { name = "own" } }"#],
        &[],
    );
    agent.running().wait_for_answers("own.api.service.consul.", A, &["A 10.244.0.1"]);
}

#[test]
fn objects_of_others_decide_the_address_or_are_named() {
    let Some(mut cluster) = Kubernetes::start() else { return };
    cluster.start_slice_controller();
    let folder = Folder::new();
    let kubeconfig = format!(
        r#"current-context: a
contexts: [{{name: a, context: {{cluster: c, user: u, namespace: ""}}}}]
clusters:
- name: c
  cluster: {{server: "{}", insecure-skip-tls-verify: yes, proxy-url: "", certificate-authority: "", tls-server-name: ""}}
users: [{{name: u, user: {{token: {ADMIN_TOKEN}, tokenFile: "", as: "", password: "", client-key-data: "", exec: null}}}}]
"#,
        cluster.url
    );
    folder.write("kubeconfig", &kubeconfig);
    let path = folder.join("kubeconfig");
    run(kubectl(&cluster, &folder).env("KUBECONFIG", &path).args(["get", "--raw", "/api/v1/nodes"]))
        .success();
    let config = format!(
        r#"-hcl=lictor {{ kubernetes {{ name = "prod", kubeconfig = {path:?}, namespaces = ["default"],
            name_format = "{{service}}-{{namespace}}", tags = ["k8s"] }} }}"#
    );
    let (mut oak, mut ash) = (Host::new("oak"), Host::new("ash"));
    oak.start(&[], &["-server", "-bootstrap", &config]);
    ash.start(&[oak.address], &[]);
    ash.wait_for_log("agent running!");
    ash.wait_for_write("started");
    let addresses = ["192.168.0.5", "fd00::5"].map(|ip| json!({"type": "InternalIP", "address": ip}));
    cluster
        .create("/api/v1/nodes", json!({"metadata": {"name": "worker"}, "status": {"addresses": addresses}}));

    pods_replace_what_the_sync_of_consul_has_left(&cluster, &ash);
    bad_objects_cost_only_themselves(&cluster, &ash, &mut oak, &config);
    pods_stay_while_ports_change_and_pods_are_replaced(&cluster, &ash);
    fields_decide_the_address(&cluster, &ash, &oak);
    list_of_fields_is_that_of_the_api_server(&cluster);
}

fn pods_replace_what_the_sync_of_consul_has_left(cluster: &Kubernetes, agent: &Agent) {
    let service =
        json!({"ID": "api-default-0a1b", "Service": "api-default", "Tags": ["k8s"], "Address": "10.244.9.9"});
    let left = json!({"Node": "k8s-sync", "Address": "127.0.0.1", "Service": service});
    agent.put_ok("/v1/catalog/register", &left.to_string());
    create_service(cluster, "api", json!({}));
    agent.wait_for_answers(API, A, &["A 10.244.9.9"]);
    start_pod(cluster, 1);
    wait_without_a_gap(agent, API, &["A 10.244.0.1"]);

    let metadata = json!({"name": "cart", "annotations": {"consul.hashicorp.com/service-name": "basket"}});
    let service = json!({"metadata": metadata, "spec": {"ports": [{"port": 80}]}});
    cluster.create("/api/v1/namespaces/kube-public/services", service);
    wait_for_text(
        agent,
        &["explain", "basket"],
        "kube-public/cart in prod is not copied: it has the annotation",
    );
}

fn bad_objects_cost_only_themselves(cluster: &Kubernetes, agent: &Agent, server: &mut Host, config: &str) {
    create_slice(cluster, "unknown", "IPv4", "10.0.0.7", 80800);
    create_slice(cluster, "api", "IPv4", "10.0.0.8", 80800);
    let fields = (0..200).fold(json!({}), |inner, _| json!({"f:a": inner}));
    let manager = json!({"manager": "x", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": fields});
    let metadata = json!({"name": "deep", "managedFields": [manager]});
    cluster.create(
        SERVICES,
        json!({"metadata": metadata, "spec": {"selector": {"app": "api"}, "ports": [{"port": 80}]}}),
    );
    agent.wait_for_answers("deep-default.service.consul.", A, &["A 10.244.0.1"]);
    let fault = "the EndpointSlice default/api-manual has the port 80800";
    wait_for_text(agent, &["status"], fault);

    // A new leader gets the same objects in lists.
    server.kill();
    start_pod(cluster, 2);
    server.start(&[], &["-server", "-bootstrap", config]);
    agent.wait_for_answers(API, A, &["A 10.244.0.1", "A 10.244.0.2"]);
    wait_for_text(agent, &["explain", "api-default"], fault);
    wait_for_text(agent, &["explain", "unknown-default"], "default/unknown-manual has the port 80800");
    assert_eq!(cluster.request("DELETE", &format!("{SLICES}/api-manual"), Value::Null).0, 200);
}

fn pods_stay_while_ports_change_and_pods_are_replaced(cluster: &Kubernetes, agent: &Agent) {
    let port =
        |name: &str, number: u16, target: &str| json!({"name": name, "port": number, "targetPort": target});
    let changes = [
        ("named", json!([port("http", 80, "web")]), "http", 8080),
        ("renamed", json!([port("main", 80, "web")]), "main", 8080),
        ("added", json!([port("admin", 81, "admin"), port("main", 80, "web")]), "admin", 9000),
    ];
    for (tag, ports, default, number) in changes {
        // The tag shows that lictor has the new Service, while the slice is still the old one.
        cluster.pause_slice_controller(true);
        let metadata = json!({"annotations": {"consul.hashicorp.com/service-tags": tag}});
        patch(cluster, &format!("{SERVICES}/api"), json!({"metadata": metadata, "spec": {"ports": ports}}));
        wait_without_a_gap(
            agent,
            &format!("{tag}.api-default.service.consul."),
            &["A 10.244.0.1", "A 10.244.0.2"],
        );
        cluster.pause_slice_controller(false);
        let records = [1, 2].map(|pod| format!("SRV 1 1 {number} 0af4000{pod}.addr.dc1.consul."));
        let name = format!("api-default.service.{default}.port.consul.");
        agent.wait_for_answers(&name, SRV, &records.each_ref().map(String::as_str));
    }
    for (old, new, expected) in
        [(1, 3, ["A 10.244.0.2", "A 10.244.0.3"]), (2, 4, ["A 10.244.0.3", "A 10.244.0.4"])]
    {
        start_pod(cluster, new);
        assert_eq!(cluster.request("DELETE", &format!("{PODS}/api-{old}"), Value::Null).0, 200);
        wait_without_a_gap(agent, API, &expected);
    }
}

/// Waits for the addresses of a name, and checks that the service `api` always has some until then.
fn wait_without_a_gap(agent: &Agent, name: &str, expected: &[&str]) {
    let has_arrived = || {
        assert!(!agent.answers(API, A).is_empty(), "{API} has no instance before {name} is {expected:?}");
        (agent.answers(name, A) == expected).then_some(())
    };
    wait_for(&format!("{name} to be {expected:?}"), has_arrived, || format!("{:?}", agent.answers(name, A)));
}

fn fields_decide_the_address(cluster: &Kubernetes, agent: &Agent, server: &Host) {
    create_service(cluster, "edge", json!({"externalIPs": ["192.0.2.1"]}));
    create_service(cluster, "six", json!({"type": "NodePort", "ipFamilies": ["IPv6"]}));
    create_service(cluster, "headless", json!({"clusterIP": "None", "externalIPs": ["192.0.2.1"]}));
    create_service(cluster, "all", json!({"publishNotReadyAddresses": true}));
    // The host names are in the catalog, so that no recursor is asked.
    let metadata = json!({"name": "alias", "annotations": {"consul.hashicorp.com/service-sync": "true"}});
    let spec = json!({"type": "ExternalName", "externalName": "oak.node.consul."});
    cluster.create(SERVICES, json!({"metadata": metadata, "spec": spec}));
    cluster.create(SERVICES, json!({"metadata": {"name": "named"}, "spec": {"ports": [{"port": 80}]}}));
    create_slice(cluster, "named", "FQDN", "oak.node.consul", 5432);
    set_ready(cluster, 4, "False");

    agent.wait_for_answers("edge-default.service.consul.", SRV, &["SRV 1 1 80 c0000201.addr.dc1.consul."]);
    agent.wait_for_answers("six-default.service.consul.", AAAA, &["AAAA fd00::5"]);
    assert_eq!(agent.answers("six-default.service.consul.", A), [""; 0]);
    agent.wait_for_answers("alias-default.service.consul.", A, &[&format!("A {}", server.address)]);
    agent.wait_for_answers("named-default.service.consul.", SRV, &["SRV 1 1 5432 oak.node.consul."]);
    wait_for_text(
        agent,
        &["status"],
        "default/headless in prod is copied only in part: its externalIPs are not used",
    );
    let checks = || agent.get("/v1/health/checks/all-default");
    let is_true = |check: &Value| {
        let output = "the pod is not ready, but Kubernetes publishes it (publishNotReadyAddresses)";
        check["ServiceID"] == "default:all:api-4" && check["Status"] == "passing" && check["Output"] == output
    };
    wait_for(
        "the output of the check",
        || checks().as_array()?.iter().any(is_true).then_some(()),
        || checks().to_string(),
    );
}

/// The unit tests of `lictor-sources` change each field in this list. `LICTOR_EXPECT=write` updates it.
fn list_of_fields_is_that_of_the_api_server(cluster: &Kubernetes) {
    fn add(lines: &mut Vec<String>, place: &str, schema: &Value, all: &Value) {
        let schema = schema["$ref"].as_str().map_or(schema, |name| &all[name.rsplit('/').next().unwrap()]);
        let kind = match schema["type"].as_str().unwrap() {
            _ if schema["format"] == "int-or-string" => "int-or-string",
            _ if schema["additionalProperties"].is_object() => "map",
            kind => kind,
        };
        let listed = schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let words: Vec<&str> =
            [place, kind].into_iter().chain(listed.filter(|text| !text.is_empty())).collect();
        lines.extend(place.contains('/').then(|| words.join(" ") + "\n"));
        let fields =
            schema["properties"].as_object().into_iter().flatten().map(|(name, field)| (&**name, field));
        for (name, field) in fields.chain(schema.get("items").map(|item| ("0", item))) {
            add(lines, &format!("{place}/{name}"), field, all);
        }
    }
    let (all, mut lines) =
        (cluster.request("GET", "/openapi/v2", Value::Null).1["definitions"].take(), Vec::new());
    for (group, kind) in [("core", "Service"), ("discovery", "EndpointSlice"), ("core", "Node")] {
        add(&mut lines, &format!("{kind} "), &all[format!("io.k8s.api.{group}.v1.{kind}")], &all);
    }
    lines.sort();
    let path = repository().join("tests/corpus/sources/kubernetes-fields.txt");
    if std::env::var("LICTOR_EXPECT").is_ok_and(|mode| mode == "write") {
        fs::write(&path, lines.concat()).unwrap();
    }
    assert_eq!(fs::read_to_string(path).unwrap(), lines.concat());
}

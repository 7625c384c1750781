//! Tests that the services of the real API server of Kubernetes appear in DNS, with the files of `examples/kubernetes`.

use std::{fs, path::Path, process::Command};

use hickory_proto::rr::RecordType::{A, SRV};
use serde_json::{Value, json};

use crate::support::{
    Agent, Folder, LICTOR, MOUNTS, Process, fresh_address,
    host::Host,
    installed,
    kubernetes::{ADMIN_TOKEN, Kubernetes},
    piped, repository, require, run, run_cli, try_ask, wait_for,
};

const PODS: &str = "/api/v1/namespaces/default/pods";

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
    let status = json!({"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}], "conditions": conditions});
    patch(cluster, &format!("{PODS}/api-{number}/status"), json!({"status": status}));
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
    let services = "/api/v1/namespaces/default/services";
    cluster.create(
        services,
        json!({"metadata": {"name": "api"}, "spec": {"selector": {"app": "api"}, "ports": ports}}),
    );
    for number in [1, 2] {
        let spec = json!({"nodeName": "worker", "containers": [{"name": "api", "image": "api"}]});
        cluster.create(
            PODS,
            json!({"metadata": {"name": format!("api-{number}"), "labels": {"app": "api"}}, "spec": spec}),
        );
        set_ready(&cluster, number, "True");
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
    cluster.create(services, json!({"metadata": {"name": "edge", "annotations": annotations}, "spec": spec}));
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
    command.args(["--mount", "sh", "-c", script, LICTOR]).current_dir(folder);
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

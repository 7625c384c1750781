//! Tests of config entries and discovery chains.

use std::fs;

use lictor_catalog::acl::DefaultPolicy;
use lictor_cluster::MeshSettings;

use super::{
    access_control::Secured,
    client::{get, put},
    script,
};
use crate::support::{Agent, repository};

fn cases(file: &str) -> String {
    fs::read_to_string(repository().join("tests/http").join(file)).unwrap()
}

#[tokio::test]
async fn entries_are_validated_stored_and_compiled() {
    if !super::checks_parameters() {
        return;
    }
    let agent = Agent::start(&["-dev"]);
    script::run(agent.http(), &cases("config_entries.txt")).await;
}

#[tokio::test]
async fn each_kind_needs_its_rights() {
    let mut secured = Secured::start(DefaultPolicy::Deny).await;
    secured.api.backend.cluster.configure_mesh(MeshSettings { is_enabled: true, ..MeshSettings::default() });
    secured.run(&cases("config_entry_rights.txt")).await;
    secured.api.stop().await;
}

#[tokio::test]
async fn entry_is_changed_only_at_the_given_index() {
    let agent = Agent::start(&["-dev"]);
    let (addr, path) = (agent.http(), "/v1/config/service-defaults/web");
    let write = async |cas: u64, protocol: &str| {
        let body = format!(r#"{{"Kind":"service-defaults","Name":"web","Protocol":"{protocol}"}}"#);
        put(addr, &format!("/v1/config?cas={cas}"), &body).await.text().trim() == "true"
    };
    let index = || agent.get(path)["ModifyIndex"].as_u64().unwrap();
    assert!(write(0, "http").await && !write(0, "http2").await);
    let first = index();
    assert!(write(first, "http2").await && !write(first, "grpc").await);
    assert!(write(first, "http2").await, "a repeated write finds its own entry");
    let delete = |cas: u64| agent.request("DELETE", &format!("{path}?cas={cas}"), "").1.trim() == "true";
    assert!(!delete(first) && !delete(0) && delete(index()));
    assert_eq!(get(addr, path).await.status, 404);
}

#[tokio::test]
async fn blocking_queries_return_the_changed_entry() {
    let agent = Agent::start(&["-dev"]);
    let proxy = r#"{"Kind":"connect-proxy","Service":"p","Port":1,"Proxy":{"DestinationServiceName":"web"}}"#;
    agent.put_ok(
        "/v1/catalog/register",
        &format!(r#"{{"Node":"elm","Address":"10.0.0.2","Service":{proxy}}}"#),
    );
    let paths = [
        "/v1/config/service-defaults/web?",
        "/v1/config/service-defaults?",
        "/v1/discovery-chain/web?",
        "/v1/health/connect/web?merge-central-config&",
    ];
    for (at, path) in paths.into_iter().enumerate() {
        let index = get(agent.http(), path).await.header("x-consul-index").unwrap().to_string();
        let (path, protocol) = (format!("{path}index={index}"), format!("protocol-{at}"));
        let body = format!(r#"{{"Kind":"service-defaults","Name":"web","Protocol":"{protocol}"}}"#);
        let (changed, _) = tokio::join!(get(agent.http(), &path), put(agent.http(), "/v1/config", &body));
        assert!(changed.text().contains(&protocol), "{path}: {}", changed.text());
    }
}

//! Runs the scripts for intentions and for `/v1/agent/connect` with real agents.

use std::fs;

use super::script;
use crate::support::{self, Agent, fresh_address, security::ROOT, wait_for};

/// Runs a script in `tests/http`. `$domain` in it is the trust domain, and `$root` the token with all rights.
async fn run(agent: &Agent, file: &str) {
    let roots =
        || Some(agent.request("GET", "/v1/connect/ca/roots", "")).filter(|(status, _)| *status == 200);
    let roots: serde_json::Value =
        serde_json::from_str(&wait_for("the roots", roots, || agent.log()).1).unwrap();
    let text = fs::read_to_string(format!("tests/http/{file}")).unwrap();
    let text = text.replace("$domain", roots["TrustDomain"].as_str().unwrap()).replace("$root", ROOT);
    script::run(agent.http(), &text).await;
}

#[tokio::test]
async fn intentions_decide_who_may_connect() {
    if !super::checks_parameters() {
        return;
    }
    run(&Agent::start(&["-dev"]), "intentions.txt").await;
}

#[tokio::test]
async fn topology_has_the_neighbours_that_the_token_may_read() {
    let acls = format!(
        r#"-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = {ROOT:?}, default = {ROOT:?} }} }}"#
    );
    let agent = Agent::start(&["-dev", &acls]);
    let has_token = || (agent.request("GET", "/v1/acl/policies", "").0 == 200).then_some(());
    wait_for("the first token", has_token, || agent.log());
    run(&agent, "topology.txt").await;
}

#[tokio::test]
async fn agent_has_roots_leaves_and_upstreams() {
    if !super::checks_parameters() {
        return;
    }
    run(&Agent::start(&["-dev"]), "agent_connect.txt").await;
}

#[tokio::test]
async fn intentions_and_leaves_need_rights_on_servers_and_on_client_agents() {
    let acls = |tokens: &str| {
        format!(r#"-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ {tokens} }} }}"#)
    };
    let servers = [(); 2].map(|()| Agent::start(&["-dev", &acls(&format!("initial_management = {ROOT:?}"))]));
    let join = format!("-retry-join={}", servers[1].address);
    let client =
        support::spawn(fresh_address(), "ash", &["-server=false", "-bootstrap=false", &join, &acls("")]);
    for agent in [&servers[0], &client.running()] {
        let has_token =
            || (agent.request("GET", &format!("/v1/acl/token/self?token={ROOT}"), "").0 == 200).then_some(());
        wait_for("the first token", has_token, || agent.log());
        run(agent, "intention_rights.txt").await;
    }
}

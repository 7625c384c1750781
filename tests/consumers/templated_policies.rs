//! Tests of templated policies with agents of earlier versions, which do not know all of them.

use serde_json::{Value, json};

use crate::support::{
    first_released_program, host::Host, lictor_path, program_without_named_ports, wait_for,
};

const SECRET: &str = "00000001-1111-4000-8000-000000000000";

#[test]
#[ignore = "needs .ci/build-release --older"]
fn older_client_agent_gives_a_templated_token_its_rights() {
    let Some(released) = program_without_named_ports() else { return };
    let (mut server, mut client) = (Host::new("ash"), Host::with_program("elm", &released));
    server.start(&[], &["-server", "-bootstrap"]);
    client.start(&[server.address], &[]);
    wait_for("a leader", || client.put("ready").then_some(()), || client.log());
    let template = json!({"TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}});
    client.put_ok("/v1/acl/token", &json!({"SecretID": SECRET, "TemplatedPolicies": [template]}).to_string());
    let path = format!("/v1/agent/service/register?token={SECRET}");
    let register = |name| client.request("PUT", &path, &json!({"Name": name}).to_string()).0;
    assert_eq!(["web", "db"].map(register), [200, 403]);
}

/// Returns the statuses of a read and of a write of a key with the token.
fn rights_for_keys(host: &Host) -> [u16; 2] {
    ["GET", "PUT"].map(|method| host.request(method, &format!("/v1/kv/ready?token={SECRET}"), "").0)
}

fn nomad_token() -> String {
    let templated = json!([{"TemplateName": "builtin/nomad-client"}, {"TemplateName": "builtin/dns"}]);
    json!({"SecretID": SECRET, "TemplatedPolicies": templated}).to_string()
}

#[test]
fn released_client_agent_and_secondary_apply_a_template_for_nomad() {
    let Some(released) = first_released_program() else { return };
    let mut primary = Host::new("ash");
    let [mut client, mut secondary] = ["elm", "oak"].map(|name| Host::with_program(name, &released));
    primary.start(&[], &["-server", "-bootstrap"]);
    client.start(&[primary.address], &[]);
    secondary.primary = Some("dc1");
    let join = format!("-retry-join-wan={}", primary.address);
    secondary.start(&[], &["-server", "-bootstrap", "-datacenter=dc2", &join]);
    client.wait_for_write("ready");
    secondary.wait_for_write("ready");

    client.put_ok("/v1/acl/token", &nomad_token());
    let path = format!("/v1/agent/service/register?token={SECRET}");
    assert_eq!(client.request("PUT", &path, r#"{"Name":"web"}"#).0, 200);
    assert_eq!(rights_for_keys(&client), [200, 403]);

    let copied = || {
        let (_, body) = secondary.request("GET", &format!("/v1/acl/token/self?token={SECRET}"), "");
        serde_json::from_str::<Value>(&body).ok().filter(|token| token["TemplatedPolicies"].is_array())
    };
    let token = wait_for("the copy of the token", copied, || secondary.log());
    assert_eq!(token["TemplatedPolicies"], json!([{"TemplateName": "builtin/dns"}]));
    assert_eq!(rights_for_keys(&secondary), [200, 403]);
}

#[test]
fn template_for_nomad_is_refused_until_the_last_server_is_upgraded() {
    let Some(released) = first_released_program() else { return };
    let (mut leader, mut older) = (Host::new("ash"), Host::with_program("elm", &released));
    // Without a vote, the older server cannot become the leader.
    let arguments = ["-server", "-read-replica"];
    leader.start(&[], &["-server", "-bootstrap"]);
    older.start(&[leader.address], &arguments);
    older.wait_for_write("ready");
    wait_for("both peers", || leader.peers().contains("elm").then_some(()), || leader.log());
    let (status, error) = older.request("PUT", "/v1/acl/token", &nomad_token());
    assert!(status == 500 && error.contains("upgrade"), "{status} {error}");

    // The older server ignores how something was written, and goes on.
    let templated = json!([{"TemplateName": "builtin/service", "TemplateVariables": {"name": "web"}}]);
    older.put_ok("/v1/acl/role", &json!({"Name": "web", "TemplatedPolicies": templated}).to_string());
    let settings = r#"{"Provider":"consul","Config":{"leaf_cert_ttl":"24h"}}"#;
    let configure = || older.request("PUT", "/v1/connect/ca/configuration", settings);
    wait_for("the authority", || (configure().0 == 200).then_some(()), || format!("{:?}", configure()));
    let stale = || older.request("GET", "/v1/connect/ca/configuration?stale", "").1;
    wait_for("the settings", || stale().contains(r#""LeafCertTTL":"24h""#).then_some(()), stale);
    let role = older.get("/v1/acl/role/name/web?stale");
    assert_eq!(role["TemplatedPolicies"][0]["TemplateVariables"], json!({"Name": "web"}));

    older.kill();
    older.program = lictor_path().into();
    older.start(&[leader.address], &arguments);
    let create = || leader.request("PUT", "/v1/acl/token", &nomad_token());
    wait_for("the token", || (create().0 == 200).then_some(()), || format!("{:?}", create()));
    assert_eq!(rights_for_keys(&leader), [200, 403]);
}

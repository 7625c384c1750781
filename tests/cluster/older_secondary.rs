//! A secondary datacenter that runs the released program, while the primary one has newer kinds of rights.

use serde_json::{Value, json};

use crate::support::{host::Host, lictor_path, program_without_named_ports, try_request, wait_for};

const SECRET: &str = "00000000-0000-4000-8000-100000099997";

/// Returns the token, as a datacenter has it.
fn token(host: &Host) -> Option<Value> {
    let path = format!("/v1/acl/token/self?token={SECRET}");
    let (status, body) = try_request(host.http(), "GET", &path, "").ok()?;
    serde_json::from_str(&body).ok().filter(|_| status == 200)
}

/// Returns the status when the token registers an instance in the catalog of this server.
fn register(host: &Host, node: &str, service: &str) -> u16 {
    let body = json!({"Node": node, "Address": "10.0.0.7", "Service": {"Service": service}});
    host.request("PUT", &format!("/v1/catalog/register?token={SECRET}"), &body.to_string()).0
}

#[test]
#[ignore = "needs .ci/build-release --older"]
fn templated_policies_limit_a_token_before_and_after_the_upgrade_of_a_secondary() {
    let Some(released) = program_without_named_ports() else { return };
    let (mut primary, mut secondary) = (Host::new("ash"), Host::with_program("elm", &released));
    let server = ["-server", "-bootstrap", r#"-hcl=acl { default_policy = "allow" }"#];
    primary.start(&[], &server);
    primary.wait_for_write("a");
    let template = |kind, name| json!([{"TemplateName": kind, "TemplateVariables": {"Name": name}}]);
    let role = json!({"Name": "oak", "TemplatedPolicies": template("builtin/node", "oak")});
    primary.put_ok("/v1/acl/role", &role.to_string());
    let policies = template("builtin/service", "web");
    let created = json!({"SecretID": SECRET, "Roles": [{"Name": "oak"}], "TemplatedPolicies": policies});
    primary.put_ok("/v1/acl/token", &created.to_string());
    let rights =
        |host: &Host| [("oak", "web"), ("oak", "db"), ("yew", "web")].map(|it| register(host, it.0, it.1));
    assert_eq!(rights(&primary), [200, 403, 403]);

    let join = format!("-retry-join-wan={}", primary.address);
    let arguments = [&server[..], &["-datacenter=dc2", &join]].concat();
    secondary.primary = Some("dc1");
    secondary.start(&[], &arguments);
    wait_for("the token", || token(&secondary), || secondary.log());
    assert_eq!(rights(&secondary), [200, 403, 403]);

    secondary.kill();
    secondary.program = lictor_path().into();
    secondary.start(&[], &arguments);
    let has_template = || token(&secondary).filter(|token| token["TemplatedPolicies"][0].is_object());
    wait_for("the templated policy", has_template, || secondary.log());
    assert_eq!(rights(&secondary), [200, 403, 403]);
}

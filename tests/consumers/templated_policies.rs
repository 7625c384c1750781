//! Tests of templated policies with a client agent of the last release, which does not know them.

use serde_json::json;

use crate::support::{host::Host, program_without_named_ports, wait_for};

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

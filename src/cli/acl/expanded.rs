//! Formats what gives rights to a token: the rules of its policies, identities and roles.

use serde_json::Value;

use super::identities::{node_identity, service_identity, template_with_name, templated_policy};
use crate::output::{value_line, value_text};

/// Returns the lines after the simple fields of a token.
pub fn rows(token: &Value) -> Vec<String> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let all = list(&token["ExpandedPolicies"]);
    let linked = |owner: &Value| -> Vec<String> {
        let ids = list(&owner["Policies"]);
        let policies = all.iter().filter(|policy| ids.iter().any(|link| link["ID"] == policy["ID"]));
        policies
            .flat_map(|policy| policy_rows(&format!("Policy Name: {}", value_text(&policy["Name"])), policy))
            .collect()
    };
    // The policy with the rules of an identity or templated policy is found by its description.
    let synthetic = |owner: &Value, key: &str, origin: fn(&Value) -> String, text: fn(&Value) -> String| {
        let rows = list(&owner[key]).into_iter().flat_map(|item| {
            let description = format!("synthetic policy for {}", origin(&item));
            let policy = all.iter().find(|policy| policy["Description"] == *description);
            policy_rows(&format!("Name: {}", text(&item)), policy.unwrap_or(&Value::Null))
        });
        rows.collect::<Vec<String>>()
    };
    let service = |identity: &Value| format!("service identity {:?}", value_text(&identity["ServiceName"]));
    let node = |identity: &Value| format!("node identity {:?}", value_text(&identity["NodeName"]));
    let template = |policy: &Value| format!("templated policy {}", template_with_name(policy));
    let groups = |owner: &Value| {
        [
            ("Policies:", linked(owner)),
            ("Service Identities:", synthetic(owner, "ServiceIdentities", service, service_identity)),
            ("Node Identities:", synthetic(owner, "NodeIdentities", node, node_identity)),
            ("Templated Policies:", synthetic(owner, "TemplatedPolicies", template, templated_policy)),
        ]
    };
    let titled = |(title, rows): (&str, Vec<String>)| {
        let title = (!rows.is_empty()).then(|| title.to_string());
        title.into_iter().chain(rows).collect::<Vec<_>>()
    };
    let mut lines: Vec<String> = groups(token).into_iter().flat_map(titled).collect();
    let roles = list(&token["ExpandedRoles"]);
    lines.extend((!roles.is_empty()).then(|| "Roles:".into()));
    for role in &roles {
        lines.extend(head_rows(&format!("Role Name: {}", value_text(&role["Name"])), role));
        lines.extend(groups(role).into_iter().flat_map(titled).map(|line| match line.is_empty() {
            true => line,
            false => format!("\t\t{line}"),
        }));
    }
    lines.push("=== End of Authorizer Layer 0: Token ===".into());
    lines.push(format!("Resolved By Agent: {}", token["ResolvedByAgent"]));
    lines.push(format!("Default Policy: {}", value_text(&token["AgentACLDefaultPolicy"])));
    lines.push(format!("Down Policy: {}", value_text(&token["AgentACLDownPolicy"])));
    lines
}

/// Returns the first lines for a policy or a role.
fn head_rows(title: &str, object: &Value) -> [String; 3] {
    let field = |key: &str| format!("\t\t{key}: {}", value_line(&object[key]));
    [format!("\t{title}"), field("ID"), field("Description")]
}

/// Returns the lines for a policy, and an empty one.
fn policy_rows(title: &str, policy: &Value) -> Vec<String> {
    let mut rows = head_rows(title, policy).to_vec();
    rows.push("\t\tRules:".into());
    rows.extend(value_text(&policy["Rules"]).trim_start().lines().map(|line| format!("\t\t\t{line}")));
    rows.push(String::new());
    rows
}

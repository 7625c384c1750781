//! `lictor reload`: makes an agent reload its configuration, like SIGHUP.

use serde_json::Value;

use crate::{
    client::{Client, Request},
    failure::{Outcome, ResultExt},
    output::{print, print_error},
};

pub async fn reload(client: Client, (): ()) -> Outcome {
    let request = Request::put("/v1/agent/reload").with("warnings", "");
    let response = client.ok(request).await.context("Error reloading")?;
    // Released agents and Consul send no body.
    for warning in response.read::<Vec<String>>().unwrap_or_default() {
        print_error(format_args!("Warning: {warning}"));
    }
    // A token with the right to reload an agent may lack the right to read it.
    let agent = client.agent_info().await.unwrap_or_default();
    blocked_registrations(&agent).iter().for_each(print_error);
    print("Configuration reload triggered")
}

/// Returns a warning for each registration that the servers refuse, because its token lacks a right.
fn blocked_registrations(agent: &Value) -> Vec<String> {
    let blocked = agent["Stats"]["blocked_registrations"].as_object();
    let warning = |(registration, reason): (&String, &Value)| {
        format!("Warning: blocked by access control: {registration}: {}", reason.as_str().unwrap_or_default())
    };
    blocked.into_iter().flatten().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_registrations_are_shown_as_warnings() {
        let agent =
            serde_json::json!({"Stats":{"blocked_registrations":{"service web":"acl.tokens.default: no"}}});
        assert_eq!(
            blocked_registrations(&agent),
            ["Warning: blocked by access control: service web: acl.tokens.default: no"]
        );
        assert!(blocked_registrations(&Value::Null).is_empty());
    }
}

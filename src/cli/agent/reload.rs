//! `lictor reload`: makes an agent reload its configuration, like SIGHUP.

use serde::Serialize;
use serde_json::Value;

use crate::{
    client::Client,
    failure::{Outcome, ResultExt},
    output::{OutputFormat, print, print_error, print_serialized},
};
use lictor_client::{Request, routes::Reloaded};

/// The output of `-format json`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Report {
    changed: bool,
    #[serde(flatten)]
    reloaded: Reloaded,
}

pub async fn reload(client: Client, output: OutputFormat) -> Outcome {
    let request = Request::put("/v1/agent/reload").with("warnings", "").with("changes", "");
    let response = client.ok(request).await.context("Error reloading")?;
    // Consul sends no body.
    let reloaded = response.read::<Reloaded>().ok();
    let changed = reloaded.as_ref().is_none_or(|reloaded| !reloaded.changed_files.is_empty());
    let mut reloaded = reloaded.unwrap_or_default();
    // A token with the right to reload an agent may lack the right to read it.
    let agent = client.agent_info().await.unwrap_or_default();
    reloaded.warnings.extend(blocked_registrations(&agent));
    if output.is_json() {
        return print_serialized(&Report { changed, reloaded });
    }
    reloaded.warnings.iter().for_each(|warning| print_error(format_args!("Warning: {warning}")));
    print("Configuration reload triggered")
}

/// Returns a warning for each registration that the servers refuse, because its token lacks a right.
fn blocked_registrations(agent: &Value) -> Vec<String> {
    let blocked = agent["Stats"]["blocked_registrations"].as_object();
    let warning = |(registration, reason): (&String, &Value)| {
        format!("blocked by access control: {registration}: {}", reason.as_str().unwrap_or_default())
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
            ["blocked by access control: service web: acl.tokens.default: no"]
        );
        assert!(blocked_registrations(&Value::Null).is_empty());
    }
}

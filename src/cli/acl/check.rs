//! `lictor acl check`: says whether a token permits something, and which rule of which policy decides.

use clap::Args;
use serde_json::{Value, json};

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{print, value_text},
};
use lictor_client::Request;

#[derive(Args)]
pub struct Check {
    /// permission, such as service:write, and the name of the service, node, key or other object
    #[arg(value_name = "PERMISSION NAME")]
    words: Vec<String>,
}

/// Exit code if the token does not permit it.
const DENIED: u8 = 2;

pub async fn check(client: Client, Check { words }: Check) -> Outcome {
    let (right, name) = match &words[..] {
        [right] => (right, ""),
        [right, name] => (right, name.as_str()),
        _ => {
            return Err(Failure::new(
                "Expected a permission such as service:write, and the name of an object",
            ));
        }
    };
    let Some((resource, access)) = right.split_once(':') else {
        return Err(Failure::new(format!(
            "Invalid permission {right:?}: expected one such as service:write"
        )));
    };
    let body = json!([{ "Resource": resource, "Segment": name, "Access": access }]);
    let request = Request::post("/v1/internal/acl/authorize").with("explain", "").body(body.to_string());
    let decisions: Vec<Value> = client.read(request).await.context("Error checking the token")?;
    let decision = decisions.first().ok_or_else(|| Failure::new("Error checking the token: no response"))?;
    let reason = match decision["Policy"].as_str() {
        Some(policy) => {
            // Names of identities contain spaces, and those of policies do not.
            let kind = if policy.contains(' ') { "" } else { "policy " };
            format!("{kind}{policy} has the rule {}", value_text(&decision["Rule"]))
        }
        None => "no rule applies, so the default policy decides".into(),
    };
    let is_allowed = decision["Allow"] == true;
    print(format_args!("{}: {reason}", if is_allowed { "yes" } else { "no" }))?;
    if is_allowed { Ok(()) } else { Err(Failure::silent(DENIED)) }
}

//! `lictor acl set-agent-token`: sets a token that the agent itself uses.

use clap::Args;
use serde_json::json;

use super::lookup::read_secret;
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::print,
};
use lictor_client::Request;

#[derive(Args)]
pub struct SetAgentToken {
    /// what the agent uses the token for: default, dns, agent, recovery, replication or
    /// config_file_service_registration
    #[arg(value_name = "TYPE")]
    kind: Option<String>,
    /// the secret of the token, or - for standard input
    #[arg(value_name = "TOKEN", allow_hyphen_values = true)]
    secret: Option<String>,
    #[arg(hide = true)]
    extra: Vec<String>,
}

pub async fn set_agent_token(
    client: Client,
    SetAgentToken { kind, secret, extra }: SetAgentToken,
) -> Outcome {
    let (kind, secret) = match (kind.as_deref(), &secret, extra.len()) {
        (None, ..) => return Err(Failure::new("Error! Missing TYPE and TOKEN arguments")),
        (_, None, _) => return Err(Failure::new("Error! Missing TOKEN argument")),
        (Some(kind), Some(secret), 0) => (kind, secret),
        (.., more) => {
            return Err(Failure::new(format!("Error! Too many arguments: expected 2 got {}", more + 2)));
        }
    };
    let name = match kind {
        "default" | "dns" | "agent" | "replication" | "config_file_service_registration" => kind,
        "recovery" => "agent_recovery",
        _ => return Err(Failure::new("Unknown token type")),
    };
    let secret = if secret == "-" { read_secret(secret)? } else { secret.clone() };
    let request =
        Request::put(format!("/v1/agent/token/{name}")).body(json!({ "Token": secret }).to_string());
    client.ok(request).await.context(&format!("Failed to set ACL token {kind:?}"))?;
    print(format_args!("ACL token {kind:?} set successfully"))
}

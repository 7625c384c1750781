//! `lictor acl set-agent-token`: sets a token that the agent itself uses.

use clap::Args;
use serde_json::json;

use super::lookup::read_secret;
use crate::{
    client::{Client, Request},
    failure::{Failure, Outcome, ResultExt},
    output::print,
};

#[derive(Args)]
pub struct SetAgentToken {
    /// what the agent uses the token for (default, dns, agent, recovery, replication or
    /// config_file_service_registration), and the secret of the token, or - for standard input
    #[arg(value_name = "TYPE TOKEN")]
    words: Vec<String>,
}

pub async fn set_agent_token(client: Client, SetAgentToken { words }: SetAgentToken) -> Outcome {
    let (kind, secret) = match &words[..] {
        [] => return Err(Failure::new("Error! Missing TYPE and TOKEN arguments")),
        [_] => return Err(Failure::new("Error! Missing TOKEN argument")),
        [kind, secret] => (kind.as_str(), secret),
        more => {
            let text = format!("Error! Too many arguments: expected 2 got {}", more.len());
            return Err(Failure::new(text));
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

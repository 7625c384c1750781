//! Checks that a command may create tokens, before it creates anything.

use serde_json::{Value, json};

use crate::{
    client::Client,
    failure::{Failure, ResultExt},
};
use lictor_client::{Request, routes::AgentOverview};

const MISSING: &str = "This command creates a token, which needs the permission acl:write. Run it with sudo on the host with admin.token, \
                       or pass such a token with -token-file.";

/// Returns whether the agent uses access control.
pub async fn has_access_control(client: &Client) -> Result<bool, Failure> {
    // The response lacks the name of the node if the token may not read it, which does not matter here.
    client.omit_hidden_warning();
    let overview: AgentOverview =
        client.read(Request::get("/v1/agent/overview")).await.context("Error querying the agent")?;
    Ok(overview.acls_enabled)
}

/// Fails with advice unless the token of the command has the right `acl:write`.
pub async fn require(client: &Client) -> Result<(), Failure> {
    let question = json!([{"Resource": "acl", "Access": "write"}]);
    let request = Request::post("/v1/internal/acl/authorize").body(question.to_string());
    let decisions: Value =
        client.read(request).await.context("Error checking the permissions of the token")?;
    if decisions[0]["Allow"] == true { Ok(()) } else { Err(Failure::new(MISSING)) }
}

//! `/v1/agent/token`: sets the tokens that this agent uses.

use super::shared::authorization;
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_catalog::{Secret, syntax::decode::keys};
use lictor_cluster::TokenPurpose;

keys! {
    struct TokenBody { token: String }
}

const OPEN_DEFAULT_TOKEN: &str = "The token is unchanged, because every host that reaches this agent's API would get it. Give the programs their own tokens, or start the agent with -insecure";

pub async fn set(call: Call) -> Outcome {
    authorization(&call)?;
    let TokenBody { token: secret } = call.body()?.decode()?;
    let unknown = || HttpError::missing(format!("Token {:?} is unknown", call.rest));
    let purpose = TokenPurpose::from_name(&call.rest).ok_or_else(unknown)?;
    if purpose == TokenPurpose::Default && !secret.is_empty() && call.api.settings.load().relies_on_tokens {
        return Err(HttpError::bad(OPEN_DEFAULT_TOKEN));
    }
    let saved = call.api.cluster.tokens().save(purpose, Secret(secret.into())).await;
    saved.map_err(|error| {
        HttpError::failed(format!("The token is unchanged, because it cannot be saved: {error}"))
    })?;
    Ok(Reply::empty())
}

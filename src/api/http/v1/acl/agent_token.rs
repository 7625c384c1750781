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

pub async fn set(call: Call) -> Outcome {
    authorization(&call)?;
    let TokenBody { token: secret } = call.body()?.decode()?;
    let unknown = || HttpError::missing(format!("Token {:?} is unknown", call.rest));
    let purpose = TokenPurpose::from_name(&call.rest).ok_or_else(unknown)?;
    let saved = call.api.cluster.tokens().save(purpose, Secret(secret.into())).await;
    saved.map_err(|error| {
        HttpError::failed(format!("The token is unchanged, because it cannot be saved: {error}"))
    })?;
    Ok(Reply::empty())
}

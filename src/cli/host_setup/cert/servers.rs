//! The requests of `lictor cert` to the servers.

use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::{Client, HOST_TOKEN_ADVICE};
use lictor_admission::services::roots::Roots;
use lictor_client::{ClientError, Request};
use lictor_io::pace::{MODERATE, wait_until};

const ROOTS_PATH: &str = "/v1/certificates/roots";
/// Timeout of each request, and time limit for a new root to arrive from the primary datacenter.
const TIMEOUT: Duration = Duration::from_secs(20);

pub async fn send<T: DeserializeOwned>(client: &Client, request: Request) -> Result<T, String> {
    client.read(request.deadline(TIMEOUT)).await.map_err(|error| match error {
        ClientError::Status(401, _) => {
            "access control is disabled, so any client could get any certificate; expected a datacenter from `lictor init`".into()
        }
        // The token is stored, so that of the administrator is a bad choice.
        ClientError::Status(_, reason) => reason.trim_end_matches(HOST_TOKEN_ADVICE).into(),
        ClientError::Failed(reason) => reason,
    })
}

pub async fn read_roots(client: &Client) -> Result<Roots, String> {
    send(client, Request::get(ROOTS_PATH)).await
}

/// Returns the roots. At the first use, the primary datacenter creates one.
pub async fn require_roots(client: &Client) -> Result<Roots, String> {
    let roots = read_roots(client).await?;
    if !roots.current().is_empty() {
        return Ok(roots);
    }
    send::<Roots>(client, Request::put(ROOTS_PATH)).await?;
    let missing = "this datacenter has not copied the new root; `lictor operator primary show` says whether it is linked";
    let read = async || {
        Some(read_roots(client).await?).filter(|roots| !roots.current().is_empty()).ok_or(missing.into())
    };
    wait_until(TIMEOUT, MODERATE, read).await
}

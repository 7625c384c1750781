//! The requests with which a secondary datacenter gets the roots and its intermediate from the primary one.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use crate::{
    datacenters::known::Datacenters,
    requests::own_request::OwnRequest,
    tokens::{agent::AgentTokens, purpose::TokenPurpose},
};
use lictor_catalog::{CaRoots, Text};

/// The primary datacenter, as another one sees it.
#[derive(Clone)]
pub(super) struct Primary {
    pub name: Text,
    pub datacenters: Arc<Datacenters>,
    pub tokens: AgentTokens,
}

/// Body of a request for an intermediate.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IntermediateBody {
    pub datacenter: Text,
    /// The signing request as PEM.
    pub request: String,
    /// Life of the leaves that the intermediate will sign.
    pub leaf_secs: i64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IntermediateResponse {
    pub certificate: String,
    /// The roots, of which the active one has signed the certificate.
    pub roots: CaRoots,
}

/// How long a request for the roots waits for a change.
const WAIT: Duration = Duration::from_secs(60);
/// Time limit for a response, in addition to its wait.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size of a response. A larger one is an error.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

impl Primary {
    /// Returns the roots and their index. Waits for a change after `index`, unless that is 0.
    pub async fn roots(&self, index: u64) -> Result<(CaRoots, u64), String> {
        self.send(self.request("/v1/connect/ca/roots?").waiting(index, WAIT), WAIT + TIMEOUT).await
    }

    pub async fn sign(&self, body: &IntermediateBody) -> Result<IntermediateResponse, String> {
        let body = serde_json::to_vec(body).map_err(|error| error.to_string())?;
        Ok(self
            .send(self.request("/v1/internal/connect/ca/intermediate").post(body.into()), TIMEOUT)
            .await?
            .0)
    }

    fn request(&self, uri: &str) -> OwnRequest {
        OwnRequest::new(uri.into(), &self.tokens.get(TokenPurpose::Replication))
            .limited_to(RESPONSE_BYTES_MAX)
    }

    /// Returns the body and the index of a successful response.
    async fn send<T: DeserializeOwned>(
        &self,
        request: OwnRequest,
        limit: Duration,
    ) -> Result<(T, u64), String> {
        let datacenter = self.datacenters.get(&self.name).map_err(|error| error.naming(&self.name))?;
        let response = timeout(limit, request.send_to_datacenter(&datacenter)).await;
        let response = response.map_err(|_| "the response takes too long")?.map_err(|error| {
            match error.status.as_u16() {
                403 => format!("acl.tokens.replication needs operator:write: {error}"),
                _ => error.text,
            }
        })?;
        let body = serde_json::from_slice(&response.body)
            .map_err(|error| format!("the response is malformed: {error}"))?;
        Ok((body, response.header("x-consul-index").and_then(|index| index.parse().ok()).unwrap_or(1)))
    }
}

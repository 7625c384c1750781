//! The requests with which a secondary datacenter gets the roots and its intermediate from the primary one.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;
use tokio_stream::StreamExt;

use crate::{
    datacenters::known::Datacenters,
    tokens::{agent::AgentTokens, purpose::TokenPurpose},
};
use lictor_catalog::{CaRoots, Text};
use lictor_raft::rpc::{Body, HttpRequest};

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
        let uri = format!("/v1/connect/ca/roots?index={index}&wait={}s", WAIT.as_secs());
        self.request("GET", uri, Vec::new(), WAIT + TIMEOUT).await
    }

    pub async fn sign(&self, body: &IntermediateBody) -> Result<IntermediateResponse, String> {
        let body = serde_json::to_vec(body).map_err(|error| error.to_string())?;
        Ok(self.request("POST", "/v1/internal/connect/ca/intermediate".into(), body, TIMEOUT).await?.0)
    }

    async fn request<T: DeserializeOwned>(
        &self,
        method: &str,
        uri: String,
        body: Vec<u8>,
        time_limit: Duration,
    ) -> Result<(T, u64), String> {
        let received = timeout(time_limit, self.exchange(method, uri, body, time_limit)).await;
        let (body, index) = received.map_err(|_| "the response takes too long")??;
        Ok((
            serde_json::from_slice(&body).map_err(|error| format!("the response is malformed: {error}"))?,
            index,
        ))
    }

    /// Returns the body and the index of a successful response.
    async fn exchange(
        &self,
        method: &str,
        uri: String,
        body: Vec<u8>,
        time_limit: Duration,
    ) -> Result<(Vec<u8>, u64), String> {
        let datacenter = self.datacenters.get(&self.name).map_err(|error| error.to_string())?;
        let request = HttpRequest {
            method: method.into(),
            uri,
            headers: vec![(
                "x-consul-token".into(),
                self.tokens.get(TokenPurpose::Replication).0.to_string(),
            )],
            datacenter: self.name.clone(),
            ..HttpRequest::default()
        };
        // Both requests may be sent twice.
        let response = datacenter.rpc().http(request, Body::Whole(body.into()), true, time_limit);
        let (head, mut pieces) =
            datacenter.blocking_query(response).await.map_err(|error| error.to_string())?;
        let mut body = Vec::new();
        while let Some(piece) = pieces.next().await {
            body.extend_from_slice(&piece.map_err(|error| format!("the response is incomplete: {error}"))?);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(format!("the response is larger than {RESPONSE_BYTES_MAX} bytes"));
            }
        }
        let index = head.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("x-consul-index"));
        match head.status {
            200 => Ok((body, index.and_then(|(_, index)| index.parse().ok()).unwrap_or(1))),
            403 => Err(format!(
                "acl.tokens.replication needs operator:write: {}",
                String::from_utf8_lossy(&body)
            )),
            _ => Err(String::from_utf8_lossy(&body).into_owned()),
        }
    }
}

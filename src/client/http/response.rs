//! Responses of an agent, and the errors of requests.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::de::DeserializeOwned;

use lictor_io::net::{http1::Connection, tls::explain};

pub struct Response {
    pub code: u16,
    /// The `X-Consul-Index` of the response, for the next blocking query. 0 if the response has none.
    pub index: u64,
    /// Whether the response lacks results that the access token does not permit reading.
    pub is_filtered: bool,
    /// Whether the agent denies what no rule permits. It then does not tell a client without a token what it hides.
    pub denies_by_default: bool,
    /// The name of the [`lictor_rpc::ErrorKind`] of a failed request. Consul sends none.
    pub error_kind: Option<String>,
    /// What the user should know about a request that has succeeded.
    pub warning: Option<String>,
    /// The header that describes the undo file of a write.
    pub undo: Option<String>,
    pub body: Bytes,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No valid response was received. The agent may have processed the request.
    #[error("{0}")]
    Failed(String),
    #[error("Unexpected response code: {0} ({1})")]
    Status(u16, String),
}

impl Response {
    /// Parses the JSON body.
    ///
    /// # Errors
    /// The body is not valid.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body)
            .map_err(|error| ClientError::Failed(format!("invalid response: {error}")))
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns whether the body is `true`. Several endpoints report in this way that a write succeeded.
    pub fn is_true(&self) -> bool {
        self.body.trim_ascii() == b"true"
    }
}

/// Turns the status 404 into `None`, whatever the body is.
pub fn if_found<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Status(404, _)) => Ok(None),
        other => other.map(Some),
    }
}

/// Returns the index for the next blocking query. It is 0 if the index went backwards, because the state was
/// then restored or lost.
pub fn next_index(before: u64, new_index: u64) -> u64 {
    if new_index.max(1) < before { 0 } else { new_index.max(1) }
}

/// Body of a response that may never end.
pub struct Stream {
    pub(super) body: Incoming,
    /// The request, for error messages.
    pub(super) request: String,
    /// The connection must stay open while the body is read.
    pub(super) _connection: Connection,
}

impl Stream {
    /// Returns the next part of the body, or `None` at its end. There is no timeout.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        while let Some(frame) = self.body.frame().await {
            let failed = |error| ClientError::Failed(format!("{}: {}", self.request, error_cause(&error)));
            if let Ok(data) = frame.map_err(failed)?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

/// Returns the innermost error. The outer ones contain less information.
pub fn error_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    match innermost.downcast_ref::<std::io::Error>() {
        Some(error) => explain(error),
        None => innermost.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_restarts_if_it_goes_backwards() {
        let next = |before, new_index| next_index(before, new_index);
        assert_eq!((next(0, 0), next(7, 6), next(7, 7), next(7, 9)), (1, 0, 7, 9));
        assert_eq!(next(1, 0), 1);
    }
}

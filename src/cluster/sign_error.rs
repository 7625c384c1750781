//! The reasons why a certificate was not signed.

use lictor_raft::rpc::{CallError, Failure};

/// Error returned when the authority of the service mesh has not signed a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignError {
    /// The token is unknown or lacks a right.
    #[error("{0}")]
    Forbidden(String),
    /// The leader signs too many requests. Try again after a random pause.
    #[error("Rate limit reached, try again later")]
    RateLimited,
    /// No leader was reached. Try again.
    #[error("{0}")]
    Unavailable(String),
    /// The request is invalid, or the authority cannot sign now.
    #[error("{0}")]
    Refused(String),
}

impl From<CallError> for SignError {
    fn from(error: CallError) -> SignError {
        match error {
            CallError::Forbidden(text) => SignError::Forbidden(text),
            CallError::Refused(text) => SignError::Refused(text),
            error => SignError::Unavailable(error.to_string()),
        }
    }
}

impl From<Failure> for SignError {
    fn from(failure: Failure) -> SignError {
        match failure {
            Failure::NoLeader => SignError::Unavailable(failure.to_string()),
            Failure::Forbidden(text) => SignError::Forbidden(text),
            Failure::Other(text) => SignError::Refused(text),
        }
    }
}

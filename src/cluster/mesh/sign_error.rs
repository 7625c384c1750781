//! The reasons why a certificate was not signed.

use lictor_rpc::{CallError, ErrorKind, Failure};

/// Error returned when the authority of the service mesh has not signed a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignError {
    /// The token is unknown or lacks a right.
    #[error("{0}")]
    Forbidden(String),
    /// The leader signs too many requests. Try again after a random pause.
    #[error("Rate limit reached, try again later")]
    RateLimited,
    /// No leader was reached, or the authority cannot sign yet. Try again.
    #[error("{0}")]
    Unavailable(String),
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
}

impl From<CallError> for SignError {
    fn from(error: CallError) -> SignError {
        match error {
            CallError::Forbidden(text) => SignError::Forbidden(text),
            CallError::Refused(text) => SignError::Refused(text),
            CallError::WithKind(kind, text) => Failure::WithKind(kind, text).into(),
            error => SignError::Unavailable(error.to_string()),
        }
    }
}

impl From<Failure> for SignError {
    fn from(failure: Failure) -> SignError {
        match failure.kind() {
            ErrorKind::NoLeader | ErrorKind::NotReady => SignError::Unavailable(failure.to_string()),
            kind if kind.is_forbidden() => SignError::Forbidden(failure.to_string()),
            _ => SignError::Refused(failure.to_string()),
        }
    }
}

//! The error of a request for a subject.

use lictor_rpc::ErrorKind;

/// Reason why an agent cannot respond. The texts are for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MeshError {
    /// The token is unknown or lacks the right. The agent forgets what it had for this token.
    #[error("{1}")]
    Forbidden(ErrorKind, String),
    /// The prepared query or the proxy does not exist. The agent forgets what it had.
    #[error("{0}")]
    Missing(String),
    /// A later attempt may succeed. The agent keeps what it has.
    #[error("{0}")]
    Unavailable(String),
    /// The leader signs too many certificates. The agent keeps what it has.
    #[error("Rate limit reached, try again later")]
    RateLimited,
}

impl MeshError {
    /// Returns the error for a value that does not belong to the kind of its subject.
    pub fn unexpected() -> MeshError {
        MeshError::Unavailable("a server has sent another kind of data than was requested".into())
    }
}

//! Errors of writes to the catalog, and what they mean for the caller.

use lictor_catalog::{Denied, TokenError};
use lictor_raft::{
    ProposeError,
    rpc::{CallError, Failure},
};

/// Error returned when a command was not written, or when its result is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Raft(#[from] ProposeError),
    #[error(transparent)]
    Rpc(#[from] CallError),
    /// The token lacks a right.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// It is not known what the token may do.
    #[error(transparent)]
    Token(#[from] TokenError),
}

/// Returns whether other requests would fail now, too, because no server was reached.
pub fn affects_all_calls(error: &CallError) -> bool {
    !matches!(error, CallError::Refused(_) | CallError::Forbidden(_))
}

impl WriteError {
    /// Returns whether the write failed because this agent is stopping.
    pub fn is_stopping(&self) -> bool {
        matches!(self, WriteError::Raft(ProposeError::Stopped))
    }

    /// Returns whether other writes would fail now, too.
    pub fn affects_all_calls(&self) -> bool {
        matches!(self, WriteError::Raft(ProposeError::NoLeader))
            || matches!(self, WriteError::Rpc(error) if affects_all_calls(error))
    }

    /// Returns whether the token was rejected. The write fails again until an operator changes the rights.
    pub fn is_forbidden(&self) -> bool {
        match self {
            WriteError::Token(error) => !matches!(error, TokenError::Lookup(_)),
            other => matches!(other, WriteError::Denied(_) | WriteError::Rpc(CallError::Forbidden(_))),
        }
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Raft(ProposeError::NoLeader | ProposeError::Stopped) => Failure::NoLeader,
            WriteError::Denied(denied) => denied.into(),
            WriteError::Token(error) => error.into(),
            other => Failure::Other(other.to_string()),
        }
    }
}

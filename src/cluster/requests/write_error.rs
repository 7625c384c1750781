//! Errors of writes to the catalog, and what they mean for the caller.

use lictor_catalog::{Denied, TokenError};
use lictor_raft::ProposeError;
use lictor_rpc::{CallError, ErrorKind, Failure};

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
    !error.is_refusal() && !matches!(error, CallError::Forbidden(_))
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
        let kind = match &error {
            WriteError::Raft(ProposeError::NoLeader | ProposeError::Stopped) => return Failure::NoLeader,
            WriteError::Denied(denied) => return denied.clone().into(),
            WriteError::Token(error) => return error.clone().into(),
            WriteError::Rpc(CallError::Forbidden(text)) => return Failure::Forbidden(text.clone()),
            WriteError::Raft(ProposeError::Unknown | ProposeError::Late) => ErrorKind::MayHaveHappened,
            WriteError::Raft(ProposeError::Overloaded) => ErrorKind::RateLimited,
            WriteError::Raft(ProposeError::Unsupported) => ErrorKind::TooOld,
            WriteError::Raft(ProposeError::DiskFull) => ErrorKind::NotReady,
            WriteError::Rpc(error) => error.kind(),
        };
        Failure::WithKind(kind, error.to_string())
    }
}

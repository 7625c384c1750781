//! The errors of calls to a server, and whether the server may have executed the request.

use std::error::Error;

use tonic::{Code, Status};

use super::{connection::DialError, error_kind::ErrorKind, sender::NotSent};

/// Why a call failed. `Display` returns Consul's text, including the prefix that each forwarding agent adds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The client knows no server. Nothing was sent.
    #[error("No known Consul servers")]
    NoServers,
    /// No connection could be made. Nothing was sent.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// There was no leader until the end of `Settings::leader_wait`. Nothing was written.
    #[error("rpc error making call: No cluster leader")]
    NoLeader,
    /// The connection was closed before the request was sent. Nothing was written.
    #[error("rpc error making call: stream closed before anything was sent")]
    NotSent,
    /// The connection broke. The server may have handled the request.
    #[error("rpc error making call: {0}")]
    Broken(String),
    /// The server accepts no requests of this agent, because of its certificate or the ID of its datacenter. Nothing
    /// was done.
    #[error("rpc error making call: {0}")]
    Denied(String),
    /// The call timed out. The server may have handled the request.
    #[error("rpc error making call: i/o deadline reached")]
    TimedOut,
    /// The token of the request is unknown or lacks a right. Nothing was done.
    #[error("rpc error making call: {0}")]
    Forbidden(String),
    /// The server rejected the request, for this reason.
    #[error("rpc error making call: {0}")]
    Refused(String),
    /// The server rejected the request, for a reason on which the caller can act.
    #[error("rpc error making call: {1}")]
    WithKind(ErrorKind, String),
}

impl CallError {
    /// Returns the kind of the error. If the response to a write is lost, the write may have happened.
    pub fn kind(&self) -> ErrorKind {
        match self {
            CallError::Broken(_) | CallError::TimedOut => ErrorKind::MayHaveHappened,
            CallError::NoLeader => ErrorKind::NoLeader,
            CallError::Forbidden(_) => ErrorKind::Denied,
            CallError::WithKind(kind, _) => *kind,
            _ => ErrorKind::Other,
        }
    }

    /// Returns whether a server has rejected the request for another reason than its token. Others would do the same.
    pub fn is_refusal(&self) -> bool {
        matches!(self, CallError::Refused(_) | CallError::WithKind(..))
    }

    /// Returns whether a server may have executed the request. If not, the request can be sent to another server.
    pub fn may_be_executed(&self) -> bool {
        match self {
            CallError::NoServers
            | CallError::Dial(_)
            | CallError::NoLeader
            | CallError::NotSent
            | CallError::Denied(_)
            | CallError::Forbidden(_) => false,
            CallError::Broken(_) | CallError::TimedOut | CallError::Refused(_) | CallError::WithKind(..) => {
                true
            }
        }
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::FailedPrecondition => CallError::NoLeader,
            Code::Unauthenticated => CallError::Forbidden(status.message().into()),
            Code::PermissionDenied => CallError::Denied(status.message().into()),
            Code::Aborted | Code::OutOfRange | Code::DataLoss | Code::Unimplemented => {
                let name = status.metadata().get(ErrorKind::HEADER).and_then(|name| name.to_str().ok());
                match ErrorKind::received(name) {
                    // The code has already said that the token was not rejected.
                    kind if kind == ErrorKind::Other || kind.is_forbidden() => {
                        CallError::Refused(status.message().into())
                    }
                    kind => CallError::WithKind(kind, status.message().into()),
                }
            }
            _ if status.source().is_some_and(|source| source.is::<NotSent>()) => CallError::NotSent,
            _ => CallError::Broken("stream closed".into()),
        }
    }
}

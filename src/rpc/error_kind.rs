//! The kinds of errors on which agents, commands and the web page act. A kind travels beside the text of its error: in
//! the metadata of an RPC status, and in a header of an HTTP response. So a text can change without breaking a decision.

use lictor_catalog::AclRefusal;

/// Why a request has failed, as far as its sender acts on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// No valid token has the secret.
    UnknownToken,
    /// No token is valid yet, because access control was not bootstrapped.
    NotBootstrapped,
    /// The token lacks a right, or the client may not send this request.
    Denied,
    /// The auth method of a login does not exist.
    UnknownAuthMethod,
    /// The JWT of a login is missing or invalid.
    InvalidCredentials,
    /// The leader is not known. The request was not executed.
    NoLeader,
    /// Something that the request needs does not exist yet, or does not respond. The same request may succeed later.
    NotReady,
    /// The write was not confirmed, but it may have happened or may still happen.
    MayHaveHappened,
    /// A conditional write has found another index. Nothing was written.
    StaleIndex,
    RateLimited,
    /// A server has a version that does not support the request.
    TooOld,
    MeshDisabled,
    Other,
}

/// The names are sent, so they must never change.
const NAMES: [(ErrorKind, &str); 13] = [
    (ErrorKind::NotBootstrapped, "not-bootstrapped"),
    (ErrorKind::UnknownToken, "unknown-token"),
    (ErrorKind::Denied, "denied"),
    (ErrorKind::UnknownAuthMethod, "unknown-auth-method"),
    (ErrorKind::InvalidCredentials, "invalid-credentials"),
    (ErrorKind::NoLeader, "no-leader"),
    (ErrorKind::NotReady, "not-ready"),
    (ErrorKind::MayHaveHappened, "may-have-happened"),
    (ErrorKind::StaleIndex, "stale-index"),
    (ErrorKind::RateLimited, "rate-limited"),
    (ErrorKind::TooOld, "too-old"),
    (ErrorKind::MeshDisabled, "mesh-disabled"),
    (ErrorKind::Other, "other"),
];

impl ErrorKind {
    /// Name of the HTTP header and of the RPC metadata.
    pub const HEADER: &str = "x-lictor-error";

    pub fn as_str(self) -> &'static str {
        NAMES.iter().find(|(kind, _)| *kind == self).map_or("other", |(_, name)| name)
    }

    /// Returns the kind of a received error. `name` is the value of [`ErrorKind::HEADER`].
    pub fn received(name: Option<&str>) -> ErrorKind {
        NAMES.iter().find(|(_, known)| Some(*known) == name).map_or(ErrorKind::Other, |(kind, _)| *kind)
    }

    /// Returns whether the token or the login was rejected. Such errors have the HTTP status 403.
    pub fn is_forbidden(self) -> bool {
        matches!(
            self,
            ErrorKind::UnknownToken
                | ErrorKind::NotBootstrapped
                | ErrorKind::Denied
                | ErrorKind::UnknownAuthMethod
        )
    }
}

impl From<&AclRefusal> for ErrorKind {
    fn from(refusal: &AclRefusal) -> ErrorKind {
        match refusal {
            AclRefusal::NotFound => ErrorKind::UnknownToken,
            AclRefusal::NotBootstrapped => ErrorKind::NotBootstrapped,
            AclRefusal::AlreadyBootstrapped(_) | AclRefusal::NoTokenToClone => ErrorKind::Denied,
            AclRefusal::NoAuthMethodAtLogin(_) => ErrorKind::UnknownAuthMethod,
            _ => ErrorKind::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;
    use crate::{CallError, Failure};

    #[test]
    fn text_decides_nothing() {
        let text = "CA has not finished initializing";
        assert_eq!(ErrorKind::received(None), ErrorKind::Other);
        assert_eq!(ErrorKind::received(Some("of-a-newer-version")), ErrorKind::Other);
        assert_eq!(CallError::from(Status::aborted(text)).kind(), ErrorKind::Other);
        assert_eq!(
            CallError::from(Status::from(Failure::Other(text.into()))),
            CallError::Refused(text.into())
        );
    }

    #[test]
    fn refused_tokens_and_a_missing_leader_have_their_own_kinds() {
        let kind = |refusal| Failure::from(lictor_catalog::TokenError::Refused(refusal)).kind();
        assert_eq!(kind(AclRefusal::NotFound), ErrorKind::UnknownToken);
        assert_eq!(kind(AclRefusal::NotBootstrapped), ErrorKind::NotBootstrapped);
        assert_eq!(CallError::from(Status::from(Failure::NoLeader)).kind(), ErrorKind::NoLeader);
    }

    #[test]
    fn kind_crosses_rpc_beside_any_text() {
        for (kind, name) in NAMES {
            assert_eq!(ErrorKind::received(Some(name)), kind);
            let received = CallError::from(Status::from(Failure::WithKind(kind, "reworded".into())));
            assert_eq!(received.kind().is_forbidden(), kind.is_forbidden(), "a server may pass {kind:?} on");
            match kind {
                _ if kind.is_forbidden() => assert_eq!(received, CallError::Forbidden("reworded".into())),
                _ => assert_eq!(
                    (received.kind(), &*received.to_string()),
                    (kind, "rpc error making call: reworded")
                ),
            }
        }
    }
}

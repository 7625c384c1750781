//! What an agent states about the origin of a request, for the audit logs of servers. No right depends on it.

use std::{
    fmt::{self, Display, Formatter},
    num::NonZeroU64,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::Uuid;

use lictor_catalog::Authorization;
use lictor_io::random;

/// Identifies a request in the audit logs of all agents through which it passes. The first agent with a log chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(NonZeroU64);

/// The token of a request, without its secret. It is sent and logged as a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accessor {
    /// The recovery token of an agent, which has no ID.
    Recovery,
    /// No valid token has the secret.
    Unknown,
    /// No server has said which token has the secret.
    Unchecked,
    /// Another agent has sent a text that is no accessor.
    Invalid,
    Id(Uuid),
}

/// The client requests that have caused an agent to write a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attribution {
    /// The latest of these requests that has an ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestId>,
    /// Their tokens, the latest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accessors: Vec<Accessor>,
}

impl RequestId {
    pub fn random() -> RequestId {
        // Each half of a UUID has some fixed bits.
        let (high, low) = random::id().as_u64_pair();
        RequestId(NonZeroU64::new(high ^ low).unwrap_or(NonZeroU64::MIN))
    }
}

impl Display for RequestId {
    fn fmt(&self, text: &mut Formatter) -> fmt::Result {
        write!(text, "{:016x}", self.0)
    }
}

impl Accessor {
    pub fn of(authorization: &Authorization) -> Accessor {
        match authorization.token().accessor {
            _ if authorization.is_unchecked() => Accessor::Unchecked,
            id if id.is_nil() => Accessor::Recovery,
            id => Accessor::Id(id),
        }
    }
}

impl Display for Accessor {
    fn fmt(&self, text: &mut Formatter) -> fmt::Result {
        match self {
            Accessor::Recovery => text.write_str("recovery"),
            Accessor::Unknown => text.write_str("unknown"),
            Accessor::Unchecked => text.write_str("unchecked"),
            Accessor::Invalid => text.write_str("invalid"),
            Accessor::Id(id) => id.fmt(text),
        }
    }
}

impl Serialize for Accessor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Accepts any text, so that a write does not fail because of a word that a later version sends.
impl<'de> Deserialize<'de> for Accessor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Accessor, D::Error> {
        Ok(match String::deserialize(deserializer)?.as_str() {
            "recovery" => Accessor::Recovery,
            "unknown" => Accessor::Unknown,
            "unchecked" => Accessor::Unchecked,
            other => Uuid::try_parse(other).map_or(Accessor::Invalid, Accessor::Id),
        })
    }
}

impl Attribution {
    pub fn is_empty(&self) -> bool {
        self.request.is_none() && self.accessors.is_empty()
    }
}

//! The token with which this agent writes to the catalog, and where it comes from.

use std::fmt::{self, Display, Formatter};

use lictor_catalog::Secret;
use lictor_cluster::{AgentTokens, TokenPurpose};

/// A token for writes to the catalog, with the place where an operator can change it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteToken {
    pub secret: Secret,
    pub origin: TokenOrigin,
}

/// Where the token for a write comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenOrigin {
    /// The definition of the service, or the request that registered it.
    Service,
    /// The definition of the check, or the request that registered it.
    Check,
    /// A setting of this agent.
    Agent(TokenPurpose),
    /// There is none, because this setting is empty.
    Missing(TokenPurpose),
}

impl Display for TokenOrigin {
    fn fmt(&self, text: &mut Formatter) -> fmt::Result {
        match self {
            TokenOrigin::Service => text.write_str("the token of the service"),
            TokenOrigin::Check => text.write_str("the token of the check"),
            TokenOrigin::Agent(purpose) => write!(text, "acl.tokens.{}", purpose.name()),
            TokenOrigin::Missing(purpose) => {
                write!(text, "no token, because acl.tokens.{} is not set", purpose.name())
            }
        }
    }
}

impl WriteToken {
    /// Returns the token for the node of this agent, and for removals.
    pub fn own(tokens: &AgentTokens) -> WriteToken {
        WriteToken::used_for(TokenPurpose::Agent, tokens)
    }

    /// Returns the token for a registration that has none.
    pub fn for_registration(is_from_file: bool, tokens: &AgentTokens) -> WriteToken {
        let purpose = if is_from_file { TokenPurpose::ConfigFileRegistration } else { TokenPurpose::Default };
        WriteToken::used_for(purpose, tokens)
    }

    fn used_for(purpose: TokenPurpose, tokens: &AgentTokens) -> WriteToken {
        let (used, secret) = tokens.used_for(purpose);
        let is_missing = secret.0.is_empty();
        let origin = if is_missing { TokenOrigin::Missing(purpose) } else { TokenOrigin::Agent(used) };
        WriteToken { secret, origin }
    }
}

//! The recovery token, with which an operator can administer this agent while no server can be reached.

use crate::{
    catalog::{Authorization, Secret},
    cluster::{Cluster, TokenPurpose},
};

impl Cluster {
    /// Returns what the owner of this agent's recovery token may do. Returns `None` if `secret` belongs to another
    /// token. The recovery token is not in the catalog.
    pub fn recovery_authorization(&self, secret: &Secret) -> Option<Authorization> {
        let is_own = !secret.0.is_empty() && self.tokens.get(TokenPurpose::AgentRecovery) == *secret;
        is_own.then(|| Authorization::of_recovery_token(&self.identity.node_name))
    }
}

//! The token with which an agent receives the data for DNS responses, and the warnings about it.

use std::{fmt::Display, mem::replace};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

use super::{agent::AgentTokens, purpose::TokenPurpose};
use crate::problems::Code;
use lictor_catalog::{Catalog, Secret, Subscribe};
use lictor_io::supervisor::{Job, Supervisor};
use lictor_raft::Raft;

/// The token for DNS of this agent. Clones share it.
#[derive(Clone, Default)]
pub struct DnsToken {
    pub(crate) tokens: AgentTokens,
    /// Whether this agent uses access control.
    has_acls: bool,
    /// Set if the token is sent to other datacenters. Tokens that are valid only in the datacenter of this server are
    /// then left out.
    raft: Option<Raft>,
}

/// Remembers for which token missing rights were logged, so that this happens once for each token.
#[derive(Default)]
pub struct MissingRights {
    reported: Option<Secret>,
}

impl MissingRights {
    /// Returns whether the missing rights of a token must be logged now. `is_missing`: the token may not read
    /// everything.
    pub fn must_log(&mut self, token: &Secret, is_missing: bool) -> bool {
        let reported = replace(&mut self.reported, is_missing.then(|| token.clone()));
        is_missing && reported.as_ref() != Some(token)
    }
}

/// Returns the token for a request to another datacenter. It is empty if the token is valid only in this datacenter, so
/// that the request is anonymous there.
pub fn valid_elsewhere(catalog: &Catalog, secret: Secret) -> Secret {
    let is_local = catalog.token_by_secret(&secret.0).is_some_and(|token| token.is_local);
    if is_local { Secret::default() } else { secret }
}

impl DnsToken {
    /// Returns the job of a loop that notices if this token is invalid.
    pub fn job(&self, supervisor: &Supervisor) -> Job {
        supervisor.job(Code::DnsTokenRejected)
    }

    /// Describes a rejection for that job.
    pub fn cause(&self, error: &dyn Display) -> String {
        format!("acl.tokens.{}: {error}", self.config_key())
    }

    pub fn new(tokens: AgentTokens, has_acls: bool) -> DnsToken {
        DnsToken { tokens, has_acls, raft: None }
    }

    /// Returns the token that this server sends to other datacenters.
    #[must_use]
    pub fn for_other_datacenters(self, raft: Option<Raft>) -> DnsToken {
        DnsToken { raft, ..self }
    }

    pub fn get(&self) -> Secret {
        let secret = self.tokens.dns();
        match &self.raft {
            Some(raft) => valid_elsewhere(&raft.catalog(), secret),
            None => secret,
        }
    }

    /// Returns the token that this server tries after a datacenter has rejected `secret`. See [`Catalog::substitute_for_dns`].
    pub(crate) fn substitute(&self, secret: &Secret, datacenter: &str) -> Option<Secret> {
        self.raft.as_ref()?.catalog().substitute_for_dns(secret, datacenter)
    }

    /// Returns whether a rotation explains the rejection of a token. It is about to replace the token, or has just created
    /// it, so that another datacenter may not have copied it yet.
    pub(crate) fn is_in_rotation(&self, secret: &Secret) -> bool {
        let is_new = |raft: &Raft| {
            let catalog = raft.catalog();
            catalog.rotation().is_running() && catalog.token_by_secret(&secret.0).is_some()
        };
        self.tokens.is_outdated(secret)
            || self.tokens.is_rotated(secret) && self.raft.as_ref().is_some_and(is_new)
    }

    /// Logs that DNS responses lack something because of the token.
    pub fn warn_of_missing_rights(&self) {
        let key = self.config_key();
        tracing::warn!(
            "DNS responses lack the nodes and services that the {key} token of this agent may not read: set acl.tokens.{key} to a token with the rules service_prefix \"\" {{ policy = \"read\" }} and node_prefix \"\" {{ policy = \"read\" }}"
        );
    }

    /// Logs that servers reject the token.
    pub fn warn_of_rejection(&self, error: &dyn Display) {
        let key = self.config_key();
        tracing::warn!(
            %error,
            "DNS queries fail, because the {key} token of this agent is invalid: correct acl.tokens.{key}"
        );
    }

    /// Returns the name of the token in the configuration.
    fn config_key(&self) -> &'static str {
        self.tokens.used_for(TokenPurpose::Dns).0.name()
    }

    /// Waits until the token differs from `former`.
    pub async fn changed(&self, former: &Secret) {
        let mut changes = self.tokens.subscribe();
        while self.get() == *former {
            // `self.tokens` owns the sender, so this cannot fail.
            drop(changes.changed().await);
        }
    }

    /// Returns a salted digest of a token. It is stored with a replica, to check later whether the replica was received
    /// with the same token. Each file needs its own `salt`. Returns `None` if there is neither access control nor a
    /// token.
    pub fn fingerprint(&self, secret: &Secret, salt: &str) -> Option<String> {
        if !self.has_acls && secret.0.is_empty() {
            return None;
        }
        let mut digest = Context::new(&SHA256);
        [salt, " ", &*secret.0].into_iter().for_each(|text| digest.update(text.as_bytes()));
        Some(HEXLOWER.encode(digest.finish().as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_rights_are_logged_once_for_each_token() {
        let (mut rights, [a, b]) = (MissingRights::default(), ["a", "b"].map(|secret| Secret(secret.into())));
        let steps =
            [(&a, true, true), (&a, true, false), (&b, true, true), (&b, false, false), (&b, true, true)];
        for (token, is_missing, expected) in steps {
            assert_eq!(rights.must_log(token, is_missing), expected);
        }
    }
}

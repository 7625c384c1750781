//! Selects the token with which a registration is written to the catalog or removed, and repeats refused writes.

use super::{Local, LocalService, Source};
use crate::{
    refusals::Item,
    write_token::{TokenOrigin, WriteToken},
};
use lictor_catalog::{Key, fold};
use lictor_cluster::AgentTokens;
use std::collections::BTreeSet;

impl Local {
    /// Returns the token for writing a service. `id` is in lower case.
    pub fn token_of_service(&self, id: &str, tokens: &AgentTokens) -> Option<WriteToken> {
        self.services.get(id).map(|own| own.write_token(tokens))
    }

    /// Returns the token with which a removed service was written, if it is still known. `id` is in lower case.
    pub fn token_of_removed_service(&self, id: &str, tokens: &AgentTokens) -> Option<WriteToken> {
        self.removed_services.get(id).map(|removed| removed.write_token(tokens))
    }

    /// Returns the token for writing a check. A check of a service without its own token uses that of the service. `id`
    /// is in lower case.
    pub fn token_of_check(&self, id: &str, tokens: &AgentTokens) -> WriteToken {
        let Some(own) = self.checks.get(id) else { return WriteToken::own(tokens) };
        let secret = own.definition.as_ref().map(|definition| &definition.token);
        // As in Consul, a check that a file defines inside a service cannot have another token than the service.
        let secret = secret.filter(|secret| !secret.0.is_empty() && own.source != Source::FileService);
        if let Some(secret) = secret {
            return WriteToken { secret: secret.clone(), origin: TokenOrigin::Check };
        }
        match self.token_of_service(&fold(&own.record.service_id), tokens) {
            Some(token) => token,
            // The agent itself creates the check for maintenance mode of the node.
            None if own.definition.is_none() => WriteToken::own(tokens),
            None => WriteToken::for_registration(own.source != Source::Api, tokens),
        }
    }

    /// Forgets the tokens of removed services that are not in the catalog any more.
    pub fn forget_removed_services(&mut self, is_in_catalog: impl Fn(&Key) -> bool) {
        self.removed_services.retain(|id, _| is_in_catalog(id));
    }

    /// Tries refused writes of a service and its checks again at once, because the service was registered again or
    /// removed.
    pub(super) fn repeat_service(&mut self, id: &Key) {
        if self.refusals.is_empty() {
            return;
        }
        let is_refused = self.refusals.remove(&Item::Service(id.clone()));
        if is_refused {
            self.changed.services.insert(id.clone());
        }
        for check in self.checks_of(id) {
            if self.refusals.remove(&Item::Check(check.clone())) || is_refused {
                self.changed.checks.insert(check);
            }
        }
    }

    /// Returns the IDs of the checks of a service, in lower case.
    pub fn checks_of(&self, service: &Key) -> Vec<Key> {
        let following = self.checks_by_service.range((service.clone(), Key::default())..);
        following.take_while(|(owner, _)| owner == service).map(|(_, id)| id.clone()).collect()
    }

    /// Returns whether a check has reported that it is critical, or is that of maintenance mode. `id` is in lower case.
    pub fn check_fails(&self, id: &str) -> bool {
        self.checks.get(id).is_some_and(|own| {
            own.critical_since.is_some() || own.definition.is_none() && own.source != Source::Container
        })
    }

    pub fn service_fails(&self, id: &Key) -> bool {
        self.service(id).is_some() && self.checks_of(id).iter().any(|check| self.check_fails(check))
    }

    /// Returns the services that have failed or were removed, and of which the catalog may not know that.
    pub fn left_out(&self) -> BTreeSet<Key> {
        let mut ids = BTreeSet::new();
        for refusal in self.refusals.iter() {
            let id: Key = fold(&refusal.service).into();
            if id.is_empty() && self.check_fails(&fold(&refusal.check)) {
                ids.extend(self.services.keys().cloned());
            } else if self.service_fails(&id) || refusal.is_removal && self.removed_services.contains_key(&id)
            {
                ids.insert(id);
            }
        }
        ids
    }

    /// Returns whether a service or check has changed since the last comparison, so that it may differ from the catalog.
    pub fn awaits_comparison(&self, item: &Item) -> bool {
        match item {
            Item::Node => false,
            Item::Service(id) => self.changed.services.contains(id),
            Item::Check(id) => self.changed.checks.contains(id),
        }
    }

    /// Records that a write succeeded.
    pub fn written(&mut self, item: &Item) {
        self.refusals.remove(item);
        if let Item::Service(id) = item {
            self.removed_services.remove(id);
        }
    }
}

impl LocalService {
    fn write_token(&self, tokens: &AgentTokens) -> WriteToken {
        match self.token.0.is_empty() {
            true => WriteToken::for_registration(self.source != Source::Api, tokens),
            false => WriteToken { secret: self.token.clone(), origin: TokenOrigin::Service },
        }
    }
}

//! The kind `service-intentions`: which services may connect to one destination.
//!
//! The name of a source is compared with its case, because it is the name in a certificate.

mod check;
mod decision;
#[cfg(test)]
mod tests;
mod write;

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::Uuid;

use super::{
    ConfigEntry, EntryBody, EntryKind,
    fields::{DefaultOnly, Omit, fields},
    router::HeaderCondition,
};
use crate::{Catalog, Text, syntax::decode::Unsupported};

pub use check::check_intention_name;
pub use decision::{Intention, IntentionList};
pub use write::{IntentionWrite, SourceChange};

fields! {
    /// The intentions of the destination that the entry names.
    pub struct ServiceIntentions {
        /// The sources in the order in which they were written, except that the wildcard is last.
        sources: Vec<IntentionSource>,
        _jwt: Unsupported = "JWT",
    }

    /// What one service, or each service, may do at the destination.
    pub struct IntentionSource {
        name: Text,
        /// It is missing if the permissions decide.
        action: Action,
        permissions: Vec<Permission>,
        /// Servers compute it. Among the intentions that match, the one with the highest number decides.
        precedence: u8,
        r#type: Text,
        description: Text,
        /// The UUID by which the deprecated routes find the intention. Only they write the other legacy fields.
        legacy_id: Text = "LegacyID",
        legacy_meta: BTreeMap<Text, Text>,
        legacy_create_time: Text,
        legacy_update_time: Text,
        _namespace: DefaultOnly = "Namespace",
        _partition: DefaultOnly = "Partition",
        _peer: Unsupported = "Peer",
        _sameness_group: Unsupported = "SamenessGroup",
    }

    /// An action for the HTTP requests that match. The first matching permission decides.
    pub struct Permission {
        action: Action,
        http: Option<RequestMatch> = "HTTP",
        _jwt: Unsupported = "JWT",
    }

    /// Conditions for an HTTP request. All of them must be met.
    pub struct RequestMatch {
        path_exact: Text,
        path_prefix: Text,
        path_regex: Text,
        header: Vec<HeaderCondition>,
        methods: Vec<String>,
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Action {
    #[default]
    Missing,
    Allow,
    Deny,
    /// Any other text. It is rejected later, with the position of its source.
    Invalid,
}

/// The name that matches all services.
pub const WILDCARD: &str = "*";
/// The only type of source.
const SOURCE_TYPE: &str = "consul";

impl ServiceIntentions {
    /// Returns whether any source has permissions. The destination must then use HTTP.
    pub(super) fn has_permissions(&self) -> bool {
        self.sources.iter().any(|source| !source.permissions.is_empty())
    }

    /// Moves the wildcard to the end, because it has the lowest precedence.
    fn sort(&mut self) {
        self.sources.sort_by_key(|source| &*source.name == WILDCARD);
    }
}

impl Catalog {
    /// Returns the intentions that apply to a destination, by precedence. They include those of the wildcard.
    pub fn intentions_to(&self, destination: &str) -> Vec<Intention> {
        let names = [destination, WILDCARD].into_iter().skip(usize::from(destination == WILDCARD));
        select(names.filter_map(|name| self.config_entry(EntryKind::Intentions, name)), &|_| true)
    }

    /// Returns the intentions that apply to a source, by precedence. They include those of the wildcard.
    pub fn intentions_from(&self, name: &str) -> Vec<Intention> {
        select(self.config_entries(EntryKind::Intentions), &|source| {
            [name, WILDCARD].contains(&&*source.name)
        })
    }

    /// Returns the intentions of the destinations that `is_wanted` accepts, by precedence.
    pub fn all_intentions(&self, is_wanted: &dyn Fn(&str) -> bool) -> Vec<Intention> {
        select(self.config_entries(EntryKind::Intentions).filter(|entry| is_wanted(&entry.name)), &|_| true)
    }

    /// Returns the intention with exactly these names, which may be wildcards.
    pub fn intention(&self, name: &str, destination: &str) -> Option<Intention> {
        let entry = self.config_entry(EntryKind::Intentions, destination);
        select(entry.into_iter(), &|source| &*source.name == name).pop()
    }

    /// Returns the intentions with an ID of the deprecated routes. There are several if a client has copied the ID into
    /// another entry. The time is proportional to the number of all intentions.
    pub fn intentions_with_id(&self, id: Uuid) -> Vec<Intention> {
        let id = id.to_string();
        select(self.config_entries(EntryKind::Intentions), &|source| *source.legacy_id == *id)
    }
}

impl Action {
    pub fn as_str(self) -> &'static str {
        match self {
            Action::Missing => "",
            Action::Allow => "allow",
            Action::Deny => "deny",
            Action::Invalid => "invalid",
        }
    }
}

impl Omit for Action {
    fn is_omitted(&self) -> bool {
        *self == Action::Missing
    }
}

impl Serialize for Action {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Action {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Action, D::Error> {
        let text = String::deserialize(deserializer)?;
        let known = [Action::Missing, Action::Allow, Action::Deny];
        Ok(known.into_iter().find(|action| action.as_str() == text).unwrap_or(Action::Invalid))
    }
}

/// Returns the wanted sources of some entries as intentions, by precedence.
fn select<'a>(
    entries: impl Iterator<Item = &'a ConfigEntry>,
    is_wanted: &dyn Fn(&IntentionSource) -> bool,
) -> Vec<Intention> {
    let mut found = Vec::new();
    for entry in entries {
        let EntryBody::Intentions(intentions) = &entry.body else { continue };
        let sources = intentions.sources.iter().filter(|source| is_wanted(source));
        found.extend(sources.map(|source| Intention::new(source, entry)));
    }
    Intention::sort(&mut found);
    found
}

//! Finds keys of metadata that look like those of lictor, but have no effect.

use super::{
    ConfigEntry, DNS_RULES_KEY, DNS_WEIGHTS_KEY,
    dns_policy::{BELOW_KEY, DATACENTERS_KEY, PERCENT_KEY, SPREAD_KEY},
    may_be_empty::EMPTY_KEY,
};
use crate::{SOURCE_KEY, Service, model::service_role::role_key_like, suggest::nearest};

const KEYS: [&str; 7] =
    [BELOW_KEY, DATACENTERS_KEY, DNS_RULES_KEY, DNS_WEIGHTS_KEY, EMPTY_KEY, PERCENT_KEY, SPREAD_KEY];

impl ConfigEntry {
    /// Returns a warning for each mistyped key, and for each name in `lictor-datacenters` that is no datacenter.
    pub fn warnings(&self, is_datacenter: impl Fn(&str) -> bool) -> Vec<String> {
        let place = format!("{} {:?}", self.kind(), self.name);
        let mut warnings = Vec::new();
        for key in self.meta.keys() {
            let meant = meant_key(key).filter(|meant| **meant != **key);
            warnings.extend(
                meant.map(|meant| format!("{place}: Meta[{key:?}] has no effect; expected {meant:?}")),
            );
        }
        warnings.extend(self.mistaken_flag().map(|word| {
            format!("{place}: Meta[{EMPTY_KEY:?}] has {word:?}, which means the tag {word}; expected \"true\" for all names of the service")
        }));
        let policy = self.dns_policy().ok().flatten().unwrap_or_default();
        for name in policy.datacenters.iter().filter(|name| !is_datacenter(name)) {
            warnings
                .push(format!("{place}: {DATACENTERS_KEY} names {name}, but no datacenter has this name"));
        }
        warnings
    }
}

impl Service {
    /// Returns a warning for each key of its metadata that belongs in a config entry, or declares a role incorrectly.
    pub fn meta_warnings(&self) -> impl Iterator<Item = String> {
        self.meta.iter().flat_map(|meta| meta.iter()).filter_map(|(key, value)| {
            if role_key_like(key).is_some() {
                return Some(format!("service {:?}: {}", self.name, self.role_mistake(key, value)?));
            }
            let meant = meant_key(key)?;
            Some(format!(
                "service {:?}: the metadata {key:?} has no effect; set {meant:?} in its service-defaults",
                self.name
            ))
        })
    }
}

fn meant_key(key: &str) -> Option<&'static str> {
    if !key.starts_with(['l', 'L']) || key == SOURCE_KEY {
        return None;
    }
    nearest(&key.replace(['_', '.'], "-"), KEYS)
}

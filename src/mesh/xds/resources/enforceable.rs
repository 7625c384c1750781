//! Rejects new config entries and intentions that would be stored without an effect.
//!
//! These rules apply only before a write is proposed. A stored permission that breaks them denies, see `intentions`.

use super::conditions;
use lictor_catalog::{
    check_visible,
    config_entry::{Action, ConfigEntry, EntryBody, IntentionSource},
};

/// Checks a normalized entry: the names of services in it, and whether Envoy can enforce its permissions.
pub fn check_entry(entry: &ConfigEntry) -> Result<(), String> {
    check_visible("Name", &entry.name)?;
    entry.services().into_iter().try_for_each(|service| check_visible("Service", service))?;
    match &entry.body {
        EntryBody::Intentions(intentions) => intentions.sources.iter().try_for_each(check_source),
        EntryBody::ServiceDefaults(defaults) => {
            let mut overrides = defaults.upstream_config.iter().flat_map(|config| &config.overrides);
            overrides.try_for_each(|it| check_visible("The Name of an upstream override", &it.name))
        }
        _ => Ok(()),
    }
}

/// Checks the name and the permissions of a normalized source.
pub fn check_source(source: &IntentionSource) -> Result<(), String> {
    check_visible("The name of a source", &source.name)?;
    for (at, permission) in source.permissions.iter().enumerate() {
        let Some(http) = &permission.http else { continue };
        conditions::request(http, permission.action != Action::Allow).map_err(|reason| {
            format!("Permissions[{at}] of the intention for {:?} cannot be enforced: {reason}", source.name)
        })?;
    }
    Ok(())
}

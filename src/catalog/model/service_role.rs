//! The metadata with which an instance declares that one of its checks selects a role, such as the primary of a database.

use super::{
    maintenance::SERVICE_MAINTENANCE,
    record::{Check, Health, Service},
};
use crate::suggest::nearest;

/// The role for which an instance is a candidate. It is on standby while the check of the role is critical.
#[derive(Clone, Copy)]
pub struct ServiceRole<'a> {
    pub name: &'a str,
    pub holders: Holders,
    service: &'a Service,
}

/// How many instances must hold a role. The strictest variant comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holders {
    One,
    /// At least one.
    Many,
    /// Any number, including none.
    Any,
}

const ROLE_KEY: &str = "lictor-role";
const CHECK_KEY: &str = "lictor-role-check";
const HOLDERS_KEY: &str = "lictor-role-holders";
/// Start of the name of the check with which a sidecar follows the health of its instance.
const SIDECAR_ALIAS: &str = "Connect Sidecar Aliasing ";

impl Service {
    pub fn role(&self) -> Option<ServiceRole<'_>> {
        let name = self.meta_value(ROLE_KEY)?;
        let holders = self.meta_value(HOLDERS_KEY).and_then(Holders::parse).unwrap_or(Holders::One);
        // A sidecar inherits the metadata of its instance, which is the one that holds the role.
        let holders = if self.proxy.is_some() { Holders::Any } else { holders };
        Some(ServiceRole { name, holders, service: self })
    }

    /// Returns whether a check of this instance only says that the instance is on standby.
    pub fn excuses(&self, check: &Check) -> bool {
        check.status.health() == Health::Critical
            && self.role().is_some_and(|role| role.is_selected_by(&check.id, &check.name))
    }

    /// Returns what is wrong with a key of the metadata that declares a role, or resembles such a key.
    pub(crate) fn role_mistake(&self, key: &str, value: &str) -> Option<String> {
        match role_key_like(key)? {
            meant if meant != key => Some(format!("the metadata {key:?} has no effect; expected {meant:?}")),
            _ if self.role().is_none() => {
                Some(format!("the metadata {key:?} has no effect without the name of a role in {ROLE_KEY:?}"))
            }
            HOLDERS_KEY if Holders::parse(value).is_none() => Some(format!(
                "the metadata {key:?} is {value:?}, which counts as \"one\"; expected \"one\", \"many\" or \"any\""
            )),
            _ => None,
        }
    }

    /// Returns a warning if none of the checks of a registration selects its role. `checks` has their IDs and names.
    pub fn role_check_warning(&self, checks: &[(&str, &str)]) -> Option<String> {
        let role = self.role().filter(|_| self.proxy.is_none())?;
        // A registration without checks may get them later.
        let is_missing = !checks.is_empty() && !checks.iter().any(|(id, name)| role.is_selected_by(id, name));
        is_missing.then(|| {
            format!(
                "service {:?}: no check selects the role {:?}; set {CHECK_KEY:?} to the ID or name of one of its checks",
                self.name, role.name
            )
        })
    }

    fn meta_value(&self, key: &str) -> Option<&str> {
        let value = self.meta.as_ref()?.get(key)?;
        (!value.is_empty()).then_some(&**value)
    }
}

impl ServiceRole<'_> {
    /// Returns whether the instance's check with this ID and name selects the role.
    pub fn is_selected_by(self, id: &str, name: &str) -> bool {
        match self.service.meta_value(CHECK_KEY) {
            _ if id.starts_with(SERVICE_MAINTENANCE) => false,
            _ if self.service.proxy.is_some() => name.starts_with(SIDECAR_ALIAS),
            Some(wanted) => wanted.eq_ignore_ascii_case(id) || wanted == name,
            // This is the default ID of the only check in a registration.
            None => id.strip_prefix("service:") == Some(self.service.id_or_name()),
        }
    }
}

impl Holders {
    fn parse(text: &str) -> Option<Holders> {
        match text {
            "one" => Some(Holders::One),
            "many" => Some(Holders::Many),
            "any" => Some(Holders::Any),
            _ => None,
        }
    }
}

/// Returns the key for roles that a key of the metadata equals or resembles.
pub(crate) fn role_key_like(key: &str) -> Option<&'static str> {
    let key = key.to_ascii_lowercase().replace('_', "-");
    key.starts_with("lictor-r").then(|| nearest(&key, [ROLE_KEY, CHECK_KEY, HOLDERS_KEY]))?
}

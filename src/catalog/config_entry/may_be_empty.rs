//! The key in the `Meta` of a `service-defaults` that declares which names of its service need no answer.

use super::{ConfigEntry, EntryKind};
use crate::{Catalog, ServiceName};

pub(super) const EMPTY_KEY: &str = "lictor-may-be-empty";

impl Catalog {
    /// Returns whether an operator has declared that this name may have no answer.
    pub fn may_be_empty(&self, name: &ServiceName) -> bool {
        let entry = self.config_entry(EntryKind::ServiceDefaults, &name.service);
        let Some(value) = entry.and_then(|entry| entry.meta.get(EMPTY_KEY)) else { return false };
        let labels = ["true", &name.tag, &name.port, &name.query];
        items(value)
            .any(|item| !item.is_empty() && labels.iter().any(|label| label.eq_ignore_ascii_case(item)))
    }
}

impl ConfigEntry {
    pub(super) fn check_may_be_empty(&self) -> Result<(), String> {
        let Some(value) = self.meta.get(EMPTY_KEY) else { return Ok(()) };
        let kind = self.kind();
        if kind != EntryKind::ServiceDefaults {
            return Err(format!(
                "Meta[{EMPTY_KEY:?}] has no effect in a {kind}; set it in the service-defaults"
            ));
        }
        if items(value).any(|item| item.is_empty() || item.contains([' ', '*'])) {
            return Err(format!(
                "Meta[{EMPTY_KEY:?}] is {value:?}; expected \"true\", or tags and subsets such as \"canary,v2\""
            ));
        }
        Ok(())
    }
}

fn items(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim)
}

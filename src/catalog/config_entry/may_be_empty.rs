//! The key in the `Meta` of a `service-defaults` that declares which names of its service need no answer.

use std::{fmt, str::FromStr};

use super::{ConfigEntry, EntryKind};
use crate::{Catalog, ServiceName};

pub(super) const EMPTY_KEY: &str = "lictor-may-be-empty";
/// The item that covers all names of a service.
const ALL: &str = "true";

/// The names that one item of the key covers: `web` for all names of that service, or `blue.web` for those with one label.
#[derive(Clone, Debug, PartialEq)]
pub struct EmptyName {
    pub service: String,
    /// A tag, subset, port or prepared query. `None` for all names.
    pub label: Option<String>,
}

impl EmptyName {
    /// Returns the narrowest one that covers a name. `None` if a shell could misread it, because clients choose some labels.
    pub fn of(name: &ServiceName) -> Option<EmptyName> {
        let label = [&name.query, &name.tag, &name.port].into_iter().find(|label| !label.is_empty());
        let wanted = EmptyName { service: name.service.to_string(), label: label.map(ToString::to_string) };
        wanted.to_string().parse().ok().filter(|parsed| *parsed == wanted)
    }
}

impl FromStr for EmptyName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<EmptyName, &'static str> {
        let is_plain = |part: &str| {
            !part.is_empty()
                && !part.starts_with('-')
                && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        if !text.split('.').all(is_plain) {
            return Err("expected a service such as web, or one tag or subset of it such as blue.web");
        }
        match text.rsplit_once('.') {
            Some((label, _)) if label.eq_ignore_ascii_case(ALL) => {
                Err("the tag true would cover all names; expected another tag, or only the service")
            }
            Some((label, service)) => Ok(EmptyName { service: service.into(), label: Some(label.into()) }),
            None => Ok(EmptyName { service: text.into(), label: None }),
        }
    }
}

impl fmt::Display for EmptyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.label.iter().try_for_each(|label| write!(f, "{label}."))?;
        f.write_str(&self.service)
    }
}

impl Catalog {
    /// Returns whether an operator has declared that this name may have no answer.
    pub fn may_be_empty(&self, name: &ServiceName) -> bool {
        let entry = self.config_entry(EntryKind::ServiceDefaults, &name.service);
        let Some(value) = entry.and_then(|entry| entry.meta.get(EMPTY_KEY)) else { return false };
        let labels = [ALL, &name.tag, &name.port, &name.query];
        items(value)
            .any(|item| !item.is_empty() && labels.iter().any(|label| label.eq_ignore_ascii_case(item)))
    }
}

impl ConfigEntry {
    /// Returns the labels whose names may be empty, and `true` if all names may.
    pub fn empty_labels(&self) -> Vec<&str> {
        self.meta.get(EMPTY_KEY).map(|value| items(value).collect()).unwrap_or_default()
    }

    /// Adds a name to the key, or removes it. Returns whether that has changed the entry.
    pub fn set_may_be_empty(&mut self, name: &EmptyName, may_be_empty: bool) -> bool {
        let item = name.label.as_deref().unwrap_or(ALL);
        let mut labels = self.empty_labels();
        if labels.iter().any(|label| label.eq_ignore_ascii_case(item)) == may_be_empty {
            return false;
        }
        labels.retain(|label| !label.eq_ignore_ascii_case(item));
        labels.extend(may_be_empty.then_some(item));
        match labels.join(",") {
            value if value.is_empty() => self.meta.remove(EMPTY_KEY),
            value => self.meta.insert(EMPTY_KEY.into(), value.into()),
        };
        true
    }

    /// Returns an item that is read as a tag, although it probably means `true`.
    pub(super) fn mistaken_flag(&self) -> Option<&str> {
        let is_flag = |label: &&str| ["yes", "on", "1"].iter().any(|word| word.eq_ignore_ascii_case(label));
        self.empty_labels().into_iter().find(is_flag)
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(value: &str) -> ConfigEntry {
        let text =
            format!(r#"{{"Kind": "service-defaults", "Name": "web", "Meta": {{"{EMPTY_KEY}": "{value}"}}}}"#);
        ConfigEntry::parse_file("test", &text).unwrap().remove(0)
    }

    #[test]
    fn edit_changes_only_its_own_item() {
        for (before, name, may_be_empty, after) in [
            ("v2", "blue.web", true, Some("v2,blue")),
            ("v2, Blue", "blue.web", true, None),
            ("v2", "web", true, Some("v2,true")),
            ("v2", "v1.2.web", true, Some("v2,v1.2")),
            ("v2, Blue", "blue.web", false, Some("v2")),
            ("true", "blue.web", false, None),
            ("true", "web", false, Some("")),
        ] {
            let mut entry = entry(before);
            let is_changed = entry.set_may_be_empty(&name.parse().unwrap(), may_be_empty);
            let found = is_changed.then(|| entry.empty_labels().join(","));
            assert_eq!(found.as_deref(), after, "{name} in {before}");
            assert_eq!(entry.check_may_be_empty(), Ok(()));
        }
    }

    #[test]
    fn advice_has_only_names_that_are_safe_in_a_shell() {
        for (service, tag, expected) in [
            ("web", "", Some("web")),
            ("web", "v1.2", Some("v1.2.web")),
            ("web", "$(id)", None),
            ("web", "-undo", None),
            ("web", "True", None),
            ("a.b", "", None),
        ] {
            let name = ServiceName { service: service.into(), tag: tag.into(), ..ServiceName::default() };
            assert_eq!(EmptyName::of(&name).map(|name| name.to_string()).as_deref(), expected, "{name:?}");
        }
    }

    #[test]
    fn other_words_for_true_cause_a_warning() {
        for (value, expected) in [("yes", 1), ("On", 1), ("1", 1), ("true", 0), ("canary,v1", 0)] {
            let warnings = entry(value).warnings(|_| true);
            assert_eq!(
                warnings.iter().filter(|text| text.contains(r#"expected "true""#)).count(),
                expected,
                "{value}"
            );
        }
    }
}

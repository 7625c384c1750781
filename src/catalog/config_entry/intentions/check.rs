//! Validates intentions, and gives them their stored form. Where Consul has the same rule, the error has its text.

use ahash::AHashSet;
use chrono::DateTime;
use uuid::Uuid;

use super::{Action, IntentionSource, Permission, RequestMatch, SOURCE_TYPE, ServiceIntentions, WILDCARD};
use crate::{
    check_meta,
    config_entry::router::{HeaderCondition, METHODS, count_set},
    msgpack,
    pattern::Budget,
};

/// Maximum number of sources of one destination. Further ones are rejected.
const SOURCES_MAX: usize = 16_384;
/// Maximum size of the stored sources of one destination. A write beyond it is rejected.
const SOURCES_BYTES_MAX: usize = 2 << 20;
/// Maximum length of the name of a source or destination. Longer ones are rejected.
const NAME_BYTES_MAX: usize = 256;
/// Maximum length of a description. Longer ones are rejected.
const DESCRIPTION_BYTES_MAX: usize = 512;

impl ServiceIntentions {
    /// Checks the entry for `destination`, computes the precedences, and sorts the sources.
    pub(in crate::config_entry) fn normalize(&mut self, destination: &str) -> Result<(), String> {
        check_intention_name("Name", destination)?;
        if self.sources.is_empty() {
            return Err("At least one source is required".into());
        }
        let mut names = AHashSet::new();
        for (at, source) in self.sources.iter_mut().enumerate() {
            source.normalize(destination).map_err(|error| format!("Sources[{at}].{error}"))?;
            if !names.insert(source.name.clone()) {
                return Err(format!("Sources[{at}] defines {:?} more than once", source.name));
            }
        }
        self.sort();
        self.check_size()
    }

    pub(super) fn check_size(&self) -> Result<(), String> {
        match (self.sources.len(), msgpack::bytes_of(self)) {
            (count, _) if count > SOURCES_MAX => {
                Err(format!("the destination would have {count} sources; at most {SOURCES_MAX} are allowed"))
            }
            (_, bytes) if bytes > SOURCES_BYTES_MAX => {
                Err(format!("the sources would have {bytes} bytes; at most {SOURCES_BYTES_MAX} are allowed"))
            }
            _ => Ok(()),
        }
    }
}

impl IntentionSource {
    /// Checks one source, and sets the fields that servers compute. An error starts with the name of its field.
    pub fn normalize(&mut self, destination: &str) -> Result<(), String> {
        check_intention_name("Name", &self.name)?;
        if !matches!(&*self.r#type, "" | SOURCE_TYPE) {
            return Err("Type must be set to 'consul'".into());
        }
        if self.description.len() > DESCRIPTION_BYTES_MAX {
            return Err(format!("Description exceeds maximum length {DESCRIPTION_BYTES_MAX}"));
        }
        if self.permissions.is_empty() {
            check_action(self.action)?;
        } else if self.action != Action::Missing {
            return Err("Action must be omitted if Permissions are specified".into());
        } else if destination == WILDCARD {
            return Err("Permissions cannot be specified on intentions with wildcarded destinations".into());
        }
        for (at, permission) in self.permissions.iter_mut().enumerate() {
            permission.normalize().map_err(|error| format!("Permissions[{at}].{error}"))?;
        }
        self.r#type = SOURCE_TYPE.into();
        self.precedence = (if destination == WILDCARD { 6 } else { 9 }) - u8::from(&*self.name == WILDCARD);
        self.normalize_legacy_fields()
    }

    /// Accepts the fields of the deprecated routes in an entry, too, so that a copy of it keeps the IDs.
    fn normalize_legacy_fields(&mut self) -> Result<(), String> {
        if !self.legacy_id.is_empty() {
            let invalid = |_| format!("LegacyID is {:?}; expected a UUID", self.legacy_id);
            self.legacy_id = Uuid::try_parse(&self.legacy_id).map_err(invalid)?.to_string().into();
        }
        for (key, time) in [("Create", &self.legacy_create_time), ("Update", &self.legacy_update_time)] {
            // Go's client fails to read a list in which one time is invalid.
            let is_valid = DateTime::parse_from_rfc3339(time).is_ok() && !time.contains([' ', 't', 'z']);
            if !time.is_empty() && !is_valid {
                return Err(format!(
                    "Legacy{key}Time is {time:?}; expected a time such as 2030-01-31T12:00:00Z"
                ));
            }
        }
        // Only the sizes are limited, as for the `Meta` of entries.
        let is_valid = check_meta(self.legacy_meta.values().map(|value| ("value", &**value))).is_ok();
        match is_valid && self.legacy_meta.keys().all(|key| key.len() <= 128) {
            true => Ok(()),
            false => Err("Meta may have at most 64 keys of 128 bytes, with values of 512 bytes".into()),
        }
    }
}

impl Permission {
    fn normalize(&mut self) -> Result<(), String> {
        check_action(self.action)?;
        let http = self.http.as_mut().ok_or("HTTP is required")?;
        if *http == RequestMatch::default() {
            return Err("HTTP should not be empty".into());
        }
        http.methods.iter_mut().for_each(|method| method.make_ascii_uppercase());
        check_request_match(http)
    }
}

/// Checks the name of a source or a destination. `key` is its field, for the error.
pub fn check_intention_name(key: &str, name: &str) -> Result<(), String> {
    if name.is_empty() {
        Err(format!("{key} is required"))
    } else if name != WILDCARD && name.contains('*') {
        Err(format!("{key}: wildcard character '*' cannot be used with partial values"))
    } else if name.len() > NAME_BYTES_MAX {
        Err(format!("{key} has {} bytes; at most {NAME_BYTES_MAX} are allowed", name.len()))
    } else {
        Ok(())
    }
}

fn check_action(action: Action) -> Result<(), String> {
    match action {
        Action::Allow | Action::Deny => Ok(()),
        Action::Missing | Action::Invalid => Err("Action must be set to 'allow' or 'deny'".into()),
    }
}

fn check_request_match(http: &RequestMatch) -> Result<(), String> {
    for (key, path) in [("PathExact", &http.path_exact), ("PathPrefix", &http.path_prefix)] {
        if !path.is_empty() && !path.starts_with('/') {
            return Err(format!("HTTP.{key} doesn't start with '/': {path:?}"));
        }
    }
    if count_set(false, &[&http.path_exact, &http.path_prefix, &http.path_regex]) > 1 {
        return Err("HTTP should only contain at most one of PathExact, PathPrefix, or PathRegex".into());
    }
    check_regex("HTTP.PathRegex", &http.path_regex)?;
    for (at, header) in http.header.iter().enumerate() {
        check_header(header).map_err(|error| format!("HTTP.Header[{at}] {error}"))?;
    }
    for (at, method) in http.methods.iter().enumerate() {
        if !METHODS.contains(&method.as_str()) {
            return Err(format!("HTTP.Methods contains an invalid method {method:?}"));
        }
        if http.methods[..at].contains(method) {
            return Err(format!("HTTP.Methods contains {method:?} more than once"));
        }
    }
    Ok(())
}

fn check_header(header: &HeaderCondition) -> Result<(), String> {
    if header.name.is_empty() {
        return Err("missing required Name field".into());
    }
    if count_set(header.present, &[&header.exact, &header.prefix, &header.suffix, &header.regex]) != 1 {
        return Err("should only contain one of Present, Exact, Prefix, Suffix, or Regex".into());
    }
    check_regex("Regex", &header.regex)
}

/// Checks the syntax of an expression. It is not compiled, so each one has a budget of its own.
fn check_regex(key: &str, pattern: &str) -> Result<(), String> {
    Budget::default().spend(pattern).map_err(|error| format!("{key} is not a valid expression: {error}"))
}

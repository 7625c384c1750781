//! Reads typed values from the tree of a configuration. Keys that no reader requests are errors. All errors
//! are collected, so that one run reports all of them.

#[cfg(test)]
use std::collections::BTreeMap;
use std::{cell::RefCell, ops::RangeInclusive, time::Duration};

use ahash::AHashMap;
use serde::de::DeserializeOwned;

use lictor_catalog::syntax::{
    Diagnostic, DurationText, Kind, Member, SourceLocation, Value,
    decode::{Decoder, Source, unknown_key},
};

/// Errors and warnings that were found so far. All readers share it.
#[derive(Default)]
pub struct Diagnostics {
    pub errors: RefCell<Vec<Diagnostic>>,
    /// Security settings that are not supported. They are errors only in the merged configuration, because a
    /// later source may override them.
    pub unsupported_security: RefCell<Vec<Diagnostic>>,
    pub warnings: RefCell<Vec<Diagnostic>>,
    /// Skipped files such as `WEB.HCL`. They are shown together with errors, which they may have caused.
    pub misnamed_files: RefCell<Vec<Diagnostic>>,
    /// Keys given with `-ignore-security-key`. They cause a warning instead of an error if they are not supported.
    pub ignored_security: Vec<String>,
    /// Paths of the security settings that were ignored because of this flag.
    pub ignored_keys: RefCell<Vec<String>>,
    /// Paths of the keys that readers requested, with their types. A test generates the reference from them.
    #[cfg(test)]
    pub requested: RefCell<BTreeMap<String, &'static str>>,
}

/// Reads the members of one object. It remembers which keys were read.
pub struct Fields<'a> {
    /// Path of the object, such as `services[0].check`. Empty for the top level.
    pub path: String,
    /// Position of the object.
    pub location: SourceLocation,
    pub diagnostics: &'a Diagnostics,
    members: Vec<(String, &'a Member)>,
    taken: Vec<bool>,
    /// Keys that readers requested, for suggestions.
    known: Vec<String>,
}

/// End of the warning about an invalid value that [`Fields::tolerantly`] has read.
pub const DEFAULT_APPLIES: &str = "the default applies";

/// A string and its position.
pub type LocatedText = (String, SourceLocation);

impl<'a> Fields<'a> {
    /// Returns a reader for the top level of a tree.
    pub fn top(members: &'a [Member], diagnostics: &'a Diagnostics) -> Self {
        Fields::new(members, String::new(), SourceLocation::default(), diagnostics)
    }

    /// Returns a reader for an object. Keys with the value `null` count as unset.
    fn new(
        members: &'a [Member],
        path: String,
        location: SourceLocation,
        diagnostics: &'a Diagnostics,
    ) -> Self {
        let present = members.iter().filter(|member| member.value.kind != Kind::Null);
        let members: Vec<_> = present.map(|member| (member.key.to_lowercase(), member)).collect();
        let taken = vec![false; members.len()];
        Fields { path, location, diagnostics, members, taken, known: Vec::new() }
    }

    /// Returns a reader for an object in this one. Reports an error if the value is not an object.
    pub fn nested(&self, path: String, value: &'a Value) -> Option<Fields<'a>> {
        let Kind::Object(members) = &value.block().kind else {
            return self.diagnostics.wrong_type(&path, "map", value);
        };
        Some(Fields::new(members, path, value.location.clone(), self.diagnostics))
    }

    pub fn path(&self, key: &str) -> String {
        if self.path.is_empty() { key.into() } else { format!("{}.{key}", self.path) }
    }

    /// Reads `alias` as another name of `key`. It is ignored if `key` is set, too.
    pub fn alias(&mut self, alias: &str, key: &str) {
        if self.peek(key).is_some() {
            self.take(alias);
        } else {
            let aliases = self.members.iter_mut().filter(|(name, _)| name == alias);
            aliases.for_each(|(name, _)| *name = key.into());
        }
    }

    /// Returns the last value of a key without marking it as read.
    pub fn peek(&mut self, key: &str) -> Option<&'a Value> {
        self.remember(key);
        self.last(key)
    }

    fn remember(&mut self, key: &str) {
        self.known.push(key.into());
        self.note_type(key, "");
    }

    /// In tests, stores the first type as which a key is requested. The empty text means any type.
    fn note_type(&self, _key: &str, _type_name: &'static str) {
        #[cfg(test)]
        {
            let mut requested = self.diagnostics.requested.borrow_mut();
            let known = requested.entry(self.path(_key)).or_default();
            *known = if known.is_empty() { _type_name } else { *known };
        }
    }

    fn last(&self, key: &str) -> Option<&'a Value> {
        self.members.iter().rev().find(|(name, _)| name == key).map(|(_, member)| &member.value)
    }

    /// Returns the last value of a key, and marks the key as read.
    pub fn take(&mut self, key: &str) -> Option<&'a Value> {
        self.take_all(key).into_iter().next_back()
    }

    /// Returns all values of a key in their order, and marks the key as read.
    pub fn take_all(&mut self, key: &str) -> Vec<&'a Value> {
        self.remember(key);
        let mut values = Vec::new();
        for (at, (name, member)) in self.members.iter().enumerate() {
            if name == key {
                self.taken[at] = true;
                values.push(&member.value);
            }
        }
        values
    }

    /// Decodes the last value of a key. Returns `None` if it is missing or invalid.
    pub fn decode<T: DeserializeOwned>(&mut self, key: &str) -> Option<T> {
        self.note_type(key, std::any::type_name::<T>());
        let value = self.take(key)?;
        self.diagnostics.decode(&self.path(key), value)
    }

    pub fn text(&mut self, key: &str) -> Option<String> {
        self.decode(key)
    }

    /// Returns a string. An empty one counts as unset.
    pub fn non_empty_text(&mut self, key: &str) -> Option<String> {
        self.text(key).filter(|text| !text.is_empty())
    }

    /// Returns the name of a datacenter in lower case.
    pub fn datacenter(&mut self, key: &str) -> Option<String> {
        let text = self.text(key)?.to_lowercase();
        if is_datacenter_name(&text) {
            return Some(text);
        }
        let expected = "can only contain lowercase alphanumeric, - or _ characters";
        self.invalid(key, format!("{} {expected}. received: {text:?}", self.path(key)))
    }

    pub fn bool(&mut self, key: &str) -> Option<bool> {
        self.decode(key)
    }

    /// Returns an integer. Fractions are cut off.
    pub fn int(&mut self, key: &str) -> Option<i64> {
        self.decode(key)
    }

    pub fn float(&mut self, key: &str) -> Option<f64> {
        self.decode(key)
    }

    /// Returns an integer from 0 to `max`.
    pub fn count<T: TryFrom<i64>>(&mut self, key: &str, max: impl Into<i64>) -> Option<T> {
        let (number, max, path) = (self.int(key)?, max.into(), self.path(key));
        if number < 0 {
            let text = format!("{path} cannot be {number}. Must be greater than or equal to zero");
            return self.invalid(key, text);
        }
        if number > max {
            return self.invalid(key, format!("{path} cannot be {number}; expected at most {max}"));
        }
        T::try_from(number).ok()
    }

    /// Returns a number of bytes. It may be a text with a unit, such as `256MiB`.
    pub fn bytes(&mut self, key: &str) -> Option<u64> {
        const UNITS: [(&str, u32); 3] = [("KiB", 10), ("MiB", 20), ("GiB", 30)];
        self.note_type(key, "size");
        let value = self.take(key)?;
        let bytes = match &value.kind {
            Kind::Int(number) => u64::try_from(*number).ok(),
            Kind::Text(text) => {
                let unit =
                    UNITS.into_iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, shift)));
                let (number, shift) = unit.unwrap_or((text, 0));
                number.trim().parse().ok().and_then(|number: u64| number.checked_mul(1 << shift))
            }
            _ => None,
        };
        bytes.or_else(|| {
            let (path, found) = (self.path(key), value.display_short());
            self.invalid(
                key,
                format!("{path}: found {found:?}; expected a number of bytes such as \"256MiB\""),
            )
        })
    }

    /// Returns an integer in a range.
    pub fn between<T: TryFrom<i64>>(&mut self, key: &str, range: RangeInclusive<i64>) -> Option<T> {
        let number = self.int(key)?;
        if !range.contains(&number) {
            let (path, min, max) = (self.path(key), range.start(), range.end());
            return self.invalid(key, format!("{path} cannot be {number}. Must be between {min} and {max}"));
        }
        T::try_from(number).ok()
    }

    /// Returns a duration. Negative ones become zero.
    pub fn duration(&mut self, key: &str) -> Option<Duration> {
        self.duration_text(key).map(to_duration)
    }

    /// Returns a map of durations, without the invalid ones.
    pub fn durations(&mut self, key: &str) -> Option<Vec<(String, Duration)>> {
        let durations = self.map(key)?.into_iter().filter_map(|(name, (text, location))| {
            let value = Value { kind: Kind::Text(text), location };
            let duration = self.diagnostics.decode(&format!("{}[{name:?}]", self.path(key)), &value)?;
            Some((name, to_duration(duration)))
        });
        Some(durations.collect())
    }

    /// Returns a duration with its text.
    pub fn duration_text(&mut self, key: &str) -> Option<DurationText> {
        self.decode(key)
    }

    pub fn texts(&mut self, key: &str) -> Option<Vec<String>> {
        Some(self.located_texts(key)?.into_iter().map(|(text, _)| text).collect())
    }

    /// Returns a list of strings, each with its position. Other values are reported and left out.
    pub fn located_texts(&mut self, key: &str) -> Option<Vec<LocatedText>> {
        self.note_type(key, "list");
        let value = self.take(key)?;
        let path = self.path(key);
        let Kind::List(values) = &value.kind else {
            return self.diagnostics.wrong_type(&path, "list", value);
        };
        let texts = values.iter().enumerate().filter_map(|(at, value)| {
            Some((self.diagnostics.decode(&format!("{path}[{at}]"), value)?, value.location.clone()))
        });
        Some(texts.collect())
    }

    /// Returns a map of strings. If the key is repeated, the maps are merged.
    pub fn map(&mut self, key: &str) -> Option<Vec<(String, LocatedText)>> {
        self.note_type(key, "map");
        let path = self.path(key);
        let values = self.take_all(key);
        let (mut pairs, mut at) = (Vec::new(), AHashMap::new());
        for value in values.iter().flat_map(|value| value.blocks()) {
            let Kind::Object(members) = &value.kind else {
                self.diagnostics.wrong_type::<()>(&path, "map", value);
                continue;
            };
            for Member { key, value } in members {
                let Some(text) = self.diagnostics.decode(&format!("{path}[{key}]"), value) else { continue };
                let pair = (key.clone(), (text, value.location.clone()));
                match at.get(key).and_then(|at: &usize| pairs.get_mut(*at)) {
                    Some(earlier) => *earlier = pair,
                    None => {
                        at.insert(key.clone(), pairs.len());
                        pairs.push(pair);
                    }
                }
            }
        }
        (!values.is_empty()).then_some(pairs)
    }

    /// Returns a map of strings without their positions.
    pub fn text_map(&mut self, key: &str) -> Option<Vec<(String, String)>> {
        Some(self.map(key)?.into_iter().map(|(key, (text, _))| (key, text)).collect())
    }

    /// Returns a block that may occur only once.
    pub fn block(&mut self, key: &str) -> Option<Fields<'a>> {
        self.note_type(key, "block");
        let path = self.path(key);
        let values = self.take_all(key);
        let last = values.last().copied()?;
        if values.len() > 1 {
            let text = format!("'{path}' expected a map, got 'slice'; this block may occur only once");
            return self.invalid(key, text);
        }
        self.nested(path, last)
    }

    /// Returns all blocks of a key. The value may be one block, several blocks, or a list.
    pub fn blocks(&mut self, key: &str) -> Vec<Fields<'a>> {
        self.note_type(key, "list of blocks");
        let path = self.path(key);
        let found = self.take_all(key);
        if let [value] = found.as_slice()
            && let Kind::Object(_) = value.kind
        {
            return self.nested(path, value).into_iter().collect();
        }
        let values = found.into_iter().flat_map(|value| match &value.kind {
            Kind::List(values) => values.iter().collect(),
            _ => vec![value],
        });
        let values = values.enumerate().filter(|(_, value)| value.kind != Kind::Null);
        values.filter_map(|(at, value)| self.nested(format!("{path}[{at}]"), value)).collect()
    }

    /// Calls `read`. Its errors become warnings, see [`Diagnostics::tolerate_since`].
    pub fn tolerantly<T>(&mut self, consequence: &str, read: impl FnOnce(&mut Self) -> T) -> T {
        let errors_before = self.diagnostics.error_count();
        let value = read(self);
        self.diagnostics.tolerate_since(errors_before, consequence);
        value
    }

    /// Reports an error at the position of a key.
    pub fn error(&self, key: &str, text: impl Into<String>) {
        self.diagnostics.error(self.location_of(key), text);
    }

    /// Reports an error at the position of a key. Always returns `None`, so that callers can return it.
    pub fn invalid<T>(&self, key: &str, text: impl Into<String>) -> Option<T> {
        self.error(key, text);
        None
    }

    /// Reports a warning at the position of a key.
    pub fn warn(&self, key: &str, text: impl Into<String>) {
        self.diagnostics.warn(self.location_of(key), text);
    }

    /// Returns the position of a key, or an unknown one if the key is not set.
    pub fn location_of(&self, key: &str) -> SourceLocation {
        self.last(key).map_or_else(SourceLocation::default, |value| value.location.clone())
    }

    /// Reports every key that no reader requested, with the most similar known key of this block.
    pub fn finish(self) {
        for (key, value) in self.rest() {
            self.diagnostics
                .error(value.location.clone(), unknown_key(&self.path, (key, value), &self.known));
        }
    }

    /// Decodes the keys that no reader requested, instead of [`Fields::finish`]. Invalid values are reported, and
    /// replaced by default values.
    pub fn decode_rest<T: DeserializeOwned + Default>(&self) -> T {
        let (decoder, place) = (self.diagnostics.decoder(), (&*self.path, &self.location));
        decoder.decode_rest(place, self.rest(), self.known.clone()).unwrap_or_default()
    }

    /// Returns the members that no reader requested. Their keys are spelled as in the file, unless they are aliases.
    fn rest(&self) -> Vec<(&str, &'a Value)> {
        let rest = self.members.iter().zip(&self.taken).filter(|(_, taken)| !**taken);
        let members = rest.map(|((name, member), _)| {
            (if member.key.to_lowercase() == *name { &*member.key } else { &**name }, &member.value)
        });
        members.collect()
    }
}

impl Diagnostics {
    pub fn error_count(&self) -> usize {
        self.errors.borrow().len()
    }

    /// Returns whether the operator ignores a security setting, by its own path or that of a block that contains it.
    pub fn ignores_security(&self, path: &str) -> bool {
        let contains = |key: &String| {
            let rest = path.strip_prefix(&*key.to_lowercase());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        self.ignored_security.iter().any(contains)
    }

    /// Turns the errors after the first `count` into warnings that end with `consequence`. Returns whether there were
    /// any. This is for keys that earlier versions ignored, so that a configuration that started still starts.
    pub fn tolerate_since(&self, count: usize, consequence: &str) -> bool {
        let errors = self.errors.borrow_mut().split_off(count);
        errors
            .iter()
            .for_each(|error| self.warn(error.location.clone(), format!("{}; {consequence}", error.text)));
        !errors.is_empty()
    }

    pub fn error(&self, location: SourceLocation, text: impl Into<String>) {
        self.errors.borrow_mut().push(Diagnostic { location, text: text.into() });
    }

    pub fn warn(&self, location: SourceLocation, text: impl Into<String>) {
        self.warnings.borrow_mut().push(Diagnostic { location, text: text.into() });
    }

    pub fn wrong_type<T>(&self, path: &str, expected: &str, found: &Value) -> Option<T> {
        self.error(found.location.clone(), found.wrong_type(path, expected));
        None
    }

    /// Decodes a value. Returns `None` if that reports an error.
    pub fn decode<T: DeserializeOwned>(&self, path: &str, value: &Value) -> Option<T> {
        let errors_before = self.error_count();
        self.decoder().decode(path, value).ok().filter(|_| self.error_count() == errors_before)
    }

    fn decoder(&self) -> Decoder<'_> {
        Decoder { source: Source::File(&self.errors), is_weak: false }
    }
}

/// Hides each URL in an error that quotes the input, because the URL of a webhook is a secret.
pub fn hide_urls(error: &str) -> String {
    let mut parts = error.split("://");
    let mut hidden = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let end = part.find([' ', '"', '\'']).unwrap_or(part.len());
        hidden += "://<hidden>";
        hidden += &part[end..];
    }
    hidden
}

/// Returns whether a text can be the name of a datacenter, which is in lower case.
pub fn is_datacenter_name(text: &str) -> bool {
    let is_valid =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    !text.is_empty() && text.bytes().all(is_valid)
}

fn to_duration(duration: DurationText) -> Duration {
    Duration::from_nanos(u64::try_from(duration.nanos).unwrap_or(0))
}

//! Declares the structs of config entries, and the types of fields that several kinds share.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{
    Text,
    syntax::{
        decode::{Settings, Unsupported},
        format_duration, parse_duration,
    },
};

/// Declares structs whose fields are all optional. The name of a field is its identifier in Pascal case, unless
/// `= "Name"` follows its type. It is the name in Consul's JSON and in stored data, so it must never change.
macro_rules! fields {
    ($($(#[$attribute:meta])* $visibility:vis struct $name:ident {
        $($(#[$field_attribute:meta])* $field:ident: $type:ty $(= $key:tt)?),* $(,)?
    })*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        $(#[$attribute])*
        $visibility struct $name {$(
            $(#[$field_attribute])*
            $(#[serde(rename = $key)])?
            #[serde(skip_serializing_if = "crate::config_entry::fields::Omit::is_omitted")]
            $visibility $field: $type,
        )*}

        impl crate::config_entry::fields::Omit for $name {}
    )*};
}
pub(super) use fields;

/// The type of a field. As in Consul, empty values are left out when they are encoded, but empty structs are not.
pub(crate) trait Omit {
    fn is_omitted(&self) -> bool {
        false
    }
}

macro_rules! omit {
    ($($(<$($generic:ident),*> for)? [$type:ty] if $test:expr;)*) => {$(
        impl$(<$($generic),*>)? Omit for $type {
            fn is_omitted(&self) -> bool {
                let test: fn(&Self) -> bool = $test;
                test(self)
            }
        }
    )*};
}

omit! {
    [Text] if |text| text.is_empty();
    [String] if String::is_empty;
    [bool] if |flag| !flag;
    [u8] if |number| *number == 0;
    [u16] if |number| *number == 0;
    [u32] if |number| *number == 0;
    [u64] if |number| *number == 0;
    [i64] if |number| *number == 0;
    [Span] if |span| span.0 == 0;
    [Nanos] if |nanos| nanos.0 == 0;
    [Settings] if |settings| settings.0.as_object().is_none_or(|members| members.is_empty());
    [Unsupported] if |_| true;
    [DefaultOnly] if |_| true;
    <T> for [Option<T>] if Option::is_none;
    <T> for [Vec<T>] if Vec::is_empty;
    <K, V> for [BTreeMap<K, V>] if BTreeMap::is_empty;
}

/// A duration in nanoseconds, which JSON shows as a text such as `1m30s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span(pub i64);

/// A duration that JSON shows as a number of nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Nanos(pub i64);

/// A namespace or a partition. Only the default one is accepted, and it is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DefaultOnly;

fields! {
    /// Changes to the headers of requests or responses.
    pub struct HeaderChanges {
        add: BTreeMap<Text, Text>,
        set: BTreeMap<Text, Text>,
        remove: Vec<Text>,
    }
}

/// Maximum number of changes to the headers of one request or response. An entry with more is rejected.
const HEADER_CHANGES_MAX: usize = 64;

impl HeaderChanges {
    /// Checks the changes for requests and responses of the split or route with this name.
    pub(super) fn check(place: &str, all: [&Option<Arc<HeaderChanges>>; 2]) -> Result<(), String> {
        for HeaderChanges { add, set, remove } in all.into_iter().flatten().map(|changes| &**changes) {
            let count = add.len() + set.len() + remove.len();
            if count > HEADER_CHANGES_MAX {
                return Err(format!(
                    "{place} changes {count} headers; at most {HEADER_CHANGES_MAX} are allowed"
                ));
            }
            if let Some(name) = add.keys().chain(set.keys()).chain(remove).find(|name| !is_header_name(name))
            {
                return Err(format!("{place} changes the header {name:?}, which is not a valid name"));
            }
            if let Some((name, _)) =
                add.iter().chain(set).find(|(_, value)| value.contains(['\r', '\n', '\0']))
            {
                return Err(format!(
                    "{place} has a line break or a null byte in the value of the header {name:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether a text is a token of RFC 9110 §5.6.2.
pub fn is_header_name(name: &str) -> bool {
    !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}

impl Span {
    /// Rejects a negative duration in the field with this name.
    pub fn check(self, field: &str) -> Result<(), String> {
        if self.0 < 0 { Err(format!("Bad {field} '{self}', must be >= 0")) } else { Ok(()) }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_duration(self.0))
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Stored data has the number, because parsing rounds long durations.
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Span, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Span;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration such as \"5s\"")
            }
            fn visit_i64<E>(self, nanos: i64) -> Result<Span, E> {
                Ok(Span(nanos))
            }
            fn visit_u64<E: de::Error>(self, nanos: u64) -> Result<Span, E> {
                i64::try_from(nanos).map(Span).map_err(|_| E::custom("the duration is too long"))
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Span, E> {
                match text {
                    "" => Ok(Span(0)),
                    _ => parse_duration(text).map(|duration| Span(duration.nanos)).map_err(E::custom),
                }
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

impl<'de> Deserialize<'de> for Nanos {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Nanos, D::Error> {
        Span::deserialize(deserializer).map(|span| Nanos(span.0))
    }
}

impl<'de> Deserialize<'de> for DefaultOnly {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<DefaultOnly, D::Error> {
        match String::deserialize(deserializer)? {
            name if name.is_empty() || name.eq_ignore_ascii_case("default") => Ok(DefaultOnly),
            name => Err(de::Error::custom(format!(
                "found {name:?}, but only \"default\" exists; other namespaces and partitions require Consul Enterprise"
            ))),
        }
    }
}

/// Maximum length of the name of an entry, or of a service or datacenter in it. Longer ones are rejected.
const NAME_BYTES_MAX: usize = 512;

pub(super) fn check_name(field: &str, name: &str) -> Result<(), String> {
    match name.len() {
        0..=NAME_BYTES_MAX => Ok(()),
        length => Err(format!("{field} has {length} bytes; at most {NAME_BYTES_MAX} are allowed")),
    }
}

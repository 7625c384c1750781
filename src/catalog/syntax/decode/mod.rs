//! Decodes a syntax tree into any type that derives `Deserialize`, by Consul's rules.
//!
//! The case of keys is ignored, `null` means that a key is missing, and unknown keys are errors. The other rules depend
//! on the [`Source`]:
//!
//! | | Body of a request | Configuration file |
//! |---|---|---|
//! | Keys | `ServiceID`, and its aliases | `service_id` |
//! | Repeated key | the last value counts | the same, but a block may occur only once |
//! | List of one object for a block | an error | that object |
//! | `null` in a list or map | the default value | an empty text or list; otherwise an error |
//! | Fraction for an integer | an error | cut off |
//! | `DurationText` | a text, or nanoseconds | a text |
//! | Errors | the first one, with the name of its field | all, each with its position and path |
//!
//! The name of a field, which [`keys!`] sets, says which keys it gets:
//!
//! | Name | Keys |
//! |---|---|
//! | `ServiceID` | `ServiceID` in a body, and `service_id` in a file |
//! | `Args\|ScriptArgs` | also `ScriptArgs` in a body |
//! | `ScriptArgs;args` | `args` in a file. If one side of the `;` is empty, that source has no such key. |
//! | `Upstreams*` | In a file, repeated blocks become one list, and repeated maps are merged. |
//! | `$enterprise` | In a body, the keys for namespaces and partitions, if they select the default one. |
//! | `..` | All remaining keys, as one object. It must be the last field. It is `flatten` without its cost. |

mod decoder;
mod deserializer;
mod key;
mod object;
#[cfg(test)]
mod tests;

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeOwned, MapAccess, Visitor},
};

pub use decoder::{Decoder, Malformed, Source};
pub use deserializer::unknown_key;
pub use object::{Object, parse as parse_body};

/// Declares structs that derive `Deserialize` and `Default`. All keys are optional. The name of a field is its
/// identifier in Pascal case, unless `= "Name"` follows its type. Fields have the visibility of their struct.
#[macro_export]
macro_rules! keys {
    ($($(#[$attribute:meta])* $visibility:vis struct $name:ident {
        $($(#[$field_attribute:meta])* $field:ident: $type:ty $(= $key:tt)?),* $(,)?
    })*) => {$(
        #[derive(Default, serde::Deserialize)]
        #[serde(default, rename_all(deserialize = "PascalCase"))]
        $(#[$attribute])*
        $visibility struct $name {
            $($(#[$field_attribute])* $(#[serde(rename(deserialize = $key))])? $visibility $field: $type,)*
        }
    )*};
}
pub use keys;

/// The members of an object in their order, including repeated keys.
#[derive(Debug, Default, PartialEq)]
pub struct Pairs<T>(pub Vec<(String, T)>);

/// An object with any keys and values, such as settings for Envoy. It is `null` if its key is missing. In a file,
/// repeated blocks become a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename = "$Settings")]
pub struct Settings(pub serde_json::Value);

/// The type of a field whose keys are accepted with any value, and have no effect.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Ignored;

/// The type of a field for a feature that is not supported. Only empty values are accepted, because others would be lost.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename = "$Unsupported")]
pub struct Unsupported;

/// The type of a field whose keys are rejected as unknown, although the field `..` would accept them.
#[derive(Debug, Default, Deserialize)]
#[serde(rename = "$Unknown")]
pub struct Unknown;

/// Returns the value of a key in [`Settings`] or in one of their blocks, or `null`. As in Consul, the case of keys is
/// ignored. So are underscores, but the exact spelling comes first.
pub fn setting<'a>(settings: &'a serde_json::Value, key: &str) -> &'a serde_json::Value {
    let found = settings.get(0).unwrap_or(settings).as_object().and_then(|members| {
        members.get(key).or_else(|| Some(members.iter().find(|(name, _)| key::is_same(key, name, true))?.1))
    });
    found.unwrap_or(&serde_json::Value::Null)
}

/// Decodes a JSON body. Text after the first value is ignored.
pub fn from_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, Malformed> {
    Decoder::BODY.decode(object::BODY, &object::parse(body)?)
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Pairs<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PairsVisitor<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for PairsVisitor<T> {
            type Value = Pairs<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Pairs<T>, A::Error> {
                let mut pairs = Vec::new();
                while let Some(pair) = entries.next_entry()? {
                    pairs.push(pair);
                }
                Ok(Pairs(pairs))
            }
        }
        deserializer.deserialize_map(PairsVisitor(PhantomData))
    }
}

//! Gives records the form of request bodies, so that the decoders of the API read them.
//!
//! Consul stores all fields, also those of features that are not used. So empty fields are removed, and an unknown field
//! that remains is something that lictor would lose.

use chrono::{DateTime, SecondsFormat};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::{
    omissions::{Loss, Omissions},
    packed::Item,
};
use lictor_catalog::syntax::{
    Kind, Member, Value,
    decode::{Malformed, Object},
};

/// Fields that contain what a client has written. Nothing in them is removed.
const VERBATIM: [&str; 14] = [
    "Add",
    "Arguments",
    "Config",
    "Datacenters",
    "IgnoreCheckIDs",
    "LegacyMeta",
    "Meta",
    "NodeChecks",
    "NodeMeta",
    "ServiceChecks",
    "ServiceMeta",
    "Set",
    "TaggedAddresses",
    "Tags",
];
/// Optional fields for which an empty value differs from none.
const OPTIONAL: [&str; 7] = [
    "BaseEjectionTime",
    "CookieConfig",
    "EnforcingConsecutive5xx",
    "MaxConcurrentRequests",
    "MaxConnections",
    "MaxEjectionPercent",
    "MaxPendingRequests",
];
const TIMES: [&str; 5] =
    ["CreateTime", "ExpirationTime", "LegacyCreateTime", "LegacyUpdateTime", "RotatedOutAt"];
/// Fields that the caller reads itself, or that lictor computes.
const COMPUTED: [&str; 3] = ["CreateIndex", "Hash", "ModifyIndex"];
/// Fields of Consul Enterprise. Without them, an object would apply to those of the default namespace.
const TENANCY: [&str; 4] = ["DestinationNamespace", "DestinationPartition", "Namespace", "Partition"];
/// Maximum number of unknown fields in a record. With more, the whole record is left out.
const UNKNOWN_FIELDS_MAX: usize = 8;
/// Seconds from the year 1 to 1970.
const UNIX_EPOCH_SECS: i64 = 62_135_596_800;

/// Decodes a record. Unknown fields become omissions, and so does the record if it is invalid.
pub fn decode<T: DeserializeOwned>(
    item: &Item,
    object: &str,
    loss: Loss,
    omissions: &mut Omissions,
) -> Option<T> {
    decode_with(item, object, loss, omissions, Object::decode)
}

/// Works like [`decode`] with another decoder.
pub fn decode_with<T>(
    item: &Item,
    object: &str,
    loss: Loss,
    omissions: &mut Omissions,
    decode: impl Fn(&Object) -> Result<T, Malformed>,
) -> Option<T> {
    let mut unknown = Vec::new();
    let decoded = loop {
        match decode(&Object(body(item, &unknown))) {
            Err(Malformed::UnknownField(key)) if TENANCY.contains(&&*key) => {
                omissions.add(Loss::Access, object, "lictor has no namespaces and no partitions");
                return None;
            }
            Err(Malformed::UnknownField(key)) if unknown.len() < UNKNOWN_FIELDS_MAX => unknown.push(key),
            result => break omissions.unless(loss, object, result)?,
        }
    };
    for key in unknown {
        omissions.add(loss, &format!("the field {key} of {object}"), "lictor does not support it");
    }
    Some(decoded)
}

/// Returns a record without its empty fields, and without those in `skipped`.
pub fn body(item: &Item, skipped: &[String]) -> Value {
    let field = |(key, item): &(String, Item)| {
        let name = key.as_str();
        let is_default = TENANCY.contains(&name) && item.bytes() == b"default";
        let value = match item {
            Item::Nil => return None,
            _ if is_default || COMPUTED.contains(&name) || skipped.contains(key) => return None,
            _ if VERBATIM.contains(&name) => verbatim(item),
            // In other records than checks, this field is a list of conditions.
            Item::Map(_) if name == "Header" => verbatim(item),
            // A subset without conditions has all instances.
            Item::Map(subsets) if name == "Subsets" => object(subsets, &|subset| body(subset, skipped)),
            Item::Bytes(bytes) if TIMES.contains(&name) => Kind::Text(time(bytes)?).into(),
            _ => Some(body(item, skipped)).filter(|value| OPTIONAL.contains(&name) || !is_empty(value))?,
        };
        Some(Member { key: key.clone(), value })
    };
    match item {
        Item::Map(members) => Kind::Object(members.iter().filter_map(field).collect()).into(),
        Item::List(items) => Kind::List(items.iter().map(|item| body(item, skipped)).collect()).into(),
        _ => verbatim(item),
    }
}

pub fn verbatim(item: &Item) -> Value {
    Value::from(match item {
        Item::Nil => Kind::Null,
        Item::Bool(flag) => Kind::Bool(*flag),
        Item::Int(number) => i64::try_from(*number).map_or(Kind::Large(*number as u64), Kind::Int),
        // Consul stores all numbers of free-form settings as floats.
        Item::Float(number) if number.fract() == 0.0 && number.abs() < 1e15 => Kind::Int(*number as i64),
        Item::Float(number) if number.is_finite() => Kind::Float(*number),
        Item::Float(_) => Kind::Null,
        Item::Bytes(bytes) => Kind::Text(String::from_utf8_lossy(bytes).into()),
        Item::List(items) => Kind::List(items.iter().map(verbatim).collect()),
        Item::Map(members) => return object(members, &verbatim),
    })
}

fn object(members: &[(String, Item)], convert: &dyn Fn(&Item) -> Value) -> Value {
    Kind::Object(
        members.iter().map(|(key, item)| Member { key: key.clone(), value: convert(item) }).collect(),
    )
    .into()
}

fn is_empty(value: &Value) -> bool {
    match &value.kind {
        Kind::Text(text) => text.is_empty(),
        Kind::List(items) => items.is_empty(),
        Kind::Object(members) => members.is_empty(),
        other => matches!(other, Kind::Null | Kind::Bool(false) | Kind::Int(0)),
    }
}

/// Converts a time of Go to RFC 3339. `None` for its zero value. Other bytes give a text that is no time.
fn time(bytes: &[u8]) -> Option<String> {
    let parts = match *bytes {
        [1 | 2, a, b, c, d, e, f, g, h, i, j, k, l, _, _, ..] => {
            Some((i64::from_be_bytes([a, b, c, d, e, f, g, h]), u32::from_be_bytes([i, j, k, l])))
        }
        _ => None,
    };
    if parts == Some((0, 0)) {
        return None;
    }
    let time =
        parts.and_then(|(secs, nanos)| DateTime::from_timestamp(secs.checked_sub(UNIX_EPOCH_SECS)?, nanos));
    Some(time.map_or("invalid".into(), |time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true)))
}

/// Returns the nanoseconds since 1970 of a time in a body, or `None` if it has none.
pub fn unix_nanos(time: &str) -> Result<Option<u64>, String> {
    if time.is_empty() {
        return Ok(None);
    }
    let time = DateTime::parse_from_rfc3339(time).map_err(|_| "it has an invalid time")?;
    let secs = u64::try_from(time.timestamp()).unwrap_or(0);
    Ok(Some(secs.saturating_mul(1_000_000_000).saturating_add(time.timestamp_subsec_nanos().into())))
}

pub fn parse_id(id: &str) -> Result<Uuid, &'static str> {
    Uuid::try_parse(id).map_err(|_| "its ID is not a UUID")
}

//! Encodes and decodes the files of saved registrations, without I/O. `docs/reference/formats.md` describes the format.
//!
//! The first line has the kind, the format version, a sequence number that grows with each write, and a checksum. JSON
//! follows.
//!
//! ```text
//! lictor service 1 42 9f86d081884c7d65…
//! {"id":"web","service":{…},"checks":[…]}
//! ```

use std::sync::Arc;

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::registry::{
    TagsWritten,
    persisted::{PersistedEntry, RegisteredService},
};
use lictor_catalog::{NODE_MAINTENANCE, Secret, Text, fold};
use lictor_check::CheckSpec;

/// Format version that is written. Older versions stay readable.
const VERSION: u32 = 1;
const FOREIGN: &str =
    "it was not written by lictor: expected a first line of the form \"lictor KIND VERSION …\"";
const DAMAGED: &str =
    "its checksum is wrong: it was not written completely, or was changed by another program";

/// Format version 1. New keys need a default, because files may lack them. The meaning of existing keys never
/// changes.
mod v1 {
    use super::{CheckSpec, Deserialize, Secret, Serialize, Text};
    use lictor_catalog as catalog;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Service {
        pub id: Text,
        pub service: Option<catalog::Service>,
        pub token: Secret,
        pub checks: Vec<CheckSpec>,
        pub maintenance: Option<Text>,
        pub tag_override: Option<TagOverride>,
        pub sidecar_port: Option<u16>,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    pub struct TagOverride {
        pub tags: Vec<Text>,
        pub written_at: Option<u64>,
        pub is_unknown: bool,
    }

    #[derive(Serialize, Deserialize)]
    pub struct Check {
        pub check: CheckSpec,
    }

    #[derive(Serialize, Deserialize)]
    pub struct Maintenance {
        pub reason: Text,
    }
}

/// Encodes an entry as a file.
pub fn encode(entry: &PersistedEntry, sequence: u64) -> Vec<u8> {
    let (kind, json) = match entry {
        PersistedEntry::Service { id, registered, checks, maintenance, tags, sidecar_port } => {
            let service = v1::Service {
                id: id.clone(),
                service: registered.as_ref().map(|own| own.service.as_ref().clone()),
                token: registered.as_ref().map_or_else(Secret::default, |own| own.token.clone()),
                checks: checks.iter().map(|check| check.written.as_ref().clone()).collect(),
                maintenance: maintenance.clone(),
                tag_override: tags.as_ref().map(|(tags, written)| v1::TagOverride {
                    tags: tags.to_vec(),
                    written_at: if let TagsWritten::At(index) = written { Some(*index) } else { None },
                    is_unknown: *written == TagsWritten::Unknown,
                }),
                sidecar_port: *sidecar_port,
            };
            ("service", json(&service))
        }
        PersistedEntry::Check(check) => ("check", json(&v1::Check { check: check.written.as_ref().clone() })),
        PersistedEntry::Maintenance(reason) => {
            ("maintenance", json(&v1::Maintenance { reason: reason.clone() }))
        }
    };
    with_checksum(&format!("lictor {kind} {VERSION} {sequence}"), &json)
}

/// Adds the checksum to the first line of a file.
pub fn with_checksum(head: &str, json: &str) -> Vec<u8> {
    format!("{head} {}\n{json}", checksum(&format!("{head}\n{json}"))).into_bytes()
}

/// Decodes a file into its sequence number and its entry.
///
/// # Errors
/// Returns the reason why the file cannot be used.
pub fn decode(bytes: &[u8]) -> Result<(u64, PersistedEntry), String> {
    let text = String::from_utf8_lossy(bytes);
    let (head, json) = text.split_once('\n').unwrap_or((&text, ""));
    let fields: Vec<&str> = head.split(' ').collect();
    let ["lictor", kind @ ("service" | "check" | "maintenance"), version, ..] = fields[..] else {
        return Err(FOREIGN.into());
    };
    match version.parse::<u32>() {
        Ok(VERSION) => {}
        Ok(newer) if newer > VERSION => {
            return Err(format!(
                "it has format version {newer}, but this version of lictor reads only up to {VERSION}"
            ));
        }
        _ => return Err(FOREIGN.into()),
    }
    let (head, _checksum) = head.rsplit_once(' ').unwrap_or_default();
    if with_checksum(head, json) != bytes {
        return Err(DAMAGED.into());
    }
    let sequence =
        fields.get(3).and_then(|field| field.parse().ok()).ok_or("its sequence number is invalid")?;
    let entry = decode_v1(kind, json).map_err(|reason| format!("its contents are invalid: {reason}"))?;
    Ok((sequence, entry))
}

fn decode_v1(kind: &str, json: &str) -> Result<PersistedEntry, String> {
    let build = |check: CheckSpec| check.build().map(Arc::new).map_err(|invalid| invalid.to_string());
    match kind {
        "check" => {
            let check = build(parse::<v1::Check>(json)?.check)?;
            if !check.service_id.is_empty() {
                return Err("a check of the node has a service".into());
            }
            Ok(PersistedEntry::Check(check))
        }
        "maintenance" => Ok(PersistedEntry::Maintenance(parse::<v1::Maintenance>(json)?.reason)),
        _ => {
            let v1::Service { id, service, token, checks, maintenance, tag_override, sidecar_port } =
                parse(json)?;
            let checks = checks.into_iter().map(build).collect::<Result<Vec<_>, _>>()?;
            let is_of = |other: &str| fold(other) == fold(&id);
            if id.is_empty()
                || !checks.iter().all(|check| is_of(&check.service_id))
                || !service.as_ref().is_none_or(|service| is_of(&service.id) && !service.name.is_empty())
            {
                return Err("the service IDs in the file differ".into());
            }
            let registered = service.map(|service| RegisteredService { service: Arc::new(service), token });
            let tags = tag_override.map(|v1::TagOverride { tags, written_at, is_unknown }| {
                let otherwise = if is_unknown { TagsWritten::Unknown } else { TagsWritten::No };
                (tags.into(), written_at.map_or(otherwise, TagsWritten::At))
            });
            Ok(PersistedEntry::Service { id, registered, checks, maintenance, tags, sidecar_port })
        }
    }
}

/// Returns the path of an entry's file below the data directory.
pub fn path_of(entry: &PersistedEntry) -> String {
    match entry {
        PersistedEntry::Service { id, .. } => service_path(&fold(id)),
        PersistedEntry::Check(definition) => check_path(&fold(&definition.id)),
        PersistedEntry::Maintenance(_) => check_path(NODE_MAINTENANCE),
    }
}

/// Returns the path of a service's file. The file name is the checksum of the lower-case ID.
pub fn service_path(id: &str) -> String {
    format!("services/{}", checksum(id))
}

/// Returns the path of the file of a check of the node.
pub fn check_path(id: &str) -> String {
    format!("checks/{}", checksum(id))
}

/// Returns the SHA-256 digest in hexadecimal.
fn checksum(text: &str) -> String {
    HEXLOWER.encode(digest(&SHA256, text.as_bytes()).as_ref())
}

/// Encodes a value as one line of JSON. Fields without a value are left out, because a check has many of them.
fn json(value: &impl Serialize) -> String {
    let mut value = serde_json::to_value(value).expect("saved entries have string keys and finite numbers");
    drop_nulls(&mut value);
    value.to_string() + "\n"
}

fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(values) => values.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, String> {
    serde_json::from_str(json).map_err(|error| error.to_string())
}

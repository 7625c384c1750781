//! Decodes config entries from HCL and JSON, and encodes them as Consul's JSON.

use std::{cell::RefCell, collections::BTreeMap};

use ring::digest::{SHA256, digest};
use serde::Serialize;

use super::{ConfigEntry, EntryBody, EntryKind, GLOBAL, KindError, fields::DefaultOnly};
use crate::{
    Text,
    syntax::{
        Diagnostic, Kind, SourceLocation, Value,
        decode::{Decoder, Ignored, Malformed, Source, keys},
        error_list, hcl, json,
    },
};

/// Reason why a value is not a config entry. Most texts equal Consul's.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum DecodeError {
    #[error("Payload does not contain a kind/Kind key at the top level")]
    NoKind,
    #[error("Kind value in payload is not a string")]
    KindIsNoText,
    #[error(transparent)]
    Kind(#[from] KindError),
    #[error("{}", error_list(&.0.iter().map(Diagnostic::to_string).collect::<Vec<_>>()))]
    Fields(Vec<Diagnostic>),
}

keys! {
    /// The keys that all kinds have. Those that servers compute are ignored, so that a response can be written again.
    struct Header {
        _kind: Ignored = "Kind",
        name: Text,
        meta: BTreeMap<Text, Text>,
        _namespace: DefaultOnly = "Namespace",
        _partition: DefaultOnly = "Partition",
        _hash: Ignored = "Hash",
        _create_index: Ignored = "CreateIndex",
        _modify_index: Ignored = "ModifyIndex",
    }
}

/// The keys of [`Header`].
const HEADER_KEYS: [&str; 8] =
    ["kind", "name", "meta", "namespace", "partition", "hash", "create_index", "modify_index"];
/// Maximum number of errors that are reported for one entry.
const ERRORS_MAX: usize = 20;

impl DecodeError {
    /// Returns each error with its position. `location` is that of the entry.
    pub fn into_diagnostics(self, location: &SourceLocation) -> Vec<Diagnostic> {
        match self {
            DecodeError::Fields(errors) => errors,
            other => vec![Diagnostic { location: location.clone(), text: other.to_string() }],
        }
    }
}

impl ConfigEntry {
    /// Decodes a file with one entry in HCL or JSON, or with a list of entries in JSON.
    ///
    /// # Errors
    /// Each line of the text has the position of an error.
    pub fn parse_file(name: &str, text: &str) -> Result<Vec<ConfigEntry>, String> {
        let is_json = text.trim_start_matches('\u{feff}').trim_start().starts_with(['{', '[']);
        let parsed =
            if is_json { json::parse(&name.into(), text) } else { hcl::parse_config(&name.into(), text) };
        let parsed = parsed.map_err(|error| error.to_string())?;
        let items = match &parsed.kind {
            Kind::List(items) if items.is_empty() => return Err(format!("{name}: the list has no entry")),
            Kind::List(items) => items,
            _ => std::slice::from_ref(&parsed),
        };
        let decode = |item: &Value| {
            let errors = |error: DecodeError| error.into_diagnostics(&item.location);
            let lines =
                |errors: Vec<Diagnostic>| errors.iter().map(Diagnostic::to_string).collect::<Vec<_>>();
            ConfigEntry::decode(item).map_err(|error| lines(errors(error)).join("\n"))
        };
        items.iter().map(decode).collect()
    }

    /// Decodes an object whose keys are in Pascal case or in snake case. The caller then normalizes the entry.
    pub fn decode(value: &Value) -> Result<ConfigEntry, DecodeError> {
        let Kind::Object(members) = &value.kind else { return Err(DecodeError::NoKind) };
        let members = members.iter().filter(|member| member.value.kind != Kind::Null);
        let is_header = |key: &str| {
            let is_same = |known: &&str| known.replace('_', "").eq_ignore_ascii_case(&key.replace('_', ""));
            HEADER_KEYS.iter().any(is_same)
        };
        let (header, rest): (Vec<_>, Vec<_>) =
            members.map(|member| (member.key.as_str(), &member.value)).partition(|(key, _)| is_header(key));
        let kind = match header.iter().rfind(|(key, _)| key.eq_ignore_ascii_case("kind")).map(|it| &it.1.kind)
        {
            Some(Kind::Text(kind)) => EntryKind::parse(kind)?,
            Some(_) => return Err(DecodeError::KindIsNoText),
            None => return Err(DecodeError::NoKind),
        };
        // The rules for files also apply to bodies, because clients expect all unknown keys in the error.
        let errors = RefCell::default();
        let decoder = Decoder { source: Source::File(&errors), is_weak: true };
        let (root, known) = (("", &value.location), HEADER_KEYS.map(String::from).to_vec());
        let header: Result<Header, Malformed> = decoder.decode_rest(root, header, Vec::new());
        let body = match kind {
            EntryKind::Mesh => decoder.decode_rest(root, rest, known).map(EntryBody::Mesh),
            EntryKind::ProxyDefaults => decoder.decode_rest(root, rest, known).map(EntryBody::ProxyDefaults),
            EntryKind::ServiceDefaults => {
                decoder.decode_rest(root, rest, known).map(EntryBody::ServiceDefaults)
            }
            EntryKind::Intentions => decoder.decode_rest(root, rest, known).map(EntryBody::Intentions),
            EntryKind::Resolver => decoder.decode_rest(root, rest, known).map(EntryBody::Resolver),
            EntryKind::Router => decoder.decode_rest(root, rest, known).map(EntryBody::Router),
            EntryKind::Splitter => decoder.decode_rest(root, rest, known).map(EntryBody::Splitter),
        };
        let errors: Vec<Diagnostic> = errors.into_inner();
        let (Ok(Header { name, meta, .. }), Ok(body), true) = (header, body, errors.is_empty()) else {
            return Err(DecodeError::Fields(errors.into_iter().take(ERRORS_MAX).collect()));
        };
        let name = match kind {
            EntryKind::Mesh if name.is_empty() => "mesh".into(),
            EntryKind::ProxyDefaults if name.is_empty() => GLOBAL.into(),
            _ => name,
        };
        Ok(ConfigEntry { meta, ..ConfigEntry::new(name, body) })
    }

    /// Returns the entry as the API shows it.
    pub fn to_json(&self) -> String {
        let mut json = self.content();
        let hash = digest(&SHA256, json.as_bytes())
            .as_ref()
            .first_chunk()
            .map_or(0, |bytes| u64::from_be_bytes(*bytes));
        json.pop();
        json + &format!(r#","Hash":{hash},"CreateIndex":{},"ModifyIndex":{}}}"#, self.created, self.modified)
    }

    /// Returns the entry as JSON, without the keys that servers compute. Equal entries have equal text.
    pub fn content(&self) -> String {
        let body = match &self.body {
            EntryBody::Mesh(body) => to_json(body),
            EntryBody::ProxyDefaults(body) => to_json(body),
            EntryBody::ServiceDefaults(body) => to_json(body),
            EntryBody::Intentions(body) => to_json(body),
            EntryBody::Resolver(body) => to_json(body),
            EntryBody::Router(body) => to_json(body),
            EntryBody::Splitter(body) => to_json(body),
        };
        let members = [
            Some(format!(r#""Kind":"{}""#, self.kind())),
            (self.kind() != EntryKind::Mesh).then(|| format!(r#""Name":{}"#, to_json(&self.name))),
            (body != "{}").then(|| body[1..body.len() - 1].into()),
            (!self.meta.is_empty()).then(|| format!(r#""Meta":{}"#, to_json(&self.meta))),
        ];
        format!("{{{}}}", members.into_iter().flatten().collect::<Vec<_>>().join(","))
    }
}

pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys of maps are texts")
}

//! The fields of a line in the audit log. A line has only names that a protocol has selected, and never the text of an
//! error, because that may quote a body.

use std::net::IpAddr;

use chrono::{DateTime, SecondsFormat, Utc};
use ring::digest::{SHA256, digest};
use serde::{Serialize, Serializer};
use uuid::{Uuid, fmt::Hyphenated};

use lictor_catalog::Text;
use lictor_io::telemetry::escape_controls;
use lictor_rpc::{Accessor, ErrorKind};

#[derive(Serialize)]
pub(super) struct Line<'a> {
    pub time: String,
    pub request: String,
    /// `None` without access control, and for requests that have no token.
    pub accessor: Option<Accessor>,
    /// `None` for a Unix socket.
    pub address: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<IpAddr>,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub via: &'a str,
    /// The tokens of the clients for which the agent `via` writes, as that agent states them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stated_accessors: Vec<String>,
    pub operation: &'a str,
    pub objects: &'a [Object],
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_objects: Option<usize>,
    /// Whether the response contains secrets of tokens.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub secrets: bool,
    pub result: AuditResult,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<&'static str>,
}

/// A line about the log itself.
#[derive(Default, Serialize)]
pub(super) struct Notice {
    pub time: String,
    pub event: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lines: Option<Missing>,
}

/// Numbers of lines that were not written, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Missing {
    /// Lines for denied requests beyond their rate.
    pub rate: u64,
    /// The queue was full, because lines arrived faster than the disk took them.
    pub queue: u64,
    /// The queue was full, because the file could not be written.
    pub disk: u64,
}

/// The sender of a request.
#[derive(Clone, Default)]
pub struct Source {
    /// Address of the connection. A Unix socket has none.
    pub address: Option<IpAddr>,
    /// Address of the client, as a proxy or a forwarding agent states it.
    pub client: Option<IpAddr>,
    /// Node of the agent that first received the request, as the sender states it.
    pub via: Text,
}

/// The names that identify an object, each with its label.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Object(Vec<(&'static str, String)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub verdict: AuditResult,
    /// The status of an HTTP response.
    pub status: Option<u16>,
    pub error: Option<ErrorKind>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditResult {
    Ok,
    /// The response is `false`, because a condition was not met.
    Unchanged,
    Denied,
    Failed,
    /// The write may have happened.
    Unknown,
}

/// Maximum length of a name in the audit log. A longer one is cut, and ends with `…`.
const NAME_BYTES_MAX: usize = 512;

impl Object {
    /// Adds a name, unless it is empty.
    pub fn with(mut self, label: &'static str, name: &str) -> Object {
        if !name.is_empty() {
            self.0.push((label, name.into()));
        }
        self
    }

    /// Adds the fingerprint of a name that may be a secret, unless the name is empty.
    pub fn with_secret(self, label: &'static str, secret: &str) -> Object {
        if secret.is_empty() { self } else { self.with(label, &fingerprint(secret)) }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces each name by what [`shown`] returns.
    pub(super) fn conceal(&mut self, is_secret: &dyn Fn(&str) -> bool) {
        self.0.iter_mut().for_each(|(_, name)| *name = shown(name, is_secret));
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(label, name)| (label, name)))
    }
}

impl Outcome {
    pub const fn new(verdict: AuditResult) -> Outcome {
        Outcome { verdict, status: None, error: None }
    }

    pub fn of_error(kind: ErrorKind) -> Outcome {
        let verdict = match kind {
            ErrorKind::MayHaveHappened => AuditResult::Unknown,
            _ if kind.is_forbidden() || kind == ErrorKind::InvalidCredentials => AuditResult::Denied,
            _ => AuditResult::Failed,
        };
        Outcome { verdict, status: None, error: Some(kind).filter(|kind| *kind != ErrorKind::Other) }
    }
}

impl Notice {
    pub fn new(event: &'static str, time: DateTime<Utc>) -> Notice {
        Notice { time: timestamp(time), event, ..Notice::default() }
    }
}

/// Returns a line as JSON without control characters.
pub(super) fn encode(line: &impl Serialize) -> String {
    escape_controls(&serde_json::to_string(line).expect("all keys are texts")).into_owned()
}

pub(super) fn timestamp(time: DateTime<Utc>) -> String {
    time.to_rfc3339_opts(SecondsFormat::Micros, true)
}

/// Returns a name with a limited length. UUIDs in it that are secrets become fingerprints.
pub(super) fn shown(name: &str, is_secret: &dyn Fn(&str) -> bool) -> String {
    let (mut shown, mut rest) = (String::new(), name);
    while let Some(first) = rest.chars().next() {
        if shown.len() >= NAME_BYTES_MAX {
            return shown + "…";
        }
        let id = rest.get(..Hyphenated::LENGTH).filter(|id| id.as_bytes()[8] == b'-');
        if let Some(secret) = id.filter(|id| Uuid::try_parse(id).is_ok() && is_secret(id)) {
            shown += &fingerprint(secret);
            rest = &rest[secret.len()..];
        } else {
            shown.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    shown
}

/// Returns a text that identifies a secret without revealing it: the first 16 digits of its SHA-256.
fn fingerprint(secret: &str) -> String {
    let hash = digest(&SHA256, secret.as_bytes());
    let start = hash.as_ref()[..8].iter().fold(0, |number, byte| (number << 8) | u64::from(*byte));
    format!("sha256:{start:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "11111111-2222-4333-8444-555555555555";

    #[test]
    fn fingerprint_is_the_start_of_what_sha256sum_prints() {
        assert_eq!(fingerprint("abc"), "sha256:ba7816bf8f01cfea");
    }

    #[test]
    fn secrets_in_names_are_replaced_also_where_the_name_is_cut() {
        let shown = |name: &str| shown(name, &|id| id == SECRET);
        let other = SECRET.replace('5', "6");
        assert_eq!(shown(&format!("é/{SECRET}/{other}")), format!("é/{}/{other}", fingerprint(SECRET)));
        let start = "é".repeat(NAME_BYTES_MAX / 2 - 5);
        assert_eq!(shown(&format!("{start}{SECRET}/more")), format!("{start}{}…", fingerprint(SECRET)));
    }
}

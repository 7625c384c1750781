//! Decodes a DNS response for people: names of codes, flags and types, and records as in a zone file.

use serde::{Deserialize, Serialize};

use crate::{
    protocol::{
        AA, AD, CD, HEADER_BYTES, RA, RD, RawRecord, TC,
        message::kind,
        raw_record::{extended_errors, name_at, records},
    },
    respond::request::{STALE, STALE_NXDOMAIN},
    stats::{QueryKind, query_stats::code_name},
    zones::{data_text, display_name, type_name},
};

/// A decoded DNS message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Response {
    /// Response code, such as `NXDOMAIN`. Empty if there is no response.
    pub status: String,
    pub flags: Vec<String>,
    pub extended_errors: Vec<ExtendedError>,
    pub answers: Vec<ResponseRecord>,
    /// Number of records in the answer section, also if the reader may not read them.
    pub answers_total: usize,
    pub authority: Vec<ResponseRecord>,
    pub additional: Vec<ResponseRecord>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExtendedError {
    pub code: u16,
    pub text: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ResponseRecord {
    pub name: String,
    #[serde(rename = "TTL")]
    pub ttl_secs: u32,
    #[serde(rename = "Type")]
    pub record_type: String,
    pub data: String,
}

impl Response {
    /// Decodes a message. Records after a malformed one are left out.
    pub fn read(message: &[u8]) -> Response {
        let Some(header) = message.first_chunk::<HEADER_BYTES>() else { return Response::default() };
        let flags =
            [(2, AA, "aa"), (2, TC, "tc"), (2, RD, "rd"), (3, RA, "ra"), (3, AD, "ad"), (3, CD, "cd")];
        let flags = flags.into_iter().filter(|(at, bit, _)| header[*at] & bit != 0);
        let mut response = Response {
            status: code_name(QueryKind::Other, message).into(),
            flags: flags.map(|(.., name)| name.into()).collect(),
            ..Response::default()
        };
        for (section, start, record) in records(message) {
            match (section, record.kind) {
                (_, kind::OPT) => {
                    let read = |(code, text)| ExtendedError {
                        code,
                        text: String::from_utf8_lossy(text).into_owned(),
                    };
                    response.extended_errors = extended_errors(&message[record.data]).map(read).collect();
                }
                (0, _) => response.answers.push(ResponseRecord::read(message, start, record)),
                (1, _) => response.authority.push(ResponseRecord::read(message, start, record)),
                _ => response.additional.push(ResponseRecord::read(message, start, record)),
            }
        }
        response.answers_total = response.answers.len();
        response
    }

    /// Returns whether the response comes from a catalog that may lack recent changes.
    pub fn is_stale(&self) -> bool {
        self.extended_errors.iter().any(|error| [STALE.code, STALE_NXDOMAIN.code].contains(&error.code))
    }

    pub fn is_successful(&self) -> bool {
        self.status == "NOERROR"
    }
}

impl ResponseRecord {
    fn read(message: &[u8], start: usize, record: RawRecord) -> ResponseRecord {
        let labels = name_at(message, start).unwrap_or_default();
        ResponseRecord {
            name: display_name(&[&labels[..], &[0]].concat()),
            ttl_secs: record.ttl_secs(message),
            record_type: type_name(record.kind),
            data: data_text(record.kind, message, record.data),
        }
    }
}

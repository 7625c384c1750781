//! Writes the data of records as in a zone file.

use std::{net::IpAddr, ops::Range};

use base64::{Engine, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;

use super::{
    loc,
    rdata::{self, Field},
    zone::display_name,
};
use crate::protocol::{raw_record::name_at, wire};

/// Returns the data of a record in a message as text. The bytes of unknown types are written in hexadecimal digits
/// (RFC 3597 §5), and so are malformed data and the parameters of SVCB and HTTPS records.
pub fn data_text(kind: u16, message: &[u8], data: Range<usize>) -> String {
    let bytes = message.get(data.clone()).unwrap_or_default();
    fields_text(kind, message, data)
        .unwrap_or_else(|| format!("\\# {} {}", bytes.len(), HEXLOWER.encode(bytes)))
}

fn fields_text(kind: u16, message: &[u8], data: Range<usize>) -> Option<String> {
    let (mut at, mut words) = (data.start, Vec::new());
    for field in rdata::fields(kind)? {
        let rest = message.get(at..data.end)?;
        let (word, length) = match field {
            Field::V4 => (IpAddr::from(*rest.first_chunk::<4>()?).to_string(), 4),
            Field::V6 => (IpAddr::from(*rest.first_chunk::<16>()?).to_string(), 16),
            Field::Name => {
                let name = [name_at(message, at)?, vec![0]].concat();
                (display_name(&name), wire::skip_name(message, at)? - at)
            }
            Field::Number(bytes) | Field::Named(bytes, _) => (number(rest.get(..*bytes)?), *bytes),
            Field::Span => (number(rest.get(..4)?), 4),
            Field::Text | Field::Tag => string(rest)?,
            Field::Texts => {
                let (mut texts, mut end) = (Vec::new(), 0);
                while end < rest.len() {
                    let (text, length) = string(&rest[end..])?;
                    texts.push(text);
                    end += length;
                }
                (texts.join(" "), end)
            }
            Field::Rest => (quoted(rest), rest.len()),
            Field::Hex => (HEXLOWER.encode(rest), rest.len()),
            Field::Base64 => (STANDARD.encode(rest), rest.len()),
            Field::Eui(bytes) => (
                rest.get(..*bytes)?
                    .chunks(1)
                    .map(|bytes| HEXLOWER.encode(bytes))
                    .collect::<Vec<_>>()
                    .join("-"),
                *bytes,
            ),
            Field::Location => (loc::text(rest)?, rest.len()),
            Field::Params if rest.is_empty() => continue,
            Field::Params => return None,
        };
        words.push(word);
        at += length;
    }
    (at == data.end).then(|| words.join(" "))
}

fn number(bytes: &[u8]) -> String {
    bytes.iter().fold(0, |number: u64, byte| number << 8 | u64::from(*byte)).to_string()
}

/// Returns a string that is preceded by its length, and the number of its bytes with the length.
fn string(bytes: &[u8]) -> Option<(String, usize)> {
    let end = 1 + usize::from(*bytes.first()?);
    Some((quoted(bytes.get(1..end)?), end))
}

fn quoted(bytes: &[u8]) -> String {
    let escaped = bytes.iter().map(|byte| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(*byte)),
        b' '..=b'~' => char::from(*byte).into(),
        other => format!("\\{other:03}"),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

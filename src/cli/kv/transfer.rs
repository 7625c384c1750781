//! `lictor kv export` and `lictor kv import`: copy keys as JSON, in the format of Consul's commands.

use std::{collections::HashMap, slice};

use base64::{Engine, prelude::BASE64_STANDARD};
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Entry, QUERY_ERROR, clean, path, read, read_data, without_colon};
use crate::{
    client::{Client, Visibility},
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{Progress, print, print_exact, reformat},
};
use lictor_catalog::is_printable;
use lictor_client::Request;
use lictor_io::plain_text;

#[derive(Args)]
pub struct Export {
    /// start of the keys (default: all keys)
    prefix: Option<String>,
}

#[derive(Args)]
pub struct Import {
    /// prefix to add to every key
    #[arg(long)]
    prefix: Option<String>,
    /// the printed JSON, @FILE for the content of a file, or - for standard input
    data: Option<String>,
}

/// An exported key. When it is read, field names may also be capitalized, as in the HTTP API. Unknown fields
/// are ignored.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct ExportedKey {
    #[serde(alias = "Key")]
    key: String,
    #[serde(default, alias = "Flags")]
    flags: Option<u64>,
    /// Value in base64.
    #[serde(default, alias = "Value")]
    value: Option<String>,
}

/// A key that is being imported.
struct Write {
    /// The key in the data, without the prefix.
    name: String,
    key: String,
    flags: u64,
    value: Vec<u8>,
}

/// Maximum number of keys in one transaction, which is Consul's limit.
const BATCH_KEYS_MAX: usize = 64;
/// Maximum size of the values in one transaction. Larger values get one request each.
const BATCH_BYTES_MAX: usize = 256 << 10;

pub async fn export(client: Client, Export { prefix }: Export) -> Outcome {
    let prefix = prefix.as_deref().unwrap_or("");
    let prefix = prefix.strip_prefix('/').unwrap_or(prefix);
    let (entries, _) =
        read(&client, Request::get(path(prefix)).with("recurse", "")).await.context(QUERY_ERROR)?;
    if entries.is_empty() && client.visibility() == Visibility::Filtered {
        return Err(Failure::new(
            "Error exporting: found no key that the token may read; pass a token with key:read by -token-file",
        ));
    }
    print_exact(write(entries).context("Error exporting")?)
}

/// Formats the keys like Consul: indented by tabs, with the characters escaped that are special in HTML.
fn write(entries: Vec<Entry>) -> Result<String, serde_json::Error> {
    let exported = entries.into_iter().map(|Entry { key, flags, value, .. }| ExportedKey {
        key,
        flags: Some(flags),
        value: Some(value.unwrap_or_default()),
    });
    let json = serde_json::to_string(&exported.collect::<Vec<_>>())?;
    let escapes = [
        ('<', "\\u003c"),
        ('>', "\\u003e"),
        ('&', "\\u0026"),
        ('\u{2028}', "\\u2028"),
        ('\u{2029}', "\\u2029"),
    ];
    // These characters only occur in strings, because the syntax of JSON has none of them.
    let json = escapes.iter().fold(json, |json, (letter, escape)| json.replace(*letter, escape));
    Ok(reformat(&json, Some("\t")))
}

pub async fn import(client: Client, Import { prefix, data }: Import) -> Outcome {
    let data = data.filter(is_set).ok_or_else(|| Failure::new("Error! Missing DATA argument"))?;
    let data = read_data(&data).context("Error!").map_err(without_colon)?;
    let all = parse(data).context("Cannot unmarshal data")?;
    let decoded = all.into_iter().map(|exported| Write::new(exported, prefix.as_deref().unwrap_or("")));
    let writes = decoded.collect::<Result<Vec<_>, _>>()?;
    let mut progress = Progress::for_items("Importing", "keys");
    for batch in writes.chunks(BATCH_KEYS_MAX) {
        let is_small = batch.iter().map(|write| write.value.len()).sum::<usize>() <= BATCH_BYTES_MAX;
        let is_written = is_small && client.ok(transaction(batch).expect_refusal()).await.is_ok();
        for write in batch {
            // If the transaction has failed, each key gets its own request, so that the error can name the key.
            if !is_written {
                client
                    .ok(put(write))
                    .await
                    .context(&format!("Error! Failed writing data for key {}", write.name))?;
            }
            print(format_args!("Imported: {}", write.key))?;
            progress.add(1);
        }
    }
    Ok(())
}

impl Write {
    fn new(ExportedKey { key: name, flags, value }: ExportedKey, prefix: &str) -> Result<Write, Failure> {
        // The command `base64` breaks its lines.
        let value = BASE64_STANDARD.decode(value.unwrap_or_default().replace(['\r', '\n'], ""));
        let value = value.context(&format!("Error base64 decoding value for key {name}"))?;
        Ok(Write { key: join(prefix, &name), name, flags: flags.unwrap_or(0), value })
    }
}

/// Reads exported keys. A key such as `a//b` becomes `a/b`, under which clients find it, unless the data has that key,
/// too.
fn parse(data: Vec<u8>) -> Result<Vec<ExportedKey>, String> {
    let text = plain_text::decode(&data).map_err(|error| error.to_string())?;
    drop(data);
    let all = serde_json::from_str::<Option<Vec<ExportedKey>>>(&text);
    let all = all.map_err(|error| match error.is_eof() {
        true => "unexpected end of JSON input".into(),
        false => error.to_string(),
    });
    let mut all = all?.unwrap_or_default();
    let mut counts = HashMap::<String, usize>::new();
    all.iter().for_each(|exported| *counts.entry(clean(&exported.key)).or_default() += 1);
    for exported in &mut all {
        let key = clean(&exported.key);
        if !key.is_empty() && counts.get(&key) == Some(&1) {
            exported.key = key;
        }
    }
    Ok(all)
}

/// Returns whether the path of a request can name this key.
pub fn fits_in_path(key: &str) -> bool {
    clean(key) == key && key.chars().all(is_printable)
}

/// Returns the request that writes a key. It is a transaction if no path can name the key.
fn put(write: &Write) -> Request {
    if !fits_in_path(&write.key) {
        return transaction(slice::from_ref(write));
    }
    Request::put(path(&write.key)).with("flags", write.flags.to_string()).body(write.value.clone())
}

fn transaction(writes: &[Write]) -> Request {
    let operation = |write: &Write| {
        let value = BASE64_STANDARD.encode(&write.value);
        json!({"KV": {"Verb": "set", "Key": write.key, "Flags": write.flags, "Value": value}})
    };
    Request::put("/v1/txn").body(Value::from_iter(writes.iter().map(operation)).to_string())
}

/// Joins a prefix and a key with exactly one slash.
fn join(prefix: &str, key: &str) -> String {
    let prefix = prefix.trim_matches('/');
    if prefix.is_empty() { key.into() } else { format!("{prefix}/{}", key.trim_start_matches('/')) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exported_keys_have_consuls_format() {
        let entry = |key: &str, value: Option<&str>, flags| Entry {
            key: key.into(),
            value: value.map(String::from),
            flags,
            ..Entry::default()
        };
        let written = write(vec![entry("a/<b>&", Some("YQ=="), 0), entry("c", None, 42)]).unwrap();
        let expected = "[\n\t{\n\t\t\"key\": \"a/\\u003cb\\u003e\\u0026\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"YQ==\"\n\t},\n\t{\n\t\t\"key\": \"c\",\n\t\t\"flags\": 42,\n\t\t\"value\": \"\"\n\t}\n]";
        assert_eq!(written, expected);
        assert_eq!(write(Vec::new()).unwrap(), "[]");
        let read: Vec<ExportedKey> = serde_json::from_str(&written).unwrap();
        assert_eq!(read[0].key, "a/<b>&");
    }

    #[test]
    fn files_of_other_systems_are_read() {
        let text = "\u{feff}[\r{\"key\": \"é\", \"flags\": null}\r]\r";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        for data in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(parse(data), Ok(vec![ExportedKey { key: "é".into(), flags: None, value: None }]));
        }
    }

    #[test]
    fn invalid_byte_is_an_error_with_its_line() {
        let error = parse(b"[\n{\"key\": \"caf\xe9\"}]".into()).unwrap_err();
        assert_eq!(error, "found the byte 0xe9 in line 2, as in Latin-1; expected UTF-8 text");
    }

    #[test]
    fn prefix_and_key_are_joined_by_one_slash() {
        for (prefix, key) in [("", "a"), ("p", "p/a"), ("p/", "p/a"), ("/p/q//", "p/q/a")] {
            assert_eq!(join(prefix, "a"), key);
        }
        assert_eq!(join("p", "/a"), "p/a");
    }
}

//! `lictor kv`: reads, writes and deletes keys. Values may be any bytes.

pub mod transfer;

use std::io;

use base64::{Engine, prelude::BASE64_STANDARD};
use clap::Args;
use serde::{Deserialize, Serialize};

use super::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{print, print_bytes, print_exact},
    undo_hint,
};
use lictor_api::http::clean_path;
use lictor_client::{ClientError, Request};
use lictor_io::{net::reason, plain_text};

#[derive(Args)]
pub struct Get {
    /// print all keys that start with the prefix
    #[arg(long)]
    recurse: bool,
    /// print only keys, up to the next separator after the prefix
    #[arg(long)]
    keys: bool,
    /// separator for -keys (default /); empty prints whole keys
    #[arg(long, value_name = "TEXT")]
    separator: Option<String>,
    /// print values in base64
    #[arg(long)]
    base64: bool,
    /// also print flags, session and indexes
    #[arg(long)]
    detailed: bool,
    /// the key, or a prefix with -recurse or -keys
    #[arg(value_name = "KEY or PREFIX")]
    key: Option<String>,
}

#[derive(Args)]
pub struct Put {
    /// write only if the index of the key is still that of -modify-index (0: if the key does not exist)
    #[arg(long)]
    cas: bool,
    /// index for -cas, as printed by kv get -detailed
    #[arg(long, value_name = "INDEX")]
    modify_index: Option<u64>,
    /// number to store with the value
    #[arg(long, value_name = "NUMBER")]
    flags: Option<u64>,
    /// decode the value from base64
    #[arg(long)]
    base64: bool,
    /// ID of the session for -acquire and -release
    #[arg(long, value_name = "ID")]
    session: Option<String>,
    /// lock the key with the session
    #[arg(long)]
    acquire: bool,
    /// unlock the key
    #[arg(long)]
    release: bool,
    /// name of the key
    key: Option<String>,
    /// the value, @FILE for the content of a file, or - for standard input
    #[arg(allow_hyphen_values = true)]
    value: Option<String>,
}

#[derive(Args)]
pub struct Delete {
    /// delete all keys that start with the prefix
    #[arg(long)]
    recurse: bool,
    /// allow an empty prefix with -recurse, which deletes all keys of the datacenter
    #[arg(long)]
    all: bool,
    /// delete only if the index of the key is still that of -modify-index
    #[arg(long)]
    cas: bool,
    /// index for -cas, as printed by kv get -detailed
    #[arg(long, value_name = "INDEX")]
    modify_index: Option<u64>,
    /// the key, or a prefix with -recurse
    #[arg(value_name = "KEY or PREFIX")]
    key: Option<String>,
}

/// A key in the format of the API. The programs of `lictor watch` get the same format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Entry {
    pub key: String,
    pub create_index: u64,
    pub modify_index: u64,
    pub lock_index: u64,
    pub flags: u64,
    /// Value in base64. `None` if the key has no value.
    pub value: Option<String>,
    pub session: String,
}

impl Entry {
    /// Decodes the value.
    ///
    /// # Errors
    /// The value is not valid base64.
    pub fn bytes(&self) -> Result<Vec<u8>, Failure> {
        let value = self.value.as_deref().unwrap_or("");
        BASE64_STANDARD.decode(value).context(&format!("Error decoding the value of {}", self.key))
    }
}

/// Reads keys. Returns the entries, which may be none, and the index for the next blocking query.
pub async fn read(client: &Client, request: Request) -> Result<(Vec<Entry>, u64), ClientError> {
    let response = client.send(request).await?;
    match response.code {
        200 => Ok((response.read()?, response.index)),
        404 if response.body.is_empty() => Ok((Vec::new(), response.index)),
        code => Err(client.refusal(code, response.text())),
    }
}

pub fn path(key: &str) -> String {
    format!("/v1/kv/{key}")
}

/// Returns the key to which agents redirect a path with this key. A final slash remains.
fn clean(key: &str) -> String {
    clean_path(&format!("/{key}")).trim_start_matches('/').into()
}

const QUERY_ERROR: &str = "Error querying the agent";

pub async fn get(client: Client, arguments: Get) -> Outcome {
    let Get { recurse, keys, base64, .. } = arguments;
    let key = arguments.key.as_deref().unwrap_or("");
    // Keys do not start with a slash, but users often type one.
    let key = key.strip_prefix('/').unwrap_or(key);
    if key.is_empty() && !recurse && !keys {
        return Err(Failure::new("Error! Missing KEY argument"));
    }
    if keys {
        let separator = arguments.separator.as_deref().unwrap_or("/");
        return print_keys(&client, key, if recurse { "" } else { separator }).await;
    }
    if !recurse {
        let (entries, _) = read(&client, Request::get(path(key))).await.context(QUERY_ERROR)?;
        let missing = || Failure::new(format!("Error! No key exists at: {key}"));
        let entry = entries.first().ok_or_else(missing)?;
        if arguments.detailed {
            return print_bytes(&detailed(entry, base64)?);
        }
        return print_bytes(&[value(entry, base64)?, b"\n".to_vec()].concat());
    }
    let (entries, _) =
        read(&client, Request::get(path(key)).with("recurse", "")).await.context(QUERY_ERROR)?;
    for (at, entry) in entries.iter().enumerate() {
        if arguments.detailed {
            let gap: &[u8] = if at == 0 { b"" } else { b"\n" };
            print_bytes(&[gap, &detailed(entry, base64)?].concat())?;
        } else {
            let key = format!("{}:", entry.key).into_bytes();
            print_bytes(&[key, value(entry, base64)?, b"\n".to_vec()].concat())?;
        }
    }
    Ok(())
}

async fn print_keys(client: &Client, prefix: &str, separator: &str) -> Outcome {
    let request = Request::get(path(prefix)).with("keys", "").with("separator", separator);
    let found = client.find(request).await.context(QUERY_ERROR)?;
    let keys: Vec<String> =
        found.map(|response| response.read()).transpose().context(QUERY_ERROR)?.unwrap_or_default();
    keys.iter().try_for_each(print_exact)
}

fn value(entry: &Entry, in_base64: bool) -> Result<Vec<u8>, Failure> {
    if in_base64 { Ok(entry.value.clone().unwrap_or_default().into_bytes()) } else { entry.bytes() }
}

/// Formats one line for each property of a key. The value comes last, because it may contain line breaks.
fn detailed(entry: &Entry, in_base64: bool) -> Result<Vec<u8>, Failure> {
    let session = if entry.session.is_empty() { "-" } else { &entry.session };
    let Entry { key, create_index, modify_index, lock_index, flags, .. } = entry;
    let known = format!(
        "CreateIndex      {create_index}\nFlags            {flags}\nKey              {key}\n\
         LockIndex        {lock_index}\nModifyIndex      {modify_index}\nSession          {session}\n\
         Value            "
    );
    Ok([known.into_bytes(), value(entry, in_base64)?, b"\n".to_vec()].concat())
}

pub async fn put(client: Client, arguments: Put) -> Outcome {
    let Put { cas, modify_index, flags, base64, session, acquire, release, key, value } = arguments;
    let key = key.filter(is_set).ok_or_else(|| Failure::new("Error! Missing KEY argument"))?;
    let session = session.unwrap_or_default();
    if (acquire || release) && session.is_empty() {
        return Err(Failure::new("Error! Missing -session (required with -acquire and -release)"));
    }
    if key.starts_with('/') {
        let text = format!("Error! Failed writing data: Invalid key. Key must not begin with a '/': {key}");
        return Err(Failure::new(text));
    }
    let mut data =
        value.map_or(Ok(Vec::new()), |value| read_data(&value)).context("Error!").map_err(without_colon)?;
    if base64 {
        data = BASE64_STANDARD.decode(data.trim_ascii()).context("Error! Cannot base 64 decode data")?;
    }
    let index = modify_index.unwrap_or(0);
    let request = Request::put(path(&key))
        .with_any("flags", flags.map(|flags| flags.to_string()))
        .with_any("cas", cas.then(|| index.to_string()))
        .with_any("acquire", acquire.then_some(&session))
        .with_any("release", (release && !acquire).then_some(&session))
        .body(data);
    let done = client.ok(request).await.context("Error! Failed writing data")?.is_true();
    let refused = match (acquire, release, cas) {
        _ if done => None,
        (true, ..) => Some("Error! Did not acquire lock".to_string()),
        (_, true, _) => Some("Error! Did not release lock".to_string()),
        _ if index == 0 => {
            Some(format!("Error! Did not write to {key}: CAS performed with index=0 and key already exists."))
        }
        _ => Some(format!("Error! Did not write to {key}: CAS failed")),
    };
    let what = match (acquire, release) {
        (true, _) => "Lock acquired on",
        (_, true) => "Lock released on",
        _ => "Data written to",
    };
    refused.map_or_else(|| print(format_args!("Success! {what}: {key}")), |text| Err(Failure::new(text)))
}

/// Removes the colon after `Error!`, to match Consul's texts.
fn without_colon(failure: Failure) -> Failure {
    Failure { text: failure.text.replacen("Error!: ", "Error! ", 1), ..failure }
}

/// Returns the data that an argument stands for: the content of a file after `@`, standard input for `-`, or
/// the argument itself.
fn read_data(word: &str) -> Result<Vec<u8>, String> {
    if word == "-" {
        let read = plain_text::read_data(&mut io::stdin());
        return read.map_err(|error| format!("Failed to read stdin: {}", reason(&error)));
    }
    match word.strip_prefix('@') {
        Some(path) => plain_text::read_data_file(path.as_ref())
            .map_err(|error| format!("Failed to read file: open {path}: {}", reason(&error))),
        None => Ok(word.as_bytes().to_vec()),
    }
}

pub async fn delete(client: Client, arguments: Delete) -> Outcome {
    let (recurse, cas, index) = (arguments.recurse, arguments.cas, arguments.modify_index.unwrap_or(0));
    let key = arguments.key.as_deref().unwrap_or("");
    let key = key.strip_prefix('/').unwrap_or(key);
    let refused = match (recurse, cas) {
        (false, _) if arguments.all => Some("Cannot specify -all without -recurse!"),
        (false, _) if key.is_empty() => Some("Error! Missing KEY argument"),
        (true, false) if clean(key).is_empty() && !arguments.all => Some(
            "Error! The prefix is empty, so this would delete all keys of the datacenter. Add -all if you want that.",
        ),
        (true, true) => Some("Cannot specify both -cas and -recurse!"),
        (_, true) if index == 0 => {
            Some("Cannot delete a key that does not exist. Provide a -modify-index greater than than 0.")
        }
        (true, _) if index > 0 => Some("Cannot specify both -modify-index and -recurse!"),
        (_, false) if index > 0 => Some("Cannot specify -modify-index without -cas!"),
        _ => None,
    };
    if let Some(text) = refused {
        return Err(Failure::new(text));
    }
    let request = Request::delete(path(key))
        .with_any("recurse", recurse.then_some(""))
        .with_any("undo", recurse.then_some(""))
        .with_any("cas", cas.then(|| index.to_string()));
    let doing = if recurse { "Error! Did not delete prefix " } else { "Error! Did not delete key " };
    let response = client.ok(request).await.context(&format!("{doing}{key}"))?;
    if !response.is_true() {
        return Err(Failure::new(format!("Error! Did not delete key {key}: CAS failed")));
    }
    let what = if recurse { "keys with prefix" } else { "key" };
    let printed = print(format_args!("Success! Deleted {what}: {key}"));
    undo_hint::after_deletion(&client, &response, key).await;
    printed
}

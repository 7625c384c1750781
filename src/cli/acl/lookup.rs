//! Finds the IDs of objects from names and from the beginnings of IDs, and reads texts from files.

use std::fs;

use clap::Args;
use serde_json::Value;

use super::format::Kind;
use crate::{
    client::Client,
    failure::{Failure, ResultExt},
    flags::is_set,
};
use lictor_client::{ClientError, Request};
use lictor_io::{net::reason, plain_text::read_small_text};

/// Flags that select a policy or a role.
#[derive(Args)]
pub struct Selected {
    /// ID, or its beginning
    #[arg(long)]
    pub id: Option<String>,
    /// name
    #[arg(long)]
    pub name: Option<String>,
}

const ID_BYTES: usize = 36;

impl Selected {
    /// Returns the ID of the selected object. See [`id_of`].
    pub async fn id(self, client: &Client, kind: Kind) -> Result<String, Failure> {
        id_of(client, kind, self.id.filter(is_set).as_ref(), self.name.filter(is_set).as_ref()).await
    }
}

/// Returns the ID that starts with `id`.
///
/// # Errors
/// If no object or more than one has such an ID.
pub async fn full_id(client: &Client, kind: Kind, id: &str) -> Result<String, Failure> {
    if id.len() >= ID_BYTES {
        return Ok(id.into());
    }
    let key = if kind == Kind::Token { "AccessorID" } else { "ID" };
    let name = if kind == Kind::BindingRule { "rule ID".into() } else { format!("{} ID", kind.name()) };
    let error = || format!("Error determining {name}");
    let objects: Vec<Value> = client.read(Request::get(kind.list_path())).await.context(&error())?;
    let ids = objects.iter().filter_map(|object| object[key].as_str());
    let found: Vec<&str> = ids.filter(|known| known.to_lowercase().starts_with(&id.to_lowercase())).collect();
    match found[..] {
        [only] => Ok(only.into()),
        [] => Err(Failure::new(format!("{}: No such {name} with prefix: {id}", error()))),
        _ => Err(Failure::new(format!("{}: Partial {name} is not unique", error()))),
    }
}

/// Returns the ID of the policy or role that the flags `-id` and `-name` select.
pub async fn id_of(
    client: &Client,
    kind: Kind,
    id: Option<&String>,
    name: Option<&String>,
) -> Result<String, Failure> {
    match (id, name) {
        (Some(id), _) => full_id(client, kind, id).await,
        (None, None) => Err(Failure::new("Must specify either the -id or -name parameters")),
        (None, Some(name)) => {
            let context = format!("Error determining {} ID", kind.name());
            let request = Request::get(format!("{}/name/{name}", kind.path()));
            match client.read::<Value>(request).await {
                Ok(object) => Ok(object["ID"].as_str().unwrap_or_default().into()),
                Err(ClientError::Status(404, _)) => {
                    // Only Consul's text for policies has a colon.
                    let colon = if kind == Kind::Policy { ":" } else { "" };
                    Err(Failure::new(format!("{context}: No such {} with name{colon} {name}", kind.name())))
                }
                Err(error) => Err(Failure::new(format!("{context}: {error}"))),
            }
        }
    }
}

/// Returns the value of a flag such as `-rules`: the text itself, the content of a file after `@`, or standard input
/// for `-`.
pub fn text_or_file(flag: &str, value: &str) -> Result<String, Failure> {
    let failed = |error: std::io::Error| Failure::new(format!("Error loading {flag}: {}", reason(&error)));
    match value.strip_prefix('@') {
        Some(path) => read_file(path).map_err(failed),
        None if value == "-" => read_input().map_err(failed),
        None => Ok(value.into()),
    }
}

/// Reads a secret from a file, or from standard input for `-`.
pub fn read_secret(path: &str) -> Result<String, Failure> {
    let read = if path == "-" { read_input() } else { read_file(path) };
    let failed = |error: std::io::Error| Failure::new(format!("Error reading {path}: {}", reason(&error)));
    read.map(|text| text.trim().to_string()).map_err(failed)
}

fn read_input() -> std::io::Result<String> {
    read_small_text(&mut std::io::stdin())
}

fn read_file(path: &str) -> std::io::Result<String> {
    read_small_text(&mut fs::File::open(path)?)
}

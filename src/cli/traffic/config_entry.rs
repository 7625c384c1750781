//! `lictor config`: writes, reads, lists and deletes config entries. Several entries are changed together or not at all.

use std::{fs::File, io};

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::json;

use crate::{
    client::{Client, WithServers},
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::{print_json, print_line},
};
use lictor_catalog::config_entry::ConfigEntry;
use lictor_client::Request;
use lictor_io::{net::reason, plain_text::read_small_text};

#[derive(Subcommand)]
pub enum Config {
    /// Deletes a config entry, or all entries in some files together
    #[command(after_help = "Example: lictor config delete -kind service-splitter -name web")]
    Delete(WithServers<Delete>),
    /// Prints the names of all config entries of a kind
    #[command(after_help = "Example: lictor config list -kind service-defaults")]
    List(WithServers<List>),
    /// Prints a config entry as JSON
    #[command(after_help = "Example: lictor config read -kind service-defaults -name web")]
    Read(WithServers<Read>),
    /// Writes the config entries in some files; they are validated together, so their order does not matter
    #[command(after_help = "Example: lictor config write resolver.hcl splitter.hcl")]
    Write(WithServers<Write>),
}

#[derive(Args)]
pub struct Write {
    #[command(flatten)]
    condition: Condition,
    /// files in HCL or JSON, or - for standard input; JSON may be a list of entries
    #[arg(value_name = "FILE")]
    files: Vec<String>,
}

#[derive(Args)]
pub struct Read {
    /// kind of the entry, such as service-defaults
    #[arg(long)]
    kind: Option<String>,
    /// name of the entry
    #[arg(long)]
    name: Option<String>,
}

#[derive(Args)]
pub struct List {
    /// kind of the entries, such as service-defaults
    #[arg(long)]
    kind: Option<String>,
    /// expression that selects entries, such as 'Protocol == http'
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
}

#[derive(Args)]
pub struct Delete {
    #[command(flatten)]
    entry: Read,
    /// file with the entries to delete, instead of -kind and -name; may be repeated
    #[arg(long, value_name = "FILE")]
    filename: Vec<String>,
    #[command(flatten)]
    condition: Condition,
}

#[derive(Args)]
struct Condition {
    /// change the entry only if its index is still that of -modify-index (0: if it does not exist)
    #[arg(long)]
    cas: bool,
    /// index for -cas, which config read prints as ModifyIndex
    #[arg(long, value_name = "INDEX")]
    modify_index: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    kind: String,
    /// The entry of the kind `mesh` has none.
    name: Option<String>,
}

impl Config {
    pub fn run(self) -> Outcome {
        match self {
            Config::Delete(command) => command.administer(delete),
            Config::List(command) => command.administer(list),
            Config::Read(command) => command.administer(read),
            Config::Write(command) => command.administer(write),
        }
    }
}

impl Condition {
    /// Returns the parameter `cas` for a change of this many entries.
    fn index(&self, entries: usize) -> Result<Option<String>, Failure> {
        match (self.cas, self.modify_index) {
            (false, Some(1..)) => Err(Failure::new("Cannot specify -modify-index without -cas")),
            (true, _) if entries > 1 => {
                Err(Failure::new(format!("-cas needs a single entry, but found {entries}")))
            }
            (cas, index) => Ok(cas.then(|| index.unwrap_or(0).to_string())),
        }
    }
}

async fn write(client: Client, Write { condition, files }: Write) -> Outcome {
    if files.is_empty() {
        return Err(Failure::usage(
            "Must provide at least one file with config entries, or - for standard input",
        ));
    }
    let mut entries = read_files(&files)?;
    for entry in &mut entries {
        entry.normalize().context(&format!("Error writing config entry {}", label(entry)))?;
    }
    let contents: Vec<String> = entries.iter().map(ConfigEntry::content).collect();
    let (body, what) = match &entries[..] {
        [entry] => (contents.concat(), format!("config entry {}", label(entry))),
        _ => (format!("[{}]", contents.join(",")), format!("{} config entries", entries.len())),
    };
    let request = Request::put("/v1/config").with_any("cas", condition.index(entries.len())?).body(body);
    let is_written = client.ok(request).await.context(&format!("Error writing {what}"))?.is_true();
    entries.iter().try_for_each(|entry| match is_written {
        true => print_line(format_args!("Config entry written: {}", label(entry))),
        false => Err(Failure::new(format!("Config entry not updated: {}", label(entry)))),
    })
}

async fn read(client: Client, Read { kind, name }: Read) -> Outcome {
    let entry = format!("{}/{}", required(kind, "kind")?, required(name, "name")?);
    let response = client.ok(Request::get(format!("/v1/config/{entry}"))).await;
    print_json(&response.context(&format!("Error reading config entry {entry}"))?.body)
}

async fn list(client: Client, List { kind, filter }: List) -> Outcome {
    let kind = required(kind, "kind")?;
    let request = Request::get(format!("/v1/config/{kind}")).with_any("filter", filter);
    let entries: Vec<Listed> =
        client.read(request).await.context(&format!("Error listing config entries for kind {kind:?}"))?;
    entries.into_iter().try_for_each(|entry| print_line(entry.name.unwrap_or(entry.kind)))
}

async fn delete(client: Client, Delete { entry, filename, condition }: Delete) -> Outcome {
    let entries: Vec<(String, String)> = match (filename.is_empty(), entry) {
        (true, Read { kind, name }) => vec![(required(kind, "kind")?, required(name, "name")?)],
        (false, Read { kind: None, name: None }) => read_files(&filename)?
            .iter()
            .map(|entry| (entry.kind().to_string(), entry.name.to_string()))
            .collect(),
        (false, _) => return Err(Failure::new("Cannot specify -filename together with -kind or -name")),
    };
    let cas = condition.index(entries.len())?;
    if cas.as_deref() == Some("0") {
        return Err(Failure::new("Must specify a -modify-index greater than 0 with -cas"));
    }
    let (request, what) = match &entries[..] {
        [(kind, name)] => {
            let request = Request::delete(format!("/v1/config/{kind}/{name}")).with_any("cas", cas.clone());
            (request, format!("config entry {kind}/{name}"))
        }
        _ => {
            let items =
                entries.iter().map(|(kind, name)| json!({"Kind": kind, "Name": name, "Delete": true}));
            let body = items.collect::<serde_json::Value>().to_string();
            (Request::put("/v1/config").body(body), format!("{} config entries", entries.len()))
        }
    };
    let response = client.ok(request).await.context(&format!("Error deleting {what}"))?;
    entries.iter().try_for_each(|(kind, name)| match cas.is_none() || response.is_true() {
        true => print_line(format_args!("Config entry deleted: {kind}/{name}")),
        false => Err(Failure::new(format!("Config entry not deleted: {kind}/{name}"))),
    })
}

fn required(value: Option<String>, flag: &str) -> Result<String, Failure> {
    value.filter(is_set).ok_or_else(|| Failure::new(format!("Must specify the -{flag} parameter")))
}

fn label(entry: &ConfigEntry) -> String {
    format!("{}/{}", entry.kind(), entry.name)
}

/// Returns the entries in some files. There is at least one in each.
fn read_files(paths: &[String]) -> Result<Vec<ConfigEntry>, Failure> {
    let mut entries = Vec::new();
    for path in paths {
        let name = if path == "-" { "standard input" } else { path };
        let text = read_file(path)
            .map_err(|error| format!("{name}: {}", reason(&error)))
            .context("Failed to load data")?;
        entries.extend(ConfigEntry::parse_file(name, &text).context("Failed to decode config entry input")?);
    }
    Ok(entries)
}

fn read_file(path: &str) -> io::Result<String> {
    if path == "-" { read_small_text(&mut io::stdin()) } else { read_small_text(&mut File::open(path)?) }
}

//! Prints tokens, policies and similar objects.

use base64::{Engine, prelude::BASE64_STANDARD};
use clap::Args;
use data_encoding::HEXLOWER;
use serde_json::Value;

use super::{
    expanded,
    identities::{names, node_identity, service_identity, templated_policy, variable},
};
use crate::{
    failure::Outcome,
    output::{OutputFormat, print, reformat, value_line, value_text},
};
use lictor_client::Response;

/// The flags of commands that print objects.
#[derive(Args)]
pub struct Format {
    #[command(flatten)]
    output: OutputFormat,
    /// also print the hash and the indexes
    #[arg(long)]
    meta: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Policy,
    Role,
    Token,
    AuthMethod,
    BindingRule,
}

/// Indentation of the objects in a list.
const INDENT: &str = "   ";
const READING: &str = "Error reading the response";

impl Format {
    pub fn is_json(&self) -> bool {
        self.output.is_json()
    }

    /// Prints an object.
    pub fn print(&self, kind: Kind, response: &Response) -> Outcome {
        let end = if kind == Kind::Policy { "" } else { "\n" };
        let text = |object: Value| rows(kind, &object, self.meta, false).join("\n") + end;
        self.output.print(response, READING, |object| print(text(object)))
    }

    /// Prints a token with all of its policies and roles.
    pub fn print_expanded(&self, response: &Response) -> Outcome {
        let rows = |token: Value| [token_head(&token, self.meta), expanded::rows(&token)].concat();
        self.output.print(response, READING, |token| print(rows(token).join("\n") + "\n"))
    }

    pub fn print_list(&self, kind: Kind, response: &Response) -> Outcome {
        self.output.print(response, READING, |objects: Vec<Value>| self.print_objects(kind, &objects))
    }

    fn print_objects(&self, kind: Kind, objects: &[Value]) -> Outcome {
        if objects.is_empty() {
            return Ok(());
        }
        if kind == Kind::Token {
            let tokens = objects.iter().map(|token| rows(kind, token, self.meta, false).join("\n") + "\n");
            return print(tokens.collect::<Vec<_>>().join("\n"));
        }
        let lines = objects.iter().flat_map(|object| {
            let rows = rows(kind, object, self.meta, true).into_iter().map(|row| format!("{INDENT}{row}"));
            [format!("{}:", value_line(&object[title_key(kind)]))].into_iter().chain(rows)
        });
        print(lines.collect::<Vec<_>>().join("\n") + "\n")
    }
}

/// Returns the field that is the title of an object in a list.
fn title_key(kind: Kind) -> &'static str {
    if kind == Kind::BindingRule { "ID" } else { "Name" }
}

/// Returns the lines for an object. In a list, its name and the longest fields are left out.
fn rows(kind: Kind, object: &Value, meta: bool, in_list: bool) -> Vec<String> {
    let keys: &[&str] = match kind {
        Kind::Token => return [token_head(object, meta), link_rows(object)].concat(),
        Kind::Policy | Kind::Role => &["ID", "Name", "Description"],
        Kind::AuthMethod => &["Name", "Type", "DisplayName", "Description", "MaxTokenTTL", "TokenLocality"],
        Kind::BindingRule => &["ID", "AuthMethod", "Description", "BindType", "BindName", "Selector"],
    };
    let width = if kind == Kind::AuthMethod { 15 } else { 14 };
    let mut keys = keys.to_vec();
    keys.retain(|key| !in_list || *key != title_key(kind));
    keys.retain(|key| kind != Kind::AuthMethod || object[*key].is_string() || *key == "Description");
    let mut rows = texts(object, width, &keys);
    rows.extend((kind == Kind::Policy).then(|| row("Datacenters", &names(&object["Datacenters"]), width)));
    rows.extend(variable(&object["BindVars"]).map(|name| row("BindVars", &format!("name={name}"), width)));
    rows.extend(meta.then(|| meta_rows(object, width)).into_iter().flatten());
    rows.extend(match (kind, in_list) {
        (Kind::Role, _) => link_rows(object),
        (Kind::Policy, false) => vec!["Rules:".into(), value_text(&object["Rules"])],
        (Kind::AuthMethod, false) => {
            vec!["Config:".into(), reformat(&object["Config"].to_string(), Some("  "))]
        }
        _ => Vec::new(),
    });
    rows
}

/// Returns the lines for the fields of a token that are not lists.
fn token_head(token: &Value, meta: bool) -> Vec<String> {
    const WIDTH: usize = 18;
    let mut rows = texts(token, WIDTH, &["AccessorID", "SecretID", "Description", "Local"]);
    if let Some(method) = token["AuthMethod"].as_str() {
        rows.push(row("Auth Method", &format!("{method} (Namespace: )"), WIDTH));
    }
    for (label, key) in [("Create Time", "CreateTime"), ("Expiration Time", "ExpirationTime")] {
        if let Some(time) = token[key].as_str() {
            let time = time.replace('T', " ");
            rows.push(row(label, &format!("{} +0000 UTC", time.trim_end_matches('Z')), WIDTH));
        }
    }
    rows.extend(meta.then(|| meta_rows(token, WIDTH)).into_iter().flatten());
    rows
}

/// Returns the lines for policies, roles and identities. Empty lists are left out.
fn link_rows(object: &Value) -> Vec<String> {
    let mut rows = Vec::new();
    for (label, key) in [
        ("Policies", "Policies"),
        ("Roles", "Roles"),
        ("Service Identities", "ServiceIdentities"),
        ("Node Identities", "NodeIdentities"),
        ("Templated Policies", "TemplatedPolicies"),
    ] {
        let items = object[key].as_array().map(Vec::as_slice).unwrap_or_default();
        rows.extend((!items.is_empty()).then(|| format!("{label}:")));
        rows.extend(items.iter().map(|item| {
            let text = match key {
                "ServiceIdentities" => service_identity(item),
                "NodeIdentities" => node_identity(item),
                "TemplatedPolicies" => templated_policy(item),
                _ => format!("{} - {}", value_text(&item["ID"]), value_text(&item["Name"])),
            };
            format!("{INDENT}{text}")
        }));
    }
    rows
}

fn texts(object: &Value, width: usize, keys: &[&str]) -> Vec<String> {
    let text = |value: &Value| if value.is_null() { String::new() } else { value_line(value) };
    keys.iter().map(|key| row(key, &text(&object[*key]), width)).collect()
}

fn row(label: &str, value: &str, width: usize) -> String {
    format!("{:<width$}{value}", format!("{label}:"))
}

/// Returns the lines for the hash in hexadecimal, and for the indexes.
fn meta_rows(object: &Value, width: usize) -> Vec<String> {
    let hash = object["Hash"].as_str().and_then(|hash| BASE64_STANDARD.decode(hash).ok());
    let hash = hash.map(|hash| HEXLOWER.encode(&hash));
    let index = |label, key: &str| row(label, &object[key].to_string(), width);
    let indexes = [index("Create Index", "CreateIndex"), index("Modify Index", "ModifyIndex")];
    hash.map(|hash| row("Hash", &hash, width)).into_iter().chain(indexes).collect()
}

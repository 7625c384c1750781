//! How `lictor import` copies config entries and intentions.

use serde_json::{Value, json};

use super::kinds::{Object, Obstacle, Write, new_object, text};
use crate::{
    catalog::config_entry::ConfigEntry,
    cli::client::{Client, ClientError, Request},
};

/// Maximum size of the entries in one request. It is below the limit of an agent for a body.
const SET_BYTES_MAX: usize = 400 << 10;
/// The kinds, each after those on which its entries usually depend.
const ORDER: [&str; 5] =
    ["proxy-defaults", "service-defaults", "service-resolver", "service-splitter", "service-router"];

/// Returns an entry in lictor's form, so that defaults that only one side shows are no difference.
pub fn entry(entry: Value) -> Option<Object> {
    let (kind, name) = (text(&entry, "Kind"), text(&entry, "Name"));
    let rank = ORDER.iter().position(|known| *known == kind).unwrap_or(ORDER.len());
    let (key, label) = (format!("{rank} {kind} {name}"), format!("the {kind} {name:?}"));
    let body = normalized(&entry).ok().and_then(|content| serde_json::from_str(&content).ok());
    Some(Object { key, label, body: body.unwrap_or(entry), ..Object::default() })
}

pub fn write_entry(entry: &Object, _: Option<&Object>) -> Result<Write, String> {
    normalized(&entry.body).map(Write::Entry)
}

fn normalized(entry: &Value) -> Result<String, String> {
    let mut entries = ConfigEntry::parse_file("", &entry.to_string())?;
    let entry = entries.first_mut().ok_or("it is no entry")?;
    entry.normalize().map(|()| entry.content())
}

/// Writes entries, which may depend on each other. Returns those that lictor rejects, each with the reason.
pub async fn write_entries<'a>(
    client: &Client,
    mut entries: Vec<(&'a Object, String)>,
) -> Result<Vec<(&'a Object, String)>, ClientError> {
    loop {
        let (mut rejected, mut sets) = (Vec::new(), vec![&entries[..]]);
        // A set that is too large or invalid is divided until each rejected entry is alone.
        while let Some(set) = sets.pop().filter(|set| !set.is_empty()) {
            match (set, write_set(client, set).await?) {
                (_, None) => {}
                ([entry], Some(error)) => rejected.push((entry.clone(), error)),
                (_, Some(_)) => sets.extend([&set[set.len() / 2..], &set[..set.len() / 2]]),
            }
        }
        if rejected.len() == entries.len() {
            return Ok(rejected.into_iter().map(|((object, _), error)| (object, error)).collect());
        }
        // They may have needed an entry that was written later.
        entries = rejected.into_iter().map(|(entry, _)| entry).collect();
    }
}

/// Writes entries together. Returns the reason if they were not written.
async fn write_set(client: &Client, set: &[(&Object, String)]) -> Result<Option<String>, ClientError> {
    let items: Vec<&str> = set.iter().map(|(_, json)| &**json).collect();
    let body = match items[..] {
        [item] => item.to_string(),
        _ if items.iter().map(|item| item.len() + 1).sum::<usize>() > SET_BYTES_MAX => {
            return Ok(Some("the set is too large".into()));
        }
        _ => format!("[{}]", items.join(",")),
    };
    match client.ok(Request::put("/v1/config").body(body)).await {
        Ok(_) => Ok(None),
        Err(ClientError::Status(code, text)) => Ok(Some(format!("{text} (status {code})"))),
        Err(error) => Err(error),
    }
}

/// Returns an intention with the fields that decide about connections, and its description. Before version 1.9, Consul
/// has intentions only in this form, and not as config entries.
pub fn intention(intention: Value) -> Option<Object> {
    let [source, destination, peer] =
        ["SourceName", "DestinationName", "SourcePeer"].map(|it| text(&intention, it));
    let label = format!("the intention {source:?} => {destination:?}");
    let fields = ["SourceName", "DestinationName", "Action", "Permissions", "Description", "JWT"];
    let body: Value = fields.into_iter().map(|field| (field, intention[field].clone())).collect();
    let is_default = |field: &str| matches!(text(&intention, field), "" | "default" | "*");
    let places = ["SourceNS", "DestinationNS", "SourcePartition", "DestinationPartition"];
    let is_foreign = !peer.is_empty() || !places.into_iter().all(is_default);
    let key = match is_foreign {
        true => json!([source, destination, peer, places.map(|field| text(&intention, field))]),
        false => json!([source, destination]),
    };
    let obstacle = is_foreign.then_some(Obstacle::Error("it names a peer, a namespace or a partition"));
    Some(Object { obstacle, ..new_object(key.to_string(), label, "ID", body) })
}

pub fn write_intention(intention: &Object, _: Option<&Object>) -> Result<Write, String> {
    let [source, destination] = ["SourceName", "DestinationName"].map(|field| text(&intention.body, field));
    let request =
        Request::put("/v1/connect/intentions/exact").with("source", source).with("destination", destination);
    Ok(Write::Request(request.body(intention.body.to_string())))
}

//! `lictor services may-be-empty`: declares in a `service-defaults` that a name without an answer is no outage.

use clap::Args;
use serde_json::{Value, json};

use super::near_names::{service_names, warn_of_typos};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{print, print_error},
};
use lictor_catalog::config_entry::{ConfigEntry, EmptyName};
use lictor_client::{ClientError, Request};

#[derive(Args)]
pub struct MayBeEmpty {
    /// a service such as web for all its names, or one tag or subset such as blue.web
    #[arg(value_parser = parse_name)]
    name: EmptyName,
    /// report the name again if it has no answer
    #[arg(long)]
    undo: bool,
}

pub async fn may_be_empty(mut client: Client, MayBeEmpty { name, undo }: MayBeEmpty) -> Outcome {
    if !undo {
        warn_of_mistakes(&client, &name).await;
    }
    // Another datacenter has only a copy of the entry, with another index.
    let primary = client.find_primary().await;
    client.prefer_datacenter(primary);

    // Read the entry.
    let path = format!("/v1/config/service-defaults/{}", name.service);
    let bare = |service: &str| json!({"Kind": "service-defaults", "Name": service});
    let stored: Value = match client.read(Request::get(path.clone()).with("consistent", "")).await {
        Err(ClientError::Status(404, _)) => bare(&name.service),
        result => result.context("Error reading the service-defaults")?,
    };
    let mut entry = decode(&stored)?;

    // Write it, unless another client has changed it meanwhile. An entry that had only this key is deleted.
    if entry.set_may_be_empty(&name, !undo) {
        let request = if entry.content() == decode(&bare(&entry.name))?.content() {
            Request::delete(path)
        } else {
            Request::put("/v1/config").body(entry.content())
        };
        let request = request.with("cas", stored["ModifyIndex"].as_u64().unwrap_or(0).to_string());
        if !client.ok(request).await.context("Error writing the service-defaults")?.is_true() {
            return Err(Failure::new(
                "Error: another client has just changed the service-defaults; repeat this command",
            ));
        }
    }
    let service = &name.service;
    let labels = entry.empty_labels();
    if labels.iter().any(|label| label.eq_ignore_ascii_case("true")) {
        print(format_args!(
            "All names of {service} may be empty. `lictor services may-be-empty -undo {service}` ends that."
        ))
    } else if labels.is_empty() {
        print(format_args!("No name of {service} may be empty."))
    } else {
        print(format_args!("These names may be empty: {}.{service}", labels.join(&format!(".{service}, "))))
    }
}

/// An unknown service is no mistake by itself, because it may have been scaled to zero.
async fn warn_of_mistakes(client: &Client, EmptyName { service, label }: &EmptyName) {
    let services = service_names(client).await;
    match label {
        Some(label) if services.contains(label) && !services.contains(service) => print_error(format_args!(
            "Warning: no service {service:?} is registered; the service comes last, as in TAG.{label}, and without a datacenter"
        )),
        _ => warn_of_typos(client, &[service]).await,
    }
}

fn decode(json: &Value) -> Result<ConfigEntry, Failure> {
    let entries = ConfigEntry::parse_file("service-defaults", &json.to_string());
    entries
        .and_then(|mut entries| entries.pop().ok_or("it is empty".into()))
        .context("Error reading the service-defaults")
}

/// Also accepts a whole DNS name, such as `blue.web.service.consul`.
fn parse_name(text: &str) -> Result<EmptyName, &'static str> {
    let name: EmptyName = text.split_once(".service.").map_or(text, |(name, _)| name).parse()?;
    if name.service.eq_ignore_ascii_case("consul") {
        return Err(
            "expected a name without its domain, such as blue.web; for a prepared query, QUERY.SERVICE",
        );
    }
    Ok(name)
}

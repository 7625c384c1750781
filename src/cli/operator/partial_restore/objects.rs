//! Brings back a config entry or a prepared query.

use serde_json::Value;

use super::{
    decision::{Decision, Mode},
    source::Source,
};
use crate::{
    client::Client,
    failure::{Outcome, ResultExt},
    output::{print_line, value_text},
};
use lictor_api::http::query_json;
use lictor_catalog::{config_entry::EntryKind, fold};
use lictor_client::{Request, if_found};

pub async fn recover_entry(
    client: &Client,
    source: &Source,
    kind: EntryKind,
    name: &str,
    mode: Mode,
) -> Outcome {
    let what = format!("config entry {kind}/{name}");
    let context = format!("Error recovering the {what}");
    let saved = source.catalog.config_entry(kind, name).ok_or_else(|| source.lacks(&what))?.content();
    let wanted: Value = serde_json::from_str(&saved).context(&context)?;

    // The primary datacenter executes the write, so check-and-set needs the index that the entry has there.
    let primary = client.find_primary().await;
    let read = Request::get(format!("/v1/config/{kind}/{name}")).with_any("datacenter", primary);
    let current: Option<Value> = if_found(client.read(read).await).context(&context)?;
    let index = current.as_ref().and_then(|entry| entry["ModifyIndex"].as_u64()).unwrap_or(0);

    let mut decision = mode.decide(current.map(|entry| content(entry) == wanted));
    if mode.writes(decision) {
        let write = Request::put("/v1/config").with("cas", index.to_string()).body(saved);
        if !client.ok(write).await.context(&context)?.is_true() {
            decision = Decision::Changed;
        }
    }
    print_line(format_args!("{}: {what}", mode.title(decision)))
}

pub async fn recover_query(client: &Client, source: &Source, name: &str, mode: Mode) -> Outcome {
    let what = format!("prepared query {name:?}");
    let context = format!("Error recovering the {what}");
    let saved = source
        .catalog
        .queries()
        .find(|query| fold(&query.name) == fold(name) || name.parse() == Ok(query.id));
    let saved = saved.ok_or_else(|| source.lacks(&what))?;
    let wanted = content(serde_json::from_slice(&query_json(saved)).context(&context)?);

    // A query without a name is a template for all names, unless it has a session.
    let has_same_name = |query: &Value| {
        fold(&value_text(&query["Name"])) == fold(&saved.name)
            && (!saved.name.is_empty() || query["Template"]["Type"] != "")
    };
    let all: Vec<Value> = client.read(Request::get("/v1/query")).await.context(&context)?;
    let current = all.into_iter().find(has_same_name);
    let decision = match &current {
        _ if saved.session.is_some() => Decision::OfSession,
        Some(query) if query["Session"] != "" => Decision::Locked,
        _ => mode.decide(current.clone().map(|query| content(query) == wanted)),
    };

    let title = mode.title(decision);
    if mode.writes(decision) {
        let body = wanted.to_string();
        let Some(current) = current else {
            // This fails if another client has taken the name in the meantime.
            let created: Value =
                client.read(Request::post("/v1/query").body(body)).await.context(&context)?;
            return print_line(format_args!(
                "{title}: {what}, with the new ID {}",
                value_text(&created["ID"])
            ));
        };
        let path = format!("/v1/query/{}", value_text(&current["ID"]));
        client.ok(Request::put(path).body(body)).await.context(&context)?;
    }
    print_line(format_args!("{title}: {what}"))
}

/// Returns an object without the fields that the servers set.
fn content(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, _| !["ID", "Hash", "CreateIndex", "ModifyIndex"].contains(&name.as_str()));
    }
    object
}

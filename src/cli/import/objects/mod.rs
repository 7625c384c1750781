//! Copies other objects than nodes and services, such as keys and tokens. An object of lictor is replaced if Consul has
//! another version of it, but never removed. So the copy can be repeated.

mod entry_sets;
mod kinds;

use std::{collections::BTreeMap, time::Duration};

use futures_util::{FutureExt, StreamExt, stream};
use serde_json::Value;

use self::kinds::{Object, Obstacle, Write};
use super::{
    progress::warn,
    steps::Steps,
    write::{batch_length, commit},
};
use crate::{
    client::Client,
    failure::{Failure, ResultExt},
    output::report,
};
use lictor_client::{ClientError, Request};
use lictor_consul::import::{Counts, rows::is_equal};

pub use kinds::{Kind, select};

/// The objects of one kind on one side.
#[derive(Default)]
struct Objects {
    by_key: BTreeMap<String, Object>,
    /// Why the list is incomplete.
    problems: Vec<String>,
}

/// Result of copying one kind.
pub struct Copied {
    pub counts: Counts,
    /// Whether lictor has everything that it should have.
    pub is_complete: bool,
}

/// Maximum number of requests at the same time.
const REQUESTS_MAX: usize = 16;
/// Timeout for a list, which may have all keys.
const LIST_DEADLINE: Duration = Duration::from_secs(600);

/// Copies all objects of a kind, and compares both sides afterwards. Objects that cannot be copied are reported.
///
/// # Errors
/// If Consul or lictor does not respond.
pub async fn copy(kind: &Kind, source: &Client, target: &Client) -> Result<Copied, Failure> {
    let name = kind.name;
    let consul = read(kind, source).await.context("Error reading from Consul")?;
    let own = read(kind, target).await.context("Error reading from lictor")?;
    consul
        .problems
        .iter()
        .for_each(|problem| warn(format_args!("cannot read all {name} of Consul: {problem}")));
    let mut writes = Vec::new();
    let mut skipped = BTreeMap::<&str, usize>::new();
    let report_error = |object: &Object, error: &str| {
        warn(format_args!("{name}: cannot copy {}: {error}", object.label));
    };
    if own.problems.is_empty() {
        for object in consul.by_key.values() {
            let own = own.by_key.get(&object.key);
            match object.obstacle {
                Some(Obstacle::Temporary(reason)) => *skipped.entry(reason).or_default() += 1,
                Some(Obstacle::Error(reason)) => report_error(object, reason),
                None if own.is_some_and(|own| is_equal(&own.body, &object.body)) => {}
                None => match (kind.write)(object, own) {
                    Ok(write) => writes.push((object, write)),
                    Err(error) => report_error(object, &error),
                },
            }
        }
    } else if !consul.by_key.is_empty() {
        // An object that is hidden in lictor could be created twice.
        warn(format_args!(
            "no {name} are copied, because those of lictor cannot be read: {}",
            own.problems[0]
        ));
    }
    skipped
        .iter()
        .for_each(|(reason, count)| report(format_args!("Skipping {count} of the {name}: {reason}")));
    let own = if writes.is_empty() {
        own
    } else {
        drop(own);
        report(format_args!(
            "Copying {name}: {} of {} are new or changed",
            writes.len(),
            consul.by_key.len()
        ));
        write(name, target, writes, &report_error).await.context("Error writing to lictor")?;
        read(kind, target).await.context("Error reading from lictor")?
    };
    let counts = compare(name, &consul, &own);
    Ok(Copied { is_complete: consul.problems.is_empty() && counts.missing + counts.different == 0, counts })
}

/// Reads all objects of a kind.
///
/// # Errors
/// If the agent does not respond. Responses with errors are problems of the result.
async fn read(kind: &Kind, client: &Client) -> Result<Objects, ClientError> {
    let mut objects = Objects::default();
    let response = client.send((kind.list)().deadline(LIST_DEADLINE)).await?;
    let items: Vec<Value> = match response.code {
        200 => response.read::<Option<_>>()?.unwrap_or_default(),
        404 if response.body.is_empty() => Vec::new(),
        // Access control is disabled.
        401 if response.text().contains("ACL support disabled") => Vec::new(),
        500 if response.text().contains("Connect must be enabled") => Vec::new(),
        code => {
            objects.problems.push(ClientError::Status(code, response.text()).to_string());
            Vec::new()
        }
    };
    if response.is_filtered {
        objects.problems.push("the access token does not permit reading all of them".into());
    }
    drop(response);
    let whole = items.into_iter().map(async |item| match (kind.details)(&item) {
        Some(path) => client.read(Request::get(path)).await,
        None => Ok(item),
    });
    let mut whole = stream::iter(whole).buffered(REQUESTS_MAX);
    while let Some(item) = whole.next().await {
        match item {
            Ok(item) => objects.by_key.extend((kind.parse)(item).map(|object| (object.key.clone(), object))),
            // The object was deleted in the meantime.
            Err(ClientError::Status(_, text)) if text.contains("ACL not found") => {}
            Err(error @ ClientError::Status(..)) => objects.problems.push(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    Ok(objects)
}

/// Writes objects. Those that lictor rejects are passed to `report_error`.
async fn write(
    name: &'static str,
    client: &Client,
    writes: Vec<(&Object, Write)>,
    report_error: &dyn Fn(&Object, &str),
) -> Result<(), ClientError> {
    let mut steps = Steps::new(name, writes.len());
    let (mut operations, mut requests, mut entries) = (Vec::new(), Vec::new(), Vec::new());
    for (object, write) in writes {
        match write {
            Write::Operation(operation) => operations.push((object, operation)),
            Write::Request(request) => requests.push((object, request)),
            Write::Entry(entry) => entries.push((object, entry)),
        }
    }
    entry_sets::write_entries(client, entries)
        .await?
        .iter()
        .for_each(|(object, error)| report_error(object, error));
    let mut rest = &operations[..];
    while !rest.is_empty() {
        let (batch, after) = rest.split_at(batch_length(rest.iter().map(|(_, it)| std::slice::from_ref(it))));
        rest = after;
        if commit(client, batch.iter().map(|(_, operation)| operation)).await?.is_some() {
            for (object, operation) in batch {
                commit(client, [operation]).await?.inspect(|error| report_error(object, &error.text));
            }
        }
        steps.add(batch.len());
    }
    let responses =
        requests.into_iter().map(|(object, request)| client.ok(request).map(move |it| (object, it)));
    let mut responses = stream::iter(responses).buffered(REQUESTS_MAX);
    while let Some((object, response)) = responses.next().await {
        match response {
            Ok(_) => {}
            Err(ClientError::Status(code, text)) => report_error(object, &format!("{text} (status {code})")),
            Err(error) => return Err(error),
        }
        steps.add(1);
    }
    Ok(())
}

fn compare(name: &'static str, consul: &Objects, own: &Objects) -> Counts {
    let mut counts =
        Counts { name, consul: consul.by_key.len(), lictor: own.by_key.len(), ..Counts::default() };
    for object in consul.by_key.values() {
        match (object.obstacle, own.by_key.get(&object.key)) {
            (Some(Obstacle::Temporary(_)), _) => counts.skipped += 1,
            (_, None) => counts.missing += 1,
            (_, Some(own)) => counts.different += usize::from(!is_equal(&own.body, &object.body)),
        }
    }
    counts
}

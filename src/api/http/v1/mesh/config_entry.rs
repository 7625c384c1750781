//! `/v1/config`: reads, writes and deletes config entries. The primary datacenter executes all writes.

use std::collections::BTreeSet;

use hyper::StatusCode;

use crate::http::{
    request::{Call, Scope},
    response::{Body, HttpError, Outcome, Reply},
    routing::{DatacenterIn, Requirement::Objects, Route},
};
use lictor_catalog::{
    Answer, Command, View,
    acl::{Operation, Resource},
    config_entry::{ConfigEntry, EntryBudget, EntryChange, EntryKind, EntryWrite, KindError},
    filter::Filter,
    fold, fold_key,
    syntax::{Kind, Value, decode::parse_body},
};
use lictor_cluster::Repeat;
use lictor_io::task::LongWork;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::put("/v1/config", Objects, Repeat::IfNotExecuted, |call| Box::pin(write(call)))
        .datacenter_in(DatacenterIn::Primary),
    Route::new("/v1/config/", &["GET", "DELETE"], Objects, Objects, Repeat::IfNotExecuted, |call| Box::pin(entry(call)))
        .datacenter_in(DatacenterIn::Primary),
];

/// Key with which an item of a list requests the deletion of its entry.
const DELETE_KEY: &str = "Delete";

static VALIDATIONS: LongWork = LongWork::new();

async fn entry(call: Call) -> Outcome {
    let rest = call.rest.clone();
    let (kind, name) = rest.split_once('/').unwrap_or((&rest, ""));
    if !call.is_get() {
        return delete(&call, kind, name).await;
    }
    let kinds = match (kind, EntryKind::parse(kind)) {
        ("", _) if name.is_empty() => EntryKind::ALL.to_vec(),
        (_, Ok(kind)) => vec![kind],
        // Clients that list all of Consul's kinds continue to work.
        ("", _) | (_, Err(KindError::Unsupported { .. })) => Vec::new(),
        (_, Err(error)) => return Err(HttpError::failed(error.to_string())),
    };
    match name {
        "" => list(&call, &kinds).await,
        _ => read(call, kinds.first().copied(), (kind, name)).await,
    }
}

/// Lists the entries that the caller may read, sorted by kind and name.
async fn list(call: &Call, kinds: &[EntryKind]) -> Outcome {
    let filter: Filter<ConfigEntry> = call.filter()?;
    let topics = kinds.iter().map(|kind| kind.table().topic()).collect();
    call.read_plain(Scope::config_entries(topics), |view| {
        let is_readable = |entry: &&ConfigEntry| {
            let right = entry.kind().right(Operation::Read, &entry.name);
            right.is_none_or(|right| view.has(right.resource, right.name))
        };
        let entries = kinds.iter().flat_map(|kind| view.unfiltered().config_entries(*kind));
        let entries = entries.filter(is_readable).filter(|entry| filter.matches(entry));
        Reply::json(|json| json.list(|json| entries.for_each(|entry| json.raw(&entry.to_json()))))
    })
    .await
}

/// Returns one entry. `kind` is `None` if lictor does not have the kind in the path.
async fn read(mut call: Call, kind: Option<EntryKind>, (kind_name, name): (&str, &str)) -> Outcome {
    if let Some(right) = kind.and_then(|kind| kind.right(Operation::Read, name)) {
        call.require(right.resource, right.operation, right.name)?;
    }
    let respond = |view: &View| match kind.and_then(|kind| view.unfiltered().config_entry(kind, name)) {
        Some(entry) => Reply::json(|json| json.raw(&entry.to_json())),
        None => {
            let text = format!("Config entry not found for {kind_name:?} / {name:?}");
            Reply::new(StatusCode::NOT_FOUND, Body::Text(text))
        }
    };
    call.read_plain(Scope::config_entries(kind.iter().map(|kind| kind.topic(name)).collect()), respond).await
}

/// Maximum number of notes about rules that nothing follows. Further ones are left out.
const NOTES_MAX: usize = 3;

/// Writes one entry, or a list of entries together.
async fn write(call: Call) -> Outcome {
    if !call.api.cluster.is_mesh_enabled() {
        call.check(Resource::Mesh, Operation::Write, "")?;
        return Err(HttpError::failed("Config entries are not supported by this agent"));
    }
    let changes = VALIDATIONS.run_if(!is_small_defaults(&call.body), || changes(&call)).await?;
    let others = call.api.cluster.known_datacenters().names_by_distance();
    let is_datacenter =
        |name: &str| others.iter().chain([call.api.datacenter()]).any(|known| **known == *name);
    let entries = changes.iter().filter_map(|change| change.entry.as_ref());
    let services = entries.clone().filter(|entry| entry.kind() != EntryKind::Intentions);
    let services = services.map(|entry| fold_key(&entry.name)).collect();
    let mistakes = entries.flat_map(|entry| entry.warnings(is_datacenter)).collect();
    let is_written = propose(&call, changes).await?;
    let reply = Reply::flag(is_written).with_mistakes(mistakes);
    if !is_written {
        return Ok(reply);
    }
    let notes = Vec::from_iter(call.catalog().unfiltered().unfollowed_rules(services).take(NOTES_MAX));
    Ok(reply.with_warning(&notes.join("; ")))
}

/// Returns whether a body has only the defaults of one service, which have no regular expressions to compile.
fn is_small_defaults(body: &[u8]) -> bool {
    const BYTES_MAX: usize = 4 << 10;
    let kind = || Some(ConfigEntry::decode(&parse_body(body).ok()?).ok()?.kind());
    body.len() <= BYTES_MAX && kind() == Some(EntryKind::ServiceDefaults)
}

/// Decodes and validates the body of a write.
fn changes(call: &Call) -> Result<Vec<EntryChange>, HttpError> {
    let mut budget = EntryBudget::default();
    let undecodable = |text: String| HttpError::bad(format!("Request decoding failed: {text}"));
    let (body, cas) = (parse_body(&call.body).map_err(|error| undecodable(error.to_string()))?, cas(call)?);
    let Kind::List(items) = body.kind else {
        let entry = ConfigEntry::decode(&body).map_err(|error| undecodable(error.to_string()))?;
        check_right(call, entry.kind(), &entry.name)?;
        return Ok(vec![EntryChange { cas, ..normalized(entry, &mut budget).map_err(HttpError::failed)? }]);
    };
    if cas.is_some() {
        return Err(HttpError::bad("the parameter cas needs a single entry, but the body is a list"));
    }
    let (mut changes, mut keys) = (Vec::new(), BTreeSet::new());
    for (at, mut item) in items.into_iter().enumerate() {
        let is_deleted = take_delete_key(&mut item);
        let entry = ConfigEntry::decode(&item).map_err(|error| undecodable(format!("item {at}: {error}")))?;
        let (kind, name) = (entry.kind(), entry.name.clone());
        if !keys.insert((kind, fold(&name).into_owned())) {
            return Err(HttpError::bad(format!(
                "item {at}: the list has the {kind} {name:?} more than once"
            )));
        }
        check_right(call, kind, &name)?;
        let change = if is_deleted && !name.is_empty() {
            Ok(EntryChange::delete(kind, &name))
        } else {
            normalized(entry, &mut budget)
        };
        changes.push(change.map_err(|error| HttpError::failed(format!("{kind} {name:?}: {error}")))?);
    }
    Ok(changes)
}

async fn delete(call: &Call, kind: &str, name: &str) -> Outcome {
    if kind.is_empty() || name.is_empty() {
        return Err(HttpError::missing("Must provide both a kind and name to delete"));
    }
    let cas = cas(call)?;
    // Only a command shows that this server still leads. It would fail while the versions of the servers are unknown, but then
    // there is neither an entry nor an authority.
    let needs_command = |kind| {
        let view = call.catalog();
        view.unfiltered().ca_roots().is_some() || view.unfiltered().config_entry(kind, name).is_some()
    };
    let is_deleted = match EntryKind::parse(kind) {
        Ok(kind) if needs_command(kind) => {
            propose(call, vec![EntryChange { cas, ..EntryChange::delete(kind, name) }]).await?
        }
        Ok(kind) if call.api.cluster.is_mesh_enabled() => check_right(call, kind, name).map(|()| false)?,
        Ok(_) | Err(KindError::Unsupported { .. }) => {
            call.check(Resource::Mesh, Operation::Write, "").map(|()| false)?
        }
        Err(error) => return Err(HttpError::bad(error.to_string())),
    };
    Ok(if cas.is_some() { Reply::flag(is_deleted) } else { Reply::json(|json| json.object(|_| {})) })
}

/// Removes the key `Delete` from an item if it is true, and returns whether it was.
pub fn take_delete_key(item: &mut Value) -> bool {
    let Kind::Object(members) = &mut item.kind else { return false };
    let flags = members.extract_if(.., |it| {
        it.key.eq_ignore_ascii_case(DELETE_KEY) && matches!(it.value.kind, Kind::Bool(_))
    });
    flags.fold(false, |_, member| member.value.kind == Kind::Bool(true))
}

fn normalized(mut entry: ConfigEntry, budget: &mut EntryBudget) -> Result<EntryChange, String> {
    budget.spend(&entry)?;
    entry.normalize()?;
    lictor_mesh::xds::check_entry(&entry).map(|()| EntryChange::put(entry))
}

/// Checks the right to write an entry. It comes before the validation, which compiles regular expressions.
fn check_right(call: &Call, kind: EntryKind, name: &str) -> Result<(), HttpError> {
    let right = kind.right(Operation::Write, name);
    right.map_or(Ok(()), |right| call.check(right.resource, right.operation, right.name))
}

/// Applies changes, and returns whether their conditions were met.
async fn propose(call: &Call, changes: Vec<EntryChange>) -> Result<bool, HttpError> {
    let datacenter = call.require_primary()?;
    let applied = call.propose(Command::ConfigEntries(EntryWrite { datacenter, changes })).await??;
    Ok(applied.answer == Answer::Done)
}

fn cas(call: &Call) -> Result<Option<u64>, HttpError> {
    let parse = |text: &str| {
        text.parse().map_err(|_| HttpError::bad(format!("Invalid cas {text:?}; expected an index")))
    };
    call.query.all("cas").next().map(parse).transpose()
}

//! `/v1/connect/intentions`: reads and writes single intentions. The primary datacenter executes all writes.

use std::collections::{BTreeMap, BTreeSet};

use chrono::SecondsFormat;
use hyper::{Method, StatusCode};
use uuid::Uuid;

use crate::http::{
    request::{Call, Scope},
    response::{HttpError, Outcome, Reply},
    routing::{DatacenterIn, Requirement::Objects, Route},
};
use lictor_catalog::{
    Command, Table, Text, View,
    acl::{Operation, Resource, Right},
    check_visible,
    config_entry::{
        Action, EntryKind, Intention, IntentionList, IntentionSource, IntentionWrite, Permission,
        SourceChange, WILDCARD, check_intention_name, to_json,
    },
    syntax::decode::{Ignored, Object, Unsupported, keys},
};
use lictor_cluster::Repeat;
use lictor_io::{clock, random};
use lictor_mesh::{allows_by_default, xds::check_source};

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new("/v1/connect/intentions", &["GET", "POST"], Objects, Objects, Repeat::IfNotExecuted,
        |call| Box::pin(all(call))).datacenter_in(DatacenterIn::Primary),
    Route::new("/v1/connect/intentions/", &["GET", "PUT", "DELETE"], Objects, Objects, Repeat::IfNotExecuted,
        |call| Box::pin(by_id(call))).datacenter_in(DatacenterIn::Primary),
    Route::get("/v1/connect/intentions/check", Objects, |call| Box::pin(check(call))),
    Route::new("/v1/connect/intentions/exact", &["GET", "PUT", "DELETE"], Objects, Objects, Repeat::IfNotExecuted,
        |call| Box::pin(exact(call))).datacenter_in(DatacenterIn::Primary),
    Route::get("/v1/connect/intentions/match", Objects, |call| Box::pin(matching(call))).cached(),
];

/// Maximum number of names in a request for matching intentions. A request with more is rejected.
const NAMES_MAX: usize = 256;
/// Maximum size of the matching intentions of several names. Beyond it, the status is 413.
const MATCHES_BYTES_MAX: usize = 16 << 20;

keys! {
    struct IntentionBody {
        id: Text = "ID",
        description: Text,
        source_namespace: Text = "SourceNS",
        source_partition: Text,
        source_name: Text,
        destination_namespace: Text = "DestinationNS",
        destination_partition: Text,
        destination_name: Text,
        source_type: Text,
        action: Action,
        permissions: Vec<Permission>,
        meta: BTreeMap<Text, Text>,
        _source_peer: Unsupported = "SourcePeer",
        _source_sameness_group: Unsupported = "SourceSamenessGroup",
        _jwt: Unsupported = "JWT",
        _ignored: Ignored = "DefaultAddr|DefaultPort|Precedence|CreatedAt|UpdatedAt|Hash|CreateIndex|ModifyIndex",
    }
}

async fn all(call: Call) -> Outcome {
    call.require_mesh()?;
    if !call.is_get() {
        return create(&call).await;
    }
    let filter = call.filter::<Intention>()?;
    call.read_plain(Scope::config_entries(vec![Table::Intentions.topic()]), |view| {
        let mut intentions = view.unfiltered().all_intentions(&|name| view.has(Resource::Intention, name));
        intentions.retain(|intention| filter.matches(intention));
        Reply::json(|json| json.raw(&to_json(&intentions)))
    })
    .await
}

async fn exact(mut call: Call) -> Outcome {
    call.require_mesh()?;
    let (source, destination) = (parameter(&call, "source")?, parameter(&call, "destination")?);
    if call.is_get() {
        call.require(Resource::Intention, Operation::Read, &*destination)?;
        let scope = Scope::config_entries(vec![EntryKind::Intentions.topic(&destination)]);
        return call.read_plain(scope, |view| one(view.unfiltered().intention(&source, &destination))).await;
    }
    call.check(Resource::Intention, Operation::Write, &*destination)?;
    let change = match call.method {
        Method::DELETE => SourceChange::Delete(source),
        _ => SourceChange::Put(decode_intention(call.body()?, source, &destination)?.into()),
    };
    propose(&call, destination, change).await?;
    Ok(Reply::flag(true))
}

/// Decodes and validates the body for the intention with these names. Names in the body are ignored.
pub(crate) fn decode_intention(
    body: Object,
    source: Text,
    destination: &str,
) -> Result<IntentionSource, HttpError> {
    let body: IntentionBody = body.decode()?;
    if !body.meta.is_empty() {
        return Err(HttpError::failed("Meta must not be specified"));
    }
    let mut source = IntentionBody { source_name: source, ..body }.into_source()?;
    check_intention_name("Name", destination).map_err(HttpError::failed)?;
    source.normalize(destination).map_err(|error| HttpError::failed(format!("Sources[0].{error}")))?;
    check_new(source, destination)
}

/// Applies the rules that hold only for new intentions to a normalized source.
fn check_new(source: IntentionSource, destination: &str) -> Result<IntentionSource, HttpError> {
    check_visible("The name of the destination", destination).map_err(HttpError::failed)?;
    check_source(&source).map(|()| source).map_err(HttpError::failed)
}

async fn check(call: Call) -> Outcome {
    call.require_mesh()?;
    let (source, destination) = (parameter(&call, "source")?, parameter(&call, "destination")?);
    if call.query.get("source-type").is_some_and(|kind| kind != "consul") {
        return Err(HttpError::failed("'source-type' parameter must be 'consul'"));
    }
    call.check(Resource::Service, Operation::Read, &*source)
        .or_else(|_| call.check(Resource::Service, Operation::Read, &*destination))?;
    require_copy(&call)?;
    let view = call.current_catalog()?;
    let pairs =
        [&*destination, WILDCARD].map(|destination| [(&*source, destination), (WILDCARD, destination)]);
    let intentions =
        pairs.into_iter().flatten().filter_map(|(from, to)| view.unfiltered().intention(from, to));
    let list = IntentionList::new(allows_by_default(&call.api.cluster), intentions.collect());
    let is_allowed = list.decide(&source).is_allowed;
    Ok(Reply::json(|json| json.object(|json| json.key("Allowed").flag(is_allowed))))
}

async fn matching(call: Call) -> Outcome {
    call.require_mesh()?;
    let is_by_source = match call.query.get("by") {
        Some("source") => true,
        Some("destination") => false,
        Some(_) => return Err(HttpError::failed("'by' parameter must be one of 'source' or 'destination'")),
        None => return Err(missing_parameter("by")),
    };
    let texts: BTreeSet<&str> = call.query.all("name").collect();
    match texts.len() {
        0 => return Err(missing_parameter("name")),
        1..=NAMES_MAX => {}
        count => {
            return Err(HttpError::bad(format!(
                "the request has {count} names; at most {NAMES_MAX} are allowed"
            )));
        }
    }
    let names = texts.into_iter().map(|text| Ok((text, parse_name("name", text)?)));
    let names: Vec<(&str, Text)> = names.collect::<Result<_, HttpError>>()?;
    let may_read = |view: &View| {
        let Some(authorization) = view.authorization() else { return Ok(()) };
        let mut rights =
            names.iter().map(|(_, name)| Right::new(Resource::Intention, Operation::Read, &**name));
        rights.try_for_each(|right| authorization.check(&right)).map_err(HttpError::from)
    };
    may_read(&call.catalog())?;
    require_copy(&call)?;
    let destinations = names.iter().map(|(_, name)| &**name).chain([WILDCARD]);
    let topics = match is_by_source {
        true => vec![Table::Intentions.topic()],
        false => destinations.map(|name| EntryKind::Intentions.topic(name)).collect(),
    };
    let respond = |view: &View| {
        // During a wait, the token may have lost a right.
        if let Err(error) = may_read(view) {
            return error.into();
        }
        let find = |name: &str| match is_by_source {
            true => view.unfiltered().intentions_from(name),
            false => view.unfiltered().intentions_to(name),
        };
        let (mut lists, mut bytes) = (Vec::new(), 0);
        for (text, name) in &names {
            let list = to_json(&Some(find(name)).filter(|list| !list.is_empty()));
            bytes += list.len();
            if bytes > MATCHES_BYTES_MAX && names.len() > 1 {
                let text = format!(
                    "the intentions of these names have more than {MATCHES_BYTES_MAX} bytes; ask for fewer names"
                );
                return HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text).into();
            }
            lists.push((text, list));
        }
        Reply::json(|json| json.object(|json| lists.iter().for_each(|(text, list)| json.key(text).raw(list))))
    };
    call.read_plain(Scope::config_entries(topics), respond).await
}

/// Fails in a secondary datacenter that has not joined the mesh, because it may lack intentions that deny.
pub(super) fn require_copy(call: &Call) -> Result<(), HttpError> {
    let is_secondary = *call.api.datacenter() != call.api.cluster.token_resolver().primary_datacenter();
    match is_secondary && call.catalog().unfiltered().ca_roots().is_none() {
        true => Err(call.api.cluster.require_server()?.missing_authority().into()),
        false => Ok(()),
    }
}

/// Handles the deprecated route that creates an intention with an ID.
async fn create(call: &Call) -> Outcome {
    let body: IntentionBody = call.body()?.decode()?;
    if !body.id.is_empty() {
        return Err(HttpError::failed("ID must be empty when creating a new intention"));
    }
    let (id, destination) = (random::id(), body.destination_name.clone());
    call.check(Resource::Intention, Operation::Write, &*destination)?;
    propose(call, destination, SourceChange::CreateWithId(body.into_source_with_id(id)?.into())).await?;
    Ok(Reply::json(|json| json.object(|json| json.key("ID").text(&id.to_string()))))
}

/// Handles the deprecated routes that read, update and delete an intention by its ID.
async fn by_id(mut call: Call) -> Outcome {
    call.require_mesh()?;
    let invalid = |_| HttpError::bad(format!("failed intention lookup: {:?} is not a UUID", call.rest));
    let id = Uuid::try_parse(&call.rest).map_err(invalid)?;
    call.options()?;
    let mut found = call.catalog().unfiltered().intentions_with_id(id);
    let Some(Intention { destination_name: destination, .. }) = found.pop() else {
        let missing = format!("Cannot modify non-existent intention: '{id}'");
        return if call.is_get() { Ok(one(None)) } else { Err(HttpError::failed(missing)) };
    };
    if !found.is_empty() {
        return Err(HttpError::failed(format!(
            "several intentions have the ID {id}; use their names instead"
        )));
    }
    let operation = if call.is_get() { Operation::Read } else { Operation::Write };
    call.require(Resource::Intention, operation, &*destination)?;
    match call.method {
        Method::GET => {
            let scope = Scope::config_entries(vec![EntryKind::Intentions.topic(&destination)]);
            let is_it = |intention: &Intention| intention.destination_name.eq_ignore_ascii_case(&destination);
            call.read_plain(scope, |view| {
                one(view.unfiltered().intentions_with_id(id).into_iter().find(is_it))
            })
            .await
        }
        Method::DELETE => {
            propose(&call, destination, SourceChange::DeleteById(id.to_string().into())).await?;
            Ok(Reply::flag(true))
        }
        _ => {
            let body: IntentionBody = call.body()?.decode()?;
            if !body.destination_name.eq_ignore_ascii_case(&destination) {
                return Err(HttpError::failed(
                    "Cannot modify DestinationName for an intention once it exists.",
                ));
            }
            propose(&call, destination, SourceChange::UpdateById(body.into_source_with_id(id)?.into()))
                .await?;
            Ok(Reply::json(|json| json.object(|json| json.key("ID").text(&id.to_string()))))
        }
    }
}

impl IntentionBody {
    /// Returns the source, which is not normalized yet.
    fn into_source(self) -> Result<IntentionSource, HttpError> {
        for (key, value) in [
            ("SourceNS", &self.source_namespace),
            ("SourcePartition", &self.source_partition),
            ("DestinationNS", &self.destination_namespace),
            ("DestinationPartition", &self.destination_partition),
        ] {
            check_default(value).map_err(|error| HttpError::failed(format!("{key} is invalid: {error}")))?;
        }
        Ok(IntentionSource {
            name: self.source_name,
            action: self.action,
            permissions: self.permissions,
            r#type: self.source_type,
            description: self.description,
            legacy_meta: self.meta,
            ..IntentionSource::default()
        })
    }

    fn into_source_with_id(self, id: Uuid) -> Result<IntentionSource, HttpError> {
        let destination = self.destination_name.clone();
        check_intention_name("SourceName", &self.source_name).map_err(HttpError::failed)?;
        check_intention_name("DestinationName", &destination).map_err(HttpError::failed)?;
        if !self.permissions.is_empty() {
            return Err(HttpError::failed("Permissions must not be set when using the legacy APIs"));
        }
        let now = Text::from(clock::utc().to_rfc3339_opts(SecondsFormat::Millis, true));
        let (legacy_id, legacy_create_time) = (id.to_string().into(), now.clone());
        let mut source =
            IntentionSource { legacy_id, legacy_create_time, legacy_update_time: now, ..self.into_source()? };
        source.normalize(&destination).map_err(HttpError::failed)?;
        check_new(source, &destination)
    }
}

async fn propose(call: &Call, destination: Text, change: SourceChange) -> Result<(), HttpError> {
    let datacenter = call.require_primary()?;
    call.propose(Command::Intention(IntentionWrite { datacenter, destination, change })).await??;
    Ok(())
}

fn one(intention: Option<Intention>) -> Reply {
    match intention {
        Some(intention) => Reply::json(|json| json.raw(&to_json(&intention))),
        None => HttpError::missing("Intention not found").into(),
    }
}

fn parameter(call: &Call, key: &str) -> Result<Text, HttpError> {
    parse_name(key, call.query.get(key).ok_or_else(|| missing_parameter(key))?)
}

fn missing_parameter(key: &str) -> HttpError {
    HttpError::failed(format!("required query parameter '{key}' not set"))
}

/// Parses `NAME`, `default/NAME` or `default/default/NAME`. `key` is the parameter, for errors.
fn parse_name(key: &str, text: &str) -> Result<Text, HttpError> {
    let mut parts: Vec<&str> = text.splitn(4, '/').collect();
    let name = parts.pop().unwrap_or_default();
    let checked = match parts[..] {
        [_, _, _] => Err("input can contain at most two '/'".into()),
        [first, ..] if first.starts_with("peer:") => Err("cannot specify a peer here".into()),
        _ if name.is_empty() => Err("the name of the service is empty".into()),
        _ => parts.iter().try_for_each(|part| check_default(part)),
    };
    checked
        .map(|()| name.into())
        .map_err(|error| HttpError::failed(format!("{key} {text:?} is invalid: {error}")))
}

/// Checks a namespace or a partition.
fn check_default(name: &str) -> Result<(), String> {
    match name.is_empty() || name.eq_ignore_ascii_case("default") {
        true => Ok(()),
        false => Err(format!("found {name:?}, but the only namespace and partition is \"default\"")),
    }
}

//! `/v1/query`: prepared queries.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use uuid::Uuid;

use super::failover::{self, NotFound};
use crate::http::{
    request::{Call, Scope},
    response::{Body, HttpError, Json, Outcome, Reply, encode},
    routing::{
        Enterprise,
        Requirement::Objects,
        Route,
        anonymous::{List, lacks_token},
    },
};
use lictor_catalog::{
    Authorization, Caller, Command, Failover, FailoverTarget, Map, Query, QueryNotFound, QueryWrite, Refusal,
    Secret, ServiceQuery, Source, Template, Text, View,
    acl::{Operation, Resource},
    syntax::{
        decode::{Ignored, Malformed, Object, Unsupported, keys},
        parse_duration, parse_flag,
    },
};
use lictor_cluster::Repeat;
use lictor_io::random;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new("/v1/query", &["GET", "POST"], Objects, Objects, Repeat::IfNotExecuted, |call| Box::pin(all(call)))
        .rejects(Enterprise::None),
    Route::new("/v1/query/", &["GET", "PUT", "DELETE"], Objects, Objects, Repeat::IfNotExecuted,
        |call| Box::pin(one(call))).rejects(Enterprise::None).with_options_body().shuffled().cached(),
];

async fn all(call: Call) -> Outcome {
    if !call.is_get() {
        return create(call).await;
    }
    let mut has_secrets = false;
    let reply = call
        .read(Scope::Queries, |view, json| {
            has_secrets = false;
            json.list(|json| {
                for query in view.queries() {
                    has_secrets |= reveals_secret(view, query);
                    write(json, query, shows_token(view));
                }
            });
        })
        .await?;
    Ok(reply.with_secrets(has_secrets))
}

async fn one(call: Call) -> Outcome {
    if let Some(name) = call.rest.strip_suffix("/execute") {
        return if call.is_get() {
            execute(&call, name).await.map(|reply| with_cache_headers(&call, reply))
        } else {
            Ok(only_get(&call))
        };
    }
    if let Some(name) = call.rest.strip_suffix("/explain") {
        return if call.is_get() {
            explain(&call, name).map(|reply| with_cache_headers(&call, reply))
        } else {
            Ok(only_get(&call))
        };
    }
    match call.method {
        Method::GET => read(call).await,
        Method::DELETE => {
            let id = existing_id(&call)?;
            propose(&call, QueryWrite::Delete(id)).await?;
            Ok(Reply::empty())
        }
        _ => update(call).await,
    }
}

/// Adds the headers for `?cached` to the result of a read that does not wait.
fn with_cache_headers(call: &Call, reply: Reply) -> Reply {
    match call.may_be_cached && reply.status == StatusCode::OK {
        true => reply.mark_as_cached(call.api.cluster.contact().age),
        false => reply,
    }
}

fn only_get(call: &Call) -> Reply {
    let text = format!("method {} not allowed", call.method);
    Reply::from(HttpError::new(StatusCode::METHOD_NOT_ALLOWED, text)).with("allow", "GET")
}

/// Returns a prepared query, or waits for a change of it. Does not wait for one that does not exist.
async fn read(call: Call) -> Outcome {
    let id = parse_id(&call.rest).map_err(HttpError::failed)?;
    call.options()?;
    let catalog = call.current_catalog()?;
    let Some(query) = catalog.unfiltered().query(id) else { return Ok(not_found(&call)) };
    may_read(&catalog, query)?;
    drop(catalog);
    let (mut exists, mut is_allowed) = (false, Ok(()));
    let mut has_secrets = false;
    let reply = call
        .read(Scope::Query(id), |view, json| {
            let query = view.unfiltered().query(id);
            exists = query.is_some();
            // During a wait, the query may have got a name for which the caller has no right.
            is_allowed = query.map_or(Ok(()), |query| may_read(view, query));
            let query = query.filter(|_| is_allowed.is_ok());
            has_secrets = query.is_some_and(|query| reveals_secret(view, query));
            json.list(|json| query.into_iter().for_each(|query| write(json, query, shows_token(view))));
        })
        .await?;
    is_allowed?;
    Ok(if exists { reply.with_secrets(has_secrets) } else { not_found(&call) })
}

/// # Errors
/// If the caller may not read this query.
fn may_read(view: &View, query: &Query) -> Result<(), HttpError> {
    let Some(authorization) = view.authorization() else { return Ok(()) };
    // A query without a name is deleted with its session, so it always has a node.
    let missing = || HttpError::missing(QueryNotFound::Unknown.to_string());
    let right = view.unfiltered().right_for_query(query, Operation::Read).ok_or_else(missing)?;
    Ok(authorization.check(&right.borrowed())?)
}

/// The response for a missing query. Unlike other responses with 404, it has index headers.
fn not_found(call: &Call) -> Reply {
    with_index(call, Reply::from(HttpError::missing(QueryNotFound::Unknown.to_string())))
}

/// Adds the index headers of a read that does not wait.
fn with_index(call: &Call, reply: Reply) -> Reply {
    reply
        .with_number("x-consul-index", 1)
        .with_contact(call.api.cluster.contact())
        .with_static("x-consul-query-backend", "blocking-query")
}

async fn create(call: Call) -> Outcome {
    let decoded: QueryBody = call.body()?.decode()?;
    if !decoded.id.is_empty() {
        return Err(HttpError::failed("ID must be empty when creating a new prepared query"));
    }
    let id = random::id();
    let query = validate(decoded, id)?;
    store(&call, query, QueryWrite::Create).await?;
    Ok(Reply::json(|json| json.object(|json| json.key("ID").text(&id.to_string()))))
}

async fn update(call: Call) -> Outcome {
    let query = validate(call.body()?.decode()?, existing_id(&call)?)?;
    store(&call, query, QueryWrite::Update).await?;
    Ok(Reply::empty())
}

/// Creates or updates a prepared query. The rights are checked first, because compiling a template takes time.
async fn store(call: &Call, query: Query, write: fn(Box<Query>) -> QueryWrite) -> Result<(), HttpError> {
    let write = write(query.clone().into());
    call.check_command(&Command::Query(write.clone()))?;
    check_template(&query)?;
    check_token(call, &query)?;
    propose(call, write).await
}

fn check_template(query: &Query) -> Result<(), HttpError> {
    query
        .check_template()
        .map_err(|fault| HttpError::not_applied(format!("failed compiling template: {fault}")))
}

/// Checks the token with which a query will run.
///
/// # Errors
/// If the client sends back a response in which the token was hidden.
fn check_token(call: &Call, query: &Query) -> Result<(), HttpError> {
    if call.authorization.is_none() || query.token.is_empty() {
        return Ok(());
    }
    if &*query.token == Query::HIDDEN_TOKEN {
        return Err(HttpError::bad("Token is hidden: send the token itself, or leave it out"));
    }
    let name = &*query.name;
    tracing::warn!(
        name,
        "a prepared query has a token: every client that runs the query has the permissions of this token, also over DNS"
    );
    Ok(())
}

/// Returns the ID in the path. Fails if there is no prepared query with this ID.
fn existing_id(call: &Call) -> Result<Uuid, HttpError> {
    let id = parse_id(&call.rest)
        .map_err(|text| HttpError::failed(format!("Prepared Query lookup failed: {text}")))?;
    match call.catalog().unfiltered().query(id) {
        Some(_) => Ok(id),
        None => Err(Refusal::NoQuery(id).into()),
    }
}

async fn propose(call: &Call, write: QueryWrite) -> Result<(), HttpError> {
    match call.propose(Command::Query(write)).await? {
        Ok(_) => Ok(()),
        Err(Refusal::NoQuery(id)) => Err(Refusal::NoQuery(id).into()),
        Err(refusal) => Err(HttpError::not_applied(refusal)),
    }
}

fn parse_id(text: &str) -> Result<Uuid, String> {
    if text.len() != uuid::fmt::Hyphenated::LENGTH {
        return Err("failed prepared query lookup: index error: UUID must be 36 characters".into());
    }
    Uuid::try_parse(text)
        .map_err(|_| format!("failed prepared query lookup: index error: invalid UUID {text:?}"))
}

keys! {
    struct QueryBody {
        template: TemplateBody,
        service: ServiceBody,
        dns: DnsBody = "DNS",
        id: String = "ID",
        session: String,
        name: Text,
        token: Text,
        _ignored: Ignored = "CreateIndex|ModifyIndex|WriteRequest",
    }

    struct TemplateBody { kind: Text = "Type", regexp: Text, remove_empty_tags: bool }

    struct DnsBody { ttl: Text = "TTL" }

    struct ServiceBody {
        failover: FailoverBody,
        service: Text,
        only_passing: bool,
        ignore_checks: Option<Vec<Text>> = "IgnoreCheckIDs",
        near: Text,
        tags: Option<Vec<Text>>,
        node_meta: Option<Map<Text>>,
        service_meta: Option<Map<Text>>,
        connect: bool,
        peer: Text,
        _sameness_group: Unsupported,
        _enterprise: Ignored = "$enterprise",
    }

    struct FailoverBody { nearest_n: i64, datacenters: Option<Vec<Text>>, targets: Option<Vec<TargetBody>> }

    struct TargetBody { peer: Text, datacenter: Text, _enterprise: Ignored = "$enterprise" }
}

/// Decodes and validates a prepared query with this ID.
#[cfg(any(test, debug_assertions))]
pub fn definition(body: Object, id: Uuid) -> Result<Query, HttpError> {
    let query = validate(body.decode()?, id)?;
    check_template(&query).map(|()| query)
}

/// Decodes and validates a prepared query that has its ID already.
pub(crate) fn stored(body: &Object) -> Result<Query, Malformed> {
    let body: QueryBody = body.decode()?;
    let id = parse_id(&body.id).map_err(Malformed::Other)?;
    let query = validate(body, id).and_then(|query| check_template(&query).map(|()| query));
    query.map_err(|error| Malformed::Other(error.text))
}

impl ServiceBody {
    /// Returns the query without `Failover.NearestN`, which may be invalid.
    fn build(self) -> ServiceQuery {
        let ServiceBody { service, only_passing, near, node_meta, service_meta, connect, peer, .. } = self;
        let target = |TargetBody { peer, datacenter, .. }| FailoverTarget { peer, datacenter };
        let targets = self.failover.targets.map(|targets| targets.into_iter().map(target).collect());
        let failover =
            Failover { nearest: 0, datacenters: self.failover.datacenters.map(Arc::from), targets };
        let (ignore_checks, tags) = (self.ignore_checks.map(Arc::from), self.tags.map(Arc::from));
        ServiceQuery {
            service,
            failover,
            only_passing,
            ignore_checks,
            near,
            tags,
            node_meta,
            service_meta,
            connect,
            peer,
        }
    }
}

/// Validates a prepared query, except for its template.
fn validate(body: QueryBody, id: Uuid) -> Result<Query, HttpError> {
    let QueryBody {
        template: TemplateBody { kind, regexp, remove_empty_tags }, session, name, token, ..
    } = body;
    let (template, nearest) = (Template { kind, regexp, remove_empty_tags }, body.service.failover.nearest_n);
    let (service, ttl) = (body.service.build(), body.dns.ttl);
    let mut query = Query { id, name, token, template, service, ttl, ..Query::default() };
    let invalid = |text: String| HttpError::failed(format!("Invalid prepared query: {text}"));
    if query.name.is_empty() && !query.is_template() && session.is_empty() {
        return Err(invalid("Must be bound to a session".into()));
    }
    if query.service.service.is_empty() {
        return Err(invalid("Must provide a Service name to query".into()));
    }
    query.service.failover.nearest =
        nearest.try_into().map_err(|_| invalid(format!("Bad NearestN '{nearest}', must be >= 0")))?;
    query.ttl_secs = ttl_secs(&query.ttl).map_err(invalid)?;
    if !session.is_empty() {
        let unknown = |_| HttpError::not_applied(Refusal::NoSession(session.as_str().into()));
        query.session = Some(Uuid::try_parse(&session).map_err(unknown)?);
    }
    Ok(query)
}

fn ttl_secs(ttl: &str) -> Result<Option<u32>, String> {
    if ttl.is_empty() {
        return Ok(None);
    }
    let span = parse_duration(ttl).map_err(|fault| format!("Bad DNS TTL '{ttl}': {fault}"))?;
    let nanos = u64::try_from(span.nanos).map_err(|_| format!("DNS TTL '{}', must be >=0", span.nanos))?;
    Ok(Some(u32::try_from(nanos / 1_000_000_000).unwrap_or(u32::MAX)))
}

/// Returns whether the caller may see the tokens of prepared queries.
fn shows_token(view: &View) -> bool {
    let may_read = |authorization: &Authorization| authorization.may_all(Resource::Acl, Operation::Write);
    view.authorization().is_none_or(may_read)
}

/// Returns whether the caller sees the secret of a token in this query. A replica has none.
fn reveals_secret(view: &View, query: &Query) -> bool {
    !query.token.is_empty() && &*query.token != Query::HIDDEN_TOKEN && shows_token(view)
}

/// Returns a prepared query as the API shows it, including its token.
pub fn query_json(query: &Query) -> Vec<u8> {
    let mut json = Json::default();
    write(&mut json, query, true);
    json.into_bytes()
}

/// Writes Consul's type `PreparedQuery`. Missing lists and maps are `null`.
fn write(json: &mut Json, query: &Query, shows_token: bool) {
    json.object(|json| {
        json.key("ID").text(&query.id.to_string());
        json.key("Name").text(&query.name);
        json.key("Session").text(&query.session.map(|session| session.to_string()).unwrap_or_default());
        let is_hidden = !shows_token && !query.token.is_empty();
        json.key("Token").text(if is_hidden { Query::HIDDEN_TOKEN } else { &query.token });
        json.key("Template").object(|json| {
            json.key("Type").text(&query.template.kind);
            json.key("Regexp").text(&query.template.regexp);
            json.key("RemoveEmptyTags").flag(query.template.remove_empty_tags);
        });
        write_service(json.key("Service"), &query.service);
        json.key("DNS").object(|json| json.key("TTL").text(&query.ttl));
        encode::indexes(json, query.created, query.modified);
    });
}

fn write_service(json: &mut Json, query: &ServiceQuery) {
    let Failover { nearest, datacenters, targets } = &query.failover;
    json.object(|json| {
        json.key("Service").text(&query.service);
        json.key("SamenessGroup").text("");
        json.key("Failover").object(|json| {
            json.key("NearestN").number(*nearest);
            texts_or_null(json.key("Datacenters"), datacenters.as_deref());
            json.key("Targets");
            match targets {
                None => json.null(),
                Some(targets) => json.list(|json| {
                    for FailoverTarget { peer, datacenter } in targets.iter() {
                        json.object(|json| {
                            json.key("Peer").text(peer);
                            json.key("Datacenter").text(datacenter);
                        });
                    }
                }),
            }
        });
        json.key("OnlyPassing").flag(query.only_passing);
        texts_or_null(json.key("IgnoreCheckIDs"), query.ignore_checks.as_deref());
        json.key("Near").text(&query.near);
        texts_or_null(json.key("Tags"), query.tags.as_deref());
        json.key("NodeMeta");
        encode::map_or_null(json, &query.node_meta);
        json.key("ServiceMeta");
        encode::map_or_null(json, &query.service_meta);
        json.key("Connect").flag(query.connect);
        json.key("Peer").text(&query.peer);
    });
}

fn texts_or_null(json: &mut Json, texts: Option<&[Text]>) {
    match texts {
        None => json.null(),
        Some(texts) => json.texts(texts),
    }
}

/// Returns the prepared query for a name, which may come from a template. The inner error is the response if there is
/// none.
fn find(call: &Call, view: &View, name: &str) -> Result<Result<Arc<Query>, Reply>, HttpError> {
    match view.unfiltered().find_query(name) {
        Ok(query) => Ok(Ok(query)),
        Err(QueryNotFound::Unknown) => Ok(Err(not_found(call))),
        Err(error) => Err(HttpError::failed(error.to_string())),
    }
}

/// Executes a prepared query. If no instance here matches, it is run in other datacenters.
async fn execute(call: &Call, name: &str) -> Outcome {
    let limit = call.query.get("limit").map_or(Ok(0), |limit| {
        let bad = || format!("Bad limit: strconv.Atoi: parsing {limit:?}: invalid syntax");
        limit.parse::<i64>().map_err(|_| HttpError::failed(bad()))
    })?;
    let connect = call.query.get("connect").map_or(Ok(false), |flag| {
        let bad =
            || format!("Error parsing 'connect' value: strconv.ParseBool: parsing {flag:?}: invalid syntax");
        parse_flag(flag).ok_or_else(|| HttpError::failed(bad()))
    })?;
    let catalog = call.current_catalog()?;
    let mut query = match &call.failover {
        Some(failover) => Arc::new(failover.query.clone()),
        None => match find(call, &catalog, name)? {
            Ok(query) => query,
            Err(reply) => return Ok(reply),
        },
    };
    if connect && !query.service.connect {
        Arc::make_mut(&mut query).service.connect = true;
    }
    let near = call.query.get("near").filter(|near| near.starts_with('_') || catalog.may_measure_from(near));
    let near = near.unwrap_or_default();
    let source = Source { caller: call.caller.clone(), near };
    let uses_callers_rights = query.token.is_empty() && call.failover.is_none();
    if let Some(rights) =
        call.authorization.as_ref().filter(|rights| uses_callers_rights && lacks_token(rights))
    {
        List::Instances(query.service.service.to_string()).check(rights)?;
    }
    let view = match &call.authorization {
        // A query with a token gives the rights of this token to everyone.
        Some(_) if !query.token.is_empty() => {
            let caller = Caller { token: Secret(query.token.clone()), ..call.caller.clone() };
            let authorization = call.api.authorize(&caller).await?;
            View::new(call.api.cluster.read_source().catalog(), authorization)
        }
        _ => catalog,
    };
    let mut instances = view.execute(&query, &source, &mut fastrand::Rng::new()).instances;
    let is_filtered = view.authorization().is_some_and(Authorization::is_filtered);
    drop(view);
    let limit = usize::try_from(limit).unwrap_or(0);
    if limit > 0 {
        instances.truncate(limit);
    }
    let (datacenter, failovers) = match &call.failover {
        Some(_) if instances.is_empty() => return Err(HttpError::missing("no instance matches")),
        Some(failover) => (None, failover.attempts),
        None if instances.is_empty() => match failover::run_elsewhere(call, &query, limit).await {
            Ok(reply) => return Ok(reply),
            Err(NotFound { attempts, datacenter }) => (datacenter, attempts),
        },
        None => (None, 0),
    };
    answer(call, is_filtered, |json| {
        json.key("Service").text(&query.service.service);
        json.key("Nodes").list(|json| {
            instances.iter().for_each(|instance| encode::instance_of_query(json, instance));
        });
        json.key("DNS").object(|json| json.key("TTL").text(&query.ttl));
        json.key("Datacenter").text(datacenter.as_ref().unwrap_or(call.api.datacenter()));
        json.key("PeerName").text("");
        json.key("Failovers").number(failovers);
    })
}

/// Returns the prepared query as it would be executed for this name.
fn explain(call: &Call, name: &str) -> Outcome {
    let catalog = call.current_catalog()?;
    match find(call, &catalog, name)? {
        Ok(query) => {
            may_read(&catalog, &query)?;
            let reply = answer(call, false, |json| write(json.key("Query"), &query, shows_token(&catalog)))?;
            Ok(reply.with_secrets(reveals_secret(&catalog, &query)))
        }
        Err(reply) => Ok(reply),
    }
}

/// Writes the response of a read that does not wait. `is_filtered` says whether the caller may not read some of the
/// results.
fn answer(call: &Call, is_filtered: bool, write: impl FnOnce(&mut Json)) -> Outcome {
    let consistency = call.consistency()?.as_str();
    let contact = call.api.cluster.contact();
    let mut json = call.json();
    json.object(|json| {
        write(json);
        encode::query_meta(json, 1, consistency, contact, is_filtered);
    });
    let reply = Reply::new(StatusCode::OK, Body::Json(json.into_bytes()));
    Ok(with_index(call, reply).with_static("x-consul-effective-consistency", consistency))
}

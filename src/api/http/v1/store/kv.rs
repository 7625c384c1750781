//! `/v1/kv`: the key-value store.

use hyper::Method;

use crate::http::{
    agent::Pending,
    request::{Call, Scope, blocking_query::or_error},
    response::{Body, HttpError, Outcome, Reply, encode},
    routing::{BodyRule, Requirement::Objects, Route},
    v1::undo,
};
use lictor_catalog::{
    Answer, Blob, Command, KvVerb, KvWrite, Refusal,
    acl::{Operation, Resource},
};
use lictor_cluster::Repeat;
use lictor_io::net::percent::encode_path;

const VALUE: BodyRule = BodyRule {
    bytes_max: |limits| limits.kv_value_bytes_max,
    limit_name: "limits.kv_max_value_size",
    ..BodyRule::DEFAULT
};

pub const ROUTES: &[Route] =
    &[Route::new("/v1/kv/", &["GET", "PUT", "DELETE"], Objects, Objects, Repeat::IfNotExecuted, |call| {
        match call.method {
            Method::PUT => Box::pin(put(call)),
            Method::DELETE => Box::pin(delete(call)),
            _ if call.query.has("keys") || call.query.has("recurse") => Box::pin(list(call)),
            _ => or_error(get(call)),
        }
    })
    .body(VALUE)];

fn key(call: &Call) -> Blob {
    Blob::from(call.rest_bytes.as_deref().unwrap_or(call.rest.as_bytes()))
}

fn get(mut call: Call) -> Result<Pending<'static, Outcome>, HttpError> {
    let (key, raw) = (key(&call), call.query.has("raw"));
    call.name("Missing key name")?;
    call.require(Resource::Key, Operation::Read, &*key)?;
    call.read_without_call(Scope::Entry(key.clone()), move |view| match view.unfiltered().entry(&key) {
        None => not_found(),
        Some(entry) if raw => Reply::new(hyper::StatusCode::OK, Body::Raw(entry.value.to_vec()))
            .with("x-content-type-options", "nosniff")
            .with("content-security-policy", "sandbox"),
        Some(entry) => Reply::json(|json| json.list(|json| encode::entry(json, entry))),
    })
}

/// Lists the entries with a prefix, or only their keys.
async fn list(mut call: Call) -> Outcome {
    let key = key(&call);
    if call.api.cluster.acls().is_some_and(|acls| acls.settings().key_list_policy) {
        call.require(Resource::Key, Operation::List, &*key)?;
    }
    if call.query.has("keys") {
        return keys(call, key).await;
    }
    call.read_plain(entries(&call, &key), |view| {
        let mut entries = view.entries_under(&key).peekable();
        match entries.peek() {
            None => not_found(),
            Some(_) => {
                Reply::json(|json| json.list(|json| entries.for_each(|entry| encode::entry(json, entry))))
            }
        }
    })
    .await
}

/// Returns the scope of a list. If the caller may not read its prefix, the response counts as incomplete even if no key
/// exists.
fn entries(call: &Call, prefix: &Blob) -> Scope {
    call.may_list(Resource::Key, &**prefix);
    Scope::Entries { prefix: prefix.clone(), authorization: call.authorization.clone() }
}

/// The response for a missing key. `read_plain` adds the index headers.
fn not_found() -> Reply {
    Reply::new(hyper::StatusCode::NOT_FOUND, Body::Empty)
}

/// Lists keys. With a separator, each key is cut after the first separator that follows the prefix.
async fn keys(call: Call, prefix: Blob) -> Outcome {
    let separator = call.query.get("separator").or(call.query.get("seperator")).unwrap_or_default();
    call.read_plain(entries(&call, &prefix), |view| {
        let names = view.key_names(&prefix, separator.as_bytes());
        match names.is_empty() && !prefix.is_empty() {
            true => not_found(),
            false => Reply::json(|json| {
                json.list(|json| {
                    names.iter().for_each(|name| json.text(&String::from_utf8_lossy(name)));
                });
            }),
        }
    })
    .await
}

async fn put(call: Call) -> Outcome {
    call.name("Missing key name")?;
    check_conflicts(&call, &["acquire", "cas", "release"])?;
    let flags = number(&call, "flags")?.unwrap_or(0);
    let holder = |name: &str| call.query.all(name).next();
    let verb = if let Some(index) = number(&call, "cas")? {
        KvVerb::Cas(index)
    } else if let Some(session) = holder("acquire") {
        let id = session.parse().map_err(|_| HttpError::not_applied(Refusal::NoSession(session.into())));
        KvVerb::Lock(if session.is_empty() { return Err(no_session()) } else { id? })
    } else if let Some(session) = holder("release") {
        match session.parse() {
            Ok(id) => KvVerb::Unlock(id),
            Err(_) if session.is_empty() => return Err(no_session()),
            // An invalid session ID cannot hold the lock.
            Err(_) => return Ok(Reply::flag(false)),
        }
    } else {
        KvVerb::Set
    };
    propose(&call, KvWrite { verb, key: key(&call), value: Blob::from(&call.body[..]), flags }).await
}

async fn delete(call: Call) -> Outcome {
    check_conflicts(&call, &["cas", "recurse"])?;
    let verb = if call.query.has("recurse") {
        KvVerb::DeleteTree
    } else {
        call.name("Missing key name")?;
        number(&call, "cas")?.map_or(KvVerb::Delete, KvVerb::DeleteCas)
    };
    propose(&call, KvWrite { verb, key: key(&call), ..KvWrite::default() }).await
}

async fn propose(call: &Call, write: KvWrite) -> Outcome {
    let applied = call.propose(Command::Kv(write)).await?.map_err(HttpError::not_applied)?;
    let reply = Reply::flag(applied.answer == Answer::Done);
    if call.method == Method::DELETE && applied.changed {
        return Ok(Box::pin(undo::name_file(call, applied.index, reply)).await);
    }
    Ok(reply)
}

fn no_session() -> HttpError {
    HttpError::not_applied("missing session")
}

/// Returns an error if more than one of these parameters is present.
fn check_conflicts(call: &Call, flags: &[&str]) -> Result<(), HttpError> {
    let given: Vec<String> = flags
        .iter()
        .filter_map(|flag| Some((flag, call.query.all(flag).next()?)))
        .map(|(flag, value)| format!("{flag}={}", encode_path(value)))
        .collect();
    match given.len() {
        0 | 1 => Ok(()),
        _ => Err(HttpError::bad(format!("Conflicting flags: {}", given.join("&")))),
    }
}

fn number(call: &Call, name: &str) -> Result<Option<u64>, HttpError> {
    let Some(text) = call.query.all(name).next() else { return Ok(None) };
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let fault = if digits { "value out of range" } else { "invalid syntax" };
    let number = text.parse().ok().filter(|_| digits);
    match number {
        Some(number) => Ok(Some(number)),
        None => Err(HttpError::failed(format!("strconv.ParseUint: parsing {text:?}: {fault}"))),
    }
}

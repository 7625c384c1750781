//! `/v1/txn`: transactions of several operations. Those that only read are answered from the catalog without Raft.

use base64::{DecodeError, Engine, prelude::BASE64_STANDARD};
use hyper::StatusCode;

use super::txn_results;
use crate::http::{
    request::Call,
    response::{Body, HttpError, Json, Outcome, Reply, encode},
    routing::{BodyRule, Requirement::Objects, Route},
    v1::discovery::register::{CatalogCheck, CatalogNode, CatalogService},
};
use lictor_catalog::{
    Answer, Authorization, Blob, Catalog, Command, KvOp, Op, OpError, OpResult, Refusal, RowVerb, Text,
    acl::{Operation, Resource},
    syntax::decode::{Ignored, Malformed, Object, from_body, keys},
};
use lictor_cluster::Repeat;
use lictor_rpc::ErrorKind;

const BATCH: BodyRule = BodyRule {
    bytes_max: |limits| limits.txn_bytes_max.max(limits.kv_value_bytes_max),
    limit_name: "limits.txn_max_req_len",
    ..BodyRule::DEFAULT
};

pub const ROUTES: &[Route] =
    &[Route::put("/v1/txn", Objects, Repeat::IfNotExecuted, |call| Box::pin(txn(call)))
        .body(BATCH)
        .may_only_read()];

/// Maximum number of keys that a transaction reads. A request can name the same prefix many times.
const RESULTS_MAX: usize = 1_000_000;
/// Maximum number of operations. A transaction with more is rejected.
const OPS_MAX: usize = 128;

keys! {
    /// An operation. If it has several keys, only the first of these fields is decoded.
    struct OpBody { kv: Option<Object> = "KV", node: Option<Object>, service: Option<Object>, check: Option<Object> }

    struct KvBody {
        verb: Text,
        key: String,
        value: String,
        flags: u64,
        index: u64,
        session: Text,
        _enterprise: Ignored = "$enterprise",
    }

    struct NodeOp { verb: String, node: Option<CatalogNode> }

    struct ServiceOp { verb: String, node: Text, service: CatalogService }

    struct CheckOp { verb: String, check: CatalogCheck }
}

async fn txn(call: Call) -> Outcome {
    call.consistency()?;
    let malformed = |malformed: Malformed| HttpError::bad(format!("Failed to parse body: {malformed}"));
    let mut ops = operations(&call.body, call.api.datacenter()).map_err(malformed)?;
    ops.iter_mut().for_each(|op| hide_existence(&call, op));
    check_limits(&ops, call.api.settings.load().limits.kv_value_bytes_max)?;
    let denied = denied_lists(&call, &ops);
    if !denied.is_empty() {
        return Ok(denial(refusal(&denied, |_| ())));
    }
    if ops.is_empty() {
        return Ok(results(&[]));
    }
    let (bytes_max, catalog) = (txn_results::bytes_max(&call.api.settings.load().limits), call.catalog());
    let denied =
        catalog.authorization().map_or_else(Vec::new, |caller| catalog.unfiltered().denied_ops(&ops, caller));
    if denied.is_empty() {
        check_key_count(catalog.unfiltered(), &ops)?;
    }
    if ops.iter().all(Op::is_read) {
        return match denied.is_empty() {
            true => read_only(&call, catalog.unfiltered().dry_run(ops), bytes_max),
            false => read_only(&call, Err(denied), bytes_max).map(denial),
        };
    }
    if !denied.is_empty() {
        return Ok(denial(refusal(&denied, |_| ())));
    }
    // Servers apply a transaction whatever the size of its results, because older ones know no limit.
    if ops.iter().any(returns_stored_data)
        && let Ok(found) = catalog.unfiltered().dry_run(ops.clone())
    {
        txn_results::check_size(&visible(&call, found), bytes_max)?;
    }
    drop(catalog);
    match call.propose(Command::Txn(ops)).await? {
        Ok(applied) => Ok(match applied.answer {
            Answer::Found(found) => {
                let found = visible(&call, found);
                // Other writes may have added data since the size was checked.
                let too_large =
                    |_| HttpError::failed("Transaction was applied, but its results are too large");
                txn_results::check_size(&found, bytes_max.saturating_mul(2)).map_err(too_large)?;
                results(&found)
            }
            Answer::Done | Answer::NotDone => results(&[]),
        }),
        Err(Refusal::Txn(faults)) => Ok(refusal(&faults, |_| ())),
        Err(other) => Err(other.into()),
    }
}

/// Decodes the operations of a transaction for this datacenter.
pub fn operations(body: &[u8], own: &Text) -> Result<Vec<Op>, Malformed> {
    from_body::<Vec<OpBody>>(body)?.into_iter().filter_map(|body| decode(body, own).transpose()).collect()
}

/// Returns whether the result of an operation can be larger than the operation.
fn returns_stored_data(op: &Op) -> bool {
    match op {
        Op::Kv(op) => op.verb.starts_with("get"),
        Op::Node { verb, .. } | Op::Service { verb, .. } => *verb == RowVerb::Get,
        // A check that is written gets the tags of its service.
        Op::Check { verb, .. } => !matches!(verb, RowVerb::Delete | RowVerb::DeleteCas),
    }
}

/// Answers a transaction that only reads.
fn read_only(call: &Call, found: Result<Vec<OpResult>, Vec<OpError>>, bytes_max: usize) -> Outcome {
    let contact = call.api.cluster.contact();
    let meta = |json: &mut Json| {
        let is_filtered = call.authorization.as_ref().is_some_and(Authorization::is_filtered);
        encode::query_meta(json, 1, "", contact, is_filtered);
    };
    let reply = match found.map(|found| visible(call, found)) {
        Ok(found) => {
            txn_results::check_size(&found, bytes_max)?;
            Reply::json(|json| {
                json.object(|json| {
                    txn_results::write(json, &found);
                    meta(json);
                });
            })
        }
        Err(faults) => refusal(&faults, meta),
    };
    Ok(reply.with_contact(contact))
}

/// A read of a missing key fails. If the caller may not read the key, it succeeds without a result whether the key
/// exists or not.
fn hide_existence(call: &Call, op: &mut Op) {
    if let Op::Kv(op) = op
        && matches!(&*op.verb, "get" | "get-tree")
        && !call.may_list(Resource::Key, &*op.key)
        && &*op.verb == "get"
    {
        op.verb = "get-or-empty".into();
    }
}

/// Returns the prefixes whose keys a transaction reads, with the positions of their operations.
fn lists(ops: &[Op]) -> impl Iterator<Item = (usize, &Blob)> {
    ops.iter().enumerate().filter_map(|(at, op)| match op {
        Op::Kv(op) if &*op.verb == "get-tree" => Some((at, &op.key)),
        _ => None,
    })
}

/// Returns the lists of keys that the caller may not request, if lists need their own right.
fn denied_lists(call: &Call, ops: &[Op]) -> Vec<OpError> {
    let needs_right = call.api.cluster.acls().is_some_and(|acls| acls.settings().key_list_policy);
    let denied = lists(ops).filter(|_| needs_right).filter_map(|(at, prefix)| {
        let error = call.check(Resource::Key, Operation::List, &**prefix).err()?;
        Some(OpError { at, what: error.text, is_stale: false })
    });
    denied.collect()
}

/// # Errors
/// If all lists together have too many keys.
fn check_key_count(catalog: &Catalog, ops: &[Op]) -> Result<(), HttpError> {
    if lists(ops).flat_map(|(_, prefix)| catalog.entries_under(prefix)).nth(RESULTS_MAX).is_none() {
        return Ok(());
    }
    let text = format!("Transaction reads too many keys (more than {RESULTS_MAX})");
    Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text))
}

/// Returns the results without the keys that the caller may not read.
fn visible(call: &Call, mut found: Vec<OpResult>) -> Vec<OpResult> {
    found.retain(|result| match result {
        OpResult::Entry(entry) => call.may_list(Resource::Key, &*entry.key),
        // Without the right to read these, the transaction fails.
        OpResult::Node(_) | OpResult::Service(_) | OpResult::Check(_) => true,
    });
    found
}

fn check_limits(ops: &[Op], value_bytes_max: usize) -> Result<(), HttpError> {
    let too_large = |text: String| Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    if ops.len() > OPS_MAX {
        return too_large(format!("Transaction contains too many operations ({} > {OPS_MAX})", ops.len()));
    }
    let mut values = ops.iter().filter_map(|op| match op {
        Op::Kv(op) => Some((&op.key, op.value.len())),
        _ => None,
    });
    match values.find(|(_, bytes)| *bytes > value_bytes_max) {
        None => Ok(()),
        Some((key, bytes)) => {
            too_large(format!("Value for key \"{key}\" is too large ({bytes} > {value_bytes_max} bytes)"))
        }
    }
}

fn decode(body: OpBody, own: &Text) -> Result<Option<Op>, Malformed> {
    Ok(if let Some(body) = body.kv {
        let KvBody { verb, key, value, flags, index, session, .. } = body.decode()?;
        Some(Op::Kv(KvOp {
            verb,
            key: key.as_str().into(),
            value: decode_base64(&value)?,
            flags,
            index,
            session,
        }))
    } else if let Some(body) = body.node {
        let NodeOp { verb, node } = body.decode()?;
        let node = node.map(|node| node.build(own)).transpose()?.unwrap_or_default();
        Some(Op::Node { verb: RowVerb::from(&*verb), node: node.into() })
    } else if let Some(body) = body.service {
        let ServiceOp { verb, node, service } = body.decode()?;
        let (verb, service) = (RowVerb::from(&*verb), service.build()?);
        if matches!(verb, RowVerb::Set | RowVerb::Cas) {
            service.check_names().map_err(Malformed::Other)?;
        }
        Some(Op::Service { verb, node, service: service.into() })
    } else if let Some(body) = body.check {
        let CheckOp { verb, check } = body.decode()?;
        Some(Op::Check { verb: RowVerb::from(&*verb), check: Box::new(check.into()) })
    } else {
        None
    })
}

fn decode_base64(text: &str) -> Result<Blob, Malformed> {
    BASE64_STANDARD.decode(text).map(Blob::from).map_err(|error| {
        let at = match error {
            DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol { offset: at, .. } => at,
            DecodeError::InvalidLength(_) | DecodeError::InvalidPadding => text.len() / 4 * 4,
        };
        Malformed::Other(format!("illegal base64 data at input byte {at}"))
    })
}

fn results(found: &[OpResult]) -> Reply {
    Reply::json(|json| json.object(|json| txn_results::write(json, found)))
}

/// Returns the response to a failed transaction, with the kind of its first error. `meta` adds keys to the body.
fn refusal(faults: &[OpError], meta: impl FnOnce(&mut Json)) -> Reply {
    let mut json = Json::default();
    json.object(|json| {
        write_faults(json, faults);
        meta(json);
    });
    let reply = Reply::new(StatusCode::CONFLICT, Body::Json(json.into_bytes()));
    let is_stale = faults.first().is_some_and(|fault| fault.is_stale);
    let kind = if is_stale { ErrorKind::StaleIndex } else { ErrorKind::Other };
    reply.with_static(ErrorKind::HEADER, kind.as_str())
}

/// Marks a failed transaction as denied. Its status is 409, as for other failures.
fn denial(mut reply: Reply) -> Reply {
    reply.headers.retain(|(name, _)| name.as_str() != ErrorKind::HEADER);
    reply.with_static(ErrorKind::HEADER, ErrorKind::Denied.as_str())
}

fn write_faults(json: &mut Json, faults: &[OpError]) {
    json.key("Results").null();
    json.key("Errors").list(|json| {
        for fault in faults {
            json.object(|json| {
                json.key("OpIndex").number(fault.at as i128);
                json.key("What").text(&fault.what);
            });
        }
    });
}

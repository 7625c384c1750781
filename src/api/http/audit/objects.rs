//! Finds the objects of a request. It decodes bodies by the same rules as the handlers, so that a client cannot show the
//! log another name than the one that it writes.

use std::cell::RefCell;

use super::routes::Field;
use crate::{
    audit::Object,
    http::{
        request::Query,
        v1::{mesh::config_entry::take_delete_key, store::txn},
    },
};
use lictor_catalog::{
    Op, RowVerb, Text,
    syntax::{
        Kind, Value,
        decode::{self, Decoder, Ignored, Source, keys, parse_body},
    },
};

/// The parts of a request and of its response that can name objects.
pub struct Exchange<'a> {
    /// The path after the prefix of the route.
    pub rest: &'a str,
    /// Whether `rest` is known to be no secret.
    pub is_rest_public: bool,
    pub query: &'a Query,
    pub body: &'a [u8],
    /// The body of a successful response. Empty if it is not known.
    pub response: &'a [u8],
}

keys! {
    struct EntryName { name: String, _other: Ignored = ".." }
}

/// Returns the objects of a request, and whether its body shows that it only reads.
pub fn find(fields: &[Field], exchange: &Exchange) -> (Vec<Object>, bool) {
    let Exchange { rest, query, .. } = *exchange;
    let parse = |json, is_needed: fn(&Field) -> bool| {
        fields.iter().any(is_needed).then(|| decode::Object::parse(json).ok()).flatten().unwrap_or_default()
    };
    let body = parse(exchange.body, |field| matches!(field, Field::Body(..) | Field::Items(..)));
    let response =
        parse(exchange.response, |it| matches!(it, Field::Response(..) | Field::SecretResponse(..)));
    let parameter = |name: &str| query.get(name).unwrap_or_default();
    let (mut further, mut only_reads) = (Vec::new(), false);
    let mut first = Object::default().with("dc", query.get("datacenter").unwrap_or(parameter("dc")));
    for field in fields {
        match *field {
            Field::Path(label) => first = first.with(label, rest),
            Field::CheckedPath(label) if exchange.is_rest_public => first = first.with(label, rest),
            Field::SecretPath(label) | Field::CheckedPath(label) => {
                first =
                    first.with_secret(label, rest.split('/').find(|it| !it.is_empty()).unwrap_or_default());
            }
            Field::Parameter(name) => first = first.with(name, parameter(name)),
            Field::SecretParameter(name) => first = first.with_secret(name, parameter(name)),
            Field::Switch(name) => first = first.with(name, if query.has(name) { "true" } else { "" }),
            Field::Body(label, keys) => first = first.with(label, &text_at(&body, keys)),
            Field::Response(label, key) => first = first.with(label, &text_at(&response, &[key])),
            Field::SecretResponse(label, key) => {
                first = first.with_secret(label, &text_at(&response, &[key]))
            }
            Field::Items(label, list, key) => {
                let items = body.get::<Vec<decode::Object>>(list).ok().flatten().unwrap_or_default();
                let object = |item| {
                    Object::default()
                        .with(label, &text_at(item, &[key]))
                        .with("name", &text_at(item, &["Name"]))
                };
                further.extend(items.iter().map(object));
            }
            Field::Transaction => {
                if let Ok(ops) = txn::operations(exchange.body, &Text::default()) {
                    only_reads = ops.iter().all(is_read);
                    // Writes come first, because a line has a limited number of objects.
                    let (reads, writes): (Vec<_>, Vec<_>) = ops.iter().partition(|op| is_read(op));
                    further.extend(writes.into_iter().chain(reads).map(of_operation));
                }
            }
            Field::ConfigEntries => match parse_body(exchange.body) {
                Ok(Value { kind: Kind::List(items), .. }) => further.extend(items.into_iter().map(of_entry)),
                other => further.extend(other.ok().map(of_entry)),
            },
        }
    }
    if fields.iter().any(|field| matches!(field, Field::Transaction)) && !further.is_empty() {
        // The datacenter is no further object, because a transaction may have as many as a line.
        let datacenter = query.get("datacenter").unwrap_or(parameter("dc"));
        return (further.into_iter().map(|object| object.with("dc", datacenter)).collect(), only_reads);
    }
    further.insert(0, first);
    (further, only_reads)
}

/// Returns the text below these keys. Empty if there is none.
fn text_at(object: &decode::Object, keys: &[&'static str]) -> String {
    match *keys {
        [] => String::new(),
        [key] => object.get(key).ok().flatten().unwrap_or_default(),
        [key, ..] => text_at(&object.get(key).ok().flatten().unwrap_or_default(), &keys[1..]),
    }
}

fn is_read(op: &Op) -> bool {
    match op {
        Op::Kv(_) => op.is_read(),
        Op::Node { verb, .. } | Op::Service { verb, .. } | Op::Check { verb, .. } => *verb == RowVerb::Get,
    }
}

fn of_operation(op: &Op) -> Object {
    let with_verb = |verb: &RowVerb| {
        let verb = match verb {
            RowVerb::Get => "get",
            RowVerb::Set => "set",
            RowVerb::Cas => "cas",
            RowVerb::Delete => "delete",
            RowVerb::DeleteCas => "delete-cas",
            RowVerb::Unknown(verb) => verb,
        };
        Object::default().with("verb", verb)
    };
    match op {
        Op::Kv(op) => Object::default()
            .with("verb", &op.verb)
            .with("key", &String::from_utf8_lossy(&op.key))
            .with_secret("session", &op.session),
        Op::Node { verb, node } => {
            let id = node.id.map(|id| id.to_string()).unwrap_or_default();
            with_verb(verb).with("node", &node.name).with("node_id", &id)
        }
        Op::Service { verb, node, service } => {
            with_verb(verb).with("node", node).with("service", &service.name).with("instance", &service.id)
        }
        Op::Check { verb, check } => with_verb(verb).with("node", &check.node).with("check", &check.id),
    }
}

fn of_entry(mut entry: Value) -> Object {
    let verb = if take_delete_key(&mut entry) { "delete" } else { "" };
    let errors = RefCell::default();
    let decoder = Decoder { source: Source::File(&errors), is_weak: true };
    let EntryName { name, .. } = decoder.decode("", &entry).unwrap_or_default();
    let kind = text_at(&decode::Object(entry), &["Kind"]);
    Object::default().with("verb", verb).with("entry", &format!("{kind}/{name}"))
}

//! Fuzz targets for the bodies and query strings of requests.

use fastrand::Rng;

use super::{
    agent::definition,
    discovery::{coordinate, query, register},
    mesh::{connect_ca, intention},
    operator,
    store::{session, txn},
};
use crate::http::{
    request::{Query, query::without_token},
    response::{Body, HttpError, Reply, proxy::stored_proxy},
};
use lictor_catalog::{
    Catalog, Command, Coordinate, QueryWrite, Secret, SessionWrite, Source, Text,
    config_entry::{ChainOptions, ConfigEntry, EntryChange, EntryWrite},
    msgpack,
    syntax::decode::{Object, parse_body},
};
use lictor_check::{Definition, ServiceDefinition};
use lictor_io::net::percent;

/// Decodes a body as a registration, a session, a query, a transaction and more. Each decoder must return an error with
/// a text or a valid value, and the catalog must stay consistent.
pub fn body(input: &[u8]) -> bool {
    let is_acl = super::acl::fuzz::body(input);
    let authority = Object::parse(input).map_err(HttpError::from).and_then(connect_ca::decode_ca_settings);
    let is_authority = check_outcome(authority).is_some();
    let source = Object::parse(input).map_err(HttpError::from);
    let source = check_outcome(source.and_then(|body| intention::decode_intention(body, "web".into(), "db")));
    let has_entries = config_entries(input);
    source.is_some() || decode_all(input).contains(&true) || is_acl || is_authority || has_entries
}

/// Decodes config entries. A valid one must stay the same when it is stored, and each accepted set must have its
/// chains.
fn config_entries(input: &[u8]) -> bool {
    let Ok(mut entries) = ConfigEntry::parse_file("fuzz", &String::from_utf8_lossy(input)) else {
        return false;
    };
    entries.retain_mut(|entry| entry.normalize().is_ok());
    for entry in &entries {
        assert_eq!(msgpack::decode::<ConfigEntry>(&msgpack::encode(entry).unwrap()).as_ref(), Ok(entry));
        let mut again = ConfigEntry::decode(&parse_body(entry.to_json().as_bytes()).unwrap()).unwrap();
        assert_eq!(again.normalize(), Ok(()), "a returned entry can be written again");
    }
    let (mut catalog, options) =
        (Catalog::default(), ChainOptions { datacenter: "dc1".into(), ..Default::default() });
    let changes = entries.iter().cloned().map(EntryChange::put).collect();
    let _outcome = catalog.apply(Command::ConfigEntries(EntryWrite { datacenter: "dc1".into(), changes }));
    catalog.assert_consistent();
    assert!(entries.iter().all(|entry| catalog.chain(&entry.name, &options).is_ok()));
    !entries.is_empty()
}

/// Checks that percent-encoding loses nothing, and that the log never shows the token of a query string.
pub fn query_string(text: &str) -> bool {
    assert_eq!(percent::decode(&percent::encode_path(text).to_string()).as_deref(), Some(text.as_bytes()));
    let Ok(uri) = format!("/?{text}").parse() else { return false };
    let Some(shown) = Query::parse(&without_token(&uri)[2..]) else { return false };
    assert!(shown.all("token").all(|token| ["", "<hidden>"].contains(&token)), "{shown:?}");
    Query::parse(text).is_some_and(|query| query.has("token"))
}

/// Returns for each type whether the body is valid for it.
pub fn decode_all(body: &[u8]) -> [bool; 7] {
    let (mut is_command, mut is_query, mut is_coordinate) = (false, false, false);
    let own = Text::from("dc1");
    let parsed = || Object::parse(body).map_err(HttpError::from);
    let service = check_outcome(parsed().and_then(|body| definition::service(body, Secret::default())));
    let check = check_outcome(parsed().and_then(|body| definition::check(body, Secret::default())));
    let is_service = service.is_some();
    let is_check = check.is_some();
    service.iter().flat_map(ServiceDefinition::with_sidecar).for_each(assert_valid);
    service.iter().filter_map(|service| service.registered_sidecar(1)).for_each(|it| assert_valid(&it));
    check.iter().for_each(assert_rebuilds);
    let mut catalog = Catalog::default();
    for decode in [register::registration, register::deregistration] {
        let Some(command) = check_outcome(parsed().and_then(|body| decode(body, &own))) else { continue };
        is_command = true;
        let _outcome = catalog.apply(command);
        catalog.assert_consistent();
    }
    let id = uuid::Uuid::from_u128(1);
    if let Some(query) = check_outcome(parsed().and_then(|body| query::definition(body, id))) {
        is_query = true;
        let name = format!("{}-x", query.name);
        // This fails if the query has a session, because there are no sessions.
        let _refused = catalog.apply(Command::Query(QueryWrite::Create(query.into()))).0.is_err();
        if let Ok(query) = catalog.find_query(&name) {
            let all = catalog.execute(&query, &Source::default(), &mut Rng::with_seed(1));
            assert!(all.instances.len() <= 1);
        }
        catalog.assert_consistent();
    }
    let coordinate =
        check_outcome(parsed().and_then(|body| coordinate::decode(body).map_err(HttpError::from)));
    if let Some(coordinate) = coordinate.filter(|coordinate| coordinate.coordinate.is_valid()) {
        is_coordinate = true;
        assert!(!coordinate.coordinate.distance(&Coordinate::origin()).is_nan());
    }
    let autopilot =
        check_outcome(parsed().and_then(|body| operator::decode_autopilot(body).map_err(HttpError::from)));
    let is_autopilot = autopilot.is_some();
    let session = check_outcome(parsed().and_then(|body| session::decode(body, &"oak".into())));
    let create = session.map(|session| Command::Session(SessionWrite::Create(Box::new(session))));
    let ops = check_outcome(txn::operations(body, &own).map_err(HttpError::from)).map(Command::Txn);
    let is_transaction = ops.is_some();
    for command in create.into_iter().chain(ops) {
        let _outcome = catalog.apply(command);
        catalog.assert_consistent();
    }
    [is_service, is_check, is_command, is_query, is_coordinate, is_autopilot, is_transaction]
}

pub(super) fn check_outcome<T>(outcome: Result<T, HttpError>) -> Option<T> {
    outcome
        .map_err(|fault| {
            let reply = Reply::from(fault);
            let has_text = matches!(&reply.body, Body::Text(text) if !text.is_empty());
            assert!(has_text && !reply.status.is_success(), "{}", reply.status);
        })
        .ok()
}

fn assert_valid(definition: &ServiceDefinition) {
    let ServiceDefinition { service, checks, .. } = definition;
    assert!(!service.id.is_empty() && !service.name.is_empty() && service.weights.passing > 0);
    if let Some(proxy) = &service.proxy {
        let again = Object::parse(proxy.json.as_bytes()).and_then(|object| object.decode()).map(stored_proxy);
        assert_eq!(again, Ok(Some(proxy.clone())), "a returned `Proxy` can be registered again");
    }
    for check in checks {
        assert!(!check.name.is_empty() && check.service_id == service.id);
        assert_rebuilds(check);
    }
}

/// Checks that the stored definition of a check gives the same check again.
fn assert_rebuilds(check: &Definition) {
    assert!(!check.id.is_empty() && !check.interval.is_zero() && !check.timeout.is_zero());
    assert_eq!(check.written.as_ref().clone().build().as_ref(), Ok(check));
}

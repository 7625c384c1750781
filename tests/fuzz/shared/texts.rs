//! Fuzz targets for the rules of policies and for short values.

use std::{net::IpAddr, sync::Arc};

use lictor_catalog::{
    Catalog, Command, Network, Query, QueryWrite,
    acl::{Authorizer, DefaultPolicy, Level, Match, NamedRules, Operation, Right, Rules},
    syntax::{format_duration, parse_duration},
};
use lictor_cluster::join::JoinAddress;
use lictor_gossip::Key;

/// Rules must be rejected with a reason, or keep their meaning when they are printed. A rule that denies must decide.
pub fn acl_rules(input: &[u8]) -> bool {
    let rules = Rules::parse(&String::from_utf8_lossy(input));
    let Ok(rules) = rules.inspect_err(|error| assert!(!error.to_string().is_empty())) else { return false };
    let rules = Arc::new(rules);
    let authorizer =
        Authorizer::new(&[NamedRules { policy: "fuzz".into(), rules: rules.clone() }], DefaultPolicy::Allow);
    for rule in &rules.0 {
        // Other names are printed with the escapes of Rust.
        if rule.name.bytes().all(|byte| (b' '..=b'~').contains(&byte)) && !rule.name.contains("${") {
            assert_eq!(Rules::parse(&rule.to_string()), Ok(Rules(vec![rule.clone()])));
        }
        let may_read = authorizer.may(&Right::new(rule.resource, Operation::Read, &*rule.name)).allowed;
        assert!(!may_read || (rule.level, rule.matches) != (Level::Deny, Match::Exact), "{rule}");
    }
    true
}

/// Parses the input as each kind of short value.
pub fn value(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let parsers = [
        duration,
        network,
        join_address,
        gossip_key,
        template,
        lictor_api::http::fuzz::query_string,
        lictor_check::fuzz::http_check,
    ];
    parsers.map(|parse| parse(&text)).contains(&true) | lictor_check::fuzz::grpc_status(input)
}

fn duration(text: &str) -> bool {
    let Ok(parsed) = parse_duration(text) else { return false };
    let again = parse_duration(&format_duration(parsed.nanos)).expect("a printed duration is valid");
    // The parser calculates with floating-point numbers, so it is exact up to 13 days.
    assert!(again.nanos.abs_diff(parsed.nanos) <= parsed.nanos.unsigned_abs() >> 50, "{parsed:?} {again:?}");
    assert!(parsed.nanos == 0 || (parsed.nanos < 0) == text.starts_with('-'));
    true
}

fn network(text: &str) -> bool {
    let Ok(network) = text.parse::<Network>() else { return false };
    let (address, bits): (IpAddr, u8) = network.into();
    assert!(Network::try_from((address, bits)).is_ok_and(|again| again == network));
    assert!(network.contains(address) || address != address.to_canonical());
    true
}

fn join_address(text: &str) -> bool {
    let parsed = text.parse::<JoinAddress>();
    parsed
        .inspect(|address| assert!(address.to_string() == text && !text.contains(char::is_whitespace)))
        .is_ok()
}

fn gossip_key(text: &str) -> bool {
    let Ok(key) = Key::parse(text) else { return false };
    assert!(
        [16, 24, 32].contains(&key.bytes().len())
            && Key::parse(&key.base64()).is_ok_and(|again| again == key)
    );
    true
}

/// Expands the template of a prepared query. Its regular expression is in the second line.
fn template(text: &str) -> bool {
    const NAME: &str = "t-web-é";
    let (service, regexp) = text.split_once('\n').unwrap_or((text, ""));
    let mut query = Query { id: uuid::Uuid::from_u128(1), name: "t-".into(), ..Query::default() };
    (query.template.kind, query.template.regexp) = ("name_prefix_match".into(), regexp.into());
    query.service.service = service.into();
    let mut catalog = Catalog::default();
    if query.check_template().is_err()
        || catalog.apply(Command::Query(QueryWrite::Create(query.into()))).0.is_err()
    {
        return false;
    }
    let expanded = catalog.find_query(NAME).expect("the template matches its prefix").service.service.clone();
    let variables = service.matches("${").count();
    assert!(
        expanded.len() <= service.len() + variables * NAME.len() && (variables > 0 || *expanded == *service)
    );
    variables > 0
}

//! `/v1/agent/dns/history`: the DNS queries that this agent has answered in the last hour.

use chrono::{DateTime, SecondsFormat};

use crate::http::{
    request::Call,
    response::{Json, Outcome, Reply},
    routing::{Enterprise, FILTERED, Requirement::ReadOwn, Route},
};
use lictor_catalog::{
    Authorization,
    acl::{Operation, Resource, Right},
};
use lictor_dns::{Disclosure, HISTORY_INTERVAL_SECS, HistoryInterval, NameCount, display_name};

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/dns/history", ReadOwn(Resource::Agent), |call| Box::pin(history(call)))
        .rejects(Enterprise::None)];

/// Maximum number of names in each list. Less frequent ones are left out.
const NAMES_MAX: usize = 20;

async fn history(call: Call) -> Outcome {
    let (report, reader) = call.api.dns.history();
    let mut is_filtered = false;
    let mut readable = |names: Vec<NameCount>| -> Vec<NameCount> {
        let is_readable = |(name, _): &NameCount| {
            let is_readable =
                call.authorization.as_ref().is_none_or(|it| may_read(it, &reader.disclosure(name)));
            is_filtered |= !is_readable;
            is_readable
        };
        names.into_iter().filter(is_readable).take(NAMES_MAX).collect()
    };
    let (names, missing_names) = (readable(report.names), readable(report.missing_names));
    let reply = Reply::json(|json: &mut Json| {
        json.object(|json| {
            json.key("IntervalSeconds").number(HISTORY_INTERVAL_SECS);
            json.key("Intervals")
                .list(|json| report.intervals.iter().for_each(|it| write_interval(json, it)));
            json.key("Names").list(|json| names.iter().for_each(|name| write_name(json, name)));
            json.key("MissingNames")
                .list(|json| missing_names.iter().for_each(|name| write_name(json, name)));
        });
    });
    Ok(if is_filtered { reply.with_static(FILTERED, "true") } else { reply })
}

/// Returns whether a caller may see a queried name.
pub fn may_read(caller: &Authorization, disclosure: &Disclosure) -> bool {
    let named = |resource, name: &str| caller.may(&Right::new(resource, Operation::Read, name));
    match disclosure {
        Disclosure::Nothing => true,
        Disclosure::Service(name) => named(Resource::Service, name),
        Disclosure::Node(name) => named(Resource::Node, name),
        Disclosure::Query(name) => named(Resource::Query, name),
        Disclosure::AnyNode => caller.may_all(Resource::Node, Operation::Read),
        Disclosure::AnyHost => caller.may_read_services(),
        Disclosure::AnyName => caller.may_read_services() && caller.may_all(Resource::Query, Operation::Read),
        Disclosure::QueryId => caller.may_all(Resource::Acl, Operation::Write),
    }
}

fn write_interval(json: &mut Json, interval: &HistoryInterval) {
    let start = i64::try_from(interval.start_secs).ok().and_then(|secs| DateTime::from_timestamp(secs, 0));
    json.object(|json| {
        json.key("Start").text(&start.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true));
        json.key("Responses")
            .object(|json| interval.responses.iter().for_each(|(code, count)| json.key(code).number(*count)));
    });
}

fn write_name(json: &mut Json, (name, count): &NameCount) {
    json.object(|json| {
        json.key("Name").text(&display_name(name));
        json.key("Count").number(*count);
    });
}

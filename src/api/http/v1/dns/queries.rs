//! `/v1/agent/dns/queries`: the latest DNS queries that this agent has answered.

use chrono::SecondsFormat;

use super::history::may_read;
use crate::http::{
    request::Call,
    response::{Json, Outcome, Reply},
    routing::{Enterprise, FILTERED, Requirement::ReadOwn, Route},
};
use lictor_catalog::acl::Resource;
use lictor_dns::{RecordedQuery, Response, display_name};

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/dns/queries", ReadOwn(Resource::Agent), |call| Box::pin(queries(call)))
        .rejects(Enterprise::None)];

/// Maximum number of records of each response. Further ones are only counted.
const RECORDS_MAX: usize = 3;

async fn queries(call: Call) -> Outcome {
    let (listed, reader) = call.api.dns.latest_queries();
    let caller = call.authorization.as_ref();
    let is_readable = |name: &[u8]| caller.is_none_or(|caller| may_read(caller, &reader.disclosure(name)));
    let queries: Vec<_> = listed.queries.iter().filter(|query| is_readable(&query.name)).collect();
    // The address of a client may be that of any host, and records may name any node or service.
    let has_details = caller.is_none_or(|caller| caller.may_read_services());
    let reply = Reply::json(|json: &mut Json| {
        json.object(|json| {
            json.key("Since").text(&listed.since.to_rfc3339_opts(SecondsFormat::Secs, true));
            json.key("HasGaps").flag(listed.has_gaps);
            json.key("Queries")
                .list(|json| queries.iter().for_each(|query| write_query(json, query, has_details)));
        });
    });
    let is_filtered = !has_details || queries.len() < listed.queries.len();
    Ok(if is_filtered { reply.with_static(FILTERED, "true") } else { reply })
}

fn write_query(json: &mut Json, query: &RecordedQuery, has_details: bool) {
    json.object(|json| {
        json.key("Time").text(&query.time.to_rfc3339_opts(SecondsFormat::Millis, true));
        json.key("Name").text(&display_name(&query.name));
        json.key("Type").text(&query.record_type);
        json.key("Transport").text(query.transport);
        json.key("Status").text(query.status);
        if let Some(waited) = query.waited {
            json.key("WaitedMicroseconds").number(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX));
        }
        if !has_details {
            return;
        }
        let response = Response::read(&query.response);
        json.key("Client").text(&query.client.to_string());
        json.key("AnswersTotal").number(query.answers);
        json.key("Answers")
            .list(|json| response.answers.iter().take(RECORDS_MAX).for_each(|it| json.text(&it.data)));
        json.key("Errors").list(|json| response.extended_errors.iter().for_each(|it| json.text(&it.text)));
    });
}

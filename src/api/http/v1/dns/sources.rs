//! `/v1/agent/dns/sources`: the zones, the recursors and the cache from which this agent answers DNS queries.

use std::net::IpAddr;

use crate::http::{
    request::Call,
    response::{Json, Outcome, Reply},
    routing::{Enterprise, Requirement::ReadOwn, Route},
};
use lictor_catalog::acl::Resource;
use lictor_dns::{RecursorStatus, Sources, StaticZoneStatus, display_name};

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/dns/sources", ReadOwn(Resource::Agent), |call| Box::pin(sources(call)))
        .rejects(Enterprise::None)];

async fn sources(call: Call) -> Outcome {
    let Sources { settings, zones, recursors, cache } = call.api.dns.sources();
    Ok(Reply::json(|json: &mut Json| {
        json.object(|json| {
            let domains = [&settings.domain].into_iter().chain(&settings.alt_domain);
            json.key("Domains").list(|json| domains.for_each(|domain| json.text(domain)));
            json.key("Signed").flag(settings.dnssec.is_some());
            json.key("Transfers").flag(settings.transfer.is_some());
            let networks = settings.reverse.iter().map(|network| <(IpAddr, u8)>::from(*network));
            json.key("ReverseNetworks")
                .list(|json| networks.for_each(|(ip, bits)| json.text(&format!("{ip}/{bits}"))));
            json.key("Fallback")
                .list(|json| settings.fallback.iter().for_each(|server| json.text(&server.to_string())));
            json.key("Zones").list(|json| zones.iter().for_each(|zone| write_zone(json, zone)));
            json.key("Recursors").list(|json| recursors.iter().for_each(|it| write_recursor(json, it)));
            json.key("Cache").object(|json| {
                json.key("Entries").number(cache.entries as u64);
                json.key("Bytes").number(cache.bytes as u64);
                json.key("BytesMax").number(settings.recursion.cache_bytes_max as u64);
                json.key("Hits").number(cache.hits);
                json.key("Misses").number(cache.misses);
            });
        });
    }))
}

fn write_zone(json: &mut Json, zone: &StaticZoneStatus) {
    json.object(|json| {
        json.key("Name").text(&display_name(&zone.name));
        json.key("BuiltIn").flag(zone.is_builtin);
        json.key("Loaded").flag(zone.content.is_some());
        if let Some((serial, records)) = zone.content {
            json.key("Serial").number(serial);
            json.key("Records").number(records as u64);
        }
    });
}

fn write_recursor(json: &mut Json, status: &RecursorStatus) {
    json.object(|json| {
        json.key("Address").text(&status.recursor.to_string());
        json.key("Domain").text(&display_name(&status.domain));
        json.key("HasResponded").flag(status.has_responded);
        json.key("Failures").number(status.failures);
    });
}

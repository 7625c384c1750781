//! Answers queries for names outside the catalog's zones: from reverse zones or static zones, or through recursors.

use super::{
    Forwarding, NOT_READY, Name, Responder, ResponseLimits, View, WaitsFor,
    from_catalog::{EMPTY_CATALOG, plain_context},
    from_zone::ZoneQuery,
    request::RecursionPolicy,
    reverse::Reverse,
};
use crate::{
    CatalogState, QueryKind, Settings,
    protocol::{
        AA, Ede, QUESTION_AT, Query, Rcode, ResponseWriter,
        message::{class, kind},
        response_writer::put_refusal,
    },
    zones::Served,
};

const NOT_OURS: Ede = Ede { code: 20, text: "not in a zone of this server, and no recursors are configured" };
const RECURSION_DENIED: Ede = Ede { code: 18, text: "recursion is not allowed for your address" };

impl Responder {
    /// Answers a query for a name outside the catalog's zones. PTR records of registered addresses come
    /// first, then static zones, then reverse zones. Queries for all other names go to the recursors.
    pub(super) fn answer_outside(
        &mut self,
        view: &View,
        query: &Query,
        name: &Name,
        limits: &ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        let settings = view.settings;
        let forwards = self.forwarding == Forwarding::All
            || (self.forwarding == Forwarding::OtherDatacenters && view.state == CatalogState::Forwarded);
        self.query_kind = QueryKind::Outside;
        let is_in = matches!(query.qclass, class::IN | class::ANY);
        let is_apex = |zone: &Served| zone.as_ref().is_some_and(|zone| zone.depth_of(name) == 0);
        let served = view.zones.find(name, query.qtype).filter(|zone| {
            is_in && self.zones.split(name).is_none() && !(limits.is_for_parent(query) && is_apex(zone))
        });
        let reverse = Reverse::parse(name, &settings.reverse).filter(|_| is_in);
        let former = view.former.and_then(|_| view.for_former_address(reverse?.address()?));
        let view = former.as_ref().unwrap_or(view);
        // All other reverse names go to the recursors, whatever the catalog contains.
        let needs_catalog =
            reverse.is_some_and(|reverse| reverse.is_address() || reverse.zone.is_some() || served.is_some());
        let is_incomplete = needs_catalog && view.state == CatalogState::Incomplete;
        let has_alternative = served.is_some() || reverse.is_some_and(|reverse| reverse.zone.is_none());
        if needs_catalog && view.catalog.is_none() {
            self.query_kind = QueryKind::Reverse;
            if forwards {
                return Some(WaitsFor::ReverseName);
            }
            if is_incomplete {
                return Some(WaitsFor::CompleteCatalog { has_alternative });
            }
            put_refusal(out, query, limits, Rcode::ServFail, 0, Some(NOT_READY));
            return None;
        }
        let catalog = view.catalog.or_else(|| forwards.then_some(&*EMPTY_CATALOG));
        let context = catalog
            .map(|catalog| plain_context(view, (catalog, forwards), &self.zones, (query, name), limits));
        let known = reverse.as_ref().zip(context.as_ref());
        let ptr = known.and_then(|(reverse, context)| context.ptr(reverse));
        let exists =
            self.reverse_exists || known.is_some_and(|(reverse, context)| context.reverse_exists(reverse));
        if is_incomplete && !forwards && ptr.is_none() && !exists {
            self.query_kind = QueryKind::Reverse;
            return Some(WaitsFor::CompleteCatalog { has_alternative });
        }
        self.reverse_without_ptr = (reverse.is_some() && ptr.is_none()).then_some(exists);
        if let (Some(zone), None) = (served, &ptr) {
            self.query_kind = QueryKind::StaticZone;
            let zone_query = ZoneQuery { view, query, name, limits, context, exists };
            return zone_query.write_response(zone.as_deref(), &mut self.random, out);
        }
        // The name of a registered address outside the configured networks is a zone of its own.
        let zone = reverse
            .and_then(|reverse| reverse.zone.or((exists && reverse.is_address()).then_some(0)))
            .filter(|label| *label > 0 || !limits.is_for_parent(query));
        let Some((label, context)) = zone.zip(context) else {
            let waits_for = forward_or_refuse(settings, query, limits, out);
            if waits_for.is_some() {
                self.query_kind = QueryKind::Recursion;
            }
            return waits_for;
        };
        self.query_kind = QueryKind::Reverse;
        if kind::TRANSFERS.contains(&query.qtype) {
            put_refusal(out, query, limits, Rcode::NotImp, AA, None);
            return None;
        }
        let mut answer = ptr.unwrap_or_else(|| context.reverse_zone_answer(label == 0, exists));
        view.mark_stale(&mut answer);
        let zone_at = QUESTION_AT + name.offset(label);
        ResponseWriter { query, settings, limits, zone_at, answer: &answer }.write(out);
        None
    }
}

/// Defers a query for a name outside our zones if the client may use recursion. Otherwise writes a REFUSED
/// response.
fn forward_or_refuse(
    settings: &Settings,
    query: &Query,
    limits: &ResponseLimits,
    out: &mut Vec<u8>,
) -> Option<WaitsFor> {
    let ede = match limits.recursion {
        RecursionPolicy::Allowed if settings.recursion.recursors_for(query.name).is_empty() => Some(NOT_OURS),
        RecursionPolicy::Allowed if query.is_whole() && !kind::NEVER_FORWARDED.contains(&query.qtype) => {
            return Some(WaitsFor::Recursors);
        }
        RecursionPolicy::Allowed => None,
        RecursionPolicy::Denied => Some(RECURSION_DENIED),
        RecursionPolicy::NoRecursors => Some(NOT_OURS),
    };
    put_refusal(out, query, limits, Rcode::Refused, 0, ede);
    None
}

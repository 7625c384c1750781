//! Answers queries for names outside the catalog's zones: from reverse zones or static zones, or through recursors.

use super::{
    Attempt, Forwarding, NOT_READY, Name, Progress, Responder, ResponseLimits, View, WaitsFor,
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
    ) -> Attempt {
        let settings = view.settings;
        let forwards = self.forwarding == Forwarding::All
            || (self.forwarding == Forwarding::OtherDatacenters && view.state == CatalogState::Forwarded);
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
            let progress = if forwards {
                Progress::Deferred(WaitsFor::ReverseName)
            } else if is_incomplete {
                Progress::Deferred(WaitsFor::CompleteCatalog { has_alternative })
            } else {
                put_refusal(out, query, limits, Rcode::ServFail, 0, Some(NOT_READY));
                Progress::Written
            };
            return Attempt::new(QueryKind::Reverse, progress);
        }
        let catalog = view.catalog.or_else(|| forwards.then_some(&*EMPTY_CATALOG));
        let context = catalog
            .map(|catalog| plain_context(view, (catalog, forwards), &self.zones, (query, name), limits));
        let known = reverse.as_ref().zip(context.as_ref());
        let ptr = known.and_then(|(reverse, context)| context.ptr(reverse));
        let exists =
            self.reverse_exists || known.is_some_and(|(reverse, context)| context.reverse_exists(reverse));
        if is_incomplete && !forwards && ptr.is_none() && !exists {
            let waits_for = WaitsFor::CompleteCatalog { has_alternative };
            return Attempt::new(QueryKind::Reverse, Progress::Deferred(waits_for));
        }
        let reverse_without_ptr = (reverse.is_some() && ptr.is_none()).then_some(exists);
        if let (Some(zone), None) = (served, &ptr) {
            let zone_query =
                ZoneQuery { view, query, name, catalog_zones: &self.zones, limits, context, exists };
            let waits_for = zone_query.write_response(zone.as_deref(), &mut self.random, out);
            let progress = waits_for.map_or(Progress::Written, Progress::Deferred);
            return Attempt { kind: QueryKind::StaticZone, progress, reverse_without_ptr };
        }
        // The name of a registered address outside the configured networks is a zone of its own.
        let zone = reverse
            .and_then(|reverse| reverse.zone.or((exists && reverse.is_address()).then_some(0)))
            .filter(|label| *label > 0 || !limits.is_for_parent(query));
        let Some((label, context)) = zone.zip(context) else {
            let progress = forward_or_refuse(settings, query, limits, self.is_for_alias, out);
            let kind = if progress.is_deferred() { QueryKind::Recursion } else { QueryKind::Outside };
            return Attempt { kind, progress, reverse_without_ptr };
        };
        if kind::TRANSFERS.contains(&query.qtype) {
            put_refusal(out, query, limits, Rcode::NotImp, AA, None);
        } else {
            let mut answer = ptr.unwrap_or_else(|| context.reverse_zone_answer(label == 0, exists));
            view.mark_stale(&mut answer);
            let zone_at = QUESTION_AT + name.offset(label);
            ResponseWriter { query, settings, limits, zone_at, answer: &answer }.write(out);
            if only_fills_gap(view, query, limits) {
                let waits_for = WaitsFor::FormerName { otherwise: std::mem::take(out) };
                return Attempt::new(QueryKind::Reverse, Progress::Deferred(waits_for));
            }
        }
        Attempt { kind: QueryKind::Reverse, progress: Progress::Written, reverse_without_ptr }
    }
}

/// Returns whether the catalog answers a reverse name only if the inherited name servers have no record for it.
pub(crate) fn only_fills_gap(view: &View, query: &Query, limits: &ResponseLimits) -> bool {
    let settings = view.settings;
    if !settings.host.has_inherited_recursors || !limits.allows_recursion() || query.qtype != kind::PTR {
        return false;
    }
    let name = Name::new(query.name);
    Reverse::parse(&name, &settings.reverse).is_some_and(|reverse| reverse.zone.is_none())
        && view.zones.find(&name, query.qtype).is_none()
        && settings.recursion.forward.find(query.name).is_none()
}

/// Defers a query for a name outside our zones if the client may use recursion. Otherwise writes a REFUSED
/// response.
fn forward_or_refuse(
    settings: &Settings,
    query: &Query,
    limits: &ResponseLimits,
    is_for_alias: bool,
    out: &mut Vec<u8>,
) -> Progress {
    let recursion = &settings.recursion;
    let has_recursors =
        recursion.resolves(query.name) || is_for_alias && !recursion.recursors_for(query.name).is_empty();
    let ede = match limits.recursion {
        RecursionPolicy::Allowed if !has_recursors => Some(NOT_OURS),
        RecursionPolicy::Allowed if query.is_whole() && !kind::NEVER_FORWARDED.contains(&query.qtype) => {
            return Progress::Deferred(WaitsFor::Recursors);
        }
        RecursionPolicy::Allowed => None,
        RecursionPolicy::Denied => Some(RECURSION_DENIED),
        RecursionPolicy::NoRecursors => Some(NOT_OURS),
    };
    put_refusal(out, query, limits, Rcode::Refused, 0, ede);
    Progress::Written
}

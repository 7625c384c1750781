//! Answers the queries of validating resolvers if the zone is signed: its keys, and responses with signatures.

use std::mem;

use super::{
    Attempt, CatalogZones, Client, DatacenterLabels, DatacenterPosition, Lookup, Name, NamePart, Progress,
    Responder, ResponseLimits, Transport, View, WaitsFor, context::NONE_HEALTHY, request::STALE_NXDOMAIN,
};
use crate::{
    fast,
    protocol::{
        Answer, Data, Item, Owner, QUESTION_AT, Query, Rcode, Record, ResponseWriter,
        message::{class, kind},
        raw_record::has_extended_error,
    },
    select::Rules,
    settings::Settings,
    sign::{self, Draw, keys::ZoneKeys},
    stats::QueryKind,
};
use lictor_catalog::{Catalog, fold};

const DNSKEY_TTL_SECS: u32 = 300;
/// A response with less free space may lack instances that did not fit.
const FULL_MARGIN_BYTES: usize = 200;
/// Size that a response may have without its signatures, however large these are.
const UNSIGNED_BYTES_MIN: usize = 256;
/// Maximum number of prepared queries that are searched for one response. With more, any name may be the parent of one.
const QUERIES_MAX: usize = 256;

impl Responder {
    /// Like [`Responder::answer_unsigned`], for a query for which [`Query::concerns_keys`] is true.
    #[inline(never)]
    pub(crate) fn answer_signed(
        &mut self,
        keys: &ZoneKeys,
        view: &View,
        client: &Client,
        query: &Query,
        out: &mut Vec<u8>,
    ) -> Attempt {
        let (settings, name) = (view.settings, &Name::new(query.name));
        self.update_zones(settings);
        let limits = &ResponseLimits::new(settings, client, query);
        let Some(depth) = signed_depth(&self.zones, settings, query, name, limits) else {
            return self.answer_unsigned(view, client, query, out);
        };
        let has_do = query.edns.is_some_and(|edns| edns.dnssec_ok);
        let (apex, now) = (name.from(depth), sign::now());
        let (key, draw) = sign::with_signer(|signer| {
            let key = signer.query_key(name, query.qtype, limits);
            (key, signer.reuse.next(key, now.instant, &mut self.random).filter(|_| self.signs))
        });
        // The response to ANY has up to three record sets.
        let sets = usize::from(has_do) * if query.qtype == kind::ANY { 3 } else { 1 };
        let reserved_bytes = sets * sign::rrsig_bytes(settings, name, apex);
        let reserved_bytes = reserved_bytes.min(limits.bytes_max - UNSIGNED_BYTES_MIN);
        let mut attempt = if depth == 0 && query.qtype == kind::DNSKEY {
            put_keys(out, keys, query, settings, limits);
            Attempt::new(QueryKind::Zone, Progress::Written)
        } else if has_do && has_asterisk(name) {
            self.put_no_such_name(view, query, name, limits, out);
            Attempt::new(QueryKind::Other, Progress::Written)
        } else {
            self.answer_with_draw(view, client, query, draw, reserved_bytes, out)
        };
        if attempt.progress.is_deferred() || !has_do || !self.signs {
            return attempt;
        }
        let records = usize::from(u16::from_be_bytes([out[6], out[7]]));
        let is_full = out.len() + reserved_bytes + FULL_MARGIN_BYTES > limits.bytes_max
            || records >= limits.answers_max
            || records == settings.a_record_limit;
        let is_choice = records > 0 && matches!(query.qtype, kind::A | kind::AAAA | kind::SRV | kind::ANY);
        let is_repeated = is_choice && draw.is_some_and(|draw| draw.is_repeated);
        let rotation = if is_repeated { self.random.usize(..records) } else { 0 };
        let is_parent = is_parent((settings, &self.zones), view.catalog, true, name, out);
        let request = sign::Request {
            keys,
            settings,
            query,
            name,
            apex,
            limits,
            now,
            rotation,
            is_parent,
            has_waited: false,
        };
        let outcome = sign::with_signer(|signer| signer.sign(&request, out));
        self.stats.count_signing(outcome.created());
        match outcome {
            sign::Outcome::Done { created: 1.. }
                if is_choice && is_full && self.is_in_random_order(view, name, attempt.kind) =>
            {
                sign::with_signer(|signer| signer.reuse.add(key, records, now.instant));
            }
            sign::Outcome::Done { .. } => {}
            sign::Outcome::OverBudget(_) if client.transport == Transport::Udp => request.put_truncated(out),
            sign::Outcome::OverBudget(_) => {
                attempt.progress = Progress::Deferred(WaitsFor::Signature { unsigned: mem::take(out) });
            }
        }
        attempt
    }

    /// Answers a query with the seed of `draw`, and leaves space for signatures.
    fn answer_with_draw(
        &mut self,
        view: &View,
        client: &Client,
        query: &Query,
        draw: Option<Draw>,
        reserved_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Attempt {
        let random = draw.map(|draw| mem::replace(&mut self.random, fastrand::Rng::with_seed(draw.seed)));
        self.reserved_bytes = reserved_bytes;
        let attempt = self.answer_unsigned(view, client, query, out);
        self.reserved_bytes = 0;
        if let Some(random) = random {
            self.random = random;
        }
        attempt
    }

    /// Returns whether the response has instances whose order may be changed. A prepared query may sort them.
    fn is_in_random_order(&self, view: &View, name: &Name, kind: QueryKind) -> bool {
        let lookup = self.zones.split(name).map(|depth| self.zones.own.parse(name, depth));
        let (Some(Lookup::Query(part)), Some(catalog)) = (lookup, view.catalog) else {
            return kind == QueryKind::Service;
        };
        let mut text = String::new();
        name.write_text(&part, &mut text);
        catalog.find_query(&text).is_ok_and(|query| query.service.near.is_empty())
    }
}

/// Returns the number of labels to the left of the signed zone. `None` if that zone does not answer the query.
pub fn signed_depth(
    zones: &CatalogZones,
    settings: &Settings,
    query: &Query,
    name: &Name,
    limits: &ResponseLimits,
) -> Option<usize> {
    let depth = settings.authority.selected_depth(name, zones.split(name)?)?;
    let is_valid =
        matches!(query.qclass, class::IN | class::ANY) && query.edns.is_none_or(|it| it.version == 0);
    (is_valid && (depth > 0 || !limits.is_for_parent(query))).then_some(depth)
}

/// Returns whether a response is NXDOMAIN although names below its name may exist: those of subsets, of tags, and of
/// prepared queries with dots. `catalog` is `None` if the agent has none. Unless `has_all_queries` is set, it may lack
/// prepared queries.
pub fn is_parent(
    (settings, zones): (&Settings, &CatalogZones),
    catalog: Option<&Catalog>,
    has_all_queries: bool,
    name: &Name,
    response: &[u8],
) -> bool {
    let is_nxdomain = response.get(3).is_some_and(|flags| flags & 0xf == Rcode::NxDomain as u8);
    let Some(depth) = zones.split(name).filter(|_| is_nxdomain && !has_asterisk(name)) else { return false };
    let has_rules = |catalog: &Catalog, lookup: &Lookup| {
        matches!(lookup, Lookup::Service { tag: None, .. })
            && Rules::find(catalog, (zones.own.name(), false), (name, depth), lookup).is_some()
    };
    // A server adds the first error for each name with traffic rules. In a stale response, the second one replaces it.
    let may_be_service = || has_extended_error(response, &[NONE_HEALTHY, STALE_NXDOMAIN]);
    let has_tag =
        |lookup: &Lookup| matches!(lookup, Lookup::Service { tag: Some(tag), .. } if !tag.underscored);
    let text = |part: &NamePart| {
        let mut text = String::new();
        name.write_text(part, &mut text);
        text
    };
    match (zones.own.parse(name, depth), catalog) {
        (Lookup::Service { service, .. }, _) if service.is_protocol(name) => true,
        // Longer tags may exist in catalogs that this agent cannot search.
        (lookup, _)
            if has_tag(&lookup) && !(settings.failover.is_empty() && settings.fallback.is_empty()) =>
        {
            true
        }
        (ref lookup @ Lookup::Service { ref service, tag: Some(ref tag), .. }, Some(catalog))
            if !tag.underscored =>
        {
            let entry = catalog.service(&text(service)).map(|entry| fast::at_port(entry, name, lookup));
            entry.is_some_and(|entry| fast::has_names_below(entry, &text(tag)))
        }
        (Lookup::Query(part), Some(catalog)) if has_all_queries => {
            let text = text(&part);
            let is_below = |other: &str| fold(other).strip_suffix(&*text).is_some_and(|it| it.ends_with('.'));
            let mut queries = catalog.queries().enumerate();
            queries.any(|(at, query)| at == QUERIES_MAX || query.is_template() || is_below(&query.name))
        }
        (Lookup::Query(_), _) => true,
        // The name may be that of a prepared query in another datacenter.
        (Lookup::Unknown, _) if depth > 2 && name.label(depth - 2) == b"query" => true,
        // All datacenters have the same config entries, so this catalog also has the rules of the others.
        (Lookup::Unknown, Some(catalog)) => DatacenterPosition::find(name, depth).is_some_and(|position| {
            let labels = DatacenterLabels::new(&String::from_utf8_lossy(name.label(position.label)));
            let lookup = labels.parse(name, depth);
            (position.is_certain || may_be_service()) && has_rules(catalog, &lookup)
                || has_tag(&lookup) && may_be_service()
        }),
        (lookup, Some(catalog)) => has_rules(catalog, &lookup),
        (_, None) => may_be_service(),
    }
}

/// Returns whether a name has the label `*`. Such a name must not exist in a signed zone, because validators would take its
/// signature for that of a wildcard, which is valid for all missing names beside it (RFC 4035 §5.3.4).
fn has_asterisk(name: &Name) -> bool {
    (0..name.count()).any(|at| name.label(at) == b"*")
}

/// Writes the response with the DNSKEY records. It does not depend on the catalog.
fn put_keys(out: &mut Vec<u8>, keys: &ZoneKeys, query: &Query, settings: &Settings, limits: &ResponseLimits) {
    let items = keys.records().iter().map(|wire| {
        let data = Data::Whole { kind: kind::DNSKEY, wire: wire.clone() };
        Item::new(Record { owner: Owner::Question, ttl_secs: DNSKEY_TTL_SECS, data })
    });
    let answer = &Answer { items: items.collect(), ..Answer::default() };
    ResponseWriter { query, settings, limits, zone_at: QUESTION_AT, answer }.write(out);
}

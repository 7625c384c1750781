//! Answers the queries of validating resolvers if the zone is signed: its keys, and responses with signatures.

use std::mem;

use super::{
    Attempt, CatalogZones, Client, Forwarding, Lookup, Name, Progress, Responder, ResponseLimits, Rights,
    Transport, View, WaitsFor,
    parents::{has_asterisk, is_parent},
};
use crate::{
    protocol::{
        Answer, Data, Item, Owner, QUESTION_AT, Query, Record, ResponseWriter,
        message::{class, kind},
    },
    settings::Settings,
    sign::{self, Draw, keys::ZoneKeys},
    stats::QueryKind,
};

const DNSKEY_TTL_SECS: u32 = 300;
/// A response with less free space may lack instances that did not fit.
const FULL_MARGIN_BYTES: usize = 200;
/// Size that a response may have without its signatures, however large these are.
const UNSIGNED_BYTES_MIN: usize = 256;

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
        // With access control, the replica of a client agent lacks the prepared queries that its token may not read.
        let has_all_queries =
            view.rights == Rights::Unlimited || self.forwarding == Forwarding::OtherDatacenters;
        let is_parent = is_parent((settings, &self.zones), view.catalog, has_all_queries, name, out);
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

/// Writes the response with the DNSKEY records. It does not depend on the catalog.
fn put_keys(out: &mut Vec<u8>, keys: &ZoneKeys, query: &Query, settings: &Settings, limits: &ResponseLimits) {
    let items = keys.records().iter().map(|wire| {
        let data = Data::Whole { kind: kind::DNSKEY, wire: wire.clone() };
        Item::new(Record { owner: Owner::Question, ttl_secs: DNSKEY_TTL_SECS, data })
    });
    let answer = &Answer { items: items.collect(), ..Answer::default() };
    ResponseWriter { query, settings, limits, zone_at: QUESTION_AT, answer }.write(out);
}

//! Writes responses for services from precomputed tables.

use super::{
    AnswerContext, Lookup, ResponseLimits,
    request::{STALE, STALE_TTL_SECS},
};
use crate::{
    fast,
    protocol::{AA, Answer, QUESTION_AT, Query, Rcode, TC, response_writer::put_question, wire},
};
use lictor_catalog::ServiceEntry;

/// A query for a service, and what its response depends on.
pub struct ServiceQuery<'a, 'q> {
    pub context: &'q AnswerContext<'a>,
    pub query: &'q Query<'q>,
    pub limits: &'q ResponseLimits,
    /// Position of the zone's name in the message.
    pub zone_at: usize,
    /// Whether the response must be marked as stale.
    pub stale: bool,
}

impl ServiceQuery<'_, '_> {
    /// Writes the response from the tables of the service or the prepared query, and returns `None`. If the tables are
    /// not sufficient, returns the answer instead.
    #[inline]
    pub fn write_or_answer(
        &self,
        lookup: &Lookup,
        (service, prepared): (Option<&ServiceEntry>, Option<&lictor_catalog::Query>),
        texts: &[String; 2],
        writer: &mut fast::Writer,
        random: &mut fastrand::Rng,
        out: &mut Vec<u8>,
    ) -> Option<Answer> {
        match (service, prepared) {
            (Some(service), _) => self.context.draw_for_service(service, lookup, texts, |service, wanted| {
                self.write_wanted(service, wanted, writer, random, out)
            }),
            (None, Some(prepared)) => self.write_prepared(prepared, writer, random, out),
            (None, None) => Some(self.context.answer(lookup, random)),
        }
    }

    /// Writes the whole response to `out` from precomputed records. If that is not possible, returns what
    /// [`AnswerContext::drawn_answer`] needs to build the response.
    #[inline]
    pub fn write_wanted<'s>(
        &self,
        service: &'s ServiceEntry,
        wanted: &fast::Wanted,
        writer: &mut fast::Writer,
        random: &mut fastrand::Rng,
        out: &mut Vec<u8>,
    ) -> fast::Outcome<'s> {
        let ServiceQuery { context, query, limits, zone_at, stale } = *self;
        let settings = context.settings;
        let kind = fast::Kind::new(query.qtype);
        let records_max = match (kind, settings.a_record_limit) {
            (fast::Kind::Srv, _) | (_, 0) => usize::MAX,
            (_, limit) => limit,
        };
        let (ede, ttl_max) = if stale { (Some(STALE), STALE_TTL_SECS) } else { (None, u32::MAX) };
        let opt_bytes = limits.opt.map_or(0, |opt| opt.bytes() + ede.map_or(0, |ede| ede.bytes()));
        out.clear();
        put_question(out, query, limits, Rcode::NoError, AA);
        let request = fast::Request {
            service,
            tag: (!wanted.tag.is_empty()).then_some(wanted.tag),
            origin: wanted.origin.as_ref(),
            kind,
            addresses: context.addresses,
            only_passing: wanted.only_passing,
            answers_max: limits.answers_max.min(records_max),
            bytes_max: limits.bytes_max - opt_bytes,
            ttl_secs: wanted.ttl_secs.min(ttl_max),
            zone: &query.name[zone_at - QUESTION_AT..],
            zone_at,
            node_tail: &context.datacenter.node_tail,
            address_tail: &context.datacenter.address_tail,
            node_meta_txt: settings.node_meta_txt,
            compress: !settings.disable_compression,
        };
        let outcome = writer.write(&request, out, random);
        if let fast::Outcome::Written { answers, additional, cut } = outcome {
            if cut && (settings.enable_truncate || answers == 0) {
                out[2] |= TC;
            }
            wire::put_count(out, 1, answers);
            wire::put_count(out, 3, additional + u16::from(limits.opt.is_some()));
            if let Some(opt) = &limits.opt {
                wire::put_opt(out, opt, Rcode::NoError, ede);
            }
        }
        outcome
    }
}

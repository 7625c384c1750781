//! Answers DNS queries for the names of prepared queries.

use std::borrow::Cow;

use super::{
    AnswerContext, NamePart, Rights,
    context::{secs, shuffle_by_weight},
    service_query::ServiceQuery,
};
use crate::{
    fast,
    protocol::{Answer, Ede, Rcode},
};
use lictor_catalog::{Caller, Criteria, Instance, Query, QueryNotFound, ServiceEntry, Source, fold};

const TEMPLATE_BY_ID: Ede = Ede { code: 0, text: "a query template can only be executed by name, not by ID" };

impl<'a> AnswerContext<'a> {
    /// Returns the prepared query for a name. `text` is a buffer.
    pub(crate) fn find_query(
        &self,
        part: &NamePart,
        text: &mut String,
    ) -> Result<Cow<'a, Query>, QueryNotFound> {
        if let Some(query) = self.prepared_query {
            return Ok(Cow::Borrowed(query));
        }
        self.name.write_text(part, text);
        self.catalog.borrow_query(text)
    }

    /// Returns whether this catalog is sufficient to execute the prepared query with a name.
    pub(crate) fn has_query(&self, part: &NamePart) -> bool {
        self.is_right_query(self.find_query(part, &mut String::new()).ok().as_deref())
    }

    /// Returns whether a server would find the same prepared query, or none either. A replica lacks the prepared queries
    /// that its token may not read. A matching template is not sufficient, because one with a longer name may be
    /// missing.
    pub(crate) fn is_right_query(&self, found: Option<&Query>) -> bool {
        let has_all = !self.is_replica || self.rights == Rights::Unlimited;
        has_all || self.prepared_query.is_some() || found.is_some_and(|query| !query.is_template())
    }

    /// Returns the instances that a prepared query finds, without precomputed tables. They are in random order, unless
    /// the query sorts them by distance.
    pub(crate) fn query(&self, part: &NamePart, random: &mut fastrand::Rng) -> Answer {
        let query = match self.find_query(part, &mut String::new()) {
            Ok(query) => query,
            // `_tcp.query` is the parent of `_geo-pay._tcp.query` and therefore exists (RFC 8020).
            Err(QueryNotFound::Unknown) if part.labels.len() == 1 && self.name.label(0).starts_with(b"_") => {
                return self.no_data();
            }
            Err(QueryNotFound::Unknown) => return self.no_such_name(),
            Err(QueryNotFound::TemplateById) => {
                return Answer {
                    rcode: Some(Rcode::ServFail),
                    ede: Some(TEMPLATE_BY_ID),
                    ..Answer::default()
                };
            }
        };
        let caller = Caller { node: self.agent_node().into(), address: self.source, ..Caller::default() };
        let source = Source { caller, near: "" };
        let service = self.catalog.service_by(query.service.access(), &fold(&query.service.service));
        let criteria = Criteria::Query(&query.service);
        let service = service.map(|service| self.reported(service, criteria));
        let mut found = self.catalog.execute_on(service.as_deref(), &query, &source, random, |_| true);
        found.has_unhealthy |= self.keep_answered(&mut found.instances, criteria);
        if found.instances.is_empty() {
            return self.none_healthy(found.has_unhealthy);
        }
        let mut instances: Vec<&Instance> = found.instances.iter().map(|instance| &**instance).collect();
        let avoided = self.avoided(instances.iter().copied(), None, criteria);
        instances.retain(|instance| !avoided.contains(instance));
        match self.origin(&query) {
            Some(origin) => instances.sort_by_key(|it| !it.node.name.eq_ignore_ascii_case(origin.node)),
            None => shuffle_by_weight(&mut instances, random),
        }
        avoided.limit_ttl(self.instances_answer(&instances, false, self.query_ttl_secs(&query)))
    }

    /// Calls `draw` with the instances that match a prepared query. Returns the response, unless `draw` has written it.
    pub(crate) fn draw_for_query(
        &self,
        query: &Query,
        mut draw: impl for<'s> FnMut(&'s ServiceEntry, &fast::Wanted) -> fast::Outcome<'s>,
    ) -> Option<Answer> {
        let conditions = &query.service;
        let Some(service) = self.catalog.service_by(conditions.access(), &fold(&conditions.service)) else {
            return Some(self.none_healthy(false));
        };
        let (only_passing, ttl_secs) = (conditions.only_passing, self.query_ttl_secs(query));
        let wanted = fast::Wanted { tag: "", only_passing, ttl_secs, origin: self.origin(query) };
        let criteria = Criteria::Query(conditions);
        self.with_candidates(service, None, criteria, |candidates| {
            self.without_silent(candidates, (None, criteria), &wanted, |candidates, wanted| {
                self.unless_written(candidates.draw(|service| draw(service, wanted)), wanted.ttl_secs)
            })
        })
    }

    /// Returns whether this catalog has the coordinate from which a prepared query with `Near` sorts its instances.
    pub(crate) fn knows_distances(&self, query: &Query) -> bool {
        match self.origin(query) {
            Some(origin) => self.catalog.coordinates_of(&fold(origin.node)).next().is_some(),
            None => self.catalog.coordinates().next().is_some(),
        }
    }

    /// Returns the node by whose distance a prepared query sorts its instances.
    fn origin<'q>(&'q self, query: &'q Query) -> Option<fast::Origin<'q>> {
        let node = self.catalog.near_node(&query.service.near, self.agent_node(), self.source)?;
        Some(fast::Origin { catalog: self.catalog, node })
    }

    fn query_ttl_secs(&self, query: &Query) -> u32 {
        let service_ttl = || secs(self.settings.service_ttl.for_service(&fold(&query.service.service)));
        query.ttl_secs.unwrap_or_else(service_ttl)
    }
}

impl ServiceQuery<'_, '_> {
    /// Writes the whole response for a prepared query to `out` from precomputed records. If that is not possible,
    /// returns the records of the response.
    pub(crate) fn write_prepared(
        &self,
        prepared: &Query,
        writer: &mut fast::Writer,
        random: &mut fastrand::Rng,
        out: &mut Vec<u8>,
    ) -> Option<Answer> {
        let mut limits = *self.limits;
        limits.scope_to_subnet();
        let scoped = ServiceQuery { limits: &limits, ..*self };
        self.context.draw_for_query(prepared, |service, wanted| {
            scoped.write_wanted(service, wanted, writer, random, out)
        })
    }
}

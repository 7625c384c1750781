//! Answers DNS queries for the names of prepared queries.

use std::sync::Arc;

use super::{
    context::{AnswerContext, secs, shuffle_by_weight},
    message::{Ede, Rcode},
    name::NamePart,
    record::Answer,
    request::Rights,
};
use crate::catalog::{Caller, Instance, Query, QueryNotFound, SERF_HEALTH, Secret, Source, fold};

const TEMPLATE_BY_ID: Ede = Ede { code: 0, text: "a query template can only be executed by name, not by ID" };

impl AnswerContext<'_> {
    /// Returns whether this catalog is sufficient to execute a prepared query. A replica lacks the prepared queries
    /// that its token may not read. A matching template is not sufficient, because one with a longer name may be
    /// missing.
    pub(super) fn has_query(&self, part: &NamePart) -> bool {
        let has_all = !self.is_replica || self.rights == Rights::Unlimited;
        has_all || self.prepared_query.is_some() || self.catalog.has_query(&self.text(part))
    }

    /// Returns whether a prepared query exists and sorts instances by their distance.
    pub(super) fn is_query_by_distance(&self, part: &NamePart) -> bool {
        self.catalog.find_query(&self.text(part)).is_ok_and(|query| !query.service.near.is_empty())
    }

    /// Returns the token with which a prepared query runs. `None` if it has none.
    pub(super) fn token_of_query(&self, part: &NamePart) -> Option<Secret> {
        let token = match self.prepared_query {
            Some(query) => query.token.clone(),
            None => self.catalog.find_query(&self.text(part)).ok()?.token.clone(),
        };
        Some(Secret(token)).filter(|token| !token.0.is_empty())
    }

    /// Returns the instances that a prepared query finds. They are in random order, unless the query sorts
    /// them by distance.
    pub(super) fn query(&self, part: &NamePart, random: &mut fastrand::Rng) -> Answer {
        let found = match self.prepared_query {
            Some(query) => Ok(Arc::new(query.clone())),
            None => self.catalog.find_query(&self.text(part)),
        };
        let query = match found {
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
        // A node of another datacenter may have the name of this agent's node.
        let node = if self.is_in_own_datacenter() { &self.settings.node } else { "" };
        let caller = Caller { node: node.into(), address: self.source, ..Caller::default() };
        let source = Source { caller, near: "" };
        let mut found = self.catalog.execute(&query, &source, random);
        if !ignores_failed_hosts(&query) {
            found.has_unhealthy |= self.leave_out_failed(&mut found.instances);
        }
        if found.instances.is_empty() {
            return self.none_healthy(found.has_unhealthy);
        }
        let mut instances: Vec<&Instance> = found.instances.iter().map(|instance| &**instance).collect();
        if !found.is_by_distance {
            shuffle_by_weight(&mut instances, random);
        }
        let service_ttl = || secs(self.settings.service_ttl.for_service(&fold(&query.service.service)));
        self.instances_answer(&instances, false, query.ttl_secs.unwrap_or_else(service_ttl))
    }
}

/// Returns whether a prepared query also finds instances on failed hosts.
pub fn ignores_failed_hosts(query: &Query) -> bool {
    query.service.ignore_checks.as_ref().is_some_and(|ids| ids.iter().any(|id| **id == *SERF_HEALTH))
}

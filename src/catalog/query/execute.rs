//! Runs a prepared query on the catalog: selects the instances that match, and sorts them. The caller passes
//! the random number generator.

use std::{net::IpAddr, sync::Arc};

use super::{Query, ServiceQuery};
use crate::{
    Access, Caller, Catalog, Check, Criteria, HOST_SHUTDOWN, Health, Instance, Map, SERF_HEALTH,
    ServiceEntry, Text, fold,
};

/// Who runs a prepared query, and near which node.
#[derive(Clone, Debug, Default)]
pub struct Source<'a> {
    /// The sender of the request. Its node and address replace `_agent` and `_ip` in the query.
    pub caller: Caller,
    /// Replaces the query's own `near` setting, unless it is empty.
    pub near: &'a str,
}

/// Result of a prepared query.
pub struct QueryResult {
    /// Matching healthy instances, in the order in which clients should try them.
    pub instances: Vec<Arc<Instance>>,
    /// Whether the instances are sorted by network distance. Otherwise their order is random.
    pub is_by_distance: bool,
    /// Whether some instances match the query but are not healthy enough.
    pub has_unhealthy: bool,
}

/// The first condition of a lookup that an instance does not meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// The instance lacks this tag.
    MissingTag(Text),
    /// The instance lacks the named port in a DNS name.
    MissingPort(Text),
    /// The instance has this tag, which the lookup rules out.
    UnwantedTag(Text),
    /// The node lacks metadata that a prepared query demands.
    NodeMeta,
    /// The instance lacks metadata that a prepared query demands.
    ServiceMeta,
    /// The lookup asks for instances of a cluster peer, but lictor imports none.
    Peer,
    /// The instance meets all other conditions.
    Unhealthy,
}

/// The instance on the node given by `near` is moved to the front only if it is among this many nearest
/// instances.
const NEAR_POSITIONS: usize = 10;

impl Catalog {
    /// Runs a prepared query in this datacenter only, without failover. Returns all matching instances; the
    /// caller applies a limit.
    pub fn execute(&self, query: &Query, source: &Source, random: &mut fastrand::Rng) -> QueryResult {
        self.execute_for(query, source, random, |_| true)
    }

    /// Runs a prepared query for a caller that may read only some instances.
    pub(crate) fn execute_for(
        &self,
        query: &Query,
        source: &Source,
        random: &mut fastrand::Rng,
        may_read: impl Fn(&Instance) -> bool,
    ) -> QueryResult {
        let service_entry = self.service_by(query.service.access(), &fold(&query.service.service));
        self.execute_on(service_entry.map(|entry| &**entry), query, source, random, may_read)
    }

    /// Runs a prepared query on its service, or on a copy in which instances have another health.
    pub fn execute_on(
        &self,
        service_entry: Option<&ServiceEntry>,
        query: &Query,
        source: &Source,
        random: &mut fastrand::Rng,
        may_read: impl Fn(&Instance) -> bool,
    ) -> QueryResult {
        let wanted = &query.service;
        let all = service_entry.into_iter().flat_map(|service_entry| service_entry.instances());
        let (mut instances, mut has_unhealthy) = (Vec::new(), false);
        for instance in all.filter(|instance| may_read(instance)) {
            match wanted.exclusion(instance) {
                None => instances.push(instance.clone()),
                Some(Exclusion::Unhealthy) => has_unhealthy = true,
                Some(_) => {}
            }
        }
        random.shuffle(&mut instances);
        let near = if source.near.is_empty() { &*wanted.near } else { source.near };
        let near = self.near_node(near, &source.caller.node, source.caller.address);
        if let Some(near) = near {
            self.sort_by_distance(near, &mut instances, |instance| &instance.node.name);
            let is_it = |instance: &Arc<Instance>| instance.node.name.eq_ignore_ascii_case(near);
            if let Some(at) = instances.iter().take(NEAR_POSITIONS).position(is_it) {
                instances[..=at].rotate_right(1);
            }
        }
        QueryResult { instances, is_by_distance: near.is_some(), has_unhealthy }
    }

    /// Returns the name of the node by whose distance instances are sorted. `near` is the setting of a query, `agent` the
    /// node whose agent received the request, and `address` that of the client.
    pub fn near_node<'a>(
        &'a self,
        near: &'a str,
        agent: &'a str,
        address: Option<IpAddr>,
    ) -> Option<&'a str> {
        match near {
            "" => None,
            "_agent" => Some(agent),
            "_ip" => self.node_at(address?),
            node => Some(node),
        }
    }

    /// Returns the name of the node that has this IP address.
    pub fn node_at(&self, address: IpAddr) -> Option<&str> {
        let mut residents = self.residents(address, address);
        residents.find(|(_, service)| service.is_none()).map(|(node, _)| &*node.name)
    }
}

impl ServiceQuery {
    /// Returns how clients connect to the instances.
    pub fn access(&self) -> Access {
        if self.connect { Access::Mesh } else { Access::Direct }
    }

    /// Returns whether all instances of the service match, and all of their checks count.
    pub fn selects_all(&self) -> bool {
        [&self.tags, &self.ignore_checks].iter().all(|list| list.as_ref().is_none_or(|list| list.is_empty()))
            && [&self.node_meta, &self.service_meta].iter().all(|map| map.as_ref().is_none_or(Map::is_empty))
            && self.peer.is_empty()
    }

    /// Returns whether the same instances of a service match both queries, and the same checks count.
    pub fn selects_same(&self, other: &ServiceQuery) -> bool {
        let ServiceQuery {
            tags,
            node_meta,
            service_meta,
            ignore_checks,
            peer,
            service: _,
            failover: _,
            only_passing: _,
            near: _,
            connect: _,
        } = self;
        *tags == other.tags
            && *node_meta == other.node_meta
            && *service_meta == other.service_meta
            && *ignore_checks == other.ignore_checks
            && peer.is_empty() == other.peer.is_empty()
    }

    /// Returns why an instance of the service is not in the result. `None` if it is.
    pub fn exclusion(&self, instance: &Instance) -> Option<Exclusion> {
        let tags = self.tags.iter().flat_map(|tags| tags.iter());
        if !self.peer.is_empty() {
            Some(Exclusion::Peer)
        } else if let Some(exclusion) = tags.filter_map(|tag| excluding_tag(instance, tag)).next() {
            Some(exclusion)
        } else if !has_all(instance.node.meta.as_ref(), self.node_meta.as_ref()) {
            Some(Exclusion::NodeMeta)
        } else if !has_all(instance.service.meta.as_ref(), self.service_meta.as_ref()) {
            Some(Exclusion::ServiceMeta)
        } else {
            (!self.is_healthy(instance)).then_some(Exclusion::Unhealthy)
        }
    }

    fn is_healthy(&self, instance: &Instance) -> bool {
        Criteria::Query(self).accepts(self.health(instance))
    }

    /// Returns the health of an instance without the checks that the query ignores.
    pub fn health(&self, instance: &Instance) -> Health {
        if self.ignore_checks.is_none() {
            return instance.health;
        }
        let counted = instance.all_checks().filter(|check| self.counts(check));
        counted.map(|check| check.status.health()).max().unwrap_or(Health::Passing)
    }

    /// Returns whether a check counts for this query.
    pub fn counts(&self, check: &Check) -> bool {
        if check.is_for_report() {
            return self.uses_reports();
        }
        *check.id == *HOST_SHUTDOWN || !self.ignore_checks.as_deref().unwrap_or_default().contains(&check.id)
    }

    /// Returns `false` if the query ignores checks of agents, because a report does not say which check fails.
    pub fn uses_reports(&self) -> bool {
        self.ignore_checks.as_deref().unwrap_or_default().iter().all(|id| **id == *SERF_HEALTH)
    }
}

/// Returns why the condition `tag` excludes an instance. A tag that starts with `!` excludes those that have it.
fn excluding_tag(instance: &Instance, tag: &Text) -> Option<Exclusion> {
    match tag.strip_prefix('!') {
        Some(unwanted) => instance.has_tag(unwanted).then(|| Exclusion::UnwantedTag(unwanted.into())),
        None => (!instance.has_tag(tag)).then(|| Exclusion::MissingTag(tag.clone())),
    }
}

fn has_all(own: Option<&Map<Text>>, wanted: Option<&Map<Text>>) -> bool {
    let mut wanted = wanted.into_iter().flat_map(Map::iter);
    wanted.all(|(key, value)| own.and_then(|own| own.get(key)) == Some(value))
}

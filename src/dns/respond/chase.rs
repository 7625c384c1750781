//! Resolves the host names that nodes and service instances have instead of an IP address.
//!
//! The records of the host are given under the queried name. A CNAME would hide the SRV and TXT records of
//! that name in caches (RFC 2181 §10.1), so there is one only if the host cannot be resolved. CNAMEs of zone
//! files are kept.

use super::{AnswerContext, DatacenterPosition, Lookup, Name, request::mark_stale};
use crate::{
    fast,
    outage::CatalogState,
    protocol::{
        Answer, Data, Ede, HostRecords, Item, Owner, Rcode, Record, UnresolvedHost, message::kind,
        record::TARGET_ADDRESSES_MAX,
    },
    select::{
        Rules,
        datacenters::Datacenter,
        planner::{OldReplicas, Planner, Readable},
        rules::{Source, Splits},
    },
    zones::{Found, RecordSet, StaticZones},
};
use lictor_catalog::{Catalog, FailedHosts};

/// Maximum number of instances of another service that are read for a response.
pub const INSTANCES_MAX: usize = 512;
pub const INVALID_ZONE: Ede = Ede { code: 24, text: "the zone file has errors; see the server's log" };
pub const NO_REPLICA: Ede =
    Ede { code: 14, text: "this agent has no replica with the host name that is used as address" };

/// Returns the types to look up for a host. Responses to SRV and ANY queries need the addresses of both
/// families.
pub fn host_types(qtype: u16) -> Vec<u16> {
    match qtype {
        kind::SRV | kind::ANY => vec![kind::A, kind::AAAA],
        _ => vec![qtype],
    }
}

impl AnswerContext<'_> {
    /// Adds the records of hosts whose names are in zones of this agent. Other hosts stay in
    /// `answer.unresolved`.
    pub(crate) fn resolve_own_hosts(&self, answer: &mut Answer, random: &mut fastrand::Rng) {
        let (mut next, mut others, mut missing) = (0, Vec::new(), None);
        let own_items = answer.items.len();
        while let Some(host) = answer.unresolved.get(next).cloned() {
            next += 1;
            let (qtype, instances_max) = match host.srv {
                Some(_) => (kind::ANY, TARGET_ADDRESSES_MAX),
                None => (self.qtype, INSTANCES_MAX),
            };
            let found = self.look_up_own(&host.name, qtype, instances_max, random);
            let Some(found) = found.filter(|found| !self.may_be_in_fallback(&host.name, found)) else {
                others.push(host);
                continue;
            };
            for UnresolvedHost { name, ttl_secs, .. } in found.unresolved {
                let ttl_secs = ttl_secs.min(host.ttl_secs);
                answer.add_host(UnresolvedHost { name, ttl_secs, ..host.clone() });
            }
            let records = found.items.into_iter().map(|item| item.record);
            let is_wanted = |record: &Record| qtype != kind::ANY || matches!(record.data, Data::Address(_));
            // If the host has only further host names, they decide whether it can be resolved.
            let rcode = (!found.is_alias).then_some(found.rcode.unwrap_or(Rcode::NoError));
            let records = records.filter(is_wanted).collect();
            answer.add_host_records(&host, HostRecords { records, rcode, ede: found.ede });
            if host.srv.is_none() && answer.items.len() >= own_items + self.items_max {
                return answer.unresolved.clear();
            }
            missing = missing.or((rcode == Some(Rcode::NxDomain)).then_some(host));
        }
        if let Some(host) = missing.filter(|_| others.is_empty()) {
            answer.add_alias(&host);
        }
        answer.unresolved = others;
    }

    /// Returns whether the fallback may have a name for which this is the own response.
    fn may_be_in_fallback(&self, host: &[u8], own: &Answer) -> bool {
        own.rcode == Some(Rcode::NxDomain)
            && self.settings.has_fallback_for_hosts()
            && self.zones.split(&Name::new(&[host, &[0]].concat())).is_some()
    }

    /// Returns the response for another name in a zone of this agent. `None` if the name is in none of them.
    /// Host names in the response are not resolved. `instances_max`: maximum number of instances that are
    /// read if it is a service.
    pub(crate) fn look_up_own(
        &self,
        host: &[u8],
        qtype: u16,
        instances_max: usize,
        random: &mut fastrand::Rng,
    ) -> Option<Answer> {
        let wire = [host, &[0]].concat();
        let name = Name::new(&wire);
        let Some(depth) = self.zones.split(&name) else {
            return zone_file_answer(self.static_zones, &name, qtype);
        };
        if self.is_without_catalog {
            return Some(Answer::default());
        }
        let mut lookup = self.datacenter.parse(&name, depth);
        let other = match (&lookup, DatacenterPosition::find(&name, depth)) {
            (Lookup::Unknown, Some(position)) => self.others.find(name.label(position.label)),
            _ => None,
        };
        let replica = other.map(|other| other.catalog.load());
        let (catalog, zone_bytes) = (self.hosts, wire.len() - name.offset(depth));
        let mut context = AnswerContext {
            catalog,
            name: &name,
            qtype,
            zone_bytes,
            prepared_query: None,
            target: None,
            spare_instances: None,
            has_last_resort: !self.is_former,
            ..*self
        };
        if let (Some(other), Some(replica)) = (other, &replica) {
            other.queries.add(1);
            let replica = replica.as_deref().filter(|_| self.rights.may_use_replicas());
            let Some(catalog) = replica else { return Some(without_replica()) };
            context = context.in_datacenter(other, catalog);
            lookup = other.labels.parse(&name, depth);
        }
        if matches!(&lookup, Lookup::Query(part) if !context.has_query(part)) {
            return Some(without_replica());
        }
        let mut answer =
            context.draw_planned(&lookup, other.is_some(), instances_max.min(self.items_max), random);
        let limit = self.settings.a_record_limit;
        if lookup.is_of_service() && limit > 0 {
            answer.truncate(limit, |item| matches!(item.record.data, Data::Address(_)));
        }
        let is_corrected = context.is_corrected(&lookup, &mut Default::default());
        if is_corrected || other.is_some_and(|other| other.freshness.get() != CatalogState::Current) {
            mark_stale(&mut answer);
        }
        Some(answer)
    }

    /// Returns the response for a name in the catalog. Of a service, it has about `instances_max` instances.
    pub(crate) fn draw(&self, lookup: &Lookup, instances_max: usize, random: &mut fastrand::Rng) -> Answer {
        let (kind, mut texts) = (fast::Kind::new(self.qtype), <[String; 2]>::default());
        if let Lookup::Query(part) = lookup
            && let Ok(query) = self.find_query(part, &mut texts[0])
        {
            let drawn = self.draw_for_query(&query, |service, wanted| {
                fast::draw(service, wanted, kind, self.addresses, instances_max, random)
            });
            return drawn.unwrap_or_else(|| self.no_data());
        }
        let Some(service) = self.find_service(lookup, &mut texts) else { return self.answer(lookup, random) };
        let drawn = self.draw_for_service(service, lookup, &texts, |service, wanted| {
            fast::draw(service, wanted, kind, self.addresses, instances_max, random)
        });
        drawn.unwrap_or_else(|| self.no_data())
    }

    /// Does the same as [`AnswerContext::draw`], with the policy, the rules and the failover of the name. `is_other`: the
    /// name belongs to another datacenter.
    fn draw_planned(
        &self,
        lookup: &Lookup,
        is_other: bool,
        instances_max: usize,
        random: &mut fastrand::Rng,
    ) -> Answer {
        if self.failed_hosts.is_some_and(FailedHosts::sees_majority)
            && self.has_last_resort
            && matches!(lookup, Lookup::Service { .. })
        {
            let context = AnswerContext { has_last_resort: false, ..*self };
            let answer = context.draw_planned(lookup, is_other, instances_max, random);
            if answer.rcode.is_none() {
                return answer;
            }
        }
        let name = (self.name, self.zones.split(self.name).unwrap_or(0));
        let rules = Rules::find(self.catalog, (self.datacenter.name(), is_other), name, lookup);
        let answer = match (self.draw_by_policy(rules, lookup, instances_max, random), rules) {
            (Some(answer), _) => answer,
            (None, Some(rules)) => self.draw_from_first(
                &mut rules.sources(Splits::Drawn(random.u64(..))),
                lookup,
                instances_max,
                random,
            ),
            (None, None) => self.draw(lookup, instances_max, random),
        };
        if answer.rcode != Some(Rcode::NxDomain) || !matches!(lookup, Lookup::Service { .. }) {
            return answer;
        }
        let planner = Planner::new(self.settings, name, !self.is_in_own_datacenter(), rules);
        let mut others = planner.failover_of_settings().filter(|source| source.datacenter.is_some());
        let found = self.draw_from_first(&mut others, lookup, instances_max, random);
        if found.rcode.is_none() { found } else { answer }
    }

    /// Returns the response of the first source that has a healthy instance. Other datacenters need a replica.
    fn draw_from_first<'s>(
        &'s self,
        sources: &mut dyn Iterator<Item = Source<'s>>,
        lookup: &Lookup,
        instances_max: usize,
        random: &mut fastrand::Rng,
    ) -> Answer {
        let mut sources = Readable::new(sources, self.others, self.rights, OldReplicas::InOrder);
        for (source, elsewhere) in &mut sources {
            let context = AnswerContext { target: source.target, ..*self };
            let mut answer = match elsewhere.map(|other| (other, other.catalog.load_full())) {
                None => context.draw(lookup, instances_max, random),
                Some((other, Some(replica))) if source.target.is_none() => {
                    context.in_datacenter(other, &replica).draw_planned(lookup, true, instances_max, random)
                }
                Some((other, Some(replica))) => {
                    context.in_datacenter(other, &replica).draw(lookup, instances_max, random)
                }
                Some((_, None)) => continue,
            };
            if elsewhere.is_some_and(|other| other.freshness.get() != CatalogState::Current) {
                mark_stale(&mut answer);
            }
            if answer.rcode.is_none() {
                return answer;
            }
        }
        if sources.remote.is_empty() { self.none_healthy(true) } else { without_replica() }
    }
}

impl<'a> AnswerContext<'a> {
    /// Returns the context for the replica of another datacenter.
    pub(crate) fn in_datacenter(&self, other: &'a Datacenter, catalog: &'a Catalog) -> AnswerContext<'a> {
        let (datacenter, addresses) = (&other.labels, self.settings.address_kind(true));
        AnswerContext {
            catalog,
            is_replica: true,
            failed_hosts: None,
            silent_hosts: None,
            datacenter,
            addresses,
            ..*self
        }
    }
}

/// Returns the response for a host that only another agent can look up.
pub fn without_replica() -> Answer {
    Answer { rcode: Some(Rcode::ServFail), ede: Some(NO_REPLICA), ..Answer::default() }
}

/// Returns the records of a host in a zone file, or the host to which its alias leads. `None` if no zone file is responsible
/// for the name.
pub fn zone_file_answer(files: &StaticZones, name: &Name, qtype: u16) -> Option<Answer> {
    let Some(zone) = files.find(name, qtype)? else {
        return Some(Answer { rcode: Some(Rcode::ServFail), ede: Some(INVALID_ZONE), ..Answer::default() });
    };
    let missing = || Answer { rcode: Some(Rcode::NxDomain), ..Answer::default() };
    // The aliases of a host are followed for all types.
    let (alias, target) = match zone.find(name, kind::A) {
        Found::Delegated(..) => return None,
        Found::NoSuchName => return Some(missing()),
        Found::Name(node) => {
            let wanted = node.sets.iter().filter(|set| set.kind == qtype || qtype == kind::ANY);
            let items = wanted.flat_map(|set| records_of_set(name.wire, set)).map(Item::new).collect();
            return Some(Answer { items, ..Answer::default() });
        }
        Found::Cname(cname) => (cname, cname.data.first().map(|data| data.wire.to_vec())),
        Found::BelowDname(dname, label) => (dname, dname.substitute(name, label)),
    };
    let Some(name) = target.as_deref().map(without_root) else { return Some(missing()) };
    let target = UnresolvedHost { name, owner: Owner::Question, srv: None, ttl_secs: alias.ttl_secs };
    Some(Answer { unresolved: vec![target], is_alias: true, ..Answer::default() })
}

/// Returns the records of a set in a zone file.
fn records_of_set(owner: &[u8], set: &RecordSet) -> impl Iterator<Item = Record> {
    let owner = Owner::Elsewhere(without_root(owner));
    set.data.iter().map(move |data| {
        let whole = || Data::Whole { kind: set.kind, wire: data.wire.to_vec() };
        let data = data.address(set.kind).map_or_else(whole, Data::Address);
        Record { owner: owner.clone(), ttl_secs: set.ttl_secs, data }
    })
}

/// Returns a name without its root.
pub fn without_root(name: &[u8]) -> Vec<u8> {
    name.strip_suffix(&[0]).unwrap_or(name).to_vec()
}

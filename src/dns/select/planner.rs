//! Decides from which targets and datacenters a name may be answered, in which order, and how this agent can read each.
//!
//! A name's own sources are the target of a split, and the datacenters in `lictor-datacenters`. The failover of that split
//! follows, and then that of the settings or of a prepared query. An outdated replica comes after all other sources.
//!
//! `first` answers from the first source that has an instance. For a service with a policy, `enough` adds sources until
//! enough instances are healthy.

use std::collections::VecDeque;

use super::{
    Datacenters, Rules,
    datacenters::{Datacenter, UnknownDatacenters},
    rules::Source,
};
use crate::{
    outage::CatalogState,
    respond::{DatacenterPosition, Name, Rights},
    settings::Settings,
};
use lictor_catalog::{DnsPolicy, Query, Text};

pub struct Planner<'a> {
    settings: &'a Settings,
    rules: Option<Rules<'a>>,
    /// Whether the name contains a datacenter, so that all instances must be there.
    pub is_pinned: bool,
}

/// How this agent can read the instances of another datacenter.
#[derive(Clone, Copy)]
pub enum Access<'a> {
    Current(&'a Datacenter),
    /// The instances in its replica may be dead by now.
    Outdated(&'a Datacenter),
    /// A server must answer. There may be a replica for the case that none does.
    Remote(Option<&'a Datacenter>),
    /// It may exist, but this server has not reached the other datacenters yet.
    Unreachable,
    /// No datacenter has this name.
    Missing,
}

impl<'a> Planner<'a> {
    /// Plans for a name that is `depth` labels below the zone. `is_other`: it belongs to another datacenter than this agent.
    pub fn new(
        settings: &'a Settings,
        (name, depth): (&Name, usize),
        is_other: bool,
        rules: Option<Rules<'a>>,
    ) -> Self {
        let named = DatacenterPosition::find(name, depth).map(|position| name.label(position.label));
        let names_own = named.is_some_and(|label| label.eq_ignore_ascii_case(settings.datacenter.as_bytes()));
        Planner { settings, rules, is_pinned: is_other || names_own }
    }

    /// Returns the own sources of a split or of a name without rules, and then those of its failover.
    pub fn sources(&self, policy: &'a DnsPolicy, split: Option<usize>) -> (Vec<Source<'a>>, Vec<Source<'a>>) {
        let mut steps = self.rules.zip(split).into_iter().flat_map(|(rules, split)| rules.sources_of(split));
        let first = steps.next().unwrap_or_default();
        let with_target = |source: Source<'a>| Source { target: first.target, ..source };
        let partners = policy.datacenters.iter().filter(|_| !self.is_pinned).map(|name| self.source_in(name));
        let mut own = Vec::from_iter([first].into_iter().chain(partners.map(with_target)));
        // Without a policy, the other splits come before the failover of the settings.
        let of_settings = self.failover_of_settings().filter(|_| *policy != DnsPolicy::default());
        let mut failover = Vec::from_iter(steps.chain(of_settings.map(with_target)));
        if own.len() + failover.len() > 1 {
            let mut seen = Vec::new();
            let mut is_new = |source: &Source<'a>| {
                let key = (source.target.map(|target| (&target.service, &target.subset)), source.datacenter);
                let is_new = !seen.contains(&key);
                seen.push(key);
                is_new
            };
            own.retain(&mut is_new);
            failover.retain(&mut is_new);
        }
        (own, failover)
    }

    /// Returns the datacenters of `lictor.dns.failover`, unless the name or its rules select datacenters themselves.
    pub fn failover_of_settings(&self) -> impl Iterator<Item = Source<'a>> {
        let applies = !self.is_pinned && self.rules.is_none_or(|rules| !rules.route.names_datacenter);
        self.settings.failover.iter().filter(move |_| applies).map(|name| self.source_in(name))
    }

    /// Returns the failover of a prepared query. `others` has all datacenters except that of the query, the nearest first.
    pub fn failover_of_query(&self, query: &'a Query, others: &'a [Text]) -> Vec<Source<'a>> {
        query.service.failover.order(others).into_iter().map(|name| self.source_in(name)).collect()
    }

    fn source_in(&self, datacenter: &'a str) -> Source<'a> {
        let is_other = !datacenter.eq_ignore_ascii_case(&self.settings.datacenter);
        Source { target: None, datacenter: is_other.then_some(datacenter) }
    }
}

impl Datacenters {
    /// Returns how a datacenter can be read with these rights. It counts a query, so that this agent keeps a replica.
    pub(crate) fn access(&self, name: &str, rights: Rights) -> Access<'_> {
        let Some(other) = self.get(name) else {
            return match self.unknown() {
                UnknownDatacenters::Missing => Access::Missing,
                UnknownDatacenters::Possible => Access::Unreachable,
                UnknownDatacenters::Forwarded => Access::Remote(None),
            };
        };
        other.queries.add(1);
        match other.freshness.get() {
            _ if !rights.may_use_replicas() || other.catalog.load().is_none() => Access::Remote(None),
            CatalogState::Current => Access::Current(other),
            CatalogState::Stale | CatalogState::LacksFailures | CatalogState::Incomplete => {
                Access::Outdated(other)
            }
            CatalogState::Forwarded => Access::Remote(Some(other)),
        }
    }
}

/// Passes on the sources that this agent can read itself, each with its datacenter if that is another one. Those with an
/// outdated replica come last.
pub struct Readable<'a, I> {
    sources: I,
    others: &'a Datacenters,
    rights: Rights,
    old_replicas: OldReplicas,
    outdated: VecDeque<(Source<'a>, &'a Datacenter)>,
    /// The sources that were skipped so far, because a server must answer for them.
    pub remote: Vec<Source<'a>>,
    /// Whether a source was skipped because no server can be asked for it.
    pub has_unreachable: bool,
}

/// What to do with a replica that is too old for `max_stale` or `allow_stale`.
#[derive(Clone, Copy, PartialEq)]
pub enum OldReplicas {
    Unused,
    /// It answers if its servers do not.
    Last,
    /// It keeps its place, because the lookup cannot wait for a server.
    InOrder,
}

impl OldReplicas {
    #[inline]
    pub fn of(settings: &Settings) -> OldReplicas {
        if settings.allow_stale { OldReplicas::Last } else { OldReplicas::Unused }
    }
}

impl<'a, I> Readable<'a, I> {
    #[inline]
    pub fn new(sources: I, others: &'a Datacenters, rights: Rights, old_replicas: OldReplicas) -> Self {
        Readable {
            sources,
            others,
            rights,
            old_replicas,
            outdated: VecDeque::new(),
            remote: Vec::new(),
            has_unreachable: false,
        }
    }

    pub fn leave_to_server(&mut self, source: Source<'a>) {
        if !self.remote.contains(&source) {
            self.remote.push(source);
        }
    }
}

impl<'a, I: Iterator<Item = Source<'a>>> Iterator for Readable<'a, I> {
    type Item = (Source<'a>, Option<&'a Datacenter>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        while let Some(source) = self.sources.next() {
            let Some(name) = source.datacenter else { return Some((source, None)) };
            match self.others.access(name, self.rights) {
                Access::Current(other) => return Some((source, Some(other))),
                Access::Outdated(other) => self.outdated.push_back((source, other)),
                Access::Remote(Some(other)) if self.old_replicas == OldReplicas::InOrder => {
                    return Some((source, Some(other)));
                }
                Access::Remote(replica) => {
                    self.outdated.extend(
                        replica
                            .filter(|_| self.old_replicas == OldReplicas::Last)
                            .map(|other| (source, other)),
                    );
                    self.leave_to_server(source);
                }
                Access::Unreachable => self.has_unreachable = true,
                Access::Missing => {}
            }
        }
        self.outdated.pop_front().map(|(source, other)| (source, Some(other)))
    }
}

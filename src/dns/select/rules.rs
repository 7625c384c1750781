//! Finds the traffic rules of a queried name, and the order in which their targets are tried.
//!
//! One split is drawn by its weight. If neither its target nor its failover has a healthy instance, the next split is
//! drawn from the remaining ones. So a name has records as long as any of its targets does.

use std::{ops::Range, sync::Arc};

use crate::respond::{DatacenterPosition, Lookup, Name, NamePart};
use lictor_catalog::{Catalog, DnsPolicy, DnsRoute, DnsSplit, DnsTarget};

/// The traffic rules of a queried name.
#[derive(Clone, Copy)]
pub struct Rules<'a> {
    pub route: &'a DnsRoute,
    /// Name of the datacenter whose catalog has the rules, in lower case.
    datacenter: &'a str,
    /// Whether the response must come from that datacenter, because the name contains it.
    is_pinned: bool,
}

/// The instances of one target in one datacenter.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct Source<'a> {
    /// `None` for the service and the tag in the queried name.
    pub target: Option<&'a DnsTarget>,
    /// `None` for the datacenter of the queried name.
    pub datacenter: Option<&'a str>,
}

/// Which splits of a name are tried.
#[derive(Clone, Copy)]
pub enum Splits {
    /// All, in an order that is drawn with this seed.
    Drawn(u64),
    One(usize),
    /// All, in the order of the entries.
    All,
}

/// The positions of the splits that one query tries. Each is drawn only when it is needed.
enum Order<'a> {
    Fixed(Range<usize>),
    Drawn {
        splits: &'a [DnsSplit],
        random: fastrand::Rng,
        last: Option<usize>,
        /// The positions before `last`.
        earlier: Vec<usize>,
        /// Sum of the weights of the splits that were not drawn yet.
        weight_left: u32,
    },
}

/// Returns the policy of the service in a name.
#[inline]
pub fn policy_in<'a>(catalog: &'a Catalog, name: &Name, lookup: &Lookup) -> Option<&'a Arc<DnsPolicy>> {
    let Lookup::Service { service, .. } = lookup else { return None };
    catalog.dns_policy(&name.label(service.labels.start)[usize::from(service.underscored)..])
}

impl<'a> Rules<'a> {
    /// Returns the rules of a name that is `depth` labels below the zone. `None` unless it is the plain name or a subset of
    /// a service that has opted in. `is_other`: the catalog belongs to another datacenter than this agent.
    #[inline]
    pub fn find(
        catalog: &'a Catalog,
        (datacenter, is_other): (&'a str, bool),
        (name, depth): (&Name, usize),
        lookup: &Lookup,
    ) -> Option<Rules<'a>> {
        let Lookup::Service { service, tag, .. } = lookup else { return None };
        let label = |part: &NamePart| &name.label(part.labels.start)[usize::from(part.underscored)..];
        let subset = match tag {
            Some(tag) if tag.labels.len() > 1 => return None,
            tag => tag.as_ref().map(label),
        };
        let route = catalog.dns_route(label(service), subset)?;
        let is_named = || {
            DatacenterPosition::find(name, depth)
                .is_some_and(|it| name.label(it.label) == datacenter.as_bytes())
        };
        Some(Rules { route, datacenter, is_pinned: route.names_datacenter && (is_other || is_named()) })
    }

    /// Returns the positions of splits, in the order in which they are tried.
    #[inline]
    pub fn order(self, splits: Splits) -> impl Iterator<Item = usize> {
        let count = self.route.splits.len();
        match splits {
            Splits::Drawn(seed) => Order::Drawn {
                splits: &self.route.splits,
                random: fastrand::Rng::with_seed(seed),
                last: None,
                earlier: Vec::new(),
                weight_left: self.route.total_weight,
            },
            Splits::One(only) => Order::Fixed(only..count.min(only + 1)),
            Splits::All => Order::Fixed(0..count),
        }
    }

    /// Returns the sources of these splits. One may occur several times.
    #[inline]
    pub fn sources(self, splits: Splits) -> impl Iterator<Item = Source<'a>> {
        self.order(splits).flat_map(move |position| self.sources_of(position))
    }

    /// Returns the target of the split at a position, and then those of its failover.
    #[inline]
    pub fn sources_of(self, position: usize) -> impl Iterator<Item = Source<'a>> {
        let split = &self.route.splits[position];
        (0..split.failover.len() + 1).filter_map(move |at| self.source(split, at))
    }

    /// Returns the target at a position in a split. `None` if the name cannot use it.
    #[inline]
    fn source(self, split: &'a DnsSplit, at: usize) -> Option<Source<'a>> {
        let target = at.checked_sub(1).map_or(&split.target, |at| &split.failover[at]);
        let here = Source { target: Some(target), datacenter: None };
        match &*target.datacenter {
            named if named.is_empty() || named == self.datacenter => Some(here),
            // The datacenter in the name replaces that of a redirect.
            _ if self.is_pinned => (at == 0).then_some(here),
            named => Some(Source { datacenter: Some(named), ..here }),
        }
    }
}

impl Iterator for Order<'_> {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        match self {
            Order::Fixed(positions) => positions.next(),
            Order::Drawn { weight_left: 0, .. } => None,
            Order::Drawn { splits, random, last, earlier, weight_left } => {
                earlier.extend(last.take());
                let mut drawn = random.u32(..*weight_left);
                for (position, split) in splits.iter().enumerate().filter(|(at, _)| !earlier.contains(at)) {
                    if drawn < split.weight {
                        *weight_left -= split.weight;
                        return Some(*last.insert(position));
                    }
                    drawn -= split.weight;
                }
                None
            }
        }
    }
}

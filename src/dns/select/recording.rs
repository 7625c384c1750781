//! Records what a responder reads for a name, and the instances that it selects before the size of a response limits them.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use super::Rules;
use crate::{
    protocol::{Answer, Data, Owner},
    respond::{Lookup, Name, NamePart, View},
};
use lictor_catalog::{Access, Catalog, DnsTarget, Query, ServiceEntry, Text, fold};

/// Receives the data of one response to an SRV query.
#[derive(Default)]
pub struct Recording {
    /// Position of the only split that the responder may use. With `None`, it draws one.
    pub split: Option<usize>,
    /// The weight and the first target of each split. `None` if the name has no traffic rules.
    pub splits: Option<Vec<(u32, DnsTarget)>>,
    pub reads: Vec<Read>,
    /// The addresses and weights in the last answer, in its order.
    pub endpoints: Vec<(SocketAddr, u16)>,
    /// The node by whose distance they are sorted.
    pub origin: Option<Text>,
    /// Whether an instance has a host name as its address.
    pub has_host_names: bool,
}

/// One lookup in a catalog, and what it has found there.
pub struct Read {
    /// `None` for the datacenter of this agent.
    pub datacenter: Option<Text>,
    /// Number of labels to the left of the zone.
    depth: usize,
    lookup: Lookup,
    target: Option<DnsTarget>,
    /// The prepared query of another datacenter, which replaces the one with the queried name.
    query: Option<Arc<Query>>,
    rows: Rows,
}

/// The parts of a catalog that determine the instances of a name.
#[derive(Default)]
struct Rows {
    splits: Option<Vec<SplitRow>>,
    query: Option<Arc<Query>>,
    service: Option<Arc<ServiceEntry>>,
}

/// The weight of a split, its first target, and its targets for failover.
type SplitRow = (u32, DnsTarget, Box<[DnsTarget]>);

impl Recording {
    #[cold]
    pub fn add_read(
        &mut self,
        (view, other): (&View, Option<&str>),
        (name, depth): (&Name, usize),
        lookup: &Lookup,
        source: Option<IpAddr>,
    ) {
        self.origin = None;
        let Some(catalog) = view.catalog else { return };
        let mut read = Read {
            datacenter: other.map(Text::from),
            depth,
            lookup: Lookup::clone(lookup),
            target: view.target.cloned(),
            query: view.prepared_query.cloned().map(Arc::new),
            rows: Rows::default(),
        };
        read.rows = read.rows_in(catalog, name);
        if let (Some(query), Some(service)) = (&read.rows.query, &read.rows.service) {
            let agent = if other.is_some() { "" } else { &view.settings.node };
            let origin = catalog.near_node(&query.service.near, agent, source);
            // The order is random if no distance is known, or if a server answers from another datacenter.
            let is_placed = |node: &str| catalog.coordinates_of(&fold(node)).next().is_some();
            let knows_a_distance = |origin: &&str| {
                let is_origin_placed = is_placed(origin);
                let mut usable = service.instances().filter(|it| query.service.exclusion(it).is_none());
                usable.any(|it| {
                    it.node.name.eq_ignore_ascii_case(origin) || is_origin_placed && is_placed(&it.node.name)
                })
            };
            self.origin = origin.filter(knows_a_distance).map(Text::from);
        }
        self.reads.push(read);
    }

    /// Records the splits. Returns the position of the only one that may be used.
    #[cold]
    pub fn add_rules(&mut self, rules: Rules) -> Option<usize> {
        self.splits = Some(rules.route.splits.iter().map(|it| (it.weight, it.target.clone())).collect());
        self.split
    }

    #[cold]
    pub fn add_answer(&mut self, answer: &Answer) {
        self.endpoints.clear();
        for item in &answer.items {
            let Data::Srv { weight, port, target } = &item.record.data else { continue };
            self.has_host_names |= matches!(target, Owner::Elsewhere(_));
            let ips = item.glue.iter().filter_map(|record| match record.data {
                Data::Address(ip) => Some(ip),
                _ => None,
            });
            self.endpoints.extend(of_one_family(ips.collect()).map(|ip| ((ip, *port).into(), *weight)));
        }
    }
}

impl Read {
    /// Returns whether the lookup finds the same in this catalog. Its cost does not depend on the number of instances.
    pub fn is_same_in(&self, catalog: &Catalog, name: &Name) -> bool {
        let Rows { splits, query, service } = self.rows_in(catalog, name);
        service.as_ref().map(Arc::as_ptr) == self.rows.service.as_ref().map(Arc::as_ptr)
            && query == self.rows.query
            && splits == self.rows.splits
    }

    fn rows_in(&self, catalog: &Catalog, name: &Name) -> Rows {
        let text = |part: &NamePart| {
            let mut text = String::new();
            name.write_text(part, &mut text);
            text
        };
        let service = |access, name: &str| catalog.service_by(access, name).cloned();
        let of_service = |service| Rows { service, ..Rows::default() };
        match (&self.lookup, &self.target) {
            (Lookup::Service { .. }, Some(target)) => of_service(service(Access::Direct, &target.service)),
            (Lookup::Service { service: part, .. }, None) => {
                match Rules::find(catalog, ("", false), (name, self.depth), &self.lookup) {
                    Some(rules) => {
                        let splits = rules.route.splits.iter();
                        let splits = splits.map(|it| (it.weight, it.target.clone(), it.failover.clone()));
                        Rows { splits: Some(splits.collect()), ..Rows::default() }
                    }
                    None => of_service(service(Access::Direct, &text(part))),
                }
            }
            (Lookup::Connect(part), _) => of_service(service(Access::Mesh, &text(part))),
            (Lookup::Query(part), _) => {
                let query = self.query.clone().or_else(|| catalog.find_query(&text(part)).ok());
                let found =
                    query.as_ref().and_then(|it| service(it.service.access(), &fold(&it.service.service)));
                Rows { query, ..of_service(found) }
            }
            _ => Rows::default(),
        }
    }
}

/// Returns the IPv4 addresses of an SRV target, or its IPv6 addresses if it has none. With both, its weight would count
/// twice.
pub fn of_one_family(ips: Vec<IpAddr>) -> impl Iterator<Item = IpAddr> {
    let has_v4 = ips.iter().any(IpAddr::is_ipv4);
    ips.into_iter().filter(move |ip| ip.is_ipv4() == has_v4)
}

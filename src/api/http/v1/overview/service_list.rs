//! The list of services for the web page: sidecars are folded into their service, and parameters select and sort it.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use super::planned::is_in_maintenance;
use lictor_catalog::{
    Authorization, HealthCounts, Instance, ListPart, ListRange, Service, ServiceEntry, Text, View, fold,
};
use lictor_client::{routes::HealthNumbers, status::Condition};

/// Maximum number of sources that the list of services offers as filters. Further ones are left out.
const SOURCES_MAX: usize = 20;
/// Key of the metadata that names the system from which an instance was copied, as in Consul.
const SOURCE_KEY: &str = "external-source";
/// Source of the instances without that key.
const DIRECT: &str = "direct";

/// Which services are listed, and in which order.
pub struct Selection<'a> {
    pub range: ListRange<'a>,
    /// A lower-cased tag that an instance must have.
    pub tag: Option<&'a str>,
    /// A source that an instance must have.
    pub source: Option<&'a str>,
    /// The conditions of which a service must have one.
    pub conditions: &'a [Condition],
    /// Whether maintenance mode must be the only reason for the condition, or must not be. `None` selects both.
    pub is_planned: Option<bool>,
    pub order: Order,
}

#[derive(Clone, Copy)]
pub enum Order {
    /// The largest share of critical instances first, then that of all instances that do not pass. Failures come
    /// before maintenance.
    Health,
    Name,
    /// The largest number of instances first.
    Instances,
}

/// A service with its sidecars. It counts only the instances that the caller may read.
pub struct Row<'a> {
    pub service: &'a ServiceEntry,
    pub counts: HealthCounts,
    /// Numbers of all sidecars, which may be registered under several names.
    pub sidecar_counts: HealthCounts,
    /// Number of the critical instances that are in maintenance.
    pub maintenance: usize,
    /// Number of the critical sidecars that are in maintenance.
    pub sidecar_maintenance: usize,
    /// The services that consist of these sidecars.
    pub sidecars: Vec<&'a ServiceEntry>,
}

/// All services that a caller may read.
pub struct ServiceList<'a> {
    view: &'a View,
    reads_all: bool,
    /// Sorted by name.
    rows: Vec<Row<'a>>,
}

impl<'a> ServiceList<'a> {
    /// Folds a service into another one if it consists of sidecars for that one. It remains a row if the other one has
    /// no visible instances or is folded itself, so that every instance is counted in a row.
    pub fn new(view: &'a View) -> Self {
        let reads_all = view.authorization().is_none_or(Authorization::may_read_services);
        let mut list = ServiceList { view, reads_all, rows: Vec::new() };
        let mut proxies = Vec::new();
        for service in view.services() {
            let counts = match reads_all {
                true => view.unfiltered().counts_without_roles(service),
                false => list.instances(service).map(|instance| instance.health_without_role()).collect(),
            };
            let maintenance = match counts.critical {
                0 => 0,
                _ => list.instances(service).filter(|instance| is_in_maintenance(view, instance)).count(),
            };
            let row = Row {
                service,
                counts,
                maintenance,
                sidecar_maintenance: 0,
                sidecar_counts: HealthCounts::default(),
                sidecars: Vec::new(),
            };
            match list.destination(service) {
                Some(destination) => proxies.push((destination, row)),
                None if counts.total() > 0 => list.rows.push(row),
                None => {}
            }
        }
        let places: HashMap<&str, usize> =
            list.rows.iter().enumerate().map(|(at, row)| (&**row.service.key(), at)).collect();
        for (destination, proxy) in proxies {
            match places.get(&*fold(destination)) {
                Some(&at) => list.rows[at].add_sidecars(&proxy),
                None => list.rows.push(proxy),
            }
        }
        list.rows.sort_by_key(|row| row.service.key());
        list
    }

    /// Returns the selected part of the rows.
    pub fn select(&self, selection: &Selection<'_>) -> ListPart<&Row<'a>> {
        let mut found: Vec<&Row<'a>> = self.rows.iter().filter(|row| self.matches(row, selection)).collect();
        // The sorts are stable, so equal rows remain sorted by name.
        match selection.order {
            Order::Health => found
                .sort_by(|a, b| b.has_failure().cmp(&a.has_failure()).then_with(|| b.compare_failures(a))),
            Order::Name => {}
            Order::Instances => found.sort_by_key(|row| Reverse(row.counts.total())),
        }
        ListPart {
            total: self.rows.len(),
            failing: self.rows.iter().filter(|row| row.condition() != Condition::Healthy).count(),
            matching: found.len(),
            items: found.into_iter().skip(selection.range.from).take(selection.range.limit).collect(),
        }
    }

    /// Returns the sources of the instances of these rows.
    pub fn sources(&self, rows: &[Row<'a>]) -> BTreeSet<&'a str> {
        let mut sources = BTreeSet::new();
        for instance in rows.iter().flat_map(|row| self.instances(row.service)) {
            if sources.len() == SOURCES_MAX {
                break;
            }
            sources.insert(source_of(&instance.service));
        }
        sources
    }

    pub fn rows(&self) -> &[Row<'a>] {
        &self.rows
    }

    fn matches(&self, row: &Row<'a>, selection: &Selection<'_>) -> bool {
        let search = selection.range.search;
        let has_tag = |is_wanted: &dyn Fn(&str) -> bool| {
            row.service.tags(usize::MAX).iter().any(|tag| is_wanted(&fold(tag)))
        };
        let has_name = || row.sidecars.iter().chain([&row.service]).any(|it| it.key().contains(search));
        let has_source = |wanted| self.instances(row.service).any(|it| source_of(&it.service) == wanted);
        selection.conditions.contains(&row.condition())
            && selection.is_planned.is_none_or(|wanted| wanted == row.is_planned())
            && (has_name() || has_tag(&|tag| tag.contains(search)))
            && selection.tag.is_none_or(|wanted| has_tag(&|tag| tag == wanted))
            && selection.source.is_none_or(has_source)
    }

    /// Returns the service for which all visible instances are sidecars.
    fn destination(&self, service: &'a ServiceEntry) -> Option<&'a Text> {
        let mut destinations = self.instances(service).map(|instance| sidecar_for(&instance.service));
        let first = destinations.next()??;
        destinations
            .all(|other| other.is_some_and(|other| other.eq_ignore_ascii_case(first)))
            .then_some(first)
    }

    fn instances(&self, service: &'a ServiceEntry) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        let (view, reads_all) = (self.view, self.reads_all);
        service.instances().filter(move |instance| reads_all || view.has_instance(instance))
    }
}

impl<'a> Row<'a> {
    /// Returns at most `count_max` tags. Those that the selection has found come first.
    pub fn tags(&self, selection: &Selection<'_>, count_max: usize) -> Vec<&'a Text> {
        let wanted = selection.tag.unwrap_or(selection.range.search);
        let read_max = if wanted.is_empty() { count_max } else { usize::MAX };
        let mut tags = Vec::from_iter(self.service.tags(read_max));
        tags.sort_by_key(|tag| (fold(tag) != wanted, !fold(tag).contains(wanted)));
        tags.truncate(count_max);
        tags
    }

    /// Returns whether an instance or a sidecar neither passes nor is in maintenance.
    fn has_failure(&self) -> bool {
        self.numbers().has_failure() || self.sidecar_numbers().has_failure()
    }

    /// Returns whether maintenance mode is the only reason why the service is not healthy.
    pub fn is_planned(&self) -> bool {
        self.maintenance + self.sidecar_maintenance > 0 && !self.has_failure()
    }

    pub fn numbers(&self) -> HealthNumbers {
        HealthNumbers::new(self.counts, self.maintenance)
    }

    pub fn sidecar_numbers(&self) -> HealthNumbers {
        HealthNumbers::new(self.sidecar_counts, self.sidecar_maintenance)
    }

    fn add_sidecars(&mut self, proxy: &Row<'a>) {
        self.sidecars.push(proxy.service);
        self.sidecar_maintenance += proxy.maintenance;
        self.sidecar_counts.passing += proxy.counts.passing;
        self.sidecar_counts.warning += proxy.counts.warning;
        self.sidecar_counts.unknown += proxy.counts.unknown;
        self.sidecar_counts.critical += proxy.counts.critical;
    }

    fn condition(&self) -> Condition {
        Condition::of(self.numbers().into()).min(Condition::of(self.sidecar_numbers().into()))
    }

    /// Compares the shares of critical instances or sidecars, and then the shares of those that do not pass.
    fn compare_failures(&self, other: &Row<'_>) -> Ordering {
        let compare = |part: fn(&HealthCounts) -> usize| {
            let share = |counts: &HealthCounts| part(counts) as f64 / counts.total().max(1) as f64;
            let largest = |row: &Row<'_>| share(&row.counts).max(share(&row.sidecar_counts));
            largest(self).total_cmp(&largest(other))
        };
        compare(|counts| counts.critical).then_with(|| compare(|counts| counts.total() - counts.passing))
    }
}

/// Returns the name of the service whose sidecar an instance is. `None` for other instances.
pub fn sidecar_for(service: &Service) -> Option<&Text> {
    service.mesh_name().filter(|_| !service.connect_native)
}

fn source_of(service: &Service) -> &str {
    let source = service.meta.as_ref().and_then(|meta| meta.get(SOURCE_KEY));
    source.filter(|source| !source.is_empty()).map_or(DIRECT, |source| source)
}

//! Decides for which names the programs of this host must get the drawn instance first.

use crate::{
    fast,
    respond::{CatalogZones, DatacenterPosition, Lookup, Name, View},
    select::{Rules, rules::policy_in},
};
use lictor_catalog::{Access, Catalog, fold};

/// Returns whether the first address of a name must stay the first.
pub fn applies(view: &View, zones: &CatalogZones, name: &Name) -> bool {
    let host = &view.settings.host;
    let Some(depth) = zones.split(name).filter(|_| host.spread != Some(false)) else { return false };
    let lookup = zones.own.parse(name, depth);
    let position = DatacenterPosition::find(name, depth).filter(|_| lookup == Lookup::Unknown);
    let other = position.and_then(|position| view.datacenters.find(name.label(position.label)));
    let lookup = other.map_or(lookup, |other| other.labels.parse(name, depth));
    let replica = other.and_then(|other| other.catalog.load_full());
    let catalog = if other.is_some() { replica.as_deref() } else { view.catalog };
    let (Some(catalog), Lookup::Service { service: part, .. } | Lookup::Connect(part) | Lookup::Query(part)) =
        (catalog, &lookup)
    else {
        return host.spread == Some(true);
    };

    let mut text = String::new();
    name.write_text(part, &mut text);
    let query = matches!(lookup, Lookup::Query(_)).then(|| catalog.borrow_query(&text).ok()).flatten();
    let service = &*fold(query.as_ref().map_or(&*text, |query| &query.service.service));
    if let Some(chosen) = catalog.dns_spread(service).or(host.spread) {
        return chosen;
    }
    if host.port.is_none() {
        return false;
    }

    // The addresses may also come from another service or datacenter.
    let access = if matches!(lookup, Lookup::Connect(_)) { Access::Mesh } else { Access::Direct };
    let is_weighted = |datacenter: &str, service: &str| {
        let replica =
            view.datacenters.find(datacenter.as_bytes()).and_then(|other| other.catalog.load_full());
        has_unequal_weights(replica.as_deref().unwrap_or(catalog), access, service)
    };
    let rules = Rules::find(catalog, (zones.own.name(), other.is_some()), (name, depth), &lookup);
    let splits = rules.iter().flat_map(|rules| &rules.route.splits);
    let mut targets = splits.flat_map(|split| [&split.target].into_iter().chain(&split.failover));
    let mut added = policy_in(catalog, name, &lookup).into_iter().flat_map(|policy| &policy.datacenters);
    query.as_ref().is_some_and(|query| !query.service.near.is_empty())
        || has_unequal_weights(catalog, access, service)
        || targets.any(|target| is_weighted(&target.datacenter, &target.service))
        || added.any(|datacenter| is_weighted(datacenter, service))
        || view.settings.failover.iter().any(|datacenter| is_weighted(datacenter, service))
}

fn has_unequal_weights(catalog: &Catalog, access: Access, service: &str) -> bool {
    catalog.service_by(access, service).is_some_and(|service| fast::has_unequal_weights(service))
}

/// Returns whether a service has unequal weights or a query with `Near`, and no `lictor-spread`.
pub fn has_preferences(catalog: &Catalog) -> bool {
    let is_undecided = |service: &str| catalog.dns_spread(&fold(service)).is_none();
    catalog.queries().any(|query| !query.service.near.is_empty() && is_undecided(&query.service.service))
        || catalog.services().any(|service| fast::weights_differ(service) && is_undecided(service.key()))
}

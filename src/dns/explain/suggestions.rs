//! Finds existing names that are similar to a queried name that does not exist.

use std::collections::BTreeSet;

use crate::{
    respond::{AnswerContext, DatacenterPosition, Lookup, NamePart},
    zones::display_name,
};
use lictor_catalog::{Catalog, ServiceEntry, View, suggest::similar};

/// Maximum number of suggestions.
const SUGGESTIONS_MAX: usize = 5;
/// Minimum length of the shorter name if a name is suggested because one of the two begins with the other.
const PREFIX_CHARS_MIN: usize = 3;
/// Maximum number of different tags or ports that are compared.
const TAGS_MAX: usize = 10_000;
const KEYWORDS: [&str; 4] = ["service", "node", "query", "connect"];

/// Returns names that the user probably meant. Empty if the queried name exists. `reader` has the user's rights.
pub fn of_missing_name(context: &AnswerContext, reader: &View, lookup: &Lookup) -> Vec<String> {
    let names = Names { context, reader };
    let mut found = match lookup {
        Lookup::Service { service, port: Some(port), .. } if names.has_service(&context.text(service)) => {
            names.for_port(&context.text(service), &context.text(port))
        }
        Lookup::Service { service, tag, .. } => names.for_service(&context.text(service), tag.as_ref()),
        Lookup::Connect(service) if context.catalog.service(&context.text(service)).is_some() => {
            vec![names.below(&[&context.text(service), "service"])]
        }
        Lookup::Node(part) if context.find_node(&context.text(part)).is_none() => {
            names.for_node(&context.text(part))
        }
        Lookup::Query(part) if context.catalog.find_query(&context.text(part)).is_err() => {
            names.for_query(&context.text(part))
        }
        Lookup::Unknown => names.for_unknown(),
        Lookup::UnknownDatacenter => names.for_datacenter(),
        _ => vec![],
    };
    found.truncate(SUGGESTIONS_MAX);
    found
}

/// Returns names in the domain of the catalog that are similar to a name outside of it.
pub fn of_outside_name(name: &str, domain: &str) -> Vec<String> {
    let (name, domain) = (name.trim_end_matches('.'), domain.trim_end_matches('.'));
    let (rest, last) = name.rsplit_once('.').unwrap_or(("", name));
    if KEYWORDS.contains(&last) && !rest.is_empty() {
        return vec![format!("{name}.{domain}")];
    }
    let is_typo = !rest.is_empty() && !similar(last, [domain]).is_empty();
    if is_typo { vec![format!("{rest}.{domain}")] } else { vec![] }
}

struct Names<'a> {
    context: &'a AnswerContext<'a>,
    reader: &'a View,
}

impl Names<'_> {
    /// Returns the name of these labels in the domain of the queried name, and in the same datacenter.
    fn below(&self, labels: &[&str]) -> String {
        let datacenter = (!self.context.is_in_own_datacenter()).then(|| self.context.datacenter.name());
        let labels: Vec<&str> = labels.iter().copied().chain(datacenter).collect();
        self.in_zone(&labels)
    }

    fn in_zone(&self, labels: &[&str]) -> String {
        let wire = self.context.name.wire;
        let zone = display_name(&wire[wire.len() - self.context.zone_bytes..]);
        format!("{}.{}", labels.join("."), zone.trim_end_matches('.'))
    }

    fn catalog(&self) -> &Catalog {
        if self.context.is_in_own_datacenter() { self.reader.unfiltered() } else { self.context.catalog }
    }

    fn is_readable(&self, service: &ServiceEntry) -> bool {
        service.instances().any(|instance| self.reader.has_instance(instance))
    }

    fn has_service(&self, name: &str) -> bool {
        self.catalog().service(name).is_some_and(|service| self.is_readable(service))
    }

    fn has_node(&self, name: &str) -> bool {
        self.catalog().node(name).is_some_and(|entry| self.reader.has_node(entry.node()))
    }

    fn for_service(&self, name: &str, tag: Option<&NamePart>) -> Vec<String> {
        if let Some(entry) = self.catalog().service(name).filter(|entry| self.is_readable(entry)) {
            let tags: BTreeSet<&str> = entry
                .instances()
                .filter(|instance| self.reader.has_instance(instance))
                .flat_map(|instance| instance.service.tags.iter().map(|tag| &**tag))
                .take(TAGS_MAX)
                .collect();
            let wanted = tag.map(|tag| self.context.text(tag)).unwrap_or_default();
            let tags = similar(&wanted, tags).into_iter().map(|tag| self.below(&[tag, name, "service"]));
            return tags.chain([self.below(&[name, "service"])]).collect();
        }
        let readable = self.catalog().services().filter(|service| self.is_readable(service));
        let services: Vec<&str> = readable.map(|service| &**service.name()).collect();
        let others = self.context.others.by_distance().iter().filter(|datacenter| {
            let other = self.context.others.get(datacenter);
            other.and_then(|other| other.catalog.load_full()).is_some_and(|catalog| {
                let mut instances = catalog.service(name).into_iter().flat_map(|service| service.instances());
                instances.any(|instance| self.reader.has_instance(instance))
            })
        });
        let others = others.map(|datacenter| self.in_zone(&[name, "service", datacenter]));
        let node = self.has_node(name).then(|| self.below(&[name, "node"]));
        let services = similar_or_longer(name, &services).into_iter();
        node.into_iter().chain(others).chain(services.map(|near| self.below(&[near, "service"]))).collect()
    }

    fn for_port(&self, service: &str, port: &str) -> Vec<String> {
        let instances = self.catalog().service(service).into_iter().flat_map(|entry| entry.instances());
        let readable = instances.filter(|instance| self.reader.has_instance(instance));
        let ports = readable.flat_map(|instance| instance.service.ports.iter().map(|port| &*port.name));
        let ports = similar(port, ports.take(TAGS_MAX).collect::<BTreeSet<_>>()).into_iter();
        let names = ports.map(|port| self.below(&[service, "service", port, "port"]));
        names.chain([self.below(&[service, "service"])]).collect()
    }

    fn for_node(&self, name: &str) -> Vec<String> {
        let readable = self.catalog().nodes().filter(|entry| self.reader.has_node(entry.node()));
        let nodes: Vec<&str> = readable.map(|entry| &*entry.node().name).collect();
        let service = self.has_service(name).then(|| self.below(&[name, "service"]));
        let nodes = similar_or_longer(name, &nodes).into_iter().map(|near| self.below(&[near, "node"]));
        service.into_iter().chain(nodes).collect()
    }

    fn for_query(&self, name: &str) -> Vec<String> {
        let queries: Vec<&str> = self.reader.queries().map(|query| &*query.name).collect();
        let service = self.has_service(name).then(|| self.below(&[name, "service"]));
        let queries = similar_or_longer(name, &queries).into_iter().map(|near| self.below(&[near, "query"]));
        service.into_iter().chain(queries).collect()
    }

    /// Returns the queried labels to the left of the domain.
    fn labels(&self) -> Vec<String> {
        let name = self.context.name;
        let zone_at = name.wire.len() - self.context.zone_bytes;
        let count = (0..name.count()).take_while(|label| name.offset(*label) < zone_at).count();
        (0..count).map(|label| String::from_utf8_lossy(name.label(label)).into_owned()).collect()
    }

    /// Corrects a name without a valid keyword, such as `web.consul` or `web.servcie.consul`.
    fn for_unknown(&self) -> Vec<String> {
        let labels = self.labels();
        let Some((last, rest)) = labels.split_last() else { return vec![] };
        let rest: Vec<&str> = rest.iter().map(String::as_str).collect();
        if let (false, Some(keyword)) = (rest.is_empty(), similar(last, KEYWORDS).first()) {
            return vec![self.in_zone(&[&rest[..], &[*keyword]].concat())];
        }
        let kinds = [("service", self.has_service(last)), ("node", self.has_node(last))];
        let known = kinds.into_iter().filter(|(_, exists)| *exists);
        known.map(|(keyword, _)| self.in_zone(&[&rest[..], &[last, keyword]].concat())).collect()
    }

    fn for_datacenter(&self) -> Vec<String> {
        let labels = self.labels();
        let Some(position) = DatacenterPosition::find(self.context.name, labels.len()) else { return vec![] };
        let others = self.context.others.by_distance().iter().map(|name| &**name);
        let known: Vec<&str> = others.chain([self.context.datacenter.name()]).collect();
        let corrected = |near: &str| {
            let mut labels: Vec<&str> = labels.iter().map(String::as_str).collect();
            labels[position.label] = near;
            self.in_zone(&labels)
        };
        let wrong = &labels[position.label];
        match similar(wrong, known.iter().copied()) {
            near if near.is_empty() => known.iter().map(|name| corrected(name)).collect(),
            near => near.into_iter().map(corrected).collect(),
        }
    }
}

/// Returns the known names that are similar to a name, and then those that begin with it or with which it begins.
fn similar_or_longer<'a>(name: &str, known: &[&'a str]) -> Vec<&'a str> {
    let mut found = similar(name, known.iter().copied());
    found.truncate(SUGGESTIONS_MAX);
    let is_long = |text: &str| text.len() >= PREFIX_CHARS_MIN;
    let begins = |a: &str, b: &str| is_long(b) && a.to_lowercase().starts_with(&b.to_lowercase());
    let others = known.iter().copied().filter(|other| begins(other, name) || begins(name, other));
    let others: Vec<&str> = others.filter(|other| !found.contains(other)).take(SUGGESTIONS_MAX).collect();
    found.extend(others);
    found
}

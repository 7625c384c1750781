//! Finds what a queried name reveals about the catalog, so that it is shown only to tokens that may read that.

use std::sync::Arc;

use uuid::Uuid;

use crate::{
    respond::{CatalogZones, DatacenterLabels, DatacenterPosition, Lookup, Name, NamePart, name::KEYWORDS},
    select::Datacenters,
};
use lictor_catalog::Catalog;

/// What a reader learns from a name.
#[derive(Debug, PartialEq, Eq)]
pub enum Disclosure {
    Nothing,
    Service(String),
    Node(String),
    /// The name of a prepared query.
    Query(String),
    /// The start of the ID of a node that this agent does not know.
    AnyNode,
    /// The name or address of any node or service.
    AnyHost,
    /// The name of any node, service or prepared query.
    AnyName,
    /// The ID of a prepared query, with which a client can execute it.
    QueryId,
}

/// The data that give names their meaning.
pub struct NameReader {
    pub(crate) zones: CatalogZones,
    pub(crate) datacenters: Arc<Datacenters>,
    pub(crate) catalog: Option<Arc<Catalog>>,
}

impl NameReader {
    /// Returns what a name in wire form reveals. A name of an unknown form may reveal anything, because resolvers append
    /// their search domains to the names of the catalog.
    pub fn disclosure(&self, name: &[u8]) -> Disclosure {
        let name = &Name::new(name);
        let labels = || (0..name.count()).map(|at| name.label(at));
        let has_query = labels().any(|label| label == b"query");
        let is_id = |label: &[u8]| Uuid::try_parse_ascii(label.strip_prefix(b"_").unwrap_or(label)).is_ok();
        if has_query && labels().any(is_id) {
            return Disclosure::QueryId;
        }
        let unknown = if has_query { Disclosure::AnyName } else { Disclosure::AnyHost };
        let Some(depth) = self.zones.split(name) else { return unknown };
        // `vault.service.consul.node.consul` contains the name of a service, although it has the form of a node.
        if labels().take(depth).filter(|label| KEYWORDS.contains(label)).count() > 1 {
            return unknown;
        }
        self.of_catalog_name(name, depth).unwrap_or(unknown)
    }

    fn of_catalog_name(&self, name: &Name, depth: usize) -> Option<Disclosure> {
        let text = |part: &NamePart| {
            let mut text = String::new();
            name.write_text(part, &mut text);
            // Rules do not match a text with escapes.
            (!text.contains('\\')).then_some(text)
        };
        let (lookup, catalog) = match self.zones.own.parse(name, depth) {
            Lookup::Unknown => (self.in_other_datacenter(name, depth)?, None),
            lookup => (lookup, self.catalog.as_deref()),
        };
        match &lookup {
            Lookup::Apex | Lookup::NameServer => Some(Disclosure::Nothing),
            Lookup::Service { service, .. } | Lookup::Connect(service) | Lookup::Virtual(service) => {
                text(service).map(Disclosure::Service)
            }
            Lookup::Node(node) => text(node).map(|node| of_node(node, catalog)),
            Lookup::Query(query) => text(query).map(Disclosure::Query),
            Lookup::Parent | Lookup::Address(_) | Lookup::Unknown | Lookup::UnknownDatacenter => None,
        }
    }

    fn in_other_datacenter(&self, name: &Name, depth: usize) -> Option<Lookup> {
        let position = DatacenterPosition::find(name, depth)?;
        let label = name.label(position.label);
        (position.is_certain || self.datacenters.find(label).is_some())
            .then(|| DatacenterLabels::new(&String::from_utf8_lossy(label)).parse(name, depth))
    }
}

/// Returns what the name of a node reveals, or the start of its ID. `catalog` is that of the node's datacenter.
fn of_node(text: String, catalog: Option<&Catalog>) -> Disclosure {
    // The last character of an ID with odd length is ignored.
    let digits = text.get(..text.len() & !1).unwrap_or_default().replace('-', "");
    let may_be_id = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !may_be_id || catalog.is_some_and(|catalog| catalog.node(&text).is_some()) {
        return Disclosure::Node(text);
    }
    let entry = catalog.and_then(|catalog| catalog.node_by_id_prefix(&digits));
    entry.map_or(Disclosure::AnyNode, |entry| Disclosure::Node(entry.node().name.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::wire::name_of,
        select::datacenters::{Datacenter, UnknownDatacenters},
        settings::Settings,
    };

    #[test]
    fn each_form_of_a_name_reveals_its_object() {
        let settings = Settings { alt_domain: Some("corp.test.".into()), ..Settings::default() };
        let datacenters = Datacenters::new([Arc::new(Datacenter::new("south"))], UnknownDatacenters::Missing);
        let reader = NameReader {
            zones: CatalogZones::new(&settings),
            datacenters: datacenters.into(),
            catalog: None,
        };
        let table = [
            ("Nothing", "consul ns.consul"),
            (
                r#"Service("pay")"#,
                "pay.service.consul v1.pay.service.dc1.consul _pay._tcp.consul _pay._v1.service.corp.test \
                 pay.connect.consul pay.virtual.consul pay.dc1.consul pay.south.consul pay.service.typo.consul",
            ),
            (r#"Node("oak.lan")"#, "oak.lan.node.consul oak.lan.node.south.dc.consul"),
            (r#"Query("geo")"#, "geo.query.consul _geo._tcp.query.consul geo.query.south.consul"),
            ("AnyNode", "4ad1.node.consul 4ad1x.node.consul 4ad1f9c0-11.node.south.consul"),
            (
                "AnyHost",
                "example.com pay.service.consul.example.com pay.consul pay.typo.consul 0a000001.addr.consul \
                 1.0.0.10.in-addr.arpa pay.service.consul.node.consul a@b.node.consul pay.ingress.consul",
            ),
            ("AnyName", "geo.query.consul.example.com geo.query.consul.service.consul"),
            (
                "QueryId",
                "22222222-0000-4000-8000-000000000000.query.consul \
                 _22222222-0000-4000-8000-000000000000._tcp.query.consul.example.com",
            ),
        ];
        for (expected, names) in table {
            for name in names.split_whitespace() {
                let wire = [name_of(name).unwrap(), vec![0]].concat();
                assert_eq!(format!("{:?}", reader.disclosure(&wire)), expected, "{name}");
            }
        }
    }
}

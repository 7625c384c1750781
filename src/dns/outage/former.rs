//! Decides which queries are answered from the replica that this agent had before the servers lost their data.

use std::{net::IpAddr, sync::Arc};

use super::CatalogState;
use crate::respond::{Lookup, Name, NamePart, Rights, View, name::unescaped};
use lictor_catalog::{FormerCatalog, Node, Query, RowKey, Service, fold_key};

impl<'a> View<'a> {
    /// Returns the data for a name that only the former replica has, and the prepared query with this name. `None` for
    /// all other names.
    #[cold]
    pub(crate) fn for_former_name(
        &self,
        name: &Name,
        lookup: &Lookup,
    ) -> Option<(View<'a>, Option<Arc<Query>>)> {
        let former = self.usable_former()?;
        let text = |part: &NamePart| {
            let mut text = String::new();
            name.write_text(part, &mut text);
            text
        };
        let is_former = match lookup {
            Lookup::Service { service, .. } => {
                former.is_only_source_of(&RowKey::Service(text(service).into()))
            }
            Lookup::Connect(service) => former.is_only_source_of(&RowKey::MeshService(text(service).into())),
            Lookup::Node(node) => {
                let (catalog, text) = (former.catalog(), text(node));
                let entry = catalog.node(&text).or_else(|| catalog.node(&unescaped(&text)?))?;
                self.is_former_resident(former, entry.node(), None)
            }
            Lookup::Query(part) => return self.for_former_query(former, &text(part)),
            _ => false,
        };
        is_former.then(|| (self.with_catalog_of(former), None))
    }

    /// Returns the data for the reverse name of an address that only the former replica has.
    #[cold]
    pub(crate) fn for_former_address(&self, ip: IpAddr) -> Option<View<'a>> {
        let former = self.usable_former()?;
        let (node, service) = former.catalog().residents(ip, ip).next()?;
        let is_new = self.catalog.is_some_and(|catalog| catalog.residents(ip, ip).next().is_some());
        (!is_new && self.is_former_resident(former, node, service)).then(|| self.with_catalog_of(former))
    }

    /// A former prepared query finds the instances in the new catalog, once that has had its service.
    fn for_former_query(
        &self,
        former: &'a FormerCatalog,
        name: &str,
    ) -> Option<(View<'a>, Option<Arc<Query>>)> {
        let query = former.catalog().find_query(name).ok()?;
        // With access control, the replica may lack the template that matches better.
        let is_certain = self.rights == Rights::Unlimited || !query.is_template();
        let is_new = self.catalog.is_some_and(|catalog| catalog.find_query(name).is_ok());
        if !is_certain || is_new || !former.is_only_source_of(&RowKey::Query(query.id)) {
            return None;
        }
        let service = fold_key(&query.service.service);
        let service =
            if query.service.connect { RowKey::MeshService(service) } else { RowKey::Service(service) };
        let view = match self.catalog.is_none() || former.is_only_source_of(&service) {
            true => self.with_catalog_of(former),
            false => View { state: CatalogState::Stale, ..*self },
        };
        Some((view, Some(query)))
    }

    /// Returns whether a node, or a service on it, is only in the former replica, and its host has not failed.
    fn is_former_resident(&self, former: &FormerCatalog, node: &Node, service: Option<&Service>) -> bool {
        let key =
            service.map_or(RowKey::Node(fold_key(&node.name)), |it| RowKey::Service(fold_key(&it.name)));
        former.is_only_source_of(&key) && !self.failed_hosts.is_some_and(|hosts| hosts.contains(node))
    }

    fn usable_former(&self) -> Option<&'a FormerCatalog> {
        self.former
            .filter(|_| self.settings.allow_stale && self.prepared_query.is_none() && !self.is_former())
    }

    fn with_catalog_of(&self, former: &'a FormerCatalog) -> View<'a> {
        View { catalog: Some(former.catalog()), state: CatalogState::Stale, hosts: None, ..*self }
    }
}

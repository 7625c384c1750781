//! The catalog as a caller may read it.

use std::sync::Arc;

use crate::{
    Access, Authorization, Catalog, Check, Entry, Instance, Node, NodeCoordinate, NodeEntry, Query,
    QueryResult, ServiceEntry, Session, Source, Status,
    acl::{Operation, Resource, Right},
    fold,
};

/// A catalog that answers requests of one caller. Its lists contain only what the caller may read.
///
/// Single objects have no such methods, because a request for one fails if the caller may not read it.
#[derive(Clone)]
pub struct View {
    catalog: Arc<Catalog>,
    /// `None` if access control is disabled.
    authorization: Option<Authorization>,
}

impl View {
    pub fn new(catalog: Arc<Catalog>, authorization: Option<Authorization>) -> View {
        View { catalog, authorization }
    }

    /// Returns the whole catalog. Use it for indexes, and for objects whose rights were checked.
    pub fn unfiltered(&self) -> &Catalog {
        &self.catalog
    }

    pub fn authorization(&self) -> Option<&Authorization> {
        self.authorization.as_ref()
    }

    /// Returns a view that notes separately whether objects are left out, see [`Authorization::with_new_flag`].
    pub fn with_new_flag(&self) -> View {
        View::new(self.catalog.clone(), self.authorization.as_ref().map(Authorization::with_new_flag))
    }

    /// Returns whether responses may contain this node.
    pub fn has_node(&self, node: &Node) -> bool {
        self.has(Resource::Node, &*node.name)
    }

    /// Returns whether responses may contain this instance. This needs the rights to read its service and its node.
    pub fn has_instance(&self, instance: &Instance) -> bool {
        self.has(Resource::Service, &*instance.service.name) && self.has_node(&instance.node)
    }

    pub fn may_write_check(&self, check: &Check) -> bool {
        let right = match &*check.service_name {
            "" => Right::new(Resource::Node, Operation::Write, &*check.node),
            service => Right::new(Resource::Service, Operation::Write, service),
        };
        self.authorization.as_ref().is_none_or(|authorization| authorization.may(&right))
    }

    /// Returns whether responses may contain this check of a node or a service.
    pub fn has_check(&self, check: &Check) -> bool {
        let is_of_node = check.service_name.is_empty();
        self.has(Resource::Node, &*check.node)
            && (is_of_node || self.has(Resource::Service, &*check.service_name))
    }

    /// Returns whether responses may contain an object with this name.
    pub fn has(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        self.authorization.as_ref().is_none_or(|authorization| authorization.may_list(resource, name))
    }

    /// Returns all nodes, sorted by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<NodeEntry>> {
        self.catalog.nodes().filter(|entry| self.has_node(entry.node()))
    }

    /// Returns the nodes that match, in no particular order. It is much faster than [`View::nodes`] if they are few.
    pub fn nodes_matching(&self, matches: impl Fn(&Node) -> bool) -> impl Iterator<Item = &Arc<NodeEntry>> {
        let reads_all =
            self.authorization().is_none_or(|caller| caller.may_all(Resource::Node, Operation::Read));
        // The rights come first, so that no condition reveals anything about hidden nodes.
        let is_wanted = move |node: &Node| (reads_all || self.has_node(node)) && matches(node);
        self.catalog.nodes.values().filter(move |entry| is_wanted(entry.node()))
    }

    /// Returns all services, sorted by name. This does not need the right to read their nodes.
    pub fn services(&self) -> impl Iterator<Item = &Arc<ServiceEntry>> {
        self.catalog.services().filter(|service| self.has(Resource::Service, &**service.name()))
    }

    /// Returns the instances of a service. `name` must be lower-cased (see [`fold`](crate::fold)).
    pub fn instances(&self, access: Access, name: &str) -> impl Iterator<Item = &Arc<Instance>> {
        let service = self.catalog.service_by(access, name);
        let instances = service.into_iter().flat_map(|service| service.instances());
        instances.filter(|instance| self.has_instance(instance))
    }

    /// Returns a node with the services and checks that the caller may read. A caller that may write a node may read
    /// all of it, because its agent must compare its registrations with the catalog. `None` if the caller may not read
    /// the node.
    pub fn node_with_permitted_services(&self, name: &str) -> Option<Arc<NodeEntry>> {
        let entry = self.catalog.node(&fold(name))?;
        let Some(authorization) = &self.authorization else { return Some(entry.clone()) };
        if authorization.may(&Right::new(Resource::Node, Operation::Write, &*entry.node.name)) {
            return Some(entry.clone());
        }
        if !self.has_node(entry.node()) {
            return None;
        }
        let mut permitted = NodeEntry::clone(entry);
        let is_permitted = |instance: &&Arc<Instance>| self.has(Resource::Service, &*instance.service.name);
        // Definitions may have passwords, and no agent needs those of another node.
        let strip = |checks: &[Arc<Check>]| -> Arc<[_]> {
            checks.iter().map(|check| Arc::new(Check { definition: None, ..Check::clone(check) })).collect()
        };
        permitted.checks = strip(&entry.checks);
        let stripped = |instance: &Arc<Instance>| {
            let checks = strip(&instance.checks);
            Arc::new(Instance { checks, node_checks: permitted.checks.clone(), ..Instance::clone(instance) })
        };
        permitted.instances = entry.instances().filter(is_permitted).map(stripped).collect();
        Some(Arc::new(permitted))
    }

    /// Returns the instances on a node that the caller may read, sorted by service ID.
    pub fn instances_on<'a>(&'a self, entry: &'a NodeEntry) -> impl Iterator<Item = &'a Arc<Instance>> {
        entry.instances().filter(|instance| self.has(Resource::Service, &*instance.service.name))
    }

    /// Returns the checks on a node that the caller may read: first its own, then those of its services.
    pub fn checks_on<'a>(&'a self, entry: &'a NodeEntry) -> impl Iterator<Item = &'a Arc<Check>> {
        let has_node = self.has_node(entry.node());
        let own = entry.checks().iter();
        let of_services = self.instances_on(entry).flat_map(|instance| instance.checks.iter());
        own.chain(of_services).filter(move |_| has_node)
    }

    /// Returns the checks with this status, which must not be passing, and their nodes. The nodes are sorted by name.
    pub fn failing_checks(
        &self,
        status: &Status,
    ) -> impl Iterator<Item = (&Arc<NodeEntry>, Vec<&Arc<Check>>)> {
        self.catalog.failing_checks_by_node(status).into_iter().filter_map(|(node, mut checks)| {
            checks.retain(|check| self.has_check(check));
            if checks.is_empty() { None } else { Some((self.catalog.node(&node)?, checks)) }
        })
    }

    /// Returns the sorted keys with a prefix. Each is cut after the first separator that follows the prefix, and is
    /// then listed only once. An empty separator cuts nothing.
    pub fn key_names<'a>(&'a self, prefix: &'a [u8], separator: &[u8]) -> Vec<&'a [u8]> {
        let mut names = Vec::new();
        let mut keys = self.catalog.keys_from(prefix);
        while let Some(key) = keys.next().filter(|key| key.starts_with(prefix)) {
            if !self.has(Resource::Key, key) {
                continue;
            }
            let Some(folder) = folder_of(key, prefix.len(), separator) else {
                names.push(key);
                continue;
            };
            names.push(folder);
            let Some(end) = end_of_prefix(folder) else { break };
            keys = self.catalog.keys_from(&end);
        }
        names
    }

    /// Returns all entries of the key-value store whose keys have this prefix.
    pub fn entries_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Arc<Entry>> {
        self.catalog.entries_under(prefix).filter(|entry| self.has(Resource::Key, &*entry.key))
    }

    pub fn has_session(&self, session: &Session) -> bool {
        self.has(Resource::Session, &*session.node)
    }

    pub fn coordinates(&self) -> impl Iterator<Item = &Arc<NodeCoordinate>> {
        self.catalog.coordinates().filter(|coordinate| self.has(Resource::Node, &*coordinate.node))
    }

    /// Returns all prepared queries, sorted by ID. Those without a name are visible only with the right `acl:write`.
    pub fn queries(&self) -> impl Iterator<Item = &Arc<Query>> {
        let authorization = self.authorization.as_ref();
        let is_visible =
            move |query: &&Arc<Query>| authorization.is_none_or(|caller| caller.may_list_query(query));
        self.catalog.queries().filter(is_visible)
    }

    /// Runs a prepared query, see [`Catalog::execute`].
    pub fn execute(&self, query: &Query, source: &Source, random: &mut fastrand::Rng) -> QueryResult {
        self.catalog.execute_for(query, source, random, |instance| self.has_instance(instance))
    }

    /// Returns whether results may be sorted by their distance to a node. This reveals where the node is.
    pub fn may_measure_from(&self, node: &str) -> bool {
        let right = Right::new(Resource::Node, Operation::Read, node);
        self.authorization.as_ref().is_none_or(|authorization| authorization.may(&right))
    }
}

/// Returns a key up to the end of its first separator at or after `start`. `None` if it has none.
fn folder_of<'a>(key: &'a [u8], start: usize, separator: &[u8]) -> Option<&'a [u8]> {
    if separator.is_empty() {
        return None;
    }
    let at = key[start..].windows(separator.len()).position(|window| window == separator)?;
    Some(&key[..start + at + separator.len()])
}

/// Returns the first key after all those with this prefix. `None` if no key can follow them.
fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Command, KvWrite};

    #[test]
    fn key_names_equal_those_from_reading_every_key() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut text = |lengths| -> Vec<u8> {
            (0..random.usize(lengths)).map(|_| [0, b'/', b'0', 0xfe, 0xff][random.usize(..5)]).collect()
        };
        let mut catalog = Catalog::default();
        for _ in 0..400 {
            let write = KvWrite { key: text(1..6).as_slice().into(), ..KvWrite::default() };
            catalog.apply(Command::Kv(write)).0.unwrap();
        }
        let view = View::new(Arc::new(catalog), None);
        for _ in 0..500 {
            let prefix = text(0..3);
            let separator = text(0..3);
            let cut = |key: &[u8]| {
                let mut ends = prefix.len() + separator.len()..=key.len();
                let end = ends.find(|end| !separator.is_empty() && key[..*end].ends_with(&separator));
                key[..end.unwrap_or(key.len())].to_vec()
            };
            let expected: BTreeSet<_> = view.entries_under(&prefix).map(|entry| cut(&entry.key)).collect();
            assert_eq!(
                view.key_names(&prefix, &separator),
                Vec::from_iter(expected),
                "{prefix:?} {separator:?}"
            );
        }
    }
}

//! Cached lists of all services with their tags, for `/v1/catalog/services`.
//!
//! The lists are stored in the catalog, which drops them when an instance or its node changes. Results of checks do not
//! count. A new list is joined from the tags that each chunk has stored, so it reads no instances. A request with
//! `node-meta` reads those of the selected nodes, and one with only `filter` reads them all, once after each change.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use ahash::AHashMap;
use uuid::Uuid;

use super::{Json, recent::Recent};
use crate::http::{
    request::selection::{InstanceTest, has_meta},
    transport::SharedJson,
};
use lictor_catalog::{Authorization, Instance, Node, ServiceEntry, Text, View, fold};

/// Maximum size of all cached lists as JSON. Beyond it, the list that was unused for the longest time is removed.
const BYTES_MAX: usize = 4 << 20;

/// A request for the list of services.
pub struct ServiceList {
    key: Key,
    /// Selects instances by the parameters in `key`. `None` if there are none.
    test: Option<InstanceTest>,
}

/// Everything on which a list depends, except the catalog.
#[derive(Clone, PartialEq)]
struct Key {
    /// Digest of the caller's rules for nodes and services. Nil if the caller may read all of them.
    rights: Uuid,
    filter: Option<String>,
    node_meta: Vec<String>,
}

struct Encoded {
    body: Arc<SharedJson>,
    /// Whether the list lacks something that the caller may not read.
    is_filtered: bool,
}

impl ServiceList {
    /// `test` must depend only on the parameters `filter` and `node_meta`, and on the records of nodes and services.
    pub fn new(filter: Option<String>, node_meta: Vec<String>, test: Option<InstanceTest>) -> ServiceList {
        ServiceList { key: Key { rights: Uuid::nil(), filter, node_meta }, test }
    }

    /// Returns the list as the caller may read it.
    pub fn read(&mut self, view: &View) -> Arc<SharedJson> {
        self.key.rights = view.authorization().map_or(Uuid::nil(), |caller| caller.read_scope().services);
        let slot = view.unfiltered().http_slot().get_or_init(|| Box::new(Recent::<Key, Encoded>::default()));
        let cache: &Recent<Key, Encoded> = slot.downcast_ref().expect("only this module writes to this slot");
        let encoded = cache.get_or_make(&self.key, BYTES_MAX, || {
            let encoded = self.encode(&view.with_new_flag());
            let key_bytes: usize = self.key.filter.iter().chain(&self.key.node_meta).map(String::len).sum();
            let bytes = encoded.body.json.len() + key_bytes;
            (encoded, bytes)
        });
        if let Some(caller) = view.authorization().filter(|_| encoded.is_filtered) {
            caller.mark_as_filtered();
        }
        encoded.body.clone()
    }

    fn encode(&self, view: &View) -> Encoded {
        let has_node_meta = self.key.node_meta.iter().any(|pair| !pair.is_empty());
        let mut by_node = has_node_meta.then(|| self.tags_on_selected_nodes(view));
        let mut json = Json::default();
        json.object(|json| {
            for service in view.services() {
                let tags = match (&mut by_node, &self.test) {
                    (Some(by_node), _) => by_node.remove(&**service.key()),
                    (None, None) => Some(service.tags(usize::MAX)),
                    // Conditions for nodes must not reveal nodes that the caller may not read.
                    (None, Some(test)) => tags(service, |instance| {
                        (self.key.filter.is_none() || view.has_instance(instance)) && test(instance)
                    }),
                };
                if let Some(tags) = tags {
                    json.key(service.name()).list(|json| tags.iter().for_each(|tag| json.text(tag)));
                }
            }
        });
        let is_filtered = view.authorization().is_some_and(Authorization::is_filtered);
        Encoded { body: Arc::new(SharedJson::new(json.into_bytes())), is_filtered }
    }

    /// Returns the tags of the matching instances on the nodes that `node-meta` selects, by the key of their service.
    fn tags_on_selected_nodes<'a>(&self, view: &'a View) -> AHashMap<Cow<'a, str>, BTreeSet<&'a Text>> {
        let is_selected = |node: &Node| self.key.node_meta.iter().all(|pair| has_meta(node, pair));
        let mut found = AHashMap::<_, BTreeSet<_>>::new();
        for instance in view.nodes_matching(is_selected).flat_map(|entry| entry.instances()) {
            if self.test.as_ref().is_none_or(|test| test(instance)) {
                found.entry(fold(&instance.service.name)).or_default().extend(instance.service.tags.iter());
            }
        }
        found
    }
}

/// Returns all tags of a service's instances. Returns `None` if no instance matches.
fn tags(service: &ServiceEntry, wanted: impl Fn(&Instance) -> bool) -> Option<BTreeSet<&Text>> {
    let mut seen: Option<(&Arc<[Text]>, BTreeSet<&Text>)> = None;
    for instance in service.instances().filter(|instance| wanted(instance)) {
        let tags = &instance.service.tags;
        let (last, all) = seen.get_or_insert_with(|| (tags, tags.iter().collect()));
        // Neighboring instances usually share one list of tags.
        if !Arc::ptr_eq(last, tags) {
            all.extend(tags.iter());
            *last = tags;
        }
    }
    seen.map(|(_, all)| all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Catalog, Check, Command, Register, Service, Status, Target};

    fn register(node: &str, address: &str, name: &str, tag: &str, status: &str) -> Command {
        let service =
            Service { id: "s".into(), name: name.into(), tags: [tag.into()].into(), ..Service::default() };
        let check = Check {
            id: "c".into(),
            status: Status::from(status),
            service_id: "s".into(),
            ..Check::default()
        };
        let node = Node { name: node.into(), address: address.into(), ..Node::default() };
        Command::Register(Box::new(Register {
            node,
            service: Some(service),
            checks: vec![check],
            ..Register::default()
        }))
    }

    /// A replica takes over the same changes as rows.
    #[test]
    fn list_is_encoded_again_only_after_a_change_of_an_instance_or_its_node() {
        let gone = |node: &str| Command::Deregister { node: node.into(), target: Target::Node };
        let table = [
            // The command; the list afterwards, and whether it is the cached one.
            (register("oak", "10.0.0.1", "web", "a", "passing"), r#"{"web":["a"]}"#, false),
            (register("oak", "10.0.0.1", "web", "a", "critical"), r#"{"web":["a"]}"#, true),
            (register("oak", "10.0.0.9", "web", "a", "critical"), r#"{"web":["a"]}"#, false),
            (register("elm", "10.0.0.2", "WEB", "b", "passing"), r#"{"web":["a","b"]}"#, false),
            (register("elm", "10.0.0.2", "WEB", "c", "passing"), r#"{"web":["a","c"]}"#, false),
            (register("oak", "10.0.0.9", "db", "a", "critical"), r#"{"db":["a"],"web":["c"]}"#, false),
            (gone("elm"), r#"{"db":["a"]}"#, false),
            (gone("oak"), "{}", false),
        ];
        let read = |catalog: &Catalog| {
            ServiceList::new(None, Vec::new(), None).read(&View::new(Arc::new(catalog.clone()), None))
        };
        let (mut catalog, mut replica) = (Catalog::default(), Catalog::default());
        for (command, expected, is_cached) in table {
            let (published, before) = (catalog.clone(), read(&catalog));
            let (_, mut changes) = catalog.apply(command);
            let after = read(&catalog);
            assert_eq!(
                (&*after.json, Arc::ptr_eq(&before, &after)),
                (expected.as_bytes(), is_cached),
                "{expected}"
            );
            assert!(Arc::ptr_eq(&read(&published), &before), "the published catalog keeps its list");
            changes.rows.sort();
            let rows = changes.rows.iter().filter_map(|key| catalog.replica_row(key));
            replica.merge(Uuid::nil(), &catalog.indexes(), rows).unwrap();
            assert_eq!(read(&replica).json, after.json, "{expected} in the replica");
        }
    }
}

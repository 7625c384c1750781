//! The objects of one cluster, and the commands that make the catalog equal to them. It does no I/O.
//!
//! The unit of work is a name in the catalog. A change of an object or of the catalog marks its name, and only marked
//! names are compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
};

use super::{
    instances::id_prefix,
    leftovers::{Leftovers, sync_node},
    names,
    objects::{NodeAddresses, Object, ObjectKey, Resource},
    selection::{self, wanted_name},
    settings::{Clusters, Settings, cluster_of},
    targets::{Exposure, Source, exposure},
};
use crate::{
    instance::Fault,
    plan::{Instances, Step, plan},
};
use lictor_catalog::{
    AnyRecord, Catalog, Check, Command, Instance, Key, KubernetesName, Node, RecordKey, Register, SOURCE_KEY,
    Service, Status, Table, Target, Text, fold, fold_key,
};
use lictor_local::Copied;

/// Maximum number of instances of one Kubernetes cluster. Further ones are left out, which `lictor status` reports.
const INSTANCES_MAX: usize = 100_000;
const NOT_REGISTERED: &str = "is not registered";

pub enum Update {
    /// A complete list.
    All(Vec<Object>),
    Put(Box<Object>),
    Delete(ObjectKey),
}

pub struct Mirror {
    settings: Settings,
    clusters: Clusters,
    node: Node,
    /// The resources of which a complete list has arrived.
    listed: BTreeSet<Resource>,
    /// The services that have opted in, each with its name or the reason why it has none.
    services: BTreeMap<ObjectKey, (Object, Result<Text, String>)>,
    /// The slices of all services, by service and their own name.
    slices: BTreeMap<ObjectKey, BTreeMap<String, Object>>,
    /// The service of each slice.
    slice_owners: BTreeMap<ObjectKey, ObjectKey>,
    nodes: BTreeMap<String, NodeAddresses>,
    /// The services that want each name.
    claims: BTreeMap<Key, BTreeSet<ObjectKey>>,
    marked: BTreeSet<Key>,
    is_all_marked: bool,
    /// Index of the table of names at the last comparison.
    names_index: u64,
    faults: BTreeMap<ObjectKey, Fault>,
    /// What is worth knowing about an object, but is no problem of the datacenter.
    hints: BTreeMap<(Resource, ObjectKey), Vec<Fault>>,
    leftovers: Leftovers,
    /// Whether a service with node ports has been seen.
    pub needs_nodes: bool,
}

/// Commands for one round. The removals follow when all other commands have been applied.
#[derive(Default)]
pub struct Commands {
    pub writes: Vec<Command>,
    pub removals: Vec<Command>,
}

impl Mirror {
    pub fn new(settings: Settings, clusters: Clusters, datacenter: Text) -> Mirror {
        let source = format!("Kubernetes cluster {}", settings.name);
        let meta = [("external-source", "kubernetes".into()), (SOURCE_KEY, Text::from(source))];
        let node = Node {
            name: settings.node_name(),
            datacenter,
            meta: Some(meta.into_iter().collect()),
            ..Node::default()
        };
        let (listed, services, slices, slice_owners, nodes, claims, marked, faults) = Default::default();
        let (is_all_marked, names_index, needs_nodes) = (true, 0, false);
        Mirror {
            settings,
            clusters,
            node,
            listed,
            services,
            slices,
            slice_owners,
            nodes,
            claims,
            marked,
            is_all_marked,
            names_index,
            faults,
            hints: BTreeMap::new(),
            leftovers: Leftovers::default(),
            needs_nodes,
        }
    }

    pub fn update(&mut self, resource: Resource, update: Update) {
        match update {
            Update::Put(object) => self.set(resource, object.key(), Some(*object)),
            Update::Delete(key) => self.set(resource, key, None),
            Update::All(objects) => {
                let mut gone: BTreeSet<ObjectKey> = match resource {
                    Resource::Services => {
                        let with_hints =
                            self.hints.keys().filter(|(of, _)| *of == resource).map(|(_, key)| key);
                        self.services.keys().chain(with_hints).cloned().collect()
                    }
                    Resource::Slices => self.slice_owners.keys().cloned().collect(),
                    Resource::Nodes => self.nodes.keys().map(|name| (String::new(), name.clone())).collect(),
                };
                for object in objects {
                    gone.remove(&object.key());
                    self.set(resource, object.key(), Some(object));
                }
                gone.into_iter().for_each(|key| self.set(resource, key, None));
                self.is_all_marked |= self.listed.insert(resource);
            }
        }
    }

    fn set(&mut self, resource: Resource, key: ObjectKey, object: Option<Object>) {
        match resource {
            Resource::Services => self.set_service(key, object),
            Resource::Slices => self.set_slice(key, object),
            Resource::Nodes => {
                let address = object.map(|node| node.node_addresses());
                let former = match address.clone() {
                    Some(address) => self.nodes.insert(key.1, address),
                    None => self.nodes.remove(&key.1),
                };
                if former != address {
                    let has_node_ports = |it: &&(Object, _)| {
                        matches!(
                            exposure(&self.settings, &it.0),
                            Exposure::NodePorts | Exposure::LoadBalancers
                        )
                    };
                    let names =
                        self.services.values().filter(has_node_ports).filter_map(|it| it.1.as_ref().ok());
                    self.marked.extend(
                        names
                            .filter(|_| !self.is_all_marked && self.listed.contains(&resource))
                            .map(fold_key),
                    );
                }
            }
        }
    }

    fn set_service(&mut self, key: ObjectKey, service: Option<Object>) {
        self.faults.remove(&key);
        let hints = service.as_ref().map(|service| selection::hints(&self.settings, service));
        self.set_hints(Resource::Services, &key, hints.unwrap_or_default());
        if let Some((_, Ok(name))) = self.services.remove(&key) {
            self.claims.entry(fold_key(&name)).or_default().remove(&key);
            self.marked.insert(fold_key(&name));
        }
        let Some((name, service)) = service.and_then(|it| Some((wanted_name(&self.settings, &it)?, it)))
        else {
            return;
        };
        match &name {
            Ok(name) => {
                self.claims.entry(fold_key(name)).or_default().insert(key.clone());
                self.marked.insert(fold_key(name));
                self.needs_nodes |= exposure(&self.settings, &service) == Exposure::NodePorts;
            }
            Err(error) => {
                let name = selection::name_for_messages(&self.settings, &service);
                self.faults.insert(key.clone(), self.fault(&key, &name, NOT_REGISTERED, error));
            }
        }
        self.services.insert(key, (service, name));
    }

    fn set_slice(&mut self, key: ObjectKey, slice: Option<Object>) {
        // The slice may belong to a service that is not copied. Then only the log and `lictor explain` name it.
        let hint = slice.as_ref().and_then(|slice| {
            let text = slice.slice_fault()?;
            Some(Fault { service: self.settings.default_name(&key.0, &slice.metadata.labels.service), text })
        });
        if self.set_hints(Resource::Slices, &key, Vec::from_iter(hint.clone()))
            && let Some(hint) = hint
        {
            tracing::warn!(cluster = self.settings.name, "{}", hint.text);
        }
        if let Some(owner) = self.slice_owners.remove(&key) {
            let slices = self.slices.entry(owner.clone()).or_default();
            slices.remove(&key.1);
            if slices.is_empty() {
                self.slices.remove(&owner);
            }
            self.mark_service(&owner);
        }
        let Some(slice) = slice else { return };
        let owner = (key.0.clone(), slice.metadata.labels.service.clone());
        self.mark_service(&owner);
        self.slices.entry(owner.clone()).or_default().insert(key.1.clone(), slice);
        self.slice_owners.insert(key, owner);
    }

    /// Replaces the hints of an object, and returns whether it has new ones.
    fn set_hints(&mut self, resource: Resource, key: &ObjectKey, hints: Vec<Fault>) -> bool {
        let key = (resource, key.clone());
        let former = self.hints.remove(&key);
        if hints.is_empty() {
            return false;
        }
        let is_new = former.as_ref() != Some(&hints);
        self.hints.insert(key, hints);
        is_new
    }

    fn mark_service(&mut self, key: &ObjectKey) {
        self.marked.extend(self.services.get(key).and_then(|(_, name)| name.as_ref().ok()).map(fold_key));
    }

    /// Notes that the instances with this name have changed in the catalog. `name` is in lower case.
    pub fn mark(&mut self, name: Key) {
        if self.claims.contains_key(&name) {
            self.marked.insert(name);
        }
    }

    /// Lets the next round compare everything, and repeat the removals of leftovers that have returned.
    pub fn mark_all(&mut self) {
        self.is_all_marked = true;
        self.leftovers.forget();
    }

    /// Returns whether instances of Consul's catalog sync have been removed since the last [`Mirror::mark_all`].
    pub fn has_removed_leftovers(&self) -> bool {
        self.leftovers.has_removed_any()
    }

    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.faults.values().chain(self.leftovers.faults())
    }

    /// Returns the faults, and then the hints.
    pub fn notes(&self) -> impl Iterator<Item = &Fault> {
        self.faults().chain(self.hints.values().flatten())
    }

    fn fault(&self, (namespace, service): &ObjectKey, name: &str, what: &str, why: &str) -> Fault {
        let text =
            format!("the Kubernetes service {namespace}/{service} in {} {what}: {why}", self.settings.name);
        Fault { service: name.into(), text }
    }

    /// Compares the marked names with the catalog. It returns nothing before services and slices are listed completely.
    ///
    /// # Errors
    /// If the name of the cluster's node belongs to another node.
    pub fn commands(&mut self, catalog: &Catalog) -> Result<Commands, String> {
        let entry = catalog.node(&self.node.name);
        if entry.is_some_and(|entry| cluster_of(entry.node()).is_none()) {
            return Err(format!("another node has the name {}", self.node.name));
        }
        let mut commands = Commands::default();
        if !self.listed.contains(&Resource::Services) || !self.listed.contains(&Resource::Slices) {
            return Ok(commands);
        }
        if take(&mut self.is_all_marked) {
            let registered = entry.into_iter().flat_map(|entry| entry.instances());
            self.marked
                .extend(registered.map(|it| fold_key(&it.service.name)).chain(self.claims.keys().cloned()));
            self.marked.extend(catalog.kubernetes_names().map(|it| it.name.clone()));
        }
        let index = catalog.table_index(Table::KubernetesNames);
        if std::mem::replace(&mut self.names_index, index) != index {
            let is_own = |name: &Key| {
                catalog.kubernetes_name(name).is_some_and(|it| *it.cluster == *self.settings.name)
            };
            self.marked.extend(self.claims.keys().filter(|name| !is_own(name)).cloned());
        }
        let mut room = INSTANCES_MAX.saturating_sub(entry.map_or(0, |entry| entry.instance_count()));
        let (mut written, mut removed) = (BTreeSet::new(), Vec::new());
        for name in take(&mut self.marked) {
            let mut own = self.registered(&name, catalog);
            let owner = self.owner(&name, &own, catalog);
            commands.writes.extend(self.record_owner(&name, owner.as_deref(), catalog));
            let wanted = owner.map(|owner| self.wanted(&name, &owner, &mut own, catalog)).unwrap_or_default();
            if self.claims.get(&name).is_some_and(BTreeSet::is_empty) {
                self.claims.remove(&name);
            }
            // A leftover goes only when the catalog has a healthy instance that replaces it.
            let is_healthy = |instance: &Copied| instance.health.status == Status::Passing;
            let is_replaced = wanted
                .iter()
                .any(|(id, instance)| is_healthy(instance) && own.get(id).is_some_and(is_healthy));
            commands.removals.extend(self.leftovers.removals(&self.settings, &name, is_replaced, catalog));
            if !is_replaced && wanted.values().any(is_healthy) && sync_node(&self.settings, catalog).is_some()
            {
                self.marked.insert(name.clone());
            }
            let stored =
                |instance: &Copied| entry.and_then(|entry| entry.instance(&fold(&instance.service.id)));
            let is_taken =
                |instance: &Copied| stored(instance).is_some_and(|it| it.service.source().is_none());
            for step in plan(&wanted, &own, &is_taken) {
                match step {
                    Step::Register(instance) if room == 0 && stored(instance).is_none() => {
                        self.refuse(instance, &format!("the cluster already has {INSTANCES_MAX} instances"));
                    }
                    Step::Register(instance) => {
                        room -= usize::from(stored(instance).is_none());
                        written.insert(instance.service.id.clone());
                        commands.writes.push(self.register(Some(&instance.service), &instance.health));
                    }
                    Step::SetHealth(instance) => commands.writes.push(self.register(None, &instance.health)),
                    Step::Remove(instance) => removed.push(instance.service.id.clone()),
                    Step::Refuse(instance) => {
                        self.refuse(instance, "a client has registered the ID of an instance")
                    }
                }
            }
        }
        // An instance keeps its ID if its service gets another name.
        let removal = |id| Command::Deregister { node: self.node.name.clone(), target: Target::Service(id) };
        commands.removals.extend(removed.into_iter().filter(|id| !written.contains(id)).map(removal));
        if commands.writes.is_empty()
            && entry.is_some_and(|it| it.instance_count() == 0 && it.checks().is_empty())
        {
            commands
                .removals
                .push(Command::Deregister { node: self.node.name.clone(), target: Target::Node });
        }
        Ok(commands)
    }

    fn register(&self, service: Option<&Service>, health: &Check) -> Command {
        let (node, checks) =
            (self.node.clone(), vec![Check { node: self.node.name.clone(), ..health.clone() }]);
        Command::Register(Box::new(Register {
            node,
            skip_node_update: true,
            service: service.cloned(),
            checks,
        }))
    }

    fn refuse(&mut self, Copied { service, .. }: &Copied, why: &str) {
        let mut parts = service.id.split(':').map(String::from);
        let key = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        self.faults.insert(key.clone(), self.fault(&key, &service.name, "lacks instances", why));
    }

    /// Returns the instances that this cluster has in the catalog under a name.
    fn registered(&self, name: &str, catalog: &Catalog) -> Instances {
        let instances = catalog.service(name).into_iter().flat_map(|service| service.instances());
        let copied = |it: &Instance| {
            let health =
                it.checks.iter().find(|check| check.id.strip_prefix("health:") == Some(&*it.service.id));
            let health = health.map(|check| Check::clone(check)).unwrap_or_default();
            (
                fold_key(&it.service.id),
                Copied { service: Service::clone(&it.service), health, probes: Vec::new() },
            )
        };
        instances
            .filter(|it| it.node.name == self.node.name && it.service.source().is_some())
            .map(|it| copied(it))
            .collect()
    }

    /// Returns the instances that this cluster should have under a name. Those that cannot be compared yet are taken out
    /// of `own`, so that they stay.
    fn wanted(&mut self, name: &Key, owner: &str, own: &mut Instances, catalog: &Catalog) -> Instances {
        let (claims, mut wanted) = (self.claims.get(name).cloned().unwrap_or_default(), Instances::new());
        let obstacle = names::obstacle(&self.settings, &self.clusters, name, catalog);
        let is_shared = self.settings.shared_names.matches(name);
        for key in claims {
            let Some((service, Ok(spelled))) = self.services.get(&key) else { continue };
            let of_namespace = || {
                (key.0 != owner && !is_shared)
                    .then(|| names::shared(&format!("the namespace {owner} has"), name))
            };
            let source = Source {
                settings: &self.settings,
                service,
                slices: self.slices.get(&key).into_iter().flat_map(BTreeMap::values).collect(),
                nodes: &self.nodes,
            };
            let uses_nodes = source.uses_nodes(own);
            self.needs_nodes |= uses_nodes;
            let lacks_nodes = uses_nodes && !self.listed.contains(&Resource::Nodes);
            let mut ignored = Vec::new();
            let instances = || match source.instances(spelled, own, &mut ignored) {
                Err(_) if lacks_nodes => Ok(Instances::new()),
                result => result,
            };
            let fault = match obstacle.clone().or_else(of_namespace).map_or_else(instances, Err) {
                Err(error) => Some(self.fault(&key, name, NOT_REGISTERED, &error)),
                Ok(instances) => {
                    if lacks_nodes {
                        let prefix = id_prefix(service);
                        own.retain(|id, _| !id.starts_with(&prefix));
                        ignored.clear();
                    }
                    wanted.extend(instances);
                    (!ignored.is_empty())
                        .then(|| self.fault(&key, name, "is copied only in part", &ignored.join("; ")))
                }
            };
            match fault {
                Some(fault) => self.faults.insert(key, fault),
                None => self.faults.remove(&key),
            };
        }
        wanted
    }

    /// Returns the namespace that gets a name: that which has it, or else that of the oldest service. A service that has
    /// the name in Kubernetes precedes those that have it by an annotation, and an `ExternalName` comes last.
    fn owner(&self, name: &Key, own: &Instances, catalog: &Catalog) -> Option<String> {
        let holder = catalog.kubernetes_name(name).filter(|it| *it.cluster == *self.settings.name);
        let registered: BTreeSet<&str> = own.keys().filter_map(|id| id.split(':').next()).collect();
        let rank = |key: &&ObjectKey| {
            let service = self.services.get(*key).map(|(service, _)| service);
            let created = service.map(|service| &service.metadata.creation_timestamp);
            let is_alias = service.is_some_and(|it| exposure(&self.settings, it) == Exposure::ExternalName);
            let is_own_name = self.settings.default_name(&key.0, &key.1) == **name;
            let is_holder = holder.is_some_and(|it| *it.namespace == *key.0);
            (!is_holder, !registered.contains(&*key.0), is_alias, !is_own_name, created)
        };
        self.claims.get(name)?.iter().min_by_key(rank).map(|key| key.0.clone())
    }

    /// Returns the command that stores which namespace has a name, or that none of this cluster has it any more.
    fn record_owner(&self, name: &Key, owner: Option<&str>, catalog: &Catalog) -> Option<Command> {
        let cluster = Text::from(&*self.settings.name);
        let stored =
            catalog.kubernetes_name(name).filter(|it| it.cluster == cluster).map(|it| &*it.namespace);
        let is_free = names::other_holder(&self.settings, &self.clusters, name, catalog).is_none();
        let owner = owner.filter(|_| is_free && self.settings.names.matches(name));
        (owner != stored).then(|| match owner {
            None => {
                Command::Records { deleted: vec![RecordKey::KubernetesNames(name.clone())], records: vec![] }
            }
            Some(namespace) => {
                let record = KubernetesName {
                    name: name.clone(),
                    cluster,
                    namespace: namespace.into(),
                    ..Default::default()
                };
                Command::Records { deleted: vec![], records: vec![AnyRecord::KubernetesNames(record.into())] }
            }
        })
    }
}

//! The catalog: the replicated state of a datacenter, as an immutable value with commands that produce the
//! next version.
//!
//! It does no I/O and reads no clock, and it does not depend on DNS, HTTP or Raft.
//!
//! ```text
//! Catalog ── nodes ───────> NodeEntry { node, its checks, its instances by ID }
//!    ├───── services ─────> ServiceEntry { chunks of instances, sorted by (node, service ID) }
//!    ├───── mesh_services > ServiceEntry { instances that accept mesh connections for a service }
//!    ├───── residents ────> nodes and services by IP address
//!    ├───── failing ──────> checks that do not pass, with their nodes and services
//!    ├───── kv ───────────> entries of the key-value store, tombstones, lock delays
//!    ├───── sessions ─────> holders of locks; each ends with its node or with one of its checks
//!    ├───── coordinates ──> network coordinates of nodes
//!    ├───── queries ──────> prepared queries
//!    ├───── ca ───────────> roots, key and settings of the certificate authority
//!    ├───── config_entries, intentions > settings of the service mesh
//!    └───── acls ─────────> tokens, policies, roles, auth methods and binding rules
//! Instance = a service on a node, joined with the node and all checks that affect its health
//! ```
//!
//! Cloning a catalog is cheap, because its maps share structure. A change copies only the parts that it
//! modifies.
//!
//! | Folder | Content |
//! |---|---|
//! | `model`, `index` | nodes, services and checks; the structures that find them |
//! | `store`, `query`, `access`, `ca`, `config_entry` | the other parts of the state; `table` declares them |
//! | `command`, `read` | changes of the catalog; what a caller may read of it |
//! | `copies` | snapshots and replicas |
//! | [`acl`], [`filter`], [`pattern`], [`syntax`], [`msgpack`] | languages and encodings, which do not use the catalog |

pub mod access;
pub mod acl;
mod ca;
mod command;
pub mod config_entry;
mod copies;
pub mod federation;
pub mod filter;
mod index;
mod model;
pub mod msgpack;
pub mod pattern;
mod query;
mod read;
mod store;
pub mod suggest;
pub mod syntax;
mod table;

use std::{borrow::Cow, sync::Arc};

use ahash::{AHashMap, AHashSet};
use uuid::Uuid;

pub use access::WITH_HOST_CHANGES;
pub use access::{
    ANONYMOUS, AclDifference, AclExport, AclId, AclRefusal, AclRow, AclWrite, AuthMethod, Authorization,
    Authorizers, BindingRule, Bootstrap, CloneToken, Denied, Link, Links, Need, NodeIdentity, OwnedRight,
    Policy, ReadScope, Role, RoleWrite, Secret, ServiceIdentity, Token, TokenError, TokenWrite,
};
pub use access::{
    AgentsAuthority, HOSTS_POLICY, HostIdentity, HostRole, HostWrite, Invitation, NewHost, ServicesAuthority,
    ServicesRoot, UNKNOWN_INVITATION, check_host_name, host_services,
};
pub use access::{
    GossipKey, HostAgent, KeyChange, LockOut, Rotation, RotationStep, SecretsWrite, SharedSecrets,
};
pub use access::{PolicyTemplate, TemplatedPolicy};
pub use ca::{CaRoot, CaRoots, CaSettings, CaState, Intermediate, KeyKind, SetCa};
pub use command::apply::{
    Answer, Applied, COMMAND_VERSION, COMMAND_VERSION_MIN, Changes, Command, PREVIOUS_COMMAND_VERSION,
    RESTORED_SERF_HEALTH, Refusal, Register, Reply, SERF_HEALTH, Tables, Target, Topic,
};
pub use command::restore::{Restore, RestoreRule};
pub use command::txn::{KvOp, Op, OpError, OpResult, RowVerb};
pub use config_entry::{DnsPolicy, DnsRoute, DnsSplit, DnsTarget, EntryWrite};
pub use copies::digest::Digester;
pub use copies::former::FormerCatalog;
pub use copies::permitted::PermittedCatalog;
pub use copies::replica::{Journal, ReplicaRow, ReplicaUpdate, RowKey};
pub use copies::rows::{ConsulOrigin, Indexes, Mismatch, NodeRow, Row, ServiceRow};
pub use index::address_index::registered_ip;
pub use index::group::{Chunk, HealthCounts, Instance, ServiceEntry};
pub use model::blob::Blob;
pub use model::filter_fields::{CatalogService, HealthCheck, HealthService, NodeRecord, ServiceRecord};
pub use model::maintenance::{
    HOST_SHUTDOWN, NODE_MAINTENANCE, SERVICE_MAINTENANCE, is_maintenance_id, output_or_reason,
};
pub use model::map::Map;
pub use model::meta::{InvalidMeta, check_meta};
pub use model::name::{check_visible, is_printable};
pub use model::network::{Network, ParseNetworkError};
pub use model::ports::{InvalidPorts, NamedPort, PORTS_MAX, PORTS_VERSION, Ports};
pub use model::proxy::{InvalidMesh, Proxy, ProxySettings, Upstream as ProxyUpstream, check_mesh};
pub use model::record::{Check, Health, Locality, Node, Service, ServiceAddress, Status, Weights};
pub use model::service_name::ServiceName;
pub use model::service_role::{Holders, ServiceRole};
pub use model::source::{SOURCE_KEY, container_in, container_source};
pub use model::text::{Key, Text, fold, fold_key};
pub use query::{
    Exclusion, Failover, FailoverTarget, InvalidTemplate, Query, QueryNotFound, QueryResult, QueryWrite,
    ServiceQuery, Source, Template,
};
pub use read::answer_rank::{AnswerRank, Criteria, InstanceHealth, Reason, judge};
pub use read::caller::Caller;
pub use read::drains::{Drains, LastInstance};
pub use read::failed_hosts::FailedHosts;
pub use read::health_changes::{CatalogHealth, ChangeCause, HealthChange, Level, MergedChanges};
pub use read::health_report::{HealthReport, REPORTED_CHECK, ReportedCause};
pub use read::overview::{ListPart, ListRange, Overview};
pub use read::roles::RoleFault;
pub use read::subscribe::{Subscribe, Subscription, WakeReason, Watcher, changes_of, wait_until};
pub use read::topology::{Branch, BranchKind, Neighbour, Topology};
pub use read::view::View;
pub use store::autopilot::{Autopilot, SetAutopilot};
pub use store::coordinate::{Coordinate, CoordinatesVersion, NodeCoordinate, Position};
pub use store::external_policy::ExternalPolicy;
pub use store::kubernetes_names::KubernetesName;
pub use store::kv::{Entry, KvVerb, KvWrite, LockDelay};
pub use store::session::{Behavior, Session, SessionCheck, SessionWrite};
pub use store::virtual_ip::{VIRTUAL_TAG, VirtualRange};
pub use store::zone_versions::{
    ReadFilter, ReadRules, ZoneSerial, ZoneSettings, ZoneVersion, ZoneWrite, is_newer_serial,
};
pub use table::{ACLS, AnyRecord, Export, OWN_ENCODINGS_VERSION, RecordKey, TABLES, Table};

use index::{address_index::AddressEntry, check_owners::CheckOwners, node_instances::NodeInstances};
use table::Stored;

type HashMap<K, V> = imbl::GenericHashMap<K, V, ahash::RandomState, imbl::shared_ptr::DefaultSharedPtr>;

/// The replicated state of a datacenter.
#[derive(Clone, Default)]
pub struct Catalog {
    /// Random ID of the datacenter. `None` until its first leader has set it.
    datacenter_id: Option<Uuid>,
    nodes: HashMap<Key, Arc<NodeEntry>>,
    services: HashMap<Key, Arc<ServiceEntry>>,
    node_names: imbl::OrdSet<Key>,
    /// Node names that contain dots, in reverse spelling, so that names with the same ending are adjacent.
    dotted_node_names: imbl::OrdSet<Key>,
    service_names: imbl::OrdSet<Key>,
    /// Instances that accept mesh connections, by the service for which they accept them.
    mesh_services: HashMap<Key, Arc<ServiceEntry>>,
    /// Names of nodes by node ID.
    ids: imbl::OrdMap<Uuid, Key>,
    /// Nodes and services by IP address.
    residents: imbl::OrdSet<AddressEntry>,
    failing: index::failing::FailingIndex,
    /// Number of all instances.
    instance_count: usize,
    /// Number of instances with named ports.
    instances_with_ports: usize,
    kv: store::kv::Kv,
    sessions: store::session::Sessions,
    coordinates: Stored<NodeCoordinate>,
    queries: Stored<Query>,
    acls: access::Acls,
    /// The autopilot configuration. Without a record, all settings have their defaults.
    autopilot: Stored<Autopilot>,
    ca: ca::Ca,
    config_entries: Stored<config_entry::ConfigEntry>,
    intentions: Stored<config_entry::IntentionsEntry>,
    virtual_pool: Stored<store::virtual_ip::VirtualPool>,
    virtual_addresses: Stored<store::virtual_ip::VirtualAddress>,
    kubernetes_names: Stored<KubernetesName>,
    external_policy: Stored<ExternalPolicy>,
    federation: federation::Tables,
    #[cfg(test)]
    notes: Stored<table::note::Note>,
    /// Versions of the DNS zone. `None` until the first one is marked.
    zone_versions: Option<Arc<store::zone_versions::ZoneVersions>>,
    /// Rows received so far in a restore that will replace this catalog.
    staging: Option<Arc<command::restore::Staging>>,
    /// Version of the catalog. Each command that changes something adds 1.
    index: u64,
    /// Index of the last change to each table.
    tables: [u64; Table::COUNT],
    /// Index at which any service last lost its last instance.
    service_gone: u64,
    /// Index at which any node was last removed.
    node_gone: u64,
    /// Index at which any service last lost its last instance that accepts mesh connections.
    mesh_service_gone: u64,
    /// Index of the last restore, or 0. It is sent to replicas, but not stored.
    restore_index: u64,
    consul_origin: Option<ConsulOrigin>,
    /// See [`Catalog::former`]. Only published replicas have one.
    former: Option<Arc<FormerCatalog>>,
    /// See [`Catalog::http_slot`]. Versions of the catalog share it until it is outdated.
    http: Arc<index::group::Slot>,
    /// Cache of short texts, so that records with equal texts share memory.
    words: model::intern::Interner,
}

/// How clients connect to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Directly, to the instances registered under its name.
    Direct,
    /// Through the service mesh: to its connect-native instances and to the proxies that have it as
    /// destination.
    Mesh,
}

/// A node with its checks and instances.
#[derive(Clone)]
pub struct NodeEntry {
    node: Arc<Node>,
    /// Checks of the node itself, sorted by ID.
    checks: Arc<[Arc<Check>]>,
    /// The worst health of these checks.
    health: Health,
    instances: NodeInstances,
    check_owners: CheckOwners,
    index: u64,
}

impl Catalog {
    /// Returns the random ID of the datacenter. Servers with another ID belong to another datacenter, even if it
    /// has the same name.
    pub fn datacenter_id(&self) -> Option<Uuid> {
        self.datacenter_id
    }

    /// Returns the index of the last change, or 0 if the catalog is empty.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the index of the last change to a table.
    pub fn table_index(&self, table: Table) -> u64 {
        self.tables[table as usize]
    }

    /// Returns the index at which any service last lost its last instance, or 0 if that never happened.
    pub fn service_gone(&self) -> u64 {
        self.service_gone
    }

    /// Returns the index at which any service last lost its last instance that accepts mesh connections, or 0
    /// if that never happened.
    pub fn mesh_service_gone(&self) -> u64 {
        self.mesh_service_gone
    }

    /// Returns the index at which any node was last removed, or 0 if none was.
    pub fn node_gone(&self) -> u64 {
        self.node_gone
    }

    /// Returns a node by name. `name` must be lower-cased (see [`fold`]).
    pub fn node(&self, name: &str) -> Option<&Arc<NodeEntry>> {
        self.nodes.get(name)
    }

    /// Returns whether any node name ends with a dot followed by `text`, which must be lower-cased (see
    /// [`fold`]).
    pub fn is_parent_of_node(&self, text: &str) -> bool {
        let start = reversed(&format!(".{text}"));
        let next = self.dotted_node_names.range(start.clone()..).next();
        next.is_some_and(|name| name.starts_with(&*start))
    }

    fn add_node_name(&mut self, name: Key) {
        if name.contains('.') {
            self.dotted_node_names.insert(reversed(&name));
        }
        self.node_names.insert(name);
    }

    fn remove_node_name(&mut self, name: &Key) {
        self.dotted_node_names.remove(&reversed(name));
        self.node_names.remove(name);
    }

    /// Returns a service by name. `name` must be lower-cased (see [`fold`]).
    pub fn service(&self, name: &str) -> Option<&Arc<ServiceEntry>> {
        self.services.get(name)
    }

    /// Returns the instances to which clients connect with this kind of access. `name` must be lower-cased.
    pub fn service_by(&self, access: Access, name: &str) -> Option<&Arc<ServiceEntry>> {
        match access {
            Access::Direct => self.service(name),
            Access::Mesh => self.mesh_services.get(name),
        }
    }

    pub fn node_by_id(&self, id: Uuid) -> Option<&Arc<NodeEntry>> {
        self.nodes.get(self.ids.get(&id)?)
    }

    /// Returns the node whose ID starts with these hexadecimal digits. Returns `None` if there is no such
    /// node, or more than one.
    pub fn node_by_id_prefix(&self, prefix: &str) -> Option<&Arc<NodeEntry>> {
        let (low, high) = id_range(prefix)?;
        let mut found = self.ids.range(low..=high);
        match (found.next(), found.next()) {
            (Some((_, name)), None) => self.nodes.get(name),
            _ => None,
        }
    }

    /// Returns all nodes, sorted by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<NodeEntry>> {
        self.node_names.iter().filter_map(|name| self.nodes.get(name))
    }

    /// Returns all services, sorted by name.
    pub fn services(&self) -> impl Iterator<Item = &Arc<ServiceEntry>> {
        self.service_names.iter().filter_map(|name| self.services.get(name))
    }

    /// Returns the slot in which `http` stores data that it has computed from the records of all instances and their
    /// nodes. A change of such a record or of a service's name empties it, but a change of a check does not.
    pub fn http_slot(&self) -> &index::group::Slot {
        &self.http
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub fn service_count(&self) -> usize {
        self.services.len()
    }
}

impl NodeEntry {
    fn new(node: Arc<Node>, checks: Arc<[Arc<Check>]>, index: u64) -> NodeEntry {
        let (instances, check_owners) = Default::default();
        let checks = shared_if_empty(checks);
        NodeEntry { node, health: worst_health(&checks), checks, instances, check_owners, index }
    }

    /// Replaces the checks of the node itself, and returns the former ones. The caller then rebuilds the instances.
    fn set_checks(&mut self, checks: Arc<[Arc<Check>]>) -> Arc<[Arc<Check>]> {
        self.health = worst_health(&checks);
        std::mem::replace(&mut self.checks, shared_if_empty(checks))
    }

    /// Returns an instance on this node, without adding it.
    fn join(&self, service: Arc<Service>, checks: Arc<[Arc<Check>]>) -> Arc<Instance> {
        let (node, node_checks) = (self.node.clone(), self.checks.clone());
        Arc::new(Instance {
            node,
            node_checks,
            service,
            health: self.health.max(worst_health(&checks)),
            checks: shared_if_empty(checks),
        })
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Returns the checks of the node itself, sorted by ID.
    pub fn checks(&self) -> &Arc<[Arc<Check>]> {
        &self.checks
    }

    /// Returns the instances on this node, sorted by service ID.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.instances.iter()
    }

    /// Returns an instance by service ID. `id` must be lower-cased (see [`fold`]).
    pub fn instance(&self, id: &str) -> Option<&Arc<Instance>> {
        self.instances.get(id)
    }

    pub fn instance_count(&self) -> usize {
        self.instances.len()
    }

    /// Returns the index of the last change to the node's record or its services. Changes to checks do not
    /// count.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the checks with these IDs, by lower-cased ID. It reads the checks of the node only once.
    pub fn find_checks<'a>(
        &'a self,
        ids: impl IntoIterator<Item = &'a str>,
    ) -> AHashMap<Cow<'a, str>, &'a Arc<Check>> {
        let (mut missing, mut found): (AHashSet<_>, _) =
            (ids.into_iter().map(fold).collect(), AHashMap::new());
        let instances = self.check_owners.candidates(&self.instances, &mut missing.iter().map(|id| &**id));
        let mut checks = self.checks.iter().chain(instances.into_iter().flat_map(|it| it.checks.iter()));
        while !missing.is_empty()
            && let Some(check) = checks.next()
        {
            found.extend(missing.take(&fold(&check.id)).map(|id| (id, check)));
        }
        found
    }

    /// Returns all checks on the node: first its own, then those of its services.
    pub fn all_checks(&self) -> impl Iterator<Item = &Arc<Check>> {
        self.checks.iter().chain(self.instances().flat_map(|instance| instance.checks.iter()))
    }
}

/// Most lists of a replica are empty, and the default one needs no memory of its own.
fn shared_if_empty(checks: Arc<[Arc<Check>]>) -> Arc<[Arc<Check>]> {
    if checks.is_empty() { Arc::default() } else { checks }
}

fn worst_health(checks: &[Arc<Check>]) -> Health {
    checks.iter().map(|check| check.status.health()).max().unwrap_or(Health::Passing)
}

fn reversed(name: &str) -> Key {
    name.chars().rev().collect::<String>().into()
}

/// Returns the lowest and the highest ID that start with these hexadecimal digits. Returns `None` if the
/// prefix is empty, too long, or not hexadecimal.
fn id_range(prefix: &str) -> Option<(Uuid, Uuid)> {
    if prefix.is_empty() || prefix.len() > 32 || !prefix.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let bits = u128::from_str_radix(prefix, 16).ok()?;
    let free = 128 - 4 * prefix.len() as u32;
    let low = bits.checked_shl(free).unwrap_or(bits);
    let high = low | 1u128.checked_shl(free).map_or(u128::MAX, |bit| bit.wrapping_sub(1));
    Some((Uuid::from_u128(low), Uuid::from_u128(if free == 0 { low } else { high })))
}

impl Catalog {
    /// Checks the invariants of the catalog, for example that all indexes contain the same records. Tests
    /// call it after each command.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn assert_consistent(&self) {
        assert!(self.nodes.len() == self.node_names.len(), "each node must be in `node_names` exactly once");
        assert!(
            self.services.len() == self.service_names.len(),
            "each service must be in `service_names` exactly once"
        );
        let dotted = self.node_names.iter().filter(|name| name.contains('.')).count();
        assert_eq!(
            self.dotted_node_names.len(),
            dotted,
            "each node name with dots must be in `dotted_node_names`"
        );
        let (mut instances, mut residents, mut mesh_instances) = (0, 0, 0);
        let mut is_indexed = |entries: index::address_index::AddressEntries| {
            let mut entries = entries.iter().flatten();
            residents += entries.clone().count();
            entries.all(|own| self.residents.get_prev(own).is_some_and(|found| found.is_same(own)))
        };
        for node_entry in self.nodes() {
            let name = &node_entry.node.name;
            assert!(
                self.node(&fold(name)).is_some_and(|found| Arc::ptr_eq(found, node_entry)),
                "node {name} cannot be found by name"
            );
            assert!(
                node_entry
                    .node
                    .id
                    .is_none_or(|id| self.node_by_id(id).is_some_and(|found| Arc::ptr_eq(found, node_entry)))
            );
            assert!(
                is_indexed(AddressEntry::node(&node_entry.node)),
                "node {name} cannot be found by its address"
            );
            for instance in node_entry.instances() {
                instances += 1;
                let id = &instance.service.id;
                assert!(
                    Arc::ptr_eq(&instance.node, &node_entry.node),
                    "instance {id} on {name} has an outdated node record"
                );
                assert!(
                    Arc::ptr_eq(&instance.node_checks, &node_entry.checks),
                    "instance {id} on {name} has outdated node checks"
                );
                let health = instance.all_checks().map(|check| check.status.health()).max();
                assert_eq!(instance.health, health.unwrap_or(Health::Passing), "health of {id} on {name}");
                assert!(instance.checks.iter().all(|check| check.service_id.eq_ignore_ascii_case(id)));
                assert!(
                    node_entry.instance(&fold(id)).is_some(),
                    "instance {id} on {name} cannot be found by ID"
                );
                assert!(
                    is_indexed(AddressEntry::service(instance)),
                    "instance {id} on {name} cannot be found by its address"
                );
                let Some(destination) = instance.service.mesh_name() else { continue };
                mesh_instances += 1;
                let service_entry = self.service_by(Access::Mesh, &fold(destination));
                assert!(
                    service_entry.is_some_and(|service_entry| service_entry
                        .instances()
                        .any(|found| Arc::ptr_eq(found, instance))),
                    "instance {id} on {name} is missing from its mesh service"
                );
            }
        }
        assert_eq!(self.instance_count, instances);
        let all = self.nodes().flat_map(|entry| entry.instances());
        assert_eq!(self.instances_with_ports, all.filter(|it| it.has_ports()).count());
        assert_eq!(self.residents.len(), residents, "the address index has an outdated entry");
        assert!(
            self.ids
                .iter()
                .all(|(id, name)| self.node(name).is_some_and(|node_entry| node_entry.node.id == Some(*id)))
        );
        for service_entry in self.services() {
            assert!(
                service_entry.instances().next().is_some(),
                "service {} has no instance",
                service_entry.name()
            );
            let position =
                |instance: &Instance| (fold_key(&instance.node.name), fold_key(&instance.service.id));
            let positions: Vec<_> = service_entry.instances().map(|instance| position(instance)).collect();
            assert!(
                positions.is_sorted_by(|a, b| a < b),
                "the instances of {} are not sorted",
                service_entry.name()
            );
            for instance in service_entry.instances() {
                instances -= 1;
                assert!(*fold_key(&instance.service.name) == **service_entry.key());
                let node_entry =
                    self.node(&fold(&instance.node.name)).expect("the node of an instance exists");
                let own = node_entry
                    .instance(&fold(&instance.service.id))
                    .expect("the node of an instance contains it");
                assert!(
                    Arc::ptr_eq(own, instance),
                    "a service and a node have different copies of an instance"
                );
            }
        }
        assert_eq!(instances, 0, "an instance is missing from its service");
        let in_mesh_services =
            self.mesh_services.values().map(|service_entry| service_entry.instances().count()).sum::<usize>();
        assert_eq!(
            in_mesh_services, mesh_instances,
            "a mesh service has an instance that is not in the catalog"
        );
        assert!(
            self.mesh_services.values().all(|service_entry| !service_entry.is_empty()),
            "a mesh service has no instance"
        );
        self.assert_failing_consistent();
        self.kv.assert_consistent(|session| self.session(session).is_some());
        self.sessions.assert_consistent(
            |node, check| {
                let is_healthy = |node_entry: &Arc<NodeEntry>| {
                    let mut checks = node_entry.all_checks();
                    checks.any(|own| match *own.id == *RESTORED_SERF_HEALTH {
                        // It follows Consul's agent, whose failure ends no session.
                        true => *fold(SERF_HEALTH) == **check,
                        false => *fold(&own.id) == **check && own.status != Status::Critical,
                    })
                };
                self.node(node).is_some_and(is_healthy)
            },
            |node| self.node(node).is_some(),
        );
        self.assert_tables_consistent();
    }
}

#[cfg(test)]
mod tests;

//! Virtual addresses: one IPv4 address for each service of the mesh, which stays when its instances change.
//!
//! Commands assign and free addresses only once a leader has stored the range. It can do that only when all servers
//! understand it, so older servers never apply a registration differently.

use std::{collections::BTreeSet, fmt, net::Ipv4Addr, ops::RangeInclusive, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    Access, AnyRecord, Catalog, Key, Mismatch, RecordKey, Row, Service, ServiceEntry, Text, Topic,
    acl::{Operation, Resource, Right},
    command::write::Write,
    config_entry::EntryKind,
    fold, fold_key,
    table::{Distribution, Lookups, OnRestore, Reader, Record, ToReplicas, indexes_in_fields},
};

/// Key of the tagged address in which responses contain the virtual address.
pub const VIRTUAL_TAG: &str = "consul-virtual";

/// The network whose addresses are assigned, except its first and its last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualRange {
    network: u32,
    prefix: u8,
}

/// The range of the datacenter, and the position in it. Addresses are assigned in turn, so that a freed one is used again
/// only after all others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VirtualPool {
    range: VirtualRange,
    /// Position in the range at which the search for a free address starts.
    next: u32,
    created: u64,
    modified: u64,
}

/// The virtual address of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VirtualAddress {
    service: Text,
    address: u32,
    created: u64,
    modified: u64,
}

/// The addresses that are assigned.
#[derive(Clone, Default, PartialEq)]
pub struct Assigned(imbl::OrdSet<u32>);

const PREFIXES: RangeInclusive<u8> = 4..=30;
/// The kinds of config entries that make their service a part of the mesh.
const KINDS: [EntryKind; 5] = [
    EntryKind::ServiceDefaults,
    EntryKind::Resolver,
    EntryKind::Router,
    EntryKind::Splitter,
    EntryKind::Intentions,
];

impl VirtualRange {
    /// Returns the number of addresses that can be assigned.
    fn size(self) -> u32 {
        (u32::MAX >> self.prefix) - 1
    }

    fn address(self, position: u32) -> u32 {
        self.network + 1 + position
    }

    fn contains(self, address: u32) -> bool {
        (self.address(0)..self.address(self.size())).contains(&address)
    }

    fn is_valid(self) -> bool {
        PREFIXES.contains(&self.prefix) && self.network & (u32::MAX >> self.prefix) == 0
    }
}

impl Default for VirtualRange {
    fn default() -> VirtualRange {
        VirtualRange { network: Ipv4Addr::new(240, 0, 0, 0).to_bits(), prefix: 4 }
    }
}

impl FromStr for VirtualRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<VirtualRange, &'static str> {
        let range = text.split_once('/').and_then(|(network, prefix)| {
            Some(VirtualRange {
                network: network.parse::<Ipv4Addr>().ok()?.to_bits(),
                prefix: prefix.parse().ok()?,
            })
        });
        let expected = "expected an IPv4 network with a prefix of 4 to 30 bits, such as 198.18.0.0/15";
        range.filter(|range| range.is_valid()).ok_or(expected)
    }
}

impl fmt::Display for VirtualRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", Ipv4Addr::from_bits(self.network), self.prefix)
    }
}

impl Record for VirtualPool {
    type Key = ();
    type Lookups = ();

    const NAME: &'static str = "VirtualPool";
    const VERSION: u32 = 5;
    const READERS: &'static [Reader] = &[Reader::All(Resource::Operator, Operation::Read)];
    const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
    const ON_RESTORE: OnRestore<Self> = OnRestore::Stays;

    fn key(&self) {}

    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        let resource = if operation == Operation::Read { Resource::Operator } else { Resource::Acl };
        Some(Right::new(resource, operation, ""))
    }

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        match self.range.is_valid() && self.next < self.range.size() {
            true => Ok(()),
            false => {
                Err(Mismatch::Record(format!("the range {} of virtual addresses is invalid", self.range)))
            }
        }
    }

    indexes_in_fields!();
}

impl Record for VirtualAddress {
    type Key = Key;
    type Lookups = Assigned;

    const NAME: &'static str = "VirtualAddresses";
    const VERSION: u32 = 5;
    const READERS: &'static [Reader] = &[Reader::Each(Resource::Service)];
    const DISTRIBUTION: Distribution<Self> = Distribution {
        to_replicas: Some(ToReplicas {
            strip: VirtualAddress::clone,
            digest: |record, fields| {
                fields.text(&record.service);
                fields.number(record.modified);
            },
        }),
        from_primary: None,
    };
    const ON_RESTORE: OnRestore<Self> = OnRestore::Stays;

    fn key(&self) -> Key {
        fold_key(&self.service)
    }

    /// The owner of a service may not choose its address, because it could take that of another service.
    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        Some(match operation {
            Operation::Read => Right::new(Resource::Service, operation, &*self.service),
            _ => Right::new(Resource::Acl, operation, ""),
        })
    }

    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch> {
        let is_own = catalog.virtual_address(&self.service) == Some(Ipv4Addr::from_bits(self.address));
        match is_own || !catalog.virtual_addresses.lookups.0.contains(&self.address) {
            true => Ok(()),
            false => Err(Mismatch::Record(format!(
                "{:?} has the virtual address of another service",
                self.service
            ))),
        }
    }

    indexes_in_fields!();
}

impl Lookups<VirtualAddress> for Assigned {
    fn add(&mut self, record: &VirtualAddress) -> bool {
        self.0.insert(record.address).is_none()
    }

    fn remove(&mut self, record: &VirtualAddress) {
        self.0.remove(&record.address);
    }
}

impl Row {
    /// Returns the row that gives a service this virtual address since `index`.
    pub fn virtual_address(service: Text, address: Ipv4Addr, index: u64) -> Row {
        let record = VirtualAddress { service, address: address.to_bits(), created: index, modified: index };
        Row::Record(AnyRecord::VirtualAddresses(record.into()))
    }
}

impl Catalog {
    /// Returns the virtual address of a service.
    pub fn virtual_address(&self, service: &str) -> Option<Ipv4Addr> {
        self.virtual_addresses.get(&*fold(service)).map(|record| Ipv4Addr::from_bits(record.address))
    }

    /// Returns the range of the virtual addresses. `None` until a leader has stored it.
    pub fn virtual_range(&self) -> Option<VirtualRange> {
        self.virtual_pool.get(&()).map(|pool| pool.range)
    }

    /// Returns the name of a service as it is spelled, if it belongs to the mesh.
    fn name_in_mesh(&self, key: &Key) -> Option<Text> {
        let instance = self.service_by(Access::Mesh, key).and_then(|entry| entry.instances().next());
        let entry =
            || KINDS.into_iter().find_map(|kind| self.config_entry(kind, key)).map(|entry| &entry.name);
        let name = instance.and_then(|instance| instance.service.mesh_name()).or_else(entry);
        // Intentions have this name for all services.
        name.filter(|name| &***name != "*").cloned()
    }
}

impl Write<'_> {
    /// Applies [`Command::SetVirtualRange`](crate::Command::SetVirtualRange).
    pub(crate) fn set_virtual_range(&mut self, range: VirtualRange) -> Result<(), Mismatch> {
        let former = self.catalog.virtual_pool.get(&()).cloned();
        if former.as_ref().is_some_and(|former| former.range == range) {
            return Ok(());
        }
        let pool = VirtualPool { range, ..VirtualPool::default() };
        pool.check(self.catalog)?;
        self.put(pool, former.as_deref());
        let outside = self.catalog.virtual_addresses.values().filter(|it| !range.contains(it.address));
        let outside: Vec<Key> = outside.map(|record| record.key()).collect();
        for key in outside {
            self.delete(RecordKey::VirtualAddresses(key));
        }
        // Services get their addresses in the order of their registration.
        let first_index = |(key, entry): (&Key, &Arc<ServiceEntry>)| {
            (entry.instances().map(|instance| instance.service.created).min(), key.clone())
        };
        let entries = KINDS.into_iter().flat_map(|kind| self.catalog.config_entries(kind));
        let entries = entries.map(|entry| (Some(entry.created), fold_key(&entry.name)));
        let services: BTreeSet<_> =
            self.catalog.mesh_services.iter().map(first_index).chain(entries).collect();
        for (_, key) in services {
            self.update_virtual_address(&key);
            self.show_virtual_address(&key);
        }
        Ok(())
    }

    /// Assigns or frees the addresses of the services that this command has added to the mesh or removed from it.
    pub(crate) fn update_virtual_addresses(&mut self) {
        if self.catalog.virtual_pool.is_empty() {
            return;
        }
        let services = self.changes.topics.iter().filter_map(|topic| match topic {
            Topic::MeshService(key)
            | Topic::Record(RecordKey::ConfigEntries((_, key)) | RecordKey::Intentions(key)) => {
                Some(key.clone())
            }
            _ => None,
        });
        for key in services.collect::<Vec<Key>>() {
            if self.update_virtual_address(&key) {
                self.show_virtual_address(&key);
            }
        }
    }

    /// Assigns or frees the address of a service. Returns whether it has got one. It gets none if the range is full.
    fn update_virtual_address(&mut self, key: &Key) -> bool {
        let Some(service) = self.catalog.name_in_mesh(key) else {
            self.delete(RecordKey::VirtualAddresses(key.clone()));
            return false;
        };
        let assigned = &self.catalog.virtual_addresses;
        let has_room = |pool: &&Arc<VirtualPool>| assigned.len() < pool.range.size() as usize;
        let pool =
            self.catalog.virtual_pool.get(&()).filter(has_room).filter(|_| !assigned.contains_key(key));
        let Some(pool) = pool.cloned() else { return false };
        let VirtualPool { range, next, .. } = *pool;
        let is_free = |position: &u32| !assigned.lookups.0.contains(&range.address(*position));
        let Some(position) = (next..range.size()).chain(0..next).find(is_free) else { return false };
        self.put(VirtualPool { next: (position + 1) % range.size(), ..*pool }, Some(&*pool));
        self.put(VirtualAddress { service, address: range.address(position), created: 0, modified: 0 }, None);
        true
    }

    /// Writes the instances that accept mesh connections for a service again, which gives them its current address.
    fn show_virtual_address(&mut self, key: &Key) {
        let Some(entry) = self.catalog.service_by(Access::Mesh, key).cloned() else { return };
        for instance in entry.instances() {
            self.put_service(&fold_key(&instance.node.name), Service::clone(&instance.service));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Node, Register, Target};

    fn apply(catalog: &mut Catalog, command: Command) -> bool {
        let changed = catalog.apply(command).0.unwrap().changed;
        catalog.assert_consistent();
        changed
    }

    fn register(catalog: &mut Catalog, name: &str) -> bool {
        let node = Node { name: "oak".into(), ..Node::default() };
        let forged = Some(Ipv4Addr::LOCALHOST);
        let service = Service {
            name: name.into(),
            connect_native: true,
            virtual_address: forged,
            ..Service::default()
        };
        apply(
            catalog,
            Command::Register(Register { node, service: Some(service), ..Register::default() }.into()),
        )
    }

    fn deregister(catalog: &mut Catalog, id: &str) {
        apply(catalog, Command::Deregister { node: "oak".into(), target: Target::Service(id.into()) });
    }

    fn set_range(catalog: &mut Catalog, range: &str) {
        apply(catalog, Command::SetVirtualRange(range.parse().unwrap()));
    }

    /// Returns the addresses that the instances have, which must be those of their services.
    fn addresses(catalog: &Catalog) -> String {
        let describe = |service: &Service| {
            assert_eq!(service.virtual_address, catalog.virtual_address(&service.name));
            format!("{}={}", service.name, service.virtual_address.map_or("none".into(), |ip| ip.to_string()))
        };
        let instances = catalog.nodes().flat_map(|node| node.instances());
        instances.map(|instance| describe(&instance.service)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn earlier_services_get_addresses_once_the_range_is_stored() {
        let mut catalog = Catalog::default();
        register(&mut catalog, "Web");
        register(&mut catalog, "db");
        assert_eq!((addresses(&catalog), catalog.version()), ("db=none Web=none".into(), 2));
        set_range(&mut catalog, "240.0.0.0/4");
        assert_eq!(addresses(&catalog), "db=240.0.0.2 Web=240.0.0.1");
        assert!(!register(&mut catalog, "db"), "an agent that does not know the address changes nothing");
        let restored = Catalog::from_rows(catalog.rows().map(Ok::<_, Mismatch>)).unwrap();
        assert_eq!(addresses(&restored), addresses(&catalog));
        set_range(&mut catalog, "198.18.0.0/15");
        assert_eq!(addresses(&catalog), "db=198.18.0.2 Web=198.18.0.1");
    }

    #[test]
    fn freed_address_is_used_again_only_after_all_others() {
        let mut catalog = Catalog::default();
        set_range(&mut catalog, "10.0.0.0/30");
        register(&mut catalog, "a");
        deregister(&mut catalog, "a");
        assert_eq!(catalog.virtual_address("a"), None);
        for name in ["b", "c", "d"] {
            register(&mut catalog, name);
        }
        assert_eq!(addresses(&catalog), "b=10.0.0.2 c=10.0.0.1 d=none");
    }

    #[test]
    fn only_networks_are_ranges() {
        for text in ["", "240.0.0.0", "240.0.0.1/4", "0.0.0.0/0", "10.0.0.0/31", "10.0.0.0/33", "fd00::/8"] {
            assert!(text.parse::<VirtualRange>().is_err(), "{text}");
        }
        assert_eq!("240.0.0.0/4".parse(), Ok(VirtualRange::default()));
    }
}

//! Converts nodes with their instances and checks, and the virtual addresses of services.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use ahash::{AHashMap, AHashSet};
use uuid::Uuid;

use super::{
    fields::{decode, decode_with},
    omissions::{Loss, Omissions, named},
    packed::Item,
};
use crate::Decoders;
use lictor_catalog::{
    Check, Key, Node, NodeRow, RESTORED_SERF_HEALTH, Row, SERF_HEALTH, Service, ServiceRow, Status, Text,
    VIRTUAL_TAG, fold, fold_key,
    syntax::decode::{Ignored, keys},
};

/// All keys are in lower case.
#[derive(Default)]
pub struct Nodes {
    /// `None` for a node that is left out.
    hosts: BTreeMap<Key, Option<Host>>,
    ids: AHashSet<Uuid>,
    /// The datacenter of the first node.
    pub datacenter: Text,
    virtual_addresses: BTreeMap<Key, (Text, Ipv4Addr)>,
    used_addresses: AHashSet<Ipv4Addr>,
}

struct Host {
    node: Node,
    services: BTreeMap<Key, Service>,
    checks: BTreeMap<Key, Check>,
    /// Whether a server of Consul has run there.
    is_server: bool,
}

keys! {
    struct VirtualRecord { service: PeeredName, _address: Ignored = "IP" }

    struct PeeredName { peer: Text, service_name: ServiceName }

    struct ServiceName { name: Text }
}

/// ID of the service that Consul's servers register for themselves.
const SERVERS: &str = "consul";
const AWAITED: &str =
    "No agent of lictor has joined for this node. Its checks have their status from the snapshot of Consul";
/// The network in which Consul counts its virtual addresses, and its size.
const VIRTUAL_NETWORK: (u32, u32) = (Ipv4Addr::new(240, 0, 0, 0).to_bits(), 1 << 28);

impl Nodes {
    /// Adds a record, which has a node and at most one instance or check.
    pub fn add(&mut self, mut record: Item, decoders: &Decoders, omissions: &mut Omissions) {
        let (service, check) = (record.take("Service"), record.take("Check"));
        let object = named("node", &record.text("Node"));
        if !record.text("PeerName").is_empty() {
            if (&service, &check) == (&Item::Nil, &Item::Nil) {
                let peer = named("peer", &record.text("PeerName"));
                omissions.add(Loss::Other, &object, format_args!("it belongs to {peer}"));
            }
            return;
        }
        let key = Key::from(fold(&record.text("Node")));
        if !self.hosts.contains_key(&key) {
            let host = self.new_host(record, &object, decoders, omissions);
            self.hosts.insert(key.clone(), host);
        }
        let Some(Some(host)) = self.hosts.get_mut(&key) else { return };
        if service != Item::Nil {
            host.add_service(service, &object, decoders, omissions);
        }
        if check != Item::Nil {
            host.add_check(&check, &object, decoders, omissions);
        }
    }

    fn new_host(
        &mut self,
        mut record: Item,
        object: &str,
        decoders: &Decoders,
        omissions: &mut Omissions,
    ) -> Option<Host> {
        record.rename("NodeMeta", "Meta");
        for key in ["Checks", "SkipNodeUpdate", "Token"] {
            record.take(key);
        }
        if self.datacenter.is_empty() {
            self.datacenter = record.text("Datacenter").into();
        }
        let mut node = decode_with(&record, object, Loss::Other, omissions, decoders.node)?;
        [node.created, node.modified] = record.indexes();
        if node.name.is_empty() {
            omissions.add(Loss::Other, object, "it has no name");
            return None;
        }
        if node.id.take_if(|id| !self.ids.insert(*id)).is_some() {
            omissions.add(Loss::Other, &format!("the ID of {object}"), "another node has it");
        }
        Some(Host { node, services: BTreeMap::new(), checks: BTreeMap::new(), is_server: false })
    }

    pub fn add_virtual_address(&mut self, record: &Item, omissions: &mut Omissions) {
        let object = named("virtual address of", &record.get("Service").get("ServiceName").text("Name"));
        let Some(VirtualRecord { service, .. }) = decode(record, &object, Loss::Other, omissions) else {
            return;
        };
        if !service.peer.is_empty() {
            return;
        }
        let (name, (network, size)) = (service.service_name.name, VIRTUAL_NETWORK);
        let offset = record.get("IP").bytes().last_chunk().map(|bytes| u32::from_be_bytes(*bytes));
        let address = offset
            .filter(|offset| (1..size - 1).contains(offset))
            .map(|it| Ipv4Addr::from_bits(network + it));
        match address.filter(|address| self.used_addresses.insert(*address)) {
            Some(address) => drop(self.virtual_addresses.insert(fold_key(&name), (name, address))),
            None => omissions.add(Loss::Other, &object, "it is invalid, or another service has it"),
        }
    }

    /// Returns whether a node exists with these checks, none of which is critical.
    pub fn is_healthy<'a>(&self, node: &str, mut checks: impl Iterator<Item = &'a Text>) -> bool {
        let Some(Some(host)) = self.hosts.get(&*fold(node)) else { return false };
        let is_healthy = |check: &Check| check.status != Status::Critical && host.has_owner_of(check);
        checks.all(|id| host.checks.get(&*fold(id)).is_some_and(is_healthy))
    }

    /// Returns the rows of services, nodes and virtual addresses. The node of a server of Consul is left out, unless it has
    /// other services or is in `with_sessions`.
    pub fn into_rows(self, datacenter: &Text, index: u64, with_sessions: &AHashSet<Key>) -> Vec<Row> {
        let (mut names, mut nodes) = (BTreeMap::new(), Vec::new());
        for (key, host) in self.hosts {
            let is_needed =
                |host: &Host| !host.is_server || !host.services.is_empty() || with_sessions.contains(&key);
            let Some(mut host) = host.filter(is_needed) else { continue };
            for service in host.services.values_mut() {
                names.entry(fold_key(&service.name)).or_insert_with(|| service.name.clone());
                let address = service.mesh_name().and_then(|name| self.virtual_addresses.get(&*fold(name)));
                service.virtual_address = address.map(|(_, address)| *address);
            }
            nodes.push(Row::Node(host.into_row(datacenter, index)));
        }
        let groups = names.into_values().map(|name| Row::Group { name, index });
        let addresses = self.virtual_addresses.into_values();
        groups
            .chain(nodes)
            .chain(addresses.map(|(name, address)| Row::virtual_address(name, address, index)))
            .collect()
    }
}

impl Host {
    fn add_service(&mut self, mut record: Item, node: &str, decoders: &Decoders, omissions: &mut Omissions) {
        let object = format!("{} on {node}", named("instance", &record.text("ID")));
        if record.text("ID") == SERVERS {
            self.is_server = true;
            return omissions.add(Loss::Other, &object, "it is a server of Consul");
        }
        // Consul has merged these values into the registration.
        let (mut addresses, mut proxy) = (record.take("TaggedAddresses"), record.take("Proxy"));
        addresses.take(VIRTUAL_TAG);
        if proxy.text("MutualTLSMode") == "strict" {
            proxy.take("MutualTLSMode");
        }
        record.set("TaggedAddresses", addresses);
        record.set("Proxy", proxy);
        let Some(mut service) = decode_with(&record, &object, Loss::Other, omissions, decoders.service)
        else {
            return;
        };
        service.id = service.id_or_name().clone();
        [service.created, service.modified] = record.indexes();
        if service.name.is_empty() {
            omissions.add(Loss::Other, &object, "it has no name");
        } else if self.services.insert(fold_key(&service.id), service).is_some() {
            omissions.add(Loss::Other, &object, "another instance has its ID");
        }
    }

    fn add_check(&mut self, record: &Item, node: &str, decoders: &Decoders, omissions: &mut Omissions) {
        let object = format!("{} on {node}", named("check", &record.text("CheckID")));
        let Some(body) = decode_with(record, &object, Loss::Other, omissions, decoders.check) else { return };
        let [created, modified] = record.indexes();
        let check = Check { node: self.node.name.clone(), created, modified, ..body };
        if self.checks.insert(fold_key(&check.id), check).is_some() {
            omissions.add(Loss::Other, &object, "another check has its ID");
        }
    }

    /// Returns whether a check belongs to the node, or to an instance that is not left out.
    fn has_owner_of(&self, check: &Check) -> bool {
        check.service_id.is_empty() || self.services.contains_key(&*fold(&check.service_id))
    }

    fn into_row(mut self, datacenter: &Text, index: u64) -> NodeRow {
        // The leader would take the node out of DNS after seconds, because gossip does not know its agent yet.
        if let Some(mut check) = self.checks.remove(&*fold(SERF_HEALTH)) {
            check.id = RESTORED_SERF_HEALTH.into();
            if check.status != Status::Critical {
                check.output = AWAITED.into();
            }
            self.checks.insert(fold_key(&check.id), check);
        }
        let mut checks: Vec<Check> = self.checks.into_values().collect();
        checks.sort_by(|a, b| a.id.cmp(&b.id));
        let mut by_owner: AHashMap<Key, Vec<Arc<Check>>> = AHashMap::new();
        for check in checks {
            by_owner.entry(fold_key(&check.service_id)).or_default().push(check.into());
        }
        let checks = by_owner.remove("").unwrap_or_default();
        let row = |(key, service): (Key, Service)| ServiceRow {
            service: service.into(),
            checks: by_owner.remove(&key).unwrap_or_default(),
        };
        let services = self.services.into_iter().map(row).collect();
        let mut node = Node { datacenter: datacenter.clone(), ..self.node };
        // Older versions do not store the indexes of nodes.
        if node.modified == 0 {
            (node.created, node.modified) = (index, index);
        }
        NodeRow { node: node.into(), index, checks, services }
    }
}

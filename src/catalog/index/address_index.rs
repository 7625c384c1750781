//! Index of nodes and services by IP address, for reverse lookups.
//!
//! It has the main addresses, and those with the tags `lan_ipv4` and `lan_ipv6`. A service is listed only if its address
//! differs from its node's. Addresses are compared as numbers, so the spelling does not matter. Host names are not indexed.

use std::{
    array,
    cmp::Ordering,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use super::group::{Instance, fold_cmp};
use crate::{
    Catalog,
    model::record::{Node, Service},
};

/// A node or a service at an IP address. Entries are sorted by address. At one address, main addresses come before
/// tagged ones, and nodes before services; both are then sorted by lower-cased node name and service ID.
#[derive(Clone)]
pub struct AddressEntry {
    /// An IPv4 address is stored as an IPv4-mapped IPv6 address.
    address: Ipv6Addr,
    is_tagged: bool,
    /// The node, and the service if the entry is for a service. `None` in the lower bound of a range: it
    /// sorts before all entries with that address.
    owner: Option<(Arc<Node>, Option<Arc<Service>>)>,
}

/// The entries of one node or service: for its main address, and for each of [`TAGS`].
pub type AddressEntries = [Option<AddressEntry>; 3];

/// Tags of the addresses to which the name of a node or service resolves in its own datacenter.
const TAGS: [&str; 2] = ["lan_ipv4", "lan_ipv6"];

impl Catalog {
    /// Returns the nodes and services whose address is between `low` and `high`, both included, sorted by
    /// address.
    pub fn residents(&self, low: IpAddr, high: IpAddr) -> impl Iterator<Item = (&Node, Option<&Service>)> {
        let high = to_ipv6(high);
        let start = AddressEntry { address: to_ipv6(low), is_tagged: false, owner: None };
        self.residents
            .range(start..)
            .take_while(move |entry| entry.address <= high)
            .filter_map(|entry| entry.owner.as_ref())
            .map(|(node, service)| (&**node, service.as_deref()))
    }
}

impl AddressEntry {
    pub(crate) fn node(node: &Arc<Node>) -> AddressEntries {
        AddressEntry::all(texts_of(node), &[], node, None)
    }

    /// Returns the entries of a service, without those that the entries of its node cover.
    pub(crate) fn service(instance: &Instance) -> AddressEntries {
        let Instance { node, service, .. } = instance;
        let tagged = |tag| service.tagged_addresses.as_ref().and_then(|all| all.get(tag));
        let [v4, v6] = TAGS.map(|tag| tagged(tag).map_or("", |tagged| &*tagged.address));
        AddressEntry::all([&service.address, v4, v6], &[&node.address], node, Some(service))
    }

    /// Returns one entry for each different IP address in `texts` that is not in `covered`.
    fn all(
        texts: [&str; 3],
        covered: &[&str],
        node: &Arc<Node>,
        service: Option<&Arc<Service>>,
    ) -> AddressEntries {
        array::from_fn(|at| {
            let mut earlier = texts[..at].iter().chain(covered);
            // Most addresses are empty or copies, and need not be parsed.
            if texts[at].is_empty() || earlier.clone().any(|text| *text == texts[at]) {
                return None;
            }
            let address = parse(texts[at]).filter(|own| earlier.all(|text| parse(text) != Some(*own)))?;
            Some(AddressEntry { address, is_tagged: at > 0, owner: Some((node.clone(), service.cloned())) })
        })
    }

    /// Returns whether both entries have the same address and point to the same records in memory.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let rows = |entry: &AddressEntry| {
            let (node, service) = entry.owner.as_ref()?;
            Some((Arc::as_ptr(node), service.as_ref().map(Arc::as_ptr)))
        };
        self.address == other.address && rows(self) == rows(other)
    }
}

impl Ord for AddressEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_service = |a: &Option<Arc<Service>>, b: &Option<Arc<Service>>| match (a, b) {
            (Some(a), Some(b)) => fold_cmp(&a.id, &b.id),
            _ => Ordering::Equal,
        };
        (self.address, self.is_tagged).cmp(&(other.address, other.is_tagged)).then_with(|| {
            match (&self.owner, &other.owner) {
                (Some((node, service)), Some((other_node, other_service))) => (service.is_some())
                    .cmp(&other_service.is_some())
                    .then_with(|| fold_cmp(&node.name, &other_node.name))
                    .then_with(|| by_service(service, other_service)),
                (owner, other_owner) => owner.is_some().cmp(&other_owner.is_some()),
            }
        })
    }
}

impl PartialOrd for AddressEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for AddressEntry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for AddressEntry {}

/// Returns the IP address in a registered address. Scripts often leave white space, brackets, a port or the length of
/// the network there. Such a text is never a host name.
pub fn registered_ip(text: &str) -> Option<IpAddr> {
    let text = text.trim_ascii();
    let bare = match text.split_once('/') {
        Some((address, length)) if length.parse::<u8>().is_ok() => address,
        _ => text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text),
    };
    bare.parse().ok().or_else(|| Some(text.parse::<SocketAddr>().ok()?.ip()))
}

/// Returns the main address of a node and its tagged ones, as they were registered.
fn texts_of(node: &Node) -> [&str; 3] {
    let tagged = |tag| node.tagged_addresses.as_ref().and_then(|all| all.get(tag)).map_or("", |text| &**text);
    [&node.address, tagged(TAGS[0]), tagged(TAGS[1])]
}

fn parse(text: &str) -> Option<Ipv6Addr> {
    registered_ip(text).map(to_ipv6)
}

fn to_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

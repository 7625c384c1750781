//! Reverse names (RFC 1035 §3.5, RFC 3596 §2.5): finds the addresses that a name below `in-addr.arpa` or
//! `ip6.arpa` covers, and the PTR records of registered addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{AnswerContext, Name, context::secs};
use crate::protocol::{Answer, Data, Item, Owner, Rcode, Record, message::kind, wire::name_of};
use lictor_catalog::{Network, Node, Service};

/// Private, shared and link-local networks (RFC 1918, 3927, 4193, 4291, 6598).
pub const PRIVATE_NETWORKS: [&str; 7] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "169.254.0.0/16",
    "100.64.0.0/10",
    "fc00::/7",
    "fe80::/10",
];

pub fn private_networks() -> impl Iterator<Item = Network> {
    PRIVATE_NETWORKS.iter().map(|network| network.parse().expect("the list has valid networks"))
}

/// A name under `in-addr.arpa` or `ip6.arpa`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reverse {
    /// First and last address whose reverse name is this name or is below it. Labels that are not part of an
    /// address are ignored.
    range: (IpAddr, IpAddr),
    /// Whether all labels are parts of an address. Otherwise the name does not exist.
    is_valid: bool,
    /// Label at which the zone of a configured network begins, if the name is in one.
    pub zone: Option<usize>,
}

impl Reverse {
    /// Parses a reverse name. Returns `None` if it is not below `in-addr.arpa` or `ip6.arpa`. `networks` are
    /// those for which this agent is authoritative.
    pub fn parse(name: &Name, networks: &[Network]) -> Option<Reverse> {
        let depth = name.count().checked_sub(2).filter(|depth| name.label(depth + 1) == b"arpa")?;
        let (bits, label_bits) = match name.label(depth) {
            b"in-addr" => (32, 8),
            b"ip6" => (128, 4),
            _ => return None,
        };
        let (mut first, mut free_bits) = (0, bits);
        let numbers = (0..depth).rev().map_while(|at| number(name.label(at), label_bits));
        for number in numbers.take(bits / label_bits) {
            free_bits -= label_bits;
            first |= number << free_bits;
        }
        let last = first | u128::MAX.checked_shr((128 - free_bits) as u32).unwrap_or(0);
        let address = |value: u128| match bits {
            32 => IpAddr::from(Ipv4Addr::from(value as u32)),
            _ => IpAddr::from(Ipv6Addr::from(value)),
        };
        let range = (address(first), address(last));
        let zone_labels = networks.iter().filter_map(|network| {
            let (ip, prefix) = (*network).into();
            let is_inside =
                ip.is_ipv4() == (bits == 32) && network.contains(range.0) && network.contains(range.1);
            is_inside.then(|| usize::from(prefix).div_ceil(label_bits))
        });
        let zone = zone_labels.min().map(|labels| depth - labels);
        Some(Reverse { range, is_valid: bits - free_bits == depth * label_bits, zone })
    }

    /// Returns whether this is the complete reverse name of one address.
    pub fn is_address(&self) -> bool {
        self.is_valid && self.range.0 == self.range.1
    }

    /// Returns the address with this name. `None` if it is the name of a network.
    pub fn address(&self) -> Option<IpAddr> {
        self.is_address().then_some(self.range.0)
    }
}

/// Parses one part of an address: a decimal octet, or a hexadecimal digit.
fn number(label: &[u8], label_bits: usize) -> Option<u128> {
    match *label {
        [digit] if label_bits == 4 => char::from(digit).to_digit(16).map(u128::from),
        // `011` is a different name than `11`.
        [b'0', _, ..] => None,
        _ if label_bits == 8 && label.iter().all(u8::is_ascii_digit) => {
            std::str::from_utf8(label).ok()?.parse::<u8>().ok().map(u128::from)
        }
        _ => None,
    }
}

impl AnswerContext<'_> {
    /// Returns the PTR record of a registered address, if the query is for one. The name of a node has
    /// priority over that of a service.
    pub fn ptr(&self, reverse: &Reverse) -> Option<Answer> {
        if !reverse.is_address() || !matches!(self.qtype, kind::PTR | kind::ANY) {
            return None;
        }
        let mut entries = self.catalog.residents(reverse.range.0, reverse.range.1);
        let (ttl_secs, target) = entries.find_map(|(node, service)| self.target_name(node, service))?;
        let data = Data::Ptr(Owner::Elsewhere(target));
        let items = vec![Item::new(Record { owner: Owner::Question, ttl_secs, data })];
        Some(Answer { items, ..Answer::default() })
    }

    /// Returns whether a registered address has this reverse name or one below it.
    pub fn reverse_exists(&self, reverse: &Reverse) -> bool {
        reverse.is_valid && self.catalog.residents(reverse.range.0, reverse.range.1).next().is_some()
    }

    /// Builds the response of a reverse zone to a query without a PTR record. The zone has only an SOA
    /// record, at its apex.
    pub fn reverse_zone_answer(&self, is_apex: bool, exists: bool) -> Answer {
        let domain = name_of(&self.settings.domain).unwrap_or_default();
        let soa = self.soa_of_zone(Owner::Zone, Owner::Elsewhere(domain));
        if is_apex && self.qtype == kind::SOA {
            return Answer { items: vec![Item::new(soa)], ..Answer::default() };
        }
        let rcode = (!is_apex && !exists).then_some(Rcode::NxDomain);
        Answer { rcode, authority: vec![soa], ..Answer::default() }
    }

    /// Returns the TTL and the name of a node or service, always in the primary domain. Returns `None` if the
    /// name does not fit into a DNS message.
    fn target_name(&self, node: &Node, service: Option<&Service>) -> Option<(u32, Vec<u8>)> {
        let (ttl_secs, own, keyword) = match service {
            Some(service) => {
                let name = service.name.to_ascii_lowercase();
                (secs(self.settings.service_ttl.for_service(&name)), &service.name, "service")
            }
            None => (secs(self.settings.node_ttl), &node.name, "node"),
        };
        let (datacenter, domain) = (&self.settings.datacenter, &self.settings.domain);
        Some((ttl_secs, name_of(&format!("{own}.{keyword}.{datacenter}.{domain}"))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, networks: &[&str]) -> Option<Reverse> {
        let wire = [name_of(name).unwrap(), vec![0]].concat();
        let networks: Vec<Network> = networks.iter().map(|network| network.parse().unwrap()).collect();
        Reverse::parse(&Name::new(&wire), &networks)
    }

    #[test]
    fn reverse_name_gives_range_of_addresses() {
        let nibbles = "7.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.2.D.f.IP6.Arpa";
        let table = [
            ("11.0.1.10.in-addr.arpa", Some("10.1.0.11")),
            ("11.0.1.10.IN-ADDR.ARPA", Some("10.1.0.11")),
            (nibbles, Some("fd20::7")),
            ("1.10.in-addr.arpa", Some("10.1.0.0 to 10.1.255.255")),
            ("in-addr.arpa", Some("0.0.0.0 to 255.255.255.255")),
            ("2.d.f.ip6.arpa", Some("fd20:: to fd2f:ffff:ffff:ffff:ffff:ffff:ffff:ffff")),
            ("ip6.arpa", Some(":: to ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff")),
            ("011.0.1.10.in-addr.arpa", Some("invalid")),
            ("256.0.1.10.in-addr.arpa", Some("invalid")),
            ("+1.0.1.10.in-addr.arpa", Some("invalid")),
            ("x.11.0.1.10.in-addr.arpa", Some("invalid")),
            ("1.11.0.1.10.in-addr.arpa", Some("invalid")),
            ("10.ip6.arpa", Some("invalid")),
            ("g.ip6.arpa", Some("invalid")),
            ("home.arpa", None),
            ("arpa", None),
            ("in-addr.arpa.consul", None),
        ];
        for (name, expected) in table {
            let found = parse(name, &[]).map(|reverse| match reverse.range {
                _ if !reverse.is_valid => "invalid".into(),
                (first, last) if first == last => first.to_string(),
                (first, last) => format!("{first} to {last}"),
            });
            assert_eq!(found.as_deref(), expected, "{name}");
        }
        assert!(!parse(&format!("0.{nibbles}"), &[]).unwrap().is_valid);
    }

    #[test]
    fn zone_of_a_network_begins_at_its_last_whole_label() {
        let networks = ["10.1.0.0/16", "10.0.0.0/8", "172.16.0.0/12", "fe80::/10"];
        for (name, zone) in [
            ("11.0.1.10.in-addr.arpa", Some(3)),
            ("x.300.1.10.in-addr.arpa", Some(3)),
            ("10.in-addr.arpa", Some(0)),
            ("in-addr.arpa", None),
            ("5.31.172.in-addr.arpa", Some(1)),
            ("32.172.in-addr.arpa", None),
            ("172.in-addr.arpa", None),
            ("1.a.e.f.ip6.arpa", Some(1)),
            ("c.e.f.ip6.arpa", None),
        ] {
            assert_eq!(parse(name, &networks).unwrap().zone, zone, "{name}");
        }
        assert_eq!(parse("1.in-addr.arpa", &["0.0.0.0/0"]).unwrap().zone, Some(1));
    }
}

//! Finds the addresses of a Kubernetes service: its pods, nodes, load balancers, external IPs or external name.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use super::{
    objects::{Endpoint, NodeAddresses, Object},
    readiness::{HealthReason, Readiness},
    settings::Settings,
};
use crate::instance::invalid;

/// End of the ID of the one instance of an `ExternalName`.
pub const EXTERNAL_NAME: &str = "external-name";

/// What the instances of a service are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    Pods,
    NodePorts,
    LoadBalancers,
    ExternalIps,
    ExternalName,
}

/// A service with its slices.
pub struct Source<'a> {
    pub settings: &'a Settings,
    pub service: &'a Object,
    pub slices: Vec<&'a Object>,
    /// The addresses of the cluster's nodes, by their names.
    pub nodes: &'a BTreeMap<String, NodeAddresses>,
}

/// The address of one instance.
pub struct Target<'a> {
    pub address: String,
    /// The second address of a pod or node with both families.
    pub ipv6: Option<IpAddr>,
    pub zone: &'a str,
    /// The slice that has the ports of a pod.
    pub slice: Option<&'a Object>,
    pub verdict: HealthReason,
}

/// Targets by the end of their ID.
pub type Targets<'a> = BTreeMap<String, Target<'a>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Address<'a> {
    Ip(IpAddr),
    Host(&'a str),
}

pub fn exposure(settings: &Settings, service: &Object) -> Exposure {
    match exposure_by_fields(service) {
        Exposure::ExternalName => Exposure::ExternalName,
        _ if settings.only_pods => Exposure::Pods,
        other => other,
    }
}

/// Returns what the instances are without `only_pods`.
pub fn exposure_by_fields(service: &Object) -> Exposure {
    let has_external_ip = service.spec.external_ips.iter().any(|text| text.parse::<IpAddr>().is_ok());
    match &*service.spec.r#type {
        "ExternalName" => Exposure::ExternalName,
        _ if has_external_ip && !is_headless(service) => Exposure::ExternalIps,
        "NodePort" => Exposure::NodePorts,
        "LoadBalancer" => Exposure::LoadBalancers,
        _ => Exposure::Pods,
    }
}

fn is_headless(service: &Object) -> bool {
    service.spec.cluster_ip == "None"
}

impl<'a> Source<'a> {
    /// Returns the targets. The first address that is left out for each reason is added to `ignored`.
    ///
    /// # Errors
    /// If the service cannot have any.
    pub fn targets(&self, exposure: Exposure, ignored: &mut Vec<String>) -> Result<Targets<'a>, String> {
        // Only pods use the ports of a slice.
        let used = self.slices.iter().filter(|slice| exposure == Exposure::Pods || slice.defect.is_some());
        ignored.extend(used.filter_map(|slice| slice.slice_fault()).next());
        ignored.extend(self.unused_field());
        match exposure {
            Exposure::Pods => Ok(self.pods(ignored)),
            Exposure::NodePorts => Ok(self.node_ports(ignored)),
            Exposure::LoadBalancers => self.load_balancers(ignored),
            Exposure::ExternalIps => {
                let ips = self.service.spec.external_ips.iter().filter_map(|text| text.parse().ok());
                Ok(self
                    .in_front_of_pods(ips.map(|ip: IpAddr| ip.to_string()).collect(), "behind the address"))
            }
            Exposure::ExternalName => self.external_name(),
        }
    }

    /// Returns why a field of the service does not decide the address, although it should.
    fn unused_field(&self) -> Option<String> {
        let spec = &self.service.spec;
        if self.settings.only_pods {
            return None;
        }
        if !["", "ClusterIP", "NodePort", "LoadBalancer", "ExternalName"].contains(&&*spec.r#type) {
            return Some(invalid(
                "its type",
                &spec.r#type,
                "ClusterIP, NodePort, LoadBalancer or ExternalName",
            ));
        }
        if !spec.external_ips.is_empty() && (is_headless(self.service) || spec.r#type == "ExternalName") {
            let kind = if is_headless(self.service) { "a headless service" } else { "an ExternalName" };
            return Some(format!("its externalIPs are not used, because Kubernetes ignores those of {kind}"));
        }
        let wrong = spec.external_ips.iter().find(|text| text.parse::<IpAddr>().is_err())?;
        Some(invalid("one of its externalIPs", wrong, "an IP address without leading zeros"))
    }

    fn endpoints(&self) -> impl Iterator<Item = (&'a Object, &'a Endpoint, Readiness)> {
        let service = self.service;
        self.slices.iter().copied().flat_map(move |slice| {
            let endpoints = slice.endpoints.iter();
            endpoints.map(move |endpoint| (slice, endpoint, Readiness::of(&endpoint.conditions, service)))
        })
    }

    /// Returns the pods by their names. A pod can be in several slices: one for each family, and more while it moves.
    fn pods(&self, ignored: &mut Vec<String>) -> Targets<'a> {
        let (mut all, mut wrong, mut several) = (Vec::new(), None, None);
        for (slice, endpoint, readiness) in self.endpoints() {
            let text = endpoint.addresses.first().map_or("", String::as_str);
            match Address::parse(text, slice.address_type == "FQDN") {
                Some(address) => all.push((slice, endpoint, readiness, address)),
                None => wrong = wrong.or(Some((&slice.metadata.name, text))),
            }
            several = several.or(endpoint.addresses.get(1).map(|second| (&slice.metadata.name, second)));
        }
        ignored.extend(wrong.map(|(slice, text)| {
            let expected = "an IP address without leading zeros, or with the type FQDN a host name";
            format!("in the EndpointSlice {slice}, {}", invalid("an address", text, expected))
        }));
        ignored.extend(several.map(|(slice, second)| {
            let expected = "an endpoint for each address, because only the first one is used";
            format!("in the EndpointSlice {slice}, {}", invalid("a second address", second, expected))
        }));

        // The first slice of a pod gives it its ports.
        all.sort_by_cached_key(|(slice, _, readiness, address)| {
            (slice.slice_fault().is_some(), !readiness.is_healthy(), *address, !slice.follows_its_service())
        });
        let mut pods = Targets::new();
        for (slice, endpoint, readiness, address) in all {
            let numbers = slice.ports.iter().filter_map(|port| u16::try_from(port.port?).ok());
            let key = match address {
                _ if is_plain(&endpoint.target_ref.name) => endpoint.target_ref.name.clone(),
                Address::Ip(ip) => SocketAddr::new(ip, numbers.min().unwrap_or(0)).to_string(),
                Address::Host(host) => format!("{host}:{}", numbers.min().unwrap_or(0)),
            };
            let pod = pods.entry(key).or_insert_with(|| Target {
                zone: zone(endpoint),
                slice: Some(slice),
                ..Target::new(address.text(), readiness.of_pod())
            });
            if let Address::Ip(ip @ IpAddr::V6(_)) = address
                && !pod.address.contains(':')
                && pod.verdict.is_ok() == readiness.is_healthy()
            {
                pod.ipv6.get_or_insert(ip);
            }
        }
        pods
    }

    /// Returns the nodes that have pods of the service, by their names.
    fn node_ports(&self, ignored: &mut Vec<String>) -> Targets<'a> {
        let mut best: BTreeMap<&'a str, (&'a str, Readiness)> = BTreeMap::new();
        for (_, endpoint, readiness) in self.endpoints() {
            let node = best.entry(endpoint.node_name.as_str()).or_insert((zone(endpoint), readiness));
            node.1 = node.1.min(readiness);
        }
        let families = &self.service.spec.ip_families;
        let (mut nodes, mut unknown) = (Targets::new(), None);
        for (name, (zone, readiness)) in best {
            let Some((ip, ipv6)) = self.nodes.get(name).and_then(|node| node_address(node, families)) else {
                unknown.get_or_insert(name);
                continue;
            };
            let target = Target::new(ip.to_string(), readiness.of_pods("on the node"));
            nodes.insert(name.into(), Target { ipv6, zone, ..target });
        }
        ignored.extend(unknown.map(|name| {
            let expected = match (self.nodes.contains_key(name), &families[..]) {
                (true, [family]) if family == "IPv4" => "a Node with an IPv4 address, because of ipFamilies",
                (true, [family]) if family == "IPv6" => "a Node with an IPv6 address, because of ipFamilies",
                _ => "a Node with an address",
            };
            invalid("the node of a pod", name, expected)
        }));
        nodes
    }

    fn load_balancers(&self, ignored: &mut Vec<String>) -> Result<Targets<'a>, String> {
        let (mut addresses, mut wrong) = (Vec::new(), None);
        for ingress in &self.service.status.load_balancer.ingress {
            let given = if ingress.ip.is_empty() { &ingress.hostname } else { &ingress.ip };
            match Address::parse(&ingress.ip, false).or_else(|| Address::parse(&ingress.hostname, true)) {
                Some(address) => addresses.push(address.text()),
                None if given.is_empty() => {}
                None => wrong = wrong.or(Some(given)),
            }
        }
        let expected = "an IP address without leading zeros, or a host name";
        let wrong = wrong.map(|text| invalid("an address of its load balancer", text, expected));
        if addresses.is_empty() {
            return Err(wrong.unwrap_or_else(|| "its load balancer has no address yet".into()));
        }
        ignored.extend(wrong);
        Ok(self.in_front_of_pods(addresses, "behind the load balancer"))
    }

    /// Returns targets that lead to all pods, by their addresses.
    fn in_front_of_pods(&self, addresses: Vec<String>, place: &str) -> Targets<'a> {
        let best = self.endpoints().map(|(.., readiness)| readiness).min().unwrap_or(Readiness::NotReady);
        let target = |address: String| (address.clone(), Target::new(address, best.of_pods(place)));
        addresses.into_iter().map(target).collect()
    }

    fn external_name(&self) -> Result<Targets<'a>, String> {
        if self.settings.only_pods {
            return Err("its type ExternalName has no pods, and lictor.kubernetes.only_pods is set".into());
        }
        let text = &self.service.spec.external_name;
        let address =
            Address::parse(text, true).ok_or_else(|| invalid("its externalName", text, "a host name"))?;
        let target = Target::new(address.text(), Ok("Kubernetes does not check an ExternalName".into()));
        Ok(Targets::from([(EXTERNAL_NAME.to_string(), target)]))
    }
}

impl Target<'_> {
    fn new(address: String, verdict: HealthReason) -> Self {
        Target { address, ipv6: None, zone: "", slice: None, verdict }
    }
}

impl<'a> Address<'a> {
    fn parse(text: &'a str, may_be_host: bool) -> Option<Address<'a>> {
        let host = text.strip_suffix('.').unwrap_or(text);
        let is_host = || is_plain(host) && host.split('.').all(|label| (1..=63).contains(&label.len()));
        text.parse()
            .ok()
            .map(Address::Ip)
            .or_else(|| (may_be_host && is_host()).then_some(Address::Host(host)))
    }

    fn text(&self) -> String {
        match self {
            Address::Ip(ip) => ip.to_string(),
            Address::Host(host) => host.to_string(),
        }
    }
}

/// Returns the address of a node in the families of a service, and the second one if it has both. Internal addresses
/// precede external ones.
fn node_address(node: &NodeAddresses, families: &[String]) -> Option<(IpAddr, Option<IpAddr>)> {
    let wants = |family: &str| families.iter().any(|own| own == family);
    [&node.internal, &node.external].into_iter().find_map(|ips| {
        if !wants("IPv4") && !wants("IPv6") {
            return ips.first().map(|ip| (*ip, None));
        }
        let ipv4 = ips.iter().copied().find(|ip| ip.is_ipv4() && wants("IPv4"));
        let ipv6 = ips.iter().copied().find(|ip| ip.is_ipv6() && wants("IPv6"));
        Some((ipv4.or(ipv6)?, ipv4.and(ipv6)))
    })
}

fn zone(endpoint: &Endpoint) -> &str {
    if is_plain(&endpoint.zone) { &endpoint.zone } else { "" }
}

/// Returns whether a text has the length and the characters of a host name.
fn is_plain(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

//! Turns a Kubernetes service into instances: its pods, its node ports or its load balancers.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use super::{
    objects::{ANNOTATION_PREFIX, Endpoint, Object, Port},
    settings::Settings,
};
use crate::{
    instance::{self, invalid},
    plan::Instances,
};
use lictor_catalog::{
    Locality, NamedPort, PORTS_MAX, Ports, Service, ServiceAddress, Text, Weights, fold_key,
};
use lictor_cluster::local::Copied;

/// What the instances of a service are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    Pods,
    NodePorts,
    LoadBalancers,
}

/// A service with its slices.
pub struct Source<'a> {
    pub settings: &'a Settings,
    pub service: &'a Object,
    pub slices: Vec<&'a Object>,
    /// The addresses of the cluster's nodes, by their names.
    pub nodes: &'a BTreeMap<String, IpAddr>,
}

/// One pod, node or load balancer.
struct Target<'a> {
    address: String,
    /// The second address of a pod with both families.
    ipv6: Option<IpAddr>,
    zone: Option<&'a str>,
    ports: &'a [Port],
    state: Result<&'static str, &'static str>,
}

fn annotation<'a>(service: &'a Object, key: &str) -> Option<(String, &'a str)> {
    let value = service.metadata.annotations.get(key).filter(|value| !value.is_empty())?;
    Some((format!("the annotation {ANNOTATION_PREFIX}{key}"), value))
}

/// Returns the name with which a service wants to be in the catalog. `None` if it does not want that.
pub fn wanted_name(settings: &Settings, service: &Object) -> Option<Result<Text, String>> {
    let has_opted_in =
        match annotation(service, "sync") {
            Some((place, text)) => instance::flag(&place, text),
            None => Ok(settings.namespaces.matches(&service.metadata.namespace)
                && service.spec.r#type != "ExternalName"),
        };
    let (place, name) = annotation(service, "name").unwrap_or(("its name".into(), &service.metadata.name));
    has_opted_in
        .map(|is_in| is_in.then(|| instance::name(&place, name)))
        .unwrap_or_else(|error| Some(Err(error)))
}

pub fn exposure(settings: &Settings, service: &Object) -> Exposure {
    match &*service.spec.r#type {
        "NodePort" if !settings.only_pods => Exposure::NodePorts,
        "LoadBalancer" if !settings.only_pods => Exposure::LoadBalancers,
        _ => Exposure::Pods,
    }
}

/// Returns the start of the IDs of a service's instances.
pub fn id_prefix(service: &Object) -> String {
    format!("{}:{}:", service.metadata.namespace, service.metadata.name)
}

impl<'a> Source<'a> {
    /// Returns the instances. Wrong annotations that do not affect the addresses are added to `ignored`, and so is the
    /// first pod that is left out for each reason.
    ///
    /// # Errors
    /// If the service cannot have any instance.
    pub fn instances(&self, name: &Text, ignored: &mut Vec<String>) -> Result<Instances, String> {
        let (exposure, prefix) = (exposure(self.settings, self.service), id_prefix(self.service));
        let (common, default) = (self.common(name, ignored)?, self.default_port()?);
        let targets = match exposure {
            _ if self.service.spec.r#type == "ExternalName" => {
                return Err("its type is ExternalName; expected ClusterIP, NodePort or LoadBalancer".into());
            }
            Exposure::Pods => self.pods(),
            Exposure::NodePorts => self.node_ports(ignored),
            Exposure::LoadBalancers => self.load_balancers()?,
        };
        let mut lacks_port = None;
        let instance = |(key, target): (String, Target)| {
            let number =
                |port: &Port| if exposure == Exposure::NodePorts { port.node_port } else { port.port };
            let is_default = |port: &Port| default == Ok(port.name.as_deref().unwrap_or_default());
            let Some(port) =
                default.err().or_else(|| number(target.ports.iter().find(|port| is_default(port))?))
            else {
                lacks_port.get_or_insert(key);
                return None;
            };
            let named = self.service.spec.ports.iter().filter(|_| default.is_ok());
            let named = named.filter_map(|wanted| {
                let own = target.ports.iter().find(|own| own.name == wanted.name)?;
                let name =
                    own.name.as_deref().filter(|name| NamedPort::is_valid_name(name.as_bytes()))?.into();
                Some(NamedPort { name, port: number(own)?, default: is_default(own) })
            });
            let ports =
                Some(Ports::from(Vec::from_iter(named))).filter(|it| it.service_port(port) == Ok(port));
            let ipv6 = target.ipv6.map(|ip| ServiceAddress { address: ip.to_string().into(), port });
            let locality = Locality {
                region: self.settings.region.clone(),
                zone: target.zone.unwrap_or_default().into(),
            };
            let service = Service {
                id: format!("{prefix}{key}").into(),
                address: target.address.into(),
                tagged_addresses: ipv6.map(|address| [("lan_ipv6", address)].into_iter().collect()),
                port,
                ports: ports.unwrap_or_default(),
                locality: (!locality.is_empty()).then(|| Arc::new(locality)),
                ..common.clone()
            };
            let health = instance::health("kubernetes", "Readiness", &service.id, target.state);
            Some((fold_key(&service.id), Copied { service, health, probes: Vec::new() }))
        };
        let instances = targets.into_iter().filter_map(instance).collect();
        ignored.extend(lacks_port.map(|key| format!("{key} lacks the default port")));
        Ok(instances)
    }

    /// Returns the fields that all instances share.
    fn common(&self, name: &Text, ignored: &mut Vec<String>) -> Result<Service, String> {
        let (metadata, cluster) = (&self.service.metadata, &self.settings.name);
        let given = annotation(self.service, "tags").map(|(place, text)| instance::tags(&place, text));
        let given = given.and_then(|tags| tags.map_err(|error| ignored.push(error)).ok()).unwrap_or_default();
        let own = [cluster, &metadata.namespace].map(|tag| Text::from(&**tag));
        let weight = annotation(self.service, "weight").and_then(|(place, text)| {
            let weight = text.parse().ok().filter(|weight: &u16| *weight > 0);
            ignored.extend(weight.is_none().then(|| invalid(&place, text, "a number from 1 to 65535")));
            weight
        });
        let source = format!("Kubernetes service {}/{} in {cluster}", metadata.namespace, metadata.name);
        let meta = metadata
            .annotations
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix("meta-")?.into(), &**value)));
        let meta = instance::meta(meta.collect(), "kubernetes", &source).or_else(|error| {
            ignored.push(error);
            instance::meta(Vec::new(), "kubernetes", &source)
        });
        Ok(Service {
            name: name.clone(),
            tags: own.iter().chain(given.iter().filter(|tag| !own.contains(tag))).cloned().collect(),
            meta: Some(meta?),
            weights: Weights { passing: weight.map_or(1, i32::from), ..Weights::default() },
            ..Service::default()
        })
    }

    /// Returns the name of the default port, or as `Err` a number that the service does not list.
    fn default_port(&self) -> Result<Result<&'a str, u16>, String> {
        let (ports, name) =
            (&self.service.spec.ports, |port: &'a Port| port.name.as_deref().unwrap_or_default());
        if ports.len() > PORTS_MAX {
            return Err(format!("found {} ports; expected at most {PORTS_MAX}", ports.len()));
        }
        let Some((place, text)) = annotation(self.service, "port") else {
            return Ok(ports.first().map(name).ok_or(0));
        };
        let number: Option<u16> = text.parse().ok();
        let listed = ports.iter().find(|port| name(port) == text || number.is_some() && port.port == number);
        let found = listed.map(|port| Ok(name(port))).or(number.map(Err));
        found.ok_or_else(|| invalid(&place, text, "the name of a port of the service, or a number"))
    }

    fn endpoints(&self) -> impl Iterator<Item = (&'a Object, &'a Endpoint)> {
        self.slices.iter().flat_map(|slice| slice.endpoints.iter().map(move |endpoint| (*slice, endpoint)))
    }

    /// Returns the pods by their names. A pod can be in several slices: one for each family, and more while it moves.
    fn pods(&self) -> BTreeMap<String, Target<'a>> {
        let mut all: Vec<_> = self
            .endpoints()
            .filter_map(|(slice, it)| Some((slice, it, it.addresses.first()?.parse::<IpAddr>().ok()?)))
            .collect();
        all.sort_by_key(|(_, endpoint, ip)| (endpoint.state().is_err(), *ip));
        let mut pods: BTreeMap<String, Target> = BTreeMap::new();
        for (slice, endpoint, ip) in all {
            let name = endpoint.target_ref.as_ref().map(|pod| &*pod.name).filter(|name| is_host_name(name));
            let (zone, ports, state) =
                (endpoint.zone.as_deref().filter(|it| is_host_name(it)), &slice.ports[..], endpoint.state());
            let address =
                || SocketAddr::new(ip, ports.iter().filter_map(|it| it.port).min().unwrap_or(0)).to_string();
            let new = || Target { address: ip.to_string(), ipv6: None, zone, ports, state };
            let pod = pods.entry(name.map_or_else(address, Into::into)).or_insert_with(new);
            if ip.is_ipv6() && !pod.address.contains(':') && pod.state == state {
                pod.ipv6.get_or_insert(ip);
            }
        }
        pods
    }

    /// Returns the nodes that have pods of the service, by their names.
    fn node_ports(&self, ignored: &mut Vec<String>) -> BTreeMap<String, Target<'a>> {
        let (mut nodes, mut unknown) = (BTreeMap::new(), None);
        for (_, endpoint) in self.endpoints() {
            let Some((name, ip)) =
                endpoint.node_name.as_ref().and_then(|name| self.nodes.get_key_value(name))
            else {
                unknown.get_or_insert(endpoint.node_name.as_deref().unwrap_or_default());
                continue;
            };
            let (zone, ports) =
                (endpoint.zone.as_deref().filter(|it| is_host_name(it)), &self.service.spec.ports[..]);
            let new = || Target {
                address: ip.to_string(),
                ipv6: None,
                zone,
                ports,
                state: Err("no pod on the node is ready"),
            };
            let node = nodes.entry(name.clone()).or_insert_with(new);
            if endpoint.state().is_ok() {
                node.state = Ok("a pod on the node is ready");
            }
        }
        ignored.extend(unknown.map(|name| invalid("the node of a pod", name, "a Node with an address")));
        nodes
    }

    /// Returns the load balancers by their addresses.
    fn load_balancers(&self) -> Result<BTreeMap<String, Target<'a>>, String> {
        let has_pod = self.endpoints().any(|(_, endpoint)| endpoint.state().is_ok());
        let state =
            if has_pod { Ok("a pod behind the load balancer is ready") } else { Err("no pod is ready") };
        let addresses = self.service.status.load_balancer.ingress.iter().filter_map(|it| {
            let ip = it.ip.as_ref().and_then(|ip| ip.parse::<IpAddr>().ok()).map(|ip| ip.to_string());
            ip.or_else(|| it.hostname.clone().filter(|name| is_host_name(name)))
        });
        let ports = &self.service.spec.ports[..];
        let targets = addresses
            .map(|address| (address.clone(), Target { address, ipv6: None, zone: None, ports, state }));
        let targets: BTreeMap<_, _> = targets.collect();
        if targets.is_empty() { Err("its load balancer has no address yet".into()) } else { Ok(targets) }
    }
}

fn is_host_name(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

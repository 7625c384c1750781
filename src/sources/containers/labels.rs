//! Turns the labels of a container into instances. The labels are those of registrator.
//!
//! Images bring their own labels. So no label runs a program, and a probe goes only to a port of the container itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use super::{
    container::{Container, PREFIX, Port},
    settings::Settings,
};
use crate::instance::{self, Fault, invalid};
use lictor_catalog::{
    NamedPort, PORTS_MAX, Service, ServiceAddress, Text,
    syntax::{DurationText, parse_duration},
};
use lictor_check::{CheckSpec, Definition};
use lictor_cluster::local::{Copied, add_tagged_addresses};

/// Maximum number of labels and variables of a container that start with `SERVICE_`. With more, it is not registered.
const LABELS_MAX: usize = 256;
/// Longest interval or timeout of a probe, which is one day.
const DURATION_NANOS_MAX: i64 = 86_400_000_000_000;
/// Maximum length of the path in `SERVICE_CHECK_HTTP`. A longer one is an error.
const PATH_BYTES_MAX: usize = 1024;
/// The labels for checks, after `SERVICE_CHECK_`. The end of a container removes it, so `DEREGISTER_AFTER` has no effect.
const CHECK_LABELS: &str = "HTTP HTTPS TCP GRPC INTERVAL TIMEOUT HTTP_METHOD HTTPS_METHOD GRPC_USE_TLS TLS_SKIP_VERIFY GRPC_TLS_SKIP_VERIFY \
     INITIAL_STATUS DEREGISTER_AFTER";

/// An instance of a container.
pub struct Found {
    pub instance: Copied,
    /// Where its default port accepts TCP connections.
    pub tcp: Option<SocketAddr>,
}

/// A port of a container, and where clients reach it.
#[derive(Clone, Copy)]
struct Endpoint {
    port: Port,
    reached_at: SocketAddr,
}

/// The labels and environment variables of a container, by the port to which they apply and the rest of their key.
struct Labels<'a>(BTreeMap<(Option<u16>, &'a str), &'a str>);

/// A value with its key, for messages.
type Label<'a> = (String, &'a str);

/// Returns the instances of a container. `host` is the address of this agent's node.
///
/// # Errors
/// If a label is wrong. The container then has no instance, because it might lack a check.
pub fn instances(container: &Container, settings: &Settings, host: IpAddr) -> Result<Vec<Found>, Fault> {
    let all = container.environment.iter().chain(&container.labels);
    let labels = Labels(all.map(|(key, value)| (split(key), &**value)).collect());
    let compose = container.compose_service.as_deref().filter(|_| settings.compose);
    let name = labels.of(None, "NAME").or(compose.map(|name| ("the name in Compose".into(), name)));
    let any_name =
        name.clone().or_else(|| labels.named_ports().find_map(|port| labels.of(Some(port), "NAME")));
    let Some((_, service)) = any_name else { return Ok(Vec::new()) };
    Reader { container, labels: &labels, host }.instances(name, settings).map_err(|error| Fault {
        service: if instance::is_label(service) { service.into() } else { String::new() },
        text: format!("the container {} is not registered: {error}", container.name),
    })
}

/// Splits `80_NAME` into its port and `NAME`.
fn split(key: &str) -> (Option<u16>, &str) {
    let with_port = key
        .split_once('_')
        .and_then(|(port, rest)| Some((Some(port.parse().ok().filter(|port| *port > 0)?), rest)));
    with_port.unwrap_or((None, key))
}

impl<'a> Labels<'a> {
    /// Returns a label of exactly this port. An empty one counts as missing, so that it can override that of an image.
    fn of(&self, port: Option<u16>, key: &str) -> Option<Label<'a>> {
        let value = self.0.iter().find(|(own, value)| **own == (port, key) && !value.is_empty())?.1;
        Some((format!("{PREFIX}{}{key}", port.map(|port| format!("{port}_")).unwrap_or_default()), value))
    }

    /// Returns a label of a port, or else that for all ports.
    fn get(&self, port: u16, key: &str) -> Option<Label<'a>> {
        self.of(Some(port), key).or_else(|| self.of(None, key))
    }

    fn flag(&self, port: u16, key: &str) -> Result<bool, String> {
        self.get(port, key).map_or(Ok(false), |(place, text)| instance::flag(&place, text))
    }

    /// Any other value than `false` means yes, as for registrator.
    fn ignores(&self, port: Option<u16>) -> bool {
        self.of(port, "IGNORE").is_some_and(|(place, text)| instance::flag(&place, text) != Ok(false))
    }

    fn named_ports(&self) -> impl Iterator<Item = u16> {
        self.0
            .iter()
            .filter(|((_, key), name)| *key == "NAME" && !name.is_empty())
            .filter_map(|((port, _), _)| *port)
    }
}

struct Reader<'a> {
    container: &'a Container,
    labels: &'a Labels<'a>,
    host: IpAddr,
}

impl Reader<'_> {
    /// Returns an instance for each port that has its own name, and one with `name` for all other ports.
    fn instances(&self, name: Option<Label>, settings: &Settings) -> Result<Vec<Found>, String> {
        let Reader { container, labels, .. } = *self;
        if labels.ignores(None) {
            return Ok(Vec::new());
        }
        self.check_keys()?;
        let network = settings.network.as_ref().and_then(|name| container.networks.get(name));
        let own = network.map_or(&[][..], Vec::as_slice);
        let direct = own.first().copied().or(container.has_host_network.then_some(self.host));
        let named: BTreeSet<u16> = labels.named_ports().filter(|port| !labels.ignores(Some(*port))).collect();
        let (all, mut found) = (self.endpoints(direct, &named), Vec::new());
        for number in &named {
            let endpoint = all.iter().find(|endpoint| endpoint.port.number == *number);
            let endpoint = endpoint.ok_or_else(|| format!("{PREFIX}{number}_NAME needs -p {number}"))?;
            found.extend(
                labels.of(Some(*number), "NAME").map(|name| self.instance(name, true, &[*endpoint], own)),
            );
        }
        let mut others: Vec<Endpoint> =
            all.into_iter().filter(|it| !named.contains(&it.port.number)).collect();
        if others.iter().any(|it| self.is_reachable(it)) || labels.of(None, "NAME").is_none() {
            others.retain(|it| self.is_reachable(it));
        }
        if others.is_empty() && named.is_empty() {
            let without_port =
                |ip| Endpoint { port: Port { is_udp: false, number: 0 }, reached_at: (ip, 0).into() };
            others.extend(own.first().copied().map(without_port));
            if others.is_empty() && labels.of(None, "NAME").is_some() {
                return Err(match container.has_host_network {
                    true => "its engine reports no port; expected one in a label such as SERVICE_80_NAME".into(),
                    false => "it publishes no port; expected one with -p, or the network of lictor.containers.network".into(),
                });
            }
        }
        found
            .extend(name.filter(|_| !others.is_empty()).map(|name| self.instance(name, false, &others, own)));
        found.into_iter().collect()
    }

    /// Rejects labels for checks that do not exist, and more labels than any container needs.
    fn check_keys(&self) -> Result<(), String> {
        if self.labels.0.len() > LABELS_MAX {
            return Err(format!(
                "found {} labels with {PREFIX}; expected at most {LABELS_MAX}",
                self.labels.0.len()
            ));
        }
        let is_unknown = |key: &str| {
            key.strip_prefix("CHECK_").is_some_and(|rest| !CHECK_LABELS.split(' ').any(|known| known == rest))
        };
        let mut unknown = self.labels.0.keys().filter(|(_, key)| is_unknown(key));
        match unknown.find_map(|(port, key)| self.labels.of(*port, key)) {
            // The value may be a secret of another program.
            Some((place, _)) => Err(invalid("a key", &place, "a check of the kind HTTP, HTTPS, TCP or GRPC")),
            None => Ok(()),
        }
    }

    /// Returns the ports that clients can reach. `direct` is the address at which they reach the container itself.
    fn endpoints(&self, direct: Option<IpAddr>, named: &BTreeSet<u16>) -> Vec<Endpoint> {
        let Container { exposed, published, .. } = self.container;
        let mut endpoints: Vec<Endpoint> = match direct {
            Some(ip) => {
                let is_new = |number: &&u16| !exposed.contains(&Port { is_udp: true, number: **number });
                let named = named.iter().filter(is_new).map(|number| Port { is_udp: false, number: *number });
                let ports: BTreeSet<Port> =
                    exposed.iter().chain(published.keys()).copied().chain(named).collect();
                ports
                    .into_iter()
                    .map(|port| Endpoint { port, reached_at: (ip, port.number).into() })
                    .collect()
            }
            None => {
                let at = |ip: IpAddr, port| (if ip.is_unspecified() { self.host } else { ip }, port).into();
                published
                    .iter()
                    .map(|(port, it)| Endpoint { port: *port, reached_at: at(it.0, it.1) })
                    .collect()
            }
        };
        let ignored: BTreeSet<u16> = self
            .labels
            .0
            .keys()
            .filter(|(port, key)| *key == "IGNORE" && self.labels.ignores(*port))
            .filter_map(|it| it.0)
            .collect();
        endpoints.retain(|it| !ignored.contains(&it.port.number));
        endpoints
    }

    fn is_reachable(&self, endpoint: &Endpoint) -> bool {
        !endpoint.reached_at.ip().is_loopback() || self.host.is_loopback()
    }

    /// Returns one instance. The first endpoint is its default port. `own` are the addresses in the configured network.
    fn instance(
        &self,
        (place, name): Label,
        is_of_port: bool,
        endpoints: &[Endpoint],
        own: &[IpAddr],
    ) -> Result<Found, String> {
        let Reader { container, labels, .. } = *self;
        let Some(first @ &Endpoint { port: Port { number, is_udp }, reached_at }) = endpoints.first() else {
            return Err("it has no port".into());
        };
        if !self.is_reachable(first) {
            return Err(format!(
                "port {number} is published at {reached_at}, which other hosts cannot reach"
            ));
        }
        let id = match labels.of(Some(number), "ID").or(labels.of(None, "ID").filter(|_| !is_of_port)) {
            Some((place, id)) => instance::id(&place, id)?,
            None if is_of_port => {
                instance::id("its name", &format!("container:{}:{number}", container.name))?
            }
            None => instance::id("its name", &format!("container:{}", container.name))?,
        };
        // An instance has one address. A port for both TCP and UDP counts once.
        let mut numbers = BTreeSet::new();
        let endpoints = endpoints
            .iter()
            .filter(|it| it.reached_at.ip() == reached_at.ip() && numbers.insert(it.port.number));
        let endpoints: Vec<&Endpoint> = endpoints.take(PORTS_MAX).collect();
        let named = endpoints.iter().filter(|_| endpoints.len() > 1).map(|it| NamedPort {
            name: it.port.number.to_string().into(),
            port: it.reached_at.port(),
            default: it.port.number == number,
        });
        let ipv6 = own.get(1).map(|ip| ServiceAddress { address: ip.to_string().into(), port: number });
        let mut service = Service {
            id: id.clone(),
            name: instance::name(&place, name)?,
            tags: labels
                .get(number, "TAGS")
                .map_or(Ok([].into()), |(place, text)| instance::tags(&place, text))?,
            address: if reached_at.ip() == self.host {
                Text::default()
            } else {
                reached_at.ip().to_string().into()
            },
            tagged_addresses: ipv6.map(|address| [("lan_ipv6", address)].into_iter().collect()),
            port: reached_at.port(),
            ports: named.collect::<Vec<_>>().into(),
            meta: Some(instance::meta(
                self.meta(number),
                "docker",
                &format!("container {}", container.name),
            )?),
            ..Service::default()
        };
        add_tagged_addresses(&mut service);
        let mut probes = Vec::new();
        for endpoint in endpoints {
            probes.extend(self.probes(&id, endpoint, endpoint.port.number == number)?);
        }
        probes.sort_by(|a: &Definition, b| a.id.cmp(&b.id));
        let state = container.health.as_ref().map(|why| *why).map_err(|why| &**why);
        let health = instance::health("container", "Container", &id, state);
        Ok(Found {
            instance: Copied { service, health, probes },
            tcp: (!is_udp && number > 0).then_some(reached_at),
        })
    }

    /// Returns the labels without a meaning of their own. Environment variables are left out, because they may be secrets.
    fn meta(&self, number: u16) -> Vec<(String, &str)> {
        let is_meta =
            |key: &str| !["NAME", "ID", "TAGS", "IGNORE"].contains(&key) && !key.starts_with("CHECK_");
        let labels = self.container.labels.iter().map(|(key, value)| (split(key), &**value));
        let mut own: Vec<_> =
            labels.filter(|((port, key), _)| port.is_none_or(|it| it == number) && is_meta(key)).collect();
        own.sort();
        let by_key: BTreeMap<_, _> =
            own.into_iter().map(|((_, key), value)| (key.to_ascii_lowercase(), value)).collect();
        by_key.into_iter().collect()
    }

    /// Returns the probes of one port. Labels without a port apply to the default port of an instance.
    fn probes(&self, id: &Text, endpoint: &Endpoint, is_default: bool) -> Result<Vec<Definition>, String> {
        let (labels, number, mut probes) = (self.labels, endpoint.port.number, Vec::new());
        for kind in ["HTTP", "HTTPS", "TCP", "GRPC"] {
            let key = format!("CHECK_{kind}");
            let label = if is_default { labels.get(number, &key) } else { labels.of(Some(number), &key) };
            let Some((place, text)) = label else { continue };
            let Some(target) = self.target(kind, (&place, text), endpoint)? else { continue };
            if number == 0 || endpoint.port.is_udp {
                return Err(format!("{place} needs a port for TCP"));
            }
            let status = labels.get(number, "CHECK_INITIAL_STATUS").map(|(place, text)| match text {
                "passing" | "warning" | "critical" => Ok(text.into()),
                _ => Err(invalid(&place, text, "passing, warning or critical")),
            });
            let skips = |key| labels.flag(number, key);
            let spec = CheckSpec {
                id: Some(format!("{}:{number}:{id}", kind.to_ascii_lowercase())),
                name: Some(format!("{kind} on port {number}")),
                service_id: Some(id.to_string()),
                status: status.transpose()?,
                interval: Some(duration(labels.get(number, "CHECK_INTERVAL"), "10s")?),
                timeout: Some(duration(labels.get(number, "CHECK_TIMEOUT"), "5s")?),
                tls_skip_verify: Some(
                    skips("CHECK_TLS_SKIP_VERIFY")? || skips("CHECK_GRPC_TLS_SKIP_VERIFY")?,
                ),
                ..target
            };
            probes.push(spec.build().map_err(|error| format!("{place}: {error}"))?);
        }
        Ok(probes)
    }

    /// Returns the keys of a check that say what it probes. `None` if the label turns it off.
    fn target(
        &self,
        kind: &str,
        (place, text): (&str, &str),
        endpoint: &Endpoint,
    ) -> Result<Option<CheckSpec>, String> {
        let (number, at, spec) = (endpoint.port.number, endpoint.reached_at, CheckSpec::default());
        if kind == "TCP" {
            return Ok(instance::flag(place, text)?.then(|| CheckSpec { tcp: Some(at.to_string()), ..spec }));
        }
        if kind == "GRPC" {
            let target = match instance::flag(place, text) {
                Ok(false) => return Ok(None),
                Ok(true) => at.to_string(),
                Err(_) if text.len() <= PATH_BYTES_MAX && text.split('.').all(instance::is_label) => {
                    format!("{at}/{text}")
                }
                Err(_) => return Err(invalid(place, text, "true, or the name of a gRPC service")),
            };
            let grpc_use_tls = Some(self.labels.flag(number, "CHECK_GRPC_USE_TLS")?);
            return Ok(Some(CheckSpec { grpc: Some(target), grpc_use_tls, ..spec }));
        }
        if !text.starts_with('/')
            || text.len() > PATH_BYTES_MAX
            || !text.bytes().all(|byte| byte.is_ascii_graphic())
        {
            return Err(invalid(place, text, "a path such as /health"));
        }
        let method =
            self.labels.get(number, &format!("CHECK_{kind}_METHOD")).map(|(place, text)| match text {
                "GET" | "HEAD" => Ok(text.into()),
                _ => Err(invalid(&place, text, "GET or HEAD")),
            });
        let http = Some(format!("{}://{at}{text}", kind.to_ascii_lowercase()));
        Ok(Some(CheckSpec { http, method: method.transpose()?, disable_redirects: Some(true), ..spec }))
    }
}

fn duration(label: Option<Label>, default: &str) -> Result<DurationText, String> {
    let (place, text) = label.unwrap_or((String::new(), default));
    let valid = parse_duration(text)
        .ok()
        .filter(|it| (1..=DURATION_NANOS_MAX).contains(&it.nanos) && text.len() < 32);
    valid.ok_or_else(|| invalid(&place, text, "a duration such as 10s, up to 24h"))
}

//! Turns a container into instances. A label that cannot be used is named, and costs at most its own port.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use super::{
    account::{Account, Cost},
    container::{Container, PREFIX, Port},
    labels::{LABELS_MAX, Label, Labels},
    leftovers::Leftovers,
    ports::{self, Endpoint, Ports},
    probes::Probed,
    report::Report,
    settings::Settings,
};
use crate::instance::{self, shown};
use lictor_catalog::{Map, NamedPort, PORTS_MAX, Service, ServiceAddress, Text, container_source};
use lictor_check::Definition;
use lictor_local::{Copied, add_tagged_addresses};

/// Key of the metadata with the project of an instance whose name comes from Compose. `lictor explain` reads it.
pub const PROJECT_KEY: &str = "compose-project";

/// An instance of a container.
pub struct Found {
    pub instance: Copied,
    /// Where its default port accepts TCP connections.
    pub tcp: Option<SocketAddr>,
}

/// The ports that form one instance.
struct Group<'a> {
    name: &'a str,
    /// The label with the name. `None` if the name comes from Compose.
    label: Option<&'a Label<'a>>,
    /// The first is the default port.
    endpoints: Vec<Endpoint>,
}

struct Reader<'a> {
    container: &'a Container,
    settings: &'a Settings,
    labels: &'a Labels<'a>,
    ports: &'a Ports<'a>,
    account: Account<'a>,
    /// The service of each registered port, and whether it is the default port of its instance.
    registered: BTreeMap<u16, (&'a str, bool)>,
    /// Why the container has no instance, if that is no fault.
    reason: Option<String>,
}

/// Returns the instances of a container, and a report without its ID and state. `host` is the address of this agent's node.
pub fn read(container: &Container, settings: &Settings, host: IpAddr) -> (Vec<Found>, Report) {
    let compose = container.compose_service.as_deref().filter(|_| settings.compose);
    let labels = Labels::new(container, compose.is_some());
    let ports = Ports::new(container, &labels, settings, host);
    let compose = compose.filter(|_| labels.of(None, "NAME").is_none());
    let names = compose.into_iter().chain(labels.names().map(|label| label.value));
    let names: Vec<&str> = names.take(LABELS_MAX).collect();

    let (account, registered) = (Account::new(&container.name), BTreeMap::new());
    let mut reader =
        Reader { container, settings, labels: &labels, ports: &ports, account, registered, reason: None };
    let found = reader.instances(compose, names.first().copied());

    let (results, faults, notes) = reader.account.finish(&labels.all);
    let report = Report {
        name: container.name.clone(),
        services: names.into_iter().filter(|name| instance::is_label(name)).map(Into::into).collect(),
        lacks_port: compose.is_some() && reader.reason.is_some() && !labels.ignores(None),
        reason: reader.reason,
        labels: results.into(),
        faults,
        notes,
        ..Report::default()
    };
    (found, report)
}

impl<'a> Reader<'a> {
    /// `service` is the first name that the container has.
    fn instances(&mut self, compose: Option<&'a str>, service: Option<&'a str>) -> Vec<Found> {
        let (labels, ports) = (self.labels, self.ports);
        if let Some(ignore) = labels.of(None, "IGNORE").filter(|label| label.is_on()) {
            self.reason = Some(format!("it has {}", ignore.place));
            for label in labels.all.iter().take(LABELS_MAX) {
                let is_it = label.index == ignore.index;
                self.account.result(label, if is_it { "leaves the container out" } else { "not used" });
            }
            return Vec::new();
        }
        if service.is_none() {
            self.reason = Some("it has no label SERVICE_NAME".into());
        }
        if labels.all.len() > LABELS_MAX {
            let error =
                format!("found {} labels with {PREFIX}; expected at most {LABELS_MAX}", labels.all.len());
            service.iter().for_each(|service| self.account.fault(service, Cost::Registration, &error));
            return Vec::new();
        }

        let groups = self.groups(compose);
        if groups.is_empty() {
            self.explain_missing_ports(compose);
        }
        let found = groups.iter().filter_map(|group| self.instance(group)).collect();
        let registered = std::mem::take(&mut self.registered);
        Leftovers { labels, ports, registered, service, image: self.container.image_name() }
            .explain(&mut self.account);
        found
    }

    /// Returns a group for each port that has its own name, and one for all other ports.
    fn groups(&mut self, compose: Option<&'a str>) -> Vec<Group<'a>> {
        let (labels, ports) = (self.labels, self.ports);
        let name_of = |Port { is_udp, number }: Port| {
            let of_udp = labels.of(Some(number), "UDP_NAME").filter(|_| is_udp);
            of_udp.or_else(|| labels.of(Some(number), "NAME"))
        };
        let (mut named, mut others) = (BTreeMap::<(u16, usize), Group>::new(), Vec::new());
        for endpoint in &ports.reachable {
            match name_of(endpoint.port) {
                Some(label) => {
                    let group = Group { name: label.value, label: Some(label), endpoints: Vec::new() };
                    named
                        .entry((endpoint.port.number, label.index))
                        .or_insert(group)
                        .endpoints
                        .push(*endpoint);
                }
                None => others.push(*endpoint),
            }
        }
        if ports.reachable.is_empty() {
            let port = Port { is_udp: false, number: 0 };
            others.extend(ports.own.first().map(|ip| Endpoint { port, reached_at: (*ip, 0).into() }));
        }
        let mut groups: Vec<Group> = named.into_values().collect();
        let label = labels.of(None, "NAME");
        if let Some(name) = label.map(|label| label.value).or(compose).filter(|_| !others.is_empty()) {
            groups.push(Group { name, label, endpoints: others });
        }

        // Name the labels whose ports exist, but not as they need them.
        let is_used = |label: &Label| {
            groups.iter().any(|group| group.label.is_some_and(|own| own.index == label.index))
        };
        for label in labels.names().filter(|label| !groups.is_empty() && !is_used(label)) {
            let reason = match label.port {
                Some(number) if label.key == "UDP_NAME" && ports.obstacle(number).is_none() => {
                    Some(format!("port {number} is not published for UDP; add -p {number}/udp"))
                }
                Some(_) => None,
                None => {
                    let unnamed = ports.local.iter().find(|local| name_of(local.port).is_none());
                    unnamed.and_then(|local| ports.obstacle(local.port.number))
                }
            };
            reason.into_iter().for_each(|reason| self.account.unused(label, label.value, reason));
        }
        groups
    }

    /// Says why no name of the container has a port.
    fn explain_missing_ports(&mut self, compose: Option<&str>) {
        let (container, labels, ports) = (self.container, self.labels, self.ports);
        let local = ports.local.first().and_then(|local| ports.obstacle(local.port.number));
        let general = local.unwrap_or_else(|| match &self.settings.network {
            _ if ports.are_ignored => "its labels ignore all its ports".into(),
            _ if container.has_host_network => {
                "its engine reports no port; expected one in a label such as SERVICE_80_NAME".into()
            }
            Some(network) => {
                let own = shown(&Vec::from_iter(container.networks.keys().map(String::as_str)).join(", "));
                format!("it publishes no port, and has no address in the network {network}; its networks are [{own}]")
            }
            None => "it publishes no port; expected one with -p, or the network of lictor.containers.network".into(),
        });
        for label in labels.names().filter(|label| !labels.ignores(label.port)) {
            let error = match label.port {
                None => general.clone(),
                Some(number) => {
                    let for_udp = || format!("port {number} is not published for UDP; add -p {number}/udp");
                    format!("{} has no port: {}", label.place, ports.obstacle(number).unwrap_or_else(for_udp))
                }
            };
            self.account.wrong(label, label.value, Cost::Registration, &error);
        }
        // Many services of Compose are not meant for other hosts.
        if let Some(service) = compose {
            let is_wasted = |label: &&Label| label.port.is_none() && label.key != "IGNORE";
            for label in labels.effective().filter(is_wasted) {
                self.account.unused(label, service, general.clone());
            }
            self.reason = Some(general);
        }
    }

    /// Returns the instance of a group. `None` if it has no valid name or ID.
    fn instance(&mut self, group: &Group<'a>) -> Option<Found> {
        let &Endpoint { port: Port { number, is_udp }, reached_at } = group.endpoints.first()?;
        let place = group.label.map_or("the name in Compose", |label| &label.place);
        let identity = instance::name(place, group.name).and_then(|name| Ok((name, self.id(group, number)?)));
        match (&identity, group.label) {
            (Ok((name, id)), Some(label)) => {
                self.account.result(label, format!("the service {name}, with the ID {id}"))
            }
            (Err(error), Some(label)) => self.account.wrong(label, group.name, Cost::Registration, error),
            (Err(error), None) => self.account.fault(group.name, Cost::Registration, error),
            (Ok(_), None) => {}
        }
        let (name, id) = identity.ok()?;

        let endpoints = self.select_ports(group);
        self.registered
            .extend(endpoints.iter().map(|own| (own.port.number, (group.name, own.port.number == number))));
        let named = endpoints.iter().filter(|_| endpoints.len() > 1).map(|endpoint| NamedPort {
            name: endpoint.port.number.to_string().into(),
            port: endpoint.reached_at.port(),
            default: endpoint.port.number == number,
        });
        let ipv6 =
            self.ports.own.get(1).map(|ip| ServiceAddress { address: ip.to_string().into(), port: number });
        let is_at_node = reached_at.ip() == self.ports.host;
        let mut service = Service {
            id: id.clone(),
            name,
            tags: self.tags(group, number, reached_at),
            address: if is_at_node { Text::default() } else { reached_at.ip().to_string().into() },
            tagged_addresses: ipv6.map(|address| [("lan_ipv6", address)].into_iter().collect()),
            port: reached_at.port(),
            ports: named.collect::<Vec<_>>().into(),
            meta: Some(self.meta(group, number)?),
            ..Service::default()
        };
        add_tagged_addresses(&mut service);

        let (probes, unchecked) = self.probes(group.name, &id, &endpoints);
        let state = self.container.health.as_ref().copied().map_err(|why| why.as_str());
        let state = state.and_then(|why| unchecked.as_deref().map_or(Ok(why), Err));
        let health = instance::health("container", "Container", &id, state);
        Some(Found {
            instance: Copied { service, health, probes },
            tcp: (!is_udp && number > 0).then_some(reached_at),
        })
    }

    fn id(&mut self, group: &Group, number: u16) -> Result<Text, String> {
        let labels = self.labels;
        let (label, suffix) = match group.label.filter(|label| label.port.is_some()) {
            Some(name) if name.key == "UDP_NAME" => (None, format!(":{number}:udp")),
            Some(_) => (labels.of(Some(number), "ID"), format!(":{number}")),
            None => (labels.get(number, "ID"), String::new()),
        };
        let given = label.and_then(|label| {
            self.account.accept(label, group.name, "the ID", instance::id(&label.place, label.value))
        });
        given.map_or_else(
            || instance::id("its name", &format!("container:{}{suffix}", self.container.name)),
            Ok,
        )
    }

    /// Returns the ports that fit into one instance. It has one address, and a port for both TCP and UDP counts once.
    fn select_ports(&mut self, Group { name, endpoints, .. }: &Group) -> Vec<Endpoint> {
        let (mut selected, mut left_out) = (Vec::<Endpoint>::new(), BTreeSet::new());
        for endpoint in endpoints {
            let (number, at) = (endpoint.port.number, endpoint.reached_at);
            match selected.iter().find(|other| other.port.number == number) {
                Some(same_port) if same_port.reached_at == at => {}
                Some(_) => {
                    let label = ports::label(number, &format!("UDP_NAME={name}-udp"));
                    let what =
                        format!("publishes port {number} differently for UDP, which {name} leaves out");
                    self.account.note(name, &format!("{what}; add {label}"));
                }
                None if selected.len() < PORTS_MAX && at.ip() == endpoints[0].reached_at.ip() => {
                    selected.push(*endpoint)
                }
                None => drop(left_out.insert(number)),
            }
        }
        if let Some(number) = left_out.first() {
            let label = ports::label(*number, &format!("NAME={name}-{number}"));
            let rule = format!("an instance has one address and at most {PORTS_MAX} ports");
            let what = format!("has ports that {name} leaves out, first {number}, because {rule}");
            self.account.note(name, &format!("{what}; add {label}"));
        }
        selected
    }

    /// Returns the tags of the label, the project of Compose, and `udp` if the default port has UDP.
    fn tags(&mut self, group: &Group, number: u16, reached_at: SocketAddr) -> Arc<[Text]> {
        let given = self.labels.get(number, "TAGS").and_then(|label| {
            self.account.accept(label, group.name, "the tags", instance::tags(&label.place, label.value))
        });
        let mut tags = given.as_deref().unwrap_or_default().to_vec();
        let has_udp = group.endpoints.iter().any(|own| own.port.is_udp && own.reached_at == reached_at);
        for tag in self.project().into_iter().chain(has_udp.then_some("udp")) {
            if !tags.iter().any(|own| own.eq_ignore_ascii_case(tag)) {
                tags.push(tag.into());
            }
        }
        tags.into()
    }

    fn project(&self) -> Option<&'a str> {
        let project = self.container.compose_project.as_deref();
        project.filter(|project| self.settings.compose && instance::is_plain(project))
    }

    /// Returns the labels without a meaning of their own. Environment variables are left out, because they may be secrets.
    fn meta(&mut self, group: &Group, number: u16) -> Option<Map<Text>> {
        let (labels, source) = (self.labels, container_source(&self.container.name));
        // A key in lower case is metadata, too, unless only such keys name the container.
        let is_meta = |label: &&Label| !label.has_meaning() || !label.is_exact() && labels.has_exact_name;
        let is_own = |label: &&Label| !label.is_variable && label.port.is_none_or(|port| port == number);
        let mut own: Vec<&Label> = labels.all.iter().filter(is_own).filter(is_meta).collect();
        own.sort_by_key(|label| (label.port, label.written));
        let by_key: BTreeMap<String, &Label> =
            own.into_iter().map(|label| (label.key.to_ascii_lowercase(), label)).collect();

        let mut pairs = Vec::new();
        let mut add = |key: &str, value: &'a str| {
            pairs.push((key.to_string(), value));
            instance::meta(pairs.clone(), "docker", &source).inspect_err(|_| drop(pairs.pop()))
        };
        for (key, label) in by_key {
            match add(&key, label.value) {
                Ok(meta) if meta.get(&key).is_some_and(|value| **value == *label.value) => {
                    self.account.result(label, format!("the metadata {key} of {}", group.name));
                }
                Ok(_) => {
                    self.account.unused(label, group.name, "lictor sets this key; remove the label".into())
                }
                Err(error) => {
                    self.account.wrong(label, group.name, Cost::Label, &format!("{}: {error}", label.place))
                }
            }
        }
        if let Some(project) = self.project().filter(|_| group.label.is_none())
            && !labels.all.iter().any(|label| label.key.eq_ignore_ascii_case(PROJECT_KEY))
        {
            let _may_not_fit = add(PROJECT_KEY, project);
        }
        let meta = instance::meta(pairs, "docker", &source);
        meta.inspect_err(|error| self.account.fault(group.name, Cost::Registration, error)).ok()
    }

    /// Returns the probes of an instance. If no check of a port can run, also returns why.
    fn probes(
        &mut self,
        service: &str,
        id: &str,
        endpoints: &[Endpoint],
    ) -> (Vec<Definition>, Option<String>) {
        let (labels, mut probes, mut unchecked) = (self.labels, Vec::<Definition>::new(), None);
        for (position, Endpoint { port, .. }) in endpoints.iter().enumerate() {
            let tcp = self.ports.find(Port { is_udp: false, ..*port }).map(|endpoint| endpoint.reached_at);
            let probed = Probed { labels, service, id, number: port.number, tcp, is_default: position == 0 };
            match probed.probes(&mut self.account) {
                Ok(found) => probes.extend(found),
                Err(why) => unchecked = unchecked.or(Some(why)),
            }
        }
        probes.sort_by(|one, other| one.id.cmp(&other.id));
        if !probes.is_empty() {
            self.note_guessed_port(service, endpoints);
        }
        (probes, unchecked)
    }

    /// Adds a note if a check without a port could mean several. The default one may be that of a debugger.
    fn note_guessed_port(&mut self, service: &str, endpoints: &[Endpoint]) {
        let mut numbers =
            endpoints.iter().filter(|endpoint| !endpoint.port.is_udp).map(|tcp| tcp.port.number);
        let (Some(first), Some(second)) = (numbers.next(), numbers.next()) else { return };
        let labels = self.labels;
        let is_general =
            |label: &&Label| label.port.is_none() && labels.of(Some(first), &label.key).is_none();
        if let Some(check) =
            labels.effective().filter(is_general).find(|label| label.is_check() && label.is_on())
        {
            let (ignore, exact) =
                (ports::label(first, "IGNORE=true"), ports::label(first, &shown(&check.key)));
            let what = format!(
                "has several ports, and {} checks only {first}, the default port of {service}",
                check.place
            );
            self.account.note(service, &format!("{what}; for {second}, add {ignore}, or else write {exact}"));
        }
    }
}

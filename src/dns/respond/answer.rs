//! Builds responses from the catalog. `fast` builds most responses for services instead. Tests check that
//! both agree.

use std::net::IpAddr;

use super::{
    AnswerContext, Lookup, NamePart, SrvTarget, address,
    context::{NONE_HEALTHY, meta_records, secs, shuffle_by_weight},
    name::{labels_of, unescaped},
};
use crate::protocol::{Answer, Data, Ede, Item, Owner, Record, message::kind, wire::name_of};
use lictor_catalog::{Access, DnsTarget, Instance, Node, NodeEntry, ServiceEntry, Text, fold};

const NO_SUCH_DATACENTER: Ede = Ede { code: 0, text: "no datacenter has this name" };
/// Maximum number of name servers in a response.
const NAME_SERVERS_MAX: usize = 3;
/// Fewest digits by which a node's ID is found. With fewer, a name such as `db` could match a random ID.
const ID_DIGITS_MIN: usize = 8;

impl AnswerContext<'_> {
    /// Returns the response for a name. Its host names are not resolved yet: see
    /// [`AnswerContext::resolve_own_hosts`].
    pub fn answer(&self, lookup: &Lookup, random: &mut fastrand::Rng) -> Answer {
        match lookup {
            Lookup::Apex => self.apex(random),
            Lookup::Parent if self.is_datacenter_apex() => self.apex(random),
            Lookup::Parent => Answer { ede: Some(name_is_incomplete(self.name.label(0))), ..self.no_data() },
            Lookup::NameServer => self.servers(random),
            Lookup::Service { service, tag, port } => match self.target {
                Some(target) => self.of_target(target, (lookup, service), port.as_ref(), random),
                None => self.service((lookup, service), tag.as_ref(), port.as_ref(), random),
            },
            Lookup::Connect(service) => self.connect((lookup, service), random),
            Lookup::Virtual(service) => self.virtual_address(service),
            Lookup::Node(part) => self.node(part),
            Lookup::Query(part) => self.query(part, random),
            Lookup::Address(label) => self.address(*label),
            Lookup::Unknown | Lookup::UnknownDatacenter if self.is_parent_of_ports() => {
                Answer { ede: Some(name_is_incomplete(b"port")), ..self.no_data() }
            }
            Lookup::Unknown => self.no_such_name(),
            Lookup::UnknownDatacenter => Answer { ede: Some(NO_SUCH_DATACENTER), ..self.no_such_name() },
        }
    }

    /// Returns whether the queried name exists despite the NXDOMAIN response `answer`. It may have no healthy instances,
    /// or be an address that is written incorrectly.
    pub fn has(&self, lookup: &Lookup, answer: &Answer) -> bool {
        match lookup {
            Lookup::Address(_) => true,
            Lookup::Query(part) => {
                self.prepared_query.is_some() || self.catalog.find_query(&self.text(part)).is_ok()
            }
            _ => answer.ede == Some(NONE_HEALTHY),
        }
    }

    fn service(
        &self,
        (lookup, service): (&Lookup, &NamePart),
        tag: Option<&NamePart>,
        port: Option<&NamePart>,
        random: &mut fastrand::Rng,
    ) -> Answer {
        let Some(entry) = self.catalog.service(&self.text(service)) else {
            return if service.is_protocol(self.name) { self.no_data() } else { self.no_such_name() };
        };
        let entry = &*self.reported(entry, self.criteria());
        let copy = port.map(|port| self.with_port(entry, port, &|_| true));
        let entry = copy.as_ref().unwrap_or(entry);
        let tag = tag.map(|tag| self.text(tag));
        let tags = wanted_tags(entry, tag.as_deref());
        let (healthy, has_unhealthy) = self.select(entry, &tags);
        if healthy.is_empty() && !has_unhealthy && tag.is_some_and(|tag| is_parent_of_tag(entry, &tag)) {
            return self.no_data();
        }
        if healthy.is_empty() {
            return self.none_healthy(has_unhealthy);
        }
        let has_tags = |instance: &Instance| tags.iter().all(|tag| instance.has_tag(tag));
        self.choose((lookup, service), entry, &has_tags, healthy, random)
    }

    /// Returns the instances of a target of traffic rules.
    fn of_target(
        &self,
        target: &DnsTarget,
        (lookup, service): (&Lookup, &NamePart),
        port: Option<&NamePart>,
        random: &mut fastrand::Rng,
    ) -> Answer {
        let Some(entry) = self.catalog.service(&target.service) else { return self.none_healthy(false) };
        let entry = &*self.reported(entry, self.criteria());
        // Filters see the default port.
        let is_in_subset = target.selector();
        let copy = port.map(|port| self.with_port(entry, port, &is_in_subset));
        let entry = copy.as_ref().unwrap_or(entry);
        let is_member = |instance: &Instance| copy.is_some() || is_in_subset(instance);
        let mut healthy: Vec<&Instance> =
            entry.instances().map(|it| &**it).filter(|it| is_member(it)).collect();
        self.keep_answered(&mut healthy, self.criteria());
        if healthy.is_empty() {
            return self.none_healthy(true);
        }
        self.choose((lookup, service), entry, &is_member, healthy, random)
    }

    /// Returns a copy of a service with the members that have a named port. It is their port in the copy.
    fn with_port(
        &self,
        entry: &ServiceEntry,
        port: &NamePart,
        is_member: &dyn Fn(&Instance) -> bool,
    ) -> ServiceEntry {
        let (name, members) = (self.text(port), entry.instances().filter(|it| is_member(it)));
        entry.with_instances(members.filter_map(|it| address::at_port(it, &name)).collect())
    }

    /// Returns the instances of a service that a response may contain. Also returns whether others have the tags, but
    /// are not healthy.
    fn select<'e>(&self, entry: &'e ServiceEntry, tags: &[Text]) -> (Vec<&'e Instance>, bool) {
        let tagged = entry.instances().filter(|instance| tags.iter().all(|tag| instance.has_tag(tag)));
        let mut healthy = Vec::from_iter(tagged.map(|instance| &**instance));
        let has_unhealthy = self.keep_answered(&mut healthy, self.criteria());
        (healthy, has_unhealthy)
    }

    /// Returns the response with the `healthy` instances that are neither avoided nor outside the area that `prefer` selects.
    /// `is_match` returns whether the queried name refers to an instance of `entry`. The TTL is that of the queried service.
    fn choose(
        &self,
        (lookup, service): (&Lookup, &NamePart),
        entry: &ServiceEntry,
        is_match: &dyn Fn(&Instance) -> bool,
        mut healthy: Vec<&Instance>,
        random: &mut fastrand::Rng,
    ) -> Answer {
        let service = self.text(service);
        let avoided = self.avoided(healthy.iter().copied(), Some(lookup), self.criteria());
        healthy.retain(|instance| !avoided.contains(instance));
        if !self.settings.prefer.is_empty() {
            let matching =
                entry.instances().map(|instance| &**instance).filter(|instance| is_match(instance));
            if let Some(area) = self.choose_area(&service, &Vec::from_iter(matching), &avoided).area() {
                healthy.retain(|instance| area.contains(instance));
            }
        }
        shuffle_by_weight(&mut healthy, random);
        let ttl_secs = secs(self.settings.service_ttl.for_service(&service));
        avoided.limit_ttl(self.instances_answer(&healthy, false, ttl_secs))
    }

    /// Returns the instances that accept mesh connections for a service: its connect-native instances and its
    /// proxies.
    fn connect(&self, (lookup, service): (&Lookup, &NamePart), random: &mut fastrand::Rng) -> Answer {
        let Some(entry) = self.catalog.service_by(Access::Mesh, &self.text(service)) else {
            return self.no_such_name();
        };
        let entry = &*self.reported(entry, self.criteria());
        let (healthy, has_unhealthy) = self.select(entry, &[]);
        if healthy.is_empty() {
            return self.none_healthy(has_unhealthy);
        }
        self.choose((lookup, service), entry, &|_| true, healthy, random)
    }

    /// Returns the virtual address of a service. As in Consul, the name exists also if the service has none.
    fn virtual_address(&self, service: &NamePart) -> Answer {
        let ip = self.catalog.virtual_address(&self.text(service));
        let record = ip.filter(|_| matches!(self.qtype, kind::A | kind::ANY)).map(|ip| Record {
            owner: Owner::Question,
            ttl_secs: self.node_ttl_secs(),
            data: Data::Address(ip.into()),
        });
        self.records_or_no_data(record.into_iter().map(Item::new).collect())
    }

    /// Returns the addresses and metadata of a node, healthy or not. The node is found by its name or by the
    /// start of its ID.
    fn node(&self, part: &NamePart) -> Answer {
        let text = self.text(part);
        let Some(node) = self.find_node(&text).map(NodeEntry::node) else {
            let is_parent = self.catalog.is_parent_of_node(&text)
                || unescaped(&text).is_some_and(|text| self.catalog.is_parent_of_node(&text));
            return if is_parent { self.no_data() } else { self.no_such_name() };
        };
        let ttl_secs = self.node_ttl_secs();
        let own = |data| Record { owner: Owner::Question, ttl_secs, data };
        let texts: Vec<Record> = meta_records(node).into_iter().map(own).collect();
        let answer = self.addresses([address::of_node(node, self.addresses)].into_iter(), false, ttl_secs);
        match self.qtype {
            kind::ANY | kind::TXT if !texts.is_empty() => {
                let items = answer.items.into_iter().chain(texts.into_iter().map(Item::new)).collect();
                // The TXT records of the node's host name are used only if the node has no metadata.
                let unresolved = if self.qtype == kind::ANY { answer.unresolved } else { vec![] };
                Answer { items, unresolved, ..Answer::default() }
            }
            kind::A | kind::AAAA if self.settings.node_meta_txt => Answer { texts, ..answer },
            _ => answer,
        }
    }

    /// Finds a node by its name or by the start of its ID.
    pub fn find_node(&self, text: &str) -> Option<&NodeEntry> {
        let named = self.catalog.node(text).or_else(|| self.catalog.node(&unescaped(text)?));
        named.map(|entry| &**entry).or_else(|| self.node_by_id(text))
    }

    /// Finds a node by the start of its ID.
    fn node_by_id(&self, text: &str) -> Option<&NodeEntry> {
        self.catalog.node_by_id_prefix(&id_digits(text)?).map(|entry| &**entry)
    }

    /// Returns the address that a name such as `0a090005.addr` contains.
    fn address(&self, label: usize) -> Answer {
        let hex = self.name.label(label);
        let value =
            std::str::from_utf8(hex).ok().filter(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let ip: Option<IpAddr> = match (hex.len(), value) {
            (8, Some(hex)) => u32::from_str_radix(hex, 16).ok().map(|bits| IpAddr::V4(bits.into())),
            (32, Some(hex)) => u128::from_str_radix(hex, 16).ok().map(|bits| IpAddr::V6(bits.into())),
            (8 | 9 | 32 | 33, _) => None,
            _ => return self.no_data(),
        };
        let Some(ip) = ip else { return self.no_such_name() };
        let ttl_secs = self.node_ttl_secs();
        let wanted = matches!(
            (self.qtype, ip),
            (kind::ANY, _) | (kind::A, IpAddr::V4(_)) | (kind::AAAA, IpAddr::V6(_))
        );
        let item = Item::new(Record { owner: Owner::Question, ttl_secs, data: Data::Address(ip) });
        self.records_or_no_data(wanted.then_some(item).into_iter().collect())
    }

    /// Returns the records of the zone's apex, the only name with SOA and NS records.
    fn apex(&self, random: &mut fastrand::Rng) -> Answer {
        let (servers, glue) = self.name_servers(random);
        match self.qtype {
            kind::NS => Answer {
                additional: glue,
                ..self.records_or_no_data(servers.into_iter().map(Item::new).collect())
            },
            kind::SOA => Answer {
                items: vec![Item::new(self.soa())],
                authority: servers,
                additional: glue,
                ..Answer::default()
            },
            kind::ANY => {
                self.records_or_no_data([self.soa()].into_iter().chain(servers).map(Item::new).collect())
            }
            _ => self.no_data(),
        }
    }

    /// Returns the addresses of healthy servers. The SOA record has their common name, `ns`, as the name
    /// server.
    fn servers(&self, random: &mut fastrand::Rng) -> Answer {
        let ttl_secs = self.node_ttl_secs();
        let nodes = self.healthy_servers(random);
        self.addresses(nodes.into_iter().map(|node| address::of_node(node, self.addresses)), false, ttl_secs)
    }

    /// Returns the NS records of the zone, and the addresses of the name servers.
    fn name_servers(&self, random: &mut fastrand::Rng) -> (Vec<Record>, Vec<Record>) {
        if !self.settings.authority.name_servers.is_empty() {
            return (self.configured_name_servers(), Vec::new());
        }
        let ttl_secs = self.node_ttl_secs();
        let (mut servers, mut glue) = (Vec::new(), Vec::new());
        for node in self.healthy_servers(random) {
            let Some((target, addresses)) = self.name_server(node) else { continue };
            let server = Record { owner: self.apex_name(), ttl_secs, data: Data::Ns(target.clone()) };
            if !servers.contains(&server) {
                let record = |ip| Record { owner: target.clone(), ttl_secs, data: Data::Address(ip) };
                glue.extend(addresses.into_iter().map(record));
                servers.push(server);
            }
        }
        (servers, glue)
    }

    /// Returns the name of a server in NS records, and its addresses. If the name of its node is not a host name (RFC
    /// 1123 §2.1), this is the name of its address.
    fn name_server(&self, node: &Node) -> Option<(Owner, Vec<IpAddr>)> {
        let is_valid = address::is_host_name(&node.name) && !node.name.contains('_');
        let labels = name_of(&node.name.to_ascii_lowercase()).filter(|_| is_valid);
        if let Some(name) = labels.and_then(|labels| self.name_in_zone(&labels, &self.datacenter.node_tail)) {
            let found = address::of_node(node, self.addresses);
            return Some((
                name,
                [found.v4.map(IpAddr::V4), found.v6.map(IpAddr::V6)].into_iter().flatten().collect(),
            ));
        }
        match address::by_address(node, self.addresses)? {
            SrvTarget::Address(ip) => Some((self.name_of_address(ip)?, vec![ip])),
            SrvTarget::Host(host) => Some((Owner::Elsewhere(host), Vec::new())),
            SrvTarget::Node => None,
        }
    }

    /// Returns at most three healthy servers in random order.
    fn healthy_servers(&self, random: &mut fastrand::Rng) -> Vec<&Node> {
        let entry = self.catalog.service("consul");
        let healthy = entry.map_or(vec![], |entry| self.select(entry, &[]).0);
        let mut nodes: Vec<&Node> = healthy.into_iter().map(|instance| &*instance.node).collect();
        // Instances are sorted by node.
        nodes.dedup_by_key(|node| &node.name);
        random.shuffle(&mut nodes);
        nodes.truncate(NAME_SERVERS_MAX);
        nodes
    }
}

/// Returns the extended error for a name that only has names below it. It shows their form. `label` is the keyword of
/// the name.
fn name_is_incomplete(label: &[u8]) -> Ede {
    let text = match label {
        b"node" => "the name is incomplete; expected NODE.node[.DATACENTER].DOMAIN",
        b"query" => "the name is incomplete; expected QUERY.query[.DATACENTER].DOMAIN",
        b"connect" => "the name is incomplete; expected SERVICE.connect[.DATACENTER].DOMAIN",
        b"virtual" => "the name is incomplete; expected SERVICE.virtual.DOMAIN",
        b"port" => "the name is incomplete; expected [TAG.]SERVICE.service.PORT.port[.DATACENTER].DOMAIN",
        b"addr" => "the name is incomplete; expected HEX-ADDRESS.addr[.DATACENTER].DOMAIN",
        _ => "the name is incomplete; expected [TAG.]SERVICE.service[.DATACENTER].DOMAIN",
    };
    Ede { code: 0, text }
}

/// Returns the tags that instances must have for the tag in a queried name. `v1.2` is one tag if any instance has it.
/// Otherwise it means the tags `v1` and `2`.
pub fn wanted_tags(entry: &ServiceEntry, tag: Option<&str>) -> Vec<Text> {
    match tag {
        None => vec![],
        Some(tag) if entry.instances().any(|instance| instance.has_tag(tag)) => vec![tag.into()],
        Some(tag) => labels_of(tag).map(Text::from).collect(),
    }
}

/// Returns whether an instance has a tag that ends with a dot and this text. The text is then the parent of
/// an existing name.
fn is_parent_of_tag(entry: &ServiceEntry, text: &str) -> bool {
    let end = format!(".{text}");
    let mut tags = entry.instances().flat_map(|instance| instance.service.tags.iter());
    tags.any(|tag| fold(tag).ends_with(&end))
}

/// Returns the digits of a name that may be the start of a node's ID. If their number is odd, the last one is
/// ignored, as in Consul.
fn id_digits(text: &str) -> Option<String> {
    let mut digits = text.replace('-', "");
    if digits.len() < ID_DIGITS_MIN || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    digits.truncate(digits.len() & !1);
    Some(digits)
}

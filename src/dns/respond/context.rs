//! Data for the response to one query, and the record sets that several kinds of responses contain.

use std::{net::IpAddr, ptr};

use ahash::AHashSet;

use super::{
    AddressKind, CatalogZones, DatacenterLabels, Lookup, Name, NamePart, Rights, SrvTarget, address,
    name::is_parent_of_ports,
};
use crate::{
    authority::NEGATIVE_TTL_SECS,
    fast,
    outage::Candidates,
    protocol::{
        Answer, Data, Ede, Item, NAME_BYTES_MAX, Owner, Rcode, Record, UnresolvedHost, message::kind,
        wire::name_of,
    },
    select::Datacenters,
    settings::Settings,
    zones::StaticZones,
};
use lictor_catalog::{Access, Catalog, DnsTarget, FailedHosts, Instance, Node, Query, ServiceEntry};

const SVCB: u16 = 64;
const HTTPS: u16 = 65;
/// Types for which a service or node has the records of its host name. Queries for other types get NODATA.
pub const HOST_TYPES: [u16; 8] =
    [kind::A, kind::AAAA, kind::ANY, kind::CNAME, kind::MX, kind::TXT, SVCB, HTTPS];

/// A query and the data for its response.
pub struct AnswerContext<'a> {
    pub catalog: &'a Catalog,
    /// See [`View::hosts`](super::View::hosts).
    pub hosts: &'a Catalog,
    /// Whether `catalog` is empty because the agent has none. Nothing is known about its names then.
    pub is_without_catalog: bool,
    pub settings: &'a Settings,
    pub name: &'a Name<'a>,
    pub qtype: u16,
    pub zones: &'a CatalogZones,
    /// The datacenter of `catalog`.
    pub datacenter: &'a DatacenterLabels,
    pub addresses: AddressKind,
    /// The other datacenters, in which instances may have host names as their addresses.
    pub others: &'a Datacenters,
    pub static_zones: &'a StaticZones,
    /// Prepared query that is executed instead of the one with the queried name.
    pub prepared_query: Option<&'a Query>,
    /// The target of traffic rules whose instances replace those of the queried service.
    pub target: Option<&'a DnsTarget>,
    /// Whether `catalog` is a replica. With access control, it has only what the token of this agent may read.
    pub is_replica: bool,
    /// Whether `catalog` is the replica from before the servers lost their data.
    pub is_former: bool,
    /// Whether a name without a healthy instance gets those whose hosts have failed in gossip. It is off in a former
    /// replica, and while the failover is tried first.
    pub has_last_resort: bool,
    /// The hosts whose instances are left out, and the reports of agents. For a current catalog, these are the
    /// corrections.
    pub failed_hosts: Option<&'a FailedHosts>,
    /// The hosts whose instances are left out as long as enough others remain.
    pub silent_hosts: Option<&'a FailedHosts>,
    /// Number of healthy instances that the policy of the service does not need. `None` unless it has counted other
    /// instances than those of this context.
    pub spare_instances: Option<usize>,
    pub rights: Rights,
    /// Address for which prepared queries choose the nearest instances.
    pub source: Option<IpAddr>,
    /// Size of the zone's name in wire form, including the root.
    pub zone_bytes: usize,
    /// Upper bound for the number of records that fit into the response.
    pub items_max: usize,
    /// Whether an instance with an IPv4 and an IPv6 address gets an SRV record for each. If not, it gets one for both.
    pub has_second_targets: bool,
}

pub const NONE_HEALTHY: Ede = Ede { code: 0, text: "the service has no healthy instances" };

impl<'a> AnswerContext<'a> {
    /// Returns the service that a name refers to, if it exists. Writes its name and the tag to `texts`, in
    /// lower case.
    pub fn find_service(&self, lookup: &Lookup, texts: &mut [String; 2]) -> Option<&'a ServiceEntry> {
        let (access, service, tag) = match lookup {
            Lookup::Service { service, tag, .. } => (Access::Direct, service, tag.as_ref()),
            Lookup::Connect(service) => (Access::Mesh, service, None),
            _ => return None,
        };
        let [name, tag_name] = texts;
        self.name.write_text(service, name);
        tag_name.clear();
        if let Some(target) = self.target {
            return self
                .catalog
                .service(&target.service)
                .filter(|_| !target.is_undefined)
                .map(|entry| &**entry);
        }
        if let Some(tag) = tag {
            self.name.write_text(tag, tag_name);
        }
        self.catalog.service_by(access, name).map(|entry| &**entry)
    }

    /// Calls `draw` with the instances for the name of a service. Returns the response, unless `draw` has written it.
    /// `texts` has the queried service and tag.
    #[inline]
    pub(crate) fn draw_for_service(
        &self,
        service: &ServiceEntry,
        lookup: &Lookup,
        texts: &[String; 2],
        mut draw: impl for<'s> FnMut(&'s ServiceEntry, &fast::Wanted) -> fast::Outcome<'s>,
    ) -> Option<Answer> {
        let wanted = self.wanted(&texts[0], &texts[1]);
        let criteria = self.criteria();
        self.with_candidates(service, Some(lookup), criteria, |candidates| {
            self.without_silent(candidates, (Some(lookup), criteria), &wanted, |candidates, wanted| {
                let near = self.preferred(candidates.judged, texts);
                let candidates = near.as_deref().map_or(candidates, Candidates::only);
                self.unless_written(candidates.draw(|service| draw(service, wanted)), wanted.ttl_secs)
            })
        })
    }

    /// Returns what the name of a service asks of its instances. Both texts are in lower case.
    #[inline]
    pub fn wanted<'q>(&self, service: &str, tag: &'q str) -> fast::Wanted<'q> {
        let ttl_secs = secs(self.settings.service_ttl.for_service(service));
        fast::Wanted { tag, only_passing: self.is_only_passing(), ttl_secs, origin: None }
    }

    /// Returns the node of the agent that the client has asked. Empty if `catalog` is that of another datacenter, where
    /// another node may have the same name.
    pub fn agent_node(&self) -> &'a str {
        if self.is_in_own_datacenter() { &self.settings.node } else { "" }
    }

    /// Returns whether instances with a warning are left out.
    #[inline]
    pub fn is_only_passing(&self) -> bool {
        self.settings.only_passing || self.target.is_some_and(|target| target.only_passing)
    }

    /// Returns the response for an outcome. `None` if it is written already.
    #[inline]
    pub fn unless_written(&self, outcome: fast::Outcome, ttl_secs: u32) -> Option<Answer> {
        match outcome {
            fast::Outcome::Written { .. } => None,
            outcome => Some(self.drawn_answer(outcome, ttl_secs)),
        }
    }

    /// Builds the response from the instances that `fast` has drawn.
    pub fn drawn_answer(&self, drawn: fast::Outcome, ttl_secs: u32) -> Answer {
        match drawn {
            fast::Outcome::Drawn { instances, cut, has_ip } => {
                Answer { size_limited: cut, ..self.instances_answer(&instances, has_ip, ttl_secs) }
            }
            fast::Outcome::NoneHealthy { any } => self.none_healthy(any),
            fast::Outcome::NoData | fast::Outcome::Written { .. } => self.no_data(),
        }
    }
}

impl AnswerContext<'_> {
    /// Builds a response with the records of these instances, in this order. If an instance has a host name
    /// as its address, the response contains the name, which must still be resolved. `has_ip`: other
    /// instances of the service have an IP address.
    pub fn instances_answer(&self, instances: &[&Instance], has_ip: bool, ttl_secs: u32) -> Answer {
        let answer = if self.qtype == kind::SRV {
            self.targets(instances, ttl_secs)
        } else {
            let query_name = self.query_labels();
            self.addresses(
                instances.iter().map(|instance| address::of_instance(instance, query_name, self.addresses)),
                has_ip,
                ttl_secs,
            )
        };
        // Records of other types come from a single host, so all of them are needed.
        let is_choice = matches!(self.qtype, kind::A | kind::AAAA | kind::ANY | kind::SRV);
        Answer { is_choice, ..answer }
    }

    /// Returns the different IP addresses of the requested type, and the host names that must be resolved
    /// for further ones. `has_ip`: the queried name has IP addresses that are not in `all`.
    pub fn addresses(
        &self,
        all: impl Iterator<Item = address::Addresses>,
        mut has_ip: bool,
        ttl_secs: u32,
    ) -> Answer {
        let (mut answer, mut seen) = (Answer::default(), AHashSet::new());
        for found in all {
            has_ip |= found.v4.is_some() || found.v6.is_some();
            let ips = self.requested_addresses(&found).filter(|ip| seen.insert(*ip));
            let record = |ip| Record { owner: Owner::Question, ttl_secs, data: Data::Address(ip) };
            answer.items.extend(ips.map(record).map(Item::new));
            let has_address = self.requested_addresses(&found).next().is_some();
            if let Some(name) = found.host.filter(|_| !has_address) {
                answer.starts_with_host |= answer.items.is_empty();
                answer.add_host(UnresolvedHost { name, owner: Owner::Question, srv: None, ttl_secs });
            }
        }
        answer.is_alias = !has_ip && !answer.unresolved.is_empty();
        let needs_hosts = match self.qtype {
            kind::A | kind::AAAA => true,
            qtype => answer.is_alias && HOST_TYPES.contains(&qtype),
        };
        if needs_hosts {
            Answer { authority: Vec::from_iter(answer.items.is_empty().then(|| self.soa())), ..answer }
        } else {
            self.records_or_no_data(answer.items)
        }
    }

    /// Returns an SRV record for each combination of target and port. Each has the addresses of its target
    /// and the node's metadata.
    fn targets(&self, instances: &[&Instance], ttl_secs: u32) -> Answer {
        let mut seen = AHashSet::new();
        let mut items = Vec::new();
        for instance in instances {
            let target = match address::srv_target(instance, self.query_labels(), self.addresses) {
                Some(SrvTarget::Node) if !self.has_space_for(&instance.node) => {
                    address::by_address(&instance.node, self.addresses)
                }
                target => target,
            };
            let Some(target) = target else { continue };
            let second = address::second_target(instance, &target, self.query_labels(), self.addresses);
            if let (SrvTarget::Address(one), Some(SrvTarget::Address(other))) = (&target, &second)
                && (!self.has_second_targets || self.settings.joins_families)
            {
                items.extend(self.joined_srv(instance, [*one, *other], ttl_secs));
                continue;
            }
            for target in [target].into_iter().chain(second) {
                let node = (target == SrvTarget::Node).then_some(&*instance.node.name);
                if seen.insert((node, target.clone(), address::port(&instance.service, self.addresses))) {
                    items.extend(self.srv(instance, target, ttl_secs));
                }
            }
        }
        let mut answer = self.records_or_no_data(items);
        for srv in 0..answer.items.len() {
            if let Data::Srv { target: Owner::Elsewhere(name), .. } = &answer.items[srv].record.data {
                let name = name.clone();
                let owner = Owner::Elsewhere(name.clone());
                answer.add_host(UnresolvedHost { name, owner, srv: Some(srv), ttl_secs });
            }
        }
        answer
    }

    /// Returns one SRV record for two addresses of an instance. Its target exists only in this response. It is named after
    /// both addresses, because another instance may share one of them.
    #[cold]
    fn joined_srv(&self, instance: &Instance, addresses: [IpAddr; 2], ttl_secs: u32) -> Option<Item> {
        let labels = addresses.map(address_label).concat();
        let target = self.name_in_zone(&labels, &self.datacenter.address_tail)?;
        let glue = addresses.map(|ip| Record { owner: target.clone(), ttl_secs, data: Data::Address(ip) });
        let weight = address::weight(instance.service.weights, instance.health);
        let data = Data::Srv { weight, port: address::port(&instance.service, self.addresses), target };
        Some(Item { glue: glue.into(), ..Item::new(Record { owner: Owner::Question, ttl_secs, data }) })
    }

    fn srv(&self, instance: &Instance, target: SrvTarget, ttl_secs: u32) -> Option<Item> {
        let node_name = name_of(&instance.node.name)
            .and_then(|labels| self.name_in_zone(&labels, &self.datacenter.node_tail));
        let (target, addresses) = match target {
            SrvTarget::Node => {
                let found = address::of_node(&instance.node, self.addresses);
                let both = [found.v4.map(IpAddr::V4), found.v6.map(IpAddr::V6)];
                (node_name.clone()?, both.into_iter().flatten().collect())
            }
            SrvTarget::Address(ip) => (self.name_of_address(ip)?, vec![ip]),
            SrvTarget::Host(host) => (Owner::Elsewhere(host), vec![]),
        };
        let weight = address::weight(instance.service.weights, instance.health);
        let port = address::port(&instance.service, self.addresses);
        let record = |owner: &Owner, data| Record { owner: owner.clone(), ttl_secs, data };
        let texts = if self.settings.node_meta_txt { meta_records(&instance.node) } else { vec![] };
        Some(Item {
            glue: addresses.into_iter().map(|ip| record(&target, Data::Address(ip))).collect(),
            texts: node_name
                .iter()
                .flat_map(|name| texts.iter().map(|data| record(name, data.clone())))
                .collect(),
            record: record(&Owner::Question, Data::Srv { weight, port, target }),
        })
    }

    /// Returns a response with these records, or NODATA if there are none.
    pub fn records_or_no_data(&self, items: Vec<Item>) -> Answer {
        if items.is_empty() { self.no_data() } else { Answer { items, ..Answer::default() } }
    }

    /// Returns a NODATA response: the name exists, but it has no records of the requested type (RFC 2308
    /// §2.2).
    pub fn no_data(&self) -> Answer {
        Answer { authority: vec![self.soa()], ..Answer::default() }
    }

    /// Returns an NXDOMAIN response (RFC 2308 §2.1), or NODATA if named ports may be below the name (RFC 8020). Such a
    /// name may also be the short form of a service, as `port.dc1`.
    pub fn no_such_name(&self) -> Answer {
        let is_missing = self.target.is_some() || !self.is_parent_of_ports();
        Answer { rcode: is_missing.then_some(Rcode::NxDomain), ..self.no_data() }
    }

    pub(crate) fn is_parent_of_ports(&self) -> bool {
        let is_datacenter =
            |label: &[u8]| label == self.zones.own.name().as_bytes() || self.others.find(label).is_some();
        self.zones.split(self.name).is_some_and(|depth| is_parent_of_ports(self.name, depth, is_datacenter))
    }

    /// Returns an NXDOMAIN response for a service without healthy instances. `any`: it has instances that are
    /// not healthy. A name with traffic rules exists even without instances.
    pub fn none_healthy(&self, any: bool) -> Answer {
        Answer { ede: (any || self.target.is_some()).then_some(NONE_HEALTHY), ..self.no_such_name() }
    }

    /// Returns the SOA record of a zone. The names of its name server and mailbox are in the domain
    /// `servers`.
    pub fn soa_of_zone(&self, zone: Owner, servers: Owner) -> Record {
        let soa = &self.settings.soa;
        let ttl_secs = soa.min_ttl_secs.unwrap_or(NEGATIVE_TTL_SECS);
        let serial = self.catalog.index() as u32;
        let numbers = [serial, soa.refresh_secs, soa.retry_secs, soa.expire_secs, ttl_secs];
        Record { owner: zone, ttl_secs, data: Data::Soa { servers, numbers } }
    }

    /// Returns whether `catalog` is that of this agent's datacenter.
    pub fn is_in_own_datacenter(&self) -> bool {
        ptr::eq(self.datacenter, &raw const self.zones.own)
    }

    /// Returns the addresses of the requested type.
    fn requested_addresses(&self, found: &address::Addresses) -> impl Iterator<Item = IpAddr> + use<> {
        let v4 = found.v4.filter(|_| matches!(self.qtype, kind::A | kind::ANY));
        let v6 = found.v6.filter(|_| matches!(self.qtype, kind::AAAA | kind::ANY));
        v4.map(IpAddr::V4).into_iter().chain(v6.map(IpAddr::V6))
    }

    /// Returns the name of labels below `tail` in the zone. `None` if it is longer than a name may be.
    pub fn name_in_zone(&self, labels: &[u8], tail: &[u8]) -> Option<Owner> {
        let fits = labels.len() + tail.len() + self.zone_bytes <= NAME_BYTES_MAX;
        fits.then(|| Owner::InZone([labels, tail].concat()))
    }

    /// Returns whether the name of a node, which is a host name, is short enough for a name in the zone.
    fn has_space_for(&self, node: &Node) -> bool {
        1 + node.name.len() + self.datacenter.node_tail.len() + self.zone_bytes <= NAME_BYTES_MAX
    }

    /// Returns the name that contains an address, such as `0a090005.addr.dc1.consul`.
    pub fn name_of_address(&self, ip: IpAddr) -> Option<Owner> {
        self.name_in_zone(&address_label(ip), &self.datacenter.address_tail)
    }

    pub fn node_ttl_secs(&self) -> u32 {
        secs(self.settings.node_ttl)
    }

    /// Returns the queried name in wire form, without the root.
    pub fn query_labels(&self) -> &[u8] {
        &self.name.wire[..self.name.wire.len() - 1]
    }

    /// Returns a part of the queried name as text, in lower case.
    pub fn text(&self, part: &NamePart) -> String {
        let mut text = String::new();
        self.name.write_text(part, &mut text);
        text
    }
}

/// Puts the instances in random order. An instance with a higher weight is more likely to come early.
pub fn shuffle_by_weight(instances: &mut Vec<&Instance>, random: &mut fastrand::Rng) {
    let weight = |instance: &Instance| address::weight(instance.service.weights, instance.health);
    if instances.windows(2).all(|pair| weight(pair[0]) == weight(pair[1])) {
        return random.shuffle(instances);
    }
    let mut keyed: Vec<(f64, &Instance)> = instances
        .drain(..)
        .map(|instance| (fast::sort_key(weight(instance).into(), random), instance))
        .collect();
    keyed.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    instances.extend(keyed.into_iter().map(|(_, instance)| instance));
}

/// Returns a duration in whole seconds, rounded down.
pub fn secs(duration: std::time::Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}

/// Returns the first label of an address's name in wire form: its hexadecimal digits.
fn address_label(ip: IpAddr) -> Vec<u8> {
    let hex = match ip {
        IpAddr::V4(ip) => format!("{:08x}", u32::from(ip)),
        IpAddr::V6(ip) => format!("{:032x}", u128::from(ip)),
    };
    [&[hex.len() as u8], hex.as_bytes()].concat()
}

/// Returns the node's metadata, which become TXT records.
pub fn meta_records(node: &Node) -> Vec<Data> {
    let pairs = node.meta.iter().flat_map(|meta| meta.iter());
    pairs.map(|(key, value)| Data::Meta { key: key.to_string(), value: value.to_string() }).collect()
}

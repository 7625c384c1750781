//! Builds the records of a transferred zone for one node, one service, or the apex.
//!
//! One record that a secondary DNS server rejects stops all updates of its zone. So there is no CNAME, no wildcard and
//! no name that is not a host name, and sets are limited. A change of these rules needs a new [`FORMAT`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use super::record::{ZoneData, ZoneRecord};
use crate::{
    authority::{Authority, NAME_SERVER_TTL_SECS, NEGATIVE_TTL_SECS},
    protocol::{txt, wire::name_of},
    respond::{
        AddressKind::Lan,
        Addresses, SrvTarget,
        address::{self, is_host_name},
    },
    select::margin::TOO_FEW_TTL_SECS,
    settings::{ServiceTtl, Settings},
};
use lictor_catalog::{
    AnswerRank, Catalog, DnsPolicy, DnsTarget, Health, Instance, Node, ReadFilter, ReadRules, ServiceEntry,
    Text, ZoneSettings, ZoneVersion, fold,
};

/// Version of the rules in this file. A mark states the version by which all servers build its records. Version 1 has
/// only one SRV record for an instance with addresses of both families. Both versions have the names of named ports,
/// because a catalog has none while a server does not know them. Version 3 adds failing instances.
pub const FORMAT: u32 = 3;
/// The version of a mark while no service allows failing instances.
const FORMAT_WITHOUT_FAILING: u32 = 2;
/// Maximum length of a name as text, without the final dot. Longer names are left out.
const NAME_CHARS_MAX: usize = 253;
/// Maximum size of the SRV or TXT records of one name, because a set must fit into one response. Further records are
/// left out.
const SET_BYTES_MAX: usize = 48 << 10;
/// Size of an SRV or TXT record in a response without its target or text.
const RECORD_BYTES: usize = 20;
/// Maximum size of the text of a TXT record. Longer ones are left out.
const TEXT_BYTES_MAX: usize = 4096;
/// Highest TTL (RFC 2181 §8).
const TTL_SECS_MAX: u32 = i32::MAX as u32;

/// The settings of a zone in one domain, prepared for building records.
pub struct Layout {
    pub settings: Arc<ZoneSettings>,
    pub domain: Text,
    /// The name of the datacenter in the domain, such as `dc1.consul`.
    in_datacenter: String,
    service_ttl: ServiceTtl,
    filter: ReadFilter,
}

/// Sorted records, and the addresses whose names they point at.
#[derive(Default)]
pub struct Part {
    pub records: Vec<ZoneRecord>,
    pub addresses: BTreeSet<IpAddr>,
}

/// Everything in a catalog from which the names of one service follow.
#[derive(Clone)]
pub struct ServiceSource {
    own: Option<Arc<ServiceEntry>>,
    /// The names with traffic rules: a subset or the empty text, its target, and the service of the target.
    targets: Vec<(Text, DnsTarget, Option<Arc<ServiceEntry>>)>,
    /// The policy of the service, if it allows failing instances.
    policy: Option<Arc<DnsPolicy>>,
}

/// An instance with its addresses.
struct Endpoint<'a> {
    instance: &'a Instance,
    answer_rank: AnswerRank,
    found: Addresses,
    /// The targets of its SRV records.
    targets: [Option<SrvTarget>; 2],
}

impl Settings {
    /// Returns the settings for a mark. `None` if transfers are off.
    pub fn for_zone(&self, readable: Option<ReadRules>) -> Option<ZoneSettings> {
        let records_max = self.transfer.as_ref()?.records_max;
        let soa = &self.soa;
        let exact = self.service_ttl.exact.iter().map(|(name, it)| (name.as_str().into(), whole_secs(*it)));
        let prefixes =
            self.service_ttl.prefixes.iter().map(|(name, it)| (format!("{name}*").into(), whole_secs(*it)));
        let negative_secs = soa.min_ttl_secs.unwrap_or(NEGATIVE_TTL_SECS).min(TTL_SECS_MAX);
        Some(ZoneSettings {
            format: FORMAT_WITHOUT_FAILING,
            domains: self.domains().into_iter().map(|domain| domain.trim_end_matches('.').into()).collect(),
            datacenter: self.datacenter.as_str().into(),
            is_of_datacenter: self.authority.datacenter.is_some(),
            name_servers: self.authority.name_servers.iter().map(|name| name.as_str().into()).collect(),
            mailbox: self.authority.mailbox.as_deref().map(Text::from),
            soa_secs: [soa.refresh_secs, soa.retry_secs, soa.expire_secs, negative_secs],
            node_ttl_secs: whole_secs(self.node_ttl),
            service_ttl_secs: exact.chain(prefixes).collect(),
            only_passing: self.only_passing,
            records_max,
            readable,
        })
    }
}

/// Returns the settings with the version of the rules that the services of a catalog need.
pub fn with_format_for(settings: ZoneSettings, catalog: &Catalog) -> ZoneSettings {
    let has_failing = catalog.dns_policies().any(|(_, policy)| policy.allows_failing);
    ZoneSettings { format: if has_failing { FORMAT } else { FORMAT_WITHOUT_FAILING }, ..settings }
}

/// Returns the names in the NS and SOA records of a transferred zone.
pub(super) fn authority_of(settings: &ZoneSettings) -> Authority {
    Authority {
        datacenter: settings.is_of_datacenter.then(|| settings.datacenter.to_string()),
        name_servers: settings.name_servers.iter().map(Text::to_string).collect(),
        mailbox: settings.mailbox.as_deref().map(String::from),
        serial: None,
    }
}

/// Returns the SOA record of a version in one of its domains.
pub fn soa(ZoneVersion { serial, settings, .. }: &ZoneVersion, domain: &str) -> ZoneRecord {
    let ([refresh, retry, expire, minimum], authority) = (settings.soa_secs, authority_of(settings));
    let data = (authority.soa_names(domain), [*serial, refresh, retry, expire, minimum]);
    ZoneRecord { owner: authority.apex(domain).into(), ttl_secs: minimum, data: ZoneData::Soa(data.into()) }
}

impl ServiceSource {
    pub fn new(catalog: &Catalog, name: &Text) -> ServiceSource {
        let with_service = |(subset, target): (Text, DnsTarget)| {
            let entry = catalog.service(&target.service).cloned();
            (subset, target, entry)
        };
        let targets = catalog.dns_targets_without_splits(name).into_iter().map(with_service).collect();
        let policy = catalog.dns_policy(name.as_bytes()).filter(|policy| policy.allows_failing).cloned();
        ServiceSource { own: catalog.service(name).cloned(), targets, policy }
    }

    /// Returns whether both have the same targets, and share the memory of their instances.
    pub fn is_same(&self, other: &ServiceSource) -> bool {
        let address = |entry: &Option<Arc<ServiceEntry>>| entry.as_ref().map(Arc::as_ptr);
        let mut pairs = self.targets.iter().zip(&other.targets);
        address(&self.own) == address(&other.own)
            && self.policy == other.policy
            && self.targets.len() == other.targets.len()
            && pairs.all(|(a, b)| (&a.0, &a.1, address(&a.2)) == (&b.0, &b.1, address(&b.2)))
    }
}

impl Layout {
    pub fn new(settings: Arc<ZoneSettings>, domain: Text) -> Layout {
        let ttls = settings.service_ttl_secs.iter();
        Layout {
            in_datacenter: format!("{}.{domain}", settings.datacenter),
            service_ttl: ttls
                .map(|(name, secs)| (name.to_string(), Duration::from_secs((*secs).into())))
                .collect(),
            filter: ReadFilter::new(settings.readable.as_ref()),
            settings,
            domain,
        }
    }

    /// Returns the NS records, and the addresses of the name `ns`.
    pub fn apex(&self, catalog: &Catalog) -> Part {
        let (mut part, settings) = (Part::default(), &self.settings);
        let servers =
            self.endpoints(catalog.service("consul").map(|it| &**it), (false, AnswerRank::Healthy), &|_| {
                true
            });
        let nodes = servers.iter().map(|it| &*it.instance.node).take(settings.records_max as usize);
        let common_name = Text::from(format!("ns.{}", self.domain));
        let (mut targets, mut ttl_secs) = (settings.name_servers.clone(), NAME_SERVER_TTL_SECS);
        if targets.is_empty() {
            ttl_secs = settings.node_ttl_secs;
            targets.extend(nodes.clone().filter_map(|node| self.name_server(node, &mut part)));
        }
        // A zone without NS records cannot be loaded.
        targets.extend(targets.is_empty().then(|| common_name.clone()));
        let apex = Text::from(authority_of(settings).apex(&self.domain));
        part.add(&apex, ttl_secs, targets.into_iter().map(ZoneData::Ns));
        if !settings.is_of_datacenter {
            let addresses = nodes.flat_map(|node| ips(&address::of_node(node, Lan)));
            part.add(&common_name, settings.node_ttl_secs, addresses.map(ZoneData::Address));
        }
        part.sorted()
    }

    /// Returns the addresses and the metadata of a node, healthy or not.
    pub fn node(&self, node: &Node) -> Part {
        let mut part = Part::default();
        if !self.filter.has_node(&node.name) {
            return part;
        }
        let pairs = node.meta.iter().flat_map(|meta| meta.iter());
        let texts =
            pairs.map(|(key, value)| txt::text_of(key, value)).filter(|it| it.len() <= TEXT_BYTES_MAX);
        let mut bytes = 0;
        let texts = texts.take(self.settings.records_max as usize).take_while(|text| {
            bytes += RECORD_BYTES + text.len();
            bytes <= SET_BYTES_MAX
        });
        let addresses = ips(&address::of_node(node, Lan)).map(ZoneData::Address);
        let all: Vec<ZoneData> = addresses.chain(texts.map(|text| ZoneData::Txt(text.into()))).collect();
        for owner in self.names(&format!("{}.node", fold(&node.name)), true) {
            part.add(&owner, self.settings.node_ttl_secs, all.iter().cloned());
        }
        part.sorted()
    }

    /// Returns the records of all names of a service: the plain one, that of RFC 2782, and those of tags and subsets.
    /// The first two also exist for each named port. Tags with ports do not, because there could be too many such names.
    pub fn service(&self, name: &str, source: &ServiceSource) -> Part {
        let mut part = Part::default();
        // In a queried name, only the last label before `service` is the service.
        if name.contains('.') || !is_host_name(name) {
            return part;
        }
        let ttl_secs = whole_secs(self.service_ttl.for_service(name));
        let policy = source.policy.as_deref().filter(|_| self.settings.format > FORMAT_WITHOUT_FAILING);
        let worst = if policy.is_some() { AnswerRank::ShutDown } else { AnswerRank::Healthy };
        let mut add = |tag: &str, endpoints: &[&Endpoint], is_local: bool| {
            let labels = match tag {
                "" => vec![(format!("{name}.service"), true), (format!("_{name}._tcp.service"), false)],
                // Two labels with underscores are the form of RFC 2782.
                _ if name.starts_with('_') && tag.starts_with('_') && !tag.contains('.') => vec![],
                _ => vec![(format!("{tag}.{name}.service"), true)],
            };
            let mut by_port = BTreeMap::from([(None, endpoints.to_vec())]);
            for endpoint in endpoints.iter().filter(|_| tag.is_empty()) {
                for port in endpoint.instance.service.ports.iter() {
                    by_port.entry(Some(fold(&port.name))).or_default().push(endpoint);
                }
            }
            for (port, endpoints) in &mut by_port {
                let has_too_few = policy.is_some_and(|policy| keep_needed(policy, endpoints));
                let ttl_secs = if has_too_few { ttl_secs.min(TOO_FEW_TTL_SECS) } else { ttl_secs };
                let suffix = port.as_ref().map_or(String::new(), |port| format!(".{port}.port"));
                for (labels, has_addresses) in &labels {
                    for owner in self.names(&format!("{labels}{suffix}"), is_local) {
                        let sets = self.sets(
                            &owner,
                            endpoints,
                            port.as_deref(),
                            *has_addresses,
                            &mut part.addresses,
                        );
                        part.add(&owner, ttl_secs, sets.into_iter());
                    }
                }
            }
        };
        let targets = if self.filter.has_service(name) { &source.targets[..] } else { &[] };
        for (subset, target, entry) in targets {
            let endpoints =
                self.endpoints(entry.as_deref(), (target.only_passing, worst), &target.selector());
            // The datacenter in a name replaces that of a redirect.
            let is_local = target.datacenter.is_empty() || target.datacenter == self.settings.datacenter;
            add(subset, &endpoints.iter().collect::<Vec<_>>(), is_local);
        }
        let endpoints = self.endpoints(source.own.as_deref(), (false, worst), &|_| true);
        let mut by_tag = BTreeMap::from([("".into(), endpoints.iter().collect::<Vec<_>>())]);
        for endpoint in &endpoints {
            for tag in endpoint.instance.service.tags.iter().filter(|tag| !tag.is_empty()) {
                by_tag.entry(fold(tag)).or_default().push(endpoint);
            }
        }
        for (subset, ..) in targets {
            by_tag.remove(&**subset);
        }
        by_tag.iter().for_each(|(tag, endpoints)| add(tag, endpoints, true));
        part.sorted()
    }

    /// Returns the records of the names that contain an address.
    pub fn address(&self, ip: IpAddr) -> impl Iterator<Item = ZoneRecord> + use<> {
        let ttl_secs = self.settings.node_ttl_secs;
        let names = self.names(&address_labels(ip), true);
        names.into_iter().map(move |owner| ZoneRecord { owner, ttl_secs, data: ZoneData::Address(ip) })
    }

    /// Returns the valid names with these first labels. `is_local`: there is also a name without the datacenter.
    fn names(&self, labels: &str, is_local: bool) -> Vec<Text> {
        let plain = (is_local && !self.settings.is_of_datacenter).then_some(&*self.domain);
        let suffixes = [Some(&*self.in_datacenter), plain].into_iter().flatten();
        suffixes.filter_map(|suffix| join(labels, suffix)).collect()
    }

    /// Returns the instances up to the rank `worst` that the token may read, in the order in which they fill a set.
    fn endpoints<'a>(
        &self,
        entry: Option<&'a ServiceEntry>,
        (only_passing, worst): (bool, AnswerRank),
        is_member: &dyn Fn(&Instance) -> bool,
    ) -> Vec<Endpoint<'a>> {
        let answer_rank = |it: &Instance| it.answer_rank(only_passing || self.settings.only_passing);
        let is_readable =
            |it: &Instance| self.filter.has_node(&it.node.name) && self.filter.has_service(&it.service.name);
        let instances = entry.into_iter().flat_map(ServiceEntry::instances).map(|it| &**it);
        let mut selected: Vec<&Instance> =
            instances.filter(|it| answer_rank(it) <= worst && is_readable(it) && is_member(it)).collect();
        selected.sort_by_cached_key(|instance| rank(instance));
        selected.into_iter().map(|instance| Endpoint::new(instance, answer_rank(instance), &[])).collect()
    }

    /// Returns the data of the records of one name. Adds the addresses whose names its SRV records use to `used`.
    fn sets(
        &self,
        owner: &str,
        endpoints: &[&Endpoint],
        port: Option<&str>,
        has_addresses: bool,
        used: &mut BTreeSet<IpAddr>,
    ) -> Vec<ZoneData> {
        let (records_max, wire) = (self.settings.records_max as usize, name_of(owner).unwrap_or_default());
        let (mut families, mut targets, mut bytes) = ([BTreeSet::new(), BTreeSet::new()], BTreeMap::new(), 0);
        for &endpoint in endpoints {
            // An instance whose address is this name has the addresses of its node.
            let is_loop = endpoint.found.host.as_ref().is_some_and(|host| host.eq_ignore_ascii_case(&wire));
            let on_node = is_loop.then(|| Endpoint::new(endpoint.instance, endpoint.answer_rank, &wire));
            let Endpoint { instance, answer_rank, found, targets: own } =
                on_node.as_ref().unwrap_or(endpoint);
            let health = if *answer_rank == AnswerRank::Healthy { instance.health } else { Health::Passing };
            for ip in ips(found).filter(|_| has_addresses) {
                let set = &mut families[usize::from(ip.is_ipv6())];
                if set.len() < records_max {
                    set.insert(ip);
                }
            }
            for target in own.iter().flatten().take(if self.settings.format == 1 { 1 } else { 2 }) {
                if targets.len() >= records_max || bytes >= SET_BYTES_MAX {
                    break;
                }
                let Some(target) = self.target(target.clone(), &instance.node, used) else { continue };
                let size = RECORD_BYTES + target.len();
                let named = port.and_then(|port| instance.service.ports.named(port));
                targets.entry((target, named.map_or(instance.service.port, |it| it.port))).or_insert_with(
                    || {
                        bytes += size;
                        address::weight(instance.service.weights, health)
                    },
                );
            }
        }
        let targets =
            targets.into_iter().map(|((target, port), weight)| ZoneData::Srv { target, port, weight });
        families.into_iter().flatten().map(ZoneData::Address).chain(targets).collect()
    }

    /// Returns the name of the target of an SRV or NS record. If it is that of an address, adds the address to `used`.
    fn target(&self, target: SrvTarget, node: &Node, used: &mut BTreeSet<IpAddr>) -> Option<Text> {
        match target {
            SrvTarget::Node => join(&format!("{}.node", fold(&node.name)), &self.in_datacenter)
                .or_else(|| self.target(address::by_address(node, Lan)?, node, used)),
            SrvTarget::Address(ip) => {
                used.insert(ip);
                join(&address_labels(ip), &self.in_datacenter)
            }
            SrvTarget::Host(wire) => host_text(&wire),
        }
    }

    fn name_server(&self, node: &Node, part: &mut Part) -> Option<Text> {
        let target = match address::by_address(node, Lan)? {
            SrvTarget::Address(_) if !node.name.contains('_') => SrvTarget::Node,
            other => other,
        };
        self.target(target, node, &mut part.addresses)
    }
}

impl Part {
    fn add(&mut self, owner: &Text, ttl_secs: u32, all: impl Iterator<Item = ZoneData>) {
        self.records.extend(all.map(|data| ZoneRecord { owner: owner.clone(), ttl_secs, data }));
    }

    fn sorted(mut self) -> Part {
        self.records.sort_unstable();
        self.records.dedup();
        self.records.shrink_to_fit();
        self
    }
}

impl<'a> Endpoint<'a> {
    fn new(instance: &'a Instance, answer_rank: AnswerRank, owner: &[u8]) -> Endpoint<'a> {
        let first = address::srv_target(instance, owner, Lan);
        let second = first.as_ref().and_then(|first| address::second_target(instance, first, owner, Lan));
        Endpoint {
            instance,
            answer_rank,
            found: address::of_instance(instance, owner, Lan),
            targets: [first, second],
        }
    }
}

/// Removes the failing instances that a name does not need. Returns whether too few are healthy. There is no margin,
/// because all servers must compute the same records from a catalog.
fn keep_needed(policy: &DnsPolicy, endpoints: &mut Vec<&Endpoint>) -> bool {
    let needed = policy.healthy_min(endpoints.len());
    let is_enough =
        |worst: &AnswerRank| endpoints.iter().filter(|it| it.answer_rank <= *worst).count() >= needed;
    let worst = [AnswerRank::Healthy, AnswerRank::Failing]
        .into_iter()
        .find(is_enough)
        .unwrap_or(AnswerRank::OnFailedHost);
    endpoints.retain(|endpoint| endpoint.answer_rank <= worst);
    worst != AnswerRank::Healthy
}

/// Returns a fixed hash of the node name and the ID of an instance: FNV-1a, mixed with a multiplication.
fn rank(instance: &Instance) -> u64 {
    let bytes = instance.node.name.bytes().chain([0]).chain(instance.service.id.bytes());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3)
    });
    (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn whole_secs(ttl: Duration) -> u32 {
    ttl.as_secs().min(u64::from(TTL_SECS_MAX)) as u32
}

fn ips(found: &Addresses) -> impl Iterator<Item = IpAddr> + use<> {
    [found.v4.map(IpAddr::V4), found.v6.map(IpAddr::V6)].into_iter().flatten()
}

/// Returns the name of labels below `suffix`. `None` if they are not those of a host name, or if it is too long.
fn join(labels: &str, suffix: &str) -> Option<Text> {
    let fits = labels.len() + 1 + suffix.len() <= NAME_CHARS_MAX;
    (fits && is_host_name(labels)).then(|| format!("{labels}.{suffix}").into())
}

fn address_labels(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}.addr", u32::from(ip)),
        IpAddr::V6(ip) => format!("{:032x}.addr", u128::from(ip)),
    }
}

/// Returns a name in wire form as text in lower case. `None` if it is not a host name.
fn host_text(mut wire: &[u8]) -> Option<Text> {
    let mut labels = Vec::new();
    while let Some((length, rest)) = wire.split_first() {
        let (label, rest) = rest.split_at_checked((*length).into())?;
        labels.push(str::from_utf8(label).ok()?);
        wire = rest;
    }
    let text = labels.join(".").to_ascii_lowercase();
    is_host_name(&text).then(|| text.into())
}

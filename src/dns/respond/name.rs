//! Parses names in the catalog's zones, such as `web.service.consul`. Does not check whether anything of that
//! name exists.

use std::ops::Range;

use crate::{protocol::wire::name_of, settings::Settings};
use lictor_catalog::NamedPort;

/// A queried name in lower case, with the positions of its labels.
pub struct Name<'a> {
    /// Name in wire form, including the root, in the letter case of the query.
    pub wire: &'a [u8],
    /// The name in lower case.
    folded: [u8; 256],
    /// Positions of the labels.
    starts: [u8; 128],
    count: usize,
}

/// What a name in the catalog's zones refers to. Labels are numbered from the left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The zone itself.
    Apex,
    /// A name that exists only because there are names below it.
    Parent,
    /// `ns.<zone>`: the name of all servers, which the SOA record contains.
    NameServer,
    Service {
        service: NamePart,
        tag: Option<NamePart>,
        /// The named port, as in `pay.service.grpc.port`.
        port: Option<NamePart>,
    },
    /// `pay.connect`: instances that accept mesh connections for a service.
    Connect(NamePart),
    /// `pay.virtual`: the virtual address of a service.
    Virtual(NamePart),
    Node(NamePart),
    /// Name or ID of a prepared query.
    Query(NamePart),
    Address(usize),
    /// No name of this form exists.
    Unknown,
    /// The name contains a datacenter that does not exist.
    UnknownDatacenter,
}

/// Consecutive labels, joined with dots. `underscored`: the first label starts with an underscore (RFC 2782),
/// which is left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamePart {
    pub labels: Range<usize>,
    pub underscored: bool,
}

/// The domains of the catalog in wire form and lower case.
#[derive(Default)]
pub struct CatalogZones {
    domain: Vec<u8>,
    alt_domain: Option<Vec<u8>>,
    /// The datacenter of this agent.
    pub own: DatacenterLabels,
    /// The domains as they are in the settings.
    source: (String, Option<String>),
}

/// Name of a datacenter in lower case, and the labels that contain it in the names of nodes and addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatacenterLabels {
    name: String,
    /// Labels between the name of a node and the zone: `\x04node\x03dc1`.
    pub node_tail: Vec<u8>,
    /// Labels between the digits of an address and the zone: `\x04addr\x03dc1`.
    pub address_tail: Vec<u8>,
}

impl CatalogZones {
    pub fn new(settings: &Settings) -> Self {
        let to_wire = |zone: &str| {
            let mut wire = name_of(zone).unwrap_or_default();
            wire.push(0);
            wire
        };
        CatalogZones {
            domain: to_wire(&settings.domain),
            alt_domain: settings.alt_domain.as_deref().map(to_wire),
            own: DatacenterLabels::new(&settings.datacenter),
            source: (settings.domain.clone(), settings.alt_domain.clone()),
        }
    }

    /// Returns whether these zones still match the settings.
    pub fn match_settings(&self, settings: &Settings) -> bool {
        self.source.0 == settings.domain
            && self.source.1 == settings.alt_domain
            && self.own.name == settings.datacenter
    }

    /// Returns how many labels of a name are to the left of our zone. If it is in both zones, the longer one
    /// counts.
    pub fn split(&self, name: &Name) -> Option<usize> {
        let zones = [Some(&self.domain), self.alt_domain.as_ref()];
        let depths = zones.into_iter().flatten().filter_map(|zone| name.depth_in(zone));
        depths.min()
    }

    /// Returns whether one of our zones is below a name. One domain may contain the other.
    pub fn has_zone_below(&self, name: &Name) -> bool {
        let mut zones = [Some(&self.domain), self.alt_domain.as_ref()].into_iter().flatten();
        zones.any(|zone| zone.len() > name.wire.len() && zone.ends_with(name.from(0)))
    }
}

impl DatacenterLabels {
    pub fn new(datacenter: &str) -> Self {
        let name = datacenter.to_lowercase();
        let tail = |keyword: &str| name_of(&format!("{keyword}.{name}")).unwrap_or_default();
        DatacenterLabels { node_tail: tail("node"), address_tail: tail("addr"), name }
    }

    /// Returns the name of the datacenter in lower case.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Parses a name of this datacenter, which is `depth` labels below one of our zones. The record type does not
    /// matter, because a name exists for all types or for none (RFC 8020). Names of other datacenters are unknown.
    pub fn parse(&self, name: &Name, depth: usize) -> Lookup {
        let Some((at, has_port)) = keyword(name, depth) else { return self.parse_bare(name, depth) };
        let (keyword, parts) = (name.label(at), at);
        match keyword {
            _ if has_port && self.is_here(name, at + 3..depth) => {
                service(name, parts, Some(NamePart::plain(at + 1..at + 2)))
            }
            _ if has_port => Lookup::Unknown,
            b"addr" if parts == 1 => Lookup::Address(0),
            b"addr" if parts == 0 => Lookup::Parent,
            b"service" | b"node" | b"connect" | b"virtual" if self.is_here(name, at + 1..depth) => {
                match (keyword, parts) {
                    (_, 0) => Lookup::Parent,
                    (b"connect", _) => Lookup::Connect(NamePart::plain(parts - 1..parts)),
                    (b"virtual", _) => Lookup::Virtual(NamePart::plain(parts - 1..parts)),
                    (b"node", _) => Lookup::Node(NamePart::plain(0..parts)),
                    _ => service(name, parts, None),
                }
            }
            b"query" if self.is_for_query_here(name, at + 1..depth) => query(name, parts),
            _ => Lookup::Unknown,
        }
    }

    /// Returns whether the labels after `query` mean this datacenter: none, or its name.
    fn is_for_query_here(&self, name: &Name, suffix: Range<usize>) -> bool {
        suffix.len() < 2 && self.is_here(name, suffix)
    }

    /// Parses a name without a keyword such as `service`. It may be the zone, its name server, a parent of
    /// datacenter names, or the short form of a service. The short form is directly below the datacenter, as
    /// `web.dc1`, or below the zone, as `_web._tcp` (RFC 2782).
    fn parse_bare(&self, name: &Name, depth: usize) -> Lookup {
        let is_here = |at: usize| name.label(at) == self.name.as_bytes();
        match depth {
            0 => Lookup::Apex,
            1 if name.label(0) == b"ns" => Lookup::NameServer,
            1 if name.label(0) == b"dc" || is_here(0) => Lookup::Parent,
            2 if is_here(0) && name.label(1) == b"dc" => Lookup::Parent,
            3.. if is_here(depth - 2) && name.label(depth - 1) == b"dc" => service(name, depth - 2, None),
            2.. if is_here(depth - 1) => service(name, depth - 1, None),
            _ if name.label(depth - 1).starts_with(b"_") => service(name, depth, None),
            _ => Lookup::Unknown,
        }
    }

    /// Returns whether the labels after a keyword denote this datacenter. They may be missing.
    fn is_here(&self, name: &Name, suffix: Range<usize>) -> bool {
        suffix.is_empty()
            || datacenter_in(name, suffix).is_some_and(|at| name.label(at) == self.name.as_bytes())
    }
}

/// Returns the position of the datacenter in the labels after a keyword. They are its name, or pairs of a name and `dc`,
/// of which the last counts. Peers are not supported.
fn datacenter_in(name: &Name, suffix: Range<usize>) -> Option<usize> {
    let (first, is_dc) = (suffix.start, |at: usize| name.label(at) == b"dc");
    match suffix.len() {
        1 => Some(first),
        2 if is_dc(first + 1) => Some(first),
        4 if is_dc(first + 1) && is_dc(first + 3) => Some(first + 2),
        _ => None,
    }
}

/// Labels that say what a name refers to.
pub const KEYWORDS: [&[u8]; 7] = [b"service", b"node", b"addr", b"query", b"connect", b"virtual", b"ingress"];

/// Returns the position of the keyword that says what a name refers to, and whether `PORT.port` follows it. The name of
/// a port may itself be a keyword.
fn keyword(name: &Name, depth: usize) -> Option<(usize, bool)> {
    let last = (0..depth).rev().find(|at| KEYWORDS.contains(&name.label(*at)))?;
    let has_port = |at: &usize| {
        at + 2 < depth && *at > 0 && name.label(*at) == b"service" && name.label(at + 2) == b"port"
    };
    Some([last, last.saturating_sub(1)].into_iter().find(has_port).map_or((last, false), |at| (at, true)))
}

/// Returns whether the names of named ports may be below a name: it is `[[service.]PORT.]port`, with or without a
/// datacenter. `is_datacenter` says whether a label is the name of one.
pub fn is_parent_of_ports(name: &Name, depth: usize, is_datacenter: impl Fn(&[u8]) -> bool) -> bool {
    (0..depth.min(3)).any(|at| {
        name.label(at) == b"port"
            && (at < 1 || NamedPort::is_valid_name(name.label(at - 1)))
            && (at < 2 || name.label(0) == b"service")
            && (at + 1 == depth
                || datacenter_in(name, at + 1..depth).is_some_and(|it| is_datacenter(name.label(it))))
    })
}

/// Returns whether a name is `[ANY.]dc.DATACENTER.dc`, the end of the names that have two pairs of a name and `dc`.
pub fn is_parent_of_pairs(name: &Name, depth: usize) -> bool {
    matches!(depth, 3 | 4) && name.label(depth - 1) == b"dc" && name.label(depth - 3) == b"dc"
}

/// Where a name contains its datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatacenterPosition {
    pub label: usize,
    /// Whether the label can only be a datacenter, as in `web.service.south`. In `www.example`, it may be anything.
    pub is_certain: bool,
}

impl DatacenterPosition {
    /// Returns the position of the datacenter in a name that is `depth` labels below one of our zones. `None` if names
    /// of this form contain none.
    pub fn find(name: &Name, depth: usize) -> Option<Self> {
        let is_dc = |at: usize| name.label(at) == b"dc";
        let certain = |label| Some(DatacenterPosition { label, is_certain: true });
        let Some((at, has_port)) = keyword(name, depth) else {
            return match depth {
                0 => None,
                2.. if is_dc(depth - 1) => certain(depth - 2),
                _ => Some(DatacenterPosition { label: depth - 1, is_certain: false }),
            };
        };
        let suffix = at + if has_port { 3 } else { 1 }..depth;
        match (name.label(at), suffix.len()) {
            (b"service" | b"node" | b"connect", _) | (b"query", 1) => certain(datacenter_in(name, suffix)?),
            _ => None,
        }
    }
}

/// Parses a service name. `_web._tcp` has the form of RFC 2782. Otherwise the last label is the service, and
/// all labels before it are the tag.
fn service(name: &Name, parts: usize, port: Option<NamePart>) -> Lookup {
    let underscored = |at: usize| name.label(at).starts_with(b"_");
    if parts == 2 && underscored(0) && underscored(1) {
        let tag = NamePart { labels: 1..2, underscored: true };
        return Lookup::Service {
            service: NamePart { labels: 0..1, underscored: true },
            tag: (!is_any_protocol(name.label(1))).then_some(tag),
            port,
        };
    }
    let tag = (parts > 1).then(|| NamePart::plain(0..parts - 1));
    Lookup::Service { service: NamePart::plain(parts - 1..parts), tag, port }
}

/// Parses the name of a prepared query, which may contain dots. The form of RFC 2782 may have any protocol:
/// `_geo._tcp`.
fn query(name: &Name, parts: usize) -> Lookup {
    let underscored = |at: usize| name.label(at).starts_with(b"_");
    match parts {
        0 => Lookup::Parent,
        2.. if underscored(0) && underscored(parts - 1) => {
            Lookup::Query(NamePart { labels: 0..parts - 1, underscored: true })
        }
        _ => Lookup::Query(NamePart::plain(0..parts)),
    }
}

/// Returns whether a protocol label (RFC 2782) selects all instances. Other labels are tags.
fn is_any_protocol(label: &[u8]) -> bool {
    matches!(label, b"_" | b"_tcp")
}

impl Lookup {
    /// Returns whether the catalog decides if the name exists.
    pub fn is_in_catalog(&self) -> bool {
        self.is_of_service() || matches!(self, Lookup::Node(_))
    }

    /// Returns what the labels of a name in the form of RFC 2782 mean if a plain label precedes them: their underscores
    /// then belong to a tag, a service or a prepared query. `None` for other names.
    pub fn as_plain(&self) -> Option<Lookup> {
        match self {
            Lookup::Service { service, port, .. } if service.underscored => Some(Lookup::Service {
                service: NamePart::plain(1..2),
                tag: Some(NamePart::plain(0..1)),
                port: port.clone(),
            }),
            Lookup::Query(part) if part.underscored => {
                Some(Lookup::Query(NamePart::plain(0..part.labels.end + 1)))
            }
            _ => None,
        }
    }

    /// Returns the label of the named port, if the name has one.
    pub fn port(&self) -> Option<&NamePart> {
        if let Lookup::Service { port, .. } = self { port.as_ref() } else { None }
    }

    /// Returns whether the name refers to instances of a service.
    pub fn is_of_service(&self) -> bool {
        matches!(self, Lookup::Service { .. } | Lookup::Connect(_) | Lookup::Query(_))
    }
}

impl NamePart {
    /// Returns whether this is a single label with an underscore, as `_tcp` in `_web._tcp`. It exists,
    /// because there may be names below it.
    pub fn is_protocol(&self, name: &Name) -> bool {
        self.labels == (0..1) && !self.underscored && name.label(0).starts_with(b"_")
    }

    fn plain(labels: Range<usize>) -> Self {
        NamePart { labels, underscored: false }
    }
}

impl<'a> Name<'a> {
    /// Reads a complete name in wire form.
    pub fn new(wire: &'a [u8]) -> Self {
        let mut name = Name { wire, folded: [0; 256], starts: [0; 128], count: 0 };
        for (folded, byte) in name.folded.iter_mut().zip(wire) {
            *folded = byte.to_ascii_lowercase();
        }
        let mut at = 0;
        while let Some(length) = wire.get(at).filter(|length| **length != 0) {
            let Some(start) = name.starts.get_mut(name.count) else { break };
            *start = at as u8;
            name.count += 1;
            at += 1 + usize::from(*length);
        }
        name
    }

    /// Returns the number of labels without the root.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns a label in lower case.
    pub fn label(&self, at: usize) -> &[u8] {
        let start = usize::from(self.starts[at]);
        &self.folded[start + 1..start + 1 + usize::from(self.folded[start])]
    }

    /// Returns the position of a label in the name. The number after the last label means the root.
    pub fn offset(&self, label: usize) -> usize {
        if label < self.count { usize::from(self.starts[label]) } else { self.wire.len() - 1 }
    }

    /// Returns the labels from `from` up to but not including `to`, in wire form and lower case.
    pub fn between(&self, from: usize, to: usize) -> &[u8] {
        &self.folded[self.offset(from)..self.offset(to)]
    }

    /// Returns the name that starts at a label, in wire form and lower case, including the root.
    pub fn from(&self, label: usize) -> &[u8] {
        &self.folded[self.offset(label)..self.wire.len()]
    }

    /// Returns how many labels are to the left of `zone`. `None` if the name is not in the zone.
    fn depth_in(&self, zone: &[u8]) -> Option<usize> {
        let start = self.wire.len().checked_sub(zone.len())?;
        if self.folded[start..self.wire.len()] != *zone {
            return None;
        }
        (0..=self.count).find(|label| self.offset(*label) == start)
    }

    /// Writes labels as text for a search in the catalog. Special characters are escaped as in a zone file.
    /// Consul does the same.
    pub fn write_text(&self, part: &NamePart, text: &mut String) {
        text.clear();
        for at in part.labels.clone() {
            let label = self.label(at);
            let label = if part.underscored && at == part.labels.start { &label[1..] } else { label };
            if at > part.labels.start {
                text.push('.');
            }
            for byte in label {
                match byte {
                    b'.' | b'\'' | b'@' | b';' | b'(' | b')' | b'"' | b'\\' | b' ' => {
                        text.push('\\');
                        text.push(char::from(*byte));
                    }
                    b'!'..=b'~' => text.push(char::from(*byte)),
                    other => text.push_str(&format!("\\{other:03}")),
                }
            }
        }
    }
}

/// Returns a text written by `write_text` without its escapes. `None` if it has none, if a label contains a dot, or if it
/// is not UTF-8.
pub fn unescaped(text: &str) -> Option<String> {
    if !text.contains('\\') {
        return None;
    }
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let (byte, length) = match rest {
            [] => return String::from_utf8(bytes).ok(),
            [b'\\', b'.', ..] => return None,
            [b'\\', b'0'..=b'9', ..] => (std::str::from_utf8(rest.get(1..4)?).ok()?.parse().ok()?, 4),
            [b'\\', byte, ..] => (*byte, 2),
            [byte, ..] => (*byte, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
}

/// Splits a text written by `write_text` at the dots that are not escaped.
pub fn labels_of(text: &str) -> impl Iterator<Item = &str> {
    let mut escaped = false;
    text.split(move |c| {
        let is_end = c == '.' && !escaped;
        escaped = c == '\\' && !escaped;
        is_end
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a name and describes the result.
    fn read(name: &str) -> String {
        let zones =
            CatalogZones::new(&Settings { alt_domain: Some("corp.test.".into()), ..Settings::default() });
        let mut wire = name_of(name).unwrap_or_default();
        wire.push(0);
        let name = Name::new(&wire);
        let Some(depth) = zones.split(&name) else { return "outside".into() };
        let mut text = String::new();
        let mut of = |part: &NamePart| {
            name.write_text(part, &mut text);
            text.clone()
        };
        match zones.own.parse(&name, depth) {
            Lookup::Service { service, tag, port } => {
                let parts = [("service", Some(service)), ("tag", tag), ("port", port)].into_iter();
                let parts = parts.filter_map(|(kind, part)| Some(format!("{kind} {}", of(&part?))));
                parts.collect::<Vec<_>>().join(" ")
            }
            Lookup::Node(part) => format!("node {}", of(&part)),
            Lookup::Connect(part) => format!("connect {}", of(&part)),
            Lookup::Virtual(part) => format!("virtual {}", of(&part)),
            Lookup::Query(part) => format!("query {}", of(&part)),
            other => format!("{other:?}").to_lowercase(),
        }
    }

    #[test]
    fn names_are_parsed() {
        let table = [
            ("Pay.SERVICE.Consul", "service pay"),
            ("v1.2.pay.service.consul", "service pay tag v1.2"),
            ("_pay._tcp.service.consul", "service pay"),
            ("_pay._.service.consul", "service pay"),
            ("_pay._udp.service.consul", "service pay tag udp"),
            ("_a.b.service.consul", "service b tag _a"),
            ("_pay.service.consul", "service _pay"),
            ("pay.service.dc1.consul", "service pay"),
            ("pay.service.DC1.dc.consul", "service pay"),
            ("pay.service.x.dc.dc1.dc.consul", "service pay"),
            ("pay.service.dc1.dc.x.dc.consul", "unknown"),
            ("pay.service.x.peer.dc1.dc.consul", "unknown"),
            ("pay.service.dc1.extra.consul", "unknown"),
            ("pay.service.nodc.consul", "unknown"),
            ("pay.service.GRPC.port.consul", "service pay port grpc"),
            ("v1.2.pay.service.grpc.port.dc1.consul", "service pay tag v1.2 port grpc"),
            ("_pay._tcp.service.grpc.port.dc1.dc.consul", "service pay port grpc"),
            ("pay.service.service.port.consul", "service pay port service"),
            ("pay.service.port.port.consul", "service pay port port"),
            ("pay.service.addr.port.dc1.consul", "service pay port addr"),
            ("pay.service.node.port.dc2.consul", "unknown"),
            ("pay.service.a.b.port.consul", "unknown"),
            ("pay.connect.grpc.port.consul", "unknown"),
            ("pay.service.a.port.node.consul", "node pay.service.a.port"),
            ("pay.service.a.port.service.consul", "service port tag pay.service.a"),
            ("web.service.node.consul", "node web.service"),
            ("ignored.pay.connect.dc1.consul", "connect pay"),
            ("pay.connect.dc2.consul", "unknown"),
            ("connect.consul", "parent"),
            ("f.g.node.dc1.consul", "node f.g"),
            ("0a090005.addr.any.old.labels.consul", "address(0)"),
            ("x.0a090005.addr.consul", "unknown"),
            ("consul", "apex"),
            ("corp.test", "apex"),
            ("pay.service.corp.test", "service pay"),
            ("service.consul", "parent"),
            ("service.dc1.dc.consul", "parent"),
            ("node.dc1.consul", "parent"),
            ("addr.consul", "parent"),
            ("dc1.consul", "parent"),
            ("dc.consul", "parent"),
            ("dc1.dc.consul", "parent"),
            ("ns.consul", "nameserver"),
            ("ns.dc1.consul", "service ns"),
            ("pay.dc1.consul", "service pay"),
            ("v1.2.pay.DC1.dc.consul", "service pay tag v1.2"),
            ("_pay._tcp.dc1.consul", "service pay"),
            ("x.dc.dc1.consul", "service dc tag x"),
            ("pay.dc2.consul", "unknown"),
            ("pay.dc2.dc.consul", "unknown"),
            ("pay.dc.consul", "unknown"),
            ("junk.consul", "unknown"),
            ("pay.connect.consul", "connect pay"),
            ("pay.virtual.consul", "virtual pay"),
            ("pay.virtual.dc2.consul", "unknown"),
            ("query.consul", "parent"),
            ("query.dc1.consul", "parent"),
            ("query.dc2.consul", "unknown"),
            ("Geo.pay.QUERY.consul", "query geo.pay"),
            ("geo.query.DC1.consul", "query geo"),
            ("geo.query.dc1.dc.consul", "unknown"),
            ("geo.query.dc2.consul", "unknown"),
            ("_geo._tcp.query.consul", "query geo"),
            ("_a._b._x.query.dc1.consul", "query a._b"),
            ("_geo.query.consul", "query _geo"),
            ("_geo.x.query.consul", "query _geo.x"),
            ("x._geo.query.consul", "query x._geo"),
            ("_pay._tcp.consul", "service pay"),
            ("_pay._blue.consul", "service pay tag blue"),
            ("_pay._blue.dc1.consul", "service pay tag blue"),
            ("_pay.consul", "service _pay"),
            ("_tcp.consul", "service _tcp"),
            ("_TCP.dc1.dc.consul", "service _tcp"),
            ("_tcp.nodc.consul", "unknown"),
            ("_tcp.service.consul", "service _tcp"),
            ("example.com", "outside"),
            ("xconsul", "outside"),
            ("", "outside"),
        ];
        for (name, expected) in table {
            assert_eq!(read(name), expected, "{name}");
        }
    }

    /// The kinds of names are the variants of `Lookup` in this file.
    #[test]
    fn every_kind_of_name_is_documented() {
        let page = std::fs::read_to_string("../../docs/connect/names.md").unwrap();
        let names = page.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0));
        let kinds: Vec<String> =
            names.filter_map(|name| Some(read(name).split([' ', '(']).next()?.to_string())).collect();
        let (_, variants) = include_str!("name.rs").split_once("pub enum Lookup {\n").unwrap();
        let variants = variants.lines().take_while(|line| *line != "}").filter_map(|line| {
            let line = line.strip_prefix("    ").filter(|line| line.starts_with(char::is_uppercase))?;
            line.split(|c: char| !c.is_alphanumeric()).next()
        });
        // `parse` does not know which datacenters exist.
        let variants: Vec<&str> = variants.filter(|variant| *variant != "UnknownDatacenter").collect();
        assert!(variants.len() > 5, "{variants:?}");
        for variant in variants {
            assert!(
                kinds.contains(&variant.to_lowercase()),
                "docs/connect/names.md has no example for {variant}"
            );
        }
    }

    #[test]
    fn special_characters_are_escaped() {
        assert_eq!(read("a@b.node.consul"), "node a\\@b");
        assert_eq!(read("a b.node.consul"), "node a\\ b");
        assert_eq!(read("é*/$_.node.consul"), "node \\195\\169*/$_");
        assert_eq!(labels_of(r"a\.b.c\\.d").collect::<Vec<_>>(), [r"a\.b", r"c\\", "d"]);
    }
}

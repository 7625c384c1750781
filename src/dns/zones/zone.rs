//! A zone in memory. Its rules (RFC 1034 §4.2, RFC 2181 §10) are checked when it is built, so that a `Zone`
//! is always valid.

use std::{cell::LazyCell, net::IpAddr};

use ahash::{AHashMap, AHashSet};

use super::{
    ancestors::Ancestors,
    rdata::{self, Rdata},
};
use crate::{
    protocol::{NAME_BYTES_MAX, message::kind},
    respond::Name,
};

pub const DNAME: u16 = 39;
pub const DS: u16 = 43;
/// Types that a name with a CNAME may have (RFC 4035 §2.5).
const BESIDE_CNAME: [u16; 3] = [kind::CNAME, 46, 47];

#[derive(Debug)]
pub struct Zone {
    /// Name in wire form and lower case, including the root.
    pub name: Box<[u8]>,
    pub records: usize,
    pub serial: u32,
    labels: usize,
    /// The names of the zone that have records. Keys are the labels to the left of the zone's name, in wire form and lower
    /// case.
    nodes: AHashMap<Box<[u8]>, Node>,
    ancestors: Ancestors,
    /// SOA record of negative responses (RFC 2308 §3).
    pub negative: RecordSet,
}

/// Records of a name. A name without records exists because there are names below it.
#[derive(Debug)]
pub struct Node {
    pub sets: Vec<RecordSet>,
    /// The name is in a delegated zone or below a DNAME. Its records are used only as addresses of name
    /// servers.
    pub hidden: bool,
    /// Location of the first record.
    location: usize,
}

static WITHOUT_RECORDS: Node = Node { sets: Vec::new(), hidden: false, location: 0 };

/// Records with the same name and type.
#[derive(Clone, Debug)]
pub struct RecordSet {
    pub kind: u16,
    pub ttl_secs: u32,
    pub data: Vec<Data>,
}

#[derive(Clone, Debug)]
pub struct Data {
    pub wire: Box<[u8]>,
    pub names: Box<[EmbeddedName]>,
}

/// A name in record data.
#[derive(Clone, Debug)]
pub struct EmbeddedName {
    pub start: usize,
    pub end: usize,
    /// Position of the zone's name in this name, if this name is in the zone.
    pub zone_start: Option<usize>,
    /// Whether the zone's name may be compressed in this position (RFC 3597 §4), and is long enough to save
    /// bytes.
    pub compress: bool,
    /// Key of this name in `Zone::nodes`.
    pub key: Box<[u8]>,
}

/// A record of a zone file. `location` is its index in the parser's list of positions.
pub struct Record {
    pub owner: Vec<u8>,
    pub kind: u16,
    pub ttl_secs: u32,
    pub data: Rdata,
    pub location: usize,
}

/// Result of searching a name in a zone. Labels are numbered from the left.
pub enum Found<'z> {
    Name(&'z Node),
    /// The name has this CNAME, which a query of its type follows.
    Cname(&'z RecordSet),
    /// The name is in a delegated zone, which begins at this label. Contains its name servers.
    Delegated(&'z RecordSet, usize),
    /// The name is below a DNAME, whose name begins at this label.
    BelowDname(&'z RecordSet, usize),
    /// No such name.
    NoSuchName,
}

impl Zone {
    /// Builds a zone. Each error and warning has the index of a record's location.
    pub fn build(
        records: Vec<Record>,
        warnings: &mut Vec<(usize, String)>,
    ) -> Result<Zone, Vec<(usize, String)>> {
        let mut errors = Vec::new();
        let Some(soa) = records.iter().find(|record| record.kind == kind::SOA) else {
            return Err(vec![(
                records.first().map_or(0, |record| record.location),
                "no SOA; expected one, at the zone's name".into(),
            )]);
        };
        let (name, soa_location) = (soa.owner.to_ascii_lowercase(), soa.location);
        let serial = soa_number(&soa.data, 0);
        let negative_secs = soa.ttl_secs.min(soa_number(&soa.data, 4));
        let mut count = 0;
        let (mut nodes, mut seen) = (AHashMap::<Box<[u8]>, Node>::new(), AHashSet::new());
        for record in records {
            let Some(key) = key_in(&record.owner, &name) else {
                let (owner, zone) = (display_name(&record.owner), display_name(&name));
                warnings
                    .push((record.location, format!("{owner} is outside the zone {zone}; it is left out")));
                continue;
            };
            let data = Data::new(record.kind, record.data, &name);
            // Duplicate records count once (RFC 2181 §5). A zone transfer repeats the SOA record at its end.
            if seen.insert((key.clone(), record.kind, data.folded())) {
                if record.kind == kind::SOA && record.location != soa_location {
                    errors.push((record.location, "a second SOA; expected one, at the zone's name".into()));
                    continue;
                }
                count += 1;
                let new = || Node { sets: Vec::with_capacity(1), hidden: false, location: record.location };
                nodes.entry(key).or_insert_with(new).add(record.kind, record.ttl_secs, data);
            }
        }
        drop(seen);
        let mut zone = Zone {
            labels: labels(&name).count(),
            records: count,
            serial,
            negative: RecordSet { kind: kind::SOA, ttl_secs: negative_secs, data: vec![] },
            ancestors: Ancestors::new(nodes.keys().map(|key| &**key)),
            nodes,
            name: name.into(),
        };
        zone.hide_names_below_cuts();
        let location_of = |key: &[u8]| zone.nodes.get(key).map_or(soa_location, |node| node.location);
        zone.check(
            |key, text| errors.push((location_of(key), text)),
            |key, text| warnings.push((location_of(key), text)),
        );
        warnings.sort();
        if zone.set(&[], kind::NS).is_none() {
            errors.push((soa_location, "no NS beside the SOA; expected at least one".into()));
        }
        zone.negative.data = zone.set(&[], kind::SOA).map(|set| set.data.clone()).unwrap_or_default();
        errors.sort();
        if errors.is_empty() { Ok(zone) } else { Err(errors) }
    }

    /// Returns how many labels of a name are to the left of the zone's name. The name must be in the zone.
    pub fn depth_of(&self, name: &Name) -> usize {
        name.count().saturating_sub(self.labels)
    }

    /// Searches a name that is in this zone (RFC 1034 §4.3.2, RFC 4592 §3.3.1, RFC 6672 §3.2).
    pub fn find(&self, name: &Name, qtype: u16) -> Found<'_> {
        match self.find_node(name, qtype) {
            Found::Name(node) if !matches!(qtype, kind::CNAME | kind::ANY) => {
                node.set(kind::CNAME).map_or(Found::Name(node), Found::Cname)
            }
            found => found,
        }
    }

    fn find_node(&self, name: &Name, qtype: u16) -> Found<'_> {
        let depth = self.depth_of(name);
        let (mut above, shared_bytes) =
            (None, LazyCell::new(|| self.ancestors.shared_bytes(name.between(0, depth))));
        for label in (0..=depth).rev() {
            let key = name.between(label, depth);
            let empty = || (key.len() <= *shared_bytes).then_some(&WITHOUT_RECORDS);
            let Some(node) = self.nodes.get(key).or_else(empty) else {
                return above.map_or(Found::NoSuchName, |encloser| self.wildcard(encloser));
            };
            if label < depth
                && !(label == 0 && qtype == DS)
                && let Some(set) = node.set(kind::NS)
            {
                return Found::Delegated(set, label);
            }
            if label > 0
                && let Some(set) = node.set(DNAME)
            {
                return Found::BelowDname(set, label);
            }
            if label == 0 {
                return Found::Name(node);
            }
            above = Some(key);
        }
        Found::NoSuchName
    }

    #[cfg(any(test, debug_assertions))]
    pub fn nodes(&self) -> impl Iterator<Item = (&[u8], &Node)> {
        self.nodes.iter().map(|(key, node)| (&**key, node))
    }

    /// Returns the addresses of a name for the additional section. `even_hidden`: also if the name is in a
    /// delegated zone.
    pub fn addresses(&self, key: &[u8], even_hidden: bool) -> impl Iterator<Item = &RecordSet> {
        let node = self.nodes.get(key).filter(|node| even_hidden || !node.hidden);
        node.into_iter().flat_map(|node| [kind::A, kind::AAAA].into_iter().filter_map(|kind| node.set(kind)))
    }

    /// Returns the IP addresses of a name in wire form, even if it is in a delegated zone.
    pub fn glue(&self, name: &[u8]) -> Vec<IpAddr> {
        let Some(key) = key_in(name, &self.name) else { return Vec::new() };
        let sets = self.addresses(&key, true);
        sets.flat_map(|set| set.data.iter().filter_map(|data| data.address(set.kind))).collect()
    }

    fn wildcard(&self, encloser: &[u8]) -> Found<'_> {
        let mut key = [0; NAME_BYTES_MAX + 2];
        key[..2].copy_from_slice(b"\x01*");
        key[2..2 + encloser.len()].copy_from_slice(encloser);
        let key = &key[..2 + encloser.len()];
        let empty = || (key.len() <= self.ancestors.shared_bytes(key)).then_some(&WITHOUT_RECORDS);
        self.nodes.get(key).or_else(empty).map_or(Found::NoSuchName, Found::Name)
    }

    fn hide_names_below_cuts(&mut self) {
        let owners = |kind| -> AHashSet<Box<[u8]>> {
            self.nodes
                .iter()
                .filter(|(_, node)| node.set(kind).is_some())
                .map(|(key, _)| key.clone())
                .collect()
        };
        let (mut cuts, dnames) = (owners(kind::NS), owners(DNAME));
        cuts.remove(&[][..]);
        for (key, node) in &mut self.nodes {
            let hides = |parent: &[u8]| cuts.contains(parent) || dnames.contains(parent);
            node.hidden = cuts.contains(key) || parents(key).any(|at| hides(&key[at..]));
        }
    }

    fn set(&self, key: &[u8], kind: u16) -> Option<&RecordSet> {
        self.nodes.get(key).and_then(|node| node.set(kind))
    }

    /// Checks the rules for the records of a name, and for names below a DNAME.
    fn check(&self, mut error: impl FnMut(&[u8], String), mut warn: impl FnMut(&[u8], String)) {
        for (key, node) in &self.nodes {
            let owner = || display_name(&[key, &self.name[..]].concat());
            for (kind, type_name) in [(kind::CNAME, "CNAME"), (DNAME, "DNAME")] {
                if node.set(kind).is_some_and(|set| set.data.len() > 1) {
                    error(key, format!("{} has more than one {type_name}; expected one", owner()));
                }
            }
            let other = node.sets.iter().find(|set| !BESIDE_CNAME.contains(&set.kind));
            if let (Some(other), Some(_)) = (other, node.set(kind::CNAME)) {
                let type_name = rdata::type_name(other.kind);
                error(key, format!("{} has a CNAME and {type_name}; expected the CNAME alone", owner()));
            }
            if node.hidden && parents(key).any(|at| self.set(&key[at..], DNAME).is_some()) {
                warn(key, format!("{} is below a DNAME, which hides its records", owner()));
            }
        }
        for (key, node) in &self.nodes {
            let servers =
                node.set(kind::NS).into_iter().flat_map(|set| &set.data).flat_map(|data| &data.names);
            for server in servers.filter(|server| server.zone_start.is_some()) {
                if self.set(&server.key, kind::CNAME).is_some() {
                    let server = display_name(&[&server.key, &self.name[..]].concat());
                    let text = format!("the name server {server} is a CNAME; expected a name with addresses");
                    // A faulty delegation does not affect the rest of the zone.
                    if key.is_empty() { error(key, text) } else { warn(key, text) }
                }
            }
        }
    }
}

impl Node {
    pub fn set(&self, kind: u16) -> Option<&RecordSet> {
        self.sets.iter().find(|set| set.kind == kind)
    }

    /// Adds a record. The first record of a type determines the TTL of all (RFC 2181 §5.2).
    fn add(&mut self, kind: u16, ttl_secs: u32, data: Data) {
        match self.sets.iter_mut().find(|set| set.kind == kind) {
            Some(set) => set.data.push(data),
            None => self.sets.push(RecordSet { kind, ttl_secs, data: vec![data] }),
        }
    }
}

impl RecordSet {
    /// Returns the name to which this DNAME leads a name below it. `label` is where the name of the DNAME begins. `None` if
    /// the result is too long (RFC 6672 §2.2).
    pub fn substitute(&self, name: &Name, label: usize) -> Option<Vec<u8>> {
        let target = [&name.wire[..name.offset(label)], &self.data.first()?.wire[..]].concat();
        (target.len() <= NAME_BYTES_MAX).then_some(target)
    }
}

impl Data {
    /// Returns the address in a record of the type A or AAAA.
    pub fn address(&self, kind: u16) -> Option<IpAddr> {
        match kind {
            kind::A => self.wire.first_chunk::<4>().map(|octets| (*octets).into()),
            kind::AAAA => self.wire.first_chunk::<16>().map(|octets| (*octets).into()),
            _ => None,
        }
    }

    fn new(kind: u16, data: Rdata, zone: &[u8]) -> Self {
        let compress =
            matches!(kind, kind::NS | kind::CNAME | kind::SOA | kind::PTR | kind::MX) && zone.len() > 2;
        let inner = |(start, end): &(usize, usize)| {
            let key = key_in(&data.wire[*start..*end], zone);
            let zone_start = key.as_ref().map(|key| key.len());
            EmbeddedName { start: *start, end: *end, zone_start, compress, key: key.unwrap_or_default() }
        };
        Data { names: data.names.iter().map(inner).collect(), wire: data.wire.into() }
    }

    /// Returns the data for comparisons: names in lower case, everything else unchanged.
    fn folded(&self) -> Vec<u8> {
        let mut wire = self.wire.to_vec();
        self.names.iter().for_each(|name| wire[name.start..name.end].make_ascii_lowercase());
        wire
    }
}

/// Returns the position of each label of a name.
pub fn labels(name: &[u8]) -> impl Iterator<Item = usize> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let length = usize::from(*name.get(at).filter(|length| **length > 0)?);
        let start = at;
        at += 1 + length;
        Some(start)
    })
}

/// Returns the position of each parent of a name, up to the zone's own name.
fn parents(key: &[u8]) -> impl Iterator<Item = usize> {
    let own = (!key.is_empty()).then_some(key.len());
    labels(key).skip(1).chain(own)
}

/// Returns the labels of a name to the left of the zone, in lower case. `None` if the name is not in the
/// zone.
pub fn key_in(name: &[u8], zone: &[u8]) -> Option<Box<[u8]>> {
    let start = name.len().checked_sub(zone.len())?;
    let begins = start + 1 == name.len() || labels(name).any(|at| at == start);
    (begins && name[start..].eq_ignore_ascii_case(zone)).then(|| name[..start].to_ascii_lowercase().into())
}

/// Returns a name as text, in the format of zone files.
pub fn display_name(name: &[u8]) -> String {
    let mut text = String::new();
    for at in labels(name) {
        for byte in &name[at + 1..at + 1 + usize::from(name[at])] {
            match byte {
                b'.' | b'\\' | b'"' | b';' | b'(' | b')' | b'@' | b'$' => {
                    text.extend(['\\', char::from(*byte)])
                }
                b'!'..=b'~' => text.push(char::from(*byte)),
                other => text.push_str(&format!("\\{other:03}")),
            }
        }
        text.push('.');
    }
    if text.is_empty() { ".".into() } else { text }
}

/// Returns one of the five numbers at the end of SOA data.
fn soa_number(data: &Rdata, at: usize) -> u32 {
    let numbers = data.names.last().and_then(|(_, end)| data.wire.get(end + 4 * at..end + 4 * at + 4));
    numbers.and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_be_bytes)
}

//! Writes responses for services from precomputed tables, at a cost that does not depend on the number of
//! instances.
//!
//! The instances of a response are drawn at random first. If all of them have precomputed records, the
//! records are copied into the message. Otherwise the drawn instances are returned, and `context` builds the
//! response from them. Tests check that both ways give the same response. Candidates are the instances or
//! addresses that a response may contain.

mod count;
mod dedup;
mod marked;
mod nearest;
mod ranking;
mod sampling;
mod subsets;
mod table;
#[cfg(test)]
mod tests;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ptr,
    sync::Arc,
};

use ahash::AHashSet;

pub use count::Counter;
use dedup::{Seen, key_of_v6};
pub use marked::Marked;
use ranking::Layout;
pub use ranking::Origin;
pub use sampling::sort_key;
use sampling::{Candidate, Sampler, Weights};
pub use subsets::{Selected, Selection};
use table::{ChunkData, Lists, Record, ServiceData, Source, Table, Tagged, Whole};

use super::{
    address::AddressKind,
    message::{HEAD_BYTES, NAME_BYTES_MAX, POINTER_END, QUESTION_AT, class, kind},
    name::labels_of,
    record::HOSTS_MAX,
    record_writer::PRIORITY,
    txt, wire,
};
use crate::catalog::{Chunk, FailedHosts, Instance, ServiceEntry};

/// What a queried name asks of the instances of a service.
pub struct Wanted<'q> {
    /// Tag that the instances must have, in lower case. Empty if there is none.
    pub tag: &'q str,
    pub only_passing: bool,
    pub ttl_secs: u32,
    /// See [`Request::origin`].
    pub origin: Option<Origin<'q>>,
}

/// A query for a service, and the limits of its response.
pub struct Request<'a, 'q> {
    pub service: &'a ServiceEntry,
    /// Tag that the instances must have, in lower case.
    pub tag: Option<&'q str>,
    /// Set if the instances nearest to a node come first, whatever their weights. `tag` must be `None` then.
    pub origin: Option<&'q Origin<'q>>,
    pub kind: Kind,
    pub addresses: AddressKind,
    pub only_passing: bool,
    /// Maximum number of records in the answer section.
    pub answers_max: usize,
    /// Maximum size of the message without its OPT record.
    pub bytes_max: usize,
    pub ttl_secs: u32,
    /// Name of the zone in wire form, in the letter case of the query.
    pub zone: &'q [u8],
    /// Position of the zone's name in the message.
    pub zone_at: usize,
    /// Labels between the name of a node and the zone, such as `\x04node\x03dc1`.
    pub node_tail: &'q [u8],
    /// Labels between the digits of an address and the zone, such as `\x04addr\x03dc1`.
    pub address_tail: &'q [u8],
    pub node_meta_txt: bool,
    /// Whether names may be compressed. If not, `context` builds the response.
    pub compress: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    A,
    Aaaa,
    Srv,
    /// Addresses of both families.
    Any,
    /// A type of which no service has records.
    Other,
}

impl Kind {
    pub fn new(qtype: u16) -> Kind {
        match qtype {
            kind::A => Kind::A,
            kind::AAAA => Kind::Aaaa,
            kind::SRV => Kind::Srv,
            kind::ANY => Kind::Any,
            _ => Kind::Other,
        }
    }
}

#[derive(Debug)]
pub enum Outcome<'a> {
    /// The records were appended to the message. `cut`: more instances exist, but they do not fit.
    Written { answers: u16, additional: u16, cut: bool },
    /// `context` must build the response from these instances, in this order. The message is unchanged.
    /// `cut`: more instances exist, but they do not fit. `has_ip`: at least one candidate has an IP address.
    Drawn { instances: Vec<&'a Instance>, cut: bool, has_ip: bool },
    /// The name exists, but it has no record of this kind.
    NoData,
    /// No instance is healthy. `any`: there are unhealthy instances, with the tag if the query has one.
    NoneHealthy { any: bool },
}

/// Buffers that are reused for all queries of a thread.
#[derive(Default)]
pub struct Writer {
    sampler: Sampler,
    seen: Seen,
    /// SRV targets that the response already contains.
    seen_targets: Seen,
    targets: Vec<Target>,
}

/// One chunk of instances, its table of precomputed records, and the candidates among its instances.
struct Part<'a> {
    chunk: &'a Chunk,
    table: &'a Table,
    candidates: Candidates<'a>,
}

enum Candidates<'a> {
    None,
    /// Candidates of the whole service. They are in a single [`Part`].
    Whole(&'a ServiceEntry, &'a Whole),
    /// Candidates among all instances of the chunk, or among those with one tag.
    Listed(&'a Lists),
    /// Candidates among the instances that have all of several tags.
    Tagged(Box<Tagged>),
    /// Candidates of the whole service, for an order by distance. Only this [`Part`] is drawn from, which is the last.
    Nearest(&'a ServiceEntry, Arc<Layout>, AddressKind),
}

/// Candidates from which the records of one response are drawn.
struct Pool<'a, 'r> {
    request: &'r Request<'a, 'r>,
    parts: &'r [Part<'a>],
    source: Source,
}

/// An SRV record in the message. The addresses of its target follow in the additional section.
struct Target {
    candidate: Candidate,
    /// Position of the target's name in the message.
    at: usize,
    /// Whether to add the addresses of the target to the additional section. Only the first record of a
    /// target adds them.
    has_glue: bool,
}

const SRV_NUMBER_BYTES: usize = 6;
const ADDRESS_V4_BYTES: usize = 4;
const ADDRESS_V6_BYTES: usize = 16;
const RECORD_BYTES_MAX: usize = HEAD_BYTES + ADDRESS_V6_BYTES;
/// Size of the shortest host name in wire form, including the root.
const HOST_BYTES_MIN: usize = 3;

impl Writer {
    /// Appends records to `out`, which contains the header and the question.
    pub fn write<'a>(
        &mut self,
        request: &Request<'a, '_>,
        out: &mut Vec<u8>,
        random: &mut fastrand::Rng,
    ) -> Outcome<'a> {
        let (mut parts, any) = request.parts();
        if parts.iter().all(|part| part.healthy(request.only_passing) == 0) {
            let is_parent = |tag| parts.iter().any(|part| part.table.is_parent_of_tag(part.chunk, tag));
            return match request.tag {
                Some(tag) if !any && is_parent(tag) => Outcome::NoData,
                _ => Outcome::NoneHealthy { any },
            };
        }
        let Some(source) = self.choose_source(request, &parts) else { return Outcome::NoData };
        if let Some(origin) = request.origin {
            self.start_nearest(request, origin, source, &mut parts, random);
        }
        let pool = &Pool { request, parts: &parts, source };
        match source {
            _ if !request.compress && request.kind != Kind::Srv => {
                self.draw_instances(pool, out.len(), random)
            }
            Source::V4 => {
                let key = |address| u64::from(u32::from(address));
                let pick = |candidate| pool.part(candidate).v4(candidate.at, request.only_passing);
                self.write_addresses(pool, kind::A, pick, key, Ipv4Addr::octets, out, random)
            }
            Source::V6 => {
                let pick = |candidate| pool.part(candidate).v6(candidate.at, request.only_passing);
                self.write_addresses(pool, kind::AAAA, pick, key_of_v6, Ipv6Addr::octets, out, random)
            }
            Source::Instances if request.kind == Kind::Srv => self.write_targets(pool, out, random),
            Source::Instances | Source::Hosts => self.draw_instances(pool, out.len(), random),
        }
    }

    /// Returns the kind of data that the response needs, and passes the candidates to the sampler. Returns
    /// `None` if there are no candidates.
    fn choose_source(&mut self, request: &Request, parts: &[Part]) -> Option<Source> {
        let mut fill = |source| {
            self.sampler.clear();
            for part in parts {
                let count = part.count(source, request.only_passing);
                self.sampler.push(count, part.equal_weight(request.only_passing));
            }
            self.sampler.total() > 0
        };
        let sources: &[Source] = match request.kind {
            Kind::A => &[Source::V4, Source::Hosts],
            Kind::Aaaa => &[Source::V6, Source::Hosts],
            Kind::Srv => &[Source::Instances],
            Kind::Any if fill(Source::V4) && fill(Source::V6) => &[Source::Instances],
            Kind::Any => &[Source::V4, Source::V6, Source::Hosts],
            Kind::Other => &[Source::Hosts],
        };
        sources.iter().copied().find(|source| fill(*source))
    }

    /// Writes A or AAAA records. `pick` returns the address of a candidate.
    #[expect(clippy::too_many_arguments, reason = "the differences between the two families, as values")]
    fn write_addresses<'a, A: Copy, const N: usize>(
        &mut self,
        pool: &Pool<'a, '_>,
        kind: u16,
        pick: impl Fn(Candidate) -> A,
        key: impl Fn(A) -> u64,
        octets: impl Fn(&A) -> [u8; N],
        out: &mut Vec<u8>,
        random: &mut fastrand::Rng,
    ) -> Outcome<'a> {
        let record = &mut address_record(kind, pool.request.ttl_secs, N)[..HEAD_BYTES + N];
        let repeats = self.start(pool, record.len(), out.len());
        let (mut answers, mut cut) = (0, false);
        while answers < pool.request.answers_max {
            let Some(candidate) = self.sampler.next(pool.weights(), random) else { break };
            let address = pick(candidate);
            if repeats && !self.seen.insert(key(address)) {
                continue;
            }
            cut = out.len() + record.len() > pool.request.bytes_max;
            if cut {
                break;
            }
            record[HEAD_BYTES..].copy_from_slice(&octets(&address));
            out.extend_from_slice(record);
            answers += 1;
        }
        Outcome::Written { answers: answers as u16, additional: 0, cut }
    }

    /// Writes SRV records, the addresses of their targets, and the TXT records of their nodes if all of them
    /// fit.
    fn write_targets<'a>(
        &mut self,
        pool: &Pool<'a, '_>,
        out: &mut Vec<u8>,
        random: &mut fastrand::Rng,
    ) -> Outcome<'a> {
        let request = pool.request;
        let question_end = out.len();
        let repeats = self.start(pool, request.srv_bytes(), question_end);
        self.targets.clear();
        self.seen_targets.clear();
        // Size of the data that is not written yet: addresses of targets, and records that `context` builds.
        let (mut missing_bytes, mut cut, mut is_general) = (0, false, !request.compress);
        // Records that `context` builds may be duplicates, so `answers_max` does not limit them here.
        while is_general || self.targets.len() < request.answers_max {
            let Some(candidate) = self.sampler.next(pool.weights(), random) else { break };
            let found = pool.find(candidate);
            if repeats && !self.seen.insert(found.record.key()) {
                continue;
            }
            let target_bytes = found.target_bytes(request);
            if found.record.is_general || target_bytes > NAME_BYTES_MAX {
                is_general = true;
                missing_bytes += HEAD_BYTES + SRV_NUMBER_BYTES + HOST_BYTES_MIN;
                cut = out.len() + missing_bytes > request.bytes_max;
                if cut {
                    break;
                }
                self.targets.push(Target { candidate, at: 0, has_glue: false });
                continue;
            }
            let at = out.len() + HEAD_BYTES + SRV_NUMBER_BYTES;
            let has_glue = self.seen_targets.insert(found.record.target_key());
            let glue_bytes = if has_glue { found.glue_bytes(request, at) } else { 0 };
            cut = at + target_bytes + missing_bytes + glue_bytes > request.bytes_max;
            if cut {
                break;
            }
            missing_bytes += glue_bytes;
            found.push_srv(request, target_bytes, out);
            self.targets.push(Target { candidate, at, has_glue });
        }
        if is_general {
            out.truncate(question_end);
            let instances = self.targets.iter().map(|target| pool.find(target.candidate).instance());
            return Outcome::Drawn { instances: instances.collect(), cut, has_ip: true };
        }
        let found = || self.targets.iter().map(|target| (pool.find(target.candidate), target));
        let glue = found().filter(|(_, target)| target.has_glue);
        let mut additional: u16 = glue.map(|(found, target)| found.push_glue(request, target.at, out)).sum();
        if request.node_meta_txt && !cut {
            let before = out.len();
            self.seen.clear();
            let meta = found()
                .filter(|(found, _)| found.record.has_meta && self.seen.insert(found.record.node as u64));
            let texts: u16 = meta.map(|(found, target)| found.push_meta(request, target.at, out)).sum();
            if out.len() > request.bytes_max {
                out.truncate(before);
            } else {
                additional += texts;
            }
        }
        Outcome::Written { answers: self.targets.len() as u16, additional, cut }
    }

    /// Draws the instances from which `context` builds a response with addresses. They are enough to fill the
    /// response. If their host names must be resolved, at most `HOSTS_MAX` are drawn.
    fn draw_instances<'a>(
        &mut self,
        pool: &Pool<'a, '_>,
        question_end: usize,
        random: &mut fastrand::Rng,
    ) -> Outcome<'a> {
        let record_bytes = HEAD_BYTES + ADDRESS_V4_BYTES;
        let space = pool.request.bytes_max.saturating_sub(question_end) / record_bytes + 1;
        let wanted = if pool.source == Source::Hosts { HOSTS_MAX } else { space };
        self.start(pool, record_bytes, question_end);
        let (mut instances, mut seen) = (Vec::new(), AHashSet::new());
        while instances.len() < wanted {
            let Some(candidate) = self.sampler.next(pool.weights(), random) else { break };
            let instance = pool.find(candidate).instance();
            if seen.insert(ptr::from_ref(instance)) {
                instances.push(instance);
            }
        }
        let cut = instances.len() == space && self.sampler.total() > space;
        let count = |part: &Part, source| part.count(source, pool.request.only_passing);
        let has_ip = pool.parts.iter().any(|part| count(part, Source::V4) + count(part, Source::V6) > 0);
        Outcome::Drawn { instances, cut, has_ip }
    }

    /// Starts a new random order of the candidates. `record_bytes` is the size of one record, which
    /// determines how many candidates are needed. Returns whether the same record may be drawn twice.
    fn start(&mut self, pool: &Pool, record_bytes: usize, question_end: usize) -> bool {
        let request = pool.request;
        let space = request.bytes_max.saturating_sub(question_end) / record_bytes;
        if request.origin.is_none() {
            self.sampler.start(space.min(request.answers_max), pool.weights());
        }
        self.seen.clear();
        // The lists of one chunk contain each address only once.
        let listed_once = matches!(pool.parts, [Part { candidates: Candidates::Listed(_), .. }]);
        self.sampler.repeats() || !listed_once || pool.source == Source::Instances
    }

    /// Starts an order by distance, and adds the part with its candidates. Those without a known distance come last.
    fn start_nearest<'a>(
        &mut self,
        request: &Request<'a, '_>,
        origin: &Origin,
        source: Source,
        parts: &mut Vec<Part<'a>>,
        random: &mut fastrand::Rng,
    ) {
        let Request { service, addresses, only_passing, .. } = *request;
        let layout = nearest::layout(service, origin.catalog, source, addresses, only_passing);
        let space = request.bytes_max / (HEAD_BYTES + ADDRESS_V4_BYTES) + 1;
        let wanted = match source {
            Source::V4 | Source::V6 if request.compress => space.min(request.answers_max),
            Source::Hosts => HOSTS_MAX,
            _ => space,
        };
        self.sampler.clear();
        parts.iter().for_each(|_| self.sampler.push(0, None));
        self.sampler.push(layout.places.len(), Some(1));
        layout.with_ranking(origin, wanted, |ranking| {
            self.sampler.start_with(&ranking.order, &ranking.ties, ranking.has_all, wanted, random);
        });
        let (chunk, table) = (parts[0].chunk, parts[0].table);
        parts.push(Part { chunk, table, candidates: Candidates::Nearest(service, layout, addresses) });
    }
}

/// Returns the copy of a service in which the instances on failed hosts are critical.
pub fn mark_failed(service: &ServiceEntry, hosts: &FailedHosts) -> Marked {
    Marked::load(&ServiceData::of(service).marked, service, hosts)
}

/// Returns the copy of a service that has only some of its instances.
#[inline]
pub fn subset(service: &ServiceEntry, selection: Selection) -> Selected<ServiceEntry> {
    ServiceData::of(service).subsets.subset(service, selection, |chunk| &ChunkData::of(chunk).subsets)
}

/// Draws about `instances_max` instances of a service. `context` builds the response from them.
pub fn draw<'a>(
    service: &'a ServiceEntry,
    wanted: &Wanted,
    kind: Kind,
    addresses: AddressKind,
    instances_max: usize,
    random: &mut fastrand::Rng,
) -> Outcome<'a> {
    let request = Request {
        service,
        tag: (!wanted.tag.is_empty()).then_some(wanted.tag),
        origin: wanted.origin.as_ref(),
        kind,
        addresses,
        only_passing: wanted.only_passing,
        answers_max: usize::MAX,
        bytes_max: instances_max * (HEAD_BYTES + ADDRESS_V4_BYTES),
        ttl_secs: 0,
        zone: &[],
        zone_at: 0,
        node_tail: &[],
        address_tail: &[],
        node_meta_txt: false,
        compress: false,
    };
    Writer::default().write(&request, &mut Vec::new(), random)
}

impl<'a> Request<'a, '_> {
    /// Returns the candidates in each chunk of the service, and whether any instance has the queried tag,
    /// healthy or not.
    fn parts(&self) -> (Vec<Part<'a>>, bool) {
        let chunks = self.service.chunks();
        // `Whole` does not say which instances the addresses belong to.
        if let (None, [chunk, _, ..], true) = (self.tag, chunks, self.compress)
            && let Some(whole) = Whole::for_service(self.service, self.addresses, self.only_passing)
        {
            let candidates = Candidates::Whole(self.service, whole);
            return (vec![Part { chunk, table: Table::for_chunk(chunk, self.addresses), candidates }], true);
        }
        let mut any = false;
        let listed = chunks.iter().map(|chunk| {
            let table = Table::for_chunk(chunk, self.addresses);
            let lists = table.lists(chunk, self.tag);
            any |= lists.is_some();
            Part { chunk, table, candidates: lists.map_or(Candidates::None, Candidates::Listed) }
        });
        let mut parts: Vec<Part> = listed.collect();
        // If no instance has the queried tag and it contains dots, its labels are separate tags. An instance
        // must have all of them.
        if let Some(tag) = self.tag.filter(|tag| !any && labels_of(tag).nth(1).is_some()) {
            for part in &mut parts {
                if let Some(tagged) = part.table.tagged(part.chunk, labels_of(tag), self.only_passing) {
                    any |= tagged.total > 0;
                    part.candidates = Candidates::Tagged(Box::new(tagged));
                }
            }
        }
        (parts, any)
    }

    /// Returns the typical size of an SRV record together with the address of its target.
    fn srv_bytes(&self) -> usize {
        const NODE_LABEL_BYTES: usize = 8;
        let target_bytes = NODE_LABEL_BYTES + self.node_tail.len() + self.zone.len();
        HEAD_BYTES + SRV_NUMBER_BYTES + target_bytes + HEAD_BYTES + ADDRESS_V4_BYTES
    }
}

impl<'a, 'r> Pool<'a, 'r> {
    fn part(&self, candidate: Candidate) -> &'r Part<'a> {
        &self.parts[candidate.chunk as usize]
    }

    fn find(&self, candidate: Candidate) -> Found<'a> {
        self.part(candidate).find(self.source, candidate.at, self.request.only_passing)
    }

    /// Returns the weights of a chunk's candidates.
    fn weights(&self) -> impl Fn(u32) -> Weights<'r> + use<'a, 'r> {
        let (parts, source, only_passing) = (self.parts, self.source, self.request.only_passing);
        move |chunk| parts[chunk as usize].weights(source, only_passing)
    }
}

impl<'a> Part<'a> {
    /// Returns the number of healthy instances, whether or not they have addresses of the queried type.
    fn healthy(&self, only_passing: bool) -> usize {
        match &self.candidates {
            Candidates::None | Candidates::Nearest(..) => 0,
            Candidates::Whole(_, whole) => whole.healthy,
            Candidates::Listed(lists) => lists.count(only_passing),
            Candidates::Tagged(tagged) => tagged.healthy.count(),
        }
    }

    /// Returns the number of candidates for a source.
    fn count(&self, source: Source, only_passing: bool) -> usize {
        match &self.candidates {
            // The other parts have the same instances as `Nearest`.
            Candidates::None | Candidates::Nearest(..) => 0,
            Candidates::Whole(_, whole) => match source {
                Source::V4 => whole.v4.len(),
                Source::V6 => whole.v6.len(),
                Source::Instances => whole.instances.len(),
                Source::Hosts => whole.hosts.len(),
            },
            Candidates::Tagged(tagged) => tagged.subset(source).count(),
            Candidates::Listed(lists) => match source {
                Source::V4 => lists.v4.get(only_passing).len(),
                Source::V6 => lists.v6.get(only_passing).len(),
                Source::Instances => lists.instances.get(only_passing).len(),
                Source::Hosts => lists.hosts.get(only_passing).len(),
            },
        }
    }

    fn equal_weight(&self, only_passing: bool) -> Option<u16> {
        match &self.candidates {
            Candidates::Whole(_, whole) => Some(whole.weight),
            Candidates::Listed(lists) => lists.equal_weight(only_passing),
            Candidates::None | Candidates::Tagged(_) => self.table.equal_weight(only_passing),
            Candidates::Nearest(..) => Some(1),
        }
    }

    fn weights(&self, source: Source, only_passing: bool) -> Weights<'_> {
        match &self.candidates {
            Candidates::None => Weights::Equal(0),
            Candidates::Nearest(..) => Weights::Equal(1),
            Candidates::Whole(_, whole) => Weights::Equal(whole.weight),
            Candidates::Tagged(tagged) => match self.equal_weight(only_passing) {
                Some(weight) => Weights::Equal(weight),
                None => {
                    Weights::Sums(tagged.subset(source).sums(|position| self.table.record(position).weight))
                }
            },
            Candidates::Listed(lists) => match source {
                Source::V4 => lists.weights(&lists.v4, only_passing),
                Source::V6 => lists.weights(&lists.v6, only_passing),
                Source::Instances => lists.weights(&lists.instances, only_passing),
                Source::Hosts => lists.weights(&lists.hosts, only_passing),
            },
        }
    }

    fn v4(&self, at: u32, only_passing: bool) -> Ipv4Addr {
        match &self.candidates {
            Candidates::Whole(_, whole) => whole.v4[at as usize],
            Candidates::Listed(lists) => lists.v4.get(only_passing)[at as usize].0,
            Candidates::Nearest(_, layout, _) => layout.places[at as usize].v4.expect("candidates have one"),
            _ => self.find(Source::V4, at, only_passing).record.v4.expect("candidates have one"),
        }
    }

    fn v6(&self, at: u32, only_passing: bool) -> Ipv6Addr {
        match &self.candidates {
            Candidates::Whole(_, whole) => whole.v6[at as usize],
            Candidates::Listed(lists) => lists.v6.get(only_passing)[at as usize].0,
            Candidates::Nearest(_, layout, _) => layout.places[at as usize].v6.expect("candidates have one"),
            _ => self.find(Source::V6, at, only_passing).record.v6.expect("candidates have one"),
        }
    }

    /// Returns the instance of a candidate.
    fn find(&self, source: Source, at: u32, only_passing: bool) -> Found<'a> {
        let (mut chunk, mut table) = (self.chunk, self.table);
        let position = match &self.candidates {
            Candidates::Whole(service, whole) => {
                let positions = if source == Source::Hosts { &whole.hosts } else { &whole.instances };
                let (number, position) = positions[at as usize];
                chunk = &service.chunks()[number as usize];
                table = Table::for_chunk(chunk, whole.addresses);
                position
            }
            Candidates::Nearest(service, layout, addresses) => {
                let place = &layout.places[at as usize];
                chunk = &service.chunks()[place.chunk as usize];
                table = Table::for_chunk(chunk, *addresses);
                place.position
            }
            Candidates::Tagged(tagged) => tagged.subset(source).nth(at),
            Candidates::Listed(lists) => match source {
                Source::V4 => lists.v4.get(only_passing)[at as usize].1,
                Source::V6 => lists.v6.get(only_passing)[at as usize].1,
                Source::Instances => lists.instances.get(only_passing)[at as usize],
                Source::Hosts => lists.hosts.get(only_passing)[at as usize],
            },
            Candidates::None => unreachable!("a chunk without candidates"),
        };
        let record = table.record(position);
        Found { chunk, position, record, node_labels: table.node_labels(record) }
    }
}

/// A drawn instance and its precomputed record.
struct Found<'a> {
    chunk: &'a Chunk,
    position: u16,
    record: &'a Record,
    node_labels: &'a [u8],
}

impl<'a> Found<'a> {
    fn instance(&self) -> &'a Instance {
        &self.chunk.instances()[usize::from(self.position)]
    }

    fn push_srv(&self, request: &Request, target_bytes: usize, out: &mut Vec<u8>) {
        wire::put_pointer(out, QUESTION_AT);
        wire::put_head(out, kind::SRV, request.ttl_secs, SRV_NUMBER_BYTES + target_bytes);
        for number in [PRIORITY, self.record.weight, self.record.port] {
            wire::put_u16(out, number);
        }
        self.push_target(request, out);
        out.extend_from_slice(request.zone);
    }

    /// Writes the target's name without the name of the zone at its end.
    fn push_target(&self, request: &Request, out: &mut Vec<u8>) {
        match self.record.target {
            None => {
                out.extend_from_slice(self.node_labels);
                out.extend_from_slice(request.node_tail);
            }
            Some(address) => {
                put_address_label(out, address);
                out.extend_from_slice(request.address_tail);
            }
        }
    }

    /// Returns the size of the target's whole name.
    fn target_bytes(&self, request: &Request) -> usize {
        request.zone.len()
            + match self.record.target {
                None => self.node_labels.len() + request.node_tail.len(),
                Some(IpAddr::V4(_)) => 9 + request.address_tail.len(),
                Some(IpAddr::V6(_)) => 33 + request.address_tail.len(),
            }
    }

    /// Returns the size of the target's address records. `at` is the position of the target's name.
    fn glue_bytes(&self, request: &Request, at: usize) -> usize {
        let owner = if at < POINTER_END { 2 } else { self.target_bytes(request) - request.zone.len() + 2 };
        let record = |data_bytes: usize| owner + HEAD_BYTES - 2 + data_bytes;
        let (v4, v6) = self.glue();
        v4.map_or(0, |_| record(ADDRESS_V4_BYTES)) + v6.map_or(0, |_| record(ADDRESS_V6_BYTES))
    }

    /// Returns the addresses of the target: those of the node, or the one that the name contains.
    fn glue(&self) -> (Option<Ipv4Addr>, Option<Ipv6Addr>) {
        match self.record.target {
            None => (self.record.v4, self.record.v6),
            Some(IpAddr::V4(address)) => (Some(address), None),
            Some(IpAddr::V6(address)) => (None, Some(address)),
        }
    }

    /// Writes the target's address records, and returns their number.
    fn push_glue(&self, request: &Request, at: usize, out: &mut Vec<u8>) -> u16 {
        let (v4, v6) = self.glue();
        if let Some(address) = v4 {
            self.push_owner(request, at, out);
            wire::put_v4(out, request.ttl_secs, address);
        }
        if let Some(address) = v6 {
            self.push_owner(request, at, out);
            wire::put_v6(out, request.ttl_secs, address);
        }
        u16::from(v4.is_some()) + u16::from(v6.is_some())
    }

    /// Writes the target's name as short as possible: a pointer to its first occurrence, if a pointer can
    /// reach it.
    fn push_owner(&self, request: &Request, at: usize, out: &mut Vec<u8>) {
        if at < POINTER_END {
            wire::put_pointer(out, at);
        } else {
            self.push_target(request, out);
            wire::put_pointer(out, request.zone_at);
        }
    }

    /// Writes the node's TXT records, and returns their number.
    fn push_meta(&self, request: &Request, at: usize, out: &mut Vec<u8>) -> u16 {
        let name_bytes = self.node_labels.len() + request.node_tail.len() + request.zone.len();
        let Some(meta) = self.instance().node.meta.as_ref().filter(|_| name_bytes <= NAME_BYTES_MAX) else {
            return 0;
        };
        let mut count = 0;
        for (key, value) in meta.iter() {
            // The caller removes all of them if they do not fit.
            if out.len() > request.bytes_max {
                break;
            }
            count += 1;
            if self.record.target.is_none() {
                self.push_owner(request, at, out);
            } else {
                out.extend_from_slice(self.node_labels);
                out.extend_from_slice(request.node_tail);
                wire::put_pointer(out, request.zone_at);
            }
            txt::put_meta(out, request.ttl_secs, key, value);
        }
        count
    }
}

/// Returns an address record of the queried name, with space for the address.
fn address_record(kind: u16, ttl_secs: u32, address_bytes: usize) -> [u8; RECORD_BYTES_MAX] {
    let mut record = [0; RECORD_BYTES_MAX];
    record[..2].copy_from_slice(&(0xc000 | QUESTION_AT as u16).to_be_bytes());
    record[2..4].copy_from_slice(&kind.to_be_bytes());
    record[4..6].copy_from_slice(&class::IN.to_be_bytes());
    record[6..10].copy_from_slice(&ttl_secs.to_be_bytes());
    record[10..HEAD_BYTES].copy_from_slice(&(address_bytes as u16).to_be_bytes());
    record
}

/// Writes the first label of an address's name: its digits in hexadecimal.
fn put_address_label(out: &mut Vec<u8>, address: IpAddr) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut put = |octets: &[u8]| {
        out.push(2 * octets.len() as u8);
        for octet in octets {
            out.push(DIGITS[usize::from(octet >> 4)]);
            out.push(DIGITS[usize::from(octet & 15)]);
        }
    };
    match address {
        IpAddr::V4(address) => put(&address.octets()),
        IpAddr::V6(address) => put(&address.octets()),
    }
}

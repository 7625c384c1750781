//! Draws candidates until a response is full, and writes their records.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    ptr,
};

use ahash::AHashSet;

use super::{
    dedup::{Seen, key_of_v6},
    nearest,
    pool::{Candidates, Part, Pool},
    ranking::Origin,
    records::{ADDRESS_V4_BYTES, SRV_NUMBER_BYTES, address_head, srv_bytes},
    request::{Kind, Outcome, Request, Wanted},
    sampling::{Candidate, Sampler},
    shuffle::Shuffle,
    table::{ServiceData, Source},
};
use crate::{
    protocol::{HEAD_BYTES, HOSTS_MAX, NAME_BYTES_MAX, message::kind},
    respond::AddressKind,
};
use lictor_catalog::{Instance, ServiceEntry};

/// Buffers that are reused for all queries of a thread.
#[derive(Default)]
pub struct Writer {
    shuffle: Shuffle,
    sampler: Sampler,
    seen: Seen,
    /// SRV targets that the response already contains.
    seen_targets: Seen,
    targets: Vec<Target>,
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
        let Request { service, addresses, only_passing, .. } = *request;
        let written = match request.kind {
            _ if request.tag.is_some() || request.origin.is_some() || !request.compress => None,
            Kind::A => {
                let all = ServiceData::v4(service, addresses, only_passing);
                self.write_listed(request, kind::A, all, Ipv4Addr::octets, out, random)
            }
            Kind::Aaaa => {
                let all = ServiceData::v6(service, addresses, only_passing);
                self.write_listed(request, kind::AAAA, all, Ipv6Addr::octets, out, random)
            }
            Kind::Srv | Kind::Any | Kind::Other => None,
        };
        written.unwrap_or_else(|| self.write_from_chunks(request, out, random))
    }

    /// Writes records for a random selection of `all`, which has no duplicates. Returns `None` if it is empty.
    fn write_listed<'a, A, const N: usize>(
        &mut self,
        request: &Request,
        kind: u16,
        all: &[A],
        octets: impl Fn(&A) -> [u8; N],
        out: &mut Vec<u8>,
        random: &mut fastrand::Rng,
    ) -> Option<Outcome<'a>> {
        if all.is_empty() {
            return None;
        }
        let (head, start) = (address_head(kind, request.ttl_secs, N), out.len());
        let wanted = all.len().min(request.answers_max);
        let answers = wanted.min(request.bytes_max.saturating_sub(start) / (HEAD_BYTES + N));
        out.resize(start + answers * (HEAD_BYTES + N), 0);
        self.shuffle.draw(all.len(), out[start..].chunks_exact_mut(HEAD_BYTES + N), random, |record, at| {
            record[..HEAD_BYTES].copy_from_slice(&head);
            record[HEAD_BYTES..].copy_from_slice(&octets(&all[at]));
        });
        Some(Outcome::Written { answers: answers as u16, additional: 0, cut: answers < wanted })
    }

    /// Does the same as [`Writer::write`] for any request, with the tables of the service's chunks.
    fn write_from_chunks<'a>(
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
        let has_hosts = || parts.iter().any(|part| part.count(Source::Hosts, request.only_passing) > 0);
        if matches!(request.kind, Kind::A | Kind::Aaaa) && source != Source::Hosts && has_hosts() {
            return self.write_mixed(request, &parts, source, out, random);
        }
        if let Some(origin) = request.origin {
            self.start_nearest(request, origin, source, &mut parts, random);
        }
        self.write_from_pool(&Pool { request, parts: &parts, source }, out, random)
    }

    /// Writes records for the candidates of a pool. [`Writer::fill`] must have passed them to the sampler.
    fn write_from_pool<'a>(
        &mut self,
        pool: &Pool<'a, '_>,
        out: &mut Vec<u8>,
        random: &mut fastrand::Rng,
    ) -> Outcome<'a> {
        let request = pool.request;
        match pool.source {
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
        let mut fill = |source| self.fill(request, parts, source);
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

    /// Passes the candidates of a source to the sampler, and returns whether there are any.
    fn fill(&mut self, request: &Request, parts: &[Part], source: Source) -> bool {
        self.sampler.clear();
        for part in parts {
            let count = part.count(source, request.only_passing);
            self.sampler.push(count, part.equal_weight(request.only_passing));
        }
        self.sampler.total() > 0
    }

    /// Answers for a service that has host names beside the addresses of `family`. The host names are needed only if one
    /// of them is drawn first, or if the addresses do not fill the response.
    fn write_mixed<'a>(
        &mut self,
        request: &Request<'a, '_>,
        parts: &[Part<'a>],
        family: Source,
        out: &mut Vec<u8>,
        random: &mut fastrand::Rng,
    ) -> Outcome<'a> {
        let question_end = out.len();
        if !request.compress || request.origin.is_some() {
            return self.draw_mixed(request, family, None, question_end, random);
        }
        let instances = Pool { request, parts, source: Source::Instances };
        self.fill(request, parts, Source::Instances);
        self.sampler.start(1, instances.weights());
        let first = self.sampler.next(instances.weights(), random).map(|first| instances.find(first));
        if first.as_ref().is_some_and(|first| first.record.key_for(family).is_some()) {
            self.fill(request, parts, family);
            match self.write_from_pool(&Pool { request, parts, source: family }, out, random) {
                Outcome::Written { answers, cut: false, .. }
                    if usize::from(answers) < request.answers_max =>
                {
                    out.truncate(question_end);
                }
                full => return full,
            }
        }
        self.draw_mixed(request, family, first.map(|first| first.instance()), question_end, random)
    }

    /// Draws the instances that follow `first` in the response. It then adds spare ones with addresses and with host names,
    /// because the host names may not resolve.
    #[cold]
    fn draw_mixed<'a>(
        &mut self,
        request: &Request<'a, '_>,
        family: Source,
        first: Option<&'a Instance>,
        question_end: usize,
        random: &mut fastrand::Rng,
    ) -> Outcome<'a> {
        let mut all = Vec::from_iter(first);
        let mut is_cut = false;
        for source in [Source::Instances, family, Source::Hosts] {
            let (mut parts, _) = request.parts();
            self.fill(request, &parts, source);
            if let Some(origin) = request.origin {
                self.start_nearest(request, origin, source, &mut parts, random);
            }
            let pool = &Pool { request, parts: &parts, source };
            if let Outcome::Drawn { instances, cut, .. } = self.draw_instances(pool, question_end, random) {
                all.extend(instances);
                is_cut |= cut && source == family;
            }
        }
        Outcome::Drawn { instances: all, cut: is_cut, has_ip: true }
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
        let head = address_head(kind, pool.request.ttl_secs, N);
        let repeats = self.start(pool, HEAD_BYTES + N, out.len());
        let (mut answers, mut cut) = (0, false);
        while answers < pool.request.answers_max {
            let Some(candidate) = self.sampler.next(pool.weights(), random) else { break };
            let address = pick(candidate);
            if repeats && !self.seen.insert(key(address)) {
                continue;
            }
            cut = out.len() + HEAD_BYTES + N > pool.request.bytes_max;
            if cut {
                break;
            }
            out.extend_from_slice(&head);
            out.extend_from_slice(&octets(&address));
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
        let repeats = self.start(pool, srv_bytes(request), question_end);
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
            let found = pool.find(candidate);
            let instance = found.instance();
            // A further instance with the same address would add no record.
            let address =
                found.record.key_for(pool.source).filter(|_| matches!(pool.source, Source::V4 | Source::V6));
            if seen.insert(ptr::from_ref(instance)) && address.is_none_or(|key| self.seen.insert(key)) {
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

//! Answers queries from zone files. If a CNAME leads into the catalog, the records of the catalog follow. For a client
//! that asks for recursion, every other target and a delegated name are resolved like a new query.

use std::mem;

use super::{
    AnswerContext, CatalogZones, NOT_READY, Name, ResponseLimits, View, WaitsFor,
    chase::{INSTANCES_MAX, INVALID_ZONE, NO_REPLICA, without_root},
};
use crate::{
    outage::CatalogState,
    protocol::{
        AA, Answer, Data, Ede, Owner, QUESTION_AT, Query, Rcode, Record, TC,
        message::kind,
        record_writer::RecordWriter,
        response_writer::{put_question, put_refusal},
        wire,
    },
    select::plan::TOO_FEW,
    zones::{End, Place, WriteOptions, Zone, ZoneAnswer, write_answer},
};

/// A query for a name in a static zone.
pub struct ZoneQuery<'a> {
    pub view: &'a View<'a>,
    pub query: &'a Query<'a>,
    pub name: &'a Name<'a>,
    pub catalog_zones: &'a CatalogZones,
    pub limits: &'a ResponseLimits,
    /// The query as the catalog needs it, if a CNAME leads into the catalog. `None` if there is no catalog.
    pub context: Option<AnswerContext<'a>>,
    /// Whether the catalog has a PTR record at this name or below it. Then the name exists, even if the zone
    /// does not have it.
    pub exists: bool,
}

pub const TOO_MANY_ALIASES: Ede =
    Ede { code: 0, text: "the CNAME records are a loop, or there are too many" };

/// What a response needs after the records of the zone files.
enum Step {
    Finish,
    /// The records that the catalog has for `name`, which is at the position `at` of the message.
    AddTarget {
        found: Answer,
        name: Vec<u8>,
        at: usize,
    },
    /// The response to a new query for `name`. It replaces the referral that begins at `referral_at`.
    Resolve {
        name: Vec<u8>,
        referral_at: Option<usize>,
    },
    WaitForCatalog,
    Fail(Ede),
}

impl ZoneQuery<'_> {
    /// Writes the response to `out`, or returns what it has to wait for. `zone` is `None` if its file has
    /// errors.
    pub fn write_response(
        self,
        zone: Option<&Zone>,
        random: &mut fastrand::Rng,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        let ZoneQuery { view, query, name, limits, .. } = self;
        let Some(zone) = zone else {
            put_refusal(out, query, limits, Rcode::ServFail, 0, Some(INVALID_ZONE));
            return None;
        };
        if kind::TRANSFERS.contains(&query.qtype) {
            put_refusal(out, query, limits, Rcode::NotImp, AA, None);
            return None;
        }
        put_question(out, query, limits, Rcode::NoError, 0);
        let opt_bytes = limits.opt.map_or(0, |opt| opt.bytes());
        let options = WriteOptions {
            bytes_max: limits.bytes_max - opt_bytes,
            compress: !view.settings.disable_compression,
        };
        let mut response = write_answer(view.zones, zone, name, query.qtype, options, random, out);
        if response.rcode == Rcode::NxDomain && self.exists {
            response.rcode = Rcode::NoError;
        }

        let mut ede = None;
        match self.next_step(mem::replace(&mut response.end, End::Inside), random) {
            Step::Finish => {}
            Step::AddTarget { mut found, name, at } => {
                found.resolve(vec![]);
                add_target_records(&found, &name, at, options, &mut response, out);
                ede = found.ede.filter(|ede| *ede == TOO_FEW && out.len() + ede.bytes() <= options.bytes_max);
            }
            Step::Resolve { name, referral_at } => {
                out.truncate(referral_at.unwrap_or(out.len()));
                return Some(wait_for_target(name, response.counts[0], out));
            }
            Step::WaitForCatalog => return Some(WaitsFor::CompleteCatalog { has_alternative: false }),
            Step::Fail(ede) => {
                out.clear();
                put_refusal(out, query, limits, Rcode::ServFail, 0, Some(ede));
                return None;
            }
        }

        out[2] |= if response.authoritative { AA } else { 0 } | if response.is_truncated { TC } else { 0 };
        out[3] |= response.rcode as u8;
        let [answers, authority, mut additional] = response.counts;
        if let Some(opt) = &limits.opt {
            wire::put_opt(out, opt, response.rcode, ede);
            additional += 1;
        }
        for (section, count) in [answers, authority, additional].into_iter().enumerate() {
            wire::put_count(out, section + 1, count);
        }
        None
    }

    /// Decides how a response continues where the zone files end.
    fn next_step(&self, end: End, random: &mut fastrand::Rng) -> Step {
        let ZoneQuery { view, query, limits, .. } = self;
        let may_recurse = query.rd && limits.allows_recursion();
        match end {
            End::Delegated { name, referral_at } if may_recurse && self.has_servers(&name) => {
                Step::Resolve { name, referral_at: Some(referral_at) }
            }
            End::Loop if may_recurse => Step::Fail(TOO_MANY_ALIASES),
            End::InvalidZone if may_recurse => Step::Fail(INVALID_ZONE),
            End::Inside | End::Delegated { .. } | End::Loop | End::InvalidZone => Step::Finish,
            End::Outside { name, .. } if query.rd && self.is_unreachable(&name) => Step::Fail(NOT_READY),
            End::Outside { name, at } => {
                let found = self.context.as_ref().and_then(|context| cname_target(context, &name, random));
                let is_missing = found.as_ref().is_some_and(|found| found.rcode == Some(Rcode::NxDomain));
                if is_missing && view.state == CatalogState::Incomplete {
                    Step::WaitForCatalog
                } else if query.rd && self.must_ask_others(&name, found.as_ref()) {
                    Step::Resolve { name, referral_at: None }
                } else {
                    found.map_or(Step::Finish, |found| Step::AddTarget { found, name, at })
                }
            }
        }
    }

    /// Returns whether this agent knows servers to ask for a delegated name.
    fn has_servers(&self, name: &[u8]) -> bool {
        let ZoneQuery { view, query, .. } = self;
        let has_glue = || view.zones.place_of(&Name::new(name), query.qtype) != Place::Delegated(Vec::new());
        query.is_whole()
            && !kind::NEVER_FORWARDED.contains(&query.qtype)
            && (view.settings.recursion.resolves(name) || has_glue())
    }

    /// Returns whether a name needs the catalog, although this agent has none, is not loading one, and cannot ask a server.
    fn is_unreachable(&self, name: &[u8]) -> bool {
        self.context.is_none()
            && self.view.state != CatalogState::Incomplete
            && self.catalog_zones.split(&Name::new(name)).is_some()
    }

    /// Returns whether servers, the fallback or recursors may know more about the target of a CNAME. `own` is the
    /// response of the catalog.
    fn must_ask_others(&self, target: &[u8], own: Option<&Answer>) -> bool {
        let settings = self.view.settings;
        let may_recurse = self.limits.allows_recursion();
        match own {
            Some(own) if !own.unresolved.is_empty() => may_recurse || !settings.fallback.is_empty(),
            Some(own) if own.rcode == Some(Rcode::NxDomain) => !settings.fallback.is_empty(),
            Some(own) => own.ede == Some(NO_REPLICA),
            None if self.catalog_zones.split(&Name::new(target)).is_some() => true,
            None => may_recurse && !settings.recursion.recursors_for(target).is_empty(),
        }
    }
}

/// Defers a query until `name` is resolved. `out` has the response with the aliases that lead to it, and is cleared.
fn wait_for_target(name: Vec<u8>, aliases: u16, out: &mut Vec<u8>) -> WaitsFor {
    if aliases == 0 {
        out.clear();
        return WaitsFor::Recursors;
    }
    out[2] |= AA;
    wire::put_count(out, 1, aliases);
    let head = out.clone();
    out.clear();
    WaitsFor::Target { head, name }
}

/// Returns the response for the target of a CNAME, with all names written in full. `None` if the catalog of this agent
/// cannot answer it.
fn cname_target(context: &AnswerContext, host: &[u8], random: &mut fastrand::Rng) -> Option<Answer> {
    if context.is_without_catalog {
        return None;
    }
    let name = Name::new(host);
    let depth = context.zones.split(&name)?;
    let own = without_root(host);
    let mut found = context.look_up_own(&own, context.qtype, INSTANCES_MAX, random)?;
    context.resolve_own_hosts(&mut found, random);
    found.texts.clear();
    let zone = without_root(&host[name.offset(depth)..]);
    let records = found.items.iter_mut().map(|item| &mut item.record).chain(&mut found.authority);
    records.for_each(|record| record.write_in_full(&own, &zone));
    found.unresolved.iter_mut().for_each(|host| host.owner.write_in_full(&own, &zone));
    Some(found)
}

/// Adds the records of a CNAME's target to the message, which contains the name of the target at `at`.
fn add_target_records(
    found: &Answer,
    host: &[u8],
    at: usize,
    options: WriteOptions,
    response: &mut ZoneAnswer,
    out: &mut Vec<u8>,
) {
    let mut writer = RecordWriter::new(options.compress, QUESTION_AT);
    writer.add_known_name(Owner::Elsewhere(without_root(host)), at);
    let items = found.items.iter().map(|item| (0, &item.record));
    for (section, record) in items.chain(found.authority.iter().map(|record| (1, record))) {
        let length = out.len();
        writer.put_record(out, record);
        if out.len() > options.bytes_max {
            out.truncate(length);
            response.is_truncated = true;
            return;
        }
        response.counts[section] += 1;
    }
    response.rcode = found.rcode.unwrap_or(Rcode::NoError);
}

impl Record {
    /// Replaces references to the queried name and its zone by the complete names `host` and `zone`.
    fn write_in_full(&mut self, host: &[u8], zone: &[u8]) {
        self.owner.write_in_full(host, zone);
        match &mut self.data {
            Data::Srv { target: name, .. }
            | Data::Cname(name)
            | Data::Ns(name)
            | Data::Ptr(name)
            | Data::Soa { servers: name, .. } => name.write_in_full(host, zone),
            Data::Address(_) | Data::Meta { .. } | Data::Whole { .. } => {}
        }
    }
}

impl Owner {
    fn write_in_full(&mut self, host: &[u8], zone: &[u8]) {
        *self = match self {
            Owner::Question => Owner::Elsewhere(host.to_vec()),
            Owner::Zone => Owner::Elsewhere(zone.to_vec()),
            Owner::InZone(labels) => Owner::Elsewhere([labels, zone].concat()),
            Owner::Elsewhere(_) => return,
        };
    }
}

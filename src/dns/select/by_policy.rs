//! Answers queries for the services that have a policy: `lictor-min-healthy` or `lictor-datacenters`.

use std::mem;

use super::{
    Rules,
    enough::{Collector, used},
    margin::Supply,
    part::Gathered,
    plan::{Drawing, Place, Plan},
    rules::{Splits, policy_in},
};
use crate::{
    explain::trace::{ShareNote, Trace},
    protocol::{AA, Answer, Ede, Rcode, response_writer::put_refusal},
    respond::{
        AnswerContext, CatalogLookup, CatalogQuery, Forwarding, Lookup, Progress, Responder, ResponseLimits,
        View, WaitsFor, chase::without_replica,
    },
    settings::PartKind,
};
use lictor_catalog::{AnswerRank, Catalog, DnsPolicy};

const DATACENTER_UNREACHABLE: Ede = Ede { code: 22, text: "no server of a datacenter of this name responds" };
/// Maximum number of times that a query waits for other datacenters: once for its own instances, and once for its
/// failover. After that, further ones count as unreachable.
pub(super) const ROUNDS_MAX: u8 = 2;
/// A client that follows a name gets all its instances.
const ALL_INSTANCES: usize = 1 << 24;

impl Responder {
    /// Writes the response, or returns what it has to wait for. `None` if the policy does not change the response.
    #[inline(never)]
    pub(crate) fn answer_by_policy(
        &mut self,
        request: &CatalogLookup,
        (catalog, policy, rules): (&Catalog, &DnsPolicy, Option<Rules>),
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<Progress> {
        let CatalogLookup { view, catalog_query, lookup, .. } = *request;
        let mut context = request.context(catalog, &self.zones, self.forwarding, limits);
        context.has_second_targets = self.recording.is_none();
        let context = &context;

        // Plans the response. Other datacenters may have to send their parts first.
        let only =
            rules.zip(self.recording.as_mut()).and_then(|(rules, recording)| recording.add_rules(rules));
        let seed = self.gathered.seed.unwrap_or_else(|| self.random.u64(..));
        let splits =
            if self.trace.is_some() { Splits::All } else { only.map_or(Splits::Drawn(seed), Splits::One) };
        let gathered = &self.gathered;
        let may_wait = !matches!(self.forwarding, Forwarding::Failed(_)) && gathered.rounds < ROUNDS_MAX;
        let mut collector =
            Collector { context, lookup, policy, rules, gathered, may_wait, missing: Vec::new() };
        let (plans, missing) = (collector.plans(splits), collector.missing);
        if !missing.is_empty() {
            let gathered = Gathered { missing, seed: Some(seed), ..mem::take(&mut self.gathered) };
            return Some(Progress::Deferred(WaitsFor::Parts(Box::new(gathered))));
        }
        if let Some(recording) = &mut self.recording {
            let CatalogQuery { name, depth, source, .. } = *catalog_query;
            for own in plans.iter().flat_map(Plan::groups).filter_map(|(group, _)| group.context(context)) {
                let view = View { catalog: Some(own.catalog), target: own.target, ..*view };
                let other = (!own.is_in_own_datacenter()).then(|| own.datacenter.name());
                recording.add_read((&view, other), (name, depth), lookup, source);
            }
        }

        // Leaves the usual cases to the usual code.
        let used = used(&plans, only.is_none() || rules.is_some_and(|rules| rules.route.splits.len() == 1));
        if let Some(trace) = &mut self.trace
            && !trace_plans(trace, (context, lookup), (policy, rules), &plans)
        {
            return None;
        }
        match used {
            [] if plans.iter().any(Plan::lacks_datacenter) => {
                put_refusal(
                    out,
                    catalog_query.query,
                    limits,
                    Rcode::ServFail,
                    AA,
                    Some(DATACENTER_UNREACHABLE),
                );
                return Some(Progress::Written);
            }
            [] => return None,
            [plan] if plan.is_usual() && self.trace.is_none() => {
                let target = &rules?.route.splits.get(plan.split?)?.target;
                return Some(self.answer_from(request, Some(target), None, limits, out));
            }
            _ => {}
        }

        let answers_max = request.answers_max(limits);
        let instances_max = match self.recording {
            Some(_) => ALL_INSTANCES,
            None if request.is_for_addresses() => context.items_max.min(answers_max),
            None => context.items_max,
        };
        let is_stale = view.is_stale() || context.is_corrected(lookup, &mut self.texts);
        let drawing = Drawing { context, lookup, policy, instances_max, is_stale, resolves_hosts: true };
        let answer = drawing.answer(used, &mut self.random);
        if let Some(recording) = &mut self.recording {
            recording.add_answer(&answer);
        }
        Some(
            request
                .write_answer(answer, answers_max, limits, out)
                .map_or(Progress::Written, Progress::Deferred),
        )
    }

    /// Keeps the part that another agent has asked for. The response itself has no records.
    #[cold]
    pub(crate) fn answer_with_part(
        &mut self,
        request: &CatalogLookup,
        (catalog, kind): (&Catalog, PartKind),
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let mut context = request.context(catalog, &self.zones, self.forwarding, limits);
        // Without rules, the target only names the datacenter. That of a datacenter which does not exist has no name.
        context.target = context.target.filter(|target| kind.has_rules || target.datacenter.is_empty());
        let mut part = context.part(request.lookup, kind.has_failing, &mut self.random);
        part.is_stale = request.view.is_stale() || context.is_corrected(request.lookup, &mut self.texts);
        self.part = Some(Box::new(part));
        put_refusal(out, request.catalog_query.query, limits, Rcode::NoError, AA, None);
        Progress::Written
    }
}

impl AnswerContext<'_> {
    /// Returns the answer for the target of a CNAME or a host name. Other datacenters need a replica. `None` if no policy
    /// changes it.
    pub(crate) fn draw_by_policy(
        &self,
        rules: Option<Rules>,
        lookup: &Lookup,
        instances_max: usize,
        random: &mut fastrand::Rng,
    ) -> Option<Answer> {
        let (context, policy) = (self, &**policy_in(self.catalog, self.name, lookup)?);
        let gathered = &Gathered::default();
        let mut collector =
            Collector { context, lookup, policy, rules, gathered, may_wait: false, missing: Vec::new() };
        let plans = collector.plans(Splits::Drawn(random.u64(..)));
        match used(&plans, true) {
            [] => plans.iter().any(Plan::lacks_datacenter).then(without_replica),
            [plan] if plan.is_usual() => {
                let target = Some(plan.own[0].source.target?);
                Some(AnswerContext { target, ..*self }.draw(lookup, instances_max, random))
            }
            used => {
                let drawing = Drawing {
                    context,
                    lookup,
                    policy,
                    instances_max,
                    is_stale: false,
                    resolves_hosts: false,
                };
                Some(drawing.answer(used, random))
            }
        }
    }
}

/// Records the numbers of all plans. If the policy changes the response, also records their instances, and returns `true`.
#[cold]
fn trace_plans(
    trace: &mut Trace,
    (context, lookup): (&AnswerContext, &Lookup),
    (policy, rules): (&DnsPolicy, Option<Rules>),
    plans: &[Plan],
) -> bool {
    let has_healthy = plans.iter().any(|plan| plan.healthy() > 0);
    for plan in plans {
        let subset = plan.own[0].source.target.map(|target| &target.subset).filter(|name| !name.is_empty());
        let start = subset.map_or(String::new(), |name| format!("in the subset {name}, "));
        let is_skipped = has_healthy && plan.healthy() == 0;
        let share = match plan.describe_share(policy) {
            Some(_) if is_skipped => Some("no instance is healthy, so the other splits get its share".into()),
            share => share,
        };
        let is_too_few = plan.supply != Supply::Enough && plan.total() > 0;
        trace.shares.extend(share.map(|text| ShareNote { text: format!("{start}{text}"), is_too_few }));
        let others = plan.describe_datacenters().into_iter();
        trace
            .shares
            .extend(others.map(|text| ShareNote { text: format!("{start}{text}"), is_too_few: false }));
    }
    if let (None, Lookup::Service { service, .. }) = (rules, lookup)
        && let Some(resolver) = context.catalog.service_resolver(&context.text(service))
        && !resolver.failover.is_empty()
    {
        let text = "the Failover of the resolver adds nothing, because the service lacks lictor-dns".into();
        trace.shares.push(ShareNote { text, is_too_few: false });
    }
    let is_used = |plan: &&Plan| plan.healthy() > 0 || !has_healthy && !plan.is_empty();
    if plans.iter().filter(is_used).all(Plan::is_usual) {
        return false;
    }
    let start = trace.start_policy(context.catalog, rules.map(|rules| rules.route));
    for plan in plans {
        for (group, worst) in plan.groups() {
            match group.context(context) {
                Some(own) => {
                    trace.add_group(&own, lookup, if is_used(&plan) { worst } else { AnswerRank::Healthy })
                }
                None if matches!(group.place, Place::Part(_)) => trace.add_part(start),
                None => {}
            }
        }
    }
    trace.end_rules(start);
    true
}

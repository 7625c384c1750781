//! The instances that the policy of a service selects for a name: their records, and their numbers in words.

use std::sync::Arc;

use super::{
    datacenters::Datacenter,
    margin::{HOLD_TIME, Supply, TOO_FEW_TTL_SECS},
    part::{Part, RANKS, merge},
    rules::Source,
};
use crate::{
    protocol::{Answer, Ede},
    respond::{
        AnswerContext, Lookup,
        request::{STALE, mark_stale},
    },
};
use lictor_catalog::{AnswerRank, Catalog, DnsPolicy};

/// The instances for a name without traffic rules, or for one split.
pub struct Plan<'a> {
    /// Position of the split.
    pub split: Option<usize>,
    /// The instances of the name itself: those of its target, and then those in the datacenters of the policy.
    pub own: Vec<Group<'a>>,
    /// The groups of the failover whose healthy instances are added.
    pub failover: Vec<Group<'a>>,
    /// The supply of healthy instances in `own`.
    pub supply: Supply,
    /// The worst rank of the instances in `own` that responses contain.
    pub worst: AnswerRank,
}

/// The instances of one target in one datacenter.
pub struct Group<'a> {
    pub source: Source<'a>,
    pub place: Place<'a>,
    /// Number of the instances with each of the [`RANKS`], and then of those that have shut down.
    pub counts: [usize; 4],
    /// Whether the data of another datacenter may be outdated.
    pub is_stale: bool,
    /// Number of its healthy instances without which the name would still have enough.
    pub spare: usize,
}

/// Where this agent has the instances of a group from.
pub enum Place<'a> {
    Here,
    Replica(&'a Datacenter, Arc<Catalog>),
    Part(&'a Part),
    Unreachable,
    /// No datacenter has this name.
    Missing,
}

pub const TOO_FEW: Ede = Ede { code: 0, text: "too few instances are healthy" };
const STALE_AND_TOO_FEW: Ede =
    Ede { text: "the catalog may lack recent changes, and too few instances are healthy", ..STALE };

impl<'a> Plan<'a> {
    /// Returns the number of the name's own instances with this rank.
    pub fn count(&self, answer_rank: AnswerRank) -> usize {
        self.own.iter().map(|group| group.counts[answer_rank as usize]).sum()
    }

    /// Returns the number of the name's own instances that are not in maintenance.
    pub fn total(&self) -> usize {
        self.own.iter().flat_map(|group| group.counts).sum()
    }

    /// Returns the number of the healthy instances, including those of the failover.
    pub fn healthy(&self) -> usize {
        self.groups().map(|(group, _)| group.counts[0]).sum()
    }

    /// Divides the healthy instances beyond the minimum of the policy among the groups of this datacenter.
    pub fn with_spare_instances(mut self, policy: &DnsPolicy) -> Self {
        let spare = self.healthy().saturating_sub(policy.healthy_min(self.total()));
        let all = self.own.iter_mut().chain(&mut self.failover);
        let here =
            Vec::from_iter(all.filter(|group| matches!(group.place, Place::Here) && group.counts[0] > 0));
        let share = spare / here.len().max(1);
        here.into_iter().for_each(|group| group.spare = share);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.returned().next().is_none()
    }

    /// Returns whether the response equals that of a service without a policy.
    pub fn is_usual(&self) -> bool {
        self.supply == Supply::Enough && matches!(self.own[..], [Group { place: Place::Here, .. }])
    }

    /// Returns whether a datacenter of the policy does not respond.
    pub fn lacks_datacenter(&self) -> bool {
        self.own.iter().skip(1).any(|group| matches!(group.place, Place::Unreachable))
    }

    /// Returns all groups, each with the worst rank of its instances in responses.
    pub fn groups(&self) -> impl Iterator<Item = (&Group<'a>, AnswerRank)> {
        let own = self.own.iter().map(|group| (group, self.worst));
        own.chain(self.failover.iter().map(|group| (group, AnswerRank::Healthy)))
    }

    /// Returns each group with each rank of which responses contain an instance.
    fn returned(&self) -> impl Iterator<Item = (&Group<'a>, AnswerRank)> {
        self.groups().flat_map(|(group, worst)| {
            let is_returned = move |answer_rank: &AnswerRank| {
                *answer_rank <= worst && group.counts[*answer_rank as usize] > 0
            };
            RANKS.into_iter().filter(is_returned).map(move |answer_rank| (group, answer_rank))
        })
    }

    /// Describes the share of healthy instances, and what follows from it. `None` if the policy names no share.
    pub fn describe_share(&self, policy: &DnsPolicy) -> Option<String> {
        let (healthy, total, percent) =
            (self.count(AnswerRank::Healthy), self.total(), policy.healthy_percent_min);
        let needed = policy.healthy_min(total);
        let counts = format!("{healthy} of {total}, and lictor-min-healthy = {percent}% needs {needed}");
        let state = match self.supply {
            _ if percent == 0 => return None,
            Supply::Enough => return Some(format!("enough instances are healthy: {counts}")),
            Supply::TooFew => "too few instances are healthy:".into(),
            Supply::Recovering => {
                format!("too few instances were healthy in the last {} s: now", HOLD_TIME.as_secs())
            }
        };
        let of = |answer_rank| if answer_rank <= self.worst { self.count(answer_rank) } else { 0 };
        let added = [
            (self.healthy() - healthy, "of the failover"),
            (of(AnswerRank::Failing), "failing"),
            (of(AnswerRank::OnFailedHost), "on failed hosts"),
        ];
        let added =
            added.iter().filter(|(count, _)| *count > 0).map(|(count, kind)| format!("{count} {kind}"));
        let added = Vec::from_iter(added).join(", ");
        Some(format!("{state} {counts}; responses add {}", if added.is_empty() { "none" } else { &added }))
    }

    /// Describes what each other datacenter contributes.
    pub fn describe_datacenters(&self) -> Vec<String> {
        let own = self.own.iter().skip(1).map(|group| (group, "lictor-datacenters"));
        let describe = |(group, key): (&Group, &str)| {
            let name = group.source.datacenter?;
            Some(match (&group.place, group.counts[0]) {
                (Place::Unreachable, _) => format!("{key} names {name}, which does not respond"),
                (Place::Missing, _) => format!("{key} names {name}, but no datacenter has this name"),
                (_, 1) => format!("{key} adds 1 healthy instance in {name}"),
                (_, count) => format!("{key} adds {count} healthy instances in {name}"),
            })
        };
        own.chain(self.failover.iter().map(|group| (group, "the failover"))).filter_map(describe).collect()
    }
}

impl Group<'_> {
    /// Returns this group if its healthy instances may be dead by now. An unreachable one takes its place.
    pub fn take_outdated(&mut self) -> Option<Self> {
        let unreachable = Group { place: Place::Unreachable, counts: [0; 4], ..*self };
        (self.is_stale && self.counts[0] > 0).then(|| std::mem::replace(self, unreachable))
    }

    /// Returns the context for the instances of this group. `None` if this agent has no catalog with them.
    pub fn context<'c>(&'c self, of_name: &AnswerContext<'c>) -> Option<AnswerContext<'c>> {
        let context = AnswerContext { target: self.source.target, ..*of_name };
        match &self.place {
            Place::Here => Some(AnswerContext { spare_instances: Some(self.spare), ..context }),
            Place::Replica(other, catalog) => Some(AnswerContext {
                hosts: catalog,
                is_former: false,
                ..context.in_datacenter(other, catalog)
            }),
            Place::Part(_) | Place::Unreachable | Place::Missing => None,
        }
    }
}

/// How the answer for some plans is built.
pub struct Drawing<'a> {
    pub context: &'a AnswerContext<'a>,
    pub lookup: &'a Lookup,
    pub policy: &'a DnsPolicy,
    pub instances_max: usize,
    /// Whether the catalog of the queried name may be outdated.
    pub is_stale: bool,
    /// Whether host names in the zones of this agent are resolved. Not so for a name that is itself such a host name.
    pub resolves_hosts: bool,
}

impl Drawing<'_> {
    /// Returns the marked answer with the instances of these plans.
    pub fn answer(&self, plans: &[Plan], random: &mut fastrand::Rng) -> Answer {
        let (mut answers, mut is_stale) =
            (Vec::new(), self.is_stale || plans.iter().any(Plan::lacks_datacenter));
        for (group, answer_rank) in plans.iter().flat_map(Plan::returned) {
            let answer = match (&group.place, group.context(self.context)) {
                (Place::Part(part), _) => part.answers[answer_rank as usize].clone(),
                (_, None) => continue,
                (_, Some(context)) => {
                    let mut answer = context.draw_rank(self.lookup, answer_rank, self.instances_max, random);
                    if self.resolves_hosts {
                        context.resolve_own_hosts(&mut answer, random);
                    }
                    answer
                }
            };
            is_stale |= group.is_stale;
            answers.push((group.counts[answer_rank as usize], answer));
        }
        let mut answer = merge(answers, self.instances_max + 1, random);
        if answer.items.is_empty() {
            answer.authority = self.context.no_data().authority;
        }
        if is_stale {
            mark_stale(&mut answer);
        }
        if self.policy.healthy_percent_min > 0 && plans.iter().any(|plan| plan.supply != Supply::Enough) {
            answer.ede = Some(if is_stale { STALE_AND_TOO_FEW } else { TOO_FEW });
            answer.limit_ttl(TOO_FEW_TTL_SECS);
        }
        answer
    }
}

//! Counts and draws the instances of a name by their rank, from precomputed tables.

use super::part::{Part, RANKS};
use crate::{
    fast,
    outage::Candidates,
    protocol::Answer,
    respond::{AnswerContext, Lookup},
};
use lictor_catalog::{AnswerRank, ServiceEntry};

impl AnswerContext<'_> {
    /// Returns the number of the instances with each of the [`RANKS`], and then of those that have shut down.
    pub(crate) fn count_ranks(&self, lookup: &Lookup) -> [usize; 4] {
        let only_passing = self.is_only_passing();
        let counts = self.with_instances(lookup, |service, [_, tag]| {
            let counter = fast::Counter::new(service, tag, self.addresses, only_passing);
            let all = counter.count(service);
            [AnswerRank::Healthy, AnswerRank::Failing, AnswerRank::OnFailedHost, AnswerRank::ShutDown].map(
                |answer_rank| match answer_rank {
                    AnswerRank::Healthy => all.healthy,
                    _ if all.healthy == all.total => 0,
                    _ => {
                        counter
                            .count(&fast::subset(
                                service,
                                fast::Selection::AnswerRank(answer_rank, only_passing),
                            ))
                            .total
                    }
                },
            )
        });
        counts.unwrap_or_default()
    }

    /// Returns the records of about `instances_max` instances with one rank. Host names are not resolved.
    pub(crate) fn draw_rank(
        &self,
        lookup: &Lookup,
        answer_rank: AnswerRank,
        instances_max: usize,
        random: &mut fastrand::Rng,
    ) -> Answer {
        let answer = self.with_instances(lookup, |service, [name, tag]| {
            let wanted = self.wanted(name, tag);
            let mut draw = |candidates: Candidates, wanted: &fast::Wanted| {
                let kind = fast::Kind::new(self.qtype);
                let drawn =
                    fast::draw(candidates.judged, wanted, kind, self.addresses, instances_max, random);
                Some(self.drawn_answer(drawn, wanted.ttl_secs))
            };
            if answer_rank == AnswerRank::Healthy {
                self.without_silent(Candidates::only(service), (Some(lookup), self.criteria()), &wanted, draw)
            } else {
                let selection = fast::Selection::AnswerRank(answer_rank, self.is_only_passing());
                draw(Candidates::only(&fast::subset(service, selection)), &wanted)
            }
        });
        answer.flatten().unwrap_or_default()
    }

    /// Returns what this datacenter contributes to the response of an agent in another one.
    pub(crate) fn part(&self, lookup: &Lookup, has_failing: bool, random: &mut fastrand::Rng) -> Part {
        let [counts @ .., shut_down] = self.count_ranks(lookup).map(|count| count as u32);
        let mut part = Part { counts, shut_down, ..Part::default() };
        for ((answer_rank, count), answer) in RANKS.into_iter().zip(counts).zip(&mut part.answers) {
            if count > 0 && (has_failing || answer_rank == AnswerRank::Healthy) {
                *answer = self.draw_rank(lookup, answer_rank, self.items_max, random);
                self.resolve_own_hosts(answer, random);
            }
        }
        part
    }

    /// Calls `read` with the instances of the target and the port in a name, as gossip describes them, and with the
    /// queried service and tag. `None` if the catalog lacks the service.
    fn with_instances<T>(
        &self,
        lookup: &Lookup,
        read: impl FnOnce(&ServiceEntry, &[String; 2]) -> T,
    ) -> Option<T> {
        let mut texts = <[String; 2]>::default();
        let service = self.find_service(lookup, &mut texts)?;
        Some(self.with_candidates(service, Some(lookup), self.criteria(), |candidates| {
            read(candidates.judged, &texts)
        }))
    }
}

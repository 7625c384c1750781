//! Finds when `lictor-below-min = failing` has kept the failing instances of a service in DNS. It does no I/O.

use std::collections::BTreeMap;

use lictor_catalog::{AnswerRank, ChangeCause, HOST_SHUTDOWN, Level, config_entry::DnsPolicy};
use lictor_client::routes::{InstanceHistory, Outage, Period, Time};

/// The healthy share below which a service returns failing instances, by the time until which it held. 0 means never.
pub type Shares = BTreeMap<Time, u8>;

/// Sets `kept` of the first `shown` instances. The others only count.
pub fn mark(instances: &mut [InstanceHistory], shown: usize, shares: &Shares, start: Time) {
    if shares.values().all(|percent| *percent == 0) {
        return;
    }
    let mut changes = BTreeMap::from_iter(shares.keys().map(|time| (start.max(*time), Vec::new())));
    for (at, instance) in instances.iter().enumerate() {
        let outages = instance.outages.iter().flat_map(|outage| [Some(outage.from), outage.until]);
        let periods = instance.registered.iter().flat_map(|period| [period.from, period.until]);
        for time in outages.chain(periods).flatten().filter(|time| *time > start).chain([start]) {
            changes.entry(time).or_default().push((at, rank_at(instance, time)));
        }
    }

    let mut ranks = vec![AnswerRank::Withdrawn; instances.len()];
    let mut counts = [0, 0, 0, 0, instances.len()];
    for (time, changed) in changes {
        let Some((_, percent)) = shares.range(time..).find(|(until, _)| **until > time) else { break };
        for (at, answer_rank) in changed {
            counts[ranks[at] as usize] -= 1;
            counts[answer_rank as usize] += 1;
            ranks[at] = answer_rank;
        }
        let worst = worst_returned(counts, *percent);
        for (instance, answer_rank) in instances.iter_mut().zip(&ranks).take(shown) {
            let is_kept = (AnswerRank::Failing..=worst).contains(answer_rank);
            match instance.kept.last_mut().filter(|period| period.until.is_none()) {
                Some(period) if !is_kept => period.until = Some(time),
                None if is_kept => instance.kept.push(Period { from: Some(time), until: None }),
                _ => {}
            }
        }
    }
}

fn worst_returned([healthy, failing, on_failed_host, shut_down, _]: [usize; 5], percent: u8) -> AnswerRank {
    let policy = DnsPolicy { healthy_percent_min: percent, ..DnsPolicy::default() };
    let needed = policy.healthy_min(healthy + failing + on_failed_host + shut_down);
    if percent == 0 || healthy >= needed {
        AnswerRank::Healthy
    } else if healthy + failing >= needed {
        AnswerRank::Failing
    } else {
        AnswerRank::OnFailedHost
    }
}

fn rank_at(instance: &InstanceHistory, time: Time) -> AnswerRank {
    let has_time = |from, until: Option<Time>| from <= Some(time) && until.is_none_or(|until| time < until);
    if !instance.registered.iter().any(|period| has_time(period.from, period.until)) {
        return AnswerRank::Withdrawn;
    }
    let answer_rank = |outage: &Outage| match outage.cause {
        _ if outage.status != Level::Critical => AnswerRank::Healthy,
        _ if *outage.check == *HOST_SHUTDOWN => AnswerRank::ShutDown,
        ChangeCause::Maintenance => AnswerRank::Withdrawn,
        ChangeCause::Host => AnswerRank::OnFailedHost,
        _ => AnswerRank::Failing,
    };
    let outages = instance.outages.iter().filter(|outage| has_time(Some(outage.from), outage.until));
    outages.map(answer_rank).max().unwrap_or_default()
}

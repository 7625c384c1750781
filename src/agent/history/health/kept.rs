//! Finds when `lictor-below-min = failing` has kept the failing instances of a service in DNS. It does no I/O.

use std::collections::BTreeMap;

use lictor_api::http::{InstanceHistory, Outage, Period, Time};
use lictor_catalog::{ChangeCause, HOST_SHUTDOWN, Level, Standing, config_entry::DnsPolicy};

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
            changes.entry(time).or_default().push((at, standing_at(instance, time)));
        }
    }

    let mut standings = vec![Standing::Withdrawn; instances.len()];
    let mut counts = [0, 0, 0, 0, instances.len()];
    for (time, changed) in changes {
        let Some((_, percent)) = shares.range(time..).find(|(until, _)| **until > time) else { break };
        for (at, standing) in changed {
            counts[standings[at] as usize] -= 1;
            counts[standing as usize] += 1;
            standings[at] = standing;
        }
        let worst = worst_returned(counts, *percent);
        for (instance, standing) in instances.iter_mut().zip(&standings).take(shown) {
            let is_kept = (Standing::Failing..=worst).contains(standing);
            match instance.kept.last_mut().filter(|period| period.until.is_none()) {
                Some(period) if !is_kept => period.until = Some(time),
                None if is_kept => instance.kept.push(Period { from: Some(time), until: None }),
                _ => {}
            }
        }
    }
}

fn worst_returned([healthy, failing, on_failed_host, shut_down, _]: [usize; 5], percent: u8) -> Standing {
    let policy = DnsPolicy { healthy_percent_min: percent, ..DnsPolicy::default() };
    let needed = policy.healthy_min(healthy + failing + on_failed_host + shut_down);
    if percent == 0 || healthy >= needed {
        Standing::Healthy
    } else if healthy + failing >= needed {
        Standing::Failing
    } else {
        Standing::OnFailedHost
    }
}

fn standing_at(instance: &InstanceHistory, time: Time) -> Standing {
    let has_time = |from, until: Option<Time>| from <= Some(time) && until.is_none_or(|until| time < until);
    if !instance.registered.iter().any(|period| has_time(period.from, period.until)) {
        return Standing::Withdrawn;
    }
    let standing = |outage: &Outage| match outage.cause {
        _ if outage.status != Level::Critical => Standing::Healthy,
        _ if *outage.check == *HOST_SHUTDOWN => Standing::ShutDown,
        ChangeCause::Maintenance => Standing::Withdrawn,
        ChangeCause::Host => Standing::OnFailedHost,
        _ => Standing::Failing,
    };
    let outages = instance.outages.iter().filter(|outage| has_time(Some(outage.from), outage.until));
    outages.map(standing).max().unwrap_or_default()
}

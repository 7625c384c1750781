//! Limits the rate of new events. Each kind has its own limit, and one actor can use only a part of it. It does no I/O.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use lictor_catalog::Text;
use lictor_io::rate::{Bucket, Rate};
use lictor_rpc::{Actor, WriteEvent};

#[derive(Default)]
pub struct Limit(BTreeMap<Text, KindLimit>);

#[derive(Default)]
struct KindLimit {
    bucket: Bucket,
    /// The actors whose buckets are not full. Only admitted events add one, so the rate limits their number.
    actors: Vec<(Actor, Bucket)>,
    /// Number of the omitted events that are not reported yet, and the time of the first one.
    omitted: Option<(u64, Instant)>,
}

/// Rate of the events of one kind. Further ones are only counted.
const KIND_RATE: Rate = Rate { per_sec: 1.0, burst: 100.0 };
/// Rate of the events of one kind and one actor. Further ones are only counted.
const ACTOR_RATE: Rate = Rate { per_sec: 0.1, burst: 20.0 };
/// Time for which omitted events are counted before one event reports them.
const COUNTING_TIME: Duration = Duration::from_secs(10);

impl Limit {
    /// Returns whether an event may be recorded. Otherwise it is counted.
    pub fn admit(&mut self, event: &WriteEvent, now: Instant) -> bool {
        let KindLimit { bucket, actors, omitted } = self.0.entry(event.kind.clone()).or_default();
        actors.retain(|(_, bucket)| !bucket.wait(ACTOR_RATE.burst, ACTOR_RATE, now).is_zero());
        let position = actors.iter().position(|(actor, _)| *actor == event.actor).unwrap_or_else(|| {
            actors.push((event.actor.clone(), Bucket::default()));
            actors.len() - 1
        });
        let (_, of_actor) = &mut actors[position];
        let is_admitted = of_actor.wait(1.0, ACTOR_RATE, now).is_zero()
            && bucket.admit(KIND_RATE, Duration::ZERO, now).is_some();
        match is_admitted {
            true => of_actor.take(1.0, ACTOR_RATE, now),
            false => omitted.get_or_insert((0, now)).0 += 1,
        }
        is_admitted
    }

    /// Returns the kinds whose omitted events must be reported now, each with their number.
    pub fn take_omissions(&mut self, now: Instant) -> Vec<(Text, u64)> {
        let take = |(kind, limit): (&Text, &mut KindLimit)| {
            let (count, _) = limit.omitted.take_if(|(_, since)| *since + COUNTING_TIME <= now)?;
            Some((kind.clone(), count))
        };
        self.0.iter_mut().filter_map(take).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_from_5000_hosts_is_counted_and_spares_other_kinds() {
        let mut limit = Limit::default();
        let now = Instant::now();
        let event = |kind: &str, host: u32| {
            let actor = Actor { accessor: None, host: host.to_string().into() };
            WriteEvent { kind: kind.into(), actor, ..WriteEvent::default() }
        };
        assert_eq!((0..5000).filter(|host| limit.admit(&event("session", *host), now)).count(), 100);
        assert!(limit.0["session"].actors.len() <= 101);
        assert!(limit.admit(&event("restore", 0), now));
        assert!(limit.take_omissions(now).is_empty());
        assert_eq!(limit.take_omissions(now + COUNTING_TIME), [(Text::from("session"), 4900)]);
    }
}

//! Decides of which other datacenters an agent has a replica.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use lictor_catalog::Text;

/// Usage of the other datacenters, and the limit for their replicas.
pub struct Selection {
    /// Maximum size of all replicas together. Beyond it, the least used one is dropped.
    bytes_max: u64,
    usage: BTreeMap<Text, Usage>,
}

/// What is known about another datacenter.
#[derive(Clone, Debug)]
pub struct Observed {
    pub name: Text,
    /// Number of queries for its names since this agent started.
    pub queries: u64,
    /// Size of its replica. `None` if there is none.
    pub bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Start(Text),
    Drop(Text),
}

struct Usage {
    queries: u64,
    /// Number of queries in the last minutes. Earlier ones count less.
    recent: f64,
    last_query: Instant,
    /// Time before which no replica is started, because there was no space for it.
    refused_until: Option<Instant>,
    judged: Instant,
    /// Whether there was a query since it was judged before.
    is_busy: bool,
}

/// A replica without queries for this time is dropped.
const UNUSED_MAX: Duration = Duration::from_secs(3600);
/// Time after which it is tried again whether there is space for a replica.
const REFUSED_PAUSE: Duration = Duration::from_secs(3600);
/// Time after which a query counts half as much when replicas are compared.
const HALF_LIFE: Duration = Duration::from_secs(600);

impl Selection {
    pub fn new(bytes_max: u64) -> Self {
        Selection { bytes_max, usage: BTreeMap::new() }
    }

    /// Returns which replicas must be started and dropped. `observed` has all other datacenters that are known. A
    /// datacenter that is seen for the first time together with a replica counts as just queried.
    pub fn judge(&mut self, observed: &[Observed], now: Instant) -> Vec<Action> {
        self.usage.retain(|name, _| observed.iter().any(|it| it.name == *name));
        for it in observed {
            let usage = self.usage.entry(it.name.clone()).or_insert_with(|| Usage {
                queries: 0,
                recent: 0.0,
                last_query: now,
                refused_until: None,
                judged: now,
                is_busy: false,
            });
            let halves = (now - usage.judged).as_secs_f64() / HALF_LIFE.as_secs_f64();
            // The count starts again at 0 if a datacenter is removed and added.
            let queries = it.queries.saturating_sub(usage.queries);
            usage.recent = usage.recent * 0.5f64.powf(halves) + queries as f64;
            usage.is_busy = queries > 0;
            (usage.queries, usage.judged) = (it.queries, now);
            if queries > 0 {
                usage.last_query = now;
            }
        }
        let mut actions = Vec::new();
        let mut kept = Vec::new();
        for it in observed {
            let usage = &self.usage[&it.name];
            match it.bytes {
                Some(_) if now - usage.last_query >= UNUSED_MAX => {
                    actions.push(Action::Drop(it.name.clone()))
                }
                Some(bytes) => kept.push((usage.recent, bytes, it.name.clone())),
                None => {
                    let is_refused = usage.refused_until.is_some_and(|until| now < until);
                    if usage.is_busy && !is_refused && self.bytes_max > 0 {
                        actions.push(Action::Start(it.name.clone()));
                    }
                }
            }
        }
        kept.sort_by(|(a, ..), (b, ..)| b.total_cmp(a));
        let mut bytes = kept.iter().map(|(_, bytes, _)| bytes).sum::<u64>();
        while bytes > self.bytes_max
            && let Some((_, least_used, name)) = kept.pop()
        {
            bytes -= least_used;
            if let Some(usage) = self.usage.get_mut(&name) {
                usage.refused_until = Some(now + REFUSED_PAUSE);
            }
            actions.push(Action::Drop(name));
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observed(name: &str, queries: u64, bytes: Option<u64>) -> Observed {
        Observed { name: name.into(), queries, bytes }
    }

    fn start(name: &str) -> Action {
        Action::Start(name.into())
    }

    fn drop(name: &str) -> Action {
        Action::Drop(name.into())
    }

    #[test]
    fn first_query_starts_a_replica_and_an_hour_without_queries_ends_it() {
        let (mut selection, mut now) = (Selection::new(100), Instant::now());
        assert_eq!(selection.judge(&[observed("south", 0, None), observed("east", 0, None)], now), []);
        now += Duration::from_secs(5);
        let actions = selection.judge(&[observed("south", 1, None), observed("east", 0, None)], now);
        assert_eq!(actions, [start("south")]);
        for (minutes, queries, expected) in
            [(59, 1, vec![]), (2, 2, vec![]), (59, 2, vec![]), (2, 2, vec![drop("south")])]
        {
            now += Duration::from_secs(60 * minutes);
            assert_eq!(selection.judge(&[observed("south", queries, Some(10))], now), expected);
        }
        now += Duration::from_secs(5);
        assert_eq!(selection.judge(&[observed("south", 2, None)], now), []);
        assert_eq!(selection.judge(&[observed("south", 3, None)], now), [start("south")]);
    }

    #[test]
    fn least_used_replica_is_dropped_if_all_are_too_large() {
        let (mut selection, mut now) = (Selection::new(100), Instant::now());
        let many = |south, east, west| {
            [
                observed("south", south, Some(40)),
                observed("east", east, Some(40)),
                observed("west", west, Some(40)),
            ]
        };
        assert_eq!(selection.judge(&many(50, 10, 30), now), [drop("east")]);
        let mut without_east = many(50, 500, 31);
        without_east[1].bytes = None;
        now += Duration::from_secs(60);
        assert_eq!(selection.judge(&without_east, now), [], "there is no space");
        now += REFUSED_PAUSE;
        assert_eq!(selection.judge(&many(51, 502, 32), now), [drop("west")]);
    }

    #[test]
    fn stored_replica_is_kept_for_an_hour() {
        let (mut selection, now) = (Selection::new(100), Instant::now());
        assert_eq!(selection.judge(&[observed("south", 0, Some(10))], now), []);
        assert_eq!(selection.judge(&[observed("south", 0, Some(10))], now + UNUSED_MAX), [drop("south")]);
    }

    #[test]
    fn limit_of_zero_turns_replicas_off() {
        let (mut selection, now) = (Selection::new(0), Instant::now());
        assert_eq!(selection.judge(&[observed("south", 9, None)], now), []);
    }
}

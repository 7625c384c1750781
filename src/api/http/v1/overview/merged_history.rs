//! Fills the gaps in the response of one server with what the others know. It does no I/O.
//!
//! A server that catches up records changes late. So the index of a change identifies it, and its earliest time counts.

use std::collections::BTreeSet;

use serde::{Serialize, de::DeserializeOwned};

use lictor_client::routes::{EventList, Gap, HistoryEvent, InstanceHistory, InstanceList, Outage, Time};

/// A response from the history of one server.
pub trait History: Clone + Serialize + DeserializeOwned {
    /// Returns the start of that history, and its gaps.
    fn coverage(&self) -> (Time, &[Gap]);

    /// Returns the time from which this response has all changes outside the gaps, with their indexes.
    fn complete_since(&self) -> Option<Time>;

    /// Adopts what another response has in some times.
    fn adopt(&mut self, other: Self, filling: Filling);

    /// Returns the number of events.
    fn events(&self) -> usize;
}

/// What another server adds.
#[derive(Default)]
pub struct Filling {
    /// The parts of the gaps that it knows.
    known: Vec<(Time, Time)>,
    /// The gaps that it knows completely. What was recorded late in them is replaced.
    closed: Vec<(Time, Time)>,
    remaining: Vec<Gap>,
}

/// Two running servers record a change at most this many milliseconds apart.
const SKEW: i64 = 2 * Time::SECOND;

/// Fills the gaps of `base`, unless it would then have more than `limit` events.
pub fn merge<H: History>(base: H, other: H, limit: usize) -> H {
    let start = base.complete_since().zip(other.complete_since()).map(|(one, other)| one.max(other));
    let Some(start) = start else { return base };
    let filling = Filling::new(base.coverage().1, other.coverage().1, start);
    let mut merged = base.clone();
    merged.adopt(other, filling);
    if merged.events() <= limit { merged } else { base }
}

impl Filling {
    /// Both lists are sorted by their start.
    fn new(gaps: &[Gap], lacking: &[Gap], start: Time) -> Filling {
        let mut filling = Filling::default();
        for gap in gaps {
            if gap.from <= start {
                filling.remaining.push(gap.clone());
                continue;
            }
            let mut from = gap.from;
            for shared in lacking.iter().filter(|other| other.from <= gap.until && gap.from <= other.until) {
                filling.known.extend((from < shared.from).then_some((from, shared.from)));
                let until = shared.until.min(gap.until);
                filling.remaining.push(Gap {
                    from: shared.from.max(gap.from),
                    until,
                    reason: gap.reason.clone(),
                });
                from = from.max(until);
            }
            filling.known.extend((from < gap.until).then_some((from, gap.until)));
            filling.closed.extend((from == gap.from).then_some((from, gap.until)));
        }
        filling
    }

    fn knows(&self, time: Time) -> bool {
        self.known.iter().any(|(from, until)| (from.0 - SKEW..=until.0 + SKEW).contains(&time.0))
    }

    fn replaces(&self, time: Time) -> bool {
        self.closed.iter().any(|(from, until)| (*from..=*until).contains(&time))
    }
}

impl History for EventList {
    fn coverage(&self) -> (Time, &[Gap]) {
        (self.since, &self.gaps)
    }

    fn complete_since(&self) -> Option<Time> {
        let start = if self.next.is_empty() { self.since } else { self.events.first()?.time };
        self.events.iter().all(|event| event.index > 0).then_some(start)
    }

    fn adopt(&mut self, mut other: EventList, filling: Filling) {
        let key = |event: &HistoryEvent| {
            (event.index, event.node.clone(), event.instance.clone(), event.check.clone())
        };
        let exact = BTreeSet::from_iter(self.events.iter().filter(|event| !event.is_approximate).map(key));
        other.events.retain(|event| filling.knows(event.time) && !exact.contains(&key(event)));
        let adopted = BTreeSet::from_iter(other.events.iter().map(key));
        let is_late = |event: &HistoryEvent| adopted.contains(&key(event)) || filling.replaces(event.time);
        self.events.retain(|event| !event.is_approximate || !is_late(event));
        if !other.events.is_empty() {
            self.events.append(&mut other.events);
            self.events.sort_by_key(|event| event.index);
        }
        self.last_gap = filling.remaining.iter().map(|gap| gap.until.to_string()).max().unwrap_or_default();
        self.gaps = filling.remaining;
    }

    fn events(&self) -> usize {
        self.events.len()
    }
}

impl History for InstanceList {
    fn coverage(&self) -> (Time, &[Gap]) {
        (self.since, &self.gaps)
    }

    fn complete_since(&self) -> Option<Time> {
        let is_cut = self.instances.len() < self.total && !self.instances.last()?.outages.is_empty();
        let mut outages = self.instances.iter().flat_map(|instance| &instance.outages);
        (!is_cut && outages.all(|outage| outage.index > 0)).then_some(self.since)
    }

    fn adopt(&mut self, other: InstanceList, filling: Filling) {
        for instance in other.instances {
            let is_same = |own: &&mut InstanceHistory| {
                (&own.node, &own.instance, &own.service)
                    == (&instance.node, &instance.instance, &instance.service)
            };
            let mut edges =
                instance.registered.iter().flat_map(|period| [period.from, period.until]).flatten();
            let has_moved = edges.any(|time| filling.knows(time));
            match self.instances.iter_mut().find(is_same) {
                Some(own) => {
                    if has_moved {
                        own.registered = instance.registered;
                    }
                    if adopt_outages(&mut own.outages, instance.outages, &filling) {
                        own.kept = instance.kept;
                    }
                }
                None if has_moved || !instance.outages.is_empty() => self.instances.push(instance),
                None => {}
            }
        }
        self.total = self.total.max(self.instances.len());
        self.gaps = filling.remaining;
    }

    fn events(&self) -> usize {
        0
    }
}

/// Returns whether one of the other outages has begun or ended in a gap.
fn adopt_outages(own: &mut Vec<Outage>, mut others: Vec<Outage>, filling: &Filling) -> bool {
    others.retain(|outage| filling.knows(outage.from) || outage.until.is_some_and(|end| filling.knows(end)));
    for outage in &mut others {
        let key = (outage.index, outage.check.clone(), outage.changes);
        for same in own.extract_if(.., |own| (own.index, own.check.clone(), own.changes) == key) {
            outage.from = outage.from.min(same.from);
            outage.until = outage.until.into_iter().chain(same.until).min();
            outage.is_approximate &= same.is_approximate;
        }
    }
    own.retain(|outage| !outage.is_approximate || !filling.replaces(outage.from));
    let has_news = !others.is_empty();
    own.append(&mut others);
    own.sort_by_key(|outage| outage.from);
    has_news
}

//! Checks whether the history of one key is linearizable: searches for an order of its operations that explains all
//! results. It uses the algorithm of Wing and Gong, and remembers the states that it has already tried.

use std::collections::HashSet;

/// An operation of a client on the key, and its result. Each value is written only once.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    /// The value that was read, or `None` if the key did not exist.
    Read(Option<u64>),
    Write(u64),
    /// Replaces the value `from` by `to`. `done` says whether the value was replaced.
    Swap {
        from: Option<u64>,
        to: u64,
        done: bool,
    },
    Delete,
}

/// An operation that took effect at some time from `from` to `until`.
#[derive(Clone, Copy, Debug)]
pub struct Event {
    pub from: u64,
    pub until: u64,
    /// Whether the client got a response. Without one, the operation may have had no effect.
    pub confirmed: bool,
    pub operation: Operation,
}

/// Whether one order of the operations explains all their results. The events may be in any order.
pub fn is_linearizable(history: &[Event]) -> bool {
    // Most writes without a response, whose value was never read, had no effect. They are only tried if there is no
    // order without them.
    let seen: HashSet<u64> = history.iter().filter_map(|event| seen(event.operation)).collect();
    let is_seen = |event: &Event| {
        event.confirmed || written(event.operation).is_some_and(|value| seen.contains(&value))
    };
    let (likely, unlikely): (Vec<Event>, Vec<Event>) = history.iter().partition(|event| is_seen(event));
    has_valid_order(&likely) || (!unlikely.is_empty() && has_valid_order(history))
}

fn seen(operation: Operation) -> Option<u64> {
    match operation {
        Operation::Read(value) => value,
        Operation::Swap { from, done: true, .. } => from,
        _ => None,
    }
}

fn written(operation: Operation) -> Option<u64> {
    match operation {
        Operation::Write(value) | Operation::Swap { to: value, .. } => Some(value),
        Operation::Read(_) | Operation::Delete => None,
    }
}

/// Returns the value after an operation, or `None` if the result of the operation contradicts the current value.
fn after(value: Option<u64>, operation: Operation, confirmed: bool) -> Option<Option<u64>> {
    match operation {
        Operation::Read(read) => (read == value).then_some(value),
        Operation::Write(written) => Some(Some(written)),
        Operation::Delete => Some(None),
        // Without a response, the result is determined by the current value.
        Operation::Swap { from, to, .. } if !confirmed => Some(if from == value { Some(to) } else { value }),
        Operation::Swap { from, to, done: true } => (from == value).then_some(Some(to)),
        Operation::Swap { from, done: false, .. } => (from != value).then_some(value),
    }
}

fn has_valid_order(history: &[Event]) -> bool {
    let mut events = history.to_vec();
    events.sort_by_key(|event| event.from);
    let mut tried = HashSet::new();
    let mut ways = vec![(Done::default(), None)];
    while let Some((done, value)) = ways.pop() {
        let left = || (done.all_before..events.len()).filter(|at| !done.has(*at));
        let Some(first_end) = left().filter(|at| events[*at].confirmed).map(|at| events[at].until).min()
        else {
            return true;
        };
        let newest = done.last().map_or(0, |at| events[at].from);
        // An operation that started after the end of another one must come after it. An operation without a response
        // takes effect before its `until`, or never.
        for at in left().take_while(|at| events[*at].from < first_end) {
            let event = events[at];
            if !event.confirmed && event.until < newest {
                continue;
            }
            let Some(next) = after(value, event.operation, event.confirmed) else { continue };
            let way = (done.with(at), next);
            if tried.insert(way.clone()) {
                ways.push(way);
            }
        }
    }
    false
}

/// Events that are already in the order: all before `all_before`, and those in `beyond`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Done {
    all_before: usize,
    beyond: Vec<usize>,
}

impl Done {
    fn has(&self, at: usize) -> bool {
        at < self.all_before || self.beyond.binary_search(&at).is_ok()
    }

    fn last(&self) -> Option<usize> {
        self.beyond.last().copied().or(self.all_before.checked_sub(1))
    }

    fn with(&self, at: usize) -> Done {
        let mut done = self.clone();
        let place = done.beyond.partition_point(|other| *other < at);
        done.beyond.insert(place, at);
        let run =
            done.beyond.iter().zip(done.all_before..).take_while(|(other, next)| *other == next).count();
        done.beyond.drain(..run);
        done.all_before += run;
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each event has `from`, `until` and the operation. If `until` is 0 or negative, there was no response. The
    /// operation may then take effect at any time, or until the absolute value.
    fn holds(history: &[(u64, i64, Operation)]) -> bool {
        let event = |(from, until, operation): &(u64, i64, Operation)| Event {
            from: *from,
            until: if *until == 0 { u64::MAX } else { until.unsigned_abs() },
            confirmed: *until > 0,
            operation: *operation,
        };
        is_linearizable(&history.iter().map(event).collect::<Vec<_>>())
    }

    const fn swap(from: u64, to: u64, done: bool) -> Operation {
        Operation::Swap { from: Some(from), to, done }
    }

    #[test]
    fn linearizable_histories_are_accepted() {
        use Operation::*;
        assert!(holds(&[]));
        assert!(holds(&[(1, 2, Write(1)), (3, 4, Read(Some(1))), (5, 6, Delete), (7, 8, Read(None))]));
        assert!(
            holds(&[(1, 9, Write(1)), (2, 3, Read(None)), (4, 5, Read(Some(1)))]),
            "a write can take effect at any time before its response"
        );
        assert!(
            holds(&[(1, 0, Write(1)), (5, 6, Read(None)), (7, 8, Read(Some(1)))]),
            "a write without a response can take effect later"
        );
        assert!(holds(&[(1, 2, Write(1)), (3, 4, swap(1, 2, true)), (3, 5, swap(1, 3, false))]));
        assert!(
            holds(&[(1, 2, Write(1)), (3, 0, Delete), (4, 5, swap(1, 2, false))]),
            "only the delete explains the failed swap"
        );
        assert!(
            holds(&[(1, 2, Write(1)), (3, -9, Delete), (7, 8, Read(None))]),
            "the delete took effect before its end"
        );
    }

    #[test]
    fn other_histories_are_rejected() {
        use Operation::*;
        assert!(!holds(&[(1, 2, Write(1)), (3, 4, Read(None))]), "the read returned an old value");
        assert!(!holds(&[(1, 2, Write(1)), (3, 4, Write(2)), (5, 6, Read(Some(1)))]));
        assert!(
            !holds(&[(1, 9, Write(1)), (2, 3, Read(Some(1))), (4, 5, Read(None))]),
            "a later read returned an older value"
        );
        assert!(
            !holds(&[(1, 2, Write(1)), (3, 4, swap(1, 2, true)), (3, 5, swap(1, 3, true))]),
            "a lost update"
        );
        assert!(!holds(&[(1, 2, Write(1)), (3, 4, swap(1, 2, false))]), "nothing explains the failed swap");
        assert!(
            !holds(&[(5, 0, Write(1)), (1, 2, Read(Some(1)))]),
            "the value was read before it was written"
        );
        let late = [(1, 2, Write(1)), (3, -5, Delete), (7, 8, Read(Some(1))), (9, 10, Read(None))];
        assert!(!holds(&late), "the delete took effect after its end");
    }
}

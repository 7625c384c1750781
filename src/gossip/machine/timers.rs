//! Timers of the state machine, in one queue.

use std::{
    cmp::{Ordering, Reverse},
    collections::BinaryHeap,
    time::{Duration, Instant},
};

use foca::Timer;

use crate::identity::Id;

/// What to do when a timer is due.
#[derive(Debug)]
pub(super) enum TimerEvent {
    Foca(Timer<Id>),
    /// Repeat the ping of the probe with this number, if it got no response.
    RepeatPing(u8),
    /// Send the next packet of the series of pings with this number, if it got no response.
    ContinueSeries(u64),
    /// End the series with this number, whose ping over TCP has found no route.
    EndSeries(u64),
    ReviewSuspects,
    /// Report to the requesting member that the indirect probe with this ID failed.
    SendNack(u64),
    SuspicionTimeout(u64),
    PushBroadcasts,
    SendDigest,
    VerifyRows,
    Reconnect,
    Rejoin,
    SpreadIdentity,
    Maintenance,
    LeaveStep(u8),
    QueryTimeout(u64),
    /// Ask a member for its record, if none has arrived.
    RequestRecord(u64),
}

#[derive(Debug, Default)]
pub(super) struct Timers {
    heap: BinaryHeap<Reverse<ScheduledTimer>>,
    sequence: u64,
}

#[derive(Debug)]
struct ScheduledTimer {
    at: Instant,
    /// Whether this timer runs after others with the same time. Only foca's indirect probes run first,
    /// because the other timers could end the probe.
    low_priority: bool,
    sequence: u64,
    /// Whether the timer was postponed before.
    postponed: bool,
    event: TimerEvent,
}

impl Timers {
    pub fn schedule(&mut self, at: Instant, event: TimerEvent) {
        self.push(at, event, false);
    }

    fn push(&mut self, at: Instant, event: TimerEvent, postponed: bool) {
        self.sequence += 1;
        let low_priority = !matches!(event, TimerEvent::Foca(Timer::SendIndirectProbe { .. }));
        self.heap.push(Reverse(ScheduledTimer {
            at,
            low_priority,
            sequence: self.sequence,
            postponed,
            event,
        }));
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.heap.peek().map(|Reverse(timer)| timer.at)
    }

    pub fn peek(&self) -> Option<&TimerEvent> {
        self.heap.peek().map(|Reverse(timer)| &timer.event)
    }

    pub fn drop_next(&mut self) {
        self.heap.pop();
    }

    pub fn pop(&mut self, now: Instant) -> Option<TimerEvent> {
        if self.next_deadline()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse(timer)| timer.event)
    }

    /// Postpones due timers by the time that `by` returns, each at most once. It is used after a pause, when
    /// received packets have not been processed yet.
    pub fn postpone(&mut self, now: Instant, by: impl Fn(&TimerEvent) -> Option<Duration>) {
        let mut late = Vec::new();
        while self.next_deadline().is_some_and(|at| at <= now) {
            late.extend(self.heap.pop());
        }
        for Reverse(timer) in late {
            match by(&timer.event).filter(|_| !timer.postponed) {
                Some(by) => self.push(now + by, timer.event, true),
                None => self.heap.push(Reverse(timer)),
            }
        }
    }
}

impl Ord for ScheduledTimer {
    fn cmp(&self, other: &ScheduledTimer) -> Ordering {
        (self.at, self.low_priority, self.sequence).cmp(&(other.at, other.low_priority, other.sequence))
    }
}

impl PartialOrd for ScheduledTimer {
    fn partial_cmp(&self, other: &ScheduledTimer) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ScheduledTimer {
    fn eq(&self, other: &ScheduledTimer) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for ScheduledTimer {}

//! Turns the changes that Raft has applied into lines, and decides where the history has a gap. It does no I/O.
//!
//! After changes were lost, it compares the checks that it knows to fail with the catalog. So only the gap itself is
//! unknown, and the history is right again after it.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{
    checks::{CheckKey, Checks, first_time, key_of},
    line::Line,
};
use lictor_catalog::HealthChange;
use lictor_client::routes::Time;
use lictor_raft::{HealthBatch, Interruption};

pub struct Recorder {
    pub checks: Checks,
    /// The start and the reason of a gap that has not ended.
    pub gap: Option<(i64, &'static str)>,
    /// Whether the gap is only the time before a new history has begun.
    is_new: bool,
    /// Index of the catalog up to which changes are recorded.
    index: u64,
    /// Whether the catalog is older than the history, because this server still applies its log after a start.
    pub awaits_log: bool,
    /// The last time at which this server had a leader and a current catalog.
    current_at: i64,
    /// The gap does not end before this time.
    settled_at: Instant,
    marked_at: Instant,
    /// The time up to which agents may report what has changed in an outage, and the checks that have changed since its end.
    reports: Option<(i64, BTreeSet<CheckKey>)>,
}

/// What has happened since the last step.
pub struct Step {
    pub batch: HealthBatch,
    pub time: i64,
    pub now: Instant,
    /// Whether this server has a leader, and has applied its entries.
    pub is_current: bool,
    pub is_leader: bool,
    /// Whether this server has applied all entries from before its start.
    pub is_complete: bool,
    /// The start and the reason of a gap that Raft does not know of.
    pub disturbance: Option<(i64, &'static str)>,
    /// Whether the server stops.
    pub is_last: bool,
}

/// Interval of the marks. After a crash, the gap begins at the last one.
const MARK_INTERVAL: Duration = Duration::from_secs(60);
/// A time without a leader is a gap if it has this many milliseconds. An election takes less.
const GAP_MIN: i64 = 3 * Time::SECOND;
/// Number of milliseconds for which a server can lack entries before it knows that.
const LAG_MAX: i64 = 6 * Time::SECOND;
/// Time that a server needs after a pause to learn what it has missed.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Number of milliseconds that agents need after an outage of the servers to write what has changed meanwhile.
const REPORT_TIME: i64 = 10 * Time::SECOND;

const NOT_RUNNING: &str = "the server has stopped during this time";
const NO_LEADER: &str = "there was no leader, or the server had no contact with it";
const TOO_MANY: &str = "the server could not write the changes as fast as they happened";
const REPLACED: &str = "the catalog was restored, or the server received it as a snapshot";

impl Recorder {
    /// Continues after the lines of the last file. `known` is the time up to which the files are complete.
    pub fn new(lines: &[Line], known: Option<i64>, time: i64, now: Instant) -> Recorder {
        let (mut checks, mut last_index) = (Checks::default(), 0);
        for line in lines {
            match line {
                Line::State(change) | Line::Change(change) => {
                    last_index = last_index.max(change.index);
                    if !change.check.is_empty() {
                        checks.remember(change);
                    }
                }
                Line::Mark { index, .. } => last_index = *index,
                Line::Start { .. } | Line::Gap { .. } => {}
            }
        }
        Recorder {
            checks,
            gap: Some((known.unwrap_or(time), if known.is_some() { NOT_RUNNING } else { NO_LEADER })),
            is_new: known.is_none(),
            index: last_index,
            awaits_log: false,
            current_at: time,
            settled_at: now,
            marked_at: now,
            reports: None,
        }
    }

    /// Takes a step that needs no line, and returns true. Does nothing for other steps.
    pub fn skip(&mut self, step: &Step) -> bool {
        let Step { batch, is_current, .. } = step;
        let is_quiet = batch.changes.is_empty() && batch.interruption.is_none() && step.disturbance.is_none();
        let is_idle = is_quiet
            && !step.is_last
            && *is_current == self.gap.is_none()
            && step.now < self.marked_at + MARK_INTERVAL;
        if is_idle && *is_current {
            self.current_at = step.time;
        }
        is_idle
    }

    /// Returns the lines for a step. With `ends_file`, they include all changes that were held back.
    pub fn step(&mut self, step: Step, ends_file: bool) -> Vec<Line> {
        let Step { batch, time, now, .. } = step;
        let mut lines = Vec::new();
        if let Some((from, reason)) = step.disturbance {
            self.open_gap(from, reason);
            self.settled_at = now + SETTLE_TIME;
        }
        if step.is_current {
            self.current_at = time;
        } else if time - self.current_at >= GAP_MIN {
            self.open_gap(self.current_at, NO_LEADER);
        }
        let may_close = step.is_current && now >= self.settled_at;

        // A leader applies new entries only. Other servers may be catching up.
        if may_close && step.is_leader && batch.interruption.is_none() {
            lines.extend(self.close_gap(batch.changes.first().map_or(time, |first| first.time)));
        }
        self.add(batch.changes, now, &mut lines);

        // Make up for the changes that were not collected.
        self.awaits_log = false;
        if let Some((interruption, since)) = batch.interruption {
            match interruption {
                Interruption::Start => {
                    self.awaits_log = batch.health.index() < self.index && !step.is_complete
                }
                Interruption::Overflow => self.open_gap(since, TOO_MANY),
                Interruption::Replaced if step.is_leader => self.open_gap(since, REPLACED),
                Interruption::Replaced => self.open_gap(since - LAG_MAX, REPLACED),
            }
            if self.awaits_log {
                return lines;
            }
            let (health, index) = (&batch.health, batch.health.index());
            let mut changes = self.checks.differences(health.failures(), |failure| health.end_of(failure));
            changes.iter_mut().for_each(|change| (change.time, change.index) = (time, index));
            self.add(changes, now, &mut lines);
        }
        self.index = batch.health.index();
        let was_open = self.gap.is_some();
        if may_close {
            lines.extend(self.close_gap(time));
        }

        let is_final = ends_file || step.is_last;
        if is_final || now >= self.marked_at + MARK_INTERVAL || was_open && may_close {
            self.marked_at = now;
            let released =
                if is_final { self.checks.release_all() } else { self.checks.release_due(time, now) };
            lines.extend(released.into_iter().map(Line::Change));
            let complete_until = self.checks.held().map(first_time).fold(time, i64::min);
            lines
                .extend(self.gap.is_none().then_some(Line::Mark { time: complete_until, index: self.index }));
        }
        lines
    }

    fn add(&mut self, changes: Vec<HealthChange>, now: Instant, lines: &mut Vec<Line>) {
        let mut written = Vec::new();
        self.is_new &= changes.is_empty();
        for change in changes {
            self.reports.take_if(|(until, _)| !(*until - REPORT_TIME..*until).contains(&change.time));
            let may_be_late =
                self.reports.as_mut().is_some_and(|(_, changed)| changed.insert(key_of(&change)));
            let is_approximate = self.gap.is_some() || may_be_late;
            self.checks.add(HealthChange { is_approximate, ..change }, now, &mut written);
        }
        lines.extend(written.into_iter().map(Line::Change));
    }

    /// Begins a gap, or extends the current one.
    fn open_gap(&mut self, from: i64, reason: &'static str) {
        self.is_new &= reason == NO_LEADER;
        let (start, _) = self.gap.get_or_insert((from, reason));
        *start = from.min(*start);
    }

    fn close_gap(&mut self, time: i64) -> Option<Line> {
        let (start, reason) = self.gap.take()?;
        if !self.is_new && [NO_LEADER, NOT_RUNNING].contains(&reason) {
            self.reports = Some((time + REPORT_TIME, BTreeSet::new()));
        }
        // The clock may have been set back.
        let gap = Line::Gap { from: start.min(time), until: start.max(time), reason: reason.into() };
        (!std::mem::take(&mut self.is_new)).then_some(gap)
    }
}

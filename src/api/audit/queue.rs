//! The lines that wait for the disk. It decides which ones are left out, and counts those. It has no I/O.

use std::{
    collections::VecDeque,
    mem::take,
    time::{Duration, Instant},
};

use chrono::{DateTime, Utc};

use super::line::{Missing, Notice, encode, timestamp};
use lictor_io::rate::{Bucket, Rate};

#[derive(Default)]
pub struct Queue {
    pub denied_per_sec: f64,
    lines: VecDeque<String>,
    /// Size of the waiting lines, including those that are being written.
    bytes: usize,
    denied: Bucket,
    /// Why the last attempt to write has failed.
    error: Option<String>,
    /// The missing lines that the file does not mention yet, and the time of the first one.
    unreported: Option<(Missing, DateTime<Utc>)>,
    last_notice: Option<Instant>,
    /// The missing lines that are still a problem, and the time of the last one.
    recent: Option<(Missing, Instant)>,
    /// All missing lines since the agent has started.
    pub missing: Missing,
}

/// Determines how much of the queue a line may use, so that lines which any client can cause leave room for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A denied request. It may use an eighth.
    Denied,
    /// A write that has not succeeded, or has no valid token. It may use half.
    Attempt,
    Write,
}

/// The same moment on the monotonic clock and on the wall clock.
pub type Now = (Instant, DateTime<Utc>);

/// Maximum size of the lines that wait for the disk. Further ones are left out and counted.
const BYTES_MAX: usize = 4 << 20;
/// Length of a permitted burst: after a pause, the denied requests of this many seconds are recorded at once.
const BURST_SECS: f64 = 10.0;
/// Shortest time between two notices about missing lines.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after the last missing line for which the agent reports a problem.
const PROBLEM_TIME: Duration = Duration::from_secs(300);

impl Queue {
    /// Returns whether the rate allows a line for a denied request now.
    pub fn allows_denied(&self, now: Instant) -> bool {
        self.denied.wait(1.0, self.rate(), now).is_zero()
    }

    /// Takes a line from the rate for denied requests. If there is none left, the line counts as missing.
    pub fn admit_denied(&mut self, now: Now) -> bool {
        let is_admitted = self.denied.admit(self.rate(), Duration::ZERO, now.0).is_some();
        if !is_admitted {
            self.count(|missing| missing.rate += 1, now);
        }
        is_admitted
    }

    fn rate(&self) -> Rate {
        Rate { per_sec: self.denied_per_sec, burst: self.denied_per_sec * BURST_SECS }
    }

    /// Adds the line for a request, or counts it as missing.
    pub fn push(&mut self, line: String, priority: Priority, now: Now) {
        let bytes_max = match priority {
            Priority::Denied => BYTES_MAX / 8,
            Priority::Attempt => BYTES_MAX / 2,
            Priority::Write => BYTES_MAX,
        };
        if self.bytes + line.len() <= bytes_max {
            self.append(line);
        } else if self.error.is_some() {
            self.count(|missing| missing.disk += 1, now);
        } else {
            self.count(|missing| missing.queue += 1, now);
        }
    }

    /// Adds a line about the log itself. It is never left out.
    pub fn push_notice(&mut self, notice: &Notice) {
        self.append(encode(notice));
    }

    fn append(&mut self, line: String) {
        self.bytes += line.len();
        self.lines.push_back(line);
    }

    fn count(&mut self, add: fn(&mut Missing), (now, time): Now) {
        add(&mut self.missing);
        add(&mut self.unreported.get_or_insert((Missing::default(), time)).0);
        let (recent, last) = self.recent.get_or_insert((Missing::default(), now));
        add(recent);
        *last = now;
    }

    /// Adds a notice about the missing lines that the file does not mention yet, if there are any.
    pub fn report_missing(&mut self, (now, time): Now) {
        if let Some((lines, since)) = self.unreported.take() {
            let (since, lines) = (Some(timestamp(since)), Some(lines));
            self.push_notice(&Notice { since, lines, ..Notice::new("missing", time) });
            self.last_notice = Some(now);
        }
    }

    /// Returns the lines to write. They count as waiting until [`Queue::finish`] is called.
    pub fn take(&mut self, now: Now) -> VecDeque<String> {
        if self.error.is_none() && self.last_notice.is_none_or(|last| last + NOTICE_INTERVAL <= now.0) {
            self.report_missing(now);
        }
        take(&mut self.lines)
    }

    /// Records an attempt to write. The lines that are `left` are written with the next one.
    pub fn finish(&mut self, mut left: VecDeque<String>, error: Option<String>) {
        left.append(&mut self.lines);
        (self.bytes, self.lines, self.error) = (left.iter().map(String::len).sum(), left, error);
    }

    /// Returns whether nothing is left to write or to report.
    pub fn is_idle(&self) -> bool {
        self.lines.is_empty() && self.unreported.is_none() && self.recent.is_none()
    }

    /// Ends the report of missing lines, because they belong to another log.
    pub fn forget_recent_loss(&mut self) {
        self.recent = None;
    }

    /// Returns why lines were left out recently.
    pub fn recent_loss(&mut self, now: Instant) -> Option<String> {
        self.recent.take_if(|(_, last)| *last + PROBLEM_TIME <= now);
        let (Missing { rate, queue, disk }, _) = self.recent?;
        let reasons = [
            (rate, "denied requests exceeded lictor.audit.denied_per_second"),
            (queue, "the disk was too slow"),
            (disk, "the file could not be written"),
        ];
        let reasons = reasons.into_iter().filter(|(count, _)| *count > 0);
        Some(Vec::from_iter(reasons.map(|(count, reason)| format!("{count} because {reason}"))).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(start: Instant, secs: u64) -> Now {
        (start + Duration::from_secs(secs), DateTime::UNIX_EPOCH + Duration::from_secs(secs))
    }

    #[test]
    fn denied_requests_and_failed_writes_leave_room_for_writes() {
        let (mut queue, now) = (Queue::default(), after(Instant::now(), 0));
        let mut accepted = |priority| {
            let before = queue.lines.len();
            (0..20).for_each(|_| queue.push("x".repeat(BYTES_MAX / 16), priority, now));
            queue.lines.len() - before
        };
        assert_eq!([Priority::Denied, Priority::Attempt, Priority::Write].map(&mut accepted), [2, 6, 8]);
        assert_eq!(queue.missing, Missing { queue: 44, ..Missing::default() });
    }

    #[test]
    fn lines_beyond_the_rate_are_reported_once_a_second_and_are_a_problem_for_a_while() {
        let (mut queue, start) = (Queue { denied_per_sec: 2.0, ..Queue::default() }, Instant::now());
        assert_eq!((0..25).filter(|_| queue.admit_denied(after(start, 0))).count(), 20);
        let time = "1970-01-01T00:00:00.000000Z";
        let lines = r#"{"rate":5,"queue":0,"disk":0}"#;
        let notice = format!(r#"{{"time":"{time}","event":"missing","since":"{time}","lines":{lines}}}"#);
        assert_eq!(queue.take(after(start, 0)), [notice]);
        assert!(!queue.admit_denied(after(start, 0)) && queue.take(after(start, 0)).is_empty());
        assert!(queue.take(after(start, 1))[0].contains(r#""rate":1,"#));
        assert!(queue.admit_denied(after(start, 1)));
        assert!(queue.recent_loss(after(start, 299).0).unwrap().starts_with("6 because denied requests"));
        assert!(queue.recent_loss(after(start, 300).0).is_none() && queue.is_idle());
    }

    #[test]
    fn lines_that_cannot_be_written_wait_in_their_order() {
        let (mut queue, now) = (Queue::default(), after(Instant::now(), 0));
        queue.push("first".into(), Priority::Write, now);
        let lines = queue.take(now);
        queue.push("second".into(), Priority::Write, now);
        queue.finish(lines, Some("no space".into()));
        queue.push("x".repeat(BYTES_MAX), Priority::Write, now);
        assert_eq!(queue.take(now), ["first", "second"]);
        queue.finish(VecDeque::new(), None);
        assert!(queue.take(now)[0].contains(r#""disk":1"#));
    }
}

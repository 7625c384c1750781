//! Decides when a status watch sends a message, and what it contains. It does no I/O.
//!
//! ```text
//! Suspected ─a cause lasts or repeats─> Begun ─delivered─> Reported ─stays gone─> Ended ─delivered─> forgotten
//!                                         └───────────────stays gone────────────────^
//! ```
//!
//! Every server tracks all outages, so that it can take over from the sender. A message is built from the current states for each
//! attempt, so there is no queue of messages.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::{
    failures::{Failures, REPEAT_TIME},
    findings::{Cause, Finding, Group, Observation, Subject},
};

#[derive(Default)]
pub struct Tracker {
    outages: BTreeMap<Subject, Outage>,
    duty: Duty,
    /// Since when the duty has been [`Duty::OtherDelivers`].
    delegated_since: Option<Instant>,
    /// The earliest time for the next message.
    paused_until: Option<Instant>,
}

/// Which agent sends the messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Duty {
    #[default]
    Sends,
    OtherDelivers,
    /// Another server is the sender, but its messages may not arrive.
    OtherMayFail,
}

/// The content of one message.
#[derive(Default)]
pub struct Changes {
    pub failing: Vec<(Subject, String)>,
    pub resolved: Vec<(Subject, String)>,
    /// The number of outages that continue, including the new ones.
    pub open: usize,
}

/// An outage whose end the receiver still expects.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reported {
    subject: Subject,
    text: String,
    is_own: bool,
}

/// Time for which a failure, or its end, must last. A shorter one is not reported.
const SETTLE_TIME: Duration = Duration::from_secs(60);
/// Time for which a host that was shut down, or another datacenter, may be away. It is reported after that.
const REBOOT_TIME: Duration = Duration::from_secs(5 * 60);
/// Longest time for which a service must be stable after repeated failures. It is twice their longest pause, up to this.
const STABLE_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// Shortest time between two messages of an agent, and longest time for which a message waits for further changes.
const COLLECT_TIME: Duration = Duration::from_secs(60);
/// Pause after a failed delivery. Retries never stop.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// Time after which a server assumes that the sender has delivered a change. If it takes over earlier, it repeats the change.
const HANDOVER_TIME: Duration = Duration::from_secs(3 * 60);
/// Maximum number of outages that a watch tracks. Further ones wait until the end of others has been delivered.
const OUTAGES_MAX: usize = 20_000;

#[derive(Default)]
struct Outage {
    state: State,
    text: String,
    causes: BTreeMap<Cause, Failures>,
    gone_since: Option<Instant>,
    /// Time for which the end must last after repeated failures. Zero for other outages.
    stable_time: Duration,
    /// Whether this agent has reported the start. It then reports the end too, because the next sender may not know the outage.
    is_own: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Suspected,
    Begun(Instant),
    Reported,
    Ended(Instant),
}

impl Tracker {
    pub fn restore(reported: &[Reported]) -> Tracker {
        let outages = reported.iter().take(OUTAGES_MAX).cloned().map(|Reported { subject, text, is_own }| {
            (subject, Outage { state: State::Reported, text, is_own, ..Outage::default() })
        });
        Tracker { outages: outages.collect(), ..Tracker::default() }
    }

    /// Returns what must survive a restart.
    pub fn reported(&self) -> Vec<Reported> {
        let mut reported = Vec::new();
        for (subject, outage) in &self.outages {
            if outage.is_own || matches!(outage.state, State::Reported | State::Ended(_)) {
                reported.push(Reported {
                    subject: subject.clone(),
                    text: outage.text.clone(),
                    is_own: outage.is_own,
                });
            }
        }
        reported
    }

    pub fn observe(&mut self, mut observation: Observation, duty: Duty, now: Instant) {
        self.duty = duty;
        self.delegated_since = (duty == Duty::OtherDelivers).then(|| self.delegated_since.unwrap_or(now));
        if self.outages.len() + observation.findings.len() > OUTAGES_MAX {
            // Present failures matter more than the memory of earlier ones.
            self.outages.retain(|_, outage| {
                outage.state != State::Suspected || outage.causes.values().any(Failures::is_current)
            });
        }
        for subject in observation.findings.keys() {
            if self.outages.len() < OUTAGES_MAX {
                self.outages.entry(subject.clone()).or_default();
            }
        }
        self.outages.retain(|subject, outage| {
            match observation.findings.remove(subject) {
                Some(finding) => outage.note_failure(&subject.group, finding, now),
                None if observation.covers(subject) => outage.note_recovery(now),
                None => outage.gone_since = None,
            }
            outage.causes.retain(|_, failures| failures.expire(now));

            if let (Some(changed), Some(delegated)) = (outage.changed_at(), self.delegated_since)
                && !outage.is_own
                && now >= changed.max(delegated) + HANDOVER_TIME
            {
                outage.confirm();
            }
            outage.state != State::Suspected || !outage.causes.is_empty()
        });
    }

    /// Returns whether this agent has anything to send, now or later.
    pub fn has_changes(&self) -> bool {
        self.outages.values().any(|outage| outage.must_be_sent(self.duty))
    }

    /// Returns the message to send now. [`Self::delivered`] or [`Self::failed`] must follow before the next observation.
    pub fn due(&self, now: Instant) -> Option<Changes> {
        let unsent = || self.outages.iter().filter(|(_, outage)| outage.must_be_sent(self.duty));
        let oldest = unsent().filter_map(|(_, outage)| outage.changed_at()).min()?;
        let is_collecting =
            now < oldest + COLLECT_TIME && self.outages.values().any(Outage::is_about_to_change);
        if is_collecting || self.paused_until.is_some_and(|until| now < until) {
            return None;
        }
        let open = self.outages.values().filter(|outage| outage.is_open()).count();
        let mut changes = Changes { open, ..Changes::default() };
        for (subject, outage) in unsent() {
            let list = if outage.is_open() { &mut changes.failing } else { &mut changes.resolved };
            list.push((subject.clone(), outage.text.clone()));
        }
        Some(changes)
    }

    pub fn delivered(&mut self, now: Instant) {
        for outage in self.outages.values_mut().filter(|outage| outage.must_be_sent(self.duty)) {
            outage.is_own = outage.is_open();
            outage.confirm();
        }
        self.paused_until = Some(now + COLLECT_TIME);
    }

    pub fn failed(&mut self, now: Instant) {
        self.paused_until = Some(now + RETRY_PAUSE);
    }
}

impl Outage {
    fn note_failure(&mut self, group: &Group, finding: Finding, now: Instant) {
        self.gone_since = None;
        if finding.causes.is_empty() {
            return;
        }

        // Time the causes. Only those of services add up, because each step of a rolling restart can raise the same problem.
        let mut has_lasted = false;
        let mut longest_pause = None;
        for cause in finding.causes {
            let patience = if cause.is_reboot { REBOOT_TIME } else { SETTLE_TIME };
            let adds_up = matches!(group, Group::Down | Group::Degraded) && !cause.is_reboot;
            let failures = self.causes.entry(cause).or_default();
            has_lasted |= failures.add(now) >= patience;
            if adds_up {
                longest_pause = longest_pause.max(failures.longest_pause(SETTLE_TIME));
            }
        }
        if let Some(pause) = longest_pause {
            self.stable_time = self.stable_time.max(2 * pause).min(STABLE_TIME_MAX);
        }

        // The message about the end repeats the text that was reported.
        if self.state != State::Reported {
            self.text = finding.text;
            if longest_pause.is_some() {
                self.text +=
                    &format!("; it has failed repeatedly within {} minutes", REPEAT_TIME.as_secs() / 60);
            }
        }
        if (has_lasted || longest_pause.is_some()) && !finding.is_brief && !self.is_open() {
            self.state = State::Begun(now);
        }
    }

    fn note_recovery(&mut self, now: Instant) {
        let since = *self.gone_since.get_or_insert(now);
        if self.is_open() && now >= since + SETTLE_TIME.max(self.stable_time) {
            self.state = State::Ended(now);
            // The next deployment must not count as a further failure.
            self.causes.clear();
            self.stable_time = Duration::ZERO;
        }
    }

    /// Records that the receiver knows the current state.
    fn confirm(&mut self) {
        self.state = if self.is_open() { State::Reported } else { State::Suspected };
    }

    fn is_open(&self) -> bool {
        matches!(self.state, State::Begun(_) | State::Reported)
    }

    /// Returns the time of a change that the receiver may not know yet.
    fn changed_at(&self) -> Option<Instant> {
        if let State::Begun(time) | State::Ended(time) = self.state { Some(time) } else { None }
    }

    fn must_be_sent(&self, duty: Duty) -> bool {
        self.changed_at().is_some() && (duty == Duty::Sends || self.is_own)
    }

    /// Returns whether a timer runs that will add this outage to a message.
    fn is_about_to_change(&self) -> bool {
        match self.state {
            State::Suspected => {
                self.causes.iter().any(|(cause, failures)| failures.is_current() && !cause.is_reboot)
            }
            State::Reported => self.gone_since.is_some(),
            State::Begun(_) | State::Ended(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_io::clock::now;

    /// Each case has a title, a course, and the messages with their seconds. A step of the course applies from its second until
    /// the next step. It names failing services, each with an optional cause after a slash, and conditions in capitals.
    /// An asterisk replaces the remark about repeated failures.
    const CASES: &str = "
        an outage and its end are sent once    | 0 a, 500                         | 60 +a, 560 -a
        a short failure is not sent            | 0 a, 60                          |
        separate short failures do not add up  | 0 a, 40, 60 a, 100               |
        a flapping failure is one outage       | 0 a, 30, 40 a, 100, 150 a, 200   | 60 +a, 260 -a
        a crash loop is one outage             | 0 a, 40, 70 a, 110, 130 a, 180, 200 a, 240 | 130 +a*, 320 -a*
        a slow crash loop is one outage        | 0 a, 40, 140 a, 180, 280 a, 320, 420 a, 460 | 280 +a*, 680 -a*
        three restarts are too short           | 0 a, 10, 50 a, 60, 100 a, 110    |
        rare failures do not add up            | 0 a, 40, 350 a, 390, 700 a, 740  |
        reboots do not add up                  | 0 a/reboot, 40, 70 a/reboot, 110, 140 a/reboot, 180 |
        problems do not add up                 | 0 a PROBLEM, 40, 70 a PROBLEM, 110, 140 a PROBLEM, 180 |
        two rolling deployments are not sent   | 0 a/1, 50 a/2, 100 a/1, 150 a/2, 200 |
        deployments after an outage are not sent | 0 a, 100, 200 a, 240, 280 a, 320 | 60 +a, 160 -a
        brief lookups are not sent             | 0 a BRIEF, 300                   |
        lookups are sent once they have lasted | 0 a BRIEF, 70 a, 300             | 70 +a, 360 -a
        instances have separate timers         | 0 a/1, 50 a/2, 100 a/3, 150      |
        changes in a minute share a message    | 0 a, 50 a b, 300 b, 350          | 110 +a +b, 410 -a -b
        collecting ends after a minute         | 0 a, 50 a b/1, 100 a b/2, 150 a  | 120 +a
        messages are a minute apart            | 0 a, 50 a b, 100 a b c           | 120 +a +b, 180 +c
        a reboot is not sent                   | 0 a/reboot, 290 a, 340           |
        a host that stays away is sent         | 0 a/reboot                       | 300 +a
        maintenance starts no outage           | 0 a/none                         |
        maintenance ends no outage             | 0 a, 100 a/none, 400             | 60 +a, 460 -a
        a partial status ends no outage        | 0 a, 100 PARTIAL, 400            | 60 +a, 460 -a
        a truncated list ends no outage        | 0 a, 100 TRUNCATED, 400          | 60 +a, 460 -a
        a delivery is retried                  | 0 a REFUSED, 100 a               | 120 +a
        a missed outage is sent as resolved    | 0 a REFUSED, 100 REFUSED, 300    | 300 -a
        a restart repeats nothing              | 0 a, 100 a RESTART, 110 a, 300   | 60 +a, 360 -a
        an end during a restart is sent        | 0 a, 100 RESTART, 110            | 60 +a, 160 -a
        other servers are silent               | 0 a OTHER, 300 OTHER, 600        |
        a new sender repeats a recent start    | 0 a OTHER, 100 a                 | 100 +a
        a new sender repeats a recent end      | 0 a OTHER, 300 OTHER, 400        | 400 -a
        a new sender ends an old outage        | 0 a OTHER, 300 a, 400            | 460 -a
        a new sender makes up for a failure    | 0 a OTHER_FAILS, 500 a           | 500 +a
        a former sender ends its own outages   | 0 a, 100 a b OTHER, 400 OTHER    | 60 +a, 460 -a";

    fn observation(words: &[&str]) -> Observation {
        let mut observation =
            Observation { is_partial: words.contains(&"PARTIAL"), ..Observation::default() };
        observation.truncated.extend(words.contains(&"TRUNCATED").then_some(Group::Down));
        for word in words.iter().filter(|word| word.starts_with(char::is_lowercase)) {
            let (service, cause) = word.split_once('/').unwrap_or((word, ""));
            let cause = (cause != "none").then(|| Cause {
                instance: cause.into(),
                is_reboot: cause == "reboot",
                ..Cause::default()
            });
            let group = if words.contains(&"PROBLEM") { Group::Problem(String::new()) } else { Group::Down };
            let subject = Subject { service: service.into(), ..Subject::new(group) };
            let finding = Finding {
                text: service.into(),
                causes: Vec::from_iter(cause),
                is_brief: words.contains(&"BRIEF"),
            };
            observation.findings.insert(subject, finding);
        }
        observation
    }

    fn messages(course: &str) -> String {
        let steps = Vec::from_iter(course.split(',').map(|step| Vec::from_iter(step.split_whitespace())));
        let start = now();
        let mut tracker = Tracker::default();
        let mut messages = Vec::new();
        for second in (0..1000).step_by(10) {
            let time = start + Duration::from_secs(second);
            let words = steps.iter().rfind(|words| words[0].parse::<u64>().unwrap() <= second).unwrap();
            if words.contains(&"RESTART") {
                tracker = Tracker::restore(&tracker.reported());
            }
            let duty = match words.last() {
                Some(&"OTHER") => Duty::OtherDelivers,
                Some(&"OTHER_FAILS") => Duty::OtherMayFail,
                _ => Duty::Sends,
            };
            tracker.observe(observation(words), duty, time);
            let Some(changes) = tracker.due(time) else { continue };
            if words.contains(&"REFUSED") {
                tracker.failed(time);
                continue;
            }
            tracker.delivered(time);
            let mut message = second.to_string();
            message.extend(changes.failing.iter().map(|(_, text)| format!(" +{text}")));
            message.extend(changes.resolved.iter().map(|(_, text)| format!(" -{text}")));
            messages.push(message);
        }
        messages.join(", ").replace("; it has failed repeatedly within 10 minutes", "*")
    }

    #[test]
    fn each_course_has_its_messages() {
        let mut wrong = Vec::new();
        for case in CASES.trim().lines() {
            let columns = Vec::from_iter(case.split('|').map(str::trim));
            let found = messages(columns[1]);
            if found != columns[2] {
                wrong.push(format!("{}: {found}", columns[0]));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn number_of_outages_is_limited_and_past_failures_give_way() {
        let names = Vec::from_iter((0..=OUTAGES_MAX).map(|number| format!("a{number}")));
        let mut tracker = Tracker::default();
        tracker.observe(observation(&Vec::from_iter(names.iter().map(String::as_str))), Duty::Sends, now());
        assert_eq!(tracker.outages.len(), OUTAGES_MAX);
        tracker.observe(observation(&[]), Duty::Sends, now() + SETTLE_TIME);
        tracker.observe(observation(&["b"]), Duty::Sends, now() + SETTLE_TIME);
        assert_eq!(Vec::from_iter(tracker.outages.keys().map(|subject| &subject.service)), ["b"]);
    }
}

//! Stops timers that have nothing to do, because waking up is most of the CPU time of an idle member.

use std::time::Instant;

use foca::Timer;
use rand::RngExt;

use super::{Machine, TimerEvent, health::Probe};

impl Machine {
    /// Returns whether the periodic gossip has nothing to send. It also runs while a member does not respond, because
    /// its late timer shows a pause of this process.
    pub(super) fn is_idle(&self) -> bool {
        self.broadcasts.is_empty()
            && self.foca.updates_backlog() == 0
            && self.suspicions.is_empty()
            && !self.probe.as_ref().is_some_and(Probe::is_overdue)
    }

    /// Starts the periodic gossip again if it was stopped and has work.
    pub(super) fn resume_gossip(&mut self, now: Instant) {
        if !self.is_idle()
            && let Some(token) = self.stopped_gossip.take()
        {
            // The members must not all send at the same time after a change.
            let delay = self.settings.timing.gossip_interval.mul_f64(self.random.random());
            self.timers.schedule(now + delay, TimerEvent::Foca(Timer::PeriodicGossip(token)));
        }
    }

    /// Removes the next timers if they only wait for a response that has arrived. foca then reports its probe as
    /// incomplete, and suspects no member.
    pub(super) fn drop_answered_timers(&mut self) {
        let is_answered = |event: &TimerEvent| match event {
            TimerEvent::ContinueSeries(number) => !self.ping_series.contains_key(number),
            _ => self.probe.as_ref().is_some_and(|probe| probe.is_answer_for(event)),
        };
        while self.timers.peek().is_some_and(is_answered) {
            self.timers.drop_next();
        }
    }
}

//! Decides what the result of a probe changes in the catalog, for one check. It does no I/O.
//!
//! ```text
//! the leader's probe ─┬─ passes ──────────────────────────────> passing
//!                     └─ fails ─> another server repeats it ─┬─> the better of both results
//!                                                            └─> the leader's result, if none can
//! ```

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::selection::{has_run, refusal, refusal_in, refusal_output};
use lictor_catalog::{Check, Command, Op, RowVerb, Service, Status};
use lictor_check::{Definition, GuardedResult, ProbeResult, StatusDebouncer, cut_output};

/// A check that the leader runs.
pub struct Watched {
    /// The current record in the catalog.
    pub check: Arc<Check>,
    pub definition: Arc<Definition>,
    /// Number of the last probes in a row that another server has contradicted.
    pub disputes: u32,
    /// When another server was last asked.
    asked: Option<Instant>,
    /// When the output was last written.
    written: Option<Instant>,
    critical_since: Option<Instant>,
    debouncer: StatusDebouncer,
}

/// The results of one run of a check.
#[derive(Clone, Debug)]
pub struct Finding {
    pub own: GuardedResult,
    pub second: Second,
    /// Whether `DeregisterCriticalServiceAfter` applies.
    pub may_remove: bool,
}

/// The result of another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Second {
    NotAsked,
    Unavailable,
    Found(ProbeResult),
}

/// What follows from a result.
#[derive(Debug, PartialEq)]
pub enum Step {
    Keep,
    /// The result does not count, so the next probe comes soon.
    Repeat,
    /// The command has no effect if the check was changed in the meantime.
    Write(Command),
}

/// Interval at which another server repeats the probe of a check that keeps failing at the leader.
const SECOND_PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two writes of a check whose output alone has changed.
const OUTPUT_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum length of the reason for a refusal, which can contain a method of any length.
const REASON_BYTES_MAX: usize = 256;

impl Watched {
    pub fn new(check: Arc<Check>, definition: Definition) -> Watched {
        let debouncer = match has_run(&check) {
            true => StatusDebouncer::resume(definition.thresholds, &check.status),
            false => StatusDebouncer::new(definition.thresholds),
        };
        let definition = Arc::new(definition);
        Watched {
            check,
            definition,
            disputes: 0,
            asked: None,
            written: None,
            critical_since: None,
            debouncer,
        }
    }

    /// Returns the status that the next probe may have without another server being asked, besides passing.
    pub fn confirmed_status(&self, now: Instant) -> Option<Status> {
        self.asked.filter(|asked| now < *asked + SECOND_PROBE_INTERVAL).map(|_| self.check.status.clone())
    }

    pub fn record(&mut self, Finding { own, second, may_remove }: Finding, now: Instant) -> Step {
        let former_disputes = std::mem::take(&mut self.disputes);
        let critical_since = self.critical_since.take();
        if second != Second::NotAsked {
            self.asked = Some(now);
        }
        let own = match own {
            GuardedResult::Hindered => return Step::Repeat,
            GuardedResult::Forbidden(reason) => {
                let output = refusal_output(&cut_output(&reason.to_string(), REASON_BYTES_MAX));
                return self.write(ProbeResult { status: self.check.status.clone(), output }, now);
            }
            // Otherwise one failed lookup would make a check critical that no later probe can repair.
            GuardedResult::NoAddress(_) if refusal(&self.check).is_some() => return Step::Keep,
            GuardedResult::NoAddress(result) | GuardedResult::Probed(result) => result,
        };

        let result = match second {
            Second::Found(other) if other.status.health() < own.status.health() => {
                self.disputes = former_disputes.saturating_add(1);
                other
            }
            // The status in the catalog has changed while the probe ran.
            Second::NotAsked if own.status != Status::Passing && own.status != self.check.status => {
                return Step::Repeat;
            }
            _ => own,
        };

        let Some(status) = self.debouncer.record(result.status) else { return Step::Keep };
        let result = ProbeResult { status, ..result };
        if result.status == Status::Critical && may_remove {
            let since = *self.critical_since.insert(critical_since.unwrap_or(now));
            let is_over =
                self.definition.deregister_critical_service_after.is_some_and(|limit| now - since >= limit);
            if is_over && !self.check.service_id.is_empty() && self.check.status == Status::Critical {
                return Step::Write(self.deregistration());
            }
        }
        self.write(result, now)
    }

    fn write(&mut self, ProbeResult { status, output }: ProbeResult, now: Instant) -> Step {
        let is_refused = refusal_in(&output).is_some();
        let interval = if is_refused { &self.check.interval } else { &self.definition.interval_text }.clone();
        let is_urgent = status != self.check.status
            || is_refused != refusal(&self.check).is_some()
            || interval != self.check.interval;
        let may_write_output = self.written.is_none_or(|written| now >= written + OUTPUT_INTERVAL);
        if !is_urgent && (*output == *self.check.output || !may_write_output) {
            return Step::Keep;
        }
        self.written = Some(now);
        let check = Box::new(Check { status, output: output.into(), interval, ..Check::clone(&self.check) });
        Step::Write(Command::Txn(vec![Op::Check { verb: RowVerb::Cas, check }]))
    }

    /// Returns the command that removes the instance, if its check still exists and has not changed.
    fn deregistration(&self) -> Command {
        let Check { node, service_id, service_name, .. } = &*self.check;
        let of_check = |verb| Op::Check { verb, check: Box::new(Check::clone(&self.check)) };
        let service = Service { id: service_id.clone(), name: service_name.clone(), ..Service::default() };
        let removal = Op::Service { verb: RowVerb::Delete, node: node.clone(), service: Box::new(service) };
        Command::Txn(vec![of_check(RowVerb::Get), of_check(RowVerb::DeleteCas), removal])
    }
}

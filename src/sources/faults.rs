//! Reports wrong labels, annotations and names in the log, in `lictor status` and in `lictor explain`.

use std::collections::BTreeSet;

use crate::instance::Fault;
use lictor_io::supervisor::{Cause, Job};

/// Maximum number of faults that one source reports at the same time. Further ones appear after their repair.
const REPORTED_MAX: usize = 256;

pub struct Faults {
    job: Job,
    logged: BTreeSet<String>,
}

impl Faults {
    pub fn new(job: Job) -> Faults {
        Faults { job, logged: BTreeSet::new() }
    }

    /// Replaces all faults. Waiting does not end them, so they are problems at once.
    pub fn set(&mut self, faults: &mut dyn Iterator<Item = &Fault>) {
        let faults: Vec<&Fault> = faults.take(REPORTED_MAX).collect();
        for fault in faults.iter().filter(|fault| !self.logged.contains(&fault.text)) {
            tracing::warn!("{}", fault.text);
        }
        self.logged = faults.iter().map(|fault| fault.text.clone()).collect();
        let cause = |fault: &Fault| Cause { service: fault.service.clone(), ..Cause::new(&fault.text) };
        self.job.set(faults.into_iter().map(|fault| (fault.text.clone(), cause(fault))).collect());
        self.job.escalate();
    }
}

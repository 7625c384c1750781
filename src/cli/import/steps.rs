//! Shows how far a long series of writes has come.

use crate::output::report;

/// Reports each tenth of a long series of writes.
pub struct Steps {
    /// What is written, in the plural.
    name: &'static str,
    done: usize,
    all: usize,
}

/// Minimum number of writes whose progress is reported.
const STEPS_MIN: usize = 1000;

impl Steps {
    pub fn new(name: &'static str, all: usize) -> Steps {
        Steps { name, done: 0, all }
    }

    pub fn add(&mut self, more: usize) {
        let (Steps { name, done: before, all }, done) = (&*self, self.done + more);
        if *all >= STEPS_MIN && done * 10 / all > before * 10 / all {
            report(format_args!("Writing {name}: {done} of {all}"));
        }
        self.done = done;
    }
}

//! Decides when a server is overloaded, and describes that. This file does no I/O.
//!
//! The server announces it in gossip, because other agents may be unable to ask it.

use std::{collections::VecDeque, time::Duration};

use super::Code;
use lictor_catalog::Text;
use lictor_gossip::Member;
use lictor_rpc::{Actor, Problem};

/// Name of the tag of an overloaded server. Its value lists the causes.
pub const TAG: &str = "lictor_load";

/// Time between two samples.
pub const INTERVAL: Duration = Duration::from_secs(2);

/// The recent samples of a server.
#[derive(Default)]
pub struct Overload {
    /// Which of [`CAUSES`] each sample has shown.
    recent: VecDeque<[bool; 3]>,
    announced: [bool; 3],
}

/// What a server has seen since the last sample.
#[derive(Clone, Copy, Default)]
pub struct Sample {
    pub has_backlog: bool,
    pub handshakes: u64,
    /// Number of handshakes that were answered with "later".
    pub postponed: u64,
    /// Time for which the task that takes the samples has waited for a thread.
    pub delay: Duration,
}

/// The name of each cause in the tag, and its description.
const CAUSES: [(&str, &str); 3] = [
    ("queue", "writes arrive faster than it can commit them"),
    ("tls", "it postpones new connections of agents"),
    ("cpu", "its work waits for CPU time"),
];

/// Number of samples that are remembered.
const SAMPLES: usize = 8;
/// A cause begins once this many of them show it.
const BEGIN_COUNT: usize = 6;
/// A cause ends once only this many of them show it.
const END_COUNT: usize = 2;
/// Delay of a task from which a server lacks CPU time. A server that only uses all of it stays far below that.
const DELAY_MIN: Duration = Duration::from_millis(250);

impl Overload {
    /// Adds a sample, and returns the value of the tag.
    pub fn add(&mut self, sample: Sample) -> Option<Text> {
        self.recent.push_front([
            sample.has_backlog,
            sample.postponed > sample.handshakes / 10,
            sample.delay >= DELAY_MIN,
        ]);
        self.recent.truncate(SAMPLES);
        let mut names = Vec::new();
        for (cause, is_announced) in self.announced.iter_mut().enumerate() {
            let count = self.recent.iter().filter(|signs| signs[cause]).count();
            *is_announced = count >= BEGIN_COUNT || *is_announced && count > END_COUNT;
            names.extend(is_announced.then_some(CAUSES[cause].0));
        }
        (!names.is_empty()).then(|| names.join("+").into())
    }
}

/// Returns the problem that a server announces.
pub(crate) fn of_server(server: &Member) -> Option<Problem> {
    let tag = server.tag(TAG).filter(|_| server.status.is_present())?;
    let causes = CAUSES.iter().filter(|(name, _)| tag.split('+').any(|part| part == *name));
    let causes = Vec::from_iter(causes.map(|(_, text)| *text)).join(", and ");
    let code = Code::ServerOverloaded;
    Some(Problem::with_summary(code, &server.name, format!("{}: {causes}", code.row().summary)))
}

/// Returns the problem that names the largest writer. Only its full text has the token.
pub(crate) fn of_writer(Actor { accessor, host }: Actor) -> Problem {
    let row = Code::LargestWriter.row();
    let full_text = accessor.map(|accessor| format!("{} (token {accessor}); {}", row.summary, row.advice));
    Problem { full_text: full_text.unwrap_or_default(), ..Problem::new(Code::LargestWriter, &host) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_cause_is_announced() {
        let busy = Sample { has_backlog: false, handshakes: 1000, postponed: 50, delay: DELAY_MIN / 2 };
        for (bad, name) in [
            (Sample { has_backlog: true, ..busy }, "queue"),
            (Sample { postponed: 500, ..busy }, "tls"),
            (Sample { delay: DELAY_MIN, ..busy }, "cpu"),
        ] {
            let mut overload = Overload::default();
            let samples = "xxxxx........xxxxxx.......";
            let results = "..................xxxxxx..";
            for (sample, result) in samples.chars().zip(results.chars()) {
                let tag = overload.add(if sample == 'x' { bad } else { busy });
                assert_eq!(tag.as_deref(), (result == 'x').then_some(name));
            }
        }
    }
}

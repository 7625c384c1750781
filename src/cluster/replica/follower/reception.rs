//! Decides what the result of one wait for a server's stream means. A batch arrives in parts. This file does no I/O.
//!
//! A follower keeps a stream that has fallen silent, because the server may only be cut off for a moment. If it resumes, the
//! network first delivers the batches that it has held back. Their age says nothing about the present.

use std::time::Duration;

/// Least time after the end of a silence in which batches confirm nothing.
const BACKLOG_TIME: Duration = Duration::from_secs(1);

pub(super) struct WaitFacts {
    /// `None` if a part has arrived.
    pub failure: Option<WaitFailure>,
    /// Whether the stream has delivered a batch, and no byte of the next one.
    pub is_between_batches: bool,
    /// The time since the stream has resumed. `None` if it never fell silent, or if a part has been current since.
    pub backlog_for: Option<Duration>,
    /// Whether the follower had read all batches that had arrived when it began to wait.
    pub was_drained: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitFailure {
    TimedOut,
    Forbidden,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reception {
    /// The part is applied, and its age confirms the replica.
    Current,
    /// The part is applied, but confirms nothing.
    Backlog,
    /// The follower looks for another server, and keeps this stream in case it resumes.
    Silence,
    /// The servers do not accept the token, so this server is not to blame.
    Rejection,
    /// The stream is given up.
    Loss,
}

pub(super) fn judge(facts: &WaitFacts) -> Reception {
    match (facts.failure, facts.backlog_for) {
        // Only a stream that has stopped between batches can resume, because the follower drops the parts of an incomplete one.
        (Some(WaitFailure::TimedOut), _) if facts.is_between_batches => Reception::Silence,
        (Some(WaitFailure::TimedOut | WaitFailure::Other), _) => Reception::Loss,
        (Some(WaitFailure::Forbidden), _) => Reception::Rejection,
        (None, None) => Reception::Current,
        // Held-back packets can arrive in several bursts, so a short pause does not show their end.
        (None, Some(time)) if facts.was_drained && time >= BACKLOG_TIME => Reception::Current,
        (None, Some(_)) => Reception::Backlog,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const CASES: &str = "
        a batch arrives                     |                                  | Current
        a held-back batch waits             | backlog-millis=0                 | Backlog
        the backlog is long                 | backlog-millis=5000              | Backlog
        the backlog pauses                  | backlog-millis=999 drained       | Backlog
        the follower has waited for a batch | backlog-millis=1000 drained      | Current
        the server falls silent             | timeout between                  | Silence
        it falls silent again               | timeout between backlog-millis=0 | Silence
        it stops in the middle of a batch   | timeout                          | Loss
        the connection is closed            | closed between                   | Loss
        the token is deleted                | forbidden between                | Rejection
    ";

    #[test]
    fn only_parts_that_were_not_held_back_confirm_the_replica() {
        check_cases(CASES, |case| {
            let failures = [
                ("timeout", WaitFailure::TimedOut),
                ("forbidden", WaitFailure::Forbidden),
                ("closed", WaitFailure::Other),
            ];
            judge(&WaitFacts {
                failure: failures.into_iter().find(|(word, _)| case.has(word)).map(|(_, failure)| failure),
                is_between_batches: case.has("between"),
                backlog_for: case.number("backlog-millis").map(Duration::from_millis),
                was_drained: case.has("drained"),
            })
        });
    }
}

//! The result that each probe returns.

use lictor_catalog::Status;

/// Result of one run of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    pub status: Status,
    pub output: String,
}

impl ProbeResult {
    pub(super) fn passing(output: impl Into<String>) -> Self {
        ProbeResult { status: Status::Passing, output: output.into() }
    }

    pub(super) fn critical(output: impl Into<String>) -> Self {
        ProbeResult { status: Status::Critical, output: output.into() }
    }
}

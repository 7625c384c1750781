//! Finds the rows of the table by the names that agents send.

use super::{
    rows::Severity,
    table::{Code, Kind},
};
use lictor_io::supervisor::ProblemName;
use lictor_rpc::{Problem, ProblemRow};

impl Kind {
    /// Returns the kind with this name. `None` if only a later version has it.
    pub fn named(name: &str) -> Option<Kind> {
        Kind::ALL.iter().copied().find(|kind| kind.row().name == name)
    }

    /// Returns whether a problem is of this kind.
    pub fn has(self, problem: &Problem) -> bool {
        problem.kind == self.row().name
    }
}

impl Severity {
    /// Returns the severity of a received kind. Later versions add no kinds of notes, so an unknown one is a problem.
    pub fn of_kind(name: &str) -> Severity {
        Kind::named(name).map_or(Severity::Problem, |kind| kind.row().severity)
    }
}

impl Code {
    /// Returns the code with this name. `None` if only a later version has it.
    pub fn named(name: &str) -> Option<Code> {
        Code::ALL.iter().copied().find(|code| code.row().name == name)
    }
}

impl From<Code> for ProblemName {
    fn from(code: Code) -> ProblemName {
        ProblemName(code.row().name)
    }
}

impl From<Code> for &'static ProblemRow {
    fn from(code: Code) -> &'static ProblemRow {
        code.row()
    }
}

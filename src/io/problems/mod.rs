//! Declares the problems and notes that `lictor status`, the web page and the metric `lictor.problems` report.

mod rows;
mod table;

pub use rows::{KindRow, Row, Severity};
pub use table::{Code, Kind};

impl Kind {
    /// Returns the kind with this name. `None` if only a later version has it.
    pub fn named(name: &str) -> Option<Kind> {
        Kind::ALL.iter().copied().find(|kind| kind.row().name == name)
    }
}

impl Severity {
    /// Returns the severity of a received kind. Later versions add no kinds of notes, so an unknown one is a problem.
    pub fn of_kind(name: &str) -> Severity {
        Kind::named(name).map_or(Severity::Problem, |kind| kind.row().severity)
    }
}

//! The problems and notes that `lictor status`, the web page and the metric `lictor.problems` report.

mod find;
mod lookup;
pub mod overload;
mod rows;
mod table;
pub mod texts;

pub(crate) use find::metrics;
pub use find::{SHORTAGE_TAG, affecting, follows_from_lost_primary, known, metric, own, report};
pub use rows::{KindRow, Severity};
pub use table::{Code, Kind};

//! The problems and notes that `lictor status`, the web page and the metric `lictor.problems` report.

mod find;
pub mod overload;

pub(crate) use find::metrics;
pub use find::{
    FURTHER, LOST_PRIMARY_PREFIX, OTHER_REPLICA_PREFIX, SHORTAGE_TAG, affecting, follows_from_lost_primary,
    known, metric, own, report,
};

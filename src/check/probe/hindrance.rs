//! Finds out whether a probe has failed because its agent lacks a resource. Such a failure says nothing about the target.
//!
//! The output of a probe cannot show this, because the target may send the same words about itself.

use std::{cell::Cell, io};

use lictor_io::shortage::is_shortage;

tokio::task_local! {
    /// Number of the error with which the system has refused a resource to the current probe.
    static REFUSAL: Cell<Option<i32>>;
}

/// Runs a probe. Also returns the error with which the system has refused it a resource, if it has.
pub async fn observe<F: Future>(probe: impl FnOnce() -> F) -> (F::Output, Option<io::Error>) {
    let observed = async { (probe().await, REFUSAL.with(Cell::get).map(io::Error::from_raw_os_error)) };
    REFUSAL.scope(Cell::new(None), observed).await
}

/// Records the error of a socket or a file, if it means a lack of resources.
pub(super) fn note(error: &io::Error) {
    if is_shortage(error) {
        record(error);
    }
}

/// Records the error of a program's start, if it means a lack of resources. `EAGAIN` means too many processes here.
pub(super) fn note_start(error: &io::Error) {
    if is_shortage(error) || error.kind() == io::ErrorKind::WouldBlock {
        record(error);
    }
}

fn record(error: &io::Error) {
    // Other crates also send requests and run programs with the code of the probes.
    let _is_observed = REFUSAL.try_with(|refusal| refusal.set(error.raw_os_error()));
}

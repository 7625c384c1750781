//! Stores the range of the virtual addresses, with which the catalog begins to assign them.

use super::term::Term;
use lictor_catalog::{Command, Subscribe, Topic, VirtualRange, changes_of};
use lictor_io::{driver::Run, pace::LOCAL_RETRIES};

/// Stores the configured range, or the default one if the catalog has none. Repeats this after each restore.
pub async fn store_virtual_range(term: Term, configured: Option<VirtualRange>) {
    let driver = term.driver("storing the virtual range").on(changes_of(&term, vec![Topic::Everything]));
    let store = async move || {
        let stored = term.catalog().virtual_range();
        let range = configured.or(stored).unwrap_or_default();
        if stored == Some(range) {
            return Run::Done;
        }
        // This fails until all servers understand the command.
        let written = term.propose(Command::SetVirtualRange(range)).await;
        written.map_or_else(|error| Run::Failed(error.to_string()), Run::from)
    };
    driver.retrying(LOCAL_RETRIES).run(store).await
}

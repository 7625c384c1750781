//! Stores the range of the virtual addresses, with which the catalog begins to assign them.

use std::time::Duration;

use tokio::time::sleep;

use super::term::Term;
use lictor_catalog::{Command, Subscribe, Topic, VirtualRange, Watcher};

/// Pause between attempts. They fail until all servers understand the command.
const PAUSE: Duration = Duration::from_millis(200);

/// Stores the configured range, or the default one if the catalog has none. Repeats this after each restore.
pub async fn store_virtual_range(term: Term, configured: Option<VirtualRange>) {
    let mut restores = Watcher::new(&term, vec![Topic::Everything]);
    loop {
        let stored = term.catalog().virtual_range();
        let range = configured.or(stored).unwrap_or_default();
        if stored == Some(range) {
            restores.changed().await;
        } else if !matches!(term.propose(Command::SetVirtualRange(range)).await, Ok(Ok(_))) {
            sleep(PAUSE).await;
        }
    }
}

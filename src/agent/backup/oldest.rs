//! Announces the time of this server's oldest backup. `lictor reset` on another server compares its own backups with it.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::state::Backups;
use lictor_gossip::Pool;
use lictor_io::task::spawn_blocking;

/// Gossip tag with the time of a server's oldest backup, in seconds since 1970.
pub const OLDEST_TAG: &str = "lictor_oldest";
/// Interval at which a server notices that an operator has deleted backups.
const READ_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the tag up to date. Never returns.
pub async fn announce(backups: Arc<Backups>, pool: Pool) {
    let mut last = backups.last.subscribe();
    let mut announced = None;
    loop {
        let folder = last.borrow_and_update().as_ref().map(|last| last.folder.clone());
        let find = move || folder?.entries().ok()?.iter().map(|entry| entry.time.timestamp()).min();
        let oldest = spawn_blocking(find).await.ok().flatten();
        let text = oldest.map(|secs| secs.to_string().into());
        if oldest != announced && pool.set_tag(OLDEST_TAG.into(), text).await == Ok(Ok(())) {
            announced = oldest;
        }
        let _is_due = timeout(READ_INTERVAL, last.changed()).await;
    }
}

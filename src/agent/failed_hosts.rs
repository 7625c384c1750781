//! Reports to the DNS server which members have failed or left.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use tokio::{sync::watch, time::sleep};

use lictor_catalog::FailedHosts;
use lictor_gossip::Members;

/// Pause after each update, because the DNS server then computes some of its tables again.
const UPDATE_PAUSE: Duration = Duration::from_millis(500);

/// Updates `published`.
pub async fn publish(mut members: watch::Receiver<Members>, published: Arc<ArcSwap<FailedHosts>>) {
    loop {
        let current = members.borrow_and_update().clone();
        let gone = current.iter().filter(|(_, member)| !member.status.is_present());
        let failed: FailedHosts = gone
            .map(|(name, member)| (name.clone(), member.tag("id").and_then(|id| id.parse().ok())))
            .collect();
        if failed != **published.load() {
            published.store(Arc::new(failed));
        }
        sleep(UPDATE_PAUSE).await;
        if members.changed().await.is_err() {
            // Gossip has ended.
            return;
        }
    }
}

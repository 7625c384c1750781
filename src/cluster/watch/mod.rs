//! Waits for changes of the catalog on behalf of a client, whatever its protocol is.

use std::pin::pin;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::{Cluster, Consistency, auth::Rights};
use lictor_catalog::{Catalog, Subscribe, Topic, View, WakeReason};
use lictor_rpc::Failure;

/// The part of the catalog that a client reads.
pub trait Topics: Sync {
    /// Returns the index of the last change to this part.
    fn index(&self, catalog: &Catalog) -> u64;

    /// Returns the topics whose changes can raise the index after this version of the catalog.
    fn topics(&self, catalog: &Catalog) -> Vec<Topic>;
}

/// The end of a wait.
pub struct Until<'a> {
    /// The index that the client has. A higher one ends the wait.
    pub index: u64,
    /// The wait ends at this time even without a change. A stream uses it to have its rights renewed regularly.
    pub deadline: Instant,
    pub stop: &'a CancellationToken,
}

/// Waits for a change, and returns the current catalog as the caller may read it then. The wait also ends if the whole
/// catalog is replaced, because its indexes may then be lower.
///
/// # Errors
/// If only the leader may answer in this consistency mode, and this server does not lead anymore. Also if the caller
/// has lost its required right.
pub async fn watch(
    cluster: &Cluster,
    caller: &mut Rights,
    topics: &dyn Topics,
    until: Until<'_>,
    consistency: Consistency,
) -> Result<View, Failure> {
    changed(cluster.read_source(), topics, &until).await;
    cluster.check_read(consistency).await?;
    let catalog = cluster.read_source().catalog();
    caller.renew(cluster).await?;
    Ok(View::new(catalog, caller.authorization.clone()))
}

/// Returns when the wait has ended. It holds no catalog meanwhile, because that would keep all records in memory that
/// have changed since.
async fn changed(source: &dyn Subscribe, topics: &dyn Topics, until: &Until<'_>) {
    let is_above = || topics.index(&source.catalog()) > until.index;
    let mut timeout = pin!(sleep_until(until.deadline));
    loop {
        // The subscription comes before the read, so that no change is missed.
        let subscription = source.subscribe(topics.topics(&source.catalog()));
        if is_above() {
            return;
        }
        let continues = tokio::select! {
            biased; // check for a change first, because it is the usual reason
            woken = subscription => woken == WakeReason::Change,
            () = &mut timeout => false,
            () = until.stop.cancelled() => false,
        };
        if !continues || is_above() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::pending,
        sync::{
            Arc, Mutex,
            atomic::{AtomicU64, Ordering::SeqCst},
        },
        time::Duration,
    };

    use super::*;
    use lictor_catalog::Subscription;

    /// Ends each subscription with the next of these reasons and indexes. Further subscriptions never end.
    struct Script {
        changes: Mutex<Vec<(WakeReason, u64)>>,
        index: Arc<AtomicU64>,
    }

    impl Subscribe for Script {
        fn catalog(&self) -> Arc<Catalog> {
            Arc::default()
        }

        fn subscribe(&self, _: Vec<Topic>) -> Subscription {
            let Some((reason, new)) = self.changes.lock().unwrap().pop() else { return Box::pin(pending()) };
            let index = self.index.clone();
            Box::pin(async move {
                index.store(new, SeqCst);
                reason
            })
        }
    }

    impl Topics for Script {
        fn index(&self, _: &Catalog) -> u64 {
            self.index.load(SeqCst)
        }

        fn topics(&self, _: &Catalog) -> Vec<Topic> {
            Vec::new()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_with_a_higher_index_a_replacement_the_deadline_or_a_stop() {
        use WakeReason::{Change, Replacement};
        let table = [
            // The first index, the changes, whether the agent stops; the last index, whether the deadline is reached.
            (6, vec![(Change, 7)], false, (6, false)),
            (5, vec![(Change, 5), (Change, 6), (Change, 7)], false, (6, false)),
            (5, vec![(Replacement, 2), (Change, 7)], false, (2, false)),
            (5, vec![(Change, 5)], false, (5, true)),
            (5, vec![], true, (5, false)),
        ];
        for (index, changes, stops, expected) in table {
            let reversed = changes.iter().rev().copied().collect();
            let script = Script { changes: Mutex::new(reversed), index: Arc::new(index.into()) };
            let (deadline, stop) = (Instant::now() + Duration::from_secs(60), CancellationToken::new());
            if stops {
                stop.cancel();
            }
            changed(&script, &script, &Until { index: 5, deadline, stop: &stop }).await;
            assert_eq!((script.index.load(SeqCst), Instant::now() >= deadline), expected, "{changes:?}");
        }
    }
}

//! Decides whether this agent may register its node. Servers detect the failure of members only, so the node of an
//! agent that the gossip pool refuses would stay in DNS after its death.

use std::time::Duration;

use tokio::{sync::watch, time::timeout};

use super::Cluster;
use crate::raft::Leadership;

/// Longest wait in [`Cluster::wait_for_admission`].
const ADMISSION_WAIT: Duration = Duration::from_secs(1);

impl Cluster {
    /// Sets the receiver that reports whether the gossip pool has admitted this agent. Without one, it counts as
    /// admitted.
    pub(crate) fn follow_admission(&self, admitted: watch::Receiver<bool>) {
        self.admitted.get_or_init(|| admitted);
    }

    /// Returns whether this agent may write its registrations to the catalog. The leader always may, because it
    /// registers its own health, and may be the only member.
    pub(crate) fn is_admitted(&self) -> bool {
        self.admitted.get().is_none_or(|admitted| *admitted.borrow())
            || self.raft().is_some_and(|raft| matches!(*raft.leadership().borrow(), Leadership::Leads { .. }))
    }

    /// Returns when [`Cluster::is_admitted`] may have become true.
    pub(crate) async fn wait_for_admission(&self) {
        let Some(mut admitted) = self.admitted.get().cloned() else { return };
        let admission = async {
            if admitted.wait_for(|admitted| *admitted).await.is_err() {
                // Gossip has ended.
                std::future::pending::<()>().await;
            }
        };
        let _may_lead_now = timeout(ADMISSION_WAIT, admission).await;
    }
}

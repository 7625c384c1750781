//! Decides whether this agent may register its node. Servers detect the failure of members only, so the node of an
//! agent that the gossip pool refuses would stay in DNS after its death.

use std::{sync::OnceLock, time::Duration};

use tokio::{sync::watch, time::timeout};

use lictor_raft::Leadership;

/// Whether the gossip pool has admitted this agent.
pub struct Admission {
    admitted: OnceLock<watch::Receiver<bool>>,
    /// `None` on a client agent.
    leadership: Option<watch::Receiver<Leadership>>,
}

/// Longest wait in [`Admission::wait`].
const ADMISSION_WAIT: Duration = Duration::from_secs(1);

impl Admission {
    pub fn new(leadership: Option<watch::Receiver<Leadership>>) -> Admission {
        Admission { admitted: OnceLock::new(), leadership }
    }

    /// Sets the receiver that reports whether the gossip pool has admitted this agent. Without one, it counts as
    /// admitted.
    pub fn follow(&self, admitted: watch::Receiver<bool>) {
        self.admitted.get_or_init(|| admitted);
    }

    /// Returns whether this agent may write its registrations to the catalog. The leader always may, because it
    /// registers its own health, and may be the only member.
    pub fn is_admitted(&self) -> bool {
        self.admitted.get().is_none_or(|admitted| *admitted.borrow())
            || self.leadership.as_ref().is_some_and(|leadership| leadership.borrow().leads())
    }

    /// Returns when [`Admission::is_admitted`] may have become true.
    pub async fn wait(&self) {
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

//! How up to date the replica of a client agent is, and functions that wait until the replica changes.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout, timeout_at};

use super::ClientAgent;
use crate::{replica::ReplicaState, staleness::Staleness};
use lictor_catalog::Subscribe;

/// Longest time that a write is delayed until the replica of this agent shows it.
const WRITE_WAIT: Duration = Duration::from_secs(1);
/// Interval at which an agent without a usable replica checks whether its last call to a server was successful.
const CALL_INTERVAL: Duration = Duration::from_secs(10);

impl ClientAgent {
    /// Returns whether a server sends the changes of the whole catalog to this agent.
    pub fn follows_server(&self) -> bool {
        *self.follows_server.borrow()
    }

    /// Returns the time since the replica of this client agent contained all confirmed writes. `None` if there is no
    /// replica that can be used, or if it lacks what the token of this agent may not read. Clients may have other
    /// tokens.
    pub fn replica_age(&self) -> Option<Duration> {
        let state = *self.replica.state().borrow();
        state.age().filter(|_| !state.is_unusable && !state.is_filtered)
    }

    /// Returns until when this client agent counts as connected to the servers without another message from them. `None`
    /// while no server responds.
    pub fn connected_until(&self) -> Option<Instant> {
        let state = *self.replica.state().borrow();
        if self.is_forwarding(&state) { Some(Instant::now() + CALL_INTERVAL) } else { state.current_until() }
    }

    /// Returns whether the answers of this agent are stale. A server marks the answers to forwarded queries itself.
    pub(crate) fn staleness(&self) -> Staleness {
        let state = *self.replica.state().borrow();
        if self.is_forwarding(&state) { Staleness::Current } else { state.staleness(Instant::now()) }
    }

    /// Returns whether this agent has no usable replica, and a server responds to its queries.
    fn is_forwarding(&self, state: &ReplicaState) -> bool {
        state.is_unusable && self.rpc.problem().is_none()
    }

    /// Returns once this client agent has had no server that sends all changes for `wait`.
    pub async fn server_lost(&self, wait: Duration) {
        let mut follows_server = self.follows_server.subscribe();
        loop {
            // `self` owns the sender, so only the timeout can fail.
            drop(follows_server.wait_for(|follows| !follows).await);
            if timeout(wait, follows_server.wait_for(|follows| *follows)).await.is_err() {
                return;
            }
        }
    }

    /// Waits until the replica of this client agent contains the catalog with this index, so that clients can read
    /// what they have written. Returns after [`WRITE_WAIT`] at the latest, and at once without a connection to a
    /// server.
    pub async fn wait_for_replica(&self, index: u64) {
        let replica = &self.replica;
        let is_done =
            |state: &ReplicaState| state.current_until().is_none() || replica.catalog().index() >= index;
        let mut state = replica.state();
        // The replica is published before its state.
        drop(timeout(WRITE_WAIT, state.wait_for(is_done)).await);
    }

    /// Updates [`ClientAgent::follows_server`]. Thousands of requests may wait for a change of it, so it
    /// changes less often than the state of the replica.
    pub(super) async fn watch_server(self: Arc<Self>) {
        let mut state = self.replica.state();
        loop {
            let current = *state.borrow_and_update();
            let is_valid = |until: &Instant| *until > Instant::now() && !current.is_filtered;
            let until = current.current_until().filter(is_valid);
            self.follows_server.send_if_modified(|follows| {
                let former = std::mem::replace(follows, until.is_some());
                former != *follows
            });
            // `self` owns the sender, so only the timeout can fail.
            match until {
                Some(until) => drop(timeout_at(until, state.changed()).await),
                None => drop(state.changed().await),
            }
        }
    }
}

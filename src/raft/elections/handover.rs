//! Makes another server the leader, with a short pause of writes.
//!
//! ```text
//! leader                         next leader                      other voters
//! holds writes
//! sends the end of its log ────>
//! resigns, and saves that
//! Resigned ────────────────────> becomes a candidate
//!                          <──── Vote, with the resignation ────> vote despite their lease
//! ```
//!
//! A lease protects the reads of a leader. The voters may ignore it, because this leader never answers a read again.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::Vote;
use tokio::time::{Instant, sleep, timeout};

use super::resignation::end_leadership;
use crate::{Leadership, Raft, Server, ServerId, messaging::messages::Request};
use lictor_rpc::Lane;

/// Time limit for the last write, and for the next leader to receive the end of the log. After that, the transfer of the
/// leadership fails.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);

impl Raft {
    /// Makes another voter the leader: the given one, or the one that has received most of the log. Its disk must have
    /// free space. Writes wait in the meantime.
    ///
    /// # Errors
    /// If this server does not lead, or there is no such voter. Also if that voter was not elected; the servers then
    /// elect any of them.
    pub fn transfer_leadership(&self, to: Option<ServerId>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let mut leadership = self.leadership();
            let Leadership::Leads { term } = *leadership.borrow_and_update() else {
                return Err("this server is not the leader".into());
            };
            let target = self.next_leader(to).await?;
            // No write is in progress while this is locked, and further ones wait.
            let writes = timeout(CATCH_UP_WAIT, self.writes.lock()).await;
            let _writes = writes.map_err(|_| "the last write was not confirmed in time")?;
            tokio::select! {
                biased;
                _ = leadership.changed() => return Err("this server is no longer the leader".into()),
                caught_up = timeout(CATCH_UP_WAIT, self.wait_for_log_at(target.id)) => caught_up
                    .map_err(|_| format!("{} has not received the end of the log in time", target.peer))?,
            }
            self.network.election().begin_transfer(Instant::now());
            self.network.election_changed();
            let vote = Vote::new_committed(term, self.id());
            end_leadership(&self.consensus, self.id(), vote).await?;
            // Another server than the requested one leads only after a failure.
            tokio::select! {
                found = leadership.wait_for(|it| matches!(it, Leadership::Follows { .. })) => match found.as_deref() {
                    Ok(Leadership::Follows { node_id, .. }) if to.is_none() || *node_id == target.peer.node_id => Ok(()),
                    Ok(_) => Err(format!("another server than {} was elected", target.peer)),
                    Err(_) => Err("this server has stopped".into()),
                },
                error = self.ask_to_lead(&target, vote) => Err(error),
            }
        })
    }

    /// Returns the voter that should lead next.
    async fn next_leader(&self, to: Option<ServerId>) -> Result<Server, &'static str> {
        let is_requested = |server: &Server| to.is_none_or(|to| server.id == to);
        if !self.servers().iter().any(|server| server.votes && server.id != self.id() && is_requested(server))
        {
            return Err("cannot find peer");
        }
        let target = self.voters_with_disk_space().await.into_iter().find(is_requested);
        target.ok_or("the other server does not respond, or its disk is almost full")
    }

    /// Waits until a server has confirmed the last entry of the log, or Raft has stopped.
    async fn wait_for_log_at(&self, server: ServerId) {
        let mut metrics = self.consensus.data_metrics();
        while self.replicated_to(server) < self.log.last().map(|last| last.index)
            && metrics.changed().await.is_ok()
        {}
    }

    /// Asks a server to replace this one, which has resigned with this vote. Returns an error text if the caller still
    /// waits when the election should have ended.
    async fn ask_to_lead(&self, target: &Server, vote: Vote<ServerId>) -> String {
        let timing = self.timing();
        let send = |request| {
            timeout(timing.lost, self.network.send(target.id, &target.peer, Lane::Control, request))
        };
        // A server that misses the resignation can be elected, and vote, when its lease has ended.
        let lease = sleep(timing.vote_wait() + timing.lease / 10);
        let _may_be_unknown = tokio::join!(send(Request::Resigned { vote: vote.into() }), lease);
        let error = match send(Request::TakeOver).await {
            Ok(Ok(_)) => format!("{} was not elected in time", target.peer),
            Ok(Err(error)) => format!("{}: {error}", target.peer),
            Err(_) => format!("{} did not respond", target.peer),
        };
        sleep(timing.lost * 2).await;
        error
    }
}
